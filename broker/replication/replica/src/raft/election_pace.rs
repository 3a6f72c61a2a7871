//! Elections on slow disks.
//!
//! A vote counts once it is synced: first the candidate's own, then those of the others. A node that has heard from no
//! leader for one election timeout stands again, in a new term, for which every node must sync anew. On disks that
//! take longer, no node would ever lead.
//!
//! So a node that has just saved a vote gives the others time to do the same. With a healthy disk, that time is over
//! long before openraft's election timeout.
//!
//! The winner saves that it leads, and each follower saves that too before it answers. If those two saves outlast the
//! winner's lease, it believes that it has lost its quorum, and falls silent for [`QUIET_LEASES`]. The others then wait
//! for the end of that silence as well.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::time::Instant;

/// Longest wait for a vote, and for a winner: three votes of 2 s. A disk that takes longer may hang.
pub(super) const VOTE_MAX: Duration = Duration::from_secs(6);
/// How many more votes may be saved, one after the other, before a leader is heard: a voter's, and the one by
/// which the winner records that it leads. One more is for slower disks.
const VOTES_TO_COME: u32 = 3;
/// For how many leases a leader without a quorum sends nothing, so that the others can elect one.
pub(super) const QUIET_LEASES: u32 = 3;

/// Until when this node leaves the election to others. Clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct ElectionPace {
    until: Arc<Mutex<Option<Instant>>>,
    /// How long a leader counts on its quorum without an answer.
    lease: Duration,
}

impl ElectionPace {
    pub(super) fn new(lease: Duration) -> Self {
        Self {
            until: Arc::default(),
            lease,
        }
    }

    /// Records how long it took to save a vote.
    pub(super) fn voted(&self, took: Duration) {
        let mut wait = took.saturating_mul(VOTES_TO_COME);
        if took.saturating_mul(2) >= self.lease {
            wait = wait.saturating_add(self.lease * (1 + QUIET_LEASES));
        }
        let until = Instant::now() + wait.min(VOTE_MAX);
        *self.until.lock() = Some(until);
    }

    /// Returns whether a node, perhaps this one, may be about to win with the vote last saved here.
    pub(super) fn may_be_won(&self) -> bool {
        let until = *self.until.lock();
        until.is_some_and(|until| Instant::now() < until)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    const LEASE: Duration = Duration::from_millis(375);

    #[tokio::test(start_paused = true)]
    async fn a_healthy_disk_lets_nobody_wait_longer_than_openraft_does() {
        let pace = ElectionPace::new(LEASE);
        assert!(!pace.may_be_won(), "no vote since the start");
        // openraft stands again 225 ms after it began to save the vote.
        let took = Duration::from_millis(50);
        pace.voted(took);
        sleep(Duration::from_millis(225) - took).await;
        assert!(!pace.may_be_won());
    }

    #[tokio::test(start_paused = true)]
    async fn on_a_slow_disk_the_winner_has_time_for_the_votes_that_it_needs_and_for_its_silence() {
        let pace = ElectionPace::new(LEASE);
        let took = Duration::from_millis(600);
        pace.voted(took);
        sleep(2 * took + 4 * LEASE).await;
        assert!(pace.may_be_won());
        sleep(took).await;
        assert!(!pace.may_be_won());
    }

    #[tokio::test(start_paused = true)]
    async fn a_disk_that_hung_for_minutes_does_not_keep_its_node_from_standing() {
        let pace = ElectionPace::new(LEASE);
        pace.voted(Duration::from_secs(600));
        sleep(VOTE_MAX).await;
        assert!(!pace.may_be_won());
    }
}
