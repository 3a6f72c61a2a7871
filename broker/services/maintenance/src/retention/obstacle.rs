//! Judges why needed messages could not be moved. A member gives them up only for a lasting obstacle of its own: deleting them
//! helps no other member, and may take the last copy.

use std::time::Duration;

use raftmq_node::{
    error::{Cause, Error},
    node::Node,
};
use raftmq_replica::disk_guard::room;
use raftmq_state::limits::PACKS_MAX;
use tokio::time::Instant;

use super::packing::working_room;

/// How long copying may fail before a broker that refuses sends deletes backlog. Missing space may come back.
const FAILING_MAX: Duration = Duration::from_secs(20);
/// The same after a segment has been given up. Replication takes a moment to use the room.
const FAILING_AGAIN_MAX: Duration = Duration::from_secs(5);
/// A failure after a longer pause begins a new series.
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// Whether this disk cannot take the packs, the messages are damaged, or the state takes no packs of them. Otherwise the group
/// has no working leader, or other members lack the room.
pub(super) fn is_own_obstacle(node: &Node, error: &Error) -> bool {
    let (consensus, log) = (&node.consensus, node.machine.log());
    let leads = node.is_serving();
    let is_led = match leads {
        true => consensus.status().borrow().has_quorum,
        false => consensus.hears_leader() && consensus.role_now().leader.is_some(),
    };
    // A leader does not tell its followers the cause.
    let has_most_packs = || {
        let state = node.machine.state();
        let packs = state.kept.iter().map(|(_, queue)| queue.packs.len());
        packs.sum::<usize>() >= PACKS_MAX
    };
    match error.cause {
        _ if !is_led => false,
        Cause::Storage | Cause::Conflict | Cause::LimitReached => true,
        Cause::Consensus if has_most_packs() => true,
        Cause::DiskFull => leads || room(log) < working_room(log),
        // This follower may be one of those without which no quorum has room.
        _ => !leads && node.disk.room_for_messages(log, working_room(log)) == 0,
    }
}

/// The present series of failures for obstacles of this member.
#[derive(Debug, Default)]
pub(super) struct Failures(Option<Series>);

#[derive(Clone, Copy, Debug)]
struct Series {
    term: u64,
    deadline: Instant,
    last: Instant,
}

impl Failures {
    /// Adds a failure, and returns whether the series has lasted too long. Each leader gets the whole time.
    pub(super) fn note(&mut self, is_own: bool, term: u64) -> bool {
        let last = Instant::now();
        let goes_on = |series: &Series| series.term == term && last - series.last <= PAUSE_MAX;
        let deadline = self
            .0
            .filter(goes_on)
            .map_or(last + FAILING_MAX, |series| series.deadline);
        self.0 = is_own.then_some(Series {
            term,
            deadline,
            last,
        });
        is_own && last >= deadline
    }

    pub(super) fn note_given_up(&mut self) {
        if let Some(series) = &mut self.0 {
            series.deadline = Instant::now() + FAILING_AGAIN_MAX;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_an_unbroken_series_of_own_failures_under_one_leader_lasts() {
        let mut failures = Failures::default();
        let (own, foreign) = (true, false);
        let steps = [
            (0, own, 1, false),
            (19, own, 1, false),
            (1, own, 1, true),
            (1, own, 2, false),
            (30, foreign, 2, false),
            (30, own, 2, false),
            (3_600, own, 2, false),
            (20, own, 2, true),
        ];
        for (step, (seconds, is_own, term, lasts)) in steps.into_iter().enumerate() {
            tokio::time::advance(Duration::from_secs(seconds)).await;
            assert_eq!(failures.note(is_own, term), lasts, "step {step}");
        }
        failures.note_given_up();
        assert!(!failures.note(own, 2));
        tokio::time::advance(FAILING_AGAIN_MAX).await;
        assert!(failures.note(own, 2));
    }
}
