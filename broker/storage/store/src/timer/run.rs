//! The run files of the due index.
//!
//! ```text
//! run   := chunk*                       all but the last chunk have `chunk_units` units
//! chunk := (due_ms u64 | physical_offset u64 | size u32)* | CRC-32C of the chunk u32
//! ```
//! All numbers are little endian; units ascend. The file does not contain their number, because a run is used only by
//! the process that wrote it.

use std::borrow::Cow;
use std::path::PathBuf;
use std::sync::Arc;

use super::TimerUnit;
use crate::disk::{Disk, DiskFile};
use crate::error::StoreError;

const UNIT_BYTES: usize = 20;
const CRC_BYTES: usize = 4;

/// A sorted file whose units are removed from the front.
#[derive(Debug)]
pub(super) struct Run {
    file: Arc<dyn DiskFile>,
    path: PathBuf,
    chunk_units: usize,
    units: u64,
    /// Number of units removed.
    gone: u64,
    /// See [`Run::oldest`].
    oldest: u64,
    /// The chunk that holds the first remaining unit; empty if none remains.
    head: Vec<TimerUnit>,
}

impl Run {
    /// Number of remaining units.
    pub(super) fn left(&self) -> u64 {
        self.units - self.gone
    }

    /// Size of the file, in bytes.
    pub(super) fn bytes(&self) -> u64 {
        let chunks = self.units.div_ceil(self.chunk_units as u64);
        self.units * UNIT_BYTES as u64 + chunks * CRC_BYTES as u64
    }

    /// The lowest address that any of its units has or had.
    pub(super) fn oldest(&self) -> u64 {
        self.oldest
    }

    /// Iterates over the remaining units in order.
    pub(super) fn cursor(&self) -> Cursor<'_> {
        Cursor {
            run: self,
            at: self.gone,
            chunk: Cow::Borrowed(&self.head),
            chunk_number: self.chunk_of(self.gone),
        }
    }

    /// Removes units from the front, up to this due time and address.
    pub(super) fn remove_through(&mut self, place: (u64, u64)) -> Result<(), StoreError> {
        while self.left() > 0 {
            let first = (self.gone % self.chunk_units as u64) as usize;
            let gone = self.head[first..].partition_point(|unit| !unit.is_after(place));
            self.gone += gone as u64;
            if first + gone < self.head.len() {
                return Ok(());
            }
            // Cleared first, so that the units stay removed if reading fails; the next call then reads again.
            self.head = Vec::new();
            if self.left() > 0 {
                self.head = self.read_chunk(self.chunk_of(self.gone))?;
            }
        }
        Ok(())
    }

    pub(super) fn delete(&self, disk: &dyn Disk) -> Result<(), StoreError> {
        disk.remove(&self.path)
            .map_err(|error| StoreError::io("remove", &self.path, error))
    }

    fn chunk_of(&self, unit: u64) -> u64 {
        unit / self.chunk_units as u64
    }

    fn read_chunk(&self, number: u64) -> Result<Vec<TimerUnit>, StoreError> {
        let first = number * self.chunk_units as u64;
        let units = (self.units - first).min(self.chunk_units as u64) as usize;
        let mut bytes = vec![0; units * UNIT_BYTES + CRC_BYTES];
        let at = number * (self.chunk_units * UNIT_BYTES + CRC_BYTES) as u64;
        let corrupt = || StoreError::Corrupt {
            segment: self.path.display().to_string(),
            physical_offset: at,
            reason: "a chunk of timers cannot be read, or its checksum is wrong".to_owned(),
        };
        let read = self.file.read_exact_at(&mut bytes, at);
        read.map_err(|_| corrupt())?;
        let (content, crc) = bytes.split_last_chunk::<CRC_BYTES>().ok_or_else(corrupt)?;
        if crc32c::crc32c(content) != u32::from_le_bytes(*crc) {
            return Err(corrupt());
        }
        Ok(content.chunks_exact(UNIT_BYTES).map(decode).collect())
    }
}

fn encode(unit: &TimerUnit, out: &mut Vec<u8>) {
    out.extend(unit.due_ms.to_le_bytes());
    out.extend(unit.physical_offset.to_le_bytes());
    out.extend(unit.size.to_le_bytes());
}

fn decode(bytes: &[u8]) -> TimerUnit {
    let number = |from: usize, to: usize| {
        let mut value = [0; 8];
        value[..to - from].copy_from_slice(&bytes[from..to]);
        u64::from_le_bytes(value)
    };
    TimerUnit {
        due_ms: number(0, 8),
        physical_offset: number(8, 16),
        // The number has four bytes.
        size: number(16, 20) as u32,
    }
}

/// Iterator over the remaining units of a run.
pub(super) struct Cursor<'a> {
    run: &'a Run,
    at: u64,
    chunk: Cow<'a, [TimerUnit]>,
    chunk_number: u64,
}

impl Cursor<'_> {
    /// Returns the next unit.
    pub(super) fn next(&mut self) -> Result<Option<TimerUnit>, StoreError> {
        if self.at == self.run.units {
            return Ok(None);
        }
        let number = self.run.chunk_of(self.at);
        if number != self.chunk_number || self.chunk.is_empty() {
            self.chunk = Cow::Owned(self.run.read_chunk(number)?);
            self.chunk_number = number;
        }
        let place = (self.at % self.run.chunk_units as u64) as usize;
        self.at += 1;
        Ok(Some(self.chunk[place]))
    }
}

/// Writes a run.
pub(super) struct RunWriter {
    file: Arc<dyn DiskFile>,
    path: PathBuf,
    chunk_units: usize,
    units: u64,
    oldest: u64,
    chunk: Vec<TimerUnit>,
    /// The first chunk, kept because it is read first.
    head: Vec<TimerUnit>,
    written: u64,
}

impl RunWriter {
    pub(super) fn create(
        disk: &dyn Disk,
        path: PathBuf,
        chunk_units: usize,
    ) -> Result<Self, StoreError> {
        let file = disk
            .create(&path)
            .map_err(|error| StoreError::io("create", &path, error))?;
        Ok(Self {
            file,
            path,
            chunk_units,
            units: 0,
            oldest: u64::MAX,
            chunk: Vec::with_capacity(chunk_units),
            head: Vec::new(),
            written: 0,
        })
    }

    /// Adds a unit, which must follow the ones before.
    pub(super) fn push(&mut self, unit: TimerUnit) -> Result<(), StoreError> {
        self.chunk.push(unit);
        self.units += 1;
        self.oldest = self.oldest.min(unit.physical_offset);
        if self.chunk.len() == self.chunk_units {
            self.write_chunk()?;
        }
        Ok(())
    }

    pub(super) fn finish(mut self) -> Result<Run, StoreError> {
        if !self.chunk.is_empty() {
            self.write_chunk()?;
        }
        Ok(Run {
            file: self.file,
            path: self.path,
            chunk_units: self.chunk_units,
            units: self.units,
            gone: 0,
            oldest: self.oldest,
            head: self.head,
        })
    }

    fn write_chunk(&mut self) -> Result<(), StoreError> {
        let mut bytes = Vec::with_capacity(self.chunk.len() * UNIT_BYTES + CRC_BYTES);
        for unit in &self.chunk {
            encode(unit, &mut bytes);
        }
        bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
        self.file
            .write_all_at(&bytes, self.written)
            .map_err(|error| StoreError::io("write", &self.path, error))?;
        self.written += bytes.len() as u64;
        match self.head.is_empty() {
            true => {
                self.head = std::mem::replace(&mut self.chunk, Vec::with_capacity(self.chunk_units))
            }
            false => self.chunk.clear(),
        }
        Ok(())
    }
}
