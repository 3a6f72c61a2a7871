//! Limits how many segments are open. A log may have thousands, and each open one takes a file descriptor and up to 256
//! KiB of memory for its sparse index. Only the most recently used ones stay open.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::{Arc, Weak};

use crate::commit_log::CommitLog;
use crate::disk::{Disk, DiskFile};
use crate::error::StoreError;
use crate::segment::Segment;
use crate::sparse::Sparse;
use crate::sync::{Mutex, MutexGuard};

/// A sidecar has 16 bytes per 64 KiB of segment; a larger file is not one of ours.
const SIDECAR_BYTES_MAX: u64 = 64 * 1024 * 1024;

/// The open file of a segment, while it is open.
#[derive(Debug, Default)]
pub(crate) struct Handle(Mutex<Opened>);

#[derive(Debug, Default)]
struct Opened {
    file: Option<Arc<dyn DiskFile>>,
    /// The file is about to be unlinked, and could not be opened again.
    is_kept: bool,
}

impl Handle {
    fn opened(&self) -> MutexGuard<'_, Opened> {
        self.0.lock().expect("a panic ends the process")
    }

    pub(crate) fn set(&self, file: Arc<dyn DiskFile>) {
        self.opened().file = Some(file);
    }

    /// Returns the file if it is open. Does not wait for another thread, which may be opening it.
    pub(crate) fn if_open(&self) -> Option<Arc<dyn DiskFile>> {
        self.0.try_lock().ok()?.file.clone()
    }
}

impl Segment {
    /// Returns the file, and opens it if necessary.
    pub(crate) fn file(&self, disk: &dyn Disk) -> Result<Arc<dyn DiskFile>, StoreError> {
        let mut opened = self.handle.opened();
        if let Some(file) = &opened.file {
            return Ok(file.clone());
        }
        let file = disk
            .open(self.path())
            .map_err(|source| StoreError::io("open segment", self.path(), source))?;
        opened.file = Some(file.clone());
        Ok(file)
    }

    /// Keeps the file open before it is unlinked, so that a reader that has just looked the segment up can still read
    /// it.
    pub(crate) fn keep_open(&self, disk: &dyn Disk) {
        self.handle.opened().is_kept = true;
        // If this fails, such a reader gets an error that the file is gone.
        let _ = self.file(disk);
    }

    /// Closes a sealed segment. Its sparse index is dropped if the sidecar has it.
    pub(crate) fn close(&self, disk: &dyn Disk) {
        // A truncation that reopens the segment for appends removes the sidecar under the same lock.
        let allocation = self.allocation();
        {
            let mut opened = self.handle.opened();
            if !allocation.sealed || opened.is_kept {
                return;
            }
            opened.file = None;
        }
        if matches!(disk.exists(&self.sidecar_path()), Ok(true)) {
            *self.sparse() = Sparse::default();
        }
    }

    pub(crate) fn sidecar_path(&self) -> PathBuf {
        self.path().with_extension("sparse")
    }

    /// Reads the sparse index of a sealed segment from its sidecar.
    pub(crate) fn load_sidecar(&self, disk: &dyn Disk) -> Option<Sparse> {
        let path = self.sidecar_path();
        let file = disk.open(&path).ok()?;
        let read = || {
            let len = file.len().ok().filter(|len| *len <= SIDECAR_BYTES_MAX)?;
            let mut bytes = vec![0; len as usize];
            file.read_exact_at(&mut bytes, 0).ok()?;
            Sparse::decode(&bytes, self.base, self.written(), self.first_index).ok()
        };
        let sparse = read();
        if sparse.is_none() {
            // As long as a sidecar exists, the index is not kept in memory, and a broken one would mean a new walk each
            // time.
            let _ = disk.remove(&path);
        }
        sparse
    }

    #[cfg(test)]
    pub(crate) fn is_open(&self) -> bool {
        self.handle.opened().file.is_some()
    }
}

/// The newest segments always stay open: their sparse index tells how far other brokers are behind.
const NEWEST: usize = 4;

/// The open segments, most recently used last.
#[derive(Debug, Default)]
pub(crate) struct OpenSegments(Mutex<VecDeque<Weak<Segment>>>);

impl OpenSegments {
    /// Records a use of a segment that was open already. Closes none, since that may block.
    pub(crate) fn touch(&self, segment: &Arc<Segment>) {
        self.note(segment, usize::MAX, 0);
    }

    /// Records a use. Returns the least recently used segment that begins before `newest` if more than `max` are open:
    /// the caller closes it.
    fn note(&self, segment: &Arc<Segment>, max: usize, newest: u64) -> Option<Arc<Segment>> {
        let is_it = |one: &Weak<Segment>| one.as_ptr() == Arc::as_ptr(segment);
        let mut open = self.0.lock().expect("a panic ends the process");
        if open.back().is_some_and(is_it) {
            return None;
        }
        open.retain(|one| !is_it(one) && one.strong_count() > 0);
        open.push_back(Arc::downgrade(segment));
        if open.len() <= max {
            return None;
        }
        let is_old = |one: &Weak<Segment>| one.upgrade().is_none_or(|one| one.base < newest);
        let least = open.iter().position(is_old)?;
        open.remove(least)?.upgrade()
    }
}

impl CommitLog {
    /// Records the use of a segment's file, and closes the least recently used one if too many are open. Call it after
    /// the use: a segment closed during the use is reopened, and must be recorded then. Must not be called with the
    /// state locked.
    pub(crate) fn note_used(&self, segment: &Arc<Segment>) {
        let newest = self.state().newest_segments(NEWEST);
        let max = self.config().open_segments;
        if let Some(least) = self.open_segments.note(segment, max, newest) {
            least.close(self.disk());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log_tests::{append_flushed, config, entry, open};
    use crate::record::{HEADER_BYTES, Header};
    use crate::scrub::{Scrub, Scrubbed};
    use crate::test_disk::MemoryDisk;

    #[test]
    fn a_log_of_many_segments_keeps_few_of_them_open() {
        let check = |log: &CommitLog, when: &str| {
            let segments = log.state().segments.clone();
            assert!(segments.len() > 100);
            let open = segments.iter().filter(|one| one.is_open()).count();
            let has_points = |one: &&Arc<Segment>| one.sparse().first().is_some();
            let known = segments.iter().filter(has_points).count();
            let most = config().open_segments + NEWEST;
            assert!(open <= most && known <= most, "{when}: {open}, {known}");
        };
        let disk = MemoryDisk::default();
        let (log, _, mut preallocator, _) = open(&disk, None).unwrap();
        for _ in 0..101 {
            append_flushed(&log, 1, 4, 1000);
            preallocator.run_ready();
        }
        check(&log, "written");
        let copy = disk.fork();
        let (again, ..) = open(&copy, None).unwrap();
        check(&again, "verified at a start");
        for log in [log, again] {
            assert_eq!(log.read(0, 404, u64::MAX).unwrap().len(), 404);
            check(&log, "read by index");
            for base in log.segment_bases() {
                log.read_bytes(base, HEADER_BYTES).unwrap();
            }
            check(&log, "read by address");
            for index in 0..404 {
                log.position_at(index).unwrap();
            }
            check(&log, "positions");
            let mut scrub = Scrub::default();
            while scrub.step(&log).unwrap() != Scrubbed::Over {}
            check(&log, "scrubbed");
        }
    }

    #[test]
    fn a_segment_that_was_looked_up_before_a_purge_can_still_be_read() {
        let disk = MemoryDisk::default();
        let (log, ..) = open(&disk, None).unwrap();
        append_flushed(&log, 1, 40, 1000);
        let first = log.state().segments[0].clone();
        first.close(&disk);
        assert!(!first.is_open());
        log.purge_upto(entry(1, 30, &[]).id).unwrap();
        assert!(!disk.exists(first.path()).unwrap());
        first.close(&disk);
        let mut header = [0; HEADER_BYTES];
        first.read_exact(&disk, &mut header, first.base).unwrap();
        assert!(Header::decode(&header).is_ok());
    }

    #[test]
    fn a_truncation_opens_a_closed_segment_again() {
        let disk = MemoryDisk::default();
        let (log, _, mut preallocator, _) = open(&disk, None).unwrap();
        append_flushed(&log, 1, 40, 1000);
        preallocator.run_ready();
        let second = log.state().segments[1].clone();
        second.close(&disk);
        assert!(second.sparse().first().is_none());
        log.truncate_after(Some(second.first_index)).unwrap();
        append_flushed(&log, 2, 40, 1000);
        let read = log.read(0, u64::MAX, u64::MAX).unwrap();
        assert_eq!(read.len() as u64, second.first_index + 41);
        for (entry, index) in read.iter().zip(0..) {
            let term = if index > second.first_index { 2 } else { 1 };
            assert_eq!((entry.id.term, entry.id.index), (term, index));
        }
    }
}
