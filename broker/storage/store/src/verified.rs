//! Reading bytes by address without ever returning damaged ones: whole entries are read and checked against their CRCs,
//! and the wanted part is returned. What was checked before may be read by pages instead ([`crate::page_sums`]).

use bytes::Bytes;

use crate::blocks::{BLOCK_BYTES_MAX, Block, SCATTERED_BYTES};
use crate::disk::Disk;
use crate::error::StoreError;
use crate::log_state::Piece;
use crate::read::Reader;
use crate::record::{HEADER_BYTES, Header};
use crate::segment::{ChunkReader, SCAN_BYTES, Segment};
use crate::sparse::Point;

impl Reader<'_> {
    /// Returns the bytes of `piece` from an address on, or at least the first of them.
    pub(crate) fn verified_part(self, piece: &Piece, from: u64) -> Result<Bytes, StoreError> {
        if let Some(part) = self.log.blocks.part(self.epoch, from, piece.to) {
            return Ok(part);
        }
        let part = self.read_part(piece, from);
        self.log.note_used(&piece.segment);
        part
    }

    fn read_part(self, piece: &Piece, from: u64) -> Result<Bytes, StoreError> {
        let (disk, segment) = (self.log.disk(), &piece.segment);
        let (blocks, len) = (&self.log.blocks, piece.to - from);
        let is_scattered = len <= SCATTERED_BYTES;
        let read = |buf: &mut [u8], at| segment.read_exact(disk, buf, at).is_ok();
        if is_scattered && let Some(part) = blocks.reread(self.epoch, from, len as usize, read) {
            return Ok(part);
        }
        let (start, end) = segment.block_around(disk, from, piece.entries_end)?;
        if end - start.physical <= BLOCK_BYTES_MAX
            && let Some(block) = segment.read_block(disk, start, end)
            && let Some(part) = block.part(from, piece.to)
        {
            if is_scattered {
                blocks.keep_sums(self.epoch, &block);
            }
            blocks.put(self.epoch, block);
            return Ok(part);
        }
        // Large entries, or damage in the block: the wanted entries may still be whole.
        let mut part = vec![0; (piece.to - from) as usize];
        segment.read_verified(disk, &mut part, from, piece.entries_end)?;
        Ok(part.into())
    }
}

impl Segment {
    /// Reads the entries from `start` to `end`; `None` unless all are whole.
    fn read_block(&self, disk: &dyn Disk, start: Point, end: u64) -> Option<Block> {
        let mut bytes = vec![0; (end - start.physical) as usize];
        self.read_exact(disk, &mut bytes, start.physical).ok()?;
        verify_block(start, bytes)
    }

    /// Reads `buf.len()` bytes at an address. The entries that hold them end at or before `end` and must be whole. Of
    /// the entries shortly before them, only the headers must be.
    fn read_verified(
        &self,
        disk: &dyn Disk,
        buf: &mut [u8],
        physical: u64,
        end: u64,
    ) -> Result<(), StoreError> {
        let wanted_end = physical + buf.len() as u64;
        let mut at = self.point_before_physical(disk, physical, end)?;
        // Usually one read for everything up to the last wanted byte.
        let chunk = (wanted_end - at.physical).min(SCAN_BYTES as u64) as usize;
        let mut reader = self.reader(disk, end, chunk.max(HEADER_BYTES))?;
        while at.physical < wanted_end {
            let header = reader.header(at)?.0;
            if header.end_physical() > physical {
                let mut head = [0; HEADER_BYTES];
                head.copy_from_slice(reader.get(at.physical, HEADER_BYTES)?);
                let payload = self.verified_payload(&mut reader, &header)?;
                copy_overlap(buf, physical, &head, at.physical);
                copy_overlap(buf, physical, payload, at.physical + HEADER_BYTES as u64);
            }
            at = Point::behind(&header);
        }
        Ok(())
    }

    fn verified_payload<'a>(
        &self,
        reader: &'a mut ChunkReader<'_>,
        header: &Header,
    ) -> Result<&'a [u8], StoreError> {
        let len = header.total_bytes as usize - HEADER_BYTES;
        let payload = reader.get(header.physical_offset + HEADER_BYTES as u64, len)?;
        if payload.len() < len || crc32c::crc32c(payload) != header.payload_crc {
            return Err(self.corrupt(header.physical_offset, "the payload's CRC does not match"));
        }
        Ok(payload)
    }
}

/// Returns `bytes` as a block if they are nothing but whole entries, the first of which is that of `start`.
pub(crate) fn verify_block(start: Point, bytes: Vec<u8>) -> Option<Block> {
    let (mut at, mut rest) = (start, bytes.as_slice());
    while !rest.is_empty() {
        let (header, _) = Header::decode(rest).ok()?;
        let (entry, after) = rest.split_at_checked(header.total_bytes as usize)?;
        let is_in_place = header.physical_offset == at.physical && header.id.index == at.index;
        if !is_in_place || crc32c::crc32c(&entry[HEADER_BYTES..]) != header.payload_crc {
            return None;
        }
        (at, rest) = (Point::behind(&header), after);
    }
    Some(Block {
        start: start.physical,
        bytes: bytes.into(),
    })
}

/// Copies the overlap of `bytes`, which begin at address `bytes_at`, into `buf`, which begins at `buf_at`.
fn copy_overlap(buf: &mut [u8], buf_at: u64, bytes: &[u8], bytes_at: u64) {
    let from = buf_at.max(bytes_at);
    let to = (buf_at + buf.len() as u64).min(bytes_at + bytes.len() as u64);
    if from < to {
        let source = &bytes[(from - bytes_at) as usize..(to - bytes_at) as usize];
        buf[(from - buf_at) as usize..(to - buf_at) as usize].copy_from_slice(source);
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use std::path::{Path, PathBuf};
    use std::sync::{Arc, Barrier};

    use crate::log_tests::{DIR, append_flushed, config, open};
    use crate::record::{HEADER_BYTES, StoredEntry};
    use crate::sparse::STEP_BYTES;
    use crate::test_disk::MemoryDisk;
    use crate::{CommitLog, LogConfig, LogPosition};

    /// A log that keeps nothing in memory, with segments of several blocks.
    pub(crate) fn open_on_disk(disk: &MemoryDisk) -> Arc<CommitLog> {
        let config = LogConfig {
            tail_bytes: 0,
            segment_bytes: 10 * STEP_BYTES,
            flush_batch_bytes_max: 4 << 20,
            ..config()
        };
        CommitLog::open(Arc::new(disk.clone()), config, None)
            .unwrap()
            .0
    }

    /// Appends entries and then one more, which evicts them from memory.
    pub(crate) fn append_to_disk(log: &CommitLog, term: u64, count: u64, payload_bytes: usize) {
        append_flushed(log, term, count, payload_bytes);
        append_flushed(log, term, 1, 0);
        let last = log.state().tail.first_index();
        assert_eq!(last, log.last_id().map(|last| last.index));
    }

    pub(crate) fn first_segment() -> PathBuf {
        Path::new(DIR).join(format!("{:020}", 0))
    }

    /// The bytes of the log, as stored in its files.
    fn content(disk: &MemoryDisk, log: &CommitLog) -> Vec<u8> {
        let bases = log.segment_bases();
        (bases.iter().zip(bases[1..].iter()))
            .flat_map(|(base, next)| {
                let content = disk.content(&Path::new(DIR).join(format!("{base:020}")));
                content[..(next - base) as usize].to_vec()
            })
            .collect()
    }

    fn assert_reads_equal(log: &CommitLog, all: &[u8], step: usize, lengths: &[usize]) {
        for from in (0..all.len()).step_by(step) {
            for len in lengths {
                let to = (from + len).min(all.len());
                let read = log.read_bytes(from as u64, to - from).unwrap();
                assert!(read == all[from..to], "{from}..{to}");
            }
        }
    }

    #[test]
    fn every_range_of_the_log_reads_as_it_lies_in_the_files() {
        let disk = MemoryDisk::default();
        let (log, ..) = open(&disk, None).unwrap();
        for size in [0, 1, 700, 90, 3000, 64, 5000, 10, 10, 900] {
            append_flushed(&log, 1, 1, size);
        }
        let all = content(&disk, &log);
        assert_reads_equal(&log, &all, 37, &[0, 1, 63, 64, 200, 4000]);
    }

    #[test]
    fn ranges_read_alike_over_blocks_and_entries_larger_than_a_block() {
        let disk = MemoryDisk::default();
        let log = open_on_disk(&disk);
        for size in [900, 300_000, 10, 700_000, 40_000] {
            append_flushed(&log, 1, 1, size);
            append_flushed(&log, 1, 90, 1500);
        }
        append_flushed(&log, 1, 1, 10 * STEP_BYTES as usize);
        let all = content(&disk, &log);
        assert!(all.len() > 1 << 20);
        assert_reads_equal(&log, &all, 7919, &[1, 1564, 70_000, 400_000]);
    }

    #[test]
    fn bytes_of_a_damaged_entry_are_not_handed_out_and_the_damage_is_noted() {
        let disk = MemoryDisk::default();
        let log = open_on_disk(&disk);
        append_to_disk(&log, 1, 3, 500);
        for at in [564 + 70, 564 + 3] {
            disk.edit(&first_segment(), |bytes| bytes[at] ^= 1);
            // The wanted byte itself is whole, but it belongs to the damaged entry.
            for from in [564 + 10, 564 + 300] {
                log.read_bytes(from, 10).unwrap_err();
                assert_eq!(log.damage().take(), Some(564));
            }
            assert_eq!(log.read_bytes(100, 10).unwrap(), [0; 10][..]);
            assert_eq!(log.damage().take(), None);
            disk.edit(&first_segment(), |bytes| bytes[at] ^= 1);
        }
        log.read_bytes(564 + 10, 10).unwrap();
    }

    #[test]
    fn whole_entries_around_damage_are_given() {
        let disk = MemoryDisk::default();
        let log = open_on_disk(&disk);
        append_to_disk(&log, 1, 150, 1000);
        let size = (HEADER_BYTES + 1000) as u64;
        // A payload: the entries before and behind it in its block are whole.
        disk.edit(&first_segment(), |bytes| {
            bytes[(20 * size) as usize + 500] ^= 1;
        });
        for index in 0..150 {
            let read = log.read_bytes(index * size + 64, 1000);
            assert_eq!(read.is_err(), index == 20, "{index}");
            assert!(read.is_err() || read.unwrap() == vec![index as u8; 1000]);
        }
        assert_eq!(log.damage().take(), Some(20 * size));
        assert_eq!(log.damage().take(), None);
    }

    #[test]
    fn a_sector_that_cannot_be_read_costs_its_own_entry_alone() {
        let disk = MemoryDisk::default();
        let log = open_on_disk(&disk);
        append_to_disk(&log, 1, 9, 20_000);
        let end = log.position_at(9).unwrap();
        let size = (HEADER_BYTES + 20_000) as u64;
        // Within the second payload.
        disk.lose_sector(&first_segment(), 7);
        // A log that was just opened has no sparse index of its entries yet.
        let config = log.config().clone();
        let (opened, ..) = CommitLog::open(Arc::new(disk.fork()), config, Some(&end)).unwrap();
        for log in [log, opened] {
            for index in 0..9 {
                let read = log.read_bytes(index * size + 64, 20_000);
                assert_eq!(read.is_err(), index == 1, "{index}");
                let read = log.read(index, index + 1, u64::MAX);
                assert_eq!(read.is_err(), index == 1, "{index}");
            }
        }
    }

    #[test]
    fn a_range_is_read_from_the_disk_once_for_all_that_want_records_of_it() {
        let disk = MemoryDisk::default();
        let log = open_on_disk(&disk);
        append_to_disk(&log, 1, 150, 1000);
        let size = (HEADER_BYTES + 1000) as u64;
        log.read_bytes(0, 1).unwrap();
        // If it were read again, the damage would be found.
        disk.edit(&first_segment(), |bytes| bytes[500] ^= 1);
        for index in 0..40 {
            log.read_bytes(index * size + 64, 1000).unwrap();
        }
    }

    #[test]
    fn after_a_start_a_segment_is_read_once_for_all_that_want_its_old_messages() {
        let disk = MemoryDisk::default();
        let large = LogConfig {
            tail_bytes: 0,
            segment_bytes: 64 << 20,
            flush_batch_bytes_max: 4 << 20,
            ..config()
        };
        let open = |disk: &MemoryDisk, start: Option<&LogPosition>| {
            CommitLog::open(Arc::new(disk.clone()), large.clone(), start)
        };
        let (log, ..) = open(&disk, None).unwrap();
        append_to_disk(&log, 1, 1000, 20_000);
        let end = log.position_at(1000).unwrap();
        let copy = disk.fork();
        let (log, ..) = open(&copy, Some(&end)).unwrap();
        let before = copy.reads();
        // Every start reads the first entry.
        log.position_at(0).unwrap();
        assert_eq!(copy.reads() - before, 1);
        let all = Barrier::new(8);
        std::thread::scope(|scope| {
            for _ in 0..8 {
                scope.spawn(|| {
                    all.wait();
                    log.read_bytes(64, 1000).unwrap();
                });
            }
        });
        // Only one thread reads the whole segment, in steps of 64 KiB.
        let reads = copy.reads() - before;
        assert!(reads < 400, "{reads}");
    }

    #[test]
    fn after_a_truncation_the_new_entries_are_read() {
        let disk = MemoryDisk::default();
        let log = open_on_disk(&disk);
        append_to_disk(&log, 1, 20, 1000);
        let size = (HEADER_BYTES + 1000) as u64;
        log.read_bytes(15 * size, 1000).unwrap();
        log.truncate_after(Some(9)).unwrap();
        append_to_disk(&log, 2, 10, 1000);
        let entries: Vec<StoredEntry> = log.read(10, 20, u64::MAX).unwrap();
        for entry in entries {
            let header = log.read_bytes(entry.physical_offset, HEADER_BYTES).unwrap();
            let (header, _) = crate::record::Header::decode(&header).unwrap();
            assert_eq!(header.id, entry.id);
            assert_eq!(header.id.term, 2);
        }
    }
}
