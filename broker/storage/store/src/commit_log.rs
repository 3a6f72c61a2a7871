//! The log itself: its parts and their locks. `log_state.rs` has what it holds, `flush_queue.rs` what waits for the
//! disk. `append.rs` adds entries, `flush.rs` writes them, `read.rs` reads, `cut.rs` truncates and purges, `recover.rs`
//! opens.
//!
//! Lock order: `io` (one flush or cut at a time), `state`, then one of `queue`, `vote` or the locks of a segment. Files
//! are written under `io` alone.

use std::fmt;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::blocks::Blocks;
use crate::config::LogConfig;
use crate::disk::{Disk, DiskLock};
use crate::error::StoreError;
use crate::flush::{Flusher, Writer};
use crate::flush_queue::{FlushQueue, complete};
use crate::identity::lock_folder;
use crate::log_state::LogState;
use crate::noted_damage::NotedDamage;
use crate::open_segments::OpenSegments;
use crate::position::LogPosition;
use crate::prealloc::{PreallocState, Preallocator};
use crate::record::LogId;
use crate::recover::{self, RecoveryReport};
use crate::space::Space;
use crate::sync::atomic::{AtomicU64, Ordering};
use crate::sync::{Mutex, MutexGuard, RwLock, RwLockReadGuard, RwLockWriteGuard};
use crate::vote::{Hints, VoteFile};

/// Called once for each append, in append order, when its entries are written and, with [`crate::FlushPolicy::Sync`],
/// synced; with an error if that failed. Must not truncate, purge or reset.
pub type Completion = Box<dyn FnOnce(io::Result<()>) + Send>;

/// The Raft log, which is also the commit log. Shared by all threads of the broker.
pub struct CommitLog {
    disk: Arc<dyn Disk>,
    config: LogConfig,
    state: RwLock<LogState>,
    cut_epoch: AtomicU64,
    pub(crate) blocks: Blocks,
    pub(crate) open_segments: OpenSegments,
    pub(crate) queue: FlushQueue,
    io: Mutex<Writer>,
    vote: Mutex<VoteFile>,
    pub(crate) prealloc: PreallocState,
    space: Space,
    damage: NotedDamage,
    _lock: Box<dyn DiskLock>,
}

impl CommitLog {
    /// Opens the log in a data folder, or creates one. `start` is the position of the newest checkpoint: entries before
    /// it are not verified again, which bounds the work. The flusher and the preallocator belong to one thread each.
    /// Corruption is reported without changing anything; a torn end that was never acknowledged is cut.
    pub fn open(
        disk: Arc<dyn Disk>,
        config: LogConfig,
        start: Option<&LogPosition>,
    ) -> Result<(Arc<Self>, Flusher, Preallocator, RecoveryReport), StoreError> {
        let lock = lock_folder(disk.as_ref(), &config.dir)?;
        recover::open(lock, disk, config, start)
    }

    /// Like [`CommitLog::open`], for a caller that already holds the lock of the folder.
    pub fn open_locked(
        lock: Box<dyn DiskLock>,
        disk: Arc<dyn Disk>,
        config: LogConfig,
        start: Option<&LogPosition>,
    ) -> Result<(Arc<Self>, Flusher, Preallocator, RecoveryReport), StoreError> {
        recover::open(lock, disk, config, start)
    }

    /// Assembles the log from what `recover.rs` found.
    pub(crate) fn assemble(
        disk: Arc<dyn Disk>,
        config: LogConfig,
        state: LogState,
        vote: VoteFile,
        lock: Box<dyn DiskLock>,
    ) -> Self {
        Self {
            io: Mutex::new(Writer::new(&state)),
            prealloc: PreallocState::new(&config),
            disk,
            config,
            state: RwLock::new(state),
            cut_epoch: AtomicU64::new(0),
            blocks: Blocks::default(),
            open_segments: OpenSegments::default(),
            queue: FlushQueue::default(),
            vote: Mutex::new(vote),
            space: Space::default(),
            damage: NotedDamage::default(),
            _lock: lock,
        }
    }

    /// Saves the Raft vote, at most 64 bytes; durable on return, and before any later append.
    pub fn save_vote(&self, vote: &[u8]) -> Result<(), StoreError> {
        self.check_alive()?;
        let saved = self.vote_file().save_vote(vote);
        if let Err(error @ StoreError::Io { .. }) = &saved {
            self.fail(&error.to_string());
        }
        saved
    }

    /// The saved vote.
    pub fn read_vote(&self) -> Option<Vec<u8>> {
        self.vote_file().vote().map(<[u8]>::to_vec)
    }

    /// Whether this node may not vote (S5).
    pub fn is_guarded(&self) -> bool {
        self.vote_file().marks().guarded
    }

    /// Keeps the node from voting, even after a restart; durable on return.
    pub fn begin_guard(&self) -> Result<(), StoreError> {
        self.set_guarded(true)
    }

    /// Lets the node vote again; durable on return.
    pub fn end_guard(&self) -> Result<(), StoreError> {
        self.set_guarded(false)
    }

    fn set_guarded(&self, is_guarded: bool) -> Result<(), StoreError> {
        let saved = self.vote_file().set_guarded(is_guarded);
        saved.inspect_err(|error| self.fail(&error.to_string()))
    }

    /// Records the last committed entry as a hint for the next start. Does no I/O: the flusher writes it later.
    pub fn save_committed(&self, committed: LogId) -> Result<(), StoreError> {
        self.state_mut().committed = Some(committed);
        Ok(())
    }

    /// The last committed entry that was recorded; the log may have committed more.
    pub fn committed(&self) -> Option<LogId> {
        self.state().committed
    }

    /// Index of the first entry that is not purged (which may not exist yet).
    pub fn first_index(&self) -> u64 {
        self.state().first_index()
    }

    /// The last entry; the purged one when nothing is stored after it.
    pub fn last_id(&self) -> Option<LogId> {
        self.state().end.id
    }

    /// The last purged entry.
    pub fn purged_id(&self) -> Option<LogId> {
        self.state().purged
    }

    /// Address of the oldest stored byte.
    pub fn min_physical(&self) -> u64 {
        self.state().start_physical
    }

    /// Address one past the last appended byte.
    pub fn max_physical(&self) -> u64 {
        self.state().end.physical
    }

    /// Address up to which everything is synced.
    pub fn flushed_physical(&self) -> u64 {
        self.state().flushed_physical
    }

    /// Index of the last synced entry.
    pub fn flushed_index(&self) -> Option<u64> {
        self.state().flushed_index
    }

    /// Addresses where segments begin, ascending.
    pub fn segment_bases(&self) -> Vec<u64> {
        self.state().segment_bases()
    }

    /// Whether a segment begins at this address.
    pub fn is_segment_base(&self, physical_offset: u64) -> bool {
        self.state().is_segment_base(physical_offset)
    }

    /// How long the oldest unflushed entry has waited. Used to detect stalled disks.
    pub fn oldest_unflushed_since(&self) -> Option<Duration> {
        self.queue.oldest_since().map(|since| self.age(since))
    }

    /// How long the oldest unflushed entry has waited for the disk itself. Unlike
    /// [`CommitLog::oldest_unflushed_since`], it leaves out the time before the flusher took the entry, when the
    /// process may only have been short of CPU time.
    pub fn waits_for_disk_since(&self) -> Option<Duration> {
        self.queue.at_disk_since().map(|since| self.age(since))
    }

    /// Stops accepting appends. The flusher writes what is queued before it reports [`crate::FlushOutcome::Stopped`];
    /// the preallocator stops at once.
    pub fn close(&self) {
        // Under the state lock, so that no append is half done.
        let state = self.state_mut();
        self.queue.close();
        drop(state);
        self.queue.wake_all();
        self.prealloc.wake();
    }

    /// The space that is left for the log.
    pub fn space(&self) -> &Space {
        &self.space
    }

    /// The damage found so far.
    pub fn damage(&self) -> &NotedDamage {
        &self.damage
    }

    /// Settings the log was opened with.
    pub fn config(&self) -> &LogConfig {
        &self.config
    }

    pub(crate) fn now(&self) -> Instant {
        (self.config.now)()
    }

    pub(crate) fn age(&self, since: Instant) -> Duration {
        self.now().saturating_duration_since(since)
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.queue.is_closed()
    }

    pub(crate) fn disk(&self) -> &dyn Disk {
        self.disk.as_ref()
    }

    pub(crate) fn disk_handle(&self) -> Arc<dyn Disk> {
        self.disk.clone()
    }

    pub(crate) fn dir(&self) -> &Path {
        &self.config.dir
    }

    /// Changes whenever the end of the log is cut. A read during which it changed is repeated.
    pub(crate) fn cut_epoch(&self) -> u64 {
        self.cut_epoch.load(Ordering::Acquire)
    }

    /// Must be called with the state locked for writing.
    pub(crate) fn advance_cut_epoch(&self) {
        self.cut_epoch.fetch_add(1, Ordering::AcqRel);
    }

    pub(crate) fn state(&self) -> RwLockReadGuard<'_, LogState> {
        self.state.read().expect("a panic ends the process")
    }

    pub(crate) fn state_mut(&self) -> RwLockWriteGuard<'_, LogState> {
        self.state.write().expect("a panic ends the process")
    }

    pub(crate) fn io(&self) -> MutexGuard<'_, Writer> {
        self.io.lock().expect("a panic ends the process")
    }

    pub(crate) fn vote_file(&self) -> MutexGuard<'_, VoteFile> {
        self.vote.lock().expect("a panic ends the process")
    }

    /// Fails once a write has failed.
    pub(crate) fn check_alive(&self) -> Result<(), StoreError> {
        match &self.state().failed {
            Some(reason) => Err(StoreError::Failed(reason.clone())),
            None => Ok(()),
        }
    }

    /// Records a failed write: nothing more is accepted, and the waiting completions get the error.
    pub(crate) fn fail(&self, reason: &str) {
        self.state_mut()
            .failed
            .get_or_insert_with(|| reason.to_owned());
        complete(self.queue.fail(), Some(reason));
    }

    /// Updates how many bytes are preallocated behind the end of the log.
    pub(crate) fn count_preallocated(&self, state: &LogState) {
        self.space
            .set_preallocated(self.prealloc.bytes_behind(state));
    }

    /// The current hints.
    pub(crate) fn current_hints(&self) -> Hints {
        let state = self.state();
        Hints {
            committed: state.committed,
            synced_physical: state.flushed_physical,
            unsynced_bytes_max: self.config.unsynced_bytes_max(),
        }
    }
}

impl fmt::Debug for CommitLog {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = self.state();
        formatter
            .debug_struct("CommitLog")
            .field("dir", &self.config.dir)
            .field("last_id", &state.end.id)
            .field("max_physical", &state.end.physical)
            .finish_non_exhaustive()
    }
}
