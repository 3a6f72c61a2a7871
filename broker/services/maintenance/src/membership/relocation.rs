//! The only voter of a group puts its new address into the log when it has moved, as a container does.
//!
//! It cannot tell a move from a copy whose original still runs. So it first forgets its learners, which may be those
//! of the original. Its own slaves find it through their name servers or `haMasterAddress`, and join again.

use std::{sync::Arc, time::Duration};

use raftmq_node::Node;
use raftmq_replica::raft::{ChangeError, Location};
use tokio::time::sleep;

/// Interval between checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Runs for as long as the process does.
pub(super) async fn run(node: Arc<Node>) {
    loop {
        node.until_serving().await;
        // The wait also ends when the broker stops.
        if node.is_serving()
            && let Err(error) = announce(&node).await
        {
            tracing::warn!(%error, "failed to record the new address of this broker");
        }
        sleep(CHECK_INTERVAL).await;
    }
}

async fn announce(node: &Node) -> Result<(), ChangeError> {
    let (consensus, address) = (&node.consensus, node.config().ha_address());
    let (voters, learners) = consensus.members();
    // A group with several voters keeps their addresses.
    if !matches!(&voters[..], [only] if only.address != address) {
        return Ok(());
    }
    if let Location::Moved(from) = consensus.location().await {
        tracing::warn!(
            from,
            to = address,
            "this broker was moved or copied, and continues at its new address"
        );
        for learner in learners {
            consensus.changes().remove_learner(learner.id).await?;
        }
    } else if node.config().enable_dledger_commit_log {
        // An administrator has chosen the address in the log, and it still leads here.
        return Ok(());
    }
    consensus.changes().move_to(address).await
}
