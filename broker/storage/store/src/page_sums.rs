//! Checksums of the pages of verified blocks, kept in memory for much longer than the blocks themselves.
//!
//! The log has one checksum for each entry. With many queues, a pull wants one record from each of many blocks, and those
//! have left the cache before the next queue asks. With these checksums, a block is read and verified whole only once.

use std::collections::{BTreeMap, VecDeque};

/// Pages are counted from the start of their block.
const PAGE_BYTES: usize = 4 * 1024;
/// Memory for checksums: enough for 2 GiB of small blocks, or 3 GiB of large ones. Unit: bytes.
const BYTES_MAX: usize = 4 * 1024 * 1024;
/// What a block takes besides its checksums. Unit: bytes.
const OVERHEAD_BYTES: usize = 64;

/// Consecutive pages of one block. Its last one may be short.
#[derive(Debug)]
pub(crate) struct Pages {
    /// Address of the first byte.
    pub(crate) start: u64,
    pub(crate) len: usize,
    sums: Box<[u32]>,
}

impl Pages {
    /// `bytes` must just have been verified: a checksum of damaged ones would hide the damage.
    pub(crate) fn of(start: u64, bytes: &[u8]) -> Self {
        Self {
            start,
            len: bytes.len(),
            sums: sums_of(bytes).collect(),
        }
    }

    /// Whether these are the bytes that were verified.
    pub(crate) fn matches(&self, bytes: &[u8]) -> bool {
        sums_of(bytes).eq(self.sums.iter().copied())
    }

    fn memory(&self) -> usize {
        OVERHEAD_BYTES + size_of_val(&*self.sums)
    }
}

fn sums_of(bytes: &[u8]) -> impl Iterator<Item = u32> {
    bytes.chunks(PAGE_BYTES).map(crc32c::crc32c)
}

/// The pages of the blocks that were added last.
#[derive(Debug, Default)]
pub(crate) struct PageSums {
    by_start: BTreeMap<u64, Pages>,
    /// The keys, oldest first.
    starts: VecDeque<u64>,
    bytes: usize,
}

impl PageSums {
    /// Adds the pages of a block. Replaces one that begins at the same address.
    pub(crate) fn add(&mut self, block: Pages) {
        let start = block.start;
        self.bytes += block.memory();
        match self.by_start.insert(start, block) {
            Some(replaced) => self.bytes -= replaced.memory(),
            None => self.starts.push_back(start),
        }
        while self.bytes > BYTES_MAX
            && let Some(oldest) = self.starts.pop_front()
        {
            self.bytes -= self.by_start.remove(&oldest).map_or(0, |one| one.memory());
        }
    }

    /// Returns the pages that hold the `len` bytes at `from`, if one block has them all.
    pub(crate) fn around(&self, from: u64, len: usize) -> Option<Pages> {
        let (_, block) = self.by_start.range(..=from).next_back()?;
        let from = usize::try_from(from - block.start).ok()?;
        let to = from.checked_add(len).filter(|to| *to <= block.len)?;
        let (first, end) = (from / PAGE_BYTES, to.div_ceil(PAGE_BYTES));
        Some(Pages {
            start: block.start + (first * PAGE_BYTES) as u64,
            len: block.len.min(end * PAGE_BYTES) - first * PAGE_BYTES,
            sums: block.sums[first..end].into(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_gets_the_fewest_pages_that_hold_it() {
        let bytes = Vec::from_iter((0..10_000).map(|at| (at % 251) as u8));
        let mut sums = PageSums::default();
        sums.add(Pages::of(100, &bytes));
        for (from, len, expected) in [
            (0, 4096, 0..4096),
            (4095, 2, 0..8192),
            (4096, 1, 4096..8192),
            (9999, 1, 8192..10_000),
        ] {
            let pages = sums.around(100 + from, len).unwrap();
            assert_eq!(pages.start, 100 + expected.start as u64);
            assert_eq!(pages.len, expected.len());
            let mut read = bytes[expected].to_vec();
            assert!(pages.matches(&read));
            *read.last_mut().unwrap() ^= 1;
            assert!(!pages.matches(&read));
        }
        assert!(sums.around(99, 2).is_none() && sums.around(10_099, 2).is_none());
    }

    #[test]
    fn the_oldest_blocks_make_room() {
        let mut sums = PageSums::default();
        let fitting = (BYTES_MAX / Pages::of(0, &[0]).memory()) as u64;
        for start in (0..=fitting).chain([5, 5]) {
            sums.add(Pages::of(start, &[0]));
        }
        let known = [0, 1, 5, fitting].map(|start| sums.around(start, 1).is_some());
        assert_eq!(known, [false, true, true, true]);
    }
}
