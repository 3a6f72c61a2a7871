//! Raises the feature level of the group: the leader does so as soon as every member supports a higher one.
//!
//! Members report the level that they support when the leader connects to them, and count only while they are
//! connected. A member that disconnects before the raise and comes back as an older release stops with an
//! error that names the level. To keep a downgrade possible, set `raftFeatureLevelMax`.
//!
//! A new group has nothing to go back to. It starts at the level of the members that run, before it is ready.

use std::{sync::Arc, time::Duration};

use raftmq_node::Node;
use raftmq_state::{
    Command,
    level::{LEVEL_MAX, LEVEL_MIN},
};
use tokio::time::sleep;

/// Interval between checks while members may support a higher level.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Interval while there is nothing to raise, and back-off after a failure.
const REST_INTERVAL: Duration = Duration::from_secs(2);

/// Raises the level for as long as the process runs. Idle while this node does not lead.
pub(super) async fn run(node: Arc<Node>) {
    loop {
        node.until_serving().await;
        let level = node.machine.level();
        let wanted = node.config().raft.feature_level_max.min(LEVEL_MAX);
        if level >= wanted {
            sleep(node.until_tick(REST_INTERVAL)).await;
            continue;
        }
        sleep(CHECK_INTERVAL).await;
        let common = node.consensus.common_level();
        let Some(next) = next_level(level, wanted, common) else {
            continue;
        };
        raise(&node, next).await;
    }
}

/// Gives a new group its first level. Returns when that is done, or this node no longer leads.
pub async fn set_initial(node: &Node) {
    while node.is_serving() && node.machine.is_new() {
        let wanted = node.config().raft.feature_level_max;
        match next_level(LEVEL_MIN, wanted, Some(node.consensus.connected_level())) {
            Some(level) => raise(node, level).await,
            None => return,
        }
    }
}

async fn raise(node: &Node, level: u8) {
    match node.propose(Command::RaiseLevel { level }).await {
        Ok(_) => tracing::info!(level, "feature level raised"),
        // The outcome may be unknown. The next check finds out.
        Err(error) => {
            tracing::warn!(
                level,
                %error,
                "failed to raise the feature level"
            );
            sleep(REST_INTERVAL).await;
        }
    }
}

/// Returns the level to raise to: the highest that is allowed and that all members support.
fn next_level(level: u8, wanted: u8, common: Option<u8>) -> Option<u8> {
    let next = wanted.min(common.unwrap_or(LEVEL_MIN));
    (next > level).then_some(next)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_level_rises_to_what_is_wanted_and_understood_by_all() {
        assert_eq!(next_level(1, 2, Some(2)), Some(2));
        assert_eq!(
            next_level(1, 2, Some(5)),
            Some(2),
            "not beyond what is wanted"
        );
        assert_eq!(next_level(1, 3, Some(2)), Some(2), "not beyond the oldest");
        assert_eq!(next_level(1, 2, Some(1)), None);
        assert_eq!(next_level(1, 2, None), None, "a member is away");
        assert_eq!(next_level(2, 1, Some(2)), None, "it never falls");
    }

    #[test]
    fn by_default_a_group_rises_to_the_highest_level() {
        let config = raftmq_config::RaftConfig::default();
        assert_eq!(config.feature_level_max, LEVEL_MAX);
    }
}
