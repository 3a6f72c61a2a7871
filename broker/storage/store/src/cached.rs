//! Reads that never wait for the disk, so that an async task can make them. Old messages are mostly in the page cache,
//! and a hand-off to a blocking thread and back costs more than reading them from there.

use bytes::Bytes;

use crate::blocks::{BLOCK_BYTES_MAX, Block, SCATTERED_BYTES};
use crate::commit_log::CommitLog;
use crate::log_state::Piece;
use crate::verified::verify_block;

/// Reads records from the tail of the log, from verified blocks, or from the page cache. Make one for each response.
#[derive(Debug)]
pub struct CachedReader<'a> {
    log: &'a CommitLog,
    load_bytes_max: u64,
    loaded_bytes: u64,
    /// The bytes from the last record that was looked up to the end of what was read with it.
    at_hand: Block,
    /// Address of the last record that was asked for.
    previous: Option<u64>,
}

impl<'a> CachedReader<'a> {
    /// Creates a reader that takes at most `load_bytes_max` from the page cache. This bounds how long it keeps its
    /// thread busy with copying and verifying.
    pub fn new(log: &'a CommitLog, load_bytes_max: u64) -> Self {
        Self {
            log,
            load_bytes_max,
            loaded_bytes: 0,
            at_hand: Block::default(),
            previous: None,
        }
    }

    /// How much this reader has asked the page cache for. Unit: bytes.
    pub fn loaded_bytes(&self) -> u64 {
        self.loaded_bytes
    }

    /// Returns the bytes `physical_offset..physical_offset + len`, which must lie in one payload.
    ///
    /// `None` if that needs the disk, or if anything is amiss. [`CommitLog::read_bytes`] then reads them, or tells what
    /// is wrong.
    pub fn get(&mut self, physical_offset: u64, len: usize) -> Option<&[u8]> {
        let previous = self.previous.replace(physical_offset);
        if self.at_hand.get(physical_offset, len).is_none() {
            let is_scattered =
                previous.is_none_or(|last| last.abs_diff(physical_offset) > SCATTERED_BYTES);
            self.at_hand = Block {
                start: physical_offset,
                bytes: self.bytes_from(physical_offset, len, is_scattered)?,
            };
        }
        self.at_hand.get(physical_offset, len)
    }

    fn bytes_from(&mut self, from: u64, len: usize, is_scattered: bool) -> Option<Bytes> {
        let (epoch, piece) = {
            let state = self.log.state();
            let tail_start = state.tail_start();
            if from < state.start_physical {
                return None;
            }
            if from >= tail_start {
                return state.tail.part(from, usize::MAX);
            }
            let piece = state.segments_of(from, from + 1, tail_start).pop()?;
            (self.log.cut_epoch(), piece)
        };
        let end = piece.entries_end;
        let bytes = self.log.blocks.part(epoch, from, end).or_else(|| {
            if is_scattered && let Some(record) = self.reload(epoch, &piece, from, len) {
                return Some(record);
            }
            let block = self.load(&piece, from)?;
            if is_scattered {
                self.log.blocks.keep_sums(epoch, &block);
            }
            let bytes = block.part(from, end);
            self.log.blocks.put(epoch, block);
            bytes
        });
        bytes.filter(|_| self.log.cut_epoch() == epoch)
    }

    /// Takes one record from the page cache, if its block was verified before.
    fn reload(&mut self, epoch: u64, piece: &Piece, from: u64, len: usize) -> Option<Bytes> {
        let (log, segment) = (self.log, &piece.segment);
        let file = segment.handle.if_open()?;
        log.blocks.reread(epoch, from, len, |buf, at| {
            if buf.len() as u64 > self.load_bytes_max - self.loaded_bytes {
                return false;
            }
            self.loaded_bytes += buf.len() as u64;
            log.open_segments.touch(segment);
            file.read_cached_at(buf, at - segment.base)
        })
    }

    /// Takes the block around an address from the page cache. Opening a segment and building its sparse index may
    /// block, so both must have been done by an earlier read.
    fn load(&mut self, piece: &Piece, physical: u64) -> Option<Block> {
        let segment = &piece.segment;
        let file = segment.handle.if_open()?;
        let (start, next) = {
            let sparse = segment.sparse();
            let start = sparse.at_or_before_physical(physical)?;
            (start, sparse.after_physical(physical))
        };
        let end = next.map_or(u64::MAX, |next| next.physical);
        let len = end.min(piece.entries_end) - start.physical;
        if len > BLOCK_BYTES_MAX.min(self.load_bytes_max - self.loaded_bytes) {
            return None;
        }
        self.loaded_bytes += len;
        self.log.open_segments.touch(segment);
        let mut bytes = vec![0; len as usize];
        let is_read = file.read_cached_at(&mut bytes, start.physical - segment.base);
        is_read.then(|| verify_block(start, bytes))?
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log_tests::append_flushed;
    use crate::record::HEADER_BYTES;
    use crate::test_disk::MemoryDisk;
    use crate::verified::tests::{append_to_disk, first_segment, open_on_disk};

    const PAYLOAD: usize = 1000;
    const LOAD_BYTES_MAX: u64 = 1024 * 1024;

    /// Address of the payload of an entry, if all have [`PAYLOAD`] bytes.
    fn payload_of(index: u64) -> u64 {
        index * (HEADER_BYTES + PAYLOAD) as u64 + HEADER_BYTES as u64
    }

    /// Whether a new reader gives the payload of an entry. If it does, it must be the right one.
    fn gives(log: &CommitLog, index: u64) -> bool {
        let mut reader = CachedReader::new(log, LOAD_BYTES_MAX);
        let read = reader.get(payload_of(index), PAYLOAD);
        assert!(read.is_none_or(|read| read == [index as u8; PAYLOAD]));
        read.is_some()
    }

    #[test]
    fn the_tail_and_the_page_cache_are_read_without_a_read_that_may_block() {
        let disk = MemoryDisk::default();
        let log = open_on_disk(&disk);
        append_flushed(&log, 1, 700, PAYLOAD);
        append_flushed(&log, 1, 1, PAYLOAD);
        assert!(log.is_in_tail(700) && !log.is_in_tail(699));
        assert!(log.segment_bases().len() > 1);
        let before = disk.reads();
        let mut reader = CachedReader::new(&log, LOAD_BYTES_MAX);
        for index in (0..=700).chain([3, 0]) {
            let read = reader.get(payload_of(index) + 10, 20);
            assert_eq!(read, Some(&[index as u8; 20][..]), "{index}");
        }
        assert_eq!(reader.get(payload_of(700), PAYLOAD + 1), None);
        assert_eq!(reader.get(payload_of(701), 1), None);
        assert_eq!(disk.reads(), before);
    }

    #[test]
    fn what_needs_the_disk_is_left_to_a_read_that_may_block() {
        let disk = MemoryDisk::default();
        let log = open_on_disk(&disk);
        append_to_disk(&log, 1, 700, PAYLOAD);
        disk.set_page_cache(false);
        assert!(!gives(&log, 0));
        log.read_bytes(payload_of(0), 1).unwrap();
        assert!(gives(&log, 1), "its block is cached now");

        disk.set_page_cache(true);
        let first = log.state().segments[0].clone();
        first.close(&disk);
        assert!(!gives(&log, 200) && !first.is_open());
        log.read_bytes(payload_of(100), 1).unwrap();
        assert!(gives(&log, 200));
    }

    #[test]
    fn one_reader_takes_a_bounded_amount_from_the_page_cache() {
        let disk = MemoryDisk::default();
        let log = open_on_disk(&disk);
        append_to_disk(&log, 1, 1200, PAYLOAD);
        let mut reader = CachedReader::new(&log, LOAD_BYTES_MAX);
        let refused = (0..1200).find(|index| reader.get(payload_of(*index), 1).is_none());
        let refused = refused.unwrap();
        assert!((LOAD_BYTES_MAX / 2..LOAD_BYTES_MAX).contains(&payload_of(refused - 1)));
        assert_eq!(
            reader.loaded_bytes(),
            payload_of(refused) - HEADER_BYTES as u64
        );
        assert!(gives(&log, refused));
    }

    #[test]
    fn damaged_bytes_in_the_page_cache_are_not_given() {
        for at in [payload_of(20) + 500, payload_of(20) - 30] {
            let disk = MemoryDisk::default();
            let log = open_on_disk(&disk);
            append_to_disk(&log, 1, 150, PAYLOAD);
            disk.edit(&first_segment(), |bytes| bytes[at as usize] ^= 1);
            assert!(!gives(&log, 20) && gives(&log, 100));
        }
    }

    /// Pushes all blocks out of the cache.
    fn evict(log: &CommitLog) {
        let (start, bytes) = (u64::MAX / 2, vec![0; crate::blocks::BYTES_MAX].into());
        log.blocks.put(log.cut_epoch(), Block { start, bytes });
    }

    #[test]
    fn scattered_records_cost_their_blocks_only_once() {
        let disk = MemoryDisk::default();
        let log = open_on_disk(&disk);
        append_to_disk(&log, 1, 700, PAYLOAD);
        let loaded = |indexes: &[u64]| {
            evict(&log);
            let mut reader = CachedReader::new(&log, LOAD_BYTES_MAX);
            for index in indexes {
                let read = reader.get(payload_of(*index), PAYLOAD);
                assert_eq!(read, Some(&[*index as u8; PAYLOAD][..]));
            }
            reader.loaded_bytes() >> 10
        };
        assert!(loaded(&[0, 200, 640]) >= 3 * 64);
        for next in 1..20 {
            assert!(loaded(&[next, 200 + next, 640 + next]) <= 3 * 8);
        }
        assert!(loaded(&[0, 1]) >= 64, "neighbours are read together");
        evict(&log);
        assert_eq!(CachedReader::new(&log, 0).get(payload_of(0), 1), None);
        assert_eq!(log.read_bytes(payload_of(7), 9).unwrap(), [7; 9][..]);
        assert!(!log.is_in_memory(payload_of(8), 1), "no block was read");
    }

    #[test]
    fn a_record_that_is_damaged_after_its_block_was_verified_is_not_given() {
        let disk = MemoryDisk::default();
        let log = open_on_disk(&disk);
        append_to_disk(&log, 1, 150, PAYLOAD);
        log.read_bytes(payload_of(0), PAYLOAD).unwrap();
        evict(&log);
        let at = payload_of(20);
        disk.edit(&first_segment(), |bytes| bytes[at as usize + 500] ^= 1);
        assert!(!gives(&log, 20) && gives(&log, 40));
        log.read_bytes(at, PAYLOAD).unwrap_err();
        assert_eq!(log.damage().take(), Some(at - HEADER_BYTES as u64));
    }

    #[test]
    fn what_was_purged_or_cut_is_not_given() {
        let disk = MemoryDisk::default();
        let log = open_on_disk(&disk);
        append_to_disk(&log, 1, 700, PAYLOAD);
        assert!(gives(&log, 0) && gives(&log, 690));
        log.truncate_after(Some(680)).unwrap();
        log.purge_upto(log.entry_id(670).unwrap()).unwrap();
        assert!(!gives(&log, 0) && gives(&log, 680) && !gives(&log, 690));
    }
}
