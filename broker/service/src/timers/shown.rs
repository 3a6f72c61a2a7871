//! Read access to the due index for other tasks.

use raftmq_store::{StoreError, timer::TimerUnit};

use super::{Due, upcoming::Pending};

impl Pending for Due {
    fn first(&self, most: usize) -> Result<Vec<TimerUnit>, StoreError> {
        let index = self.index.as_ref();
        index.map_or_else(|| Ok(Vec::new()), |index| index.first(u64::MAX, most))
    }

    fn oldest(&self, queue: u32) -> (Option<u64>, u64) {
        let index = self.index.as_ref().filter(|_| self.queue == Some(queue));
        index.map_or((None, 0), |index| (index.oldest(), self.next))
    }

    fn count(&self) -> Option<u64> {
        self.count
    }
}
