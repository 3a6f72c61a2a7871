//! Appending: assigns addresses and CRCs to entries, makes them readable and queues them for the flusher.

use std::time::Instant;

use crate::commit_log::{CommitLog, Completion};
use crate::error::StoreError;
use crate::flush_queue::Operation;
use crate::log_state::LogState;
use crate::record::{NewEntry, PAYLOAD_BYTES_MAX};
use crate::sync::RwLockWriteGuard;

impl CommitLog {
    /// Appends entries whose indexes continue the log (the first index is 0). They are readable on return; `done` is
    /// called when they are flushed. On an error nothing was appended and `done` is dropped without a call.
    pub fn append(&self, entries: Vec<NewEntry>, done: Completion) -> Result<(), StoreError> {
        let crcs = entries.iter().map(|entry| crc32c::crc32c(&entry.payload));
        let crcs = crcs.collect();
        self.append_with_crcs(entries, crcs, done)
    }

    /// Like [`CommitLog::append`], with the CRC-32C that each payload had where it was made. If a payload has changed
    /// since, it reads as damaged.
    pub fn append_with_crcs(
        &self,
        entries: Vec<NewEntry>,
        crcs: Vec<u32>,
        done: Completion,
    ) -> Result<(), StoreError> {
        assert_eq!(entries.len(), crcs.len(), "each entry has a CRC");
        let since = self.now();
        check_sizes(&entries)?;
        let mut appender = Appender::of(self)?;
        let mut operations = appender.push(entries, crcs, since)?;
        match operations.last_mut() {
            Some(last) => last.done = Some(done),
            None => operations.push(Operation {
                entry: None,
                done: Some(done),
                since,
            }),
        }
        appender.queue(operations);
        Ok(())
    }
}

/// Adds entries, while holding the lock of the state.
struct Appender<'a> {
    log: &'a CommitLog,
    state: RwLockWriteGuard<'a, LogState>,
}

impl<'a> Appender<'a> {
    /// Fails if the log accepts no more entries.
    fn of(log: &'a CommitLog) -> Result<Self, StoreError> {
        let state = log.state_mut();
        if let Some(reason) = &state.failed {
            return Err(StoreError::Failed(reason.clone()));
        }
        if log.is_closed() {
            return Err(StoreError::Closed);
        }
        Ok(Self { log, state })
    }

    /// Gives the entries their addresses and makes them readable. Returns the work for the flusher.
    fn push(
        &mut self,
        entries: Vec<NewEntry>,
        crcs: Vec<u32>,
        since: Instant,
    ) -> Result<Vec<Operation>, StoreError> {
        let (state, config) = (&mut *self.state, self.log.config());
        state.check_continuous(&entries)?;
        let operations = entries.into_iter().zip(crcs).map(|(entry, crc)| Operation {
            entry: Some(state.push(config, entry, crc)),
            done: None,
            since,
        });
        let operations = operations.collect();
        state.tail.evict(config.tail_bytes, state.written_sequence);
        self.log.count_preallocated(state);
        Ok(operations)
    }

    /// Hands the work to the flusher, still under the lock, so that its queue is in address order.
    fn queue(self, operations: Vec<Operation>) {
        let is_idle = self.log.queue.add(operations);
        drop(self.state);
        if is_idle {
            self.log.queue.wake_one();
        }
    }
}

/// Fails if a payload is too large.
fn check_sizes(entries: &[NewEntry]) -> Result<(), StoreError> {
    for entry in entries {
        if entry.payload.len() > PAYLOAD_BYTES_MAX {
            let (size, max) = (entry.payload.len() as u64, PAYLOAD_BYTES_MAX as u64);
            return Err(StoreError::TooLarge {
                what: "entry",
                size,
                max,
            });
        }
    }
    Ok(())
}
