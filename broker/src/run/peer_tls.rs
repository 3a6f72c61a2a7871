//! Gives the Raft port its TLS.

use std::sync::Arc;

use raftmq_config::BrokerConfig;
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
