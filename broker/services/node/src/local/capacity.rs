//! How long the log can get: its length and its room together.
//!
//! After a purge or a snapshot, the log is shorter before its space is free. So other members are told the recent peak.

use parking_lot::Mutex;
use raftmq_replica::disk_guard::room;
use raftmq_store::CommitLog;

/// A peak counts until the end of the next period. Unit: ms.
const PERIOD_MS: u64 = 30_000;

/// Returns the capacity by the last measurement. Unit: bytes.
pub(crate) fn capacity(log: &CommitLog) -> u64 {
    let length = log.max_physical().saturating_sub(log.min_physical());
    length.saturating_add(room(log))
}

/// The number of the present period, the highest capacities in it and in the one before, and the last measurement.
#[derive(Debug, Default)]
pub(crate) struct PeakCapacity(Mutex<(u64, [u64; 3])>);

impl PeakCapacity {
    /// Adds a measurement, and returns the peak.
    ///
    /// A peak must show twice in a row. A single measurement may count space as both free and preallocated, and with too
    /// high a peak, a backlog would be neither cut nor copied.
    pub(crate) fn note(&self, bytes: u64, uptime_ms: u64) -> u64 {
        let mut peaks = self.0.lock();
        let (period, [present, former, last]) = &mut *peaks;
        if uptime_ms / PERIOD_MS > *period {
            (*period, *former, *present) = (uptime_ms / PERIOD_MS, *present, 0);
        }
        *present = bytes.min(std::mem::replace(last, bytes)).max(*present);
        bytes.max(*present).max(*former)
    }

    /// Returns the peak, if the capacity is this now.
    pub(crate) fn with(&self, bytes: u64) -> u64 {
        let (_, [present, former, _]) = *self.0.lock();
        bytes.max(present).max(former)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peak_outlasts_a_dip_and_then_ends() {
        let peak = PeakCapacity::default();
        peak.note(400, 28_000);
        let steps = [(400, 29_000), (60, 30_000), (60, 59_999), (55, 60_000)];
        let peaks = steps.map(|(bytes, uptime_ms)| peak.note(bytes, uptime_ms));
        assert_eq!(peaks, [400, 400, 400, 60]);
    }

    #[test]
    fn a_single_high_measurement_is_forgotten() {
        let peak = PeakCapacity::default();
        let peaks = [440, 400, 400, 450, 400].map(|bytes| peak.note(bytes, 0));
        assert_eq!(peaks, [440, 400, 400, 450, 400]);
        assert_eq!([peak.with(500), peak.with(50)], [500, 400]);
    }
}
