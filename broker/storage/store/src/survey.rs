//! Finds the damage in a log that does not open, so that it can be repaired. Reads what a start reads: everything from
//! the newest checkpoint on. Older entries are already applied and do not keep the log from opening. They are left to
//! the scrub, all the more as peers may have purged them.
//!
//! An unfinished write at the end is not damage: [`crate::CommitLog::open`] cuts it. An end that was synced, but behind
//! which nothing intact is left, cannot be repaired. It may still be cut if the node does not vote until its log is
//! complete again: first that is durably recorded (S5), then the watermark is lowered, then files are removed, newest
//! first. Damage before a checkpoint is never a lost end. If peers have purged that range, the log begins at a
//! checkpoint behind it.

use std::ops::ControlFlow;
use std::sync::Arc;

use crate::behind::{anchors_after, scan_past_end};
use crate::config::LogConfig;
use crate::disk::{Disk, DiskLock};
use crate::error::StoreError;
use crate::identity::lock_folder;
use crate::mender::{ANCHORS_MAX, Anchor, Damage, Layout, Mender};
use crate::position::LogPosition;
use crate::record::{HEADER_BYTES, Header};
use crate::segment::{Cursor, SCAN_BYTES, ScanStop, scan_until};
use crate::segment_files::{SegmentFile, SegmentFiles};
use crate::vote::{Hints, Marks, VoteFile};

/// Result of reading on in a survey.
#[derive(Debug)]
pub enum Found {
    /// The end of the log.
    End,
    /// A range that can be repaired from peers.
    Damage(Damage),
    /// The end of the log is lost although it was synced, and nothing intact is left behind it.
    LostEnd {
        /// Address after the last whole entry.
        physical: u64,
        /// Address up to which entries are known to have existed.
        synced_physical: u64,
        /// What is wrong there.
        reason: String,
    },
}

/// Reads a log from its newest checkpoint on. Holds the lock of the folder.
#[derive(Debug)]
pub struct Survey {
    pub(crate) config: LogConfig,
    pub(crate) vote: VoteFile,
    pub(crate) files: SegmentFiles,
    pub(crate) cursor: Cursor,
    /// Position of the newest checkpoint: entries up to there were applied on this node.
    pub(crate) checkpoint: Option<Anchor>,
    /// Where the end was found to be lost; reset by the next read.
    lost_physical: Option<u64>,
    lock: Box<dyn DiskLock>,
}

impl Survey {
    /// Starts a survey; `start` is the same as for [`crate::CommitLog::open`].
    pub fn begin(
        disk: Arc<dyn Disk>,
        config: LogConfig,
        start: Option<&LogPosition>,
    ) -> Result<Self, StoreError> {
        let lock = lock_folder(disk.as_ref(), &config.dir)?;
        Self::begin_locked(lock, disk, config, start)
    }

    /// Like [`Survey::begin`], for a caller that already holds the lock of the log's folder.
    pub fn begin_locked(
        lock: Box<dyn DiskLock>,
        disk: Arc<dyn Disk>,
        config: LogConfig,
        start: Option<&LogPosition>,
    ) -> Result<Self, StoreError> {
        let vote = VoteFile::open(disk.as_ref(), &config.dir, false)?;
        let begin_physical = vote.marks().start_physical;
        let mut survey = Self {
            files: SegmentFiles::list(disk, &config.dir, begin_physical)?,
            cursor: beginning(&vote),
            config,
            vote,
            checkpoint: start.map(|start| Anchor {
                physical: start.end_physical,
                crc: start.crc,
            }),
            lost_physical: None,
            lock,
        };
        let end_physical = survey.files.end().unwrap_or(0);
        // A log that ends before its checkpoint is damaged at its end.
        if let Some(start) = start
            && (begin_physical..=end_physical).contains(&start.end_physical)
        {
            survey.cursor = start.cursor();
        }
        Ok(survey)
    }

    /// Reads the log from its beginning instead. For a log that does not open because an older part is damaged: a
    /// segment is missing, or its first entry is damaged.
    #[must_use]
    pub fn of_all(mut self) -> Self {
        self.cursor = beginning(&self.vote);
        self
    }

    /// Ends the survey and returns the lock of the folder, for [`crate::CommitLog::open_locked`].
    pub fn into_lock(self) -> Box<dyn DiskLock> {
        self.lock
    }

    fn list_again(&mut self) -> Result<(), StoreError> {
        self.files.list_again(self.vote.marks().start_physical)
    }

    /// Reads on to the next damage or the end of the log.
    pub fn next_damage(&mut self) -> Result<Found, StoreError> {
        loop {
            if let Some(found) = self.read_on(u64::MAX, |_, _| ControlFlow::Continue(()))? {
                return Ok(found);
            }
        }
    }

    /// Verifies about the next `bytes` bytes and calls `visit` with each whole entry until it breaks. Returns `None` if
    /// more may follow.
    pub(crate) fn read_on(
        &mut self,
        bytes: u64,
        mut visit: impl FnMut(&Header, &[u8]) -> ControlFlow<()>,
    ) -> Result<Option<Found>, StoreError> {
        let physical = self.cursor.physical;
        self.lost_physical = None;
        let Some(file) = self.files.holding(physical) else {
            if self.files.count() == 0 && physical >= self.known_physical() {
                return Ok(Some(Found::End));
            }
            return self.damaged("the first segment is missing").map(Some);
        };
        let end = file.entries_end();
        let until = end.min(physical.saturating_add(bytes));
        let mut stop = ScanStop::End;
        if physical < end {
            let segment = self.files.segment(file.base);
            let mut reader = segment.reader(self.files.disk(), end, SCAN_BYTES)?;
            while stop == ScanStop::End && self.cursor.physical < until {
                let (mut entry, one) = (None, self.cursor.physical + 1);
                stop = scan_until(&mut reader, &mut self.cursor, end, one, |header| {
                    entry = Some(*header);
                })?;
                let Some(header) = entry else { break };
                let payload_bytes = header.total_bytes as usize - HEADER_BYTES;
                // It was read just now, so it is in the buffer.
                let payload =
                    reader.get(self.cursor.physical - payload_bytes as u64, payload_bytes)?;
                if visit(&header, payload).is_break() {
                    return Ok(None);
                }
            }
        }
        let reason = match stop {
            ScanStop::End if self.cursor.physical < end => return Ok(None),
            ScanStop::End if file.next == Some(self.cursor.physical) => return Ok(None),
            ScanStop::End => "the file is cut short",
            ScanStop::Zeros => "entries are missing",
            ScanStop::Damaged(reason) | ScanStop::Stale(reason) => reason,
        };
        if file.next.is_none()
            && let Some(is_readable) = self.may_end_in(&file)?
        {
            return Ok(Some(match is_readable {
                true => Found::End,
                false => self.lost_end("what follows cannot be read"),
            }));
        }
        self.damaged(reason).map(Some)
    }

    /// Whether the log ends at the cursor, if need be with bytes behind it that were never synced. `None` if it cannot
    /// end there, else whether everything behind the cursor could be read.
    fn may_end_in(&self, file: &SegmentFile) -> Result<Option<bool>, StoreError> {
        let physical = self.cursor.physical;
        if physical < self.known_physical() {
            return Ok(None);
        }
        let unsynced_bytes_max = self.vote.hints().unsynced_bytes_max;
        let segment = self.files.segment(file.base);
        let mut reader = segment.reader(self.files.disk(), file.end, SCAN_BYTES)?;
        let behind = scan_past_end(&mut reader, physical, file.end)?;
        let unsynced = if unsynced_bytes_max == 0 {
            self.config.unsynced_bytes_max()
        } else {
            unsynced_bytes_max
        };
        let far = physical.saturating_add(unsynced);
        let ends = behind.last_header.is_none_or(|valid| valid < far);
        Ok(ends.then_some(!behind.is_unreadable))
    }

    /// Address up to which entries are known to have existed.
    fn known_physical(&self) -> u64 {
        let checkpoint = self.checkpoint.map_or(0, |anchor| anchor.physical);
        self.vote.hints().synced_physical.max(checkpoint)
    }

    fn damaged(&mut self, reason: &str) -> Result<Found, StoreError> {
        let anchors = self.anchors()?;
        if anchors.is_empty() {
            return Ok(self.lost_end(reason));
        }
        let files = self.files.iter();
        Ok(Found::Damage(Damage {
            from: self.cursor.clone(),
            anchors,
            reason: reason.to_owned(),
            layout: Layout {
                dir: self.config.dir.clone(),
                segment_bytes: self.config.segment_bytes.max(4096),
                files: files.map(|file| (file.base, file.entries_end())).collect(),
            },
        }))
    }

    fn lost_end(&mut self, reason: &str) -> Found {
        let physical = self.cursor.physical;
        self.lost_physical = Some(physical);
        Found::LostEnd {
            physical,
            synced_physical: self.vote.hints().synced_physical,
            reason: reason.to_owned(),
        }
    }

    /// Places behind the cursor where the log continues.
    fn anchors(&self) -> Result<Vec<Anchor>, StoreError> {
        let physical = self.cursor.physical;
        let mut anchors = Vec::new();
        for file in self.files.iter() {
            let end = file.entries_end();
            if end <= physical {
                continue;
            }
            let (segment, disk) = (self.files.segment(file.base), self.files.disk());
            let left = ANCHORS_MAX.saturating_sub(anchors.len());
            anchors.extend(anchors_after(&segment, disk, &self.cursor, end, left)?);
        }
        anchors.extend(self.checkpoint.filter(|anchor| anchor.physical > physical));
        anchors.sort_by_key(|anchor| anchor.physical);
        Ok(anchors)
    }

    /// Writes a repaired range and discards `mender`; durable on return. The next read verifies it again.
    pub fn mend(&mut self, mender: Mender) -> Result<(), StoreError> {
        mender.write().and(mender.discard())?;
        self.list_again()
    }

    /// Makes the log begin at `position`, behind the damage that was found. There must be an intact checkpoint at that
    /// position, so that nothing before it is needed. Entries after it stay if they follow it. Durable on return. Has
    /// no effect on a log that already begins there or later. Older files are removed when the log is opened.
    pub fn begin_at(&mut self, position: &LogPosition) -> Result<(), StoreError> {
        let marks = self.vote.marks();
        let is_forward = position.end_physical > marks.start_physical
            && marks
                .purged
                .is_none_or(|purged| purged.index < position.id.index);
        if is_forward {
            if self.has_diverged(position)? {
                // These entries conflict with a committed one, so they can never be committed.
                let hints = self.vote.hints();
                let synced_physical = hints.synced_physical.min(position.end_physical);
                self.vote.save_hints(Hints {
                    synced_physical,
                    ..hints
                })?;
                self.files.remove_from(position.end_physical)?;
            }
            self.vote.save_marks(Marks {
                purged: Some(position.id),
                start_physical: position.end_physical,
                start_crc: position.crc,
                ..marks
            })?;
        }
        if position.end_physical > self.cursor.physical {
            self.cursor = position.cursor();
        }
        self.list_again()
    }

    /// Whether the entries stored behind a committed position follow a different entry.
    fn has_diverged(&self, position: &LogPosition) -> Result<bool, StoreError> {
        let base = position.end_physical;
        let Some(file) = self.files.iter().find(|file| file.base == base) else {
            return Ok(false);
        };
        let header = self.files.header_at(&file, base)?;
        Ok(header.is_some_and(|header| header.previous_crc != position.crc))
    }

    /// Gives up a lost end, see [`Found::LostEnd`]; [`crate::CommitLog::open`] then cuts it. Nothing else is ever given
    /// up, because what follows damage may have been acknowledged.
    pub fn discard_lost_end(&mut self) -> Result<(), StoreError> {
        let physical = self.cursor.physical;
        if self.lost_physical.take() != Some(physical) {
            let what = format!("physical offset {physical} is not found to be a lost end");
            return Err(StoreError::Failed(what));
        }
        self.vote.set_guarded(true)?;
        let hints = self.vote.hints();
        self.vote.save_hints(Hints {
            synced_physical: hints.synced_physical.min(physical),
            ..hints
        })?;
        // The file that holds the end keeps what is before it.
        self.files.remove_from(physical + 1)?;
        self.files.cut_at(physical)?;
        self.list_again()
    }
}

/// Where the log begins.
fn beginning(vote: &VoteFile) -> Cursor {
    let marks = vote.marks();
    Cursor {
        physical: marks.start_physical,
        crc: marks.start_crc,
        // The log may begin before the purged entry, by up to a segment.
        next_index: marks.purged.is_none().then_some(0),
        last: None,
    }
}
