//! Slices of the log: whole entries with their headers, byte for byte as in the segments. The chain of CRCs lets a
//! reader verify a slice, and that it continues another one, without the log that it came from.

use bytes::Bytes;

use crate::commit_log::CommitLog;
use crate::error::StoreError;
use crate::position::LogPosition;
use crate::record::{HEADER_BYTES, Header, HeaderFault, StoredEntry};

/// Bytes of entries that are read at a time.
const STEP_BYTES: u64 = 1 << 20;

/// A point between two entries. Two logs with an equal boundary are equal up to there (S2). The default is the start of
/// every log.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Boundary {
    /// Address of the entry after it.
    pub physical: u64,
    /// Index of that entry.
    pub next_index: u64,
    /// CRC of the header before it.
    pub crc: u32,
}

impl From<&LogPosition> for Boundary {
    fn from(position: &LogPosition) -> Self {
        Self {
            physical: position.end_physical,
            next_index: position.id.index + 1,
            crc: position.crc,
        }
    }
}

impl CommitLog {
    /// Returns the boundary before an entry, which must be stored or the next one.
    pub fn boundary_before(&self, index: u64) -> Result<Boundary, StoreError> {
        match index.checked_sub(1) {
            None => Ok(Boundary::default()),
            Some(last) => Ok(Boundary::from(&self.position_at(last)?)),
        }
    }

    /// Appends the entries from `from` on and before `to_index` to `out`: at most `bytes_max` bytes, or a single larger
    /// entry. Calls `visit` with each, and returns the boundary after the last. Fails if `from` is not in this log.
    pub fn read_slice(
        &self,
        from: Boundary,
        (to_index, bytes_max): (u64, u64),
        out: &mut Vec<u8>,
        mut visit: impl FnMut(&StoredEntry),
    ) -> Result<Boundary, StoreError> {
        let mut at = from;
        'slice: loop {
            let entries = self.read(at.next_index, to_index, STEP_BYTES)?;
            if entries.is_empty() {
                break;
            }
            for entry in &entries {
                if at != from && entry.end_physical().saturating_sub(from.physical) > bytes_max {
                    break 'slice;
                }
                at = encode(entry, at, out);
                visit(entry);
            }
        }
        if self.boundary_before(at.next_index)? != at {
            let reason = format!("the log differs before physical offset {}", from.physical);
            return Err(StoreError::decode("a slice", reason));
        }
        Ok(at)
    }
}

fn encode(entry: &StoredEntry, at: Boundary, out: &mut Vec<u8>) -> Boundary {
    let header = Header {
        total_bytes: (HEADER_BYTES + entry.payload.len()) as u32,
        id: entry.id,
        physical_offset: at.physical,
        count: entry.count,
        kind: entry.kind,
        payload_crc: crc32c::crc32c(&entry.payload),
        previous_crc: at.crc,
    };
    let (bytes, crc) = header.encode();
    out.extend_from_slice(&bytes);
    out.extend_from_slice(&entry.payload);
    after(&header, crc)
}

fn after(header: &Header, crc: u32) -> Boundary {
    Boundary {
        physical: header.end_physical(),
        next_index: header.id.index.saturating_add(1),
        crc,
    }
}

/// Verifies a slice that begins at `from`. Returns each entry with the boundary after it; the payloads are not copied.
pub fn decode_slice(
    mut bytes: Bytes,
    from: Boundary,
) -> Result<Vec<(StoredEntry, Boundary)>, StoreError> {
    let mut entries = Vec::new();
    let mut at = from;
    while !bytes.is_empty() {
        let fail = |reason: &str| {
            let reason = format!("{reason} at physical offset {}", at.physical);
            StoreError::decode("a slice", reason)
        };
        let (header, crc) = Header::decode(&bytes).map_err(|fault| match fault {
            HeaderFault::Zero => fail("there are zeros"),
            HeaderFault::Damaged(reason) => fail(reason),
        })?;
        let before = (header.physical_offset, header.id.index, header.previous_crc);
        if before != (at.physical, at.next_index, at.crc) {
            return Err(fail("the entry belongs to another log"));
        }
        if bytes.len() < header.total_bytes as usize {
            return Err(fail("the entry is cut off"));
        }
        let payload = bytes
            .split_to(header.total_bytes as usize)
            .slice(HEADER_BYTES..);
        if crc32c::crc32c(&payload) != header.payload_crc {
            return Err(fail("the payload's CRC does not match"));
        }
        let entry = StoredEntry {
            id: header.id,
            kind: header.kind,
            count: header.count,
            payload,
            physical_offset: at.physical,
        };
        at = after(&header, crc);
        entries.push((entry, at));
    }
    Ok(entries)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::{EntryKind, LogConfig, LogId, NewEntry, RealDisk};

    /// Returns a log of ten entries with payloads of 1,000 bytes, in several segments.
    fn log(dir: &std::path::Path, byte: u8) -> Arc<CommitLog> {
        let config = LogConfig {
            segment_bytes: 4096,
            tail_bytes: 2048,
            ..LogConfig::new(dir)
        };
        let (log, ..) = CommitLog::open(Arc::new(RealDisk), config, None).unwrap();
        for index in 0..10 {
            let entry = NewEntry {
                id: LogId {
                    term: 1,
                    node: 0,
                    index,
                },
                kind: EntryKind::Normal,
                count: 1,
                payload: vec![byte; 1000].into(),
            };
            log.append(vec![entry], Box::new(drop)).unwrap();
            log.flush().unwrap();
        }
        log
    }

    fn slice(log: &CommitLog, from: Boundary, limits: (u64, u64)) -> (Vec<u8>, Boundary) {
        let mut bytes = Vec::new();
        let end = log.read_slice(from, limits, &mut bytes, |_| {}).unwrap();
        (bytes, end)
    }

    #[test]
    fn slices_are_the_bytes_of_the_log_within_their_limits() {
        let dir = tempfile::tempdir().unwrap();
        let log = log(dir.path(), 7);
        let (first, middle) = slice(&log, Boundary::default(), (10, 5000));
        assert_eq!(middle.next_index, 4);
        let (second, end) = slice(&log, middle, (9, u64::MAX));
        assert_eq!(end, log.boundary_before(9).unwrap());
        let stored = log.read_bytes(0, end.physical as usize).unwrap();
        assert_eq!([first, second.clone()].concat(), stored);
        let (entries, ends): (Vec<_>, Vec<_>) = decode_slice(second.into(), middle)
            .unwrap()
            .into_iter()
            .unzip();
        assert_eq!(entries, log.read(4, 9, u64::MAX).unwrap());
        assert_eq!(ends.last(), Some(&end));
        assert_eq!(slice(&log, middle, (10, 1)).1.next_index, 5);
    }

    #[test]
    fn damage_and_other_logs_are_noticed() {
        let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let (own, other) = (log(dirs[0].path(), 7), log(dirs[1].path(), 8));
        let (from, foreign) = (
            own.boundary_before(3).unwrap(),
            other.boundary_before(3).unwrap(),
        );
        assert!(
            own.read_slice(foreign, (5, u64::MAX), &mut Vec::new(), |_| {})
                .is_err()
        );
        let (bytes, _) = slice(&own, from, (5, u64::MAX));
        assert!(decode_slice(bytes.clone().into(), foreign).is_err());
        assert!(decode_slice(bytes[..bytes.len() - 1].to_vec().into(), from).is_err());
        for at in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[at] ^= 1;
            assert!(decode_slice(damaged.into(), from).is_err(), "byte {at}");
        }
    }
}
