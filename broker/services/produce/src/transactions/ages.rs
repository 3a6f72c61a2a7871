//! How long half messages have existed at least, by the monotonic clock. Their store times may stem from a wrong clock, and a
//! producer that is asked too early rolls back a transaction that is still running.

use std::{collections::VecDeque, time::Duration};

use tokio::time::Instant;

/// Ends of the half queue, each with the moment at which it was first seen. Oldest first.
#[derive(Debug, Default)]
pub(super) struct Ages(VecDeque<(u64, Instant)>);

impl Ages {
    /// Notes that all half messages below `end` exist, and forgets those below `first_pending`.
    pub(super) fn note(&mut self, first_pending: u64, end: u64, now: Instant) {
        while self
            .0
            .pop_front_if(|(end, _)| *end <= first_pending)
            .is_some()
        {}
        if first_pending < end && self.0.back().is_none_or(|(last, _)| *last < end) {
            self.0.push_back((end, now));
        }
    }

    /// Returns `None` for a half message that has not been noted yet.
    pub(super) fn of(&self, half_offset: u64, now: Instant) -> Option<Duration> {
        let first = self.0.partition_point(|(end, _)| *end <= half_offset);
        self.0.get(first).map(|(_, seen)| now - *seen)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_half_message_is_as_old_as_the_first_note_of_it() {
        let (mut ages, start, second) = (Ages::default(), Instant::now(), Duration::from_secs(1));
        for (at, end) in [(0, 2), (1, 2), (2, 5)] {
            ages.note(0, end, start + at * second);
        }
        let now = start + 3 * second;
        let of = |offset| ages.of(offset, now).map(|age| age.as_secs());
        assert_eq!([1, 2, 4, 5].map(of), [Some(3), Some(1), Some(1), None]);
        ages.note(5, 5, now);
        assert!(ages.0.is_empty());
    }
}
