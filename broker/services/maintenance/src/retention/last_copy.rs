//! Keeps a broker without disk space from deleting a backlog that its Raft group can still save.
//!
//! It is not enough that other brokers have the messages. This broker may become the leader, and its snapshot then
//! replaces the log of each broker that was down for long.

use std::{sync::Arc, time::Duration};

use raftmq_node::{
    error::Error,
    node::{
        Node,
        capacity::capacity,
        members::{Answers, ask_each},
        purged::RoomReport,
    },
};
use raftmq_store::Disk;
use tokio::time::Instant;

use super::{
    off_thread,
    volume::{Filling, filling},
};

/// Longest wait for a member. A healthy one answers within milliseconds.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(500);

/// Whether a member that has failed to copy the needed messages has to keep its oldest segment.
pub(super) async fn keeps_uncopied(node: &Node) -> bool {
    keeps(node, |other, own| {
        holds_more(other, own) || can_wait(other, own)
    })
    .await
}

/// Whether a member has to keep a backlog that takes most of its log.
///
/// A backlog that fills the volume goes, or a group with one larger disk would stop at an abandoned topic. But other programs
/// can leave so little for the log that any backlog takes most of it.
pub(super) async fn keeps_backlog(node: &Arc<Node>, disk: &Arc<dyn Disk>) -> Result<bool, Error> {
    let (measured, disk) = (Arc::clone(node), Arc::clone(disk));
    let found = off_thread(move || filling(&measured, &*disk)).await?;
    Ok(match found {
        None => true,
        Some(Filling::Own) => false,
        Some(Filling::Foreign) => keeps(node, holds_more).await,
    })
}

/// Whether another log can get a quarter longer. How full its disk is does not tell: consumed messages stay up to the watermark.
fn holds_more(other: &RoomReport, own: &RoomReport) -> bool {
    other.capacity_bytes > own.capacity_bytes.saturating_add(own.capacity_bytes / 4)
}

/// Whether another member has this one's oldest segment, and no need to give it up.
fn can_wait(other: &RoomReport, own: &RoomReport) -> bool {
    other.log_start <= own.log_start && !other.is_full
}

/// Whether another voter is away, or can save the messages.
async fn keeps(node: &Node, can_save: impl Fn(&RoomReport, &RoomReport) -> bool) -> bool {
    let (own, (voters, _)) = (node.config().raft.self_id, node.consensus.members());
    let others = Vec::from_iter(voters.iter().map(|voter| voter.id).filter(|id| *id != own));
    let (mut own, deadline) = (RoomReport::of(node), Instant::now() + ANSWER_TIMEOUT);
    own.capacity_bytes = capacity(node.machine.log());
    let Answers { heard, silent } = ask_each(&others, |id| node.log_peers.room(id, deadline)).await;
    if !silent.is_empty() {
        // It may return with room for the packs.
        tracing::warn!(
            "a voter is away, so the needed messages stay; bring it back, or free some space"
        );
        return true;
    }
    let has_saver = heard.iter().any(|(_, other)| can_save(other, &own));
    if has_saver {
        tracing::warn!(
            "another voter has room for the needed messages, so they stay here too; free some space"
        );
    }
    has_saver
}

/// Whether a member is known to have purged no more than this one.
pub(super) async fn has_whole_log(node: &Node, member: u64) -> bool {
    let start = node
        .log_peers
        .log_start(member, Instant::now() + ANSWER_TIMEOUT)
        .await;
    start.is_some_and(|start| start <= node.machine.log().min_physical())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_voter_is_better_off_with_a_larger_capacity_or_without_a_need_to_purge() {
        let own = RoomReport::new(10, 100, 0, true);
        let rows = [
            (RoomReport::new(10, 125, 0, true), false, false),
            (RoomReport::new(10, 126, 0, true), true, false),
            (RoomReport::new(50, 400, 0, true), true, false),
            (RoomReport::new(10, 100, 50, false), false, true),
            (RoomReport::new(11, 100, 50, false), false, false),
        ];
        for (other, is_larger, waits) in rows {
            let found = (holds_more(&other, &own), can_wait(&other, &own));
            assert_eq!(found, (is_larger, waits), "{other:?}");
        }
    }
}
