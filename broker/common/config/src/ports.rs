//! The ports of a broker process, and `externalListeners`: further ports for clients in another
//! network, with the addresses by which they connect.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use raftmq_host::limits::NAMESRV_EXTERNAL_ADDRESSES_MAX;

use super::peers::{is_host, is_host_port};
use super::{BrokerConfig, RaftPeer, Report};

/// Default of `grpcServerPort`. Source: RocketMQ's proxy.
pub const GRPC_PORT_DEFAULT: u16 = 8081;
/// Default of `httpPort`.
pub const HTTP_PORT_DEFAULT: u16 = 5557;
/// Number of ports tried, from the default one on.
pub const HTTP_PORT_TRIES: u16 = 16;

/// The key of [`ExternalListener`].
pub(super) const KEY: &str = "externalListeners";

/// A port for clients that cannot reach the broker's own address and connect through a load
/// balancer, a node port or another address translation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExternalListener {
    /// The same on all brokers of a cluster: name servers return addresses of equal names together.
    pub name: String,
    /// Port on which the broker listens.
    pub port: u16,
    /// `host:port` by which these clients reach this particular broker; `None` while it is unknown.
    pub address: Option<String>,
    /// `host:port` by which they reach the leader of the group. Without it, `address` is used for a leader too.
    pub leader_address: Option<String>,
}

impl ExternalListener {
    /// Parses `NAME:PORT=ADDRESS,LEADER_ADDRESS`, where the addresses are optional.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let (listener, addresses) = text.split_once('=').unwrap_or((text, ""));
        let (name, port) = listener.split_once(':')?;
        let port = port.parse::<u16>().ok().filter(|port| *port != 0)?;
        let is_name = !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric());
        let mut given = addresses.split(',').map(str::trim);
        let mut next = || given.next().filter(|address| !address.is_empty());
        let (address, leader_address) = (next(), next());
        let is_whole = next().is_none() && (address.is_some() || leader_address.is_none());
        let mut both = address.iter().chain(&leader_address);
        let are_addresses = both.all(|address| is_host_port(address));
        (is_name && is_whole && are_addresses).then(|| Self {
            name: name.to_owned(),
            port,
            address: address.map(str::to_owned),
            leader_address: leader_address.map(str::to_owned),
        })
    }

    /// Returns the text that [`Self::parse`] reads.
    pub(super) fn show(&self) -> String {
        let addresses = self.address.iter().chain(&self.leader_address);
        let addresses: Vec<&str> = addresses.map(String::as_str).collect();
        let equals = if addresses.is_empty() { "" } else { "=" };
        format!("{}:{}{equals}{}", self.name, self.port, addresses.join(","))
    }

    /// Returns the address by which its clients reach the leader of the group.
    #[must_use]
    pub fn leader(&self) -> Option<&str> {
        self.leader_address.as_deref().or(self.address.as_deref())
    }
}

/// The port for clients that look for the leader.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LeaderPort {
    /// `leaderPort` (own key): port for clients that look for the leader, whichever broker that is.
    pub number: Option<u16>,
    /// `portKeeper` (own key): Unix socket of the `raftmq port-keeper` that shares the ports for the leader.
    pub keeper: Option<PathBuf>,
}

/// A port for clients besides `listenPort`. It may open and close while the broker runs.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClientPort {
    pub number: u16,
    /// Name of the external listener that the port belongs to.
    pub listener: Option<String>,
    /// Whether its clients look for the leader.
    pub for_leader: bool,
}

/// An external listener's port for clients that look for the leader is this far below its own port.
const LEADER_PORT_DISTANCE: u16 = 1;

/// Addresses by which clients reach this broker, and the leader of its group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClientAddresses {
    /// `listenPort`: port of the remoting protocol.
    pub listen_port: u16,
    /// `bindAddress`: local address of the remoting listener.
    pub bind_address: IpAddr,
    /// `brokerIP1`: the host that clients connect to. Default: `bindAddress`, if that is a single address.
    pub broker_ip1: String,
    /// `leaderServiceAddress` (own key): `host:port` that always leads to the leader of the group;
    /// registered as broker id 0 instead of this broker's own address while it leads.
    pub leader_service_address: Option<String>,
    pub leader_port: LeaderPort,
    /// `externalListeners` (own key): ports for clients in another network.
    pub external_listeners: Vec<ExternalListener>,
}

impl ClientAddresses {
    /// Returns the defaults for a machine that others reach at `local_ip`.
    pub(super) fn on(local_ip: &str) -> Self {
        Self {
            listen_port: 10_911,
            bind_address: IpAddr::V4(Ipv4Addr::UNSPECIFIED),
            broker_ip1: local_ip.to_owned(),
            leader_service_address: None,
            leader_port: LeaderPort::default(),
            external_listeners: Vec::new(),
        }
    }

    /// Returns the `host:port` of this particular broker, to which clients connect while it follows.
    #[must_use]
    pub fn broker(&self) -> String {
        self.with_port(self.listen_port)
    }

    /// Returns the `host:port` by which clients reach a port of this broker.
    #[must_use]
    pub fn with_port(&self, port: u16) -> String {
        let ip = &self.broker_ip1;
        if ip.contains(':') {
            format!("[{ip}]:{port}")
        } else {
            format!("{ip}:{port}")
        }
    }

    /// Returns the `host:port` to which clients connect while this broker leads.
    #[must_use]
    pub fn leader(&self) -> String {
        self.leader_service_address
            .clone()
            .unwrap_or_else(|| self.broker())
    }

    /// Returns the address of this broker for the clients of each external listener, which depends
    /// on whether it leads. Listeners without an address are left out.
    #[must_use]
    pub fn external(&self, leads: bool) -> BTreeMap<String, String> {
        let listeners = self.external_listeners.iter();
        let known = listeners.filter_map(|listener| {
            let address = match leads {
                true => listener.leader(),
                false => listener.address.as_deref(),
            };
            Some((listener.name.clone(), address?.to_owned()))
        });
        known.collect()
    }

    /// Returns whether clients reach the leader by an address that moves with the role. Open
    /// connections then stay with the broker that led before, or stood in for it, so only all
    /// brokers of the group together know all clients.
    #[must_use]
    pub fn leader_moves(&self) -> bool {
        let external = self.external_listeners.iter();
        let mut moving = external.filter(|listener| listener.leader_address.is_some());
        self.leader_service_address.is_some() || moving.next().is_some()
    }

    /// Returns the ports for clients besides `listenPort`. With `leaderPort`, each external listener has a second
    /// one, right below its own, unless that is one of the process's `own` ports.
    fn further_ports(&self, own: &[u16]) -> Vec<ClientPort> {
        let leader_port = self.leader_port.number.filter(|port| *port != 0);
        let mut ports: Vec<ClientPort> = leader_port
            .map(|number| ClientPort {
                number,
                listener: None,
                for_leader: true,
            })
            .into_iter()
            .collect();
        for listener in &self.external_listeners {
            let port = |number, for_leader| ClientPort {
                number,
                listener: Some(listener.name.clone()),
                for_leader,
            };
            ports.push(port(listener.port, false));
            let below = listener.port.saturating_sub(LEADER_PORT_DISTANCE);
            let is_free = below != 0 && !own.contains(&below);
            if leader_port.is_some() && is_free {
                ports.push(port(below, true));
            }
        }
        ports
    }

    /// Checks the addresses that are announced to clients.
    pub(super) fn check(&self, report: &mut Report<'_>) {
        if !is_host(&self.broker_ip1) {
            let text = format!(
                "brokerIP1 must be an address or a name, not '{}'",
                self.broker_ip1
            );
            report.problem("brokerIP1", text);
        }
        if let Some(address) = &self.leader_service_address
            && !is_host_port(address)
        {
            let text = format!("leaderServiceAddress must be 'host:port', not '{address}'");
            report.problem("leaderServiceAddress", text);
        }
    }

    /// Checks that a port keeper can relay to the port above its own, and the names of external listeners.
    fn check_listeners(&self, report: &mut Report<'_>) {
        let LeaderPort { number, keeper } = &self.leader_port;
        let above = number.map(|port| u32::from(port) + 1);
        if keeper.is_some() && above != Some(self.listen_port.into()) {
            let text = "portKeeper needs a leaderPort right below listenPort: it relays clients to the port above";
            report.problem("portKeeper", text);
        }
        let names = self
            .external_listeners
            .iter()
            .map(|listener| &listener.name);
        for (at, name) in names.clone().enumerate() {
            if names.clone().take(at).any(|before| before == name) {
                report.problem(KEY, format_args!("{KEY} names '{name}' twice"));
            }
        }
        let most = NAMESRV_EXTERNAL_ADDRESSES_MAX;
        if self.external_listeners.len() > most {
            report.problem(KEY, format_args!("{KEY} has more than {most} listeners"));
        }
    }
}

impl BrokerConfig {
    /// Returns the ports for clients besides `listenPort`.
    #[must_use]
    pub fn further_ports(&self) -> Vec<ClientPort> {
        let own: Vec<u16> = self.own_ports().collect();
        self.addresses.further_ports(&own)
    }

    /// Returns the addresses on which this process listens, each with the key that sets it.
    #[must_use]
    pub fn listeners(&self) -> Vec<(&'static str, SocketAddr)> {
        let addresses = &self.addresses;
        let clients = addresses.bind_address;
        let raft_port = self.raft.self_peer().map_or(0, RaftPeer::port);
        let own = [
            ("listenPort", clients, addresses.listen_port),
            (
                "leaderPort",
                clients,
                addresses.leader_port.number.unwrap_or(0),
            ),
            (self.raft_port_key(), self.raft.bind_address, raft_port),
            (
                "httpPort",
                self.http_bind_address,
                self.http_port.unwrap_or(0),
            ),
            (
                "embeddedNamesrvPort",
                clients,
                self.namesrv_port.unwrap_or(0),
            ),
            ("grpcServerPort", clients, self.grpc_port.unwrap_or(0)),
        ];
        let external = addresses.external_listeners.iter();
        let external = external.map(|listener| (KEY, clients, listener.port));
        let all = own.into_iter().chain(external);
        all.filter(|(_, _, port)| *port != 0)
            .map(|(key, host, port)| (key, SocketAddr::new(host, port)))
            .collect()
    }

    /// Returns the ports of this process that are set by keys.
    pub fn own_ports(&self) -> impl Iterator<Item = u16> {
        let listeners = self.listeners().into_iter();
        listeners.map(|(_, address)| address.port())
    }

    /// Checks that no two listeners of the process share a port.
    pub(super) fn check_ports(&self, report: &mut Report<'_>) {
        report.check_range("listenPort", self.addresses.listen_port.into(), 1..=65_535);
        let listeners = self.listeners();
        for (at, (key, address)) in listeners.iter().enumerate() {
            let port = address.port();
            let mut before = listeners.iter().take(at);
            if let Some((other, _)) = before.find(|(_, other)| other.port() == port) {
                report.problem(key, format_args!("{key} {port} is the port of {other} too"));
            }
        }
        self.addresses.check_listeners(report);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Properties;

    const LISTENERS: &str = "outside:10921=10.1.1.7:31235,mq.example:31234;\
                             partner:10931=[2001:db8::7]:10931;later:10941";

    fn parse(text: &str) -> Result<BrokerConfig, String> {
        let parsed = BrokerConfig::parse(text, "f");
        parsed
            .map(|(config, _)| config)
            .map_err(|error| error.to_string())
    }

    #[test]
    fn listeners_read_back_as_they_are_shown_and_tell_an_address_for_each_role() {
        let config = parse(&format!("{KEY}={LISTENERS}")).unwrap();
        let shown = config.entries();
        assert!(shown.contains(&(KEY, LISTENERS.to_owned())), "{shown:?}");
        let addresses = |leads| {
            let addresses = config.addresses.external(leads);
            let pairs = addresses.iter();
            let pairs = pairs.map(|(name, address)| format!("{name} {address}"));
            pairs.collect::<Vec<_>>().join(", ")
        };
        assert_eq!(
            addresses(true),
            "outside mq.example:31234, partner [2001:db8::7]:10931"
        );
        assert_eq!(
            addresses(false),
            "outside 10.1.1.7:31235, partner [2001:db8::7]:10931"
        );
        assert!(config.own_ports().any(|port| port == 10_941));
    }

    #[test]
    fn an_address_that_moves_with_the_role_is_known_as_such() {
        let moves = |text: &str| parse(text).unwrap().addresses.leader_moves();
        assert!(!moves("") && !moves("externalListeners=partner:10931=a:1"));
        assert!(moves("externalListeners=partner:10931=a:1,b:2"));
        assert!(moves("leaderServiceAddress=b:2"));
    }

    #[test]
    fn a_broker_without_them_is_configured_as_before() {
        let config = parse("").unwrap();
        assert!(!config.summary().contains(KEY));
        assert!(config.addresses.external(true).is_empty());
        let other = parse(&format!("{KEY}={LISTENERS}")).unwrap();
        assert_eq!(config.fingerprint(), other.fingerprint());
    }

    #[test]
    fn clients_that_look_for_the_leader_have_a_port_of_each_listener() {
        let ports = |text: &str| {
            let ports = parse(text).unwrap().further_ports().into_iter();
            let ports = ports.map(|port| {
                let listener = port.listener.unwrap_or_default();
                format!(
                    "{listener}:{}{}",
                    port.number,
                    if port.for_leader { "!" } else { "" }
                )
            });
            ports.collect::<Vec<_>>().join(" ")
        };
        let listeners = "externalListeners=a:10921;b:10922";
        assert_eq!(ports(listeners), "a:10921 b:10922");
        assert_eq!(ports("leaderPort=10910"), ":10910!");
        assert_eq!(
            ports(&format!("leaderPort=10910\n{listeners}")),
            ":10910! a:10921 a:10920! b:10922"
        );
        assert_eq!(ports("leaderPort=0"), "");
        let taken = parse("leaderPort=10911").unwrap_err();
        assert!(taken.contains("is the port of listenPort too"), "{taken}");
        assert!(parse("leaderPort=10910\nportKeeper=/run/x").is_ok());
        for wrong in ["", "leaderPort=10909\n"] {
            let error = parse(&format!("{wrong}portKeeper=/run/x")).unwrap_err();
            assert!(error.contains("right below listenPort"), "{error}");
        }
    }

    #[test]
    fn wrong_listeners_are_refused_with_the_reason() {
        for (value, words) in [
            ("outside", "must be"),
            ("outside:0", "must be"),
            ("out-side:1", "must be"),
            ("outside:1=host", "must be"),
            ("outside:1=a:1,b:2,c:3", "must be"),
            ("outside:1=,b:2", "must be"),
            ("outside:1;outside:2", "names 'outside' twice"),
            ("a:1;b:1", "1 is the port of externalListeners too"),
            ("a:10911", "is the port of listenPort too"),
        ] {
            let error = parse(&format!("{KEY}={value}")).unwrap_err();
            assert!(error.contains(words), "{value}: {error}");
        }
        let many = (0..17).map(|number| format!("n{number}:{};", 20_000 + number));
        let error = parse(&format!("{KEY}={}", many.collect::<String>())).unwrap_err();
        assert!(error.contains("more than 16 listeners"), "{error}");
    }

    #[test]
    fn a_request_may_change_them_while_the_broker_runs() {
        let wanted = Properties::parse("externalListeners=outside:10921", "request").unwrap();
        let (changed, _) = parse("").unwrap().changed(&wanted).unwrap();
        assert_eq!(changed.addresses.external_listeners[0].port, 10_921);
    }
}
