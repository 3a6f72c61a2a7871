//! The clock that expires the queue locks of orderly consumers.

use parking_lot::Mutex;
use tokio::time::Instant;

/// In each term it starts at the time of the newest lock and advances monotonically. So neither a
/// step of the wall clock nor a new leader whose clock is ahead expires a lock early. The lock of a
/// disconnected client may last up to 60 s into a new term.
#[derive(Debug, Default)]
pub(super) struct LockClock(Mutex<Option<Beginning>>);

#[derive(Clone, Copy, Debug)]
struct Beginning {
    term: u64,
    at: Instant,
    /// Time at `at`, by the clock of the leader that granted the first lock. Unit: ms since 1970.
    time_ms: u64,
}

impl LockClock {
    /// Returns the current time; `None` if the clock has not started in that term.
    pub(super) fn now_ms(&self, term: u64) -> Option<u64> {
        let beginning = *self.0.lock();
        let begun = beginning.filter(|begun| begun.term == term)?;
        let passed = u64::try_from(begun.at.elapsed().as_millis()).unwrap_or(u64::MAX);
        Some(begun.time_ms.saturating_add(passed))
    }

    /// Starts the clock at `time_ms`, unless it has started in that term.
    pub(super) fn begin(&self, term: u64, time_ms: u64) {
        let mut beginning = self.0.lock();
        if beginning.is_none_or(|begun| begun.term != term) {
            let at = Instant::now();
            *beginning = Some(Beginning { term, at, time_ms });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn locks_grow_old_by_the_time_that_passes_in_a_term() {
        let time = LockClock::default();
        assert_eq!(time.now_ms(1), None);
        time.begin(1, 5_000);
        tokio::time::advance(std::time::Duration::from_secs(7)).await;
        time.begin(1, 999_000);
        assert_eq!(time.now_ms(1), Some(12_000));
        // The next term starts at the newest lock, whatever the wall clocks say.
        assert_eq!(time.now_ms(2), None);
        time.begin(2, 9_000);
        tokio::time::advance(std::time::Duration::from_secs(1)).await;
        assert_eq!(time.now_ms(2), Some(10_000));
    }
}
