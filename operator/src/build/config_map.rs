//! The configuration of a group as properties files; a later file overrides an earlier one.
//!
//! `broker.conf`, shared by all brokers of the group, is in an immutable ConfigMap named after its content: a pod keeps
//! the one it was created with, even when its container restarts. The members of the group are in another ConfigMap,
//! which does change: a broker reads it at startup, so no pod has to restart for it. That ConfigMap also has the
//! external listeners and the keys that take effect at runtime, which brokers reload periodically.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::net::IpAddr;

use k8s_openapi::api::core::v1::ConfigMap;

use super::{GroupInput, access, archive, group_metadata, grpc, hash_of, is_live_key, security};
use crate::crd::{IpFamilyPolicy, Mode, REPLICAS_MAX, Replication};
use crate::names::{
    ANNOTATION_SECRETS, CONFIG_FILE, DATA_PATH, KEEPER_SOCKET, LIVE_FILE, PORT_HTTP, PORT_LEADER,
    PORT_NAMESRV, PORT_RAFT, PORT_REMOTING,
};
use crate::validate::ValidCluster;

/// Builds the ConfigMap with the configuration that the brokers of a group share.
#[must_use]
pub(crate) fn config_map(cluster: &ValidCluster, group: &GroupInput) -> ConfigMap {
    let files = BTreeMap::from([(CONFIG_FILE.to_owned(), shared_file(cluster, group))]);
    let name = group.id.config(&hash_of(&serde_json::json!(files)));
    ConfigMap {
        metadata: group_metadata(cluster, &group.id, name),
        data: Some(files),
        immutable: Some(true),
        ..ConfigMap::default()
    }
}

/// Builds the ConfigMap with a file for each pod, which has the identity of its broker and the addresses of its peers,
/// and one shared file with the keys that take effect at runtime.
#[must_use]
pub(crate) fn nodes_map(cluster: &ValidCluster, group: &GroupInput) -> ConfigMap {
    let address = |(pod, id): &(String, u64)| {
        format!("{}-{}:{PORT_RAFT}", node_name(*id), group.id.pod_host(pod))
    };
    let peers: Vec<String> = group.members.iter().map(address).collect();
    let peers = peers.join(";");
    let numbered = (1_u32..).zip(&group.members);
    let files = numbered.map(|(number, (pod, id))| {
        let mut own = match cluster.spec.mode {
            Mode::Raft => vec![
                ("dLegerSelfId", node_name(*id)),
                ("dLegerPeers", peers.clone()),
            ],
            Mode::MasterSlave => vec![
                ("brokerId", number.to_string()),
                ("brokerIP2", group.id.pod_host(pod)),
            ],
        };
        for (key, chosen) in [
            ("raftOnlySurvivor", &group.survivor),
            ("restoreInto", &group.restorer),
        ] {
            let chosen = chosen.as_ref().filter(|(chosen, _)| chosen == pod);
            own.extend(chosen.map(|(_, incarnation)| (key, incarnation.clone())));
        }
        let external = group.external.get(pod);
        own.extend(external.map(|text| ("externalListeners", text.clone())));
        (format!("{pod}.conf"), properties(&own))
    });
    let modes = cluster.security.iter().flat_map(security::live_files);
    let revision = cluster
        .security
        .as_ref()
        .and_then(|security| security.revision.clone());
    let mut metadata = group_metadata(cluster, &group.id, group.id.nodes());
    metadata.annotations =
        revision.map(|revision| [(ANNOTATION_SECRETS.to_owned(), revision)].into());
    ConfigMap {
        metadata,
        data: Some(files.chain([live_file(cluster)]).chain(modes).collect()),
        ..ConfigMap::default()
    }
}

/// First line of a file with keys from the specification.
const HEADER: &str =
    "# Written by raftmq-operator; change spec.config of the RaftCluster instead.\n";

/// The key with the number of brokers that must have a message before a master acknowledges it.
const IN_SYNC: &str = "inSyncReplicas";

/// Name and text of the file with the keys that take effect at runtime.
fn live_file(cluster: &ValidCluster) -> (String, String) {
    let mut keys = of_user(cluster, true);
    let spec = &cluster.spec;
    if spec.mode == Mode::MasterSlave && spec.replication == Some(Replication::Async) {
        // The master's own copy is enough, whatever `config` says. Any broker may become the master, so all have the
        // key.
        keys.retain(|(key, _)| *key != IN_SYNC);
        keys.push((IN_SYNC, "1".to_owned()));
    }
    let text = format!("{HEADER}{}", properties(&keys));
    (LIVE_FILE.to_owned(), text)
}

/// The keys from the specification that take effect at runtime, or all others.
fn of_user(cluster: &ValidCluster, is_live: bool) -> Vec<(&str, String)> {
    let entries = cluster.spec.config.iter();
    let entries = entries.filter(|(key, _)| is_live_key(key) == is_live && !access::is_key(key));
    entries
        .map(|(key, value)| (key.as_str(), value.clone()))
        .collect()
}

/// DLedger's name of a node. The broker derives the Raft node id by adding one to the number.
fn node_name(node_id: u64) -> String {
    format!("n{}", node_id.saturating_sub(1))
}

/// The keys that define a broker's role. In mode `MasterSlave` every broker is configured as a slave: the log records
/// which one is the master, beginning with the first. So a broker that has lost its volume never starts a log of its
/// own.
fn replication(cluster: &ValidCluster, group: &GroupInput) -> Vec<(&'static str, String)> {
    match cluster.spec.mode {
        Mode::Raft => vec![
            ("enableDLegerCommitLog", "true".to_owned()),
            ("dLegerGroup", group.id.group.clone()),
            ("raftFormGroup", "admin".to_owned()),
        ],
        Mode::MasterSlave => vec![
            ("brokerRole", "SLAVE".to_owned()),
            ("raftPort", PORT_RAFT.to_string()),
        ],
    }
}

fn shared_file(cluster: &ValidCluster, group: &GroupInput) -> String {
    let raft = &cluster.spec.raft;
    let any_address = match (group.leader_ip, cluster.spec.ip_family_policy) {
        // The kernel may have no IPv6 at all.
        (IpAddr::V4(_), IpFamilyPolicy::SingleStack) => "0.0.0.0",
        _ => "::",
    };
    let mut owned: Vec<(&str, String)> = vec![
        ("brokerClusterName", cluster.name.clone()),
        ("brokerName", cluster.broker_name(&group.id).to_owned()),
        ("bindAddress", any_address.to_owned()),
        ("listenPort", PORT_REMOTING.to_string()),
        (
            "leaderServiceAddress",
            host_port(group.leader_ip, PORT_REMOTING),
        ),
        ("namesrvAddr", name_servers(cluster)),
        ("httpPort", PORT_HTTP.to_string()),
        ("storePathRootDir", DATA_PATH.to_owned()),
    ];
    if cluster.spec.port_keeper {
        owned.push(("leaderPort", PORT_LEADER.to_string()));
        owned.push(("portKeeper", KEEPER_SOCKET.to_owned()));
    }
    if grpc::port(cluster).is_none() && !cluster.spec.config.contains_key("grpcServerPort") {
        owned.push(("grpcServerPort", "0".to_owned()));
    }
    owned.extend(replication(cluster, group));
    owned.extend([
        ("raftHeartbeatIntervalMs", raft.heartbeat_ms.to_string()),
        (
            "raftElectionTimeoutMinMs",
            raft.election_timeout_min_ms.to_string(),
        ),
        (
            "raftElectionTimeoutMaxMs",
            raft.election_timeout_max_ms.to_string(),
        ),
    ]);
    if cluster.namesrv_group() == Some(&group.id) {
        owned.push(("embeddedNamesrvPort", PORT_NAMESRV.to_string()));
    }
    if cluster.spec.mode == Mode::MasterSlave && cluster.broker_name(&group.id) != group.id.group {
        // The name by which the operator recognises its brokers.
        owned.push(("dLegerGroup", group.id.group.clone()));
    }
    if let Some(existing) = &cluster.spec.existing_name_servers {
        owned.push(("extraNamesrvAddr", existing.addresses.join(";")));
        owned.extend(
            existing
                .cluster_name
                .clone()
                .map(|name| ("extraNamesrvClusterName", name)),
        );
        owned.extend(
            existing
                .listener
                .clone()
                .map(|name| ("extraNamesrvListener", name)),
        );
    }
    owned.extend(security::keys(cluster));
    owned.extend(archive::keys(cluster, &group.id));
    // The user's keys come first: if one that the operator owns slipped through, the later line would win.
    let user = of_user(cluster, false);
    format!("{HEADER}{}{}", properties(&user), properties(&owned))
}

/// The addresses of all name servers: every pod that the first group has or could ever have, so that no broker has to
/// restart when it grows. A broker registers with all that exist.
fn name_servers(cluster: &ValidCluster) -> String {
    let Some(group) = cluster.namesrv_group() else {
        return String::new();
    };
    let servers: Vec<String> = (0..REPLICAS_MAX)
        .map(|ordinal| format!("{}:{PORT_NAMESRV}", group.pod_host(&group.pod(ordinal))))
        .collect();
    servers.join(";")
}

/// `host:port`, an IPv6 address in brackets.
fn host_port(ip: IpAddr, port: u16) -> String {
    std::net::SocketAddr::new(ip, port).to_string()
}

pub(super) fn properties(entries: &[(&str, String)]) -> String {
    let mut text = String::new();
    for (key, value) in entries {
        // Writing to a String cannot fail.
        let _ = writeln!(text, "{key}={}", raftmq_text::escape_property(value));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_cannot_add_a_line() {
        let text = properties(&[("a", " x\nbrokerName=evil\\".to_owned())]);
        assert_eq!(text, "a=\\u0020x\\nbrokerName=evil\\\\\n");
        assert_eq!(text.lines().count(), 1);
    }

    #[test]
    fn node_ids_become_dledger_names() {
        assert_eq!(node_name(1), "n0");
        assert_eq!(node_name(10), "n9");
    }
}
