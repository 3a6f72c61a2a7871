//! What the log holds and where, as readers see it: segments, the tail in memory, terms, and the end of the log.

use std::ops::Range;
use std::sync::Arc;

use crate::config::LogConfig;
use crate::error::StoreError;
use crate::flush_queue::PendingEntry;
use crate::mender::Anchor;
use crate::record::{EntryKind, HEADER_BYTES, Header, LogId, NewEntry, StoredEntry, u32_at};
use crate::segment::{Segment, begins_segment};
use crate::tail::{Tail, TailEntry};

/// The log as readers see it.
#[derive(Debug)]
pub(crate) struct LogState {
    /// Ascending and contiguous; the last one receives the appends.
    pub(crate) segments: Vec<Arc<Segment>>,
    pub(crate) tail: Tail,
    pub(crate) end: End,
    pub(crate) purged: Option<LogId>,
    /// Address of the oldest stored byte, and the CRC of the header before it.
    pub(crate) start_physical: u64,
    pub(crate) start_crc: u32,
    /// First entry of each term; may begin before the purged id.
    pub(crate) term_starts: Vec<LogId>,
    pub(crate) flushed_physical: u64,
    pub(crate) flushed_index: Option<u64>,
    pub(crate) committed: Option<LogId>,
    /// Counts appended entries, see [`crate::tail::TailEntry::sequence`].
    pub(crate) sequence: u64,
    pub(crate) written_sequence: u64,
    pub(crate) failed: Option<String>,
}

/// Where the next entry goes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct End {
    /// Last entry; the purged one when nothing is stored after it.
    pub(crate) id: Option<LogId>,
    pub(crate) physical: u64,
    pub(crate) crc: u32,
}

/// Entries on disk to read next.
pub(crate) struct DiskRange {
    pub(crate) segment: Arc<Segment>,
    /// One past the last index that is read from this segment.
    pub(crate) to_index: u64,
    /// Address where these entries end.
    pub(crate) end: u64,
}

/// Part of an address range that lies in one segment.
pub(crate) struct Piece {
    pub(crate) segment: Arc<Segment>,
    /// Address where the part ends.
    pub(crate) to: u64,
    /// Address where the segment's entries end, apart from those in the tail.
    pub(crate) entries_end: u64,
}

/// Whether an entry begins a new segment after the one with the addresses `active`.
fn ends_segment(config: &LogConfig, active: Range<u64>, kind: EntryKind, total_bytes: u32) -> bool {
    // A segment that was begun with a larger size may fill the volume before the next regular one begins. Only an
    // entry with commands gets the checkpoint that retention needs.
    let ends_early = kind == EntryKind::Normal && config.is_oversized(active.end - active.start);
    ends_early
        || !active.is_empty()
            && begins_segment(active.end, total_bytes.into(), config.segment_bytes)
}

impl LogState {
    /// Index of the first entry that is not purged.
    pub(crate) fn first_index(&self) -> u64 {
        self.purged.map_or(0, |purged| purged.index + 1)
    }

    /// Index the next entry must have.
    pub(crate) fn next_index(&self) -> u64 {
        self.end.id.map_or(0, |last| last.index + 1)
    }

    /// Addresses where segments begin, ascending.
    pub(crate) fn segment_bases(&self) -> Vec<u64> {
        self.segments.iter().map(|segment| segment.base).collect()
    }

    /// Whether a segment begins at this address.
    pub(crate) fn is_segment_base(&self, physical: u64) -> bool {
        self.segments
            .binary_search_by_key(&physical, |segment| segment.base)
            .is_ok()
    }

    /// Address where the newest `count` segments begin.
    pub(crate) fn newest_segments(&self, count: usize) -> u64 {
        let first = self.segments.len().checked_sub(count);
        first.map_or(0, |at| self.segments[at].base)
    }

    /// Address from which everything is in memory.
    pub(crate) fn tail_start(&self) -> u64 {
        self.tail.start_physical().unwrap_or(self.end.physical)
    }

    /// Whether the entries from `index` on are in memory.
    pub(crate) fn is_in_tail(&self, index: u64) -> bool {
        match self.tail.first_index() {
            Some(first) => first <= index,
            // Nothing to read.
            None => index >= self.next_index(),
        }
    }

    /// Fails unless these entries continue the log.
    pub(crate) fn check_continuous(&self, entries: &[NewEntry]) -> Result<(), StoreError> {
        let mut last = self.end.id;
        for entry in entries {
            let expected = last.map_or(0, |last| last.index + 1);
            let falls = last.is_some_and(|last| entry.id.term < last.term);
            if entry.id.index != expected || falls {
                return Err(StoreError::NotContinuous {
                    expected,
                    found: entry.id.to_string(),
                });
            }
            last = Some(entry.id);
        }
        Ok(())
    }

    /// Adds an entry: assigns its address and segment, and puts it into the tail.
    pub(crate) fn push(
        &mut self,
        config: &LogConfig,
        entry: NewEntry,
        payload_crc: u32,
    ) -> PendingEntry {
        let NewEntry {
            id,
            kind,
            count,
            payload,
        } = entry;
        let total_bytes = (HEADER_BYTES + payload.len()) as u32;
        let physical = self.end.physical;
        let segment = match self.segments.last() {
            Some(active) if !ends_segment(config, active.base..physical, kind, total_bytes) => {
                active.clone()
            }
            _ => {
                let segment = Segment::new(&config.dir, physical, id.index, self.end.crc);
                self.segments.push(Arc::new(segment));
                self.segments[self.segments.len() - 1].clone()
            }
        };
        let previous_crc = self.end.crc;
        let (header, crc) = Header {
            total_bytes,
            id,
            physical_offset: physical,
            count,
            kind,
            payload_crc,
            previous_crc,
        }
        .encode();
        segment.sparse().note(id.index, physical);
        if self
            .term_starts
            .last()
            .is_none_or(|start| !start.same_leader(&id))
        {
            self.term_starts.push(id);
        }
        self.sequence += 1;
        self.end = End {
            id: Some(id),
            physical: physical + u64::from(total_bytes),
            crc,
        };
        let stored = StoredEntry {
            id,
            kind,
            count,
            payload: payload.clone(),
            physical_offset: physical,
        };
        let sequence = self.sequence;
        self.tail.push(TailEntry {
            header,
            header_crc: crc,
            entry: stored,
            sequence,
        });
        PendingEntry {
            segment,
            header,
            payload,
            physical,
            index: id.index,
            sequence,
        }
    }

    /// Removes everything after `keep`. Returns the segments that held nothing else.
    pub(crate) fn cut_to(&mut self, keep: End) -> Vec<Arc<Segment>> {
        let kept = self
            .segments
            .partition_point(|segment| segment.base < keep.physical);
        let dropped = self.segments.split_off(kept);
        self.tail.cut_from(keep.physical);
        let last_index = keep.id.map(|id| id.index);
        self.term_starts
            .retain(|start| Some(start.index) <= last_index);
        self.committed = self.committed.filter(|id| Some(id.index) <= last_index);
        self.end = keep;
        self.flushed_physical = keep.physical;
        self.flushed_index = last_index;
        dropped
    }

    /// Where the log will begin once it is purged up to `id`, and the CRC of the header before: at the segment that
    /// holds the next entry.
    pub(crate) fn start_after(&self, id: LogId) -> (u64, u32) {
        let begun = self
            .segments
            .partition_point(|segment| segment.first_index <= id.index + 1);
        match self.segments.get(begun.saturating_sub(1)) {
            Some(segment) => (segment.base, segment.previous_crc),
            None => (self.start_physical, self.start_crc),
        }
    }

    /// Removes the entries up to `id`. The log then begins at `start`, as [`Self::start_after`] returned it. Returns
    /// the segments before that.
    pub(crate) fn purge(&mut self, id: LogId, start: (u64, u32)) -> Vec<Arc<Segment>> {
        self.purged = Some(id);
        (self.start_physical, self.start_crc) = start;
        self.tail.cut_before(self.start_physical);
        let next = id.index + 1;
        let begun = self
            .term_starts
            .partition_point(|start| start.index <= next);
        self.term_starts.drain(..begun.saturating_sub(1));
        let gone = self
            .segments
            .partition_point(|segment| segment.base < self.start_physical);
        self.segments.drain(..gone).collect()
    }

    /// Removes everything. The log continues at `start`, after `purged`. Returns the segments it had.
    pub(crate) fn reset(&mut self, purged: LogId, start: (u64, u32)) -> Vec<Arc<Segment>> {
        let (physical, crc) = start;
        let dropped = std::mem::take(&mut self.segments);
        self.tail = Tail::default();
        self.term_starts.clear();
        self.purged = Some(purged);
        self.start_physical = physical;
        self.start_crc = crc;
        self.end = End {
            id: Some(purged),
            physical,
            crc,
        };
        self.flushed_physical = physical;
        self.flushed_index = Some(purged.index);
        self.committed = Some(purged);
        dropped
    }

    /// Id of a stored entry or of the last purged one.
    pub(crate) fn id_of(&self, index: u64) -> Option<LogId> {
        if let Some(purged) = self.purged
            && index <= purged.index
        {
            return (index == purged.index).then_some(purged);
        }
        if index >= self.next_index() {
            return None;
        }
        let after = self
            .term_starts
            .partition_point(|start| start.index <= index);
        let start = self.term_starts.get(after.checked_sub(1)?)?;
        Some(LogId { index, ..*start })
    }

    /// See [`crate::CommitLog::end_near`].
    pub(crate) fn end_near(&self, index: u64) -> Option<u64> {
        let id = self.id_of(index)?;
        if self.end.id == Some(id) {
            return Some(self.end.physical);
        }
        if let Some(newest) = self.tail.get(index) {
            return Some(newest.entry.end_physical());
        }
        // The entry ends where the next one begins.
        let next = index + 1;
        let segments = &self.segments;
        let after = segments.partition_point(|segment| segment.first_index <= next);
        let Some(segment) = after.checked_sub(1).and_then(|at| segments.get(at)) else {
            // It is the last purged entry.
            return Some(self.start_physical);
        };
        let point = segment.sparse().at_or_before(next);
        Some(point.map_or(segment.base, |point| point.physical))
    }

    /// First entry of every term up to `index`, purged entries left out.
    pub(crate) fn term_starts_until(&self, index: u64) -> Vec<LogId> {
        let first = self.first_index();
        if first >= self.next_index() || index < first {
            return Vec::new();
        }
        let mut starts: Vec<LogId> = self.id_of(first).into_iter().collect();
        let inside = |start: &&LogId| start.index > first && start.index <= index;
        starts.extend(self.term_starts.iter().filter(inside));
        starts
    }

    /// Finds the segment of entries that are not in the tail.
    pub(crate) fn disk_range(
        &self,
        from_index: u64,
        to_index: u64,
    ) -> Result<DiskRange, StoreError> {
        let after = self
            .segments
            .partition_point(|segment| segment.first_index <= from_index);
        let Some(at) = after.checked_sub(1) else {
            let (first, next) = (self.first_index(), self.next_index());
            return Err(out_of_range("index", from_index, first, next));
        };
        let mut end = self.tail_start();
        let mut to_index = to_index.min(self.tail.first_index().unwrap_or(u64::MAX));
        if let Some(next) = self.segments.get(after) {
            end = end.min(next.base);
            to_index = to_index.min(next.first_index);
        }
        Ok(DiskRange {
            segment: self.segments[at].clone(),
            to_index,
            end,
        })
    }

    /// Splits an address range by segment.
    pub(crate) fn segments_of(&self, from: u64, to: u64, tail_start: u64) -> Vec<Piece> {
        let first = self
            .segments
            .partition_point(|segment| segment.base <= from)
            .saturating_sub(1);
        let mut pieces = Vec::with_capacity(1);
        for (at, segment) in self.segments.iter().enumerate().skip(first) {
            if segment.base >= to {
                break;
            }
            let next = self.segments.get(at + 1);
            let entries_end = next.map_or(tail_start, |next| next.base.min(tail_start));
            pieces.push(Piece {
                segment: segment.clone(),
                to: entries_end.min(to),
                entries_end,
            });
        }
        pieces
    }

    /// Returns the segment of an address, and the end of its part that is not in memory, as long as that part is
    /// written.
    pub(crate) fn part_on_disk(&self, physical: u64) -> Option<(Arc<Segment>, Anchor)> {
        let after = self
            .segments
            .partition_point(|segment| segment.base <= physical);
        let segment = self.segments.get(after.checked_sub(1)?)?.clone();
        let end = match self.segments.get(after) {
            Some(next) => Anchor {
                physical: next.base,
                crc: next.previous_crc,
            },
            None => match self.tail.first() {
                Some(first) => Anchor {
                    physical: first.entry.physical_offset,
                    crc: u32_at(&first.header, 52),
                },
                None => Anchor {
                    physical: self.end.physical,
                    crc: self.end.crc,
                },
            },
        };
        (segment.base < end.physical && segment.written() >= end.physical).then_some((segment, end))
    }
}

pub(crate) fn out_of_range(what: &'static str, wanted: u64, min: u64, max: u64) -> StoreError {
    StoreError::OutOfRange {
        what,
        wanted,
        min,
        max,
    }
}
