//! Read access to the timer messages that are due next, while the timers run.

use std::{
    fmt::Debug,
    sync::{Arc, OnceLock},
};

use parking_lot::{Mutex, MutexGuard};
use raftmq_replica::machine::check_lock_order;
use raftmq_store::{StoreError, timer::TimerUnit};

/// The due index as seen by other tasks.
pub(super) trait Pending: Debug + Send {
    /// Returns the messages that are delivered, or stored again for a longer wait, next.
    fn first(&self, most: usize) -> Result<Vec<TimerUnit>, StoreError>;

    /// See [`Upcoming::oldest`].
    fn oldest(&self, queue: u32) -> (Option<u64>, u64);

    /// See [`Upcoming::count`].
    fn count(&self) -> Option<u64>;
}

/// The due index of this node, once its task has begun.
#[derive(Debug, Default)]
pub struct Upcoming(OnceLock<Arc<Mutex<dyn Pending>>>);

impl Upcoming {
    /// Makes the index available.
    pub(super) fn publish(&self, due: Arc<Mutex<dyn Pending>>) {
        // There is only one such task, and it starts once.
        let _ = self.0.set(due);
    }

    /// Returns the messages that are delivered, or stored again for a longer wait, next. May block on the
    /// disk.
    ///
    /// # Errors
    /// When the index cannot be read.
    pub fn first(&self, most: usize) -> Result<Vec<TimerUnit>, StoreError> {
        let Some(due) = self.0.get() else {
            return Ok(Vec::new());
        };
        lock(due).first(most)
    }

    /// Returns a lower bound for the addresses of waiting messages, as far as `queue`, the one of timer
    /// messages, is indexed, and the first offset that is not indexed yet. May block on the disk.
    pub fn oldest(&self, queue: u32) -> (Option<u64>, u64) {
        let Some(due) = self.0.get() else {
            return (None, 0);
        };
        lock(due).oldest(queue)
    }

    /// Returns the number of waiting messages, or `None` until the index has first been complete. May block on the
    /// disk.
    pub fn count(&self) -> Option<u64> {
        lock(self.0.get()?).count()
    }
}

fn lock(due: &Arc<Mutex<dyn Pending>>) -> MutexGuard<'_, dyn Pending + 'static> {
    check_lock_order();
    due.lock()
}
