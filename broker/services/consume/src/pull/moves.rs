//! What a pull does about a pending move of its group: it follows the move and ends it, or it is redirected to the target.
//!
//! Only the leader can end a move, so other members forward these pulls. A slave without its master decides by itself.

use raftmq_groups::offsets::broadcasts;
use raftmq_state::Move;
use tokio::time::sleep;

use super::{Call, Found, NO_LEADER_PAUSE, PullForwarder, Pulled, Target};

impl<F: PullForwarder> Call<'_, F> {
    fn concerns_it(&self) -> bool {
        !broadcasts(&self.parts.node, &self.parts.sessions, self.pull.group)
    }

    /// Includes a move that was followed, but whose end is not in the log yet.
    pub(super) fn stored_move(&self) -> Option<Move> {
        let stored = self
            .parts
            .commits
            .moves
            .stored(&self.parts.node, self.asked().0);
        stored.filter(|_| self.concerns_it())
    }

    pub(super) fn pending_move(&self) -> Option<Move> {
        let pending = self
            .parts
            .commits
            .moves
            .get(&self.parts.node, self.asked().0);
        pending.filter(|_| self.concerns_it())
    }

    fn decides(&self) -> bool {
        self.parts.node.is_serving() || self.parts.node.has_lost_master()
    }

    fn redirect(&self, target: &Target<'_>, pending: Move) -> Pulled<F::Answer> {
        let found = Found::reset(&self.parts.node, target.queue, pending.target);
        self.answer(target, found)
    }

    /// Returns the answer to a new pull, unless it can go on here.
    pub(super) async fn meet_move(
        &mut self,
        target: &Target<'_>,
        pending: Move,
    ) -> Option<Pulled<F::Answer>> {
        let (parts, pull) = (self.parts, self.pull);
        let (node, moves) = (&parts.node, &parts.commits.moves);
        let queue = (pull.group, pull.topic, self.queue_id());
        let asked = (self.asked().1.offset, pull.commit);
        if !self.decides() {
            let answer = self.ask_leader().await;
            if answer.is_none() {
                // The move stays, and the next leader redirects the consumer.
                sleep(NO_LEADER_PAUSE).await;
            }
            return answer;
        }
        if !moves.redirects.follows(queue, pending, asked) {
            return Some(self.redirect(target, pending));
        }
        self.pull.commit = pull.commit.filter(|offset| pending.allows(*offset));
        // The commits that are waiting are from before, so they must meet the move. If its end cannot be logged now, this
        // member serves all the same, and the next pull tries again.
        let can_log = node.is_serving() && !node.is_cut_off() && parts.commits.flush(node).await;
        if can_log && let Err(error) = moves.end(node, queue, pending).await {
            tracing::debug!(%error, "failed to log that a consumer has followed a move");
        }
        None
    }

    /// Returns the redirect for a pull that was parked when a move came. Such a pull is older than the move, so it ends nothing.
    pub(super) fn redirect_parked(&self, target: &Target<'_>) -> Option<Pulled<F::Answer>> {
        let (pending, (queue, asked)) = (self.pending_move()?, self.asked());
        let may_stay = !pending.kind.is_exact() && pending.allows(asked.offset);
        (self.decides() && !may_stay).then(|| {
            self.parts.commits.moves.redirects.count(queue, pending);
            self.redirect(target, pending)
        })
    }
}
