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
//! From feature level 15 (`LEVEL_MOVES`) on, moves are in the log, so a new leader continues to drop commits and to
//! redirect pulls. Only the redirect counts (`moves/redirects.rs`) are lost, which may cost one more redirect.
//!
//! Below level 15, the leader keeps the moves in memory for its term, announces each move to the followers so that they
//! forward pulls, and logs the pending moves when the level rises. A failover loses these *unlogged* moves. The new
//! committed offsets survive, but a running pull consumer that has not followed yet overwrites them.

mod redirects;
mod resets;

use std::sync::{
    Mutex, MutexGuard, PoisonError,
    atomic::{AtomicBool, Ordering},
};

use raftmq_node::{Node, error::Error};
use raftmq_state::{ClaimChange, Command, Move, MoveChange, Moves, level::LEVEL_MOVES};

use self::redirects::Redirects;
use super::stale::GroupQueue;

/// A pending move, and whether it is in the replicated state or only in memory. The two tables assign ids separately.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pending {
    pub to: Move,
    pub is_logged: bool,
}

/// Finds and changes pending moves: the offsets at which consumer groups must continue, for example after a reset.
///
/// Owns its locks. They are held for map operations only, and the state's lock is never taken under them.
#[derive(Debug, Default)]
pub struct PendingMoves {
    /// A term, and the moves that its leader has not logged.
    unlogged: Mutex<(u64, Moves)>,
    /// So that a pull takes no lock for an empty table.
    has_unlogged: AtomicBool,
    /// Held while those moves are written to the log, so that they replace no later one.
    logging: tokio::sync::Mutex<()>,
    pub redirects: Redirects,
}

fn command_of(change: MoveChange) -> Command {
    Command::Claim(ClaimChange::Move(change))
}

/// Returns the change that ends one move, and no later one.
fn end_of((group, topic, queue_id): GroupQueue<'_>, pending: Pending) -> MoveChange {
    MoveChange::End {
        group: group.to_owned(),
        topic: topic.to_owned(),
        queue_ids: vec![queue_id],
        up_to_id: pending.to.id,
    }
}

impl PendingMoves {
    fn unlogged(&self) -> MutexGuard<'_, (u64, Moves)> {
        self.unlogged.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Calls `edit` with the table of a term, unless that term is over.
    pub(crate) fn edit_unlogged(&self, term: u64, edit: impl FnOnce(&mut Moves)) {
        let mut unlogged = self.unlogged();
        if unlogged.0 < term {
            *unlogged = (term, Moves::default());
        }
        if unlogged.0 == term {
            edit(&mut unlogged.1);
        }
        let has_any = !unlogged.1.is_empty();
        self.has_unlogged.store(has_any, Ordering::Release);
    }

    /// Returns the move of a queue if it is in memory only.
    pub fn unlogged_of(&self, node: &Node, queue: GroupQueue<'_>) -> Option<Pending> {
        // A follower's copy of a move may have ended at the leader, so it is only a reason to forward the pull.
        let is_used =
            || node.is_serving() || node.machine.level() < LEVEL_MOVES && !node.has_lost_master();
        if !self.has_unlogged.load(Ordering::Acquire) || !is_used() {
            return None;
        }
        let (term, unlogged) = (node.consensus.role_now().term, self.unlogged());
        let (to, is_logged) = (unlogged.1.get(queue.0, queue.1, queue.2)?, false);
        (unlogged.0 == term).then_some(Pending { to, is_logged })
    }

    /// Returns the move of a queue, even if a consumer has followed it and only its end is not logged yet.
    pub fn stored(&self, node: &Node, queue: GroupQueue<'_>) -> Option<Pending> {
        if let Some(pending) = self.unlogged_of(node, queue) {
            return Some(pending);
        }
        let (group, topic, queue_id) = queue;
        let to = node.machine.state().moves.get(group, topic, queue_id)?;
        let is_logged = true;
        Some(Pending { to, is_logged })
    }

    /// Returns the move that the consumer of a queue has yet to follow.
    pub fn get(&self, node: &Node, queue: GroupQueue<'_>) -> Option<Pending> {
        let stored = self.stored(node, queue);
        stored.filter(|pending| !self.redirects.is_followed(queue, *pending))
    }

    /// Changes the pending moves, on the leader. Returns the leader's term if the change is in memory only.
    pub(super) async fn change(
        &self,
        node: &Node,
        change: &MoveChange,
    ) -> Result<Option<u64>, Error> {
        if node.machine.level() >= LEVEL_MOVES {
            self.log_unlogged(node).await?;
            return node.propose(command_of(change.clone())).await.and(Ok(None));
        }
        let term = node.serving_term().ok_or_else(|| node.why_no_leader())?;
        // The offset commit that follows the move would fail.
        if !node.accepts_metadata() {
            return Err(Error::disk_full());
        }
        let now_ms = node.clock.now_ms();
        self.edit_unlogged(term, |moves| moves.apply(change, now_ms));
        Ok(Some(term))
    }

    /// Ends a move. Only the leader can end a move that is in the log.
    pub async fn end(
        &self,
        node: &Node,
        queue: GroupQueue<'_>,
        pending: Pending,
    ) -> Result<(), Error> {
        match pending.is_logged {
            true => drop(node.propose(command_of(end_of(queue, pending))).await?),
            false => self.end_unlogged(node, queue, pending),
        }
        self.redirects.forget(queue, pending);
        Ok(())
    }

    /// Ends a move that is in memory only.
    pub fn end_unlogged(&self, node: &Node, queue: GroupQueue<'_>, pending: Pending) {
        let (term, end) = (node.consensus.role_now().term, end_of(queue, pending));
        self.edit_unlogged(term, |moves| moves.apply(&end, pending.to.time_ms));
    }

    /// Writes the moves from before feature level 15 to the log, once the Raft group has that level.
    pub(super) async fn log_unlogged(&self, node: &Node) -> Result<(), Error> {
        if !self.has_unlogged.load(Ordering::Acquire) || node.machine.level() < LEVEL_MOVES {
            return Ok(());
        }
        let _logging = self.logging.lock().await;
        let (term, mut puts) = (node.consensus.role_now().term, Vec::new());
        self.edit_unlogged(term, |moves| {
            let put = |(group, topic, queue_id, to): (&str, &str, u32, &Move)| {
                command_of(MoveChange::Put {
                    group: group.to_owned(),
                    topic: topic.to_owned(),
                    kind: to.kind,
                    targets: vec![(queue_id, to.target)],
                })
            };
            puts.extend(moves.iter().map(put));
        });
        if node.is_serving() && !puts.is_empty() {
            node.propose_all(puts).await?;
            tracing::info!("the pending moves of consumer groups are in the log now");
        }
        self.edit_unlogged(term, |moves| *moves = Moves::default());
        Ok(())
    }
}
