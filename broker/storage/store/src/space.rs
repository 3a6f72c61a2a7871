//! How far the log can still grow. Two kinds of space count: the space preallocated behind the log's end, which already
//! belongs to the log, and the free space of the file system, which others may take at any time. On a full disk, the
//! preallocated space is kept for the entries that must not fail: those of Raft itself, consumer offsets and metadata.

use std::path::Path;

use crate::commit_log::CommitLog;
use crate::disk::{Disk, DiskSpace};
use crate::error::StoreError;
use crate::sync::atomic::{AtomicU64, Ordering};

/// The space as last measured. Read for every send, so it takes no lock.
#[derive(Debug, Default)]
pub struct Space {
    preallocated: AtomicU64,
    available: AtomicU64,
    claimed: AtomicU64,
    headroom: AtomicU64,
}

impl Space {
    /// Free bytes of the file system, without those that are claimed, as last measured: by
    /// [`CommitLog::look_at_space`], or when the log grew beyond its preallocated space or failed to preallocate more.
    pub fn available_bytes(&self) -> u64 {
        self.unclaimed(self.available.load(Ordering::Relaxed))
    }

    /// Returns how many bytes are available when the file system has this many free.
    pub fn unclaimed(&self, free_bytes: u64) -> u64 {
        free_bytes.saturating_sub(self.claimed.load(Ordering::Relaxed))
    }

    /// Sets how many bytes of the file system other parts of this process may release and take back at any moment. They
    /// never count as available, because they may be taken between two measurements.
    pub fn claim(&self, bytes: u64) {
        self.claimed.store(bytes, Ordering::Relaxed);
    }

    /// Bytes by which the log has to grow before it can shrink. Writes that can wait leave them free.
    pub fn headroom(&self) -> u64 {
        self.headroom.load(Ordering::Relaxed)
    }

    /// Sets the [`headroom`](Self::headroom).
    pub fn set_headroom(&self, bytes: u64) {
        self.headroom.store(bytes, Ordering::Relaxed);
    }

    /// Bytes preallocated behind the log's end. The last entry that fits may leave some of them
    /// unused at the end of a segment.
    pub fn preallocated_bytes(&self) -> u64 {
        self.preallocated.load(Ordering::Relaxed)
    }

    pub(crate) fn set_preallocated(&self, bytes: u64) {
        self.preallocated.store(bytes, Ordering::Relaxed);
    }

    /// Call before free space becomes preallocated space. The result records how much that was, so that it does not count
    /// as both until the next measurement. A measurement in between may have seen it go already.
    pub(crate) fn begin_taking(&self) -> impl FnOnce(u64) {
        let before = self.available.load(Ordering::Relaxed);
        move |bytes| {
            let after = before.saturating_sub(bytes);
            self.available.fetch_min(after, Ordering::Relaxed);
        }
    }

    /// Measures the free space of the file system that holds a folder. If that fails, the last value stays.
    pub(crate) fn measure(&self, disk: &dyn Disk, dir: &Path) -> Result<DiskSpace, StoreError> {
        let io = |source| StoreError::io("stat", dir, source);
        let space = disk.space(dir).map_err(io)?;
        let is_out = disk.is_out_of_inodes(dir).map_err(io)?;
        let available = if is_out { 0 } else { space.available_bytes };
        self.available.store(available, Ordering::Relaxed);
        Ok(space)
    }
}

impl CommitLog {
    /// Measures the free space of the file system. Preallocation that had stopped for lack of space resumes if there is
    /// some again.
    pub fn look_at_space(&self) -> Result<DiskSpace, StoreError> {
        let space = self.space().measure(self.disk(), self.dir())?;
        let last = {
            let state = self.state();
            self.count_preallocated(&state);
            state.segments.last().cloned()
        };
        if self.prealloc.resume(self.space().available_bytes())
            && let Some(last) = last.filter(|last| last.is_on_disk())
        {
            self.prealloc.request(&last);
        }
        Ok(space)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::log_tests::{DIR, append_flushed, config, entry, open};
    use crate::test_disk::MemoryDisk;
    use crate::{LogConfig, NewEntry, PreallocOutcome};

    /// Bytes of an entry's header.
    const HEADER: u64 = crate::HEADER_BYTES as u64;

    fn append(log: &CommitLog, payload_bytes: usize) -> Result<(), StoreError> {
        let next = log.last_id().map_or(0, |last| last.index + 1);
        let entries: Vec<NewEntry> = vec![entry(1, next, &vec![1; payload_bytes])];
        log.append(entries, Box::new(|_| ())).unwrap();
        log.flush()
    }

    #[test]
    fn a_full_disk_takes_entries_up_to_the_last_preallocated_byte() {
        let disk = MemoryDisk::default();
        let (log, _flusher, mut preallocator, _) = open(&disk, None).unwrap();
        append_flushed(&log, 1, 1, 100);
        preallocator.run_ready();
        disk.set_available(0);
        log.look_at_space().unwrap();
        assert_eq!(log.space().available_bytes(), 0);
        // The whole window, less what the first flush has used.
        assert_eq!(log.space().preallocated_bytes(), 3000);
        while log.space().preallocated_bytes() >= HEADER + 50 {
            let before = log.space().preallocated_bytes();
            append(&log, 50).unwrap();
            assert_eq!(log.space().preallocated_bytes(), before - HEADER - 50);
        }
        let rest = log.space().preallocated_bytes();
        let error = append(&log, usize::try_from(rest).unwrap()).unwrap_err();
        assert!(error.to_string().contains("write segment"), "{error}");
    }

    #[test]
    fn what_is_written_beyond_the_preallocated_space_is_no_longer_available() {
        let disk = MemoryDisk::default();
        let (log, ..) = open(&disk, None).unwrap();
        disk.set_available(100_000);
        append(&log, 1_000).unwrap();
        let available = log.space().available_bytes();
        assert!(available < 99_000);
        assert_eq!(available, log.look_at_space().unwrap().available_bytes);
    }

    #[test]
    fn preallocated_space_is_subtracted_once_whenever_it_is_measured() {
        let disk = MemoryDisk::default();
        let (log, ..) = open(&disk, None).unwrap();
        for seen_meanwhile in [1000, 900, 700] {
            disk.set_available(1000);
            log.look_at_space().unwrap();
            let note_taken = log.space().begin_taking();
            disk.set_available(seen_meanwhile);
            log.look_at_space().unwrap();
            note_taken(300);
            assert_eq!(log.space().available_bytes(), 700);
        }
    }

    #[test]
    fn what_others_may_take_back_is_not_available() {
        let disk = MemoryDisk::default();
        let (log, ..) = open(&disk, None).unwrap();
        log.space().claim(1000);
        for (free, available) in [(400, 0), (1000, 0), (1500, 500)] {
            disk.set_available(free);
            log.look_at_space().unwrap();
            assert_eq!(log.space().available_bytes(), available);
        }
    }

    #[test]
    fn the_spare_file_counts_as_preallocated_until_the_next_segment_uses_it() {
        let disk = MemoryDisk::default();
        let (log, _flusher, mut preallocator, _) = open(&disk, None).unwrap();
        // 1200 bytes before the end of the first segment of 4096.
        append_flushed(&log, 1, 1, 2896 - HEADER as usize);
        preallocator.run_ready();
        assert_eq!(log.space().preallocated_bytes(), 1200 + 3000);
        disk.set_available(0);
        append(&log, 2000).unwrap();
        // The rest of the first segment was too small for the entry and stays unused.
        assert_eq!(log.space().preallocated_bytes(), 3000 - 2000 - HEADER);
        append(&log, 900 - HEADER as usize).unwrap();
        assert_eq!(log.space().preallocated_bytes(), 100 - HEADER);
    }

    #[test]
    fn the_spare_file_is_no_room_while_the_segment_before_it_has_to_grow() {
        let disk = MemoryDisk::default();
        let (log, flusher, mut preallocator, _) = open(&disk, None).unwrap();
        append_flushed(&log, 1, 2, 1448 - HEADER as usize);
        preallocator.run_ready();
        assert_eq!(log.space().preallocated_bytes(), 1200 + 3000);
        log.truncate_after(Some(0)).unwrap();
        // Another process takes what the truncation has freed.
        disk.set_available(0);
        assert_eq!(log.space().preallocated_bytes(), 0);
        drop((log, flusher, preallocator));
        // Otherwise the node would stand for election, and end at its first entry, after each restart.
        let (log, ..) = open(&disk, None).unwrap();
        assert_eq!(log.space().preallocated_bytes(), 0);
        // An entry that was let in earlier gets the space of the spare.
        append(&log, 50).unwrap();
        assert!(!disk.exists(&Path::new(DIR).join("spare")).unwrap());
    }

    #[test]
    fn the_spare_file_gives_its_space_to_the_segment_before_it() {
        let disk = MemoryDisk::default();
        let (log, _flusher, mut preallocator, _) = open(&disk, None).unwrap();
        append_flushed(&log, 1, 2, 1448 - HEADER as usize);
        preallocator.run_ready();
        log.truncate_after(Some(0)).unwrap();
        append(&log, 50).unwrap();
        disk.set_available(0);
        assert_eq!(log.space().preallocated_bytes(), 0);
        preallocator.run_ready();
        assert_eq!(log.space().preallocated_bytes(), 4096 - log.max_physical());
    }

    #[test]
    fn a_purged_segment_is_closed_although_no_preallocator_runs() {
        let disk = MemoryDisk::default();
        let (log, _flusher, _preallocator, _) = open(&disk, None).unwrap();
        append_flushed(&log, 1, 1, 3000);
        let oldest = Arc::downgrade(&log.state().segments[0]);
        append_flushed(&log, 1, 5, 3000);
        log.purge_upto(entry(1, 3, &[]).id).unwrap();
        log.flush().unwrap();
        assert!(oldest.upgrade().is_none());
    }

    #[test]
    fn space_that_was_preallocated_is_no_longer_free() {
        let disk = MemoryDisk::default();
        let (log, _flusher, mut preallocator, _) = open(&disk, None).unwrap();
        disk.set_available(10_000);
        append_flushed(&log, 1, 1, 2896 - HEADER as usize);
        log.look_at_space().unwrap();
        preallocator.run_ready();
        let space = log.space();
        assert_eq!(space.preallocated_bytes(), 1200 + 3000);
        assert_eq!(
            space.preallocated_bytes() + space.available_bytes(),
            10_000 - 2896
        );
    }

    #[test]
    fn preallocated_space_and_votes_outlast_a_restart_on_a_full_disk() {
        let disk = MemoryDisk::default();
        let (log, _flusher, mut preallocator, _) = open(&disk, None).unwrap();
        append_flushed(&log, 1, 1, 2896 - HEADER as usize);
        preallocator.run_ready();
        disk.set_available(0);
        let preallocated = log.space().preallocated_bytes();
        drop((log, _flusher, preallocator));
        for term in 1..5 {
            let (log, ..) = open(&disk, None).unwrap();
            assert_eq!(
                log.space().preallocated_bytes(),
                preallocated - (term - 1) * (HEADER + 10)
            );
            log.save_vote(&[term as u8]).unwrap();
            append(&log, 10).unwrap();
            disk.crash();
        }
        let (log, ..) = open(&disk, None).unwrap();
        assert_eq!(log.read_vote(), Some(vec![4]));
        assert_eq!(log.last_id().unwrap().index, 4);
    }

    #[test]
    fn a_torn_end_is_cut_without_giving_up_preallocated_space() {
        let disk = MemoryDisk::default();
        let (log, _flusher, mut preallocator, _) = open(&disk, None).unwrap();
        append_flushed(&log, 1, 1, 100);
        preallocator.run_ready();
        let (end, preallocated) = (
            log.max_physical() as usize,
            log.space().preallocated_bytes(),
        );
        drop((log, _flusher, preallocator));
        let segment = Path::new(DIR).join(crate::segment::file_name(0));
        disk.edit(&segment, |bytes| bytes[end + 5..end + 700].fill(9));
        disk.set_available(0);
        let (log, _, _, report) = open(&disk, None).unwrap();
        assert_eq!(report.cut.unwrap().physical_offset, end as u64);
        assert_eq!(log.space().preallocated_bytes(), preallocated);
        assert!(disk.content(&segment)[end..].iter().all(|byte| *byte == 0));
        append(&log, 500).unwrap();
    }

    #[test]
    fn zero_filling_goes_on_by_itself_when_there_is_space_again() {
        let disk = MemoryDisk::default();
        let config = LogConfig {
            segment_bytes: 64 << 20,
            preallocate_bytes: 8 << 20,
            ..config()
        };
        let opened = CommitLog::open(Arc::new(disk.clone()), config, None).unwrap();
        let (log, _flusher, mut preallocator, _) = opened;
        append_flushed(&log, 1, 1, 100);
        disk.set_available(3 << 20);
        assert!(matches!(
            preallocator.run_ready(),
            PreallocOutcome::Failed(error) if error.is_out_of_space()
        ));
        assert!(
            log.space().available_bytes() < 1 << 20,
            "it looked at the space"
        );
        let preallocated = log.space().preallocated_bytes();
        append_flushed(&log, 1, 1, 100);
        log.look_at_space().unwrap();
        assert!(matches!(
            preallocator.run_ready(),
            PreallocOutcome::Filled(0)
        ));
        disk.set_available(100 << 20);
        log.look_at_space().unwrap();
        assert!(matches!(
            preallocator.run_ready(),
            PreallocOutcome::Filled(bytes) if bytes > 4 << 20
        ));
        assert!(log.space().preallocated_bytes() > preallocated + (4 << 20));
        assert!(!disk.exists(&Path::new(DIR).join("spare.new")).unwrap());
    }
}
