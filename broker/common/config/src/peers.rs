//! The Raft part of a broker's configuration: the members of the group.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use super::{BrokerConfig, BrokerRole, Report};

/// Distance of the default `haListenPort` from `listenPort`, as in RocketMQ, so that a firewall
/// that is open for its replication needs no change.
const HA_PORT_STEP: u16 = 1;

/// A member of the group as `dLegerPeers` names it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RaftPeer {
    /// Raft node id, from 1: the number in `name` plus one, because 0 stands for "no node" on the
    /// wire. It is also the broker id under which the node registers while it follows.
    pub id: u64,
    /// As in `dLegerSelfId`: a letter and a number, such as `n0`.
    pub name: String,
    /// `host:port` of its Raft listener; resolved again for each connection.
    pub address: String,
}

impl RaftPeer {
    /// Parses `n0-host:port`. The host may contain `-`, the id may not.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let (name, address) = text.split_once('-')?;
        if !is_host_port(address) {
            return None;
        }
        Some(Self {
            id: node_id(name)?,
            name: name.to_owned(),
            address: address.to_owned(),
        })
    }

    /// Returns the port in `address`.
    #[must_use]
    pub fn port(&self) -> u16 {
        self.address
            .rsplit_once(':')
            .and_then(|(_, port)| port.parse().ok())
            .unwrap_or_default()
    }
}

/// The Raft group of this broker and its timing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RaftConfig {
    /// `dLegerGroup`; default `brokerName`.
    pub group: String,
    /// Raft node id of this broker, from 1; see [`RaftPeer::id`].
    pub self_id: u64,
    /// `dLegerSelfId`, such as `n0`.
    pub self_name: String,
    /// Every voter that the group starts with, this broker included, in order of id. One peer when
    /// `enableDLegerCommitLog` is false.
    pub peers: Vec<RaftPeer>,
    /// `raftBindAddress`: local address of the Raft listener; default `bindAddress`.
    pub bind_address: IpAddr,
    /// Time between heartbeats of a leader. Unit: ms.
    pub heartbeat_ms: u64,
    /// Shortest silence of a leader after which an election starts. Unit: ms.
    pub election_min_ms: u64,
    /// Longest silence of a leader after which an election starts. Unit: ms.
    pub election_max_ms: u64,
    /// `raftFormGroup` (own key): how nodes with empty data folders form the group.
    pub formation: GroupFormation,
    /// `raftFeatureLevelMax` (own key): the feature level of the group is not raised above it, so
    /// that an older release can still use the data.
    pub feature_level_max: u8,
}

impl Default for RaftConfig {
    fn default() -> Self {
        Self {
            group: String::new(),
            self_id: 1,
            self_name: String::new(),
            peers: Vec::new(),
            bind_address: IpAddr::V4(Ipv4Addr::UNSPECIFIED),
            heartbeat_ms: 75,
            election_min_ms: 225,
            election_max_ms: 375,
            formation: GroupFormation::Peers,
            feature_level_max: 24,
        }
    }
}

/// `raftFormGroup`: how a group is formed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GroupFormation {
    /// Every node of `dLegerPeers` with an empty data folder writes the same first entry.
    Peers,
    /// A node with an empty data folder waits until the admin service forms its group, or the
    /// leader of a group sends it the log.
    Admin,
}

impl RaftConfig {
    /// Continues as node `id`. With `raftFormGroup=admin` an id belongs to a data folder, and the
    /// one in the configuration is for a folder that has none.
    pub fn adopt_id(&mut self, id: u64) {
        let own = self.self_id;
        self.peers.retain(|peer| peer.id != id || id == own);
        self.self_name = format!("n{}", id.saturating_sub(1));
        for peer in self.peers.iter_mut().filter(|peer| peer.id == own) {
            peer.id = id;
            peer.name.clone_from(&self.self_name);
        }
        self.peers.sort_by_key(|peer| peer.id);
        self.self_id = id;
    }

    /// Returns the entry of this broker in [`Self::peers`].
    #[must_use]
    pub fn self_peer(&self) -> Option<&RaftPeer> {
        self.peers.iter().find(|peer| peer.id == self.self_id)
    }
}

/// Returns the node id for a DLedger id: 1 for `n0`. At most six digits, so that it fits every peer's integer.
#[must_use]
pub fn node_id(name: &str) -> Option<u64> {
    let digits = name.strip_prefix(|first: char| first.is_ascii_alphabetic())?;
    let number = !digits.is_empty() && digits.len() <= 6;
    let number = number && digits.bytes().all(|digit| digit.is_ascii_digit());
    if number {
        digits.parse::<u64>().ok().map(|number| number + 1)
    } else {
        None
    }
}

/// Returns whether `address` is `host:port`, with a name, an IPv4 address or an IPv6 address in brackets.
pub(super) fn is_host_port(address: &str) -> bool {
    let Some((host, port)) = address.rsplit_once(':') else {
        return false;
    };
    let bracketed = host
        .strip_prefix('[')
        .and_then(|host| host.strip_suffix(']'));
    let host_fits = bracketed.map_or_else(|| is_name(host), is_ipv6);
    host_fits && port.parse::<u16>().is_ok_and(|port| port != 0)
}

/// Returns whether `host` is a name or an address, without a port and without brackets.
pub(super) fn is_host(host: &str) -> bool {
    is_name(host) || is_ipv6(host)
}

/// Returns whether `host` is a host name, with the `_` that some networks use, or an IPv4 address.
fn is_name(host: &str) -> bool {
    let fits =
        |character: char| character.is_alphanumeric() || matches!(character, '-' | '.' | '_');
    !host.is_empty() && host.chars().all(fits)
}

fn is_ipv6(address: &str) -> bool {
    // A link-local address may name its interface.
    let (ip, interface) = address.split_once('%').unwrap_or((address, "eth0"));
    ip.parse::<Ipv6Addr>().is_ok() && is_name(interface)
}

/// Sets values that follow from other keys and checks the group.
pub(super) fn resolve(config: &mut BrokerConfig, raft_port: Option<u16>, report: &mut Report<'_>) {
    if config.raft.group.is_empty() {
        config.raft.group.clone_from(&config.broker_name);
    }
    if config.enable_dledger_commit_log {
        resolve_group(config, report);
    } else {
        resolve_single(config, raft_port, report);
    }
    check_timing(&config.raft, report);
}

fn resolve_group(config: &mut BrokerConfig, report: &mut Report<'_>) {
    let raft = &mut config.raft;
    raft.peers.sort_by_key(|peer| peer.id);
    for (key, missing) in [
        ("dLegerPeers", raft.peers.is_empty()),
        ("dLegerSelfId", raft.self_name.is_empty()),
    ] {
        if missing && report.properties.get(key).is_none() {
            report.problem(key, format_args!("enableDLegerCommitLog=true needs {key}"));
        }
    }
    for pair in raft.peers.windows(2) {
        if pair[0].id == pair[1].id {
            let name = &pair[0].name;
            report.problem(
                "dLegerPeers",
                format_args!("dLegerPeers names '{name}' twice"),
            );
        }
    }
    for (at, peer) in raft.peers.iter().enumerate() {
        if raft.peers[..at]
            .iter()
            .any(|other| other.address == peer.address)
        {
            let address = &peer.address;
            report.problem(
                "dLegerPeers",
                format_args!(
                    "dLegerPeers names {address} twice; a broker that replaces a lost one also replaces its \
                     entry"
                ),
            );
        }
    }
    if raft.peers.is_empty() || raft.self_name.is_empty() {
        return;
    }
    let self_name = &raft.self_name;
    match raft.peers.iter().find(|peer| peer.name == *self_name) {
        Some(peer) => raft.self_id = peer.id,
        None => {
            let text = format!("dLegerSelfId '{self_name}' is not in dLegerPeers");
            report.problem("dLegerSelfId", text);
        }
    }
}

/// Sets up a group of one: a master, which is its own leader, or a slave, which has no group yet.
/// Its Raft port is that of RocketMQ's replication.
fn resolve_single(config: &mut BrokerConfig, raft_port: Option<u16>, report: &mut Report<'_>) {
    let listen_port = config.addresses.listen_port;
    let ha_port = config.ha.listen_port.filter(|port| *port != 0);
    let port = raft_port.or(ha_port);
    let Some(port) = port.or_else(|| listen_port.checked_add(HA_PORT_STEP)) else {
        let text = format!(
            "haListenPort must be set, because listenPort {listen_port} + {HA_PORT_STEP} is not a valid port"
        );
        report.problem("listenPort", text);
        return;
    };
    let (ha, clients) = (&config.ha, &config.addresses);
    let ip = ha.broker_ip2.as_ref().unwrap_or(&clients.broker_ip1);
    let raft = &mut config.raft;
    if config.ha.role == BrokerRole::Slave {
        // It joins the group of its master.
        raft.formation = GroupFormation::Admin;
    }
    let address = if ip.contains(':') {
        format!("[{ip}]:{port}")
    } else {
        format!("{ip}:{port}")
    };
    if raft.self_name.is_empty() {
        "n0".clone_into(&mut raft.self_name);
    }
    match node_id(&raft.self_name) {
        Some(id) => raft.self_id = id,
        None => {
            let text = format!(
                "dLegerSelfId must be a letter and a number such as 'n0', not '{}'",
                raft.self_name
            );
            report.problem("dLegerSelfId", text);
        }
    }
    raft.peers = vec![RaftPeer {
        id: raft.self_id,
        name: raft.self_name.clone(),
        address,
    }];
}

fn check_timing(raft: &RaftConfig, report: &mut Report<'_>) {
    let RaftConfig {
        heartbeat_ms,
        election_min_ms,
        election_max_ms,
        ..
    } = *raft;
    report.check_range("raftHeartbeatIntervalMs", heartbeat_ms, 5..=10_000);
    report.check_range("raftElectionTimeoutMinMs", election_min_ms, 10..=60_000);
    report.check_range("raftElectionTimeoutMaxMs", election_max_ms, 10..=120_000);
    if election_min_ms >= election_max_ms {
        let text = format!(
            "raftElectionTimeoutMinMs {election_min_ms} must be less than \
             raftElectionTimeoutMaxMs {election_max_ms}"
        );
        report.problem("raftElectionTimeoutMinMs", text);
    }
    // One lost heartbeat must not start an election.
    if heartbeat_ms.saturating_mul(2) >= election_min_ms {
        let text = format!(
            "raftHeartbeatIntervalMs {heartbeat_ms} must be less than half of \
             raftElectionTimeoutMinMs {election_min_ms}"
        );
        report.problem("raftHeartbeatIntervalMs", text);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_is_an_id_and_an_address_whose_host_may_have_dashes() {
        let peer = RaftPeer::parse("n2-raft-a-2.raft-peers:40911").unwrap();
        assert_eq!((peer.id, peer.name.as_str(), peer.port()), (3, "n2", 40911));
        assert_eq!(peer.address, "raft-a-2.raft-peers:40911");
        assert_eq!(RaftPeer::parse("n0-[::1]:1").unwrap().address, "[::1]:1");
    }

    #[test]
    fn a_folder_may_bring_its_own_id() {
        let text = "enableDLegerCommitLog=true\ndLegerSelfId=n2\n\
                    dLegerPeers=n0-a:1;n2-c:1;n3-old:1\nraftFormGroup=admin\n";
        let host_info = crate::HostInfo::of_this_machine();
        let (config, _) = BrokerConfig::parse_in(text, "broker.conf", &host_info).unwrap();
        let mut raft = config.raft;
        raft.adopt_id(4);
        assert_eq!(raft.self_peer().unwrap().address, "c:1");
        let ids: Vec<u64> = raft.peers.iter().map(|peer| peer.id).collect();
        assert_eq!((ids, raft.self_name.as_str()), (vec![1, 4], "n3"));
    }

    #[test]
    fn other_forms_of_a_peer_are_refused() {
        for text in [
            "",
            "n0",
            "0-h:1",
            "n-h:1",
            "nn0-h:1",
            "n0-h",
            "n0-h:0",
            "n0-:1",
            "n0-::1:2",
            "n0-[h:1",
            "n0-[h]:1",
            "n0-[]:1",
            "n0-a=b:1",
            "n0-a\tb:1",
        ] {
            assert_eq!(RaftPeer::parse(text), None, "{text}");
        }
    }
}
