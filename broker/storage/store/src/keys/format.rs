//! The bytes of a run of keys. All fixed-size numbers are little endian.
//!
//! ```text
//! page 0          header: 136 bytes, zeros up to 4096
//! page 1..=n      blocks: units, zeros, number of units u16 @4090, crc32c u32 @4092
//! after page n    directory: rows of 12 bytes, 341 a page, crc32c u32 @4092
//!
//! header          magic "RMQK" @0, version u32 @4, level u32 @8, blocks u32 @12, units u64 @16,
//!                 first index u64 @24, last entry (term, node, index) u64 @32, @40, @48,
//!                 begin and end address u64 @56, @64, oldest and newest time u64 @72, @80,
//!                 newest message u64 @88, zeros @96, header crc32c u32 @132 (over 0..132)
//! first unit      hash u32, varint of the address minus the begin address
//! unit            varint of the hash minus the previous hash, then varint of the address: minus the
//!                 begin address, or minus the previous address if the hash is the same
//! directory row   first unit of the block: hash u32 @0, address u64 @4
//! ```
//! Units ascend by hash, then by address, without duplicates. A key takes about six bytes; a key that
//! many messages have takes about three for each of them.

use super::{Covered, KeyUnit};
use crate::record::{LogId, u32_at, u64_at};
use crate::varint;

/// Size of the header page, of a block and of a page of the directory, in bytes.
pub(super) const PAGE_BYTES: usize = 4096;
/// Rows in a page of the directory.
pub(super) const ROWS_PER_PAGE: usize = 341;

const MAGIC: &[u8; 4] = b"RMQK";
const VERSION: u32 = 1;
const HEADER_CRC_AT: usize = 132;
const ROW_BYTES: usize = 12;
const PAGE_CRC_AT: usize = 4092;
const UNITS_AT: usize = 4090;
/// Longest unit: two varints, of 32 and of 64 bits.
const UNIT_BYTES_MAX: usize = 5 + 10;

/// The header, from the first page of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Header {
    /// Number of merges that its units went through.
    pub(super) level: u32,
    pub(super) blocks: u32,
    pub(super) units: u64,
    pub(super) covered: Covered,
}

impl Header {
    pub(super) fn encode(&self) -> Vec<u8> {
        let covered = &self.covered;
        let mut page = Vec::with_capacity(PAGE_BYTES);
        page.extend_from_slice(MAGIC);
        for number in [VERSION, self.level, self.blocks] {
            page.extend_from_slice(&number.to_le_bytes());
        }
        for number in [
            self.units,
            covered.first_index,
            covered.last.term,
            covered.last.node,
            covered.last.index,
            covered.begin,
            covered.end,
            covered.oldest_ms,
            covered.newest_ms,
            covered.newest_message,
        ] {
            page.extend_from_slice(&number.to_le_bytes());
        }
        page.resize(HEADER_CRC_AT, 0);
        let crc = crc32c::crc32c(&page);
        page.extend_from_slice(&crc.to_le_bytes());
        page.resize(PAGE_BYTES, 0);
        page
    }

    pub(super) fn decode(page: &[u8]) -> Result<Self, &'static str> {
        if page.len() < HEADER_CRC_AT + 4 {
            return Err("the header is cut off");
        }
        if crc32c::crc32c(&page[..HEADER_CRC_AT]) != u32_at(page, HEADER_CRC_AT) {
            return Err("the header checksum is wrong");
        }
        if &page[..4] != MAGIC || u32_at(page, 4) != VERSION {
            return Err("this is not a run of keys of version 1");
        }
        let covered = Covered {
            first_index: u64_at(page, 24),
            last: LogId {
                term: u64_at(page, 32),
                node: u64_at(page, 40),
                index: u64_at(page, 48),
            },
            begin: u64_at(page, 56),
            end: u64_at(page, 64),
            oldest_ms: u64_at(page, 72),
            newest_ms: u64_at(page, 80),
            newest_message: u64_at(page, 88),
        };
        let entries = covered.first_index..=covered.last.index;
        if entries.is_empty() || covered.last.index == u64::MAX || covered.begin > covered.end {
            return Err("the header names an impossible range of the log");
        }
        Ok(Self {
            level: u32_at(page, 8),
            blocks: u32_at(page, 12),
            units: u64_at(page, 16),
            covered,
        })
    }

    /// Position of the directory in the file, in bytes.
    pub(super) fn directory_at(&self) -> u64 {
        (1 + u64::from(self.blocks)) * PAGE_BYTES as u64
    }

    /// Number of pages in the directory.
    pub(super) fn directory_pages(&self) -> u64 {
        u64::from(self.blocks).div_ceil(ROWS_PER_PAGE as u64)
    }
}

/// A block that is being filled.
#[derive(Debug)]
pub(super) struct BlockBuilder {
    /// Address that the addresses of the run are relative to.
    begin: u64,
    page: Vec<u8>,
    units: u16,
    last: KeyUnit,
}

impl BlockBuilder {
    pub(super) fn new(begin: u64) -> Self {
        Self {
            begin,
            page: Vec::with_capacity(PAGE_BYTES),
            units: 0,
            last: KeyUnit::default(),
        }
    }

    /// Adds a unit. Returns false if there is no room, and the block must be sealed first.
    pub(super) fn push(&mut self, unit: KeyUnit) -> bool {
        if self.page.len() + UNIT_BYTES_MAX > UNITS_AT {
            return false;
        }
        let gap = unit.hash - self.last.hash;
        if self.units == 0 {
            self.page.extend_from_slice(&unit.hash.to_le_bytes());
        } else {
            varint::put(&mut self.page, u64::from(gap));
        }
        let same_hash = self.units > 0 && gap == 0;
        let from = if same_hash {
            self.last.address
        } else {
            self.begin
        };
        varint::put(&mut self.page, unit.address - from);
        self.last = unit;
        self.units += 1;
        true
    }

    /// Appends the finished page to `out` and begins the next block. Does nothing if the block is empty.
    pub(super) fn seal(&mut self, out: &mut Vec<u8>) {
        if self.units == 0 {
            return;
        }
        self.page.resize(UNITS_AT, 0);
        self.page.extend_from_slice(&self.units.to_le_bytes());
        let crc = crc32c::crc32c(&self.page);
        self.page.extend_from_slice(&crc.to_le_bytes());
        out.extend_from_slice(&self.page);
        self.page.clear();
        self.units = 0;
    }
}

fn check_page(page: &[u8]) -> Result<(), &'static str> {
    match page.len() == PAGE_BYTES
        && crc32c::crc32c(&page[..PAGE_CRC_AT]) == u32_at(page, PAGE_CRC_AT)
    {
        true => Ok(()),
        false => Err("the checksum of a page is wrong"),
    }
}

/// Appends the units of a block to `units`, in order.
pub(super) fn read_block(
    page: &[u8],
    begin: u64,
    units: &mut Vec<KeyUnit>,
) -> Result<(), &'static str> {
    check_page(page)?;
    let count = u16::from_le_bytes([page[UNITS_AT], page[UNITS_AT + 1]]);
    let mut rest = &page[4..UNITS_AT];
    let mut last = KeyUnit {
        hash: u32_at(page, 0),
        address: 0,
    };
    for number in 0..count {
        let gap = if number == 0 {
            0
        } else {
            varint::take(&mut rest)?
        };
        let from = if number > 0 && gap == 0 {
            last.address
        } else {
            begin
        };
        let hash = u64::from(last.hash).checked_add(gap);
        let hash = hash.and_then(|hash| u32::try_from(hash).ok());
        last = KeyUnit {
            hash: hash.ok_or("a hash is too large")?,
            address: from
                .checked_add(varint::take(&mut rest)?)
                .ok_or("an address is too large")?,
        };
        units.push(last);
    }
    Ok(())
}

/// Encodes the directory as whole pages.
pub(super) fn encode_directory(rows: &[KeyUnit]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(rows.len().div_ceil(ROWS_PER_PAGE) * PAGE_BYTES);
    for page in rows.chunks(ROWS_PER_PAGE) {
        let start = bytes.len();
        for row in page {
            bytes.extend_from_slice(&row.hash.to_le_bytes());
            bytes.extend_from_slice(&row.address.to_le_bytes());
        }
        bytes.resize(start + PAGE_CRC_AT, 0);
        let crc = crc32c::crc32c(&bytes[start..]);
        bytes.extend_from_slice(&crc.to_le_bytes());
    }
    bytes
}

/// Decodes the first `rows` rows of a page of the directory.
pub(super) fn read_directory(page: &[u8], rows: usize) -> Result<Vec<KeyUnit>, &'static str> {
    check_page(page)?;
    let rows = page[..PAGE_CRC_AT].chunks_exact(ROW_BYTES).take(rows);
    Ok(rows
        .map(|row| KeyUnit {
            hash: u32_at(row, 0),
            address: u64_at(row, 4),
        })
        .collect())
}
