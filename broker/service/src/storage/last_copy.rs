//! Keeps each running copy of needed messages while a voter is away. That voter may return with room for the packs. By then any
//! running member may lead, and its snapshot would replace that voter's copy.

use std::time::Duration;

use tokio::time::Instant;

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
