//! Finds segments that another program has deleted from the folder of an open log.
//!
//! The oldest ones are given up, because that is how RocketMQ's administrators free a disk. Others are written again
//! from their open file, or else count as damaged, so that peers repair them.

use std::sync::Arc;

use crate::commit_log::CommitLog;
use crate::error::StoreError;
use crate::extend::SYNC_BYTES;
use crate::pinned::{displaced, is_displaced};
use crate::segment::{Segment, base_of};

/// What became of a deleted segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Removal {
    /// It was the oldest, and the log is to be purged up to its end.
    GivenUp,
    /// It was still open, and has been written again.
    Rewritten,
    /// It is still open and can be read, but the disk has no room to write it again.
    NoRoom,
    /// It is recorded as damaged.
    Damaged,
}

/// Compares the segments of a log with its folder.
#[derive(Debug, Default)]
pub struct SegmentWatch {
    /// What the last look missed. Only a second look counts: the log may have been cut in between, and a program that
    /// deletes many files does so in any order.
    missed: Vec<Arc<Segment>>,
}

impl SegmentWatch {
    /// Returns the file names of deleted segments, and what became of them. The inner error says that the segment that
    /// is being written is gone: nothing more may be acknowledged.
    pub fn look(
        &mut self,
        log: &CommitLog,
    ) -> Result<std::io::Result<Vec<(String, Removal)>>, StoreError> {
        let mut segments = log.state().segments.clone();
        segments.retain(|segment| segment.is_on_disk());
        let names = log.disk().list(log.dir());
        let names = names.map_err(|source| StoreError::io("list", log.dir(), source))?;
        let bases: Vec<u64> = names.iter().filter_map(|name| base_of(name)).collect();
        let before = std::mem::take(&mut self.missed);
        let (mut removed, mut is_oldest) = (Vec::new(), true);
        for (at, segment) in segments.iter().enumerate() {
            let is_last = at + 1 == segments.len();
            let file = is_last.then(|| segment.handle.if_open()).flatten();
            let is_replaced =
                file.is_some_and(|file| is_displaced(log.disk(), segment.path(), &*file));
            if bases.binary_search(&segment.base).is_ok() && !is_replaced {
                is_oldest = false;
                continue;
            }
            self.missed.push(Arc::clone(segment));
            let is_given_up = segment.base < log.damage().gone_until() && !is_last;
            if is_given_up || !before.iter().any(|one| Arc::ptr_eq(one, segment)) {
                continue;
            }
            let removal = match segments.get(at + 1) {
                None => return Ok(Err(displaced(segment.path()))),
                Some(next) if is_oldest => {
                    log.damage().note_gone(segment.base, &[next.base]);
                    Removal::GivenUp
                }
                Some(next) => replace(log, segment, next.base - segment.base)?,
            };
            removed.push((segment.name(), removal));
        }
        Ok(Ok(removed))
    }
}

/// Gives a sealed segment of `bytes` bytes a file again.
fn replace(log: &CommitLog, segment: &Segment, bytes: u64) -> Result<Removal, StoreError> {
    log.note_removal();
    let (disk, old) = (log.disk(), segment.handle.if_open());
    if old.is_some() && log.space().available_bytes() / 2 < bytes {
        return Ok(Removal::NoRoom);
    }
    let write = || {
        let new = disk.create(segment.path())?;
        new.set_len(bytes)?;
        if let Some(old) = &old {
            let mut buffer = vec![0; SYNC_BYTES as usize];
            for at in (0..bytes).step_by(buffer.len()) {
                let part = &mut buffer[..(bytes - at).min(SYNC_BYTES) as usize];
                old.read_exact_at(part, at)?;
                new.write_all_at(part, at)?;
                new.sync_data()?;
            }
        }
        new.sync_data()?;
        disk.sync_dir(log.dir()).map(|()| new)
    };
    let new = write().map_err(|source| {
        // The next look must miss it again.
        let _ = disk.remove(segment.path());
        StoreError::io("write segment again", segment.path(), source)
    })?;
    if old.is_some() {
        segment.handle.set(new);
        return Ok(Removal::Rewritten);
    }
    log.damage().note(segment.base);
    Ok(Removal::Damaged)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::Disk;
    use crate::live_damage::LiveDamage;
    use crate::log_tests::{append_flushed, open};
    use crate::test_disk::MemoryDisk;

    /// Deletes the segments at these places of a log, of which that at place 4 is closed, and looks twice.
    fn delete(places: &[usize]) -> (MemoryDisk, Arc<CommitLog>, std::io::Result<Vec<Removal>>) {
        let disk = MemoryDisk::default();
        let (log, ..) = open(&disk, None).unwrap();
        append_flushed(&log, 1, 28, 1000);
        let segments = log.state().segments.clone();
        assert_eq!(segments.len(), 8);
        segments[4].close(&disk);
        for place in places {
            disk.remove(segments[*place].path()).unwrap();
        }
        let mut watch = SegmentWatch::default();
        assert_eq!(watch.look(&log).unwrap().unwrap(), []);
        let found = watch.look(&log).unwrap();
        if found.is_ok() {
            assert_eq!(watch.look(&log).unwrap().unwrap(), [], "it is told once");
        }
        let found = found.map(|found| found.into_iter().map(|(_, what)| what).collect());
        (disk, log, found)
    }

    #[test]
    fn the_oldest_segments_are_given_up() {
        let (_, log, found) = delete(&[1, 0]);
        assert_eq!(found.unwrap(), [Removal::GivenUp; 2]);
        assert_eq!(log.damage().gone_until(), log.segment_bases()[2]);
    }

    #[test]
    fn an_open_segment_is_written_again() {
        let (disk, log, found) = delete(&[6]);
        assert_eq!(found.unwrap(), [Removal::Rewritten]);
        drop(log);
        disk.crash();
        let (log, ..) = open(&disk, None).unwrap();
        assert_eq!(log.read(0, 28, u64::MAX).unwrap().len(), 28);
    }

    #[test]
    fn a_closed_segment_is_left_to_the_repair() {
        let (_, log, found) = delete(&[4]);
        assert_eq!(found.unwrap(), [Removal::Damaged]);
        assert!(log.has_gap());
        let place = log.damage().take().unwrap();
        let damage = LiveDamage::locate(&log, place).unwrap().unwrap().damage;
        let range = [damage.from_physical(), damage.to_physical()];
        assert_eq!(range, log.segment_bases()[4..6]);
    }

    #[test]
    fn the_log_cannot_go_on_without_its_newest_segment() {
        assert!(delete(&[7]).2.is_err());
    }
}
