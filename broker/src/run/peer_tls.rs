//! Gives the Raft port its TLS.

use std::sync::Arc;

use raftmq_config::{AuthMode, BrokerConfig, TlsMode};
use raftmq_host::net::{Net, with_peer_security};
use raftmq_telemetry::metrics::Metrics;
use raftmq_tls::{TlsError, peer::PeerTls};

/// Reads the files for the Raft port, if there are any, and makes `net` use them.
pub(super) fn install(
    config: &BrokerConfig,
    net: &mut Arc<dyn Net>,
    metrics: &Arc<Metrics>,
) -> Result<Option<Arc<PeerTls>>, TlsError> {
    let peers = PeerTls::load(config, net, metrics)?.map(Arc::new);
    if let Some(peers) = &peers {
        *net = with_peer_security(Arc::clone(net), Arc::<PeerTls>::clone(peers));
    }
    Ok(peers)
}

/// Warns if the Raft port is a way around authentication.
pub(super) fn warn_if_open(config: &BrokerConfig) {
    let address = config.raft.bind_address;
    let is_open = config.raft_tls.mode != TlsMode::Enforcing && !address.is_loopback();
    if is_open && config.auth.mode() != AuthMode::Open {
        tracing::warn!(
            %address,
            "authentication does not cover the Raft port: anyone who reaches it can read and change everything. Set \
             raftTlsMode=enforcing; see security.md in the manual"
        );
    }
}
