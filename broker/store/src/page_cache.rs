//! Keeps a log that has no consumers from filling the page cache. Its writes then reuse the same memory, which costs
//! less than fresh or reclaimed pages, and leave the cache to the logs that are read.

use crate::commit_log::CommitLog;
use crate::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// The newest bytes of the log stay cached in any case: for the key index, and for consumers after a failover.
const KEPT_BYTES: u64 = 64 * 1024 * 1024;

/// How much of the log stays in the page cache. At first, the system decides alone.
#[derive(Debug, Default)]
pub struct PageCache {
    is_limited: AtomicBool,
    /// Address up to which bytes were evicted, or left to the system.
    passed: AtomicU64,
}

impl PageCache {
    /// Sets whether only the newest 64 MiB of what is written stay cached.
    pub fn set_limited(&self, is_limited: bool) {
        self.is_limited.store(is_limited, Ordering::Relaxed);
    }

    /// Evicts what has become old since the last call, if the cache is limited.
    pub(crate) fn trim(&self, log: &CommitLog) {
        self.trim_to(log, log.flushed_physical().saturating_sub(KEPT_BYTES));
    }

    fn trim_to(&self, log: &CommitLog, to: u64) {
        let from = self.passed.swap(to, Ordering::Relaxed);
        if from >= to || !self.is_limited.load(Ordering::Relaxed) {
            return;
        }
        let pieces = log.state().segments_of(from, to, to);
        for piece in pieces {
            let base = piece.segment.base;
            if let Some(file) = piece.segment.handle.if_open() {
                file.evict(from.saturating_sub(base)..piece.to - base);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::log_tests::{append_flushed, open};
    use crate::test_disk::MemoryDisk;

    #[test]
    fn old_bytes_are_evicted_once_and_only_while_the_cache_is_limited() {
        let disk = MemoryDisk::default();
        let (log, ..) = open(&disk, None).unwrap();
        append_flushed(&log, 1, 7, 1000);
        let (cache, second) = (log.page_cache(), log.segment_bases()[1]);
        cache.trim_to(&log, 1000);
        cache.set_limited(true);
        for to in [2000, 2000, second + 500] {
            cache.trim_to(&log, to);
        }
        cache.trim(&log);
        assert_eq!(disk.evicted(), [1000..2000, 2000..second, 0..500]);
    }
}
