//! Tells in the log output that a broker has started, that it waits for others, and when that ends.

use std::{sync::Arc, time::Duration};

use raftmq_config::{BrokerConfig, GroupFormation};
use raftmq_peers::broker::Broker;
use raftmq_telemetry::health::node_name;
use tokio::time::timeout;

/// A group whose members all run has a leader sooner.
const USUAL: Duration = Duration::from_secs(3);

pub(super) fn tell_of_start(config: &BrokerConfig) {
    tracing::info!(
        broker = config.broker_name,
        address = config.addresses.broker(),
        node = %node_name(config.raft.self_id),
        "broker has started"
    );
}

pub(super) async fn tell_of_wait(broker: Arc<Broker>) {
    let mut status = broker.consensus().status();
    if timeout(USUAL, status.wait_for(|status| status.ready))
        .await
        .is_ok()
    {
        return;
    }
    let (config, known) = (Arc::clone(&broker.config()), Arc::clone(&status.borrow()));
    let others = config
        .raft
        .peers
        .iter()
        .filter(|peer| peer.id != known.node_id);
    let others =
        Vec::from_iter(others.map(|peer| format!("{} at {}", node_name(peer.id), peer.address)));
    match config.raft.formation {
        _ if known.leader_id.is_some() || !config.enable_dledger_commit_log => return,
        GroupFormation::Peers => {
            tracing::info!("this broker waits for its peers: {}", others.join(", "))
        }
        _ if known.initialized => {
            tracing::info!("this broker waits for its peers to elect a leader")
        }
        _ => tracing::info!(
            "this broker waits to be added to its group, by `raftmq admin add` or the operator"
        ),
    }
    if status.wait_for(|status| status.ready).await.is_ok() {
        tracing::info!("this broker has a leader, and is ready");
    }
}
