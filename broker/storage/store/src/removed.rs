//! Finds segments that another program has deleted from the folder of an open log.
//!
//! The oldest ones are given up, because that is how RocketMQ's administrators free a disk. Others are written again
//! from their open file, or else count as damaged, so that peers repair them.

use std::sync::Arc;

use crate::commit_log::CommitLog;
use crate::error::StoreError;
use crate::extend::SYNC_BYTES;
use crate::pinned::{displaced, is_displaced};
use crate::record::HEADER_BYTES;
use crate::scrub::Scrub;
use crate::segment::{Segment, base_of};

/// Sealed segments whose length is checked at one look.
const MEASURED_AT_A_TIME: usize = 64;

/// What became of a deleted segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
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
    written: Written,
    lengths: Lengths,
}

impl SegmentWatch {
    /// Returns the file names of deleted segments, and what became of them. The log can begin only at the addresses
    /// `beginnings`. The inner error says that the segment that is being written is gone: nothing more may be
    /// acknowledged.
    pub fn look(
        &mut self,
        log: &CommitLog,
        beginnings: &[u64],
    ) -> Result<std::io::Result<Vec<(String, Removal)>>, StoreError> {
        let mut segments = log.state().segments.clone();
        segments.retain(|segment| segment.is_on_disk());
        let Some(last) = segments.last() else {
            return Ok(Ok(Vec::new()));
        };
        let names = log.disk().list(log.dir());
        let names = names.map_err(|source| StoreError::io("list", log.dir(), source))?;
        let bases: Vec<u64> = names.iter().filter_map(|name| base_of(name)).collect();
        let is_there = |segment: &Segment| bases.binary_search(&segment.base).is_ok();
        let before = std::mem::take(&mut self.missed);
        let missed = &mut self.missed;
        let mut is_missed_again = |segment: &Arc<Segment>| {
            missed.push(Arc::clone(segment));
            before.iter().any(|one| Arc::ptr_eq(one, segment))
        };
        let is_lost = |segment: &Segment| {
            let file = segment.handle.if_open();
            !is_there(segment)
                || file.is_some_and(|file| is_displaced(log.disk(), segment.path(), &*file))
        };
        let is_gone = is_lost(last) && is_missed_again(last);
        if is_gone || self.written.is_erased(log, last) {
            return Ok(Err(displaced(last.path())));
        }
        let oldest = segments.windows(2).take_while(|pair| !is_there(&pair[0]));
        let begin = oldest
            .map(|pair| pair[1].base)
            .filter(|base| beginnings.contains(base))
            .last();
        let (mut removed, gone_until) = (Vec::new(), log.damage().gone_until());
        for pair in segments.windows(2) {
            let (segment, end) = (&pair[0], pair[1].base);
            if segment.base < gone_until || !is_lost(segment) || !is_missed_again(segment) {
                continue;
            }
            log.note_removal();
            let removal = match begin.filter(|begin| end <= *begin) {
                Some(begin) => {
                    log.damage().note_gone(segment.base, &[begin]);
                    Removal::GivenUp
                }
                None => replace(log, segment, end - segment.base)?,
            };
            removed.push((segment.name(), removal));
        }
        let emptied = self.lengths.find_cut(log, &segments, &self.missed)?;
        removed.extend(emptied.map(|name| (name, Removal::Damaged)));
        Ok(Ok(removed))
    }
}

/// Finds sealed segments that were cut short, sooner than the scrub would.
#[derive(Debug, Default)]
struct Lengths {
    /// The place in the log at which the next look goes on.
    next: usize,
    /// The addresses of those that were verified for being short.
    verified: Vec<u64>,
}

impl Lengths {
    /// Returns the name of one whose damage is now recorded.
    fn find_cut(
        &mut self,
        log: &CommitLog,
        segments: &[Arc<Segment>],
        missed: &[Arc<Segment>],
    ) -> Result<Option<String>, StoreError> {
        let from = if self.next + 1 < segments.len() {
            self.next
        } else {
            0
        };
        self.next = from + MEASURED_AT_A_TIME;
        for pair in segments[from..].windows(2).take(MEASURED_AT_A_TIME) {
            let (segment, end) = (&pair[0], pair[1].base);
            if segment.written() < end || missed.iter().any(|one| Arc::ptr_eq(one, segment)) {
                continue;
            }
            let length = log.disk().open(segment.path()).and_then(|file| file.len());
            if !length.is_ok_and(|length| length < end - segment.base) {
                self.verified.retain(|base| *base != segment.base);
            } else if !self.verified.contains(&segment.base) {
                self.verified.push(segment.base);
                if Scrub::finds_damage(log, segment.base)? {
                    log.note_removal();
                    return Ok(Some(segment.name()));
                }
            }
        }
        Ok(None)
    }
}

/// The newest entry on the disk at the last look: the epoch of the log then, and its address.
#[derive(Debug, Default)]
struct Written(Option<(u64, u64)>);

impl Written {
    /// Whether that entry is gone from the last segment: its file was emptied, or overwritten with an older copy.
    fn is_erased(&mut self, log: &CommitLog, last: &Segment) -> bool {
        let newest = {
            let state = log.state();
            let entry = state.flushed_index.and_then(|index| state.tail.get(index));
            let first = (state.flushed_physical > last.base).then_some(last.base);
            let physical = entry.map(|newest| newest.entry.physical_offset).or(first);
            physical.map(|physical| (log.cut_epoch(), physical))
        };
        let before = std::mem::replace(&mut self.0, newest);
        let mut entries = before.into_iter().chain(newest);
        entries.any(|(epoch, physical)| {
            let within = (last.base..last.written()).contains(&physical);
            let (mut header, file) = ([0; HEADER_BYTES], last.handle.if_open().filter(|_| within));
            let is_read =
                file.is_some_and(|file| file.read_at(&mut header, physical - last.base).is_ok());
            is_read && header == [0; HEADER_BYTES] && log.cut_epoch() == epoch
        })
    }
}

/// Gives a sealed segment of `bytes` bytes a file again.
fn replace(log: &CommitLog, segment: &Segment, bytes: u64) -> Result<Removal, StoreError> {
    let (disk, old) = (log.disk(), segment.handle.if_open());
    if old.is_some() && log.space().available_bytes() / 2 < bytes {
        return Ok(Removal::NoRoom);
    }
    let io = |source| StoreError::io("write segment again", segment.path(), source);
    if disk.exists(segment.path()).map_err(io)? {
        // It may be somebody's only copy of something.
        let aside = segment.path().with_extension("foreign");
        disk.rename(segment.path(), &aside).map_err(io)?;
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
        io(source)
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
        let mut look = || watch.look(&log, &[segments[2].base]).unwrap();
        assert_eq!(look().unwrap(), []);
        let found = look();
        if found.is_ok() {
            assert_eq!(look().unwrap(), [], "it is told once");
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
    fn no_intact_segment_is_given_up_for_want_of_a_checkpoint() {
        let (_, log, found) = delete(&[0]);
        assert_ne!(found.unwrap(), [Removal::GivenUp]);
        assert_eq!(log.damage().gone_until(), 0);
    }

    #[test]
    fn an_emptied_segment_is_noticed_although_it_has_grown_again() {
        let (disk, log, _) = delete(&[]);
        let mut watch = SegmentWatch::default();
        watch.look(&log, &[]).unwrap().unwrap();
        let last = log.state().segments.last().cloned().unwrap();
        disk.edit(last.path(), |bytes| bytes.fill(0));
        append_flushed(&log, 1, 1, 10);
        assert!(watch.look(&log, &[]).unwrap().is_err());
    }

    #[test]
    fn a_sealed_segment_that_is_cut_short_is_noticed() {
        let (disk, log, _) = delete(&[]);
        let segments = log.state().segments.clone();
        disk.edit(segments[4].path(), |bytes| bytes.truncate(1500));
        let mut watch = SegmentWatch::default();
        let mut look = || watch.look(&log, &[]).unwrap().unwrap();
        assert_eq!(look(), [(segments[4].name(), Removal::Damaged)]);
        assert_eq!(look(), []);
    }

    #[test]
    fn the_next_segment_needs_no_spare_file() {
        let disk = MemoryDisk::default();
        let (log, _flusher, mut preallocator, _) = open(&disk, None).unwrap();
        preallocator.run_ready();
        disk.remove(&log.dir().join("spare")).unwrap();
        append_flushed(&log, 1, 8, 1000);
        assert_eq!(log.read(0, 8, u64::MAX).unwrap().len(), 8);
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
