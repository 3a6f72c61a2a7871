//! The replicated data of this node as the handlers see it: state machine, consume queue and commit
//! log. One task applies entries, in log order; everything else only reads.
//!
//! Owns the state lock, which is held for one entry at a time and never across an await. Only the
//! locks inside the consume queue and the long poll are taken while it is held.

use std::{
    collections::{BTreeSet, VecDeque},
    sync::{
        Arc,
        atomic::{AtomicU8, AtomicU64, Ordering},
    },
};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard, RwLock};
use raftmq_remoting::name::SCHEDULE_TOPIC;
use raftmq_state::{
    ApplyError, EntryPosition, Output, Reply, State, UserTable,
    level::{LEVEL_FLOOR, LEVEL_MIN},
};
use raftmq_store::{
    CommitLog, StoreError,
    index::{IndexUnit, QueueIndex},
};
use tokio::sync::watch;

use crate::{
    checkpoint::reset_index, kept, limits::NAMESRV_TOPIC_CHANGES_KEPT, long_poll::LongPoll,
};

/// Largest step back of a clock that the timestamps of messages do not follow. Clock corrections, and
/// differences between the clocks of two leaders, are smaller. Unit: ms.
const SET_BACK_MAX_MS: u64 = 60_000;

/// Returns the timestamp of messages after `last_ms` when the clock shows `next_ms`. It does not go back for a
/// clock correction. But if a clock was far ahead for a moment, messages must not get its time, nor be kept from
/// deletion, for as long as it was ahead.
pub(crate) fn newest_time(last_ms: u64, next_ms: u64) -> u64 {
    if last_ms.saturating_sub(next_ms) > SET_BACK_MAX_MS {
        next_ms
    } else {
        next_ms.max(last_ms)
    }
}

/// To be called before taking a lock under which the state is read. With the feature `checked-locks`, it panics if this
/// thread holds the state lock: two threads that take both locks in opposite orders can deadlock.
#[track_caller]
#[inline]
pub fn check_lock_order() {
    #[cfg(feature = "checked-locks")]
    crate::checked_read::assert_none_held();
}

/// Why an entry could not be applied. Each of these errors ends the process: going on would let
/// this replica diverge from the others.
#[derive(Debug, thiserror::Error)]
pub enum MachineError {
    /// The entry's payload is not one that any version of this program wrote.
    #[error("apply entry {index}: {source}")]
    Apply {
        /// Log index of the entry.
        index: u64,
        /// Error of the state machine.
        source: ApplyError,
    },
}

/// Recently changed topics, by the counter of the topic table. Recorded after the changes are visible.
#[derive(Debug)]
struct TopicChanges {
    /// Changes up to this counter are no longer kept.
    forgotten: u64,
    newest: u64,
    names: VecDeque<(u64, String)>,
}

impl TopicChanges {
    fn after(counter: u64) -> Self {
        Self {
            forgotten: counter,
            newest: counter,
            names: VecDeque::new(),
        }
    }

    fn note(&mut self, changes: impl Iterator<Item = (u64, String)>) {
        for (counter, name) in changes {
            self.newest = counter;
            self.names.push_back((counter, name));
            if self.names.len() > NAMESRV_TOPIC_CHANGES_KEPT
                && let Some((forgotten, _)) = self.names.pop_front()
            {
                self.forgotten = forgotten;
            }
        }
    }

    fn names_after(&self, counter: u64) -> Option<BTreeSet<String>> {
        let names = self.names.iter().rev();
        let newer = names.take_while(|(number, _)| *number > counter);
        (counter >= self.forgotten).then(|| newer.map(|(_, name)| name.clone()).collect())
    }
}

/// State machine, consume queue and commit log of this node.
#[derive(Debug)]
pub struct Machine {
    state: RwLock<State>,
    index: Arc<QueueIndex>,
    log: Arc<CommitLog>,
    pub(crate) long_poll: Arc<LongPoll>,
    /// Counts changes of topics and groups; the registrar and the caches of handlers watch it.
    metadata_version: watch::Sender<u64>,
    topic_changes: Mutex<TopicChanges>,
    /// Store timestamp of the newest applied entry, see [`newest_time`]. Unit: ms since 1970. Written by the
    /// apply task only.
    last_store_timestamp_ms: AtomicU64,
    /// Incremented when a timer message is stored or recalled.
    timer_version: watch::Sender<u64>,
    /// Incremented when another popped message becomes the next one due.
    pop_version: watch::Sender<u64>,
    /// Feature level of the group, readable without the state lock.
    level: AtomicU8,
    /// The users and their revision, likewise: permissions are also checked while that lock is held.
    users: watch::Sender<UserTable>,
    user_revision: AtomicU64,
}

impl Machine {
    /// Creates the machine from recovered parts; `state` and `index` are as of the same checkpoint.
    #[must_use]
    pub fn new(
        state: State,
        index: Arc<QueueIndex>,
        log: Arc<CommitLog>,
        long_poll: Arc<LongPoll>,
        last_store_timestamp_ms: u64,
    ) -> Self {
        kept::show_all(&index, &state);
        Self {
            level: AtomicU8::new(state.level()),
            users: watch::Sender::new(state.users.clone()),
            user_revision: AtomicU64::new(state.users.revision()),
            timer_version: watch::Sender::new(0),
            pop_version: watch::Sender::new(0),
            topic_changes: Mutex::new(TopicChanges::after(state.topics.version().counter)),
            state: RwLock::new(state),
            index,
            log,
            long_poll,
            metadata_version: watch::Sender::new(0),
            last_store_timestamp_ms: AtomicU64::new(last_store_timestamp_ms),
        }
    }

    /// Returns read access to the replicated state. Hold it only briefly: it blocks applying. A thread that asks for it
    /// again while it holds it can deadlock.
    #[cfg(not(feature = "checked-locks"))]
    pub fn state(&self) -> parking_lot::RwLockReadGuard<'_, State> {
        self.state.read()
    }

    /// Returns read access to the replicated state.
    ///
    /// # Panics
    /// If this thread holds it already.
    #[cfg(feature = "checked-locks")]
    #[track_caller]
    pub fn state(&self) -> crate::checked_read::CheckedRead<'_, State> {
        crate::checked_read::CheckedRead::new(&self.state)
    }

    /// Returns the formation id of the log; `None` if it has none yet, or while a snapshot replaces the state.
    /// That takes long with many queues, and Raft's thread must not wait for it.
    pub(crate) fn formation(&self) -> Option<String> {
        self.state.try_read()?.formation().map(str::to_owned)
    }

    /// Returns the consume queue.
    #[must_use]
    pub fn index(&self) -> &Arc<QueueIndex> {
        &self.index
    }

    /// Returns the commit log.
    #[must_use]
    pub fn log(&self) -> &Arc<CommitLog> {
        &self.log
    }

    /// Returns a receiver that fires at every change of topics or groups.
    #[must_use]
    pub fn metadata_changes(&self) -> watch::Receiver<u64> {
        self.metadata_version.subscribe()
    }

    /// Returns a receiver that fires when a timer message is stored or recalled, since another one may then be next.
    #[must_use]
    pub fn timer_changes(&self) -> watch::Receiver<u64> {
        self.timer_version.subscribe()
    }

    /// Returns a receiver that fires when another popped message becomes the next one due.
    #[must_use]
    pub fn pop_changes(&self) -> watch::Receiver<u64> {
        self.pop_version.subscribe()
    }

    /// Returns the number of the newest topic change, and the names of the topics that changed
    /// after change `counter`, including deleted ones; `None` if there were too many to remember.
    pub fn topics_changed_after(&self, counter: u64) -> (u64, Option<BTreeSet<String>>) {
        let changes = self.topic_changes();
        (changes.newest, changes.names_after(counter))
    }

    /// Returns the number of the newest topic change.
    pub fn newest_topic_change(&self) -> u64 {
        self.topic_changes().newest
    }

    fn topic_changes(&self) -> MutexGuard<'_, TopicChanges> {
        self.topic_changes.lock()
    }

    /// Returns the store timestamp of the newest applied entry. Unit: ms since 1970; 0 = none yet.
    #[must_use]
    pub fn last_store_timestamp_ms(&self) -> u64 {
        self.last_store_timestamp_ms.load(Ordering::Relaxed)
    }

    /// Returns the feature level of the group.
    #[must_use]
    pub fn level(&self) -> u8 {
        self.level.load(Ordering::Relaxed)
    }

    /// Returns the users, and their changes. A change is visible before any message that follows it in the log.
    pub fn users(&self) -> watch::Receiver<UserTable> {
        self.users.subscribe()
    }

    /// Returns the revision of [`Self::users`] without a lock.
    pub fn user_revision(&self) -> u64 {
        self.user_revision.load(Ordering::Acquire)
    }

    fn publish_users(&self, users: &UserTable) {
        if users.revision() != self.user_revision() {
            self.users.send_modify(|published| {
                published.clone_from(users);
                self.user_revision
                    .store(users.revision(), Ordering::Release);
            });
        }
    }

    /// Returns whether no leader has set up the group yet. The first one raises the feature level, if it may, and then
    /// creates the system topics.
    pub fn is_new(&self) -> bool {
        self.level() == LEVEL_MIN && self.state().topic(SCHEDULE_TOPIC).is_none()
    }

    /// Returns whether the state is that of an earlier release, which no leader has raised to `LEVEL_FLOOR` yet.
    pub fn is_below_floor(&self) -> bool {
        self.level() < LEVEL_FLOOR && !self.is_new()
    }

    /// Reads the bytes of one stored message record, as committed: offset fields are still zero. If its segment is
    /// purged, they come from its pack.
    ///
    /// # Errors
    /// When the range is not (or no longer) in the log, or cannot be read.
    pub fn read_record(&self, physical_offset: u64, size: u32) -> Result<Bytes, StoreError> {
        let (mut location, mut read) = (
            physical_offset,
            self.log.read_bytes(physical_offset, size as usize),
        );
        // The pack may be purged too before it is read, and then there is a newer one.
        while matches!(read, Err(StoreError::OutOfRange { .. }))
            && location < self.log.min_physical()
            && let Some((_, copy)) = self
                .index
                .locate(physical_offset)?
                .filter(|(_, copy)| *copy > location)
        {
            (location, read) = (copy, self.log.read_bytes(copy, size as usize));
        }
        read
    }

    /// Returns the first and next offset of a queue, according to what the log still has. A purge updates the
    /// consume queue only when the files are deleted, which may take a minute; until then its own first offset
    /// refers to a deleted message. May wait for the disk.
    #[must_use]
    pub fn bounds_in_log(&self, queue: u32) -> (u64, u64) {
        self.index.set_min_physical(self.log.min_physical());
        self.index.bounds(queue)
    }

    /// Applies one normal entry. The state counts entries from 1, since 0 means that nothing is applied,
    /// while the first index of a log is 0. The order is state, index, wake-ups, so that a woken reader finds
    /// the message.
    pub fn apply(
        &self,
        index: u64,
        payload_physical_offset: u64,
        payload: &Bytes,
        output: &mut Output,
    ) -> Result<Vec<Reply>, MachineError> {
        output.clear();
        {
            let mut state = self.state.write();
            state
                .apply(
                    EntryPosition {
                        index: index + 1,
                        payload_physical_offset,
                    },
                    payload,
                    output,
                )
                .map_err(|source| MachineError::Apply { index, source })?;
            self.level.store(state.level(), Ordering::Relaxed);
            self.publish_users(&state.users);
        }
        if let Some(last) = output.appended.last() {
            let newest_ms = newest_time(self.last_store_timestamp_ms(), last.store_timestamp_ms);
            self.last_store_timestamp_ms
                .store(newest_ms, Ordering::Relaxed);
            let units: Vec<_> = output
                .appended
                .iter()
                .map(|unit| {
                    let entry = IndexUnit {
                        physical_offset: unit.physical_offset,
                        size: unit.size,
                        tags_code: unit.tags_code,
                        store_timestamp_ms: unit.store_timestamp_ms,
                    };
                    (unit.queue, unit.queue_offset, entry)
                })
                .collect();
            self.index.append(&units);
            self.long_poll.wake(&output.appended);
        }
        if !output.kept.queues.is_empty() {
            kept::apply(&self.index, &self.state(), &output.kept);
        }
        // Last: the same entry may contain messages sent before their topic was deleted. A queue number is
        // never reused (state:Q3). Many are removed faster in the order of the index.
        output.removed_queues.sort_unstable();
        for queue in &output.removed_queues {
            self.index.remove_queue(*queue);
            self.long_poll.wake_queue(*queue);
        }
        self.long_poll.signal(&output.signals);
        if output.timers_changed {
            self.timer_version.send_modify(|version| *version += 1);
        }
        if output.pops_changed {
            self.pop_version.send_modify(|version| *version += 1);
        }
        if !output.topics_changed.is_empty() {
            self.topic_changes().note(output.topics_changed.drain(..));
        }
        if output.metadata_changed {
            self.metadata_version.send_modify(|version| *version += 1);
        }
        Ok(std::mem::take(&mut output.replies))
    }

    /// Records an entry without commands (blank, membership) in the state.
    pub fn skip(&self, index: u64) -> Result<(), MachineError> {
        let mut state = self.state.write();
        state
            .skip(index + 1)
            .map_err(|source| MachineError::Apply { index, source })
    }

    /// Replaces all data with the state of a snapshot. The consume queue starts empty: each queue
    /// begins at its next offset, since this node does not have older messages.
    pub fn restore(&self, restored: State, last_store_timestamp_ms: u64) {
        self.last_store_timestamp_ms
            .store(last_store_timestamp_ms, Ordering::Relaxed);
        let mut state = self.state.write();
        reset_index(&self.index, &restored);
        self.level.store(restored.level(), Ordering::Relaxed);
        self.publish_users(&restored.users);
        let counter = restored.topics.version().counter;
        let replaced = std::mem::replace(&mut *state, restored);
        drop(state);
        // Outside the lock: freeing a large state takes a while.
        drop(replaced);
        *self.topic_changes() = TopicChanges::after(counter);
        self.metadata_version.send_modify(|version| *version += 1);
        self.timer_version.send_modify(|version| *version += 1);
        self.pop_version.send_modify(|version| *version += 1);
    }
}

#[cfg(test)]
#[path = "machine_test.rs"]
mod tests;
