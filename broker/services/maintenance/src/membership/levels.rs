//! Raises the feature level of the group: the leader does so as soon as every member supports a higher one.
//!
//! Members report the level that they support when the leader connects to them, and count only while they are
//! connected. A member that disconnects before the raise and comes back as an older release stops with an
//! error that names the level. To keep a downgrade possible, set `raftFeatureLevelMax`.
//!
//! A new group has nothing to go back to. It starts at the level of the members that run, before it is ready.
//!
//! No broker serves below [`LEVEL_FLOOR`], so a leader raises old data to that level at once. It waits for no member: one
//! that does not support the floor is refused anyway. Nor does it ask whether the disk is full, or such data would never open.

use std::{sync::Arc, time::Duration};

use raftmq_host::process::end_process;
use raftmq_node::Node;
use raftmq_state::{
    Command,
    level::{LEVEL_FLOOR, LEVEL_MAX, LEVEL_MIN},
};
use tokio::time::sleep;

use super::formation;

/// Interval between checks while members may support a higher level.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Interval while there is nothing to raise, and back-off after a failure.
const REST_INTERVAL: Duration = Duration::from_secs(2);

/// Raises the level for as long as the process runs. Idle while this node does not lead.
pub(super) async fn run(node: Arc<Node>) {
    loop {
        // An error means that the process is stopping.
        let _ = node.consensus.role().wait_for(|role| role.leading).await;
        let level = node.machine.level();
        if level < LEVEL_FLOOR {
            reach_floor(&node).await;
            continue;
        }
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

/// Makes one attempt to give a new group its first level, or to bring old data to the floor at least.
async fn reach_floor(node: &Node) {
    let allowed = node.config().raft.feature_level_max;
    if node.machine.is_new() {
        formation::write(node).await;
    }
    // The term is read first: a node that leads in it has applied all entries of earlier terms.
    let Some(term) = node.leading_term() else {
        return sleep(CHECK_INTERVAL).await;
    };
    let level = if node.machine.is_new() {
        allowed
            .min(node.consensus.connected_level())
            .max(LEVEL_FLOOR)
    } else if let Some(reason) = held_below_floor(node.machine.level(), allowed) {
        // The start has checked the data folder, so this data has come from another member.
        tracing::error!("{reason}");
        end_process("raftFeatureLevelMax holds the data below the floor");
        return sleep(REST_INTERVAL).await;
    } else {
        let common = node.consensus.common_level();
        next_level(LEVEL_FLOOR, allowed.min(LEVEL_MAX), common).unwrap_or(LEVEL_FLOOR)
    };
    let command = Command::RaiseLevel { level }.encode();
    match node.proposer.propose_in_term(command, term).await {
        Ok(_) => tracing::info!(level, "feature level raised"),
        Err(error) => {
            tracing::warn!(level, %error, "failed to raise the feature level");
            sleep(CHECK_INTERVAL).await;
        }
    }
}

/// Returns why a broker must not go on, if `raftFeatureLevelMax` is `allowed` and its data has `level`. A raise cannot be
/// undone, so the key is not overruled.
pub fn held_below_floor(level: u8, allowed: u8) -> Option<String> {
    (level.max(allowed) < LEVEL_FLOOR).then(|| {
        format!(
            "raftFeatureLevelMax={allowed} holds the data at feature level {level}, and this release serves only from level \
             {LEVEL_FLOOR} on. Remove the key, or set it to {LEVEL_FLOOR} or more; releases before 0.5.0 then no longer \
             open the data"
        )
    })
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
    fn only_data_below_the_floor_is_held_there() {
        assert!(held_below_floor(17, 17).unwrap().contains("Remove the key"));
        assert_eq!(held_below_floor(6, 18), None);
        assert_eq!(held_below_floor(18, 6), None);
    }

    #[test]
    fn by_default_a_group_rises_to_the_highest_level() {
        let config = raftmq_config::RaftConfig::default();
        assert_eq!(config.feature_level_max, LEVEL_MAX);
    }
}
