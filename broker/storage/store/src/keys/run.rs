//! The run files of the key index: sorted, immutable, named after the entries that they cover.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::format::{
    BlockBuilder, Header, PAGE_BYTES, ROWS_PER_PAGE, encode_directory, read_block, read_directory,
};
use super::{Covered, KeyUnit};
use crate::disk::{Disk, DiskFile};
use crate::error::StoreError;
use crate::extend::SYNC_BYTES;

/// Bytes collected before a write.
const WRITE_BYTES: usize = 256 * 1024;
/// Blocks that a merge reads at once.
const BLOCKS_PER_READ: u32 = 16;
/// Extension of an unfinished file, which is ignored.
const UNFINISHED: &str = ".new";

/// An open run. Only the first row of each page of its directory is in memory: 16 bytes per 1.3 MiB.
#[derive(Debug)]
pub(super) struct Run {
    pub(super) header: Header,
    /// The first row of each page of the directory.
    tops: Box<[KeyUnit]>,
    file: Arc<dyn DiskFile>,
    pub(super) path: PathBuf,
}

/// File name of the run that covers these entries.
fn name_of(covered: &Covered) -> String {
    format!(
        "{:020}-{:020}.keys",
        covered.first_index, covered.last.index
    )
}

/// First and last entry in the file name of a run.
pub(super) fn entries_of(name: &str) -> Option<(u64, u64)> {
    let (first, last) = name.strip_suffix(".keys")?.split_once('-')?;
    Some((first.parse().ok()?, last.parse().ok()?))
}

impl Run {
    pub(super) fn open(disk: &dyn Disk, path: PathBuf) -> Result<Self, StoreError> {
        let file = disk
            .open(&path)
            .map_err(|error| StoreError::io("open", &path, error))?;
        let len = file.len().map_err(|error| unreadable(&path, 0, &error))?;
        let header = read_page(&*file, &path, 0)?;
        let header = Header::decode(&header).map_err(|reason| corrupt(&path, 0, reason))?;
        let pages = header.directory_pages();
        // Compared before anything is allocated, so that a wrong header cannot ask for more memory than the file has
        // bytes.
        if len != header.directory_at() + pages * PAGE_BYTES as u64 {
            return Err(corrupt(&path, 0, "the file size does not match the header"));
        }
        let mut run = Self {
            header,
            tops: Box::default(),
            file,
            path,
        };
        let tops: Result<Vec<KeyUnit>, StoreError> = (0..pages)
            .map(|page| {
                let first = run.directory_page(page as usize)?.first().copied();
                first.ok_or_else(|| run.corrupt(0, "a page of the directory is empty"))
            })
            .collect();
        run.tops = tops?.into();
        Ok(run)
    }

    /// Returns addresses below `below` of units with this hash, descending: the newest ones, as many as one block
    /// holds. Empty if there are none.
    pub(super) fn before(&self, hash: u32, below: u64) -> Result<Vec<u64>, StoreError> {
        let end = KeyUnit {
            hash,
            address: below,
        };
        // The largest unit before `end` lies in the last block that begins before it.
        let page = self.tops.partition_point(|top| *top < end);
        let Some(page) = page.checked_sub(1) else {
            return Ok(Vec::new());
        };
        let rows = self.directory_page(page)?;
        let row = rows.partition_point(|row| *row < end).saturating_sub(1);
        let units = self.read_blocks((page * ROWS_PER_PAGE + row) as u32, 1)?;
        let is_found = |unit: &&KeyUnit| unit.hash == hash && unit.address < below;
        let found = units.iter().rev().filter(is_found);
        Ok(found.map(|unit| unit.address).collect())
    }

    /// Size of the file, in bytes.
    pub(super) fn bytes(&self) -> u64 {
        self.header.directory_at() + self.header.directory_pages() * PAGE_BYTES as u64
    }

    /// Iterates over the units in order.
    pub(super) fn cursor(&self) -> Cursor<'_> {
        Cursor {
            run: self,
            next_block: 0,
            units: Vec::new().into_iter(),
        }
    }

    fn directory_page(&self, page: usize) -> Result<Vec<KeyUnit>, StoreError> {
        let at = self.header.directory_at() + (page * PAGE_BYTES) as u64;
        let rows = (self.header.blocks as usize - page * ROWS_PER_PAGE).min(ROWS_PER_PAGE);
        let bytes = read_page(&*self.file, &self.path, at)?;
        read_directory(&bytes, rows).map_err(|reason| self.corrupt(at, reason))
    }

    fn read_blocks(&self, first: u32, count: u32) -> Result<Vec<KeyUnit>, StoreError> {
        let at = (1 + u64::from(first)) * PAGE_BYTES as u64;
        let mut bytes = vec![0; count as usize * PAGE_BYTES];
        self.file
            .read_exact_at(&mut bytes, at)
            .map_err(|error| unreadable(&self.path, at, &error))?;
        let mut units = Vec::with_capacity(count as usize * 700);
        for (number, page) in (0..).zip(bytes.chunks_exact(PAGE_BYTES)) {
            read_block(page, self.header.covered.begin, &mut units)
                .map_err(|reason| self.corrupt(at + number * PAGE_BYTES as u64, reason))?;
        }
        Ok(units)
    }

    fn corrupt(&self, at: u64, reason: &str) -> StoreError {
        corrupt(&self.path, at, reason)
    }
}

/// Iterator over the units of a run, with large reads.
pub(super) struct Cursor<'run> {
    run: &'run Run,
    next_block: u32,
    units: std::vec::IntoIter<KeyUnit>,
}

impl Cursor<'_> {
    #[inline]
    pub(super) fn next(&mut self) -> Result<Option<KeyUnit>, StoreError> {
        loop {
            if let Some(unit) = self.units.next() {
                return Ok(Some(unit));
            }
            let left = self.run.header.blocks - self.next_block;
            if left == 0 {
                return Ok(None);
            }
            let count = left.min(BLOCKS_PER_READ);
            self.units = self.run.read_blocks(self.next_block, count)?.into_iter();
            self.next_block += count;
        }
    }
}

/// Writes one run from front to back.
pub(super) struct RunWriter<'disk> {
    disk: &'disk dyn Disk,
    dir: &'disk Path,
    level: u32,
    covered: Covered,
    file: Arc<dyn DiskFile>,
    /// Path of the file while it is being written.
    path: PathBuf,
    block: BlockBuilder,
    rows: Vec<KeyUnit>,
    units: u64,
    last: Option<KeyUnit>,
    buffer: Vec<u8>,
    written: u64,
    synced: u64,
}

impl<'disk> RunWriter<'disk> {
    pub(super) fn create(
        disk: &'disk dyn Disk,
        dir: &'disk Path,
        level: u32,
        covered: Covered,
    ) -> Result<Self, StoreError> {
        let path = dir.join(name_of(&covered) + UNFINISHED);
        let file = disk
            .create(&path)
            .map_err(|error| StoreError::io("create", &path, error))?;
        Ok(Self {
            disk,
            dir,
            level,
            covered,
            file,
            path,
            block: BlockBuilder::new(covered.begin),
            rows: Vec::new(),
            units: 0,
            last: None,
            buffer: Vec::with_capacity(WRITE_BYTES + PAGE_BYTES),
            written: PAGE_BYTES as u64,
            synced: 0,
        })
    }

    /// Path of the unfinished file.
    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Adds a unit. Units must come in ascending order; a repeated one is added once.
    pub(super) fn push(&mut self, unit: KeyUnit) -> Result<(), StoreError> {
        if self.last == Some(unit) {
            return Ok(());
        }
        debug_assert!(self.last < Some(unit), "units of a run ascend");
        if self.last.is_none() || !self.block.push(unit) {
            self.seal_block()?;
            self.rows.push(unit);
            let has_room = self.block.push(unit);
            assert!(has_room, "an empty block takes a unit");
        }
        self.last = Some(unit);
        self.units += 1;
        Ok(())
    }

    /// Completes the file, makes it durable and gives it its final name. After a failure, no file with a final name is
    /// left.
    pub(super) fn finish(mut self) -> Result<Run, StoreError> {
        self.seal_block()?;
        let directory = encode_directory(&self.rows);
        self.buffer.extend_from_slice(&directory);
        self.write_buffer()?;
        let header = Header {
            level: self.level,
            blocks: self.rows.len() as u32,
            units: self.units,
            covered: self.covered,
        };
        self.file
            .write_all_at(&header.encode(), 0)
            .map_err(|error| StoreError::io("write", &self.path, error))?;
        self.sync()?;
        let path = self.dir.join(name_of(&self.covered));
        self.disk
            .rename(&self.path, &path)
            .map_err(|error| StoreError::io("rename", &self.path, error))?;
        self.disk
            .sync_dir(self.dir)
            .map_err(|error| StoreError::io("sync", self.dir, error))?;
        Ok(Run {
            header,
            tops: self.rows.iter().step_by(ROWS_PER_PAGE).copied().collect(),
            file: self.file,
            path,
        })
    }

    fn seal_block(&mut self) -> Result<(), StoreError> {
        self.block.seal(&mut self.buffer);
        match self.buffer.len() >= WRITE_BYTES {
            true => self.write_buffer(),
            false => Ok(()),
        }
    }

    fn write_buffer(&mut self) -> Result<(), StoreError> {
        self.file
            .write_all_at(&self.buffer, self.written)
            .map_err(|error| StoreError::io("write", &self.path, error))?;
        self.written += self.buffer.len() as u64;
        self.buffer.clear();
        match self.written - self.synced >= SYNC_BYTES {
            true => self.sync(),
            false => Ok(()),
        }
    }

    fn sync(&mut self) -> Result<(), StoreError> {
        self.file
            .sync_data()
            .map_err(|error| StoreError::io("fdatasync", &self.path, error))?;
        self.synced = self.written;
        Ok(())
    }
}

fn read_page(file: &dyn DiskFile, path: &Path, at: u64) -> Result<Vec<u8>, StoreError> {
    let mut page = vec![0; PAGE_BYTES];
    file.read_exact_at(&mut page, at)
        .map_err(|error| unreadable(path, at, &error))?;
    Ok(page)
}

/// An unreadable file counts as damaged, because it can be rebuilt from the log.
fn unreadable(path: &Path, at: u64, error: &io::Error) -> StoreError {
    corrupt(path, at, &format!("it cannot be read: {error}"))
}

fn corrupt(path: &Path, at: u64, reason: &str) -> StoreError {
    StoreError::Corrupt {
        segment: path.display().to_string(),
        physical_offset: at,
        reason: reason.to_owned(),
    }
}
