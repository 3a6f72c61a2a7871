//! Reads the log of a stopped broker for command-line tools: whole entries from any place on, and the damaged ranges
//! between them. Changes nothing, and keeps a broker from starting on the folder.

use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;

use crate::config::LogConfig;
use crate::disk::{Disk, ReadOnlyDisk};
use crate::error::StoreError;
use crate::identity::lock_folder;
use crate::mender::Anchor;
use crate::position::LogPosition;
use crate::record::{EntryKind, LogId};
use crate::segment::{Cursor, file_name};
use crate::survey::{Found, Survey};
use crate::survivor::LogEnd;

/// An entry, borrowed from the read buffer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EntryView<'a> {
    /// Identity of the entry.
    pub id: LogId,
    /// What the payload is.
    pub kind: EntryKind,
    /// Number of commands in the payload.
    pub count: u32,
    /// Address of the entry's header; the payload begins [`crate::HEADER_BYTES`] later.
    pub physical_offset: u64,
    pub payload: &'a [u8],
}

/// A part of the log that cannot be read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DamagedRange {
    /// Name of the file in which it begins.
    pub segment: String,
    /// Address after the last whole entry.
    pub from: u64,
    /// Address where the log continues, or up to which it had been synced if nothing follows.
    pub to: u64,
    /// Whether no entry follows.
    pub is_end: bool,
    /// What is wrong there.
    pub reason: String,
}

/// Result of [`OfflineLog::read_on`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReadOn {
    /// Only whole entries so far; more may follow.
    More,
    /// A damaged range; the next read continues behind it.
    Damaged(DamagedRange),
    /// The end of the log.
    End,
}

/// The log of a stopped broker.
#[derive(Debug)]
pub struct OfflineLog {
    survey: Survey,
    /// Nothing is left to read: the end of the log is lost, or a snapshot was about to replace the whole log.
    is_over: bool,
}

impl OfflineLog {
    /// Opens the log in `dir`, the folder of its segments, at its beginning.
    ///
    /// # Errors
    /// [`StoreError::Locked`] while a broker uses the folder. Also if there is no log, or its vote file is lost.
    pub fn open(dir: &Path) -> Result<Self, StoreError> {
        Self::open_on(Arc::new(ReadOnlyDisk), dir)
    }

    /// Opens the log on another disk than this machine's.
    pub fn open_on(disk: Arc<dyn Disk>, dir: &Path) -> Result<Self, StoreError> {
        let lock = lock_folder(disk.as_ref(), dir)?;
        let survey = Survey::begin_locked(lock, disk, LogConfig::new(dir), None)?;
        let is_over = survey.vote.marks().resetting;
        Ok(Self { survey, is_over })
    }

    /// Tells that entries up to this position were applied, so that the log counts as damaged if they are missing.
    pub fn expect(&mut self, applied: &LogPosition) {
        self.survey.checkpoint = Some(Anchor {
            physical: applied.end_physical,
            crc: applied.crc,
        });
    }

    /// Moves to the entry after `position`.
    pub fn go_to(&mut self, position: &LogPosition) {
        self.survey.cursor = position.cursor();
    }

    /// Moves to the beginning of the segment that holds the entry `index`, or else of the log.
    pub fn go_to_index(&mut self, index: u64) -> Result<(), StoreError> {
        let survey = &mut self.survey;
        for file in survey.files.iter().rev() {
            let first = survey.files.header_at(&file, file.base)?;
            if let Some(first) = first.filter(|first| first.id.index <= index) {
                survey.cursor = Cursor {
                    physical: file.base,
                    crc: first.previous_crc,
                    next_index: Some(first.id.index),
                    last: None,
                };
                break;
            }
        }
        Ok(())
    }

    /// Verifies about the next `bytes` bytes, and calls `visit` with each entry until it breaks.
    pub fn read_on(
        &mut self,
        bytes: u64,
        mut visit: impl FnMut(EntryView<'_>) -> ControlFlow<()>,
    ) -> Result<ReadOn, StoreError> {
        if self.is_over {
            return Ok(ReadOn::End);
        }
        let found = self.survey.read_on(bytes, |header, payload| {
            visit(EntryView {
                id: header.id,
                kind: header.kind,
                count: header.count,
                physical_offset: header.physical_offset,
                payload,
            })
        })?;
        let (from, to, reason) = match found {
            None => return Ok(ReadOn::More),
            Some(Found::End) => return Ok(ReadOn::End),
            Some(Found::Damage(damage)) => {
                let (from, to) = (damage.from_physical(), damage.to_physical());
                if let Some(next) = damage.anchors.first() {
                    self.survey.cursor = Cursor {
                        physical: next.physical,
                        crc: next.crc,
                        next_index: None,
                        last: None,
                    };
                }
                (from, to, damage.reason)
            }
            Some(Found::LostEnd {
                physical,
                synced_physical,
                reason,
            }) => {
                self.is_over = true;
                (physical, synced_physical.max(physical), reason)
            }
        };
        Ok(ReadOn::Damaged(DamagedRange {
            segment: file_name(self.base_of(from)),
            from,
            to,
            is_end: self.is_over,
            reason,
        }))
    }

    /// Base of the file that holds an address, or should hold it.
    fn base_of(&self, physical: u64) -> u64 {
        let file = self.survey.files.holding(physical);
        file.map_or(physical, |file| file.base)
    }

    /// Address up to which the log was read.
    #[must_use]
    pub fn physical(&self) -> u64 {
        self.survey.cursor.physical
    }

    /// Address where the last file ends; the file may end in zeros.
    #[must_use]
    pub fn files_end(&self) -> u64 {
        let end = self.survey.files.end();
        end.unwrap_or(self.survey.cursor.physical)
    }

    /// Number of segment files.
    #[must_use]
    pub fn segments(&self) -> usize {
        self.survey.files.count()
    }

    /// The last entry that was removed by retention or replaced by a snapshot.
    #[must_use]
    pub fn purged(&self) -> Option<LogId> {
        self.survey.vote.marks().purged
    }

    /// Whether a snapshot was about to replace the log. The next start of the broker completes that.
    #[must_use]
    pub fn is_being_replaced(&self) -> bool {
        self.survey.vote.marks().resetting
    }

    /// The end of the log, once it was read up to there.
    #[must_use]
    pub fn end(&self) -> LogEnd {
        self.survey.end()
    }
}

#[cfg(test)]
#[path = "offline_tests.rs"]
mod tests;
