//! Searches behind damage for entries that were written there, and for places where the log continues.

use std::io;

use crate::disk::{Disk, DiskFile};
use crate::error::StoreError;
use crate::mender::Anchor;
use crate::record::{HEADER_BYTES, Header, MAGIC_VERSION};
use crate::segment::{ChunkReader, Cursor, SCAN_BYTES, Segment};

/// Smallest part that a disk fails to read. Unit: bytes.
pub(crate) const SECTOR_BYTES: u64 = 4096;

/// Fills the place of an unreadable sector. Not zero, because a payload with thousands of zeros would be taken for
/// whole.
const UNREADABLE: u8 = 0xbd;

/// Whether a read failed because the disk can no longer read the data (EIO).
pub(crate) fn is_bad_sector(error: &io::Error) -> bool {
    error.raw_os_error() == Some(5)
}

/// Whether a damaged range may end at this offset. It may not in an unreadable sector, which must be rewritten as a
/// whole.
fn may_end_at(file: &dyn DiskFile, offset: u64) -> bool {
    !matches!(file.read_at(&mut [0], offset), Err(error) if is_bad_sector(&error))
}

/// Like [`DiskFile::read_at`], but fills unreadable sectors with wrong bytes. Each sector is tried twice, because an
/// error may be temporary. Also returns whether all sectors could be read.
pub(crate) fn read_around(
    file: &dyn DiskFile,
    buf: &mut [u8],
    offset: u64,
) -> io::Result<(usize, bool)> {
    let (mut filled, mut is_whole) = (0, true);
    while filled < buf.len() {
        let at = offset + filled as u64;
        let left = (SECTOR_BYTES - at % SECTOR_BYTES) as usize;
        let end = buf.len().min(filled + left);
        let sector = &mut buf[filled..end];
        let read = file.read_at(sector, at);
        let read = match read.or_else(|_| file.read_at(sector, at)) {
            Err(error) if is_bad_sector(&error) => {
                is_whole = false;
                sector.fill(UNREADABLE);
                sector.len()
            }
            read => read?,
        };
        filled += read;
        if filled < end {
            break;
        }
    }
    Ok((filled, is_whole))
}

/// What was found behind the last whole entry.
pub(crate) struct Behind {
    pub(crate) all_zero: bool,
    /// Some of the range could not be read, so there may be more than was found.
    pub(crate) is_unreadable: bool,
    /// Address of the last intact header that belongs where it is.
    pub(crate) last_header: Option<u64>,
}

/// Searches `from..file_end` for anything that was ever written there.
pub(crate) fn scan_past_end(
    reader: &mut ChunkReader<'_>,
    from: u64,
    file_end: u64,
) -> Result<Behind, StoreError> {
    let mut last_header = None;
    let all_zero = each_header(reader, from, file_end, |header| {
        last_header = Some(header.physical_offset);
        true
    })?;
    Ok(Behind {
        all_zero,
        is_unreadable: reader.met_bad_sector(),
        last_header,
    })
}

/// Returns the first `count_max` intact headers in `from..file_end` that belong where they are.
pub(crate) fn headers_after(
    reader: &mut ChunkReader<'_>,
    from: u64,
    file_end: u64,
    count_max: usize,
) -> Result<Vec<Header>, StoreError> {
    let mut found = Vec::new();
    if count_max == 0 {
        return Ok(found);
    }
    each_header(reader, from, file_end, |header| {
        found.push(header);
        found.len() < count_max
    })?;
    Ok(found)
}

/// Calls `visit` with each such header until it returns false. Returns whether everything searched was zero.
fn each_header(
    reader: &mut ChunkReader<'_>,
    from: u64,
    file_end: u64,
    mut visit: impl FnMut(Header) -> bool,
) -> Result<bool, StoreError> {
    /// Headers that begin in the first part of a chunk are checked; the rest of the chunk only completes them.
    const STEP_BYTES: usize = SCAN_BYTES - HEADER_BYTES;
    static ZEROS: [u8; SCAN_BYTES] = [0; SCAN_BYTES];
    let mut all_zero = true;
    let mut at = from;
    while at < file_end {
        let chunk = reader.get(at, SCAN_BYTES)?;
        if chunk.is_empty() {
            break;
        }
        if chunk != &ZEROS[..chunk.len()] {
            all_zero = false;
            for place in 0..chunk.len().min(STEP_BYTES) {
                if chunk[place] != MAGIC_VERSION[0] || !chunk[place..].starts_with(&MAGIC_VERSION) {
                    continue;
                }
                if let Ok((header, _)) = Header::decode(&chunk[place..])
                    && header.physical_offset == at + place as u64
                    && !visit(header)
                {
                    return Ok(false);
                }
            }
        }
        at += STEP_BYTES as u64;
    }
    Ok(all_zero)
}

/// Returns the first `count_max` places behind the damage at `cursor` where the log continues in this segment,
/// ascending. The segment's entries end at `end`.
pub(crate) fn anchors_after(
    segment: &Segment,
    disk: &dyn Disk,
    cursor: &Cursor,
    end: u64,
    count_max: usize,
) -> Result<Vec<Anchor>, StoreError> {
    let mut reader = segment.reader(disk, end, SCAN_BYTES)?;
    let mut anchors = Vec::new();
    if segment.base <= cursor.physical {
        let file = segment.file(disk)?;
        let own_end = end_of_damaged_payload(&mut reader, cursor)?;
        anchors
            .extend(own_end.filter(|own| may_end_at(file.as_ref(), own.physical - segment.base)));
    }
    let from = (cursor.physical + 1).max(segment.base);
    let left = count_max.saturating_sub(anchors.len());
    let headers = headers_after(&mut reader, from, end, left)?;
    anchors.extend(headers.iter().map(|header| Anchor {
        physical: header.physical_offset,
        crc: header.previous_crc,
    }));
    Ok(anchors)
}

/// If the header at the cursor is intact, the payload is damaged: the log continues behind it.
fn end_of_damaged_payload(
    reader: &mut ChunkReader<'_>,
    cursor: &Cursor,
) -> Result<Option<Anchor>, StoreError> {
    let bytes = reader.get(cursor.physical, HEADER_BYTES)?;
    let Ok((header, crc)) = Header::decode(bytes) else {
        return Ok(None);
    };
    let is_here = header.physical_offset == cursor.physical && header.previous_crc == cursor.crc;
    Ok(is_here.then_some(Anchor {
        physical: header.end_physical(),
        crc,
    }))
}
