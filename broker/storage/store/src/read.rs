//! Reading: entries by index, bytes by address, ids and positions. From the tail if possible, else from the segment
//! files, which are read without holding the state lock.

use bytes::Bytes;

use crate::commit_log::CommitLog;
use crate::error::StoreError;
use crate::log_state::{DiskRange, out_of_range};
use crate::position::LogPosition;
use crate::record::{HEADER_BYTES, Header, LogId, PAYLOAD_BYTES_MAX, StoredEntry};
use crate::segment::{READ_SLACK_BYTES, Segment};
use crate::sparse::Point;

/// Largest single read of a segment for several entries.
const READ_BYTES_MAX: u64 = 8 * 1024 * 1024;

impl CommitLog {
    /// Reads the entries `from_index..to_index`, as far as the log has them, up to `bytes_max` bytes of headers and
    /// payloads, but at least one. Includes uncommitted entries.
    pub fn read(
        &self,
        from_index: u64,
        to_index: u64,
        bytes_max: u64,
    ) -> Result<Vec<StoredEntry>, StoreError> {
        let read = self.read_with_crcs(from_index, to_index, bytes_max)?;
        Ok(read.into_iter().map(|(entry, _)| entry).collect())
    }

    /// Like [`CommitLog::read`], with the CRC-32C that is stored for each payload.
    pub fn read_with_crcs(
        &self,
        from_index: u64,
        to_index: u64,
        bytes_max: u64,
    ) -> Result<Vec<(StoredEntry, u32)>, StoreError> {
        Reader::unless_cut(self, |reader| {
            reader.entries(from_index, to_index, bytes_max)
        })
    }

    /// Reads the bytes `physical_offset..physical_offset + len` of the log. They are not copied if they lie in one
    /// payload that is still in memory.
    pub fn read_bytes(&self, physical_offset: u64, len: usize) -> Result<Bytes, StoreError> {
        Reader::unless_cut(self, |reader| reader.bytes(physical_offset, len))
    }

    /// Whether the entries from `index` on are in memory, so that reading them needs no disk.
    pub fn is_in_tail(&self, index: u64) -> bool {
        self.state().is_in_tail(index)
    }

    /// Whether the bytes `physical_offset..physical_offset + len` are in memory now, in the tail or in cached blocks,
    /// so that reading them usually needs no disk.
    pub fn is_in_memory(&self, physical_offset: u64, len: usize) -> bool {
        let epoch = self.cut_epoch();
        let end = physical_offset.saturating_add(len as u64);
        let end = end.min(self.state().tail_start());
        physical_offset >= end || self.blocks.cover(epoch, physical_offset, end)
    }

    /// Id of a stored entry or of the last purged one; `None` for any other index.
    pub fn entry_id(&self, index: u64) -> Option<LogId> {
        self.state().id_of(index)
    }

    /// First entry of every term among the entries that are not purged, ascending.
    pub fn term_starts(&self) -> Vec<LogId> {
        let state = self.state();
        state.term_starts_until(state.end.id.map_or(0, |last| last.index))
    }

    /// The point after the entry `index`, which must be stored or the last purged one.
    pub fn position_at(&self, index: u64) -> Result<LogPosition, StoreError> {
        Reader::unless_cut(self, |reader| reader.position(index))
    }

    /// Estimates where the entry `index` ends without reading the disk: exactly for the newest entries, up to 64 KiB
    /// too early for others, and up to a segment too early in segments that were not read lately. `None` if the entry
    /// is not stored here.
    pub fn end_near(&self, index: u64) -> Option<u64> {
        self.state().end_near(index)
    }
}

/// One read of the log.
#[derive(Clone, Copy)]
pub(crate) struct Reader<'a> {
    pub(crate) log: &'a CommitLog,
    /// The [`CommitLog::cut_epoch`] when the read began.
    pub(crate) epoch: u64,
}

impl<'a> Reader<'a> {
    /// Runs `read`, again if a truncation cut the files in the meantime.
    fn unless_cut<T>(
        log: &'a CommitLog,
        read: impl Fn(Self) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        loop {
            let epoch = log.cut_epoch();
            let result = read(Self { log, epoch });
            if log.cut_epoch() == epoch {
                return result.inspect_err(|error| log.damage().note_error(error));
            }
        }
    }

    fn entries(
        &self,
        from_index: u64,
        to_index: u64,
        bytes_max: u64,
    ) -> Result<Vec<(StoredEntry, u32)>, StoreError> {
        let mut entries = Vec::new();
        let mut budget = bytes_max;
        let mut resume = None;
        let mut next = from_index;
        loop {
            let range = {
                let state = self.log.state();
                let first = state.first_index();
                let end = state.next_index();
                if from_index >= to_index {
                    return Ok(entries);
                }
                if from_index < first || from_index > end {
                    return Err(out_of_range("index", from_index, first, end));
                }
                let to_index = to_index.min(end);
                let used_up = !entries.is_empty() && budget < HEADER_BYTES as u64;
                if next >= to_index || used_up {
                    return Ok(entries);
                }
                if state.tail.first_index().is_some_and(|first| first <= next) {
                    let wanted = (to_index - next).min(usize::MAX as u64) as usize;
                    for tail in state.tail.iter_from(next).take(wanted) {
                        if !take(&mut budget, &tail.entry, entries.is_empty()) {
                            break;
                        }
                        entries.push((tail.entry.clone(), tail.payload_crc()));
                    }
                    return Ok(entries);
                }
                state.disk_range(next, to_index)?
            };
            let full = self.read_segment(&range, next, &mut resume, &mut budget, &mut entries);
            self.log.note_used(&range.segment);
            let full = full?;
            next = from_index + entries.len() as u64;
            if full {
                return Ok(entries);
            }
        }
    }

    /// Reads entries with one large read of a segment. Returns whether `budget` is used up. `resume` carries the
    /// position of the next entry from call to call.
    fn read_segment(
        &self,
        range: &DiskRange,
        from_index: u64,
        resume: &mut Option<Point>,
        budget: &mut u64,
        entries: &mut Vec<(StoredEntry, u32)>,
    ) -> Result<bool, StoreError> {
        let segment = &range.segment;
        let disk = self.log.disk();
        let (mut at, slack) = match resume.take().filter(|point| point.index == from_index) {
            Some(point) => (point, HEADER_BYTES as u64),
            None => (
                segment.point_before(disk, from_index, range.end)?,
                READ_SLACK_BYTES,
            ),
        };
        // No need to read beyond the first sparse point after the last wanted entry.
        let until = segment
            .sparse()
            .at_or_after(range.to_index)
            .map_or(range.end, |p| p.physical);
        let wanted = (*budget).min(READ_BYTES_MAX).saturating_add(slack);
        let mut len = until.min(range.end).saturating_sub(at.physical).min(wanted);
        let start = entries.len();
        loop {
            let mut buffer = vec![0; len as usize];
            segment.read_exact(disk, &mut buffer, at.physical)?;
            let buffer = Bytes::from(buffer);
            let buffer_at = at.physical;
            while at.index < range.to_index {
                let rest = &buffer[(at.physical - buffer_at) as usize..];
                if rest.len() < HEADER_BYTES {
                    break;
                }
                let header = header_in(segment, rest, at)?;
                let next = Point::behind(&header);
                if at.index >= from_index {
                    if !entries.is_empty() && u64::from(header.total_bytes) > *budget {
                        return Ok(true);
                    }
                    if rest.len() < header.total_bytes as usize {
                        break;
                    }
                    let entry = slice_entry(segment, &buffer, buffer_at, &header)?;
                    if !take(budget, &entry, entries.is_empty()) {
                        return Ok(true);
                    }
                    entries.push((entry, header.payload_crc));
                }
                at = next;
                if at.physical - buffer_at > buffer.len() as u64 {
                    break;
                }
            }
            if entries.len() > start || at.index >= range.to_index {
                *resume = Some(at);
                return Ok(false);
            }
            // The wanted entry is longer than the buffer: read just that one.
            let mut reader = segment.reader(disk, range.end, HEADER_BYTES)?;
            len = u64::from(reader.header(at)?.0.total_bytes);
        }
    }

    fn bytes(&self, physical_offset: u64, len: usize) -> Result<Bytes, StoreError> {
        let limit = HEADER_BYTES + PAYLOAD_BYTES_MAX;
        if len > limit {
            let (size, max) = (len as u64, limit as u64);
            return Err(StoreError::TooLarge {
                what: "read",
                size,
                max,
            });
        }
        let end = physical_offset.saturating_add(len as u64);
        let (pieces, in_tail) = {
            let state = self.log.state();
            let (min, max) = (state.start_physical, state.end.physical);
            if physical_offset < min || end > max {
                return Err(out_of_range("physical offset", physical_offset, min, max));
            }
            let tail_start = state.tail_start();
            if physical_offset >= tail_start {
                let found = state.tail.bytes(physical_offset, len);
                return Ok(found.unwrap_or_default());
            }
            // The part in memory is taken under the same lock, so that it joins the part on disk.
            let in_tail = (end > tail_start)
                .then(|| state.tail.bytes(tail_start, (end - tail_start) as usize))
                .flatten();
            (
                state.segments_of(physical_offset, end.min(tail_start), tail_start),
                in_tail,
            )
        };
        let mut parts = Vec::with_capacity(2);
        let mut position = physical_offset;
        for piece in &pieces {
            while position < piece.to {
                let part = self.verified_part(piece, position)?;
                position += part.len() as u64;
                parts.push(part);
            }
        }
        parts.extend(in_tail);
        Ok(match parts.len() {
            1 => parts.remove(0),
            _ => parts.concat().into(),
        })
    }

    fn position(&self, index: u64) -> Result<LogPosition, StoreError> {
        let (id, term_starts, range) = {
            let state = self.log.state();
            let Some(id) = state.id_of(index) else {
                let (first, next) = (state.first_index(), state.next_index());
                return Err(out_of_range("index", index, first, next));
            };
            let term_starts = state.term_starts_until(index);
            let known = if state.end.id == Some(id) {
                Some((state.end.physical, state.end.crc))
            } else if let Some(tail) = state.tail.get(index) {
                Some((tail.entry.end_physical(), tail.header_crc))
            } else if state
                .segments
                .first()
                .is_none_or(|first| index < first.first_index)
            {
                Some((state.start_physical, state.start_crc))
            } else {
                None
            };
            if let Some((end_physical, crc)) = known {
                return Ok(LogPosition {
                    id,
                    end_physical,
                    crc,
                    term_starts,
                });
            }
            (id, term_starts, state.disk_range(index, index + 1)?)
        };
        let (disk, segment) = (self.log.disk(), &range.segment);
        let found = if index == segment.first_index {
            // Finding any other entry may take a read of the whole segment.
            let physical = segment.base;
            let reader = segment.reader(disk, range.end, HEADER_BYTES);
            reader.and_then(|mut reader| reader.header(Point { index, physical }))
        } else {
            segment.header_of(disk, index, range.end)
        };
        self.log.note_used(segment);
        let (header, crc) = found?;
        Ok(LogPosition {
            id,
            end_physical: header.end_physical(),
            crc,
            term_starts,
        })
    }
}

/// Decodes the header of the entry that must be at this point.
fn header_in(segment: &Segment, bytes: &[u8], at: Point) -> Result<Header, StoreError> {
    match Header::decode(bytes) {
        Ok((header, _)) if header.physical_offset == at.physical && header.id.index == at.index => {
            Ok(header)
        }
        _ => Err(segment.corrupt(at.physical, format!("entry {} is missing", at.index))),
    }
}

fn slice_entry(
    segment: &Segment,
    buffer: &Bytes,
    buffer_at: u64,
    header: &Header,
) -> Result<StoredEntry, StoreError> {
    let from = (header.physical_offset - buffer_at) as usize;
    let payload = buffer.slice(from + HEADER_BYTES..from + header.total_bytes as usize);
    if crc32c::crc32c(&payload) != header.payload_crc {
        return Err(segment.corrupt(header.physical_offset, "the payload's CRC does not match"));
    }
    Ok(StoredEntry {
        id: header.id,
        kind: header.kind,
        count: header.count,
        payload,
        physical_offset: header.physical_offset,
    })
}

/// Charges an entry to the budget; the first entry always fits.
fn take(budget: &mut u64, entry: &StoredEntry, is_first: bool) -> bool {
    let bytes = entry.end_physical() - entry.physical_offset;
    if bytes > *budget && !is_first {
        return false;
    }
    *budget = budget.saturating_sub(bytes);
    true
}
