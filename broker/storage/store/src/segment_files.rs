//! The segment files of a log that is not open: listing, reading, cutting and removing them.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;

use crate::cut::remove_if_there;
use crate::disk::Disk;
use crate::error::StoreError;
use crate::record::{HEADER_BYTES, Header, StoredEntry};
use crate::segment::{SCAN_BYTES, Segment, base_of, file_name};

/// The segment files in a folder.
#[derive(Debug)]
pub(crate) struct SegmentFiles {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    /// Bases, ascending, with the lengths of the files.
    found: Vec<(u64, u64)>,
}

/// One segment file. All values are addresses.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SegmentFile {
    pub(crate) base: u64,
    /// Where the file ends; it may end in zeros.
    pub(crate) end: u64,
    /// Where the next segment begins.
    pub(crate) next: Option<u64>,
}

impl SegmentFile {
    /// Upper bound for where its entries end.
    pub(crate) fn entries_end(&self) -> u64 {
        self.next.map_or(self.end, |next| next.min(self.end))
    }
}

impl SegmentFiles {
    /// Lists the segments that begin at or after `start`.
    pub(crate) fn list(disk: Arc<dyn Disk>, dir: &Path, start: u64) -> Result<Self, StoreError> {
        let mut files = Self {
            disk,
            dir: dir.to_owned(),
            found: Vec::new(),
        };
        files.list_again(start)?;
        Ok(files)
    }

    /// Lists the files again after they were changed.
    pub(crate) fn list_again(&mut self, start: u64) -> Result<(), StoreError> {
        let names = self
            .disk
            .list(&self.dir)
            .map_err(|source| StoreError::io("list", &self.dir, source))?;
        self.found.clear();
        for base in names.iter().filter_map(|name| base_of(name)) {
            let path = self.dir.join(file_name(base));
            let io = |source| StoreError::io("open segment", &path, source);
            let len = self.disk.open(&path).map_err(io)?.len().map_err(io)?;
            if base >= start {
                self.found.push((base, len));
            }
        }
        Ok(())
    }

    pub(crate) fn disk(&self) -> &dyn Disk {
        self.disk.as_ref()
    }

    pub(crate) fn count(&self) -> usize {
        self.found.len()
    }

    /// Where the last segment ends.
    pub(crate) fn end(&self) -> Option<u64> {
        self.iter().next_back().map(|last| last.end)
    }

    pub(crate) fn iter(&self) -> impl DoubleEndedIterator<Item = SegmentFile> {
        (0..self.found.len()).map(move |at| self.file(at))
    }

    /// The file with the greatest base up to an address; it may end before the address.
    pub(crate) fn holding(&self, physical: u64) -> Option<SegmentFile> {
        let after = self.found.partition_point(|(base, _)| *base <= physical);
        after.checked_sub(1).map(|at| self.file(at))
    }

    fn file(&self, at: usize) -> SegmentFile {
        let (base, len) = self.found[at];
        SegmentFile {
            base,
            end: base.saturating_add(len),
            next: self.found.get(at + 1).map(|(next, _)| *next),
        }
    }

    pub(crate) fn segment(&self, base: u64) -> Segment {
        Segment::new(&self.dir, base, 0, 0)
    }

    /// The header at an address of this file, if there is one.
    pub(crate) fn header_at(
        &self,
        file: &SegmentFile,
        physical: u64,
    ) -> Result<Option<Header>, StoreError> {
        let segment = self.segment(file.base);
        let mut reader = segment.reader(self.disk(), file.end, HEADER_BYTES)?;
        let decoded = Header::decode(reader.get(physical, HEADER_BYTES)?);
        let header = decoded.ok().map(|(header, _)| header);
        Ok(header.filter(|header| header.physical_offset == physical))
    }

    /// Calls `visit` with each entry in `from..to`, a range that was found whole.
    pub(crate) fn visit(
        &self,
        from: u64,
        to: u64,
        mut visit: impl FnMut(StoredEntry),
    ) -> Result<(), StoreError> {
        for file in self.iter() {
            let end = file.next.map_or(to, |next| next.min(to));
            let mut at = file.base.max(from);
            if at >= end {
                continue;
            }
            let segment = self.segment(file.base);
            let mut reader = segment.reader(self.disk(), end, SCAN_BYTES)?;
            while at < end {
                let Ok((header, _)) = Header::decode(reader.get(at, HEADER_BYTES)?) else {
                    return Err(segment.corrupt(at, "it has changed since it was read"));
                };
                let payload_bytes = header.total_bytes as usize - HEADER_BYTES;
                let payload = reader.get(at + HEADER_BYTES as u64, payload_bytes)?;
                if crc32c::crc32c(payload) != header.payload_crc {
                    return Err(segment.corrupt(at, "it can no longer be read"));
                }
                visit(StoredEntry {
                    id: header.id,
                    kind: header.kind,
                    count: header.count,
                    payload: Bytes::copy_from_slice(payload),
                    physical_offset: at,
                });
                at = header.end_physical();
            }
        }
        Ok(())
    }

    /// Removes the files that begin at or after an address; durable on return.
    pub(crate) fn remove_from(&self, physical: u64) -> Result<(), StoreError> {
        let files = self.iter().rev();
        // Newest first, each removal durable before the next, so that the log never has a gap.
        for file in files.take_while(|file| file.base >= physical) {
            remove_if_there(self.disk(), &self.dir.join(file_name(file.base)))?;
            self.disk
                .sync_dir(&self.dir)
                .map_err(|source| StoreError::io("sync", &self.dir, source))?;
        }
        Ok(())
    }

    /// Truncates the file that holds an address there, since whole entries may follow a damaged one.
    pub(crate) fn cut_at(&self, physical: u64) -> Result<(), StoreError> {
        let holds = |file: &SegmentFile| (file.base..file.end).contains(&physical);
        let Some(SegmentFile { base, .. }) = self.iter().find(holds) else {
            return Ok(());
        };
        let path = self.dir.join(file_name(base));
        let io = |source| StoreError::io("cut segment", &path, source);
        let file = self.disk.open(&path).map_err(io)?;
        file.set_len(physical - base).map_err(io)?;
        file.sync_data().map_err(io)
    }
}
