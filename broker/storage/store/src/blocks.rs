//! Cache of verified parts of segments. Consumers of old messages read a few records here and there, then the ones
//! between them, often for another queue. Without the cache, each record would cost reading and checking 64 KiB.

use crate::sync::Mutex;
use std::collections::VecDeque;

use bytes::Bytes;

use crate::page_sums::{PageSums, Pages};

/// Memory for cached blocks: 128 of those written under load, which have 128 KiB on average. Unit: bytes.
pub(crate) const BYTES_MAX: usize = 16 * 1024 * 1024;
/// Larger blocks hold one large entry, which is rarely read twice. Unit: bytes.
pub(crate) const BLOCK_BYTES_MAX: u64 = 512 * 1024;
/// Records that lie further apart are cheaper to read one by one than with their blocks. Unit: bytes.
pub(crate) const SCATTERED_BYTES: u64 = 16 * 1024;

/// Consecutive whole entries, verified.
#[derive(Debug, Default, Clone)]
pub(crate) struct Block {
    /// Address of the first byte.
    pub(crate) start: u64,
    pub(crate) bytes: Bytes,
}

impl Block {
    /// The `len` bytes at `from`, if the block has all of them.
    pub(crate) fn get(&self, from: u64, len: usize) -> Option<&[u8]> {
        let from = usize::try_from(from.checked_sub(self.start)?).ok()?;
        self.bytes.get(from..)?.get(..len)
    }

    /// The bytes `from..to`, or as many of them as the block has; `None` when it lacks the first.
    pub(crate) fn part(&self, from: u64, to: u64) -> Option<Bytes> {
        let from = usize::try_from(from.checked_sub(self.start)?).ok()?;
        let to = usize::try_from(to - self.start).ok()?;
        let to = to.min(self.bytes.len());
        (from < to).then(|| self.bytes.slice(from..to))
    }
}

/// The most recently read blocks. A newer epoch empties the cache: the log may have been cut, and other entries written
/// at the same addresses.
#[derive(Debug, Default)]
pub(crate) struct Blocks {
    held: Mutex<Held>,
}

#[derive(Debug, Default)]
struct Held {
    epoch: u64,
    bytes: usize,
    /// In order of use, the most recently used block last.
    blocks: VecDeque<Block>,
    sums: PageSums,
}

impl Blocks {
    /// Returns the bytes `from..to` of the log in `epoch`, or as many of them as one block has.
    pub(crate) fn part(&self, epoch: u64, from: u64, to: u64) -> Option<Bytes> {
        let mut held = self.held.lock().expect("a panic ends the process");
        if !held.is_of(epoch) {
            return None;
        }
        let (at, part) = (held.blocks.iter().enumerate().rev())
            .find_map(|(at, block)| Some((at, block.part(from, to)?)))?;
        if let Some(block) = held.blocks.remove(at) {
            held.blocks.push_back(block);
        }
        Some(part)
    }

    /// Keeps the checksums of a block that has just been verified, for [`Self::reread`].
    pub(crate) fn keep_sums(&self, epoch: u64, block: &Block) {
        let pages = Pages::of(block.start, &block.bytes);
        let mut held = self.held.lock().expect("a panic ends the process");
        if held.is_of(epoch) {
            held.sums.add(pages);
        }
    }

    /// Returns the `len` bytes at `from`, for which `read` fills a buffer from an address with only their pages. `None` if
    /// their checksums are unknown or do not match, or if `read` fails.
    pub(crate) fn reread(
        &self,
        epoch: u64,
        from: u64,
        len: usize,
        read: impl FnOnce(&mut [u8], u64) -> bool,
    ) -> Option<Bytes> {
        let pages = {
            let mut held = self.held.lock().expect("a panic ends the process");
            held.is_of(epoch).then(|| held.sums.around(from, len))??
        };
        let mut bytes = vec![0; pages.len];
        let is_intact = read(&mut bytes, pages.start) && pages.matches(&bytes);
        let at = (from - pages.start) as usize;
        is_intact.then(|| Bytes::from(bytes).slice(at..at + len))
    }

    /// Whether all bytes `from..to` of the log in `epoch` are cached.
    pub(crate) fn cover(&self, epoch: u64, from: u64, to: u64) -> bool {
        let held = self.held.lock().expect("a panic ends the process");
        if epoch != held.epoch {
            return false;
        }
        let mut next = from;
        while next < to {
            // The newest blocks are the most likely ones.
            let blocks = held.blocks.iter().rev();
            let Some(part) = blocks.into_iter().find_map(|block| block.part(next, to)) else {
                return false;
            };
            next += part.len() as u64;
        }
        true
    }

    /// Caches a block of the log in `epoch`. Replaces one that begins at the same address.
    pub(crate) fn put(&self, epoch: u64, block: Block) {
        let mut held = self.held.lock().expect("a panic ends the process");
        if !held.is_of(epoch) {
            return;
        }
        let same = held.blocks.iter().position(|one| one.start == block.start);
        if let Some(shorter) = same.and_then(|at| held.blocks.remove(at)) {
            held.bytes -= shorter.bytes.len();
        }
        held.bytes += block.bytes.len();
        held.blocks.push_back(block);
        while held.bytes > BYTES_MAX
            && let Some(oldest) = held.blocks.pop_front()
        {
            held.bytes -= oldest.bytes.len();
        }
    }
}

impl Held {
    /// Moves on to `epoch`; returns false if a later one has begun.
    fn is_of(&mut self, epoch: u64) -> bool {
        if epoch > self.epoch {
            *self = Self {
                epoch,
                ..Self::default()
            };
        }
        epoch == self.epoch
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn block(start: u64, len: usize) -> Block {
        let bytes = vec![start as u8; len].into();
        Block { start, bytes }
    }

    #[test]
    fn a_part_is_given_as_far_as_its_block_goes() {
        let blocks = Blocks::default();
        blocks.put(0, block(100, 50));
        assert_eq!(blocks.part(0, 100, 101).unwrap().len(), 1);
        assert_eq!(blocks.part(0, 120, 500).unwrap().len(), 30);
        assert!(blocks.cover(0, 100, 150) && !blocks.cover(0, 100, 151));
        assert!(!blocks.cover(0, 99, 110) && !blocks.cover(1, 100, 110));
        blocks.put(0, block(150, 10));
        assert!(blocks.cover(0, 120, 160));
        for outside in [99, 160] {
            assert!(blocks.part(0, outside, 200).is_none());
        }
        // The last block of a growing log is read again when it is longer.
        blocks.put(0, block(100, 90));
        assert_eq!(blocks.part(0, 120, 500).unwrap().len(), 70);
    }

    #[test]
    fn those_used_longest_ago_make_room() {
        let blocks = Blocks::default();
        let size = BYTES_MAX / 4;
        let starts = [0, 1, 2, 3, 4].map(|nth| nth * size as u64);
        for start in &starts[..4] {
            blocks.put(0, block(*start, size));
        }
        blocks.part(0, 0, 1).unwrap();
        blocks.put(0, block(starts[4], size));
        let held = starts.map(|start| blocks.part(0, start, start + 1).is_some());
        assert_eq!(held, [true, false, true, true, true]);
    }

    #[test]
    fn after_a_cut_nothing_of_before_is_held_or_taken() {
        let blocks = Blocks::default();
        blocks.put(0, block(0, 10));
        assert!(blocks.part(1, 0, 1).is_none());
        // From a read that began before the cut.
        blocks.put(0, block(0, 10));
        assert!(blocks.part(0, 0, 1).is_none());
        assert!(blocks.part(1, 0, 1).is_none());
        blocks.put(1, block(0, 10));
        assert!(blocks.part(1, 0, 1).is_some());
    }
}
