//! Checks the certificate for the Raft port, and TLS with the other members.

use std::sync::Arc;

use raftmq_config::{BrokerConfig, GroupFormation, TlsMode};
use raftmq_host::net::{Net, TcpNet};
use raftmq_telemetry::health::node_name;
use raftmq_tls::{TlsError, peer::PeerTls};

use super::finding::Finding;

const CHECK: &str = "peer TLS";

/// Reads the files of a broker that may be running with that node id. Returns its TLS if it uses them.
pub(super) fn load(
    config: &BrokerConfig,
    running_as: Option<u64>,
) -> Result<Option<PeerTls>, Finding> {
    let mut paths = config
        .raft_tls
        .files()
        .into_iter()
        .filter_map(|(_, path)| path);
    if running_as.is_some() && paths.any(|path| std::fs::File::open(path).is_err()) {
        let finding = "the broker's certificate files cannot be read here, so TLS was not checked";
        return Err(Finding::warning(
            CHECK,
            finding,
            "run this on its machine, as its user",
        ));
    }
    let unusable = |error: TlsError| {
        Finding::problem(
            CHECK,
            error,
            "replace the file: the broker does not start with it",
        )
    };
    let net: Arc<dyn Net> = Arc::new(TcpNet);
    let tls = PeerTls::load(config, &net, &Arc::default()).map_err(unusable)?;
    // Other brokers take their id from the data folder.
    let is_configured =
        config.enable_dledger_commit_log && config.raft.formation == GroupFormation::Peers;
    let id = running_as.or(is_configured.then_some(config.raft.self_id));
    if let Some((tls, id)) = tls.as_ref().zip(id) {
        tls.set_node(id).map_err(unusable)?;
    }
    Ok(tls.filter(|_| config.raft_tls.mode != TlsMode::Disabled))
}

/// Tries TLS with a member whose port answers.
pub(super) async fn probe(tls: &PeerTls, mode: TlsMode, id: u64, address: &str) -> Finding {
    let Err(error) = tls.probe(address, Some(id)).await else {
        return Finding::ok(
            "peer",
            format_args!("{id} at {address} answers with TLS", id = node_name(id)),
        );
    };
    let finding = format!("{id} at {address}: {error}", id = node_name(id));
    let change = "give both brokers certificates for this group from a CA that both trust, and set raftTlsMode";
    match mode {
        TlsMode::Enforcing => Finding::problem(CHECK, finding, change),
        TlsMode::Permissive | TlsMode::Disabled => Finding::warning(CHECK, finding, change),
    }
}
