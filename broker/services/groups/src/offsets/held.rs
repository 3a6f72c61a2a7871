//! Offsets that consumers commit at a slave whose master is away. Only a master writes to the log, so the slave holds
//! them, answers queries with them, and hands them over later.
//!
//! A held offset that is dropped makes a consumer get messages twice; one that is wrongly kept makes it skip some. So
//! each names what it was based on, and counts only where all of that still holds.

use std::collections::BTreeMap;

use parking_lot::{Mutex, MutexGuard};
use raftmq_node::error::Error;
use raftmq_state::{CommitMode, Reject, State};
use raftmq_store::{StoreError, index::QueueIndex};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::{commits::Commit, epochs};

/// Memory for held offsets, enough for about 25,000 queues. Unit: bytes.
pub(super) const BYTES_MAX: usize = 8 << 20;
/// Memory for one of them, not counting its names. Unit: bytes.
const ENTRY_BYTES: usize = 256;

/// Group, topic and queue id.
type Key = (String, String, u32);

/// What the replicated state said when an offset was committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Basis {
    /// Number of the queue. A topic that is deleted and created again gets new ones.
    queue: u32,
    committed: Option<u64>,
    epoch: u64,
}

impl Basis {
    fn of(state: &State, group: &str, topic: &str, queue_id: u32) -> Option<Self> {
        Some(Self {
            queue: state.topic(topic)?.queue(queue_id)?.number,
            committed: state.consumer_offset(group, topic, queue_id),
            epoch: epochs::of(state, group),
        })
    }
}

/// The last message before an offset. A master that went on from a shorter log has another one there, or none.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Proof {
    physical_offset: u64,
    store_timestamp_ms: u64,
}

/// An offset that only a slave knows. Its JSON form is saved, and sent to the master.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeldOffset {
    group: String,
    topic: String,
    queue_id: u32,
    pub(super) offset: u64,
    basis: Basis,
    /// Added when the offset leaves the process, because a commit must not wait for the disk.
    proof: Option<Proof>,
}

impl HeldOffset {
    /// Whether the queue and the group's offset in it are as they were at the commit.
    pub(super) fn is_current(&self, state: &State) -> bool {
        Basis::of(state, &self.group, &self.topic, self.queue_id) == Some(self.basis)
    }

    /// Returns the commit for the master, which never moves its offset back.
    pub(super) fn commit(&self) -> Commit<'_> {
        Commit {
            group: &self.group,
            topic: &self.topic,
            queue_id: self.queue_id,
            offset: self.offset,
            mode: CommitMode::Max,
        }
    }

    /// Adds the proof. Returns `None` if its message is purged or unreadable. Reads the disk.
    pub(super) fn with_proof(mut self, index: &QueueIndex) -> Option<Self> {
        if self.proof.is_none() && self.offset > 0 {
            self.proof = Some(self.proof_in(index).ok()??);
        }
        Some(self)
    }

    /// Whether this index has the messages that were consumed. Reads the disk.
    pub(super) fn is_proven_by(&self, index: &QueueIndex) -> bool {
        self.offset == 0
            || matches!(self.proof_in(index), Ok(Some(proof)) if self.proof == Some(proof))
    }

    fn proof_in(&self, index: &QueueIndex) -> Result<Option<Proof>, StoreError> {
        let (min, max) = index.bounds(self.basis.queue);
        if self.offset <= min || self.offset > max {
            return Ok(None);
        }
        let units = index.read(self.basis.queue, self.offset - 1, 1)?;
        Ok(units.first().map(|unit| Proof {
            physical_offset: unit.physical_offset,
            store_timestamp_ms: unit.store_timestamp_ms,
        }))
    }

    fn key(&self) -> Key {
        (self.group.clone(), self.topic.clone(), self.queue_id)
    }

    fn bytes(&self) -> usize {
        ENTRY_BYTES + 2 * (self.group.len() + self.topic.len())
    }
}

#[derive(Debug, Default)]
struct Table {
    offsets: BTreeMap<Key, HeldOffset>,
    bytes: usize,
}

impl Table {
    /// Returns false if there is no room.
    fn insert(&mut self, held: HeldOffset) -> bool {
        let key = held.key();
        if !self.offsets.contains_key(&key) {
            if self.bytes + held.bytes() > BYTES_MAX {
                return false;
            }
            self.bytes += held.bytes();
        }
        self.offsets.insert(key, held);
        true
    }
}

/// Owns its lock, which is held for map operations only, and may be taken under the state's lock.
#[derive(Debug, Default)]
pub(super) struct HeldOffsets {
    table: Mutex<Table>,
    /// Counts the changes.
    version: watch::Sender<u64>,
}

impl HeldOffsets {
    fn table(&self) -> MutexGuard<'_, Table> {
        self.table.lock()
    }

    fn note_change(&self) {
        self.version.send_modify(|version| *version += 1);
    }

    pub(super) fn changes(&self) -> watch::Receiver<u64> {
        self.version.subscribe()
    }

    pub(super) fn add(&self, state: &State, commit: &Commit<'_>) -> Result<(), Error> {
        let Commit {
            group,
            topic,
            queue_id,
            offset,
            mode,
        } = *commit;
        let queue = state.topic(topic).and_then(|topic| topic.queue(queue_id));
        let Some((queue, basis)) = queue.zip(Basis::of(state, group, topic, queue_id)) else {
            return Err(Error::rejected(Reject::QueueIdOutOfRange, topic));
        };
        if offset > queue.next_offset {
            // If this slave is promoted, other messages get these offsets.
            return Err(Error::master_away(
                "its copy of the queue ends before that offset",
            ));
        }
        let held = HeldOffset {
            group: group.to_owned(),
            topic: topic.to_owned(),
            queue_id,
            offset,
            basis,
            proof: None,
        };
        let mut table = self.table();
        let before = table
            .offsets
            .get(&held.key())
            .filter(|before| before.basis == basis);
        let before = before.map(|before| before.offset).or(basis.committed);
        let is_change = match mode {
            CommitMode::Set => Some(offset) != before,
            CommitMode::Max => Some(offset) > before,
        };
        if is_change {
            if !table.insert(held) {
                return Err(Error::master_away("it has no room for more offsets"));
            }
            self.note_change();
        }
        Ok(())
    }

    /// Takes in the offsets of an earlier process.
    pub(super) fn restore(&self, offsets: Vec<HeldOffset>) {
        let mut table = self.table();
        for held in offsets {
            table.insert(held);
        }
        self.note_change();
    }

    pub(super) fn get(&self, group: &str, topic: &str, queue_id: u32) -> Option<HeldOffset> {
        let key = (group.to_owned(), topic.to_owned(), queue_id);
        self.table().offsets.get(&key).cloned()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.table().offsets.is_empty()
    }

    /// Returns copies of at most `count` offsets.
    pub(super) fn first(&self, count: usize) -> Vec<HeldOffset> {
        self.table().offsets.values().take(count).cloned().collect()
    }

    /// Drops these offsets, except those that have changed since they were copied.
    pub(super) fn remove(&self, offsets: &[HeldOffset]) {
        let mut table = self.table();
        for held in offsets {
            let key = held.key();
            if table.offsets.get(&key) == Some(held) {
                table.offsets.remove(&key);
                table.bytes -= held.bytes();
            }
        }
        self.note_change();
    }
}

#[cfg(test)]
#[path = "held_test.rs"]
mod tests;
