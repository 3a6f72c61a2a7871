//! Keeps a copy of entries that are about to be truncated, although they may have been committed. The copy is a log of
//! its own, in `truncated-N` below the folder of the segments, so the tools for stopped brokers can read it.

use std::path::PathBuf;

use crate::commit_log::CommitLog;
use crate::config::LogConfig;
use crate::error::StoreError;
use crate::record::{HEADER_BYTES, LogId, NewEntry};
use crate::set_aside::free_name;

/// Bytes of entries in memory at a time.
const STEP_BYTES: u64 = 4 << 20;

impl CommitLog {
    /// Copies the entries after `index`, and returns the folder of the copy; `None` if there are none. Durable on
    /// return. Must not run concurrently with appends.
    pub fn set_aside_after(&self, index: u64) -> Result<Option<PathBuf>, StoreError> {
        let Some(last) = self.last_id().filter(|last| last.index > index) else {
            return Ok(None);
        };
        let (disk, own) = (self.disk(), &self.config().dir);
        let dir = own.join(free_name(disk, "truncated", &[own])?);
        let config = LogConfig {
            dir: dir.clone(),
            preallocate_bytes: 0,
            ..self.config().clone()
        };
        let (copy, ..) = Self::open(self.disk_handle(), config, None)?;
        let mut next = index + 1;
        while next <= last.index {
            let read = self.read(next, last.index + 1, STEP_BYTES)?;
            if let Some(first) = read.first().filter(|_| next == index + 1) {
                // The messages keep their addresses; the chain of checksums begins anew.
                let before = LogId { index, ..first.id };
                copy.reset(before, first.payload_physical() - HEADER_BYTES as u64, 0)?;
            }
            next += read.len() as u64;
            let entries = read.into_iter().map(|entry| NewEntry {
                id: entry.id,
                kind: entry.kind,
                count: entry.count,
                payload: entry.payload,
            });
            // The flush reports whether the write succeeded.
            copy.append(entries.collect(), Box::new(drop))?;
            copy.flush_with_hints()?;
        }
        copy.close();
        Ok(Some(dir))
    }
}
