//! Chooses a checkpoint when the wanted one is damaged, or none reaches far enough. Each is read in
//! full before it is chosen: its name and position say nothing about its content.

use std::{io::ErrorKind, ops::RangeInclusive, sync::atomic::Ordering};

use bytes::Bytes;
use raftmq_state::State;
use raftmq_store::{StoreError, checkpoint::Checkpoint, index::QueueIndex};

use super::{Checkpoints, Restored, restore};

/// Makes each queue begin at its next offset, without earlier messages.
pub(crate) fn reset_index(index: &QueueIndex, state: &State) {
    index.clear();
    for topic in state.topics.iter() {
        for queue in &topic.queues {
            index.begin_queue(queue.number, queue.next_offset);
        }
    }
    for (_, topic) in state.topics.lite.after("") {
        index.begin_queue(topic.queue.number, topic.queue.next_offset);
    }
    crate::kept::begin(index, state);
}

impl Checkpoints {
    /// Returns an intact checkpoint to send to another node: the one at `wanted`, or else the
    /// oldest in `among`, so that the node also gets the messages after it.
    pub(crate) fn intact_checkpoint(
        &self,
        wanted: u64,
        among: RangeInclusive<u64>,
    ) -> Option<Checkpoint> {
        let first = self.known().contains_key(&wanted).then_some(wanted);
        let others = self.known_in(among);
        let candidates = first.into_iter().chain(others);
        let mut whole = candidates.filter_map(|index| self.read_whole(index));
        whole.next().map(|(checkpoint, _)| checkpoint)
    }

    /// Returns the oldest intact checkpoint in `among` that `passes` accepts: the log after it is
    /// kept.
    pub fn oldest_whole(
        &self,
        among: RangeInclusive<u64>,
        passes: impl Fn(&Restored) -> bool,
    ) -> Option<(Checkpoint, Restored)> {
        let known = self.known_in(among);
        let mut whole = known.into_iter().filter_map(|index| self.read_whole(index));
        whole.find(|(_, restored)| passes(restored))
    }

    /// Returns the oldest intact roll checkpoint after address `physical` with an index of at most
    /// `index_max`: the log can begin there.
    pub fn roll_after(&self, physical: u64, index_max: u64) -> Option<Restored> {
        let rolls = self.rolls().into_iter();
        let behind = rolls.filter(|roll| roll.physical_offset > physical);
        let reached = behind.take_while(|roll| roll.id.index <= index_max);
        reached
            .map(|roll| roll.id.index)
            .find_map(|index| self.read_whole(index).map(|(_, restored)| restored))
    }

    fn known_in(&self, among: RangeInclusive<u64>) -> Vec<u64> {
        if among.is_empty() {
            return Vec::new();
        }
        let known = self.known();
        known.range(among).map(|(index, _)| *index).collect()
    }

    /// Reads the checkpoint at `index`. A damaged one is not used again.
    fn read_whole(&self, index: u64) -> Option<(Checkpoint, Restored)> {
        if !self.known().contains_key(&index) {
            return None;
        }
        let read = self.dir.read(index).and_then(|checkpoint| {
            let restored = restore(&checkpoint)?;
            Ok((checkpoint, restored))
        });
        read.inspect_err(|error| self.found_damaged(index, error))
            .ok()
    }

    /// Drops a damaged checkpoint; the apply task soon takes another one. A checkpoint that merely could not be
    /// opened stays: without its roll point, a full disk would make the log give up everything before the next one.
    pub(super) fn found_damaged(&self, index: u64, error: &StoreError) {
        if error.is_shortage() {
            tracing::warn!(index, %error, "a checkpoint cannot be read now");
        } else if self.known().remove(&index).is_some() {
            tracing::error!(index, %error, "a checkpoint is damaged; using another one, or writing a new one");
            self.wanted.store(true, Ordering::SeqCst);
        }
    }

    /// Drops the checkpoints whose files another program has deleted; the apply task soon takes another one. Returns
    /// whether there were any.
    pub fn forget_removed(&self) -> bool {
        // A checkpoint is known only while its file exists, so one that is known before and after has been there.
        let mut removed = self.indexes();
        match self.dir.list() {
            Ok(there) => removed.retain(|index| there.binary_search(index).is_err()),
            Err(StoreError::Io { source, .. }) if source.kind() == ErrorKind::NotFound => {}
            Err(_) => return false,
        }
        removed.retain(|index| self.known().remove(index).is_some());
        if !removed.is_empty() {
            tracing::error!(
                removed = removed.len(),
                "another program has deleted checkpoints; writing a new one"
            );
            self.wanted.store(true, Ordering::SeqCst);
        }
        !removed.is_empty()
    }

    /// Returns whether a damaged checkpoint must be replaced; checked by the apply task.
    pub(crate) fn needs_replacement(&self) -> bool {
        self.wanted.load(Ordering::SeqCst)
    }

    /// Records that a checkpoint is being taken.
    pub(crate) fn replacement_started(&self) {
        self.wanted.store(false, Ordering::SeqCst);
    }

    /// Reads the checkpoint at `index` in full. Returns its size, 0 when it is gone or cannot be read now;
    /// `None` when it is damaged.
    pub fn scrub(&self, index: u64) -> Option<u64> {
        if !self.known().contains_key(&index) {
            return Some(0);
        }
        let read = self.dir.read(index).and_then(|checkpoint| {
            restore(&checkpoint)?;
            Ok(checkpoint.encoded_bytes() as u64)
        });
        read.or_else(|error| {
            // Newer ones may have replaced it during the read.
            if !self.known().contains_key(&index) {
                return Ok(0);
            }
            self.found_damaged(index, &error);
            match error.is_shortage() {
                true => Ok(0),
                false => Err(error),
            }
        })
        .ok()
    }

    /// Returns the indexes of all usable checkpoints, in ascending order.
    pub fn indexes(&self) -> Vec<u64> {
        self.known().keys().copied().collect()
    }

    /// Stores a checkpoint from which the next start will begin, although the consume queue does not
    /// continue from there: each queue begins anew. `index` is open for this purpose only; none of
    /// its other files changes before the checkpoint is stored.
    pub fn adopt(
        &self,
        checkpoint: Checkpoint,
        restored: &Restored,
        index: &QueueIndex,
    ) -> Result<(), StoreError> {
        reset_index(index, &restored.state);
        let manifest = index.write_frozen(&index.freeze())?;
        let manifest = manifest.ok_or_else(|| {
            StoreError::Failed("the consume queue changed while it was being rebuilt".to_owned())
        })?;
        self.install(checkpoint, manifest)
    }

    /// Reads part of a checkpoint file for a peer. Also returns the length of the file.
    pub(crate) fn read_part(
        &self,
        index: u64,
        offset: u64,
        bytes_max: usize,
    ) -> Result<(Bytes, u64), StoreError> {
        self.dir.read_part(index, offset, bytes_max)
    }
}
