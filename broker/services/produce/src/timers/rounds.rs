//! Delivers timer messages after the clock was set back. The clock was ahead when earlier messages were
//! delivered, and the progress still is. Messages stored since then are ordered after that progress, however
//! soon they are due, so the due index does not tell when that is.
//!
//! So all of these messages are scanned in rounds: those that are due are delivered, and the others are
//! stored again at the end. There is a pause between two rounds, since each one writes most of the messages
//! to the log.

use std::time::Duration;

use tokio::time::Instant;

/// How far the progress must be ahead; the clocks of two leaders differ by less. Unit: ms.
const AHEAD_MS: u64 = 5_000;
/// Shortest pause after a round, and the pause as a multiple of the round's duration.
const REST: Duration = Duration::from_secs(1);
const REST_FACTOR: u32 = 10;

/// State of the rounds.
#[derive(Debug, Default)]
pub(super) struct Rounds {
    /// When the current round began, and the address of the last message in it.
    present: Option<(Instant, u64)>,
    rests_until: Option<Instant>,
}

impl Rounds {
    /// Whether rounds are needed, given that messages up to `delivered_ms` were delivered.
    pub(super) fn are_needed(now_ms: u64, delivered_ms: u64) -> bool {
        delivered_ms > now_ms.saturating_add(AHEAD_MS)
    }

    /// Returns the last message of the current round, or `None` during a pause. `newest` is the newest
    /// message of all.
    pub(super) fn last(&mut self, newest: u64) -> Option<u64> {
        let now = Instant::now();
        if self.rests_until.is_some_and(|until| now < until) {
            return None;
        }
        let (_, last) = self.present.get_or_insert((now, newest));
        Some(*last)
    }

    /// Ends the current round, once all its messages were handled.
    pub(super) fn end(&mut self) {
        if let Some((began, _)) = self.present.take() {
            let rest = (began.elapsed() * REST_FACTOR).max(REST);
            self.rests_until = Some(Instant::now() + rest);
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_round_has_an_end_and_the_next_begins_after_a_rest() {
        assert!(!Rounds::are_needed(1_000, 6_000), "another clock");
        assert!(Rounds::are_needed(1_000, 6_001));
        let mut rounds = Rounds::default();
        assert_eq!(rounds.last(7), Some(7));
        assert_eq!(
            rounds.last(9),
            Some(7),
            "those behind it were stored meanwhile"
        );
        rounds.end();
        rounds.end();
        assert_eq!(rounds.last(9), None);
        advance(REST).await;
        assert_eq!(rounds.last(9), Some(9));
        // A long one.
        advance(REST).await;
        rounds.end();
        advance(REST * (REST_FACTOR - 1)).await;
        assert_eq!(rounds.last(9), None);
        advance(REST).await;
        assert_eq!(rounds.last(9), Some(9));
    }
}
