//! The clock of the leader's end of a link, as the other end knows it.
//!
//! A request may grow old unnoticed in the buffers of a leader that is paused or cut off. So its
//! deadline is sent as a time on the leader's clock, and the leader sends the reading of that clock
//! every [`INTERVAL`]. A reading arrives a little late, so the other end takes the clock to be
//! slightly behind, and a deadline becomes slightly earlier, never later. Clocks run at slightly
//! different speeds, which within [`SILENCE_MAX`] makes no difference.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::raft::peer::WRITE_TIMEOUT;

/// How often the leader's end sends its clock.
pub(super) const INTERVAL: Duration = Duration::from_secs(1);
/// Silence after which a link is dead: the interval, and the longest time that one write may take.
pub(super) const SILENCE_MAX: Duration = INTERVAL.saturating_add(WRITE_TIMEOUT);

/// Milliseconds since the leader's end of the link began.
#[derive(Debug)]
pub(super) struct LeaderClock {
    /// Its last reading, and when that arrived.
    told: Mutex<(u64, Instant)>,
}

impl LeaderClock {
    pub(super) fn new(ms: u64) -> Self {
        Self {
            told: Mutex::new((ms, Instant::now())),
        }
    }

    pub(super) fn set(&self, ms: u64) {
        *self.told.lock() = (ms, Instant::now());
    }

    /// Returns what it shows at `time`, or slightly less.
    pub(super) fn at(&self, time: Instant) -> u64 {
        let (ms, told) = *self.told.lock();
        ms.saturating_add(millis(time.saturating_duration_since(told)))
    }
}

pub(super) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
