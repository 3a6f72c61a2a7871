//! Caches the consume queue units read from files most recently. A consumer of old messages asks for the next ones a
//! moment later; thanks to read-ahead it is served without waiting for the disk again.

use std::{collections::VecDeque, sync::Arc};

use parking_lot::Mutex;
use raftmq_store::{
    StoreError,
    index::{IndexUnit, QueueIndex},
};

/// Fewest units to read from the files at once: four pages, and about as many small messages as a
/// block of the log has.
const READ_AHEAD: usize = 512;
/// Most cached parts of queues; 4 MiB with [`READ_AHEAD`].
const PARTS_MAX: usize = 256;

/// A range of consecutive units of a queue.
#[derive(Debug)]
struct Part {
    queue: u32,
    /// Queue offset of the first unit.
    base: u64,
    units: Arc<[IndexUnit]>,
}

impl Part {
    /// Returns up to `units_max` units starting at `from`, if this part contains the first of them.
    fn get(&self, queue: u32, from: u64, units_max: usize) -> Option<&[IndexUnit]> {
        let at = from
            .checked_sub(self.base)
            .filter(|_| queue == self.queue)?;
        let rest = self.units.get(usize::try_from(at).ok()?..)?;
        (!rest.is_empty()).then(|| &rest[..rest.len().min(units_max)])
    }
}

/// The cached parts. They never become stale: units are immutable and queue numbers are not reused.
#[derive(Debug, Default)]
pub(crate) struct KeptUnits {
    /// Least recently used first.
    parts: Mutex<VecDeque<Part>>,
}

impl KeptUnits {
    /// Returns up to `units_max` units starting at `from`; `None` when the first is not in memory.
    pub(super) fn in_memory(
        &self,
        index: &QueueIndex,
        queue: u32,
        from: u64,
        units_max: usize,
    ) -> Result<Option<Vec<IndexUnit>>, StoreError> {
        if index.is_in_memory(queue, from) {
            return index.read(queue, from, units_max).map(Some);
        }
        let mut parts = self.parts.lock();
        let found = parts.iter().enumerate().rev().find_map(|(at, part)| {
            let units = part.get(queue, from, units_max)?;
            Some((at, units.to_vec()))
        });
        Ok(found.map(|(at, units)| {
            if let Some(part) = parts.remove(at) {
                parts.push_back(part);
            }
            units
        }))
    }

    /// Like [`QueueIndex::read`], but caches what was read ahead from the files.
    pub(super) fn anywhere(
        &self,
        index: &QueueIndex,
        queue: u32,
        from: u64,
        units_max: usize,
    ) -> Result<Vec<IndexUnit>, StoreError> {
        if index.is_in_memory(queue, from) {
            return index.read(queue, from, units_max);
        }
        let mut units = index.read(queue, from, units_max.max(READ_AHEAD))?;
        if units.len() > units_max {
            self.keep(queue, from, units.as_slice().into());
            units.truncate(units_max);
        }
        Ok(units)
    }

    fn keep(&self, queue: u32, base: u64, units: Arc<[IndexUnit]>) {
        let mut parts = self.parts.lock();
        parts.retain(|part| (part.queue, part.base) != (queue, base));
        if parts.len() >= PARTS_MAX {
            parts.pop_front();
        }
        parts.push_back(Part { queue, base, units });
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use raftmq_simulated_disk::disk::SimDisk;

    use super::*;

    fn unit(number: u64) -> IndexUnit {
        IndexUnit {
            physical_offset: 100 * number,
            size: 100,
            tags_code: 0,
            store_timestamp_ms: number,
        }
    }

    /// Returns an index with the first `written` units in a file and two more in memory.
    fn index(written: u64) -> QueueIndex {
        let index = QueueIndex::open(Arc::new(SimDisk::default()), Path::new("/i"), None).unwrap();
        for number in 0..written {
            index.append(&[(7, number, unit(number))]);
        }
        index.write_frozen(&index.freeze()).unwrap().unwrap();
        for number in written..written + 2 {
            index.append(&[(7, number, unit(number))]);
        }
        index
    }

    #[test]
    fn units_of_files_are_in_memory_after_the_first_read_and_equal() {
        let (kept, index) = (KeptUnits::default(), index(1000));
        let from_memory = |from| kept.in_memory(&index, 7, from, 32).unwrap();
        assert_eq!(from_memory(0), None);
        assert_eq!(kept.anywhere(&index, 7, 0, 32).unwrap().len(), 32);
        for from in [0, 32, 300, 480] {
            assert_eq!(from_memory(from), Some(index.read(7, from, 32).unwrap()));
        }
        assert_eq!(from_memory(500).unwrap().len(), 12, "as far as was read");
        assert_eq!(from_memory(512), None);
        assert_eq!(kept.in_memory(&index, 8, 0, 32).unwrap(), Some(vec![]));
        // What the index holds in memory is not cached.
        assert_eq!(from_memory(1000).unwrap().len(), 2);
        let read = kept.anywhere(&index, 7, 990, 32).unwrap();
        assert_eq!(read, index.read(7, 990, 32).unwrap());
    }

    #[test]
    fn what_is_kept_is_bounded_and_the_oldest_goes_first() {
        let kept = KeptUnits::default();
        let index = index(10);
        for queue in 0..=u32::try_from(PARTS_MAX).unwrap() {
            kept.keep(queue, 0, [unit(0)].as_slice().into());
            kept.keep(queue, 0, [unit(1)].as_slice().into());
        }
        assert_eq!(kept.parts.lock().len(), PARTS_MAX);
        let parts = kept.parts.lock();
        assert!(parts.iter().all(|part| part.queue > 0));
        drop(parts);
        // Queue 7 is in this index.
        let found = kept.in_memory(&index, 7, 0, 9).unwrap();
        assert_eq!(found, Some(vec![unit(1)]));
    }
}
