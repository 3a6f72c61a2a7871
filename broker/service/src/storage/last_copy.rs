//! Keeps a member without room from deleting needed messages that the group can still save.
//!
//! One copy is too few. If its member is down while the log turns over, a snapshot replaces it.

use std::{sync::Arc, time::Duration};

use tokio::time::Instant;

use super::off_thread;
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

/// Up to which usage the copy of another voter counts, unless that voter refuses messages. Unit: percent.
#[derive(Clone, Copy, Debug)]
struct Limits {
    /// It is not giving up that copy at this moment.
    safe: u8,
    /// It can keep it for a good while.
    lasting: u8,
}

/// Whether a member that has failed to copy the needed messages has to keep its oldest segment.
pub(super) async fn keeps_uncopied(node: &Node) -> bool {
    let (safe, lasting) = (100, 100);
    keeps(node, Limits { safe, lasting }).await
}

/// Whether a member has to keep a backlog that takes most of its log.
///
/// A backlog that fills the volume goes, or a group with one larger disk would stop at an abandoned topic. But other programs
/// can leave so little for the log that any backlog takes most of it.
pub(super) async fn keeps_backlog(node: &Node) -> Result<bool, Error> {
    let log = Arc::clone(node.machine.log());
    let own_bytes =
        log.max_physical().saturating_sub(log.min_physical()) + log.space().preallocated_bytes();
    let used_bytes = off_thread(move || log.look_at_space()).await?.used_bytes;
    let safe = node.config().retention.clean_forcibly_ratio;
    let lasting = safe.saturating_sub(MARGIN_PERCENT);
    Ok(own_bytes < used_bytes / 3 * 2 && keeps(node, Limits { safe, lasting }).await)
}

async fn keeps(node: &Node, limits: Limits) -> bool {
    let (own, (voters, _)) = (node.config().raft.self_id, node.consensus.members());
    let others = Vec::from_iter(voters.iter().map(|voter| voter.id).filter(|id| *id != own));
    let deadline = Instant::now() + ANSWER_TIMEOUT;
    let answers = ask_each(&others, |id| node.log_peers.room(id, deadline)).await;
    let log_start = node.machine.log().min_physical();
    let reason = reason_to_keep(&answers, voters.len(), log_start, limits);
    if let Some(reason) = reason {
        tracing::warn!("{reason}");
    }
    reason.is_some()
}

fn reason_to_keep(
    others: &Answers<RoomReport>,
    voters: usize,
    log_start: u64,
    limits: Limits,
) -> Option<&'static str> {
    if !others.silent.is_empty() {
        // It may return with room for the packs.
        return Some(
            "a voter is away, so the needed messages stay; bring it back, or free some space",
        );
    }
    let copies = |limit| {
        let counts = |(_, other): &&(u64, RoomReport)| {
            other.log_start <= log_start && !other.is_full && other.used_percent <= limit
        };
        others.heard.iter().filter(counts).count()
    };
    (copies(limits.lasting) > 0 && 2 * copies(limits.safe) <= voters).then_some(
        "too few voters have room for the needed messages, so they stay here too; free some space",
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
    fn messages_go_only_if_a_quorum_keeps_them_or_no_voter_can() {
        let (safe, lasting) = (85, 75);
        let [roomy, near, purging, full] =
            [75, 85, 86, 91].map(|used| RoomReport::new(10, 0, used, used > 90));
        let shorter = RoomReport::new(11, 0, 10, false);
        let rows: [(&[_], &[u64], _); 12] = [
            (&[near, purging], &[], false),
            (&[roomy, near], &[], false),
            (&[roomy, purging], &[], true),
            (&[], &[], false),
            (&[full, full], &[], false),
            (&[shorter, full], &[], false),
            (&[roomy, roomy], &[], false),
            (&[roomy, full], &[], true),
            (&[roomy, shorter], &[], true),
            (&[roomy], &[], true),
            (&[full], &[9], true),
            (&[roomy, roomy, full, full], &[], true),
        ];
        for (heard, silent, stays) in rows {
            let others = Answers {
                heard: (2..).zip(heard.iter().copied()).collect(),
                silent: silent.to_vec(),
            };
            let voters = 1 + heard.len() + silent.len();
            let reason = reason_to_keep(&others, voters, 10, Limits { safe, lasting });
            assert_eq!(reason.is_some(), stays, "{others:?}");
        }
    }
}
