//! Keeps the last running copy of needed messages while a voter is away. That voter may return with room for the packs, and
//! would lose its own copy to a snapshot.

use std::time::Duration;

use tokio::time::Instant;

use super::packing::Move;
use crate::node::{Node, members::ask_each};

/// Longest wait for a member. A healthy one answers within milliseconds.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(500);

/// Whether another voter does not answer.
pub(super) async fn misses_voter(node: &Node) -> bool {
    let (own, (voters, _)) = (node.config().raft.self_id, node.consensus.members());
    let others = Vec::from_iter(voters.iter().map(|voter| voter.id).filter(|id| *id != own));
    let deadline = Instant::now() + ANSWER_TIMEOUT;
    let answers = ask_each(&others, |id| node.log_peers.log_start(id, deadline)).await;
    !answers.silent.is_empty()
}

/// Whether a member is known to have purged no more than this one.
pub(super) async fn has_whole_log(node: &Node, member: u64) -> bool {
    let start = node
        .log_peers
        .log_start(member, Instant::now() + ANSWER_TIMEOUT)
        .await;
    start.is_some_and(|start| start <= node.machine.log().min_physical())
}

/// Whether another member leads, is held up by this one, and is known to have these messages.
pub(super) async fn may_leave_to_leader(node: &Node, moves: &[Move]) -> bool {
    let leader = node.consensus.role_now().leader.as_ref().map(|(id, _)| *id);
    let Some(leader) = leader else { return false };
    let disk = node
        .log_peers
        .disk(leader, Instant::now() + ANSWER_TIMEOUT)
        .await;
    // A full leader waits only for a follower that takes no offsets either.
    if disk.is_none_or(|disk| disk.is_full)
        && node.accepts_metadata()
        && node.consensus.status().borrow().ready
    {
        return false;
    }
    if has_whole_log(node, leader).await {
        return true;
    }
    for Move { queue, offsets, .. } in moves {
        let deadline = Instant::now() + ANSWER_TIMEOUT;
        let first = node
            .log_peers
            .min_offset(leader, &queue.topic, queue.queue_id, deadline);
        if !matches!(first.await, Ok(Some(first)) if first <= offsets.start) {
            return false;
        }
    }
    true
}
