//! Removing entries: truncation of a conflicting end, purge of an old beginning, and the reset after installing a
//! snapshot. Each is ordered with the appends and holds `io`. A crash at any point leaves the log as it was before, as
//! it will be after, or a prefix of the log before.

use std::path::Path;
use std::sync::Arc;

use crate::commit_log::CommitLog;
use crate::disk::Disk;
use crate::error::StoreError;
use crate::flush::Writer;
use crate::log_state::End;
use crate::record::LogId;
use crate::segment::{Segment, base_of};
use crate::shrink::shrink_unlinked;
use crate::sync::MutexGuard;
use crate::vote::Marks;

impl CommitLog {
    /// Durably removes every entry after `index`, or all entries for `None`. Does nothing if the log has none after it.
    /// `index` must not be purged, except that it may be the last purged entry. Must not run concurrently with appends,
    /// nor be called from a [`crate::Completion`].
    pub fn truncate_after(&self, index: Option<u64>) -> Result<(), StoreError> {
        Cutter::of(self).truncate_after(index)
    }

    /// Purges the entries up to and including `id`, and unlinks the segments that hold nothing else. Does nothing if
    /// they are purged already.
    pub fn purge_upto(&self, id: LogId) -> Result<(), StoreError> {
        self.begin_purge(id)?.remove_files(self)
    }

    /// Like [`Self::purge_upto`], but leaves the files to [`PurgedSegments::remove_files`], because unlinking large
    /// files takes long. Durable on return; after a crash, the next start removes the files.
    pub fn begin_purge(&self, id: LogId) -> Result<PurgedSegments, StoreError> {
        Cutter::of(self).purge_upto(id).map(PurgedSegments)
    }

    /// Drops the whole log and continues after `purged`, at the address and with the CRC from the position in the
    /// installed snapshot. Durable on return. Must not run concurrently with appends.
    pub fn reset(
        &self,
        purged: LogId,
        next_physical: u64,
        previous_crc: u32,
    ) -> Result<(), StoreError> {
        self.begin_reset(purged, next_physical, previous_crc)?
            .remove_files(self)
    }

    /// Like [`Self::reset`], but leaves the files from before the new beginning to [`PurgedSegments::remove_files`]:
    /// they may fill the whole disk.
    pub fn begin_reset(
        &self,
        purged: LogId,
        next_physical: u64,
        previous_crc: u32,
    ) -> Result<PurgedSegments, StoreError> {
        Cutter::of(self)
            .reset(purged, (next_physical, previous_crc))
            .map(PurgedSegments)
    }
}

/// Segments that no longer belong to the log, but whose files still exist.
#[derive(Debug)]
#[must_use = "their files take room until the next start"]
pub struct PurgedSegments(Vec<Arc<Segment>>);

impl PurgedSegments {
    /// Unlinks the files, which belonged to `log`. Writes may go on in the meantime.
    pub fn remove_files(self, log: &CommitLog) -> Result<(), StoreError> {
        if self.0.is_empty() {
            return Ok(());
        }
        // Each is closed before the next is opened, because there may be thousands. A file that cannot be removed does
        // not keep the others from being removed.
        let removed = self.0.into_iter();
        let removed = removed.map(|segment| remove_gradually(log, segment));
        let removed = removed.fold(Ok(()), Result::and);
        sync_dir(log)?;
        removed
    }
}

/// Removes entries, while holding the lock of the writer.
struct Cutter<'a> {
    log: &'a CommitLog,
    writer: MutexGuard<'a, Writer>,
}

impl<'a> Cutter<'a> {
    fn of(log: &'a CommitLog) -> Self {
        let writer = log.io();
        Self { log, writer }
    }

    fn truncate_after(&mut self, index: Option<u64>) -> Result<(), StoreError> {
        self.writer.flush_all(self.log)?;
        let keep = match index {
            Some(index) if self.log.state().next_index() <= index => return Ok(()),
            Some(index) => {
                let position = self.log.position_at(index)?;
                End {
                    id: Some(position.id),
                    physical: position.end_physical,
                    crc: position.crc,
                }
            }
            None => {
                let state = self.log.state();
                if let Some(purged) = state.purged {
                    let (min, max) = (purged.index, state.next_index());
                    return Err(StoreError::OutOfRange {
                        what: "index",
                        wanted: 0,
                        min,
                        max,
                    });
                }
                End {
                    id: None,
                    physical: state.start_physical,
                    crc: state.start_crc,
                }
            }
        };
        if keep.physical >= self.log.max_physical() {
            return Ok(());
        }
        self.truncate_to(keep)
            .inspect_err(|error| self.log.fail(&error.to_string()))
    }

    fn truncate_to(&mut self, keep: End) -> Result<(), StoreError> {
        // The watermark is lowered first, or a restart would take the cut for a loss.
        let mut hints = self.log.current_hints();
        hints.synced_physical = hints.synced_physical.min(keep.physical);
        self.log.vote_file().save_hints(hints)?;
        self.writer.forget_hints();
        let (dropped, last) = {
            let mut state = self.log.state_mut();
            self.log.advance_cut_epoch();
            (state.cut_to(keep), state.segments.last().cloned())
        };
        // Newest first, each removal durable before the next, so that the log never has a gap.
        for segment in dropped.into_iter().rev() {
            remove_segment(self.log.disk(), &segment)?;
            sync_dir(self.log)?;
        }
        if let Some(last) = &last {
            self.cut_segment(last, keep.physical)?;
        }
        self.writer.active = last;
        self.writer.written_index = keep.id.map(|id| id.index);
        self.log.count_preallocated(&self.log.state());
        Ok(())
    }

    /// Cuts the file and reopens it for appends. A crash leaves it either cut or as it was.
    fn cut_segment(&self, segment: &Segment, end: u64) -> Result<(), StoreError> {
        let file = segment.file(self.log.disk())?;
        let io = |source| StoreError::io("cut segment", segment.path(), source);
        // Waits for a rebuild of the sparse index, whose result must be cut, too.
        let _walking = segment.walking();
        let mut allocation = segment.allocation();
        remove_if_there(self.log.disk(), &segment.sidecar_path())?;
        file.set_len(end - segment.base).map_err(io)?;
        file.sync_data().map_err(io)?;
        segment.set_written(end);
        segment.set_initialised(end);
        segment.sparse().cut(end);
        allocation.sealed = false;
        Ok(())
    }

    /// Returns the segments that hold only purged entries and no longer belong to the log.
    fn purge_upto(&mut self, id: LogId) -> Result<Vec<Arc<Segment>>, StoreError> {
        let purged = self.log.purged_id();
        if purged.is_some_and(|purged| id.index <= purged.index) {
            return Ok(Vec::new());
        }
        let (first, next) = (self.log.first_index(), self.log.state().next_index());
        match self.log.entry_id(id.index) {
            Some(stored) if stored == id => {}
            Some(_) => {
                return Err(StoreError::NotContinuous {
                    expected: next,
                    found: id.to_string(),
                });
            }
            None => {
                let wanted = id.index;
                return Err(StoreError::OutOfRange {
                    what: "index",
                    wanted,
                    min: first,
                    max: next,
                });
            }
        }
        // Only entries on disk may be evicted from memory.
        self.writer.flush_all(self.log)?;
        self.purge_flushed(id)
            .inspect_err(|error| self.log.fail(&error.to_string()))
    }

    fn purge_flushed(&self, id: LogId) -> Result<Vec<Arc<Segment>>, StoreError> {
        let start = self.log.state().start_after(id);
        let marks = Marks {
            purged: Some(id),
            start_physical: start.0,
            start_crc: start.1,
            ..Marks::default()
        };
        self.log.vote_file().save_start(marks)?;
        Ok(self.log.state_mut().purge(id, start))
    }

    /// Returns the segments from before the new beginning, which no longer belong to the log.
    fn reset(&mut self, purged: LogId, next: (u64, u32)) -> Result<Vec<Arc<Segment>>, StoreError> {
        self.writer.flush_all(self.log)?;
        let (next_physical, previous_crc) = next;
        let marks = Marks {
            purged: Some(purged),
            start_physical: next_physical,
            start_crc: previous_crc,
            resetting: true,
            ..Marks::default()
        };
        self.reset_to(purged, marks)
            .inspect_err(|error| self.log.fail(&error.to_string()))
    }

    fn reset_to(&mut self, purged: LogId, marks: Marks) -> Result<Vec<Arc<Segment>>, StoreError> {
        // From here on a restart finishes the reset.
        self.log.vote_file().save_start(marks)?;
        let mut dropped = {
            let mut state = self.log.state_mut();
            self.log.advance_cut_epoch();
            let dropped = state.reset(purged, (marks.start_physical, marks.start_crc));
            self.log.count_preallocated(&state);
            dropped
        };
        self.writer.active = None;
        self.writer.written_index = Some(purged.index);
        self.writer.forget_hints();
        let hints = self.log.current_hints();
        let mut vote = self.log.vote_file();
        vote.save_hints(hints)?;
        // A restart would take segments that begin there or later for part of the log; it removes earlier ones.
        remove_segments_from(marks.start_physical, self.log.disk(), self.log.dir())?;
        vote.save_start(Marks {
            resetting: false,
            ..marks
        })?;
        dropped.retain(|segment| segment.base < marks.start_physical);
        Ok(dropped)
    }
}

fn sync_dir(log: &CommitLog) -> Result<(), StoreError> {
    log.disk()
        .sync_dir(log.dir())
        .map_err(|source| StoreError::io("sync", log.dir(), source))
}

/// Unlinks the segments and sidecars in a folder that begin at or after `start`; durable on return.
pub(crate) fn remove_segments_from(
    start: u64,
    disk: &dyn Disk,
    dir: &Path,
) -> Result<(), StoreError> {
    let names = disk
        .list(dir)
        .map_err(|source| StoreError::io("list", dir, source))?;
    for name in names {
        let base = base_of(name.strip_suffix(".sparse").unwrap_or(&name));
        if base.is_some_and(|base| base >= start) {
            remove_if_there(disk, &dir.join(name))?;
        }
    }
    disk.sync_dir(dir)
        .map_err(|source| StoreError::io("sync", dir, source))
}

fn remove_segment(disk: &dyn Disk, segment: &Segment) -> Result<(), StoreError> {
    segment.keep_open(disk);
    remove_if_there(disk, &segment.sidecar_path())?;
    remove_if_there(disk, segment.path())
}

/// Removes a purged segment without holding up the writes of the log.
fn remove_gradually(log: &CommitLog, segment: Arc<Segment>) -> Result<(), StoreError> {
    remove_segment(log.disk(), &segment)?;
    // A reader that still has the segment or its file needs the content.
    let file = Arc::into_inner(segment).and_then(|segment| segment.handle.if_open());
    if let Some(file) = file.filter(|file| Arc::strong_count(file) == 1) {
        // Closing the file frees whatever this leaves.
        let _ = shrink_unlinked(file.as_ref(), log);
    }
    Ok(())
}

/// Unlinks a file if it exists. It may be gone already when a crash interrupted an earlier removal.
pub(crate) fn remove_if_there(disk: &dyn Disk, path: &Path) -> Result<(), StoreError> {
    match disk.remove(path) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(StoreError::io("remove", path, error))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::LogConfig;
    use crate::disk::RealDisk;
    use crate::log_tests::append_flushed;
    use crate::scrub::{Scrub, Scrubbed};
    use crate::test_disk::MemoryDisk;

    #[test]
    fn a_scrub_is_no_reader_between_its_steps() {
        let config = LogConfig {
            segment_bytes: 2 << 20,
            flush_batch_bytes_max: 4 << 20,
            ..crate::log_tests::config()
        };
        let (log, ..) = CommitLog::open(Arc::new(MemoryDisk::default()), config, None).unwrap();
        append_flushed(&log, 1, 30, 100_000);
        let mut scrub = Scrub::default();
        assert!(matches!(scrub.step(&log), Ok(Scrubbed::Whole(1..))));
        let purged = log.begin_purge(log.entry_id(25).unwrap()).unwrap();
        assert_eq!(Vec::from_iter(purged.0.iter().map(Arc::strong_count)), [1]);
        assert_eq!(scrub.step(&log).unwrap(), Scrubbed::Over);
    }

    #[test]
    fn a_purged_segment_stays_whole_for_its_reader() {
        const BYTES: u64 = 20 << 20;
        let dir = tempfile::tempdir().unwrap();
        let (log, ..) =
            CommitLog::open(Arc::new(RealDisk), LogConfig::new(dir.path()), None).unwrap();
        let create = || {
            let segment = Arc::new(Segment::new(dir.path(), 0, 0, 0));
            let file = RealDisk.create(segment.path()).unwrap();
            file.set_len(BYTES).unwrap();
            (segment, file)
        };
        let (segment, observed) = create();
        remove_gradually(&log, Arc::clone(&segment)).unwrap();
        assert_eq!(observed.len().unwrap(), BYTES, "it has the segment");
        let (segment, _) = create();
        let read = segment.file(&RealDisk).unwrap();
        remove_gradually(&log, segment).unwrap();
        assert_eq!(read.len().unwrap(), BYTES, "it has the file");
        let (segment, observed) = create();
        remove_gradually(&log, segment).unwrap();
        assert!(observed.len().unwrap() < BYTES, "there is no reader");
    }
}
