//! Sends waiting for slaves, and the replication progress of these.

use std::{collections::BTreeMap, sync::atomic::AtomicU32, time::Duration};

use parking_lot::Mutex;
use raftmq_replica::raft::Replica;
use tokio::{
    sync::Notify,
    time::{Instant, timeout},
};

use super::silence::Silences;

/// Called with whether enough slaves have the message.
pub(super) type Done = Box<dyn FnOnce(bool) + Send>;

struct Waiting {
    deadline: Instant,
    done: Done,
}

/// How far each slave has replicated, and the sends waiting for it.
#[derive(Default)]
struct Progress {
    /// Newest entry of each slave, in descending order.
    matched: Vec<Option<u64>>,
    /// Waiting sends by the number of brokers required, then by entry and sequence number.
    waiting: BTreeMap<usize, BTreeMap<(u64, u64), Waiting>>,
    /// Sequence number of the next waiting send.
    next: u64,
    /// When the newest check that found no successor began.
    looked: Option<Instant>,
}

impl Progress {
    /// Returns the newest entry that `brokers` brokers have. This one counts, and has all entries.
    fn reached(&self, brokers: usize) -> Option<u64> {
        match brokers.checked_sub(2) {
            Some(last) => self.matched.get(last).copied().flatten(),
            None => Some(u64::MAX),
        }
    }

    /// Removes and returns the sends whose entries enough slaves have.
    fn take_done(&mut self) -> Vec<Waiting> {
        let counts: Vec<usize> = self.waiting.keys().copied().collect();
        let mut done = Vec::new();
        for brokers in counts {
            let Some(reached) = self.reached(brokers) else {
                continue;
            };
            while let Some(sends) = self.waiting.get_mut(&brokers)
                && let Some(first) = sends.first_entry()
                && first.key().0 <= reached
            {
                done.push(first.remove());
            }
        }
        done
    }

    /// Removes and returns the sends whose deadline has passed.
    fn take_late(&mut self, now: Instant) -> Vec<Waiting> {
        let mut late = Vec::new();
        for sends in self.waiting.values_mut() {
            let due = sends.iter().filter(|(_, send)| send.deadline <= now);
            let due: Vec<_> = due.map(|(key, _)| *key).collect();
            late.extend(due.iter().filter_map(|key| sends.remove(key)));
        }
        self.waiting.retain(|_, sends| !sends.is_empty());
        late
    }
}

/// Owns its lock, which is held for short reads and updates only.
#[derive(Default)]
pub struct InSync {
    progress: Mutex<Progress>,
    /// Number of brokers in sync, including this one.
    pub(super) count: AtomicU32,
    /// Since when this broker has been the master, and has run without a pause.
    listening_since: Mutex<Option<Instant>>,
    /// Notified when this broker may have become a `SYNC_MASTER`.
    pub(super) begins: Notify,
    /// Notified when a silent slave answers again.
    returns: Notify,
}

impl std::fmt::Debug for InSync {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter
            .debug_struct("InSync")
            .field("count", &self.count)
            .finish_non_exhaustive()
    }
}

impl InSync {
    fn with<T>(&self, work: impl FnOnce(&mut Progress) -> T) -> T {
        work(&mut self.progress.lock())
    }

    /// Calls `done` once `brokers` brokers have the entry, or the deadline has passed.
    pub(super) fn wait(&self, brokers: usize, entry: u64, deadline: Instant, done: Done) {
        let done = self.with(|progress| {
            if progress
                .reached(brokers)
                .is_some_and(|reached| entry <= reached)
            {
                return Some(done);
            }
            let number = progress.next;
            progress.next += 1;
            let waiting = Waiting { deadline, done };
            let sends = progress.waiting.entry(brokers).or_default();
            sends.insert((entry, number), waiting);
            None
        });
        if let Some(done) = done {
            done(true);
        }
    }

    pub(super) fn advance(&self, replicas: &[Replica]) {
        let mut matched: Vec<_> = replicas.iter().map(|replica| replica.matched).collect();
        matched.sort_unstable_by(|one, other| other.cmp(one));
        let done = self.with(|progress| {
            progress.matched = matched;
            progress.take_done()
        });
        for waiting in done {
            (waiting.done)(true);
        }
    }

    /// Notes that the silence of the slaves up to now says nothing about them.
    pub(super) fn listen_anew(&self) {
        *self.listening_since.lock() = Some(Instant::now());
    }

    pub(super) fn has_listened_for(&self, time: Duration) -> bool {
        let since = *self.listening_since.lock();
        since.is_some_and(|since| since.elapsed() >= time)
    }

    /// Signals that this broker may have become a `SYNC_MASTER`.
    pub fn begin(&self) {
        self.begins.notify_one();
    }

    /// Waits up to `most` until a silent slave answers again. Returns whether one does. It counts as in sync
    /// only after the next check for a successor, see [`Self::note_look`].
    pub async fn slave_returns(&self, most: Duration) -> bool {
        timeout(most, self.returns.notified()).await.is_ok()
    }

    /// Records a check for a successor that began at `begun` and found none.
    pub fn note_look(&self, begun: Instant) {
        self.with(|progress| progress.looked = Some(begun));
    }

    /// Returns the slaves that currently count as in sync.
    pub(super) fn counted(&self, silences: &mut Silences, slaves: &[Replica]) -> Vec<Replica> {
        if silences.note(slaves) {
            self.returns.notify_one();
        }
        silences.counted(slaves, self.with(|progress| progress.looked))
    }

    pub(super) fn give_up(&self, now: Instant) {
        for waiting in self.with(|progress| progress.take_late(now)) {
            (waiting.done)(false);
        }
    }
}
