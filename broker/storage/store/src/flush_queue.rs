//! The queue of appended entries that are not flushed yet. The flusher sleeps here while there is nothing to do.

use std::collections::VecDeque;
use std::fmt;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;

use crate::commit_log::Completion;
use crate::record::HEADER_BYTES;
use crate::segment::Segment;
use crate::sync::atomic::{AtomicBool, Ordering};
use crate::sync::{Condvar, Mutex, MutexGuard};

/// Passes entries from appending threads to the flusher, in address order.
#[derive(Debug, Default)]
pub(crate) struct FlushQueue {
    waiting: Mutex<Waiting>,
    pub(crate) work: Condvar,
    closed: AtomicBool,
}

/// The content of the queue and the state of the flusher.
#[derive(Debug, Default)]
pub(crate) struct Waiting {
    pub(crate) operations: VecDeque<Operation>,
    /// When the oldest operation of the running flush was appended.
    pub(crate) in_flight_since: Option<Instant>,
    /// When the flusher began to write or sync.
    pub(crate) writing_since: Option<Instant>,
    /// The flusher sleeps and must be woken up.
    pub(crate) idle: bool,
    /// A write has failed, so there is nothing to wait for.
    pub(crate) failed: bool,
}

/// One entry to write, or the completion of an append without entries.
pub(crate) struct Operation {
    pub(crate) entry: Option<PendingEntry>,
    pub(crate) done: Option<Completion>,
    pub(crate) since: Instant,
}

/// An entry on its way to its segment.
#[derive(Debug)]
pub(crate) struct PendingEntry {
    pub(crate) segment: Arc<Segment>,
    pub(crate) header: [u8; HEADER_BYTES],
    pub(crate) payload: Bytes,
    pub(crate) physical: u64,
    pub(crate) index: u64,
    pub(crate) sequence: u64,
}

impl FlushQueue {
    pub(crate) fn lock(&self) -> MutexGuard<'_, Waiting> {
        self.waiting.lock().expect("a panic ends the process")
    }

    /// Adds operations. Returns true if the flusher sleeps: [`Self::wake_one`] must follow.
    pub(crate) fn add(&self, operations: Vec<Operation>) -> bool {
        let mut waiting = self.lock();
        waiting.operations.extend(operations);
        waiting.idle
    }

    /// Notifies without holding a lock that the flusher would have to wait for.
    pub(crate) fn wake_one(&self) {
        self.work.notify_one();
    }

    /// Sleeps until an operation is queued, periodic work is due, or the log is closed or has failed.
    pub(crate) fn wait(&self, upkeep_due_in: impl FnOnce() -> Option<Duration>) {
        let must_not_wait = |waiting: &Waiting| {
            !waiting.operations.is_empty() || waiting.failed || self.is_closed()
        };
        if must_not_wait(&self.lock()) {
            return;
        }
        let upkeep_in = upkeep_due_in();
        let mut waiting = self.lock();
        if !must_not_wait(&waiting) {
            waiting.idle = true;
            waiting = match upkeep_in {
                Some(wait) => {
                    self.work
                        .wait_timeout(waiting, wait)
                        .expect("a panic ends the process")
                        .0
                }
                None => self.work.wait(waiting).expect("a panic ends the process"),
            };
            waiting.idle = false;
        }
    }

    /// Takes the oldest operations that fit into one write to one segment.
    pub(crate) fn take_batch(&self, bytes_max: u64) -> Vec<Operation> {
        let mut waiting = self.lock();
        let mut segment: Option<u64> = None;
        let mut bytes = 0;
        let mut count = 0;
        for operation in &waiting.operations {
            if let Some(entry) = &operation.entry {
                bytes += entry.bytes();
                let base = entry.segment.base;
                if *segment.get_or_insert(base) != base || (count > 0 && bytes > bytes_max) {
                    break;
                }
            }
            count += 1;
        }
        let batch: Vec<Operation> = waiting.operations.drain(..count).collect();
        waiting.in_flight_since = batch.first().map(|operation| operation.since);
        batch
    }

    /// Records that the flusher writes or syncs since `now`, unless it already did.
    pub(crate) fn begin_writing(&self, now: Instant) {
        self.lock().writing_since.get_or_insert(now);
    }

    /// When the oldest operation that is not flushed was appended.
    pub(crate) fn oldest_since(&self) -> Option<Instant> {
        self.lock().oldest_since()
    }

    /// Since when the oldest unflushed operation waits for the disk, as opposed to the flusher.
    pub(crate) fn at_disk_since(&self) -> Option<Instant> {
        let waiting = self.lock();
        Some(waiting.oldest_since()?.max(waiting.writing_since?))
    }

    /// Records that a write has failed. Returns the queued operations.
    pub(crate) fn fail(&self) -> Vec<Operation> {
        let mut waiting = self.lock();
        waiting.failed = true;
        self.work.notify_all();
        waiting.operations.drain(..).collect()
    }

    /// Closes the queue. The state of the log must be locked, so that no append is half done; [`Self::wake_all`] must
    /// follow.
    pub(crate) fn close(&self) {
        self.closed.store(true, Ordering::Release);
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Acquire)
    }

    /// Notifies under the lock that the flusher holds while it decides whether to sleep.
    pub(crate) fn wake_all(&self) {
        let _waiting = self.lock();
        self.work.notify_all();
    }
}

impl Waiting {
    fn oldest_since(&self) -> Option<Instant> {
        let first = self.operations.front().map(|operation| operation.since);
        self.in_flight_since.or(first)
    }
}

impl PendingEntry {
    pub(crate) fn bytes(&self) -> u64 {
        (HEADER_BYTES + self.payload.len()) as u64
    }
}

/// Calls the completions in order.
pub(crate) fn complete(operations: Vec<Operation>, failure: Option<&str>) {
    for operation in operations {
        if let Some(done) = operation.done {
            done(match failure {
                None => Ok(()),
                Some(reason) => Err(io::Error::other(reason.to_owned())),
            });
        }
    }
}

impl fmt::Debug for Operation {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("Operation")
            .field("entry", &self.entry)
            .finish_non_exhaustive()
    }
}
