//! Which addresses a process serves without a user or a client certificate.
//!
//! | Port | Served from |
//! |---|---|
//! | an HTTP or gRPC port that no key names | this machine, and the machines that the settings name |
//! | any port of a broker whose settings name no other machine, and no address of its own | this machine |
//! | any other port, and every name server | those, and `trustedNetworks` |

use std::{
    collections::BTreeSet,
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use parking_lot::RwLock;
use raftmq_auth::Network;
use raftmq_host::net::is_own_address;

use super::{BrokerConfig, Properties, field::Field};

/// Loopback, the private and the link-local ranges, and the shared range of carriers, which some clouds and VPNs use.
const PRIVATE_NETWORKS: &str = "127.0.0.0/8;10.0.0.0/8;172.16.0.0/12;192.168.0.0/16;100.64.0.0/10;169.254.0.0/16;::1;fc00::/7;fe80::/10";

/// Each of these keys says that other machines use the broker.
const KEYS_OF_SHARED_BROKERS: [&str; 9] = [
    "brokerIP1",
    "brokerIP2",
    "bindAddress",
    "raftBindAddress",
    "httpBindAddress",
    "externalListeners",
    "leaderServiceAddress",
    "remotingListenPort",
    "trustedNetworks",
];

/// Where a call has arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Port {
    /// Any port of a broker that is not listed here.
    Other,
    Grpc,
    Http,
    /// `/metrics` at the HTTP port.
    Metrics,
    NameServer,
}

/// Whom a port serves. The narrow variants say what widens them.
#[derive(Clone, Copy, Debug, Default)]
enum Reach {
    OwnMachine(&'static str),
    NamedMachines(&'static str),
    #[default]
    TrustedNetworks,
}

/// What follows from the other keys. Configurations do not differ by it.
#[derive(Clone, Debug, Default)]
struct Derived {
    is_declared_shared: bool,
    has_other_machines: bool,
    lacks_grpc_key: bool,
    lacks_http_key: bool,
    lacks_metrics_key: bool,
    keeps_metrics_at_home: bool,
    /// `host:port` of the machines that the settings name.
    named: Vec<String>,
    found: Arc<RwLock<Found>>,
}

impl PartialEq for Derived {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Derived {}

/// Addresses that were looked up. Clones of a configuration share them.
#[derive(Debug, Default)]
struct Found {
    own: BTreeSet<IpAddr>,
    named: BTreeSet<IpAddr>,
}

/// Decides who is near enough to be served without a user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Nearness {
    /// `trustedNetworks` (own key).
    pub(crate) trusted_networks: Vec<Network>,
    /// `portsPublished` (own key): something else decides which ports are reachable, so each serves `trustedNetworks`.
    pub(crate) ports_published: bool,
    /// `metricsPromExporterHost`.
    pub(crate) metrics_host: String,
    derived: Derived,
}

impl Default for Nearness {
    fn default() -> Self {
        let mut trusted_networks = Vec::new();
        Field::set(&mut trusted_networks, PRIVATE_NETWORKS).expect("the default reads");
        Self {
            trusted_networks,
            ports_published: false,
            metrics_host: String::new(),
            derived: Derived::default(),
        }
    }
}

impl Nearness {
    /// Returns why a caller without a user is not served, if it is not.
    pub fn refusal(&self, port: Port, address: IpAddr) -> Option<String> {
        let (address, reach) = (address.to_canonical(), self.reach(port));
        let is_trusted = || (self.trusted_networks.iter()).any(|one| one.contains(address));
        let is_named = || self.derived.found.read().named.contains(&address);
        let is_near = address.is_loopback()
            || match reach {
                Reach::OwnMachine(_) => false,
                Reach::NamedMachines(_) => is_named(),
                Reach::TrustedNetworks => is_trusted() || is_named(),
            }
            || self.is_own(address);
        (!is_near).then(|| match reach {
            Reach::OwnMachine(remedy) => format!(
                "{address} needs a user here, because this port serves only the broker's own machine; {remedy}"
            ),
            Reach::NamedMachines(key) => format!(
                "{address} needs a user here, because no key names this port; set {key} at the broker to open it to \
                 trustedNetworks"
            ),
            Reach::TrustedNetworks => format!(
                "{address} needs a user here, because it is not in trustedNetworks; set up users, or add its network to that key"
            ),
        })
    }

    /// Opens the gRPC port as `grpcServerPort` does.
    pub fn name_grpc_port(&mut self) {
        self.derived.lacks_grpc_key = false;
    }

    /// Returns the `host:port` of the machines that the settings name by a name.
    pub fn host_names(&self) -> impl Iterator<Item = &str> {
        let named = self.derived.named.iter().map(String::as_str);
        named.filter(|one| one.parse::<SocketAddr>().is_err())
    }

    /// Records the present addresses of [`Self::host_names`].
    pub fn set_resolved(&self, resolved: impl Iterator<Item = IpAddr>) {
        let given = self.derived.named.iter();
        let given = given.filter_map(|one| Some(one.parse::<SocketAddr>().ok()?.ip()));
        let named = given.chain(resolved).map(|address| address.to_canonical());
        self.derived.found.write().named = named.collect();
    }

    fn reach(&self, port: Port) -> Reach {
        let derived = &self.derived;
        match port {
            Port::NameServer => Reach::TrustedNetworks,
            Port::Metrics if derived.keeps_metrics_at_home => {
                Reach::OwnMachine("remove metricsPromExporterHost to let others scrape it")
            }
            _ if self.ports_published => Reach::TrustedNetworks,
            _ if !derived.is_declared_shared && !derived.has_other_machines => {
                Reach::OwnMachine("set brokerIP1 at the broker to open it to trustedNetworks")
            }
            Port::Grpc if derived.lacks_grpc_key => Reach::NamedMachines("grpcServerPort"),
            Port::Http if derived.lacks_http_key => Reach::NamedMachines("httpPort"),
            Port::Metrics if derived.lacks_metrics_key => Reach::NamedMachines("httpPort"),
            _ => Reach::TrustedNetworks,
        }
    }

    fn is_own(&self, address: IpAddr) -> bool {
        if self.derived.found.read().own.contains(&address) {
            return true;
        }
        let is_own = is_own_address(address);
        if is_own {
            self.derived.found.write().own.insert(address);
        }
        is_own
    }
}

/// Whether a host, with or without a port, is this machine wherever it is read.
fn is_loopback(host: &str) -> bool {
    let with_port = host.parse::<SocketAddr>().map(|address| address.ip());
    match with_port.or_else(|_| host.parse()) {
        Ok(address) => address.is_loopback(),
        Err(_) => host.split(':').next() == Some("localhost"),
    }
}

impl BrokerConfig {
    pub(super) fn resolve_nearness(&mut self, given: &Properties) {
        let is_given = |key: &str| given.get(key).is_some_and(|value| !value.is_empty());
        let has_http_key = self.http_port.is_some()
            || self.restore.from_import
            || ["httpBindAddress", "consoleHosts"]
                .into_iter()
                .any(is_given);
        let exports = self.exports_rocketmq_metrics();
        let nearness = &mut self.auth.nearness;
        nearness.derived = Derived {
            is_declared_shared: KEYS_OF_SHARED_BROKERS.into_iter().any(is_given),
            lacks_grpc_key: self.grpc_port.is_none(),
            lacks_http_key: !has_http_key,
            lacks_metrics_key: !has_http_key && !exports,
            keeps_metrics_at_home: exports && is_loopback(&nearness.metrics_host),
            ..Derived::default()
        };
        self.note_named_machines();
    }

    /// Replaces `namesrvAddr` before the start.
    pub fn set_name_servers(&mut self, addresses: Vec<String>) {
        self.namesrv_addrs = addresses;
        self.note_named_machines();
    }

    fn note_named_machines(&mut self) {
        let peers = self.raft.peers.iter().map(|peer| &peer.address);
        let others = (peers.filter(|_| self.enable_dledger_commit_log))
            .chain(&self.namesrv_addrs)
            .chain(&self.extra_namesrv.addresses)
            .chain(&self.ha.master_address);
        let mut named = Vec::from_iter(others.filter(|one| !is_loopback(one)).cloned());
        let nearness = &mut self.auth.nearness;
        nearness.derived.has_other_machines = !named.is_empty();
        named.push(self.addresses.broker());
        (nearness.derived.named, nearness.derived.found) = (named, Arc::default());
        nearness.set_resolved(std::iter::empty());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GROUP: &str = "enableDLegerCommitLog=true\ndLegerSelfId=n0\ndLegerPeers=n0-10.9.0.1:40911;n1-198.51.100.2:40911\n";

    /// Returns who is served, of a public peer, a private neighbour and a public stranger.
    fn served(text: &str, port: Port) -> String {
        let nearness = BrokerConfig::parse(text, "f").unwrap().0.auth.nearness;
        let is_served = |address: &str| nearness.refusal(port, address.parse().unwrap()).is_none();
        assert!(is_served("127.0.0.1") && is_served("::ffff:127.0.0.1") && is_served("::1"));
        let callers = [
            ("peer", "198.51.100.2"),
            ("neighbour", "::ffff:10.9.0.77"),
            ("stranger", "203.0.113.9"),
        ];
        let served = callers.iter().filter(|(_, address)| is_served(address));
        Vec::from_iter(served.map(|(who, _)| *who)).join(" ")
    }

    #[test]
    fn a_broker_that_names_no_other_machine_serves_only_its_own() {
        for text in ["", "namesrvAddr=localhost:9876;127.0.0.1:9877\nhttpPort=1"] {
            for port in [Port::Other, Port::Grpc, Port::Http, Port::Metrics] {
                assert_eq!(served(text, port), "", "{text}");
            }
            assert_eq!(served(text, Port::NameServer), "neighbour");
        }
        for text in [
            "brokerIP1=10.9.0.1",
            "bindAddress=0.0.0.0",
            "namesrvAddr=names.example:9876",
            "portsPublished=true",
        ] {
            assert_eq!(served(text, Port::Other), "neighbour", "{text}");
        }
    }

    #[test]
    fn a_port_that_no_key_names_serves_only_the_machines_of_the_settings() {
        let metrics = "metricsExporterType=PROM";
        let at_home = "metricsExporterType=PROM\nmetricsPromExporterHost=127.0.0.1\nhttpPort=1";
        for (keys, port, expected) in [
            ("", Port::Other, "peer neighbour"),
            ("", Port::Grpc, "peer"),
            ("", Port::Http, "peer"),
            ("", Port::Metrics, "peer"),
            ("grpcServerPort=8081", Port::Grpc, "peer neighbour"),
            ("httpPort=5557", Port::Http, "peer neighbour"),
            ("httpPort=5557", Port::Metrics, "peer neighbour"),
            ("portsPublished=true", Port::Http, "peer neighbour"),
            (metrics, Port::Metrics, "peer neighbour"),
            (metrics, Port::Http, "peer"),
            (at_home, Port::Metrics, ""),
            (
                "trustedNetworks=203.0.113.0/24",
                Port::Other,
                "peer stranger",
            ),
            ("trustedNetworks=0.0.0.0/0", Port::Http, "peer"),
        ] {
            let text = format!("{GROUP}{keys}");
            assert_eq!(served(&text, port), expected, "{keys} {port:?}");
        }
    }
}
