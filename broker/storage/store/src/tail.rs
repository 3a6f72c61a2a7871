//! The newest entries, in memory. Appended entries can be read here at once, and are evicted only after they were
//! written to their segment.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::record::{HEADER_BYTES, StoredEntry, u32_at};

/// Approximate memory of an entry besides its payload: header, bookkeeping, share of the buffer.
const ENTRY_OVERHEAD_BYTES: u64 = 256;

/// One entry of the tail.
#[derive(Debug, Clone)]
pub(crate) struct TailEntry {
    pub(crate) header: [u8; HEADER_BYTES],
    pub(crate) header_crc: u32,
    pub(crate) entry: StoredEntry,
    /// Number of the append. It grows by one per entry for as long as the process lives, even across truncations, so
    /// that "written" does not depend on addresses.
    pub(crate) sequence: u64,
}

impl TailEntry {
    pub(crate) fn payload_crc(&self) -> u32 {
        u32_at(&self.header, 48)
    }
}

/// Contiguous entries up to the end of the log; may be empty.
#[derive(Debug, Default)]
pub(crate) struct Tail {
    entries: VecDeque<TailEntry>,
    bytes: u64,
}

impl Tail {
    /// Adds the newest entry.
    pub(crate) fn push(&mut self, entry: TailEntry) {
        self.bytes += cost(&entry);
        self.entries.push_back(entry);
    }

    /// Evicts the oldest entries while the tail exceeds `bytes_max`, but only those that are written.
    pub(crate) fn evict(&mut self, bytes_max: u64, written_sequence: u64) {
        while self.bytes > bytes_max {
            let Some(oldest) = self.entries.front() else {
                return;
            };
            if oldest.sequence > written_sequence {
                return;
            }
            self.bytes -= cost(oldest);
            self.entries.pop_front();
        }
    }

    /// Drops entries at or after `physical` (a truncation).
    pub(crate) fn cut_from(&mut self, physical: u64) {
        while self
            .entries
            .back()
            .is_some_and(|last| last.entry.physical_offset >= physical)
        {
            if let Some(last) = self.entries.pop_back() {
                self.bytes -= cost(&last);
            }
        }
    }

    /// Drops entries before `physical` (a purge).
    pub(crate) fn cut_before(&mut self, physical: u64) {
        while self
            .entries
            .front()
            .is_some_and(|first| first.entry.physical_offset < physical)
        {
            if let Some(first) = self.entries.pop_front() {
                self.bytes -= cost(&first);
            }
        }
    }

    /// Address of the oldest entry in memory.
    pub(crate) fn start_physical(&self) -> Option<u64> {
        self.entries
            .front()
            .map(|first| first.entry.physical_offset)
    }

    /// Index of the oldest entry in memory.
    pub(crate) fn first_index(&self) -> Option<u64> {
        self.entries.front().map(|first| first.entry.id.index)
    }

    /// The oldest entry in memory.
    pub(crate) fn first(&self) -> Option<&TailEntry> {
        self.entries.front()
    }

    /// The entry with this index.
    pub(crate) fn get(&self, index: u64) -> Option<&TailEntry> {
        let at = index.checked_sub(self.first_index()?)?;
        self.entries.get(usize::try_from(at).ok()?)
    }

    /// Entries from `from_index` on; none if that entry is not in memory.
    pub(crate) fn iter_from(&self, from_index: u64) -> impl Iterator<Item = &TailEntry> {
        let at = self
            .first_index()
            .and_then(|first| from_index.checked_sub(first))
            .and_then(|at| usize::try_from(at).ok())
            .unwrap_or(usize::MAX);
        self.entries.range(at.min(self.entries.len())..)
    }

    /// Position of the last entry that begins at or before this address.
    fn position_of(&self, physical: u64) -> Option<usize> {
        let after = self
            .entries
            .partition_point(|tail| tail.entry.physical_offset <= physical);
        after.checked_sub(1)
    }

    /// Returns up to `len` bytes from `physical` on, as far as their payload goes, without copying. `None` if they do
    /// not begin in a payload of this tail.
    pub(crate) fn part(&self, physical: u64, len: usize) -> Option<Bytes> {
        let entry = &self.entries[self.position_of(physical)?].entry;
        let from = physical.checked_sub(entry.payload_physical())?;
        let from = usize::try_from(from).ok()?;
        let to = from.saturating_add(len).min(entry.payload.len());
        (from < to).then(|| entry.payload.slice(from..to))
    }

    /// Returns the bytes `physical..physical + len`, which must lie in this tail. They are copied only if they do not
    /// lie in one payload, as the bytes of a message do.
    pub(crate) fn bytes(&self, physical: u64, len: usize) -> Option<Bytes> {
        let at = self.position_of(physical)?;
        let whole = self.part(physical, len).filter(|part| part.len() == len);
        if whole.is_some() {
            return whole;
        }
        let end = physical + len as u64;
        let mut joined = Vec::with_capacity(len);
        let mut position = physical;
        for tail in self.entries.range(at..) {
            if position == end {
                break;
            }
            append_overlap(
                &mut joined,
                &tail.header,
                tail.entry.physical_offset,
                position,
                end,
            );
            position = physical + joined.len() as u64;
            append_overlap(
                &mut joined,
                &tail.entry.payload,
                tail.entry.payload_physical(),
                position,
                end,
            );
            position = physical + joined.len() as u64;
        }
        (position == end).then(|| Bytes::from(joined))
    }
}

/// Appends the part of `piece` (which lies at address `piece_at`) within `position..end`.
fn append_overlap(joined: &mut Vec<u8>, piece: &[u8], piece_at: u64, position: u64, end: u64) {
    let piece_end = piece_at + piece.len() as u64;
    if position < piece_at || position >= piece_end {
        return;
    }
    let from = (position - piece_at) as usize;
    let to = (end.min(piece_end) - piece_at) as usize;
    joined.extend_from_slice(&piece[from..to.max(from)]);
}

fn cost(entry: &TailEntry) -> u64 {
    entry.entry.payload.len() as u64 + ENTRY_OVERHEAD_BYTES
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::{EntryKind, LogId};

    fn tail_of(payloads: &[&'static [u8]]) -> (Tail, Vec<u8>) {
        let mut tail = Tail::default();
        let mut all = Vec::new();
        for (index, payload) in payloads.iter().enumerate() {
            let entry = StoredEntry {
                id: LogId {
                    term: 1,
                    node: 1,
                    index: index as u64 + 5,
                },
                kind: EntryKind::Normal,
                count: 1,
                payload: Bytes::from_static(payload),
                physical_offset: 1000 + all.len() as u64,
            };
            let header = [index as u8 + 1; HEADER_BYTES];
            all.extend_from_slice(&header);
            all.extend_from_slice(payload);
            tail.push(TailEntry {
                header,
                header_crc: 0,
                entry,
                sequence: index as u64 + 1,
            });
        }
        (tail, all)
    }

    #[test]
    fn any_range_of_bytes_equals_the_flat_log() {
        let (tail, all) = tail_of(&[b"abc", b"", b"defgh"]);
        for from in 0..all.len() {
            for to in from..=all.len() {
                let read = tail.bytes(1000 + from as u64, to - from);
                assert_eq!(read.as_deref(), Some(&all[from..to]), "{from}..{to}");
            }
        }
        assert_eq!(tail.bytes(999, 1), None);
        assert_eq!(tail.bytes(1000, all.len() + 1), None);
    }

    #[test]
    fn a_part_is_no_copy_and_ends_with_its_payload() {
        let (tail, _) = tail_of(&[b"abc", b"", b"defgh"]);
        let payload = 1000 + HEADER_BYTES as u64;
        let part = tail.part(payload + 1, 100).unwrap();
        let stored = &tail.first().unwrap().entry.payload;
        assert_eq!(
            (&part[..], part.as_ptr()),
            (&b"bc"[..], stored[1..].as_ptr())
        );
        assert_eq!(tail.part(payload, 2).as_deref(), Some(&b"ab"[..]));
        // Before the tail, in a header, in the next header.
        for address in [999, 1000, payload + 3] {
            assert_eq!(tail.part(address, 1), None, "{address}");
        }
    }

    #[test]
    fn entries_that_are_not_written_stay_in_memory() {
        let (mut tail, _) = tail_of(&[b"abc", b"def", b"ghi"]);
        tail.evict(0, 2);
        assert_eq!(tail.first_index(), Some(7));
        tail.evict(0, 3);
        assert_eq!(tail.first_index(), None);
    }
}
