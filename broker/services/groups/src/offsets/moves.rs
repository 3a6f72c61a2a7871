//! Pending moves: how a running pull consumer is made to continue at another offset, for example after a reset.
//!
//! A pull consumer keeps its position in memory, and commits it every 5 s and inside its pulls. Changing the committed
//! offset therefore does not reach the consumer, and its next commit undoes the change. Redirecting one pull fails too:
//! the response may be lost, or reach a consumer that has just given up the queue. So a *move*
//! ([`raftmq_state::Moves`]) holds a target offset for one consumer group and queue until a consumer has followed it.
//! The move of a reset allows only the target. A move to the start of a backlog (`starts.rs`) also allows lower
//! offsets, and the move that a deleted topic leaves has the target 0. While a move is pending:
//!
//! 1. Commits of an offset that the move does not allow are dropped (`commits.rs`).
//! 2. Every pull from such an offset is redirected to the target with `PULL_OFFSET_MOVED`. Waiting long polls are woken
//!    and redirected too. Followers forward the pulls of the queue to the leader (`pull/moves.rs`).
//! 3. A new pull from an allowed offset ends the move. The leader first flushes the batched commits, so that the move
//!    still filters them, then logs the end of the move by its id, which spares any newer move, and serves the pull.
//!
//! A running consumer may be at the target by chance, with earlier messages in its cache. So a `MoveKind::Reset` ends
//! only if the pull also commits the target, comes after a redirect, or has offset 0. After 10 redirects in a queue
//! (`REDIRECTS_MAX`) and 60 s (`GIVE_UP_AFTER`), the consumers evidently manage their own offsets, and the move is given
//! up. A pop that takes from the queue ends a move without a redirect, because pops begin at the committed offset.
//! Broadcasting consumer groups ignore moves.
//!
//! Moves are in the log, so a new leader continues to drop commits and to
//! redirect pulls. Only the redirect counts (`moves/redirects.rs`) are lost, which may cost one more redirect.

mod redirects;

use raftmq_node::{Node, error::Error};
use raftmq_state::{ClaimChange, Command, Move, MoveChange};

use self::redirects::Redirects;
use super::stale::GroupQueue;

/// Finds and ends pending moves: the offsets at which consumer groups must continue, for example after a reset.
#[derive(Debug, Default)]
pub struct PendingMoves {
    pub redirects: Redirects,
}

/// Changes the pending moves, on the leader.
pub(super) async fn change(node: &Node, change: MoveChange) -> Result<(), Error> {
    node.propose(Command::Claim(ClaimChange::Move(change)))
        .await
        .map(drop)
}

impl PendingMoves {
    /// Returns the move of a queue, even if a consumer has followed it and only its end is not logged yet.
    pub fn stored(&self, node: &Node, (group, topic, queue_id): GroupQueue<'_>) -> Option<Move> {
        node.machine.state().moves.get(group, topic, queue_id)
    }

    /// Returns the move that the consumer of a queue has yet to follow.
    pub fn get(&self, node: &Node, queue: GroupQueue<'_>) -> Option<Move> {
        let stored = self.stored(node, queue);
        stored.filter(|pending| !self.redirects.is_followed(queue, *pending))
    }

    /// Ends one move, and no later one. Only the leader can.
    pub async fn end(
        &self,
        node: &Node,
        queue: GroupQueue<'_>,
        pending: Move,
    ) -> Result<(), Error> {
        let (group, topic, queue_id) = queue;
        let end = MoveChange::End {
            group: group.to_owned(),
            topic: topic.to_owned(),
            queue_ids: vec![queue_id],
            up_to_id: pending.id,
        };
        change(node, end).await?;
        self.redirects.forget(queue, pending);
        Ok(())
    }
}
