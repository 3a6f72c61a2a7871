//! Settings of the log.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use crate::flush::ASYNC_UNSYNCED_BYTES_MAX;

use crate::disk::Disk;
use crate::record::{HEADER_BYTES, PAYLOAD_BYTES_MAX};

/// When an append counts as complete (`flushDiskType`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FlushPolicy {
    /// After fdatasync.
    Sync,
    /// After the write; an fdatasync follows within `interval`.
    Async {
        /// Longest time written bytes stay without a sync.
        interval: Duration,
    },
}

/// Settings of the log.
#[derive(Debug, Clone)]
pub struct LogConfig {
    /// Data folder: segments, `vote`, `lock`.
    pub dir: PathBuf,
    /// Size of a segment in bytes, 4 KiB or more. Must be the same on all replicas. Source:
    /// RocketMQ `mappedFileSizeCommitLog`.
    pub segment_bytes: u64,
    /// Memory for the newest entries, in bytes.
    pub tail_bytes: u64,
    /// How far ahead of the last entry disk space is allocated, in bytes; 0 turns preallocation off.
    pub preallocate_bytes: u64,
    /// When an append counts as complete.
    pub flush: FlushPolicy,
    /// Most bytes in one write; a larger entry is written alone. At least 64 KiB.
    pub flush_batch_bytes_max: u64,
    /// How many full segments stay open, the most recently read ones. Each takes a file descriptor and 1/4096 of its
    /// size in memory.
    pub open_segments: usize,
    /// The monotonic clock that waiting times and intervals are measured by.
    pub now: fn() -> Instant,
}

impl LogConfig {
    /// Reduces the segment size if the volume holds fewer than four segments: only closed ones can be deleted. The new
    /// size is a power of two, so that volumes of about the same size agree on it.
    #[must_use]
    pub fn fitted_to(mut self, disk: &dyn Disk) -> Self {
        // The folder may not exist yet.
        let space = self.dir.ancestors().find_map(|dir| disk.space(dir).ok());
        let volume = space.map_or(0, |space| space.total_bytes());
        if volume > 0 && self.segment_bytes > volume / 4 {
            let fitting = (volume / 16).next_power_of_two().max(1 << 20);
            self.segment_bytes = self.segment_bytes.min(fitting);
        }
        self
    }

    /// Whether a segment of this length must have been begun with a larger segment size.
    pub(crate) fn is_oversized(&self, bytes: u64) -> bool {
        bytes.saturating_sub((HEADER_BYTES + PAYLOAD_BYTES_MAX) as u64) > self.segment_bytes
    }

    /// The default settings for a data folder.
    pub fn new(dir: impl Into<PathBuf>) -> Self {
        Self {
            dir: dir.into(),
            segment_bytes: 1024 * 1024 * 1024,
            tail_bytes: 32 * 1024 * 1024,
            preallocate_bytes: 64 * 1024 * 1024,
            flush: FlushPolicy::Sync,
            flush_batch_bytes_max: 4 * 1024 * 1024,
            open_segments: 64,
            now: Instant::now,
        }
    }

    /// Most bytes that can be written but not synced at any time: the largest possible torn end.
    pub(crate) fn unsynced_bytes_max(&self) -> u64 {
        match self.flush {
            FlushPolicy::Sync => self.flush_batch_bytes_max,
            FlushPolicy::Async { .. } => ASYNC_UNSYNCED_BYTES_MAX + self.flush_batch_bytes_max,
        }
    }
}
