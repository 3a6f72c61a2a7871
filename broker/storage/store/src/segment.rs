//! One segment file: its name, its handle, how far it is written and initialised, and iteration over its entries. A
//! segment holds nothing but entries; until it is sealed, its file may end in zeros.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::behind::{headers_after, is_bad_sector, read_around};
use crate::disk::{Disk, DiskFile};
use crate::error::StoreError;
use crate::open_segments::Handle;
use crate::record::{HEADER_BYTES, Header, HeaderFault, LogId};
use crate::sparse::{Point, STEP_BYTES, Sparse};
use crate::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use crate::sync::{Mutex, MutexGuard};

/// Bytes read at once while iterating over headers.
const WALK_BYTES: usize = 64 * 1024;
/// Bytes read at once while verifying whole entries.
pub(crate) const SCAN_BYTES: usize = 1024 * 1024;

/// Whether the entry `start..start + total_bytes` begins a segment: it does if it begins at, or extends across, a
/// multiple of `segment_bytes`. Depends on addresses alone, so that all replicas roll at the same addresses, wherever
/// their logs begin.
pub(crate) fn begins_segment(start: u64, total_bytes: u64, segment_bytes: u64) -> bool {
    match start.checked_sub(1) {
        None => true,
        Some(before) => before / segment_bytes != (before + total_bytes) / segment_bytes,
    }
}

/// File name of the segment with this base: 20 digits, as in RocketMQ.
pub(crate) fn file_name(base: u64) -> String {
    format!("{base:020}")
}

/// The base in a file name; `None` if it is not the name of a segment.
pub(crate) fn base_of(name: &str) -> Option<u64> {
    let digits = name.len() == 20 && name.bytes().all(|byte| byte.is_ascii_digit());
    digits.then(|| name.parse().ok()).flatten()
}

/// A segment. Shared by readers, the flusher and the preallocator.
#[derive(Debug)]
pub(crate) struct Segment {
    /// Address of the first byte.
    pub(crate) base: u64,
    /// Index of the first entry.
    pub(crate) first_index: u64,
    /// CRC of the header before the first entry.
    pub(crate) previous_crc: u32,
    path: PathBuf,
    pub(crate) handle: Handle,
    on_disk: AtomicBool,
    /// Address up to which entries are written.
    written: AtomicU64,
    /// Address up to which the file's blocks are initialised: written, or preallocated to read as zeros.
    initialised: AtomicU64,
    allocation: Mutex<Allocation>,
    sparse: Mutex<Sparse>,
    /// Held while the segment is read to rebuild its sparse index: that may be a gigabyte, and several readers may need
    /// it.
    walking: Mutex<()>,
}

/// Guards the growth of the file: only the holder may write at or after `initialised`.
#[derive(Debug, Default)]
pub(crate) struct Allocation {
    /// No entry will be added, and the file has no zeros after the last one.
    pub(crate) sealed: bool,
}

impl Segment {
    /// Creates a segment that begins with the entry `first_index`; the flusher creates its file.
    pub(crate) fn new(dir: &Path, base: u64, first_index: u64, previous_crc: u32) -> Self {
        Self {
            base,
            first_index,
            previous_crc,
            path: dir.join(file_name(base)),
            handle: Handle::default(),
            on_disk: AtomicBool::new(false),
            written: AtomicU64::new(base),
            initialised: AtomicU64::new(base),
            allocation: Mutex::default(),
            sparse: Mutex::default(),
            walking: Mutex::default(),
        }
    }

    /// Records that the file exists, with entries up to `written` and blocks up to `initialised`.
    pub(crate) fn set_found(&self, written: u64, initialised: u64, sealed: bool) {
        self.on_disk.store(true, Ordering::Release);
        self.written.store(written, Ordering::Release);
        self.initialised.store(initialised, Ordering::Release);
        self.allocation().sealed = sealed;
    }

    /// Sets the new file of this segment, of which `initialised_bytes` are initialised.
    pub(crate) fn set_file(&self, file: Arc<dyn DiskFile>, initialised_bytes: u64) {
        self.handle.set(file);
        self.initialised
            .store(self.base + initialised_bytes, Ordering::Release);
        self.on_disk.store(true, Ordering::Release);
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    pub(crate) fn name(&self) -> String {
        file_name(self.base)
    }

    pub(crate) fn is_on_disk(&self) -> bool {
        self.on_disk.load(Ordering::Acquire)
    }

    pub(crate) fn written(&self) -> u64 {
        self.written.load(Ordering::Acquire)
    }

    pub(crate) fn set_written(&self, end: u64) {
        self.written.store(end, Ordering::Release);
    }

    pub(crate) fn initialised(&self) -> u64 {
        self.initialised.load(Ordering::Acquire)
    }

    /// Must be called with the allocation held.
    pub(crate) fn set_initialised(&self, end: u64) {
        self.initialised.store(end, Ordering::Release);
    }

    pub(crate) fn allocation(&self) -> MutexGuard<'_, Allocation> {
        self.allocation.lock().expect("a panic ends the process")
    }

    pub(crate) fn sparse(&self) -> MutexGuard<'_, Sparse> {
        self.sparse.lock().expect("a panic ends the process")
    }

    /// Locks the rebuilding of the sparse index.
    pub(crate) fn walking(&self) -> MutexGuard<'_, ()> {
        self.walking.lock().expect("a panic ends the process")
    }

    /// Keeps the preallocator off `..end`. Waits only when the range is not initialised yet.
    pub(crate) fn claim(&self, end: u64) {
        if end > self.initialised() {
            let _guard = self.allocation();
            if end > self.initialised() {
                self.set_initialised(end);
            }
        }
    }

    /// Reads `buf.len()` bytes at an address of this segment. An unreadable sector gives wrong bytes, which fail their
    /// CRC.
    pub(crate) fn read_exact(
        &self,
        disk: &dyn Disk,
        buf: &mut [u8],
        physical: u64,
    ) -> Result<(), StoreError> {
        let (file, offset) = (self.file(disk)?, physical - self.base);
        let read = match file.read_exact_at(buf, offset) {
            Err(error) if is_bad_sector(&error) => {
                read_around(file.as_ref(), buf, offset).map(|_| ())
            }
            read => read,
        };
        read.map_err(|source| StoreError::io("read segment", &self.path, source))
    }

    /// Returns a reader for the entries below `end` that reads `chunk_bytes` at a time.
    pub(crate) fn reader<'a>(
        &'a self,
        disk: &dyn Disk,
        end: u64,
        chunk_bytes: usize,
    ) -> Result<ChunkReader<'a>, StoreError> {
        let file = self.file(disk)?;
        let (segment, buffer) = (self, Vec::new());
        Ok(ChunkReader {
            segment,
            file,
            end,
            chunk_bytes,
            buffer,
            buffer_at: 0,
            met_bad_sector: false,
        })
    }

    /// Returns the header and header CRC of the entry `index`, which must be stored below `end`.
    pub(crate) fn header_of(
        &self,
        disk: &dyn Disk,
        index: u64,
        end: u64,
    ) -> Result<(Header, u32), StoreError> {
        let point = self.point_before(disk, index, end)?;
        let mut reader = self.reader(disk, end, WALK_BYTES)?;
        let mut at = point;
        loop {
            let (header, crc) = reader.header(at)?;
            if at.index == index {
                return Ok((header, crc));
            }
            at = Point::behind(&header);
        }
    }

    /// The nearest known point at or before the entry `index`.
    pub(crate) fn point_before(
        &self,
        disk: &dyn Disk,
        index: u64,
        end: u64,
    ) -> Result<Point, StoreError> {
        self.known_point(disk, end, |sparse| sparse.at_or_before(index))?
            .ok_or_else(|| self.corrupt(self.base, format!("index {index} is not in it")))
    }

    /// The nearest known point at or before an address.
    pub(crate) fn point_before_physical(
        &self,
        disk: &dyn Disk,
        physical: u64,
        end: u64,
    ) -> Result<Point, StoreError> {
        self.known_point(disk, end, |sparse| sparse.at_or_before_physical(physical))?
            .ok_or_else(|| self.corrupt(self.base, format!("{physical} is not in it")))
    }

    /// The nearest known point at or before an address, and the address of the next point, `end` at most.
    pub(crate) fn block_around(
        &self,
        disk: &dyn Disk,
        physical: u64,
        end: u64,
    ) -> Result<(Point, u64), StoreError> {
        let start = self.point_before_physical(disk, physical, end)?;
        let next = self.sparse().after_physical(physical);
        Ok((start, next.map_or(end, |next| next.physical.min(end))))
    }

    fn known_point(
        &self,
        disk: &dyn Disk,
        end: u64,
        find: impl Fn(&Sparse) -> Option<Point>,
    ) -> Result<Option<Point>, StoreError> {
        if let Some(point) = find(&self.sparse()) {
            return Ok(Some(point));
        }
        // The segment was not scanned at startup, or only its end was, or it has been closed since.
        let _walking = self.walking();
        if let Some(point) = find(&self.sparse()) {
            return Ok(Some(point));
        }
        let known_from = match self.sparse().first() {
            Some(first) => first.physical,
            None => end.max(self.written()),
        };
        let front = match self.load_sidecar(disk) {
            Some(sparse) => sparse,
            None => self.walk(disk, known_from)?,
        };
        let mut sparse = self.sparse();
        if sparse
            .first()
            .is_none_or(|first| first.physical != self.base)
        {
            sparse.prepend(front);
        }
        Ok(find(&sparse))
    }

    /// A corruption error for this segment.
    pub(crate) fn corrupt(&self, physical_offset: u64, reason: impl Into<String>) -> StoreError {
        StoreError::Corrupt {
            segment: self.name(),
            physical_offset,
            reason: reason.into(),
        }
    }

    fn walk(&self, disk: &dyn Disk, end: u64) -> Result<Sparse, StoreError> {
        let mut sparse = Sparse::default();
        let mut reader = self.reader(disk, end, WALK_BYTES)?;
        let mut at = Point {
            index: self.first_index,
            physical: self.base,
        };
        while at.physical < end {
            let damage = match reader.header(at) {
                Ok((header, _)) => {
                    sparse.note(at.index, at.physical);
                    at = Point::behind(&header);
                    continue;
                }
                Err(error) => error,
            };
            // Entries after the damage are still readable, so the walk continues behind it.
            let behind = headers_after(&mut reader, at.physical + 1, end, 1)?;
            let Some(next) = behind.first().filter(|next| next.id.index > at.index) else {
                return if sparse.first().is_some() {
                    Ok(sparse)
                } else {
                    Err(damage)
                };
            };
            at = Point {
                index: next.id.index,
                physical: next.physical_offset,
            };
            sparse.note_after_gap(at);
        }
        Ok(sparse)
    }
}

/// Reads a segment forwards in large steps. An unreadable sector gives wrong bytes, as if it had been overwritten, so
/// that the entries before and after it can still be read.
#[derive(Debug)]
pub(crate) struct ChunkReader<'a> {
    segment: &'a Segment,
    file: Arc<dyn DiskFile>,
    end: u64,
    chunk_bytes: usize,
    buffer: Vec<u8>,
    buffer_at: u64,
    met_bad_sector: bool,
}

impl ChunkReader<'_> {
    /// Whether an unreadable sector gave wrong bytes. Such a place must not be taken for the end of the log.
    pub(crate) fn met_bad_sector(&self) -> bool {
        self.met_bad_sector
    }

    /// Returns `len` bytes at `physical`; fewer only at the end.
    pub(crate) fn get(&mut self, physical: u64, len: usize) -> Result<&[u8], StoreError> {
        let buffered = physical
            .checked_sub(self.buffer_at)
            .map(|skip| skip as usize)
            .filter(|skip| skip.saturating_add(len) <= self.buffer.len());
        let skip = match buffered {
            Some(skip) => skip,
            None => {
                let left = usize::try_from(self.end.saturating_sub(physical)).unwrap_or(usize::MAX);
                self.buffer.resize(len.max(self.chunk_bytes).min(left), 0);
                let offset = physical - self.segment.base;
                let read = match self.file.read_at(&mut self.buffer, offset) {
                    Err(error) if is_bad_sector(&error) => {
                        let around = read_around(self.file.as_ref(), &mut self.buffer, offset);
                        self.met_bad_sector |= matches!(around, Ok((_, false)));
                        around.map(|(read, _)| read)
                    }
                    read => read,
                };
                let path = self.segment.path();
                let read = read.map_err(|source| StoreError::io("read segment", path, source))?;
                self.buffer.truncate(read);
                self.buffer_at = physical;
                0
            }
        };
        let to = self.buffer.len().min(skip + len);
        Ok(&self.buffer[skip..to])
    }

    /// Returns the header that must be at this point, and its CRC.
    pub(crate) fn header(&mut self, at: Point) -> Result<(Header, u32), StoreError> {
        let segment = self.segment;
        let bytes = self.get(at.physical, HEADER_BYTES)?;
        match Header::decode(bytes) {
            Ok((header, crc))
                if header.physical_offset == at.physical && header.id.index == at.index =>
            {
                Ok((header, crc))
            }
            Ok(_) => Err(segment.corrupt(at.physical, "another entry is stored here")),
            Err(HeaderFault::Zero) => Err(segment.corrupt(at.physical, "the entry is missing")),
            Err(HeaderFault::Damaged(reason)) => Err(segment.corrupt(at.physical, reason)),
        }
    }
}

/// Position of a scan, and what the next entry must match.
#[derive(Debug, Clone)]
pub(crate) struct Cursor {
    pub(crate) physical: u64,
    pub(crate) crc: u32,
    /// `None` only before the first entry of a log whose beginning was purged.
    pub(crate) next_index: Option<u64>,
    pub(crate) last: Option<LogId>,
}

/// Why a scan ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ScanStop {
    /// The end of the scanned range, exactly.
    End,
    /// Zeros: nothing was written there.
    Zeros,
    /// Bytes that are not a whole entry.
    Damaged(&'static str),
    /// An intact header that does not continue this log: it is left from another log or an earlier time.
    Stale(&'static str),
}

/// Verifies entries (header, chain, index, payload) from the cursor to `end`, and advances the cursor.
pub(crate) fn scan(
    reader: &mut ChunkReader<'_>,
    cursor: &mut Cursor,
    end: u64,
    on_entry: impl FnMut(&Header),
) -> Result<ScanStop, StoreError> {
    scan_until(reader, cursor, end, end, on_entry)
}

/// Like [`scan`], but stops after the entry that reaches `until`.
pub(crate) fn scan_until(
    reader: &mut ChunkReader<'_>,
    cursor: &mut Cursor,
    end: u64,
    until: u64,
    mut on_entry: impl FnMut(&Header),
) -> Result<ScanStop, StoreError> {
    while cursor.physical < until {
        let bytes = reader.get(cursor.physical, HEADER_BYTES)?;
        let (header, crc) = match Header::decode(bytes) {
            Ok(decoded) => decoded,
            Err(HeaderFault::Zero) => return Ok(ScanStop::Zeros),
            Err(HeaderFault::Damaged(_)) if bytes.iter().all(|byte| *byte == 0) => {
                return Ok(ScanStop::Zeros);
            }
            Err(HeaderFault::Damaged(reason)) => return Ok(ScanStop::Damaged(reason)),
        };
        if header.physical_offset != cursor.physical {
            return Ok(ScanStop::Stale(
                "an entry of another address is stored here",
            ));
        }
        if header.previous_crc != cursor.crc {
            return Ok(ScanStop::Stale(
                "the entry does not follow the one before it",
            ));
        }
        let falls = cursor.last.is_some_and(|last| header.id.term < last.term);
        if falls
            || cursor
                .next_index
                .is_some_and(|index| index != header.id.index)
        {
            return Ok(ScanStop::Stale("the entry's index or term does not follow"));
        }
        if header.end_physical() > end {
            return Ok(ScanStop::Damaged("the entry runs past the end of the file"));
        }
        let payload_bytes = header.total_bytes as usize - HEADER_BYTES;
        let payload = reader.get(cursor.physical + HEADER_BYTES as u64, payload_bytes)?;
        if payload.len() < payload_bytes || crc32c::crc32c(payload) != header.payload_crc {
            return Ok(ScanStop::Damaged("the payload's CRC does not match"));
        }
        on_entry(&header);
        cursor.physical = header.end_physical();
        cursor.crc = crc;
        cursor.next_index = Some(header.id.index + 1);
        cursor.last = Some(header.id);
    }
    Ok(ScanStop::End)
}

/// How far a read may begin before the entry it wants.
pub(crate) const READ_SLACK_BYTES: u64 = STEP_BYTES + HEADER_BYTES as u64;

#[cfg(test)]
#[path = "segment_test.rs"]
mod tests;
