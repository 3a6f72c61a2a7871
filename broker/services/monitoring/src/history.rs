//! Recent activity of this broker for charts: a sample every two seconds, aligned between members
//! so that consoles can add them up. Also the leaders and repairs since its start.

use std::collections::VecDeque;

use parking_lot::{Mutex, MutexGuard};

use super::{
    flows::FlowReading,
    report::{Election, Repair, Sample},
    sampler::{Buckets, SendTimes, difference},
};

/// Readings of the send durations that span a minute.
const READINGS_KEPT: usize = (60_000 / Sample::SPAN_MS) as usize + 1;
/// Readings of the totals that span ten seconds.
const FLOWS_KEPT: usize = (10_000 / Sample::SPAN_MS) as usize;

#[derive(Debug, Default)]
struct Inner {
    samples: VecDeque<Sample>,
    elections: VecDeque<Election>,
    repairs: VecDeque<Repair>,
    sends: VecDeque<Buckets>,
    flows: VecDeque<FlowReading>,
}

/// Past samples, leaders and repairs. The lock is held only to copy or add them.
#[derive(Debug, Default)]
pub(super) struct History {
    inner: Mutex<Inner>,
}

impl History {
    /// Returns the samples after the interval `at`, and the elections seen.
    pub(super) fn after(&self, at: u64) -> (Vec<Sample>, Vec<Election>) {
        let inner = self.lock();
        let samples = inner.samples.iter().filter(|sample| sample.at > at);
        (
            samples.copied().collect(),
            inner.elections.iter().copied().collect(),
        )
    }

    /// Returns the repairs of damaged data, oldest first.
    pub(super) fn repairs(&self) -> Vec<Repair> {
        self.lock().repairs.iter().copied().collect()
    }

    /// Returns how long the sends of the last minute took.
    pub(super) fn send_times(&self) -> SendTimes {
        let sends = &self.lock().sends;
        let ends = sends.back().zip(sends.front());
        SendTimes(ends.map_or_else(Vec::new, |(now, before)| difference(now, before)))
    }

    pub(super) fn put_sends(&self, reading: Buckets) {
        push(&mut self.lock().sends, READINGS_KEPT, reading);
    }

    pub(super) fn oldest_flow(&self) -> Option<FlowReading> {
        self.lock().flows.front().copied()
    }

    pub(super) fn put_flow(&self, reading: FlowReading) {
        push(&mut self.lock().flows, FLOWS_KEPT, reading);
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock()
    }

    pub(super) fn put(&self, sample: Sample) {
        push(&mut self.lock().samples, Sample::KEPT, sample);
    }

    pub(super) fn mended(&self, repair: Repair) {
        push(&mut self.lock().repairs, Repair::KEPT, repair);
    }

    pub(super) fn elected(&self, election: Election) {
        let elections = &mut self.lock().elections;
        if elections
            .back()
            .is_some_and(|last| last.term >= election.term)
        {
            return;
        }
        push(elections, Election::KEPT, election);
    }
}

/// Appends an item, dropping the oldest if `most` are kept already.
fn push<T>(kept: &mut VecDeque<T>, most: usize, newest: T) {
    if kept.len() >= most {
        kept.pop_front();
    }
    kept.push_back(newest);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leader_is_noted_once_and_the_past_has_an_end() {
        let history = History::default();
        for term in [3, 3, 2, 4] {
            history.elected(Election {
                at_ms: 1,
                term,
                leader: 1,
            });
        }
        for at in 0..2 * Sample::KEPT as u64 {
            history.put(Sample {
                at,
                ..Sample::default()
            });
            history.mended(Repair {
                at_ms: at,
                ranges: 1,
            });
        }
        let repairs = history.repairs();
        assert_eq!(
            (repairs.len(), repairs[0].at_ms),
            (Repair::KEPT, 2 * Sample::KEPT as u64 - Repair::KEPT as u64)
        );
        let (samples, elections) = history.after(0);
        let terms: Vec<u64> = elections.iter().map(|election| election.term).collect();
        assert_eq!((samples.len(), terms), (Sample::KEPT, vec![3, 4]));
        assert!(history.after(u64::MAX).0.is_empty());
    }
}
