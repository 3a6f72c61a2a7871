//! Keeps a member without room from deleting needed messages that the group can still save.
//!
//! One copy is too few. If its member is down while the log turns over, a snapshot replaces it.

use std::time::Duration;

use tokio::time::Instant;

use crate::node::{
    Node,
    members::{Answers, ask_each},
    purged::RoomReport,
};

/// Longest wait for a member. A healthy one answers within milliseconds.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(500);

/// Returns why this member has to keep its oldest segment, and what helps; `None` if it may give it up.
pub(super) async fn reason_to_keep(node: &Node) -> Option<&'static str> {
    let (own, (voters, _)) = (node.config().raft.self_id, node.consensus.members());
    let others = Vec::from_iter(voters.iter().map(|voter| voter.id).filter(|id| *id != own));
    let deadline = Instant::now() + ANSWER_TIMEOUT;
    let answers = ask_each(&others, |id| node.log_peers.room(id, deadline)).await;
    judge(&answers, voters.len(), node.machine.log().min_physical())
}

fn judge(others: &Answers<RoomReport>, voters: usize, log_start: u64) -> Option<&'static str> {
    if !others.silent.is_empty() {
        // It may return with room for the packs.
        return Some(
            "a voter is away, so the needed messages stay; bring it back, or free some space",
        );
    }
    // A full voter does not count: it may be giving up its copy at this moment.
    let is_safe = |(_, other): &&(u64, RoomReport)| !other.is_full && other.log_start <= log_start;
    let safe_copies = others.heard.iter().filter(is_safe).count();
    (1..=voters / 2).contains(&safe_copies).then_some(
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
        let (full, roomy) = (RoomReport::new(10, 0, true), RoomReport::new(10, 0, false));
        let shorter = RoomReport::new(11, 0, false);
        let rows: [(&[_], &[u64], _); 9] = [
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
            assert_eq!(judge(&others, voters, 10).is_some(), stays, "{others:?}");
        }
    }
}
