//! Connects the TLS of a broker process with its configuration.

use std::sync::Arc;

use raftmq_config::BrokerConfig;
use raftmq_http::HttpTls;
use raftmq_peers::broker::Broker;
use raftmq_tls::Tls;

use super::RunError;

pub(super) fn of_http_port(config: &BrokerConfig, tls: &Arc<Tls>) -> HttpTls {
    HttpTls {
        tls: Arc::clone(tls),
        covers_metrics: config.auth.protect_metrics,
    }
}

/// Applies the keys that change at run time, for as long as the broker runs.
pub(super) async fn follow_config(broker: Arc<Broker>) -> Result<(), RunError> {
    let mut changes = broker.node.live_config.changes();
    changes.mark_changed();
    while changes.changed().await.is_ok() {
        broker.tls.apply(&broker.config().tls);
        if let Some(peers) = broker.tls.peers() {
            peers.set_mode(broker.config().raft_tls.mode);
        }
    }
    Ok(())
}
