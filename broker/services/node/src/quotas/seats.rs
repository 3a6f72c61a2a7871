//! Counts open connections by name. It does so without a limit too, because one may be set at any time.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;

use super::lock;

/// Has an entry only for names that have a connection.
#[derive(Debug)]
pub(super) struct Seats<N>(Mutex<BTreeMap<N, u64>>);

impl<N> Default for Seats<N> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<N: Ord + Clone> Seats<N> {
    /// Returns a seat, and how many the name has with it.
    pub(super) fn take(self: &Arc<Self>, name: N) -> (Seat<N>, u64) {
        let mut all = lock(&self.0);
        let taken = all.entry(name.clone()).or_default();
        *taken += 1;
        let seats = Arc::clone(self);
        (Seat { seats, name }, *taken)
    }
}

/// Counts a connection against the quota of its address or user, until it is dropped.
#[derive(Debug)]
pub struct Seat<N: Ord> {
    seats: Arc<Seats<N>>,
    name: N,
}

impl<N: Ord> Drop for Seat<N> {
    fn drop(&mut self) {
        let mut all = lock(&self.seats.0);
        match all.get_mut(&self.name) {
            Some(taken) if *taken > 1 => *taken -= 1,
            _ => drop(all.remove(&self.name)),
        }
    }
}
