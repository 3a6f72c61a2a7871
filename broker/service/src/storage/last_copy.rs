//! Keeps a member without room from deleting needed messages that the group can still save.
//!
//! The copies of the others are not enough. This member may come to lead, and its snapshot then replaces the log of each member
//! that was down for long.

use std::{sync::Arc, time::Duration};

use raftmq_store::Disk;
use tokio::time::Instant;

use super::{
    off_thread,
    volume::{Filling, filling},
};
use crate::{
    error::Error,
    node::{
        Node,
        members::{Answers, ask_each},
        purged::RoomReport,
    },
};

/// Longest wait for a member. A healthy one answers within milliseconds.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(500);

/// A voter has clearly more room if its disk is this far below the watermark. Equal disks differ by a segment or two. Unit: percent.
const MARGIN_PERCENT: u8 = 10;

/// Whether a member that has failed to copy the needed messages has to keep its oldest segment.
pub(super) async fn keeps_uncopied(node: &Node) -> bool {
    keeps(node, 100).await
}

/// Whether a member has to keep a backlog that takes most of its log.
///
/// A backlog that fills the volume goes, or a group with one larger disk would stop at an abandoned topic. But other programs
/// can leave so little for the log that any backlog takes most of it.
pub(super) async fn keeps_backlog(node: &Arc<Node>, disk: &Arc<dyn Disk>) -> Result<bool, Error> {
    let watermark = node.config().retention.clean_forcibly_ratio;
    let (measured, disk) = (Arc::clone(node), Arc::clone(disk));
    let found = off_thread(move || filling(&measured, &*disk)).await?;
    Ok(match found {
        None => true,
        Some(Filling::Own) => false,
        Some(Filling::Foreign) => keeps(node, watermark.saturating_sub(MARGIN_PERCENT)).await,
    })
}

/// Another voter has room if it takes messages, and uses at most this much of its disk.
async fn keeps(node: &Node, percent_max: u8) -> bool {
    let (own, (voters, _)) = (node.config().raft.self_id, node.consensus.members());
    let others = Vec::from_iter(voters.iter().map(|voter| voter.id).filter(|id| *id != own));
    let deadline = Instant::now() + ANSWER_TIMEOUT;
    let answers = ask_each(&others, |id| node.log_peers.room(id, deadline)).await;
    let reason = reason_to_keep(&answers, node.machine.log().min_physical(), percent_max);
    if let Some(reason) = reason {
        tracing::warn!("{reason}");
    }
    reason.is_some()
}

fn reason_to_keep(
    others: &Answers<RoomReport>,
    log_start: u64,
    percent_max: u8,
) -> Option<&'static str> {
    if !others.silent.is_empty() {
        // It may return with room for the packs.
        return Some(
            "a voter is away, so the needed messages stay; bring it back, or free some space",
        );
    }
    let can_save = |(_, other): &(u64, RoomReport)| {
        other.log_start <= log_start && !other.is_full && other.used_percent <= percent_max
    };
    others.heard.iter().any(can_save).then_some(
        "another voter has room for the needed messages, so they stay here too; free some space",
    )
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
    fn messages_go_only_if_no_voter_can_save_them() {
        let [roomy, near] = [75, 76].map(|used| RoomReport::new(10, 0, used, false));
        let full = RoomReport::new(10, 0, 10, true);
        let shorter = RoomReport::new(11, 0, 10, false);
        let rows: [(&[_], &[u64], _); 6] = [
            (&[], &[], false),
            (&[near, full], &[], false),
            (&[shorter, full], &[], false),
            (&[roomy, roomy], &[], true),
            (&[full, roomy], &[], true),
            (&[full], &[9], true),
        ];
        for (heard, silent, stays) in rows {
            let others = Answers {
                heard: (2..).zip(heard.iter().copied()).collect(),
                silent: silent.to_vec(),
            };
            let reason = reason_to_keep(&others, 10, 75);
            assert_eq!(reason.is_some(), stays, "{others:?}");
        }
    }
}
