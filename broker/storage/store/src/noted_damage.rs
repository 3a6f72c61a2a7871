//! The places in an open log that are known to be damaged: recorded by the reads that find them, taken by the repair.

use std::collections::BTreeSet;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use crate::commit_log::CommitLog;
use crate::error::StoreError;
use crate::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use crate::sync::{Mutex, MutexGuard};

/// Most damaged places recorded at a time; reads and the scrub find the others again.
const PLACES_MAX: usize = 64;

/// Damaged places found in an open log.
#[derive(Debug, Default)]
pub struct NotedDamage {
    places: Mutex<BTreeSet<u64>>,
    /// The repair, while it waits for a place.
    waiter: Mutex<Option<Waker>>,
    repairable: AtomicBool,
    gone_until: AtomicU64,
    /// The last round of the repair has left something damaged.
    is_unrepaired: AtomicBool,
    removed_at: Mutex<Option<Instant>>,
}

impl CommitLog {
    /// Whether a part of the log is missing or damaged, and no peer has provided it.
    pub fn has_gap(&self) -> bool {
        let (damage, begin) = (self.damage(), self.min_physical());
        match damage.is_repairable() {
            true => damage.is_unrepaired.load(Ordering::Relaxed),
            false => damage.places().range(begin..).next().is_some(),
        }
    }

    /// How long ago it was last noticed that another program had deleted a file that the broker needs.
    pub fn since_removal(&self) -> Option<Duration> {
        let removed_at = self.damage().removed_at.lock();
        removed_at
            .expect("a panic ends the process")
            .map(|at| self.age(at))
    }

    /// Records that another program has deleted a file that the broker needs.
    pub fn note_removal(&self) {
        let removed_at = self.damage().removed_at.lock();
        *removed_at.expect("a panic ends the process") = Some(self.now());
    }
}

impl NotedDamage {
    /// Records a damaged place.
    pub fn note(&self, physical: u64) {
        let mut places = self.places();
        if places.len() < PLACES_MAX {
            places.insert(physical);
        }
        drop(places);
        if let Some(waiter) = self.waiter().take() {
            waiter.wake();
        }
    }

    /// Ready once a place is recorded. Only the task that asked last is woken.
    pub fn poll_noted(&self, context: &Context<'_>) -> Poll<()> {
        *self.waiter() = Some(context.waker().clone());
        match self.count() {
            0 => Poll::Pending,
            _ => Poll::Ready(()),
        }
    }

    /// Records the damage that a read has found, if that is why it failed.
    pub(crate) fn note_error(&self, error: &StoreError) {
        if let StoreError::Corrupt {
            physical_offset, ..
        } = error
        {
            self.note(*physical_offset);
        }
    }

    /// Removes and returns the damaged place with the lowest address.
    pub fn take(&self) -> Option<u64> {
        self.places().pop_first()
    }

    /// Number of recorded places. One that is being repaired is not counted.
    pub fn count(&self) -> usize {
        self.places().len()
    }

    /// Sets whether damage is repaired from peers, in which case it is worth waiting for a damaged entry.
    pub fn set_repairable(&self, is_repairable: bool) {
        self.repairable.store(is_repairable, Ordering::Relaxed);
    }

    /// Records whether a round of the repair has left something damaged.
    pub fn set_unrepaired(&self, is_unrepaired: bool) {
        self.is_unrepaired.store(is_unrepaired, Ordering::Relaxed);
    }

    /// Whether damage is repaired from peers.
    pub fn is_repairable(&self) -> bool {
        self.repairable.load(Ordering::Relaxed)
    }

    /// Records that all peers have purged the damaged range at this address, so that it cannot be repaired. That holds
    /// for the rest of its segment, because replicas begin segments at the same addresses. `bases` are the addresses
    /// where segments begin, ascending.
    pub fn note_gone(&self, physical: u64, bases: &[u64]) {
        let next = bases.iter().find(|base| **base > physical);
        let until = next.copied().unwrap_or(physical + 1);
        self.gone_until.fetch_max(until, Ordering::Relaxed);
    }

    /// Damage before this address remains until the log is purged up to there; 0 = there is none.
    pub fn gone_until(&self) -> u64 {
        self.gone_until.load(Ordering::Relaxed)
    }

    fn waiter(&self) -> MutexGuard<'_, Option<Waker>> {
        self.waiter.lock().expect("a panic ends the process")
    }

    fn places(&self) -> MutexGuard<'_, BTreeSet<u64>> {
        self.places.lock().expect("a panic ends the process")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_peers_have_deleted_is_gone_with_its_whole_segment() {
        let (damage, bases) = (NotedDamage::default(), [0, 4000, 8000]);
        assert_eq!(damage.gone_until(), 0);
        damage.note_gone(4500, &bases);
        assert_eq!(damage.gone_until(), 8000);
        // This also holds for damage before that address.
        damage.note_gone(100, &bases);
        assert_eq!(damage.gone_until(), 8000);
        damage.note_gone(8064, &bases);
        assert_eq!(damage.gone_until(), 8065);
    }
}
