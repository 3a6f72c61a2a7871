//! Writing the log. Waiting entries are taken as one batch, written with one write, synced with one fdatasync and
//! completed in order, while the next batch gathers. A failed write or sync is final.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::commit_log::CommitLog;
use crate::config::FlushPolicy;
use crate::disk::DiskFile;
use crate::error::StoreError;
use crate::flush_queue::{Operation, PendingEntry, complete};
use crate::log_state::LogState;
use crate::segment::Segment;
use crate::vote::Hints;
use crate::zero_fill::ZeroFill;

/// With [`FlushPolicy::Async`], the log is synced before more than this is written without a sync.
pub(crate) const ASYNC_UNSYNCED_BYTES_MAX: u64 = 64 * 1024 * 1024;
/// Hints (committed, synced) are written at most this often.
const HINT_INTERVAL: Duration = Duration::from_millis(100);
/// Hints are synced at most this often, and no later than this after they changed. After a power cut, damage to bytes
/// written since the last sync of the hints cannot be told from a torn write.
const HINT_SYNC_INTERVAL: Duration = Duration::from_secs(1);
/// Payloads up to this size are copied into one buffer with their headers; larger ones are written from where they are.
const COPY_BYTES_MAX: usize = 4096;

/// Result of one call of [`Flusher::run_once`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FlushOutcome {
    /// A batch was flushed.
    Flushed {
        /// Number of entries in the batch.
        entries: usize,
        /// Bytes written.
        bytes: u64,
        /// Time spent in write and fdatasync.
        took: Duration,
    },
    /// There was nothing to write; periodic work may have been done.
    Idle,
    /// The log was closed and everything is on disk. Do not call again.
    Stopped,
    /// A write failed; the process must end.
    Failed(String),
}

/// Writes the log. Belongs to one thread, which calls [`Flusher::run_once`] until it returns [`FlushOutcome::Stopped`].
#[derive(Debug)]
pub struct Flusher {
    pub(crate) log: Arc<CommitLog>,
}

/// State that flushing keeps from batch to batch. Only the holder of its lock writes.
#[derive(Debug)]
pub(crate) struct Writer {
    /// The segment last written.
    pub(crate) active: Option<Arc<Segment>>,
    /// Index of the last entry written.
    pub(crate) written_index: Option<u64>,
    scratch: Vec<u8>,
    zero_fill: ZeroFill,
    unsynced_bytes: u64,
    unsynced_since: Option<Instant>,
    hinted: Hints,
    hinted_at: Option<Instant>,
    hints_synced: Hints,
    hints_synced_at: Option<Instant>,
}

impl Writer {
    /// Continues after the last written entry.
    pub(crate) fn new(state: &LogState) -> Self {
        let active = state.segments.last();
        Self {
            active: active.filter(|segment| segment.is_on_disk()).cloned(),
            written_index: state.flushed_index,
            scratch: Vec::new(),
            zero_fill: ZeroFill::default(),
            unsynced_bytes: 0,
            unsynced_since: None,
            hinted: Hints::default(),
            hinted_at: None,
            hints_synced: Hints::default(),
            hints_synced_at: None,
        }
    }

    /// After a cut, the hints in the file are no longer true, and must be written again.
    pub(crate) fn forget_hints(&mut self) {
        self.hinted = Hints::default();
        self.hints_synced = Hints::default();
    }
}

impl Flusher {
    pub(crate) fn new(log: Arc<CommitLog>) -> Self {
        Self { log }
    }

    /// Waits for entries and flushes one batch. Returns [`FlushOutcome::Idle`] from time to time.
    pub fn run_once(&mut self) -> FlushOutcome {
        self.wait_for_work();
        self.run_ready()
    }

    pub(crate) fn wait_for_work(&self) {
        let log = &self.log;
        log.queue.wait(|| log.io().upkeep_due_in(log));
    }

    /// Marks the disk as busy from now on, although [`Flusher::run_ready`] is called later. For a simulated disk whose
    /// delay comes before the work.
    pub fn begin(&self) {
        self.log.queue.begin_writing(self.log.now());
    }

    /// Like [`Flusher::run_once`], but without waiting.
    pub fn run_ready(&mut self) -> FlushOutcome {
        let mut io = self.log.io();
        if let Err(error) = self.log.check_alive() {
            return FlushOutcome::Failed(error.to_string());
        }
        // Read before the batch is taken. Once the log is closed, all accepted appends are in the queue; but if this
        // were read later, an append and the close could both come after an empty batch was taken.
        let is_closed = self.log.is_closed();
        let outcome = io.flush_batch(&self.log);
        if outcome == FlushOutcome::Idle && is_closed {
            return match io.finish(&self.log) {
                Ok(()) => FlushOutcome::Stopped,
                Err(error) => fail(&self.log, Vec::new(), &error),
            };
        }
        outcome
    }
}

impl Writer {
    /// Like [`CommitLog::flush`], for callers that hold `io`.
    pub(crate) fn flush_all(&mut self, log: &CommitLog) -> Result<(), StoreError> {
        loop {
            log.check_alive()?;
            match self.flush_batch(log) {
                FlushOutcome::Flushed { .. } => {}
                FlushOutcome::Failed(reason) => return Err(StoreError::Failed(reason)),
                FlushOutcome::Idle | FlushOutcome::Stopped => break,
            }
        }
        self.sync_unsynced(log)
            .inspect_err(|error| log.fail(&error.to_string()))
    }

    /// Writes one batch, syncs it according to the policy, and completes it.
    pub(crate) fn flush_batch(&mut self, log: &CommitLog) -> FlushOutcome {
        let batch = log.queue.take_batch(log.config().flush_batch_bytes_max);
        let started = log.now();
        log.queue.begin_writing(started);
        let entries = batch
            .iter()
            .filter(|operation| operation.entry.is_some())
            .count();
        let bytes = batch
            .iter()
            .flat_map(|op| &op.entry)
            .map(PendingEntry::bytes)
            .sum();
        let result = self
            .write_batch(log, &batch)
            .and_then(|()| self.upkeep(log));
        if let Err(error) = result {
            return fail(log, batch, &error);
        }
        let took = log.age(started);
        log.queue.lock().writing_since = None;
        if batch.is_empty() {
            return FlushOutcome::Idle;
        }
        log.queue.lock().in_flight_since = None;
        complete(batch, None);
        FlushOutcome::Flushed {
            entries,
            bytes,
            took,
        }
    }

    pub(crate) fn write_batch(
        &mut self,
        log: &CommitLog,
        batch: &[Operation],
    ) -> Result<(), StoreError> {
        let entries: Vec<&PendingEntry> = batch.iter().filter_map(|op| op.entry.as_ref()).collect();
        let (Some(first), Some(last)) = (entries.first(), entries.last()) else {
            return Ok(());
        };
        let segment = &first.segment;
        if self
            .active
            .as_ref()
            .is_none_or(|active| !Arc::ptr_eq(active, segment))
        {
            self.roll(log, segment)?;
        }
        let end = last.physical + last.bytes();
        let takes_free_space = end > segment.initialised();
        segment.claim(end);
        let file = segment.file(log.disk())?;
        let io = |source| StoreError::io("write segment", segment.path(), source);
        let offsets = first.physical - segment.base..end - segment.base;
        let mut write =
            || write_entries(file.as_ref(), &entries, &mut self.scratch, offsets.start).map_err(io);
        match write() {
            Err(error) if error.is_out_of_space() => log.prealloc.instead_of_spare(log, write)?,
            written => written?,
        }
        if log.config().flush == FlushPolicy::Sync {
            let allocated = segment.initialised() - segment.base;
            self.zero_fill
                .follow(file.as_ref(), offsets, allocated)
                .map_err(io)?;
        }
        if takes_free_space {
            // Once these entries are answered, the room for the next ones must be without them. If measuring fails, the
            // old value stays.
            let _ = log.space().measure(log.disk(), log.dir());
        }
        segment.set_written(end);
        self.written_index = Some(last.index);
        self.unsynced_bytes += end - first.physical;
        let since = batch.first().map_or_else(|| log.now(), |first| first.since);
        self.unsynced_since.get_or_insert(since);
        let sync_now = match log.config().flush {
            FlushPolicy::Sync => true,
            FlushPolicy::Async { .. } => self.unsynced_bytes >= ASYNC_UNSYNCED_BYTES_MAX,
        };
        log.state_mut().written_sequence = last.sequence;
        if sync_now {
            self.sync_unsynced(log)?;
        }
        log.prealloc.request(segment);
        Ok(())
    }

    /// Syncs everything written and advances the flushed position.
    fn sync_unsynced(&mut self, log: &CommitLog) -> Result<(), StoreError> {
        let (Some(segment), Some(_)) = (&self.active, self.unsynced_since) else {
            return Ok(());
        };
        segment
            .file(log.disk())?
            .sync_data()
            .map_err(|source| StoreError::io("fdatasync segment", segment.path(), source))?;
        self.unsynced_since = None;
        self.unsynced_bytes = 0;
        let written = segment.written();
        let mut state = log.state_mut();
        state.flushed_physical = written;
        state.flushed_index = self.written_index;
        Ok(())
    }

    /// Seals the active segment and creates the file of the next. The old one is synced first, so that the existence of
    /// a segment proves that the one before it is whole.
    fn roll(&mut self, log: &CommitLog, next: &Arc<Segment>) -> Result<(), StoreError> {
        self.sync_unsynced(log)?;
        if let Some(old) = self.active.take().filter(|old| old.base < next.base) {
            let file = old.file(log.disk())?;
            let mut allocation = old.allocation();
            allocation.sealed = true;
            file.set_len(old.written() - old.base)
                .map_err(|source| StoreError::io("seal segment", old.path(), source))?;
            drop(allocation);
            log.note_used(&old);
            log.prealloc.add_sealed(&old);
        }
        if !next.is_on_disk() {
            log.prealloc.make_file(log.disk(), next)?;
            log.disk()
                .sync_dir(log.dir())
                .map_err(|source| StoreError::io("sync", log.dir(), source))?;
        }
        self.active = Some(next.clone());
        Ok(())
    }

    /// Does periodic work: the sync of [`FlushPolicy::Async`], and the hints.
    fn upkeep(&mut self, log: &CommitLog) -> Result<(), StoreError> {
        if let (FlushPolicy::Async { interval }, Some(since)) =
            (log.config().flush, self.unsynced_since)
            && log.age(since) >= interval
        {
            self.sync_unsynced(log)?;
        }
        let is_fresh = |at: Option<Instant>, interval| at.is_some_and(|at| log.age(at) < interval);
        if is_fresh(self.hinted_at, HINT_INTERVAL)
            && is_fresh(self.hints_synced_at, HINT_SYNC_INTERVAL)
        {
            return Ok(());
        }
        let hints = log.current_hints();
        if hints != self.hints_synced && !is_fresh(self.hints_synced_at, HINT_SYNC_INTERVAL) {
            log.vote_file().sync_hints(hints)?;
            self.hints_synced = hints;
            self.hints_synced_at = Some(log.now());
        } else if hints != self.hinted {
            log.vote_file().write_hints(hints)?;
        }
        self.hinted = hints;
        self.hinted_at = Some(log.now());
        Ok(())
    }

    /// Time until periodic work is due; `None` if there is none until the next append.
    pub(crate) fn upkeep_due_in(&self, log: &CommitLog) -> Option<Duration> {
        let hints = log.current_hints();
        let hint = (hints != self.hinted).then_some(HINT_INTERVAL);
        let hint_sync = (hints != self.hints_synced).then(|| {
            let since = self.hints_synced_at.map(|at| log.age(at));
            HINT_SYNC_INTERVAL.saturating_sub(since.unwrap_or(HINT_SYNC_INTERVAL))
        });
        let sync = match (log.config().flush, self.unsynced_since) {
            (FlushPolicy::Async { interval }, Some(since)) => {
                Some(interval.saturating_sub(log.age(since)))
            }
            _ => None,
        };
        hint.into_iter().chain(hint_sync).chain(sync).min()
    }

    /// Final sync and hints, before the process ends.
    pub(crate) fn finish(&mut self, log: &CommitLog) -> Result<(), StoreError> {
        self.sync_unsynced(log)?;
        let hints = log.current_hints();
        log.vote_file().save_hints(hints)
    }
}

impl CommitLog {
    /// Flushes everything appended so far on the caller's thread, and syncs it whatever the policy is.
    pub fn flush(&self) -> Result<(), StoreError> {
        self.io().flush_all(self)
    }

    /// Like [`CommitLog::flush`], and then saves the hints durably. For a process that is about to end and does not wait
    /// for the flusher: without the synced length, the next start would take a lost end for a torn write.
    pub fn flush_with_hints(&self) -> Result<(), StoreError> {
        let mut io = self.io();
        io.flush_all(self)?;
        io.finish(self)
    }
}

/// Fails the log because a batch could not be flushed.
fn fail(log: &CommitLog, batch: Vec<Operation>, error: &StoreError) -> FlushOutcome {
    let reason = error.to_string();
    // The failure is set first, so that completions see it; then they are called in order.
    log.state_mut().failed.get_or_insert_with(|| reason.clone());
    complete(batch, Some(&reason));
    log.fail(&reason);
    FlushOutcome::Failed(reason)
}

/// Writes with one call: headers and small payloads joined in `scratch`, large payloads from where they are.
fn write_entries(
    file: &dyn DiskFile,
    entries: &[&PendingEntry],
    scratch: &mut Vec<u8>,
    offset: u64,
) -> io::Result<()> {
    scratch.clear();
    // Positions in `scratch` where a payload that was not copied belongs.
    let mut breaks: Vec<(usize, &[u8])> = Vec::new();
    for entry in entries {
        scratch.extend_from_slice(&entry.header);
        if entry.payload.len() <= COPY_BYTES_MAX {
            scratch.extend_from_slice(&entry.payload);
        } else {
            breaks.push((scratch.len(), &entry.payload));
        }
    }
    if breaks.is_empty() {
        return file.write_all_at(scratch, offset);
    }
    let mut parts: Vec<&[u8]> = Vec::with_capacity(breaks.len() * 2 + 1);
    let mut from = 0;
    for (at, payload) in breaks {
        parts.push(&scratch[from..at]);
        parts.push(payload);
        from = at;
    }
    parts.push(&scratch[from..]);
    file.write_parts_at(&parts, offset)
}
