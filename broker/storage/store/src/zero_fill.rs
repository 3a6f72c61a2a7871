//! Zeros ahead of small flushes. The first write to a preallocated block changes the file's metadata, so its sync also
//! commits the journal and takes two to three times as long. One small flush therefore writes zeros for many that
//! follow. Large flushes do not, because zeros would take half of the disk's bandwidth.

use std::io;
use std::ops::Range;

use crate::disk::DiskFile;

/// Zeros are written while the mean flush is smaller. A commit of the journal writes about as much.
/// With 128 KiB, 64 senders lose a quarter of their rate.
const SMALL_FLUSH_BYTES: u64 = 16 * 1024;
/// The mean follows about this many flushes.
const MEAN_FLUSHES: u64 = 8;
/// Zeros that one flush adds; few, because its entries wait for them.
const FILL_BYTES: u64 = 128 * 1024;
/// Zeros in one write. Linux would cache a larger write as one folio, which each later flush makes dirty as a whole.
const PAGE_BYTES: u64 = 4096;

/// Decides which flushes write zeros. Only speed depends on its state.
#[derive(Debug, Default)]
pub(crate) struct ZeroFill {
    mean_flush_bytes: u64,
    /// Offsets of the zeros written last.
    filled: Range<u64>,
}

impl ZeroFill {
    /// Writes zeros after the entries at the offsets `flushed` if that pays, but none beyond the offset `allocated`.
    pub(crate) fn follow(
        &mut self,
        file: &dyn DiskFile,
        flushed: Range<u64>,
        allocated: u64,
    ) -> io::Result<()> {
        let Range { start, end } = flushed;
        let earlier = self.mean_flush_bytes * (MEAN_FLUSHES - 1);
        self.mean_flush_bytes = (earlier + end - start) / MEAN_FLUSHES;
        if self.mean_flush_bytes >= SMALL_FLUSH_BYTES || self.filled.contains(&end) {
            return Ok(());
        }
        self.filled = end..allocated.min((end + FILL_BYTES).next_multiple_of(PAGE_BYTES));
        let mut at = end;
        while at < self.filled.end {
            let bytes = (PAGE_BYTES - at % PAGE_BYTES).min(self.filled.end - at);
            match file.write_all_at(&[0; PAGE_BYTES as usize][..bytes as usize], at) {
                // A copy-on-write file system needs new space for them, and the entries can do without.
                Err(error) if error.kind() == io::ErrorKind::StorageFull => break,
                written => written?,
            }
            at += bytes;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use crate::log_tests::{append_flushed, config};
    use crate::test_disk::MemoryDisk;
    use crate::{CommitLog, FlushPolicy, LogConfig};

    /// Flushes 4 MiB in entries of this size. Returns the bytes written, in percent of the log's own.
    fn written_percent(disk: &MemoryDisk, flush: FlushPolicy, payload_bytes: usize) -> u64 {
        let config = LogConfig {
            segment_bytes: 1 << 20,
            preallocate_bytes: 256 << 10,
            flush,
            ..config()
        };
        let open =
            |disk: MemoryDisk| CommitLog::open(Arc::new(disk), config.clone(), None).unwrap();
        let (log, _, mut preallocator, _) = open(disk.clone());
        while log.max_physical() < 4 << 20 {
            preallocator.run_ready();
            assert!(log.space().preallocated_bytes() >= 128 << 10);
            append_flushed(&log, 1, 1, payload_bytes);
        }
        disk.crash();
        let (.., report) = open(disk.fork());
        assert!(report.cut.is_none() && report.last_id == log.last_id());
        disk.written_bytes() * 100 / log.max_physical()
    }

    #[test]
    fn large_flushes_write_each_byte_once() {
        let percent = written_percent(&MemoryDisk::default(), FlushPolicy::Sync, 80_000);
        assert!(percent <= 105, "{percent}");
    }

    #[test]
    fn small_flushes_overwrite_zeros_if_they_wait_for_the_sync() {
        let percent = written_percent(&MemoryDisk::default(), FlushPolicy::Sync, 8000);
        assert!((185..=210).contains(&percent), "{percent}");
        let interval = Duration::from_secs(1);
        let percent = written_percent(
            &MemoryDisk::default(),
            FlushPolicy::Async { interval },
            8000,
        );
        assert!(percent <= 105, "{percent}");
    }

    #[test]
    fn a_file_system_that_cannot_allocate_gets_zeros_in_any_case() {
        let disk = MemoryDisk::default();
        disk.refuse_allocations();
        let percent = written_percent(&disk, FlushPolicy::Sync, 80_000);
        assert!(percent >= 200, "{percent}");
    }
}
