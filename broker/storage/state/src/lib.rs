//! The replicated state machine of a broker: a function from the log to topics, groups, consumer offsets, locks,
//! scheduled delivery, transactions, timers, popped messages and the position of every message in its queue.
//!
//! ```text
//!  proposer                       Raft log                      apply, on every replica
//!  ────────                       ────────                      ──────────────────────────
//!  Command::encode ──► PayloadBuilder ──► entry ──► State::apply ──► Output
//!                                                     │              replies   to the clients
//!                                                     ▼              effects   to the consume queue
//!                                              State::encode ──► checkpoint, Raft snapshot
//! ```
//! No I/O, no clock, no randomness, no hash order: time is part of the commands, and equal logs produce equal states on
//! every replica (invariant C1). The module `invariant` lists what always holds.

mod apply;
mod attributes;
pub mod catalog;
mod checkpoint;
mod claim;
mod codec;
mod command;
mod command_body;
mod consumer_offset;
pub mod consumption;
mod group;
mod invariant;
pub mod kept;
mod key_value;
pub mod lane;
pub mod level;
pub mod limits;
pub mod lite;
mod moves;
mod named;
mod output;
mod payload;
mod per_queue;
mod pop;
mod pop_apply;
mod pop_command;
mod pop_order;
mod queue_lock;
mod redrive;
pub mod retention;
mod schedule;
mod skip;
pub mod skipped;
mod timer;
mod topic;
mod transaction;
mod user;
mod waiting;
mod waiting_retries;

#[cfg(test)]
mod tests;

use std::sync::Arc;

use raftmq_remoting::body::SubscriptionGroupConfig;

pub use crate::{
    attributes::changed_attributes,
    claim::{AdoptedStart, ClaimChange, Claims, Start},
    codec::DecodeError,
    command::{Command, CommitMode, EncodedCommand, OffsetCommit},
    consumer_offset::ConsumerOffsets,
    group::GroupTable,
    invariant::{InvariantId, Violation},
    key_value::{Drain, KeyValues},
    moves::{Move, MoveChange, MoveKind, Moves},
    named::NamedStarts,
    output::{Appended, ApplyError, EntryPosition, Output, Reject, Reply},
    payload::{
        PAYLOAD_HEADER_BYTES, PayloadBuilder, changes_metadata, decode_payload, store_timestamp_of,
        visit_packed, visit_records, visit_tokens,
    },
    pop::{DuePop, PopQueue, Pops},
    pop_command::{Places, Pop, PopAck, PopChange, PopPart, PopRetry, PopTake, RetriedMessage},
    pop_order::{OrderedBatches, OrderedMessage},
    queue_lock::{QueueLock, QueueLocks},
    redrive::Redrive,
    schedule::ScheduleProgress,
    skip::Unfinished,
    timer::{TimerPlace, Timers},
    topic::{DataVersion, QueueState, Topic, TopicTable},
    transaction::{HalfMessage, HalfMessages},
    user::{SetUser, UserRecord, UserTable},
    waiting::Waiting,
};
use crate::{
    key_value::{FORMATION_KEY, GROUP_NAMESPACE},
    level::Level,
};

/// The replicated state of a broker at one index of the log.
///
/// Its parts can be read directly, but only [`State::apply`] changes them.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct State {
    applied_index: u64,
    level: Level,
    /// See [`Self::compressible_from`]; 0 below its level.
    compressible_from: u64,
    /// Topics and their queues.
    pub topics: TopicTable,
    /// Subscription groups.
    pub groups: GroupTable,
    /// How far each group has consumed each queue.
    pub offsets: ConsumerOffsets,
    /// Queues that are consumed in order, and the clients that hold them.
    pub locks: QueueLocks,
    /// How far delayed messages were delivered.
    pub schedule: ScheduleProgress,
    /// Keys and values, for facts without a table of their own.
    pub key_values: KeyValues,
    /// Half messages of open transactions.
    pub half_messages: HalfMessages,
    /// How far timer messages were delivered, and which ones were recalled.
    pub timers: Timers,
    /// Popped messages that are not acknowledged yet.
    pub pops: Pops,
    /// Users with their secrets and policies.
    pub users: UserTable,
    /// Which clients consume which lite topics.
    pub lite_subscriptions: lite::Subscriptions,
    /// What groups are owed in queues where they have no offset.
    pub claims: Claims,
    /// What all broker names of the cluster share.
    pub catalog: catalog::Catalog,
    /// The floors of queues, and the messages that outlive their segments.
    pub kept: kept::Kept,
    /// Where groups must continue, until a consumer has followed.
    pub moves: Moves,
    /// Which groups get the marked messages of others.
    pub lanes: lane::Lanes,
    /// What groups are owed behind their offsets.
    pub skipped: skipped::SkippedTable,
    /// Where groups have named topics in which they have no offset yet.
    pub named: NamedStarts,
}

impl State {
    /// The state before the first entry of the log.
    pub fn new() -> Self {
        Self::default()
    }

    /// Raft log index of the last entry applied, 0 before the first.
    pub fn applied_index(&self) -> u64 {
        self.applied_index
    }

    /// The feature level of the group: commands above it are rejected.
    pub fn level(&self) -> u8 {
        self.level.0
    }

    /// Index of the first entry after the one that raised the level to 21 or more. Releases below that level cannot read
    /// a compressed archive, nor the log from here on.
    pub fn compressible_from(&self) -> Option<u64> {
        (self.level.0 >= level::LEVEL_COMPRESSION).then_some(self.compressible_from)
    }

    /// The topic with this name.
    pub fn topic(&self, topic: &str) -> Option<&Topic> {
        self.topics.get(topic)
    }

    /// The subscription group with this name.
    pub fn group(&self, group: &str) -> Option<&Arc<SubscriptionGroupConfig>> {
        self.groups.get(group)
    }

    /// Whether a group may not consume, because it is paused or is a lane of a group that is.
    pub fn is_paused(&self, group: &str) -> bool {
        let is_disabled = |name: &str| self.group(name).is_some_and(|one| !one.consume_enable);
        is_disabled(group) || (self.lanes.get(group)).is_some_and(|lane| is_disabled(&lane.base))
    }

    /// Queue offset of the next message for the group; `None` if it never committed one.
    pub fn consumer_offset(&self, group: &str, topic: &str, queue_id: u32) -> Option<u64> {
        self.offsets.get(group, topic, queue_id)
    }

    /// Whether a consumer's offset comes from a deleted topic with the same name: the group has no offset in the
    /// present topic, and the queue ends before the consumer's. Only valid for consumers that commit their offsets.
    pub fn is_of_former_topic(&self, group: &str, topic: &str, queue_id: u32, offset: u64) -> bool {
        self.consumer_offset(group, topic, queue_id).is_none()
            && self
                .topic(topic)
                .and_then(|topic| topic.queue(queue_id))
                .is_some_and(|queue| queue.next_offset < offset)
    }

    /// Whether a message was popped at this time and is not acknowledged yet, in order or not.
    pub fn has_popped(&self, queue: (&str, &str, u32), queue_offset: u64, popped_ms: u64) -> bool {
        self.pops.has_popped(queue, queue_offset, popped_ms)
            || self.offsets.ordered.has(queue, queue_offset, popped_ms)
    }

    /// The deadline of a message for which [`Self::has_popped`] holds. Unit: ms since 1970.
    pub fn pop_due_ms(
        &self,
        queue: (&str, &str, u32),
        queue_offset: u64,
        popped_ms: u64,
    ) -> Option<u64> {
        let ordered = &self.offsets.ordered;
        if !ordered.has(queue, queue_offset, popped_ms) {
            return self.pops.due_ms(queue, queue_offset, popped_ms);
        }
        let mut batch = ordered.messages(queue.0, queue.1, queue.2).iter();
        Some(
            batch
                .find(|message| message.queue_offset == queue_offset)?
                .due_ms,
        )
    }

    /// Identifies where this log began. Random text, written by the first leader of the group, and replaced when a
    /// single survivor continues the log. Logs with different values must not be joined. `None` if it is not written
    /// yet.
    pub fn formation(&self) -> Option<&str> {
        self.key_values.get(GROUP_NAMESPACE, FORMATION_KEY)
    }

    /// Whether all members have proved one secret, so that each can demand it; `None` if that was never recorded.
    pub fn is_secret_agreed(&self) -> Option<bool> {
        let value = self.key_values.get(GROUP_NAMESPACE, key_value::SECRET_KEY);
        value.map(|value| value == "true")
    }

    /// How far this broker name has been taken out of service; `None` if it is in service.
    pub fn drain(&self) -> Option<Drain> {
        self.key_values.drain
    }

    /// Makes an empty queue begin at an offset, as if the messages before it had expired. Only for the checkpoint at
    /// which an imported log begins: no replica has that state yet.
    ///
    /// # Errors
    /// When there is no such queue, it has had messages, or the offset is beyond the limit.
    pub fn begin_queue_at(
        &mut self,
        topic: &str,
        queue_id: u32,
        offset: u64,
    ) -> Result<(), Reject> {
        let queue = self.topics.queue_mut(topic, queue_id)?;
        if queue.next_offset > 0 || offset > limits::QUEUE_OFFSET_MAX {
            return Err(Reject::InvalidCommand);
        }
        queue.next_offset = offset;
        Ok(())
    }

    /// Checks all invariants. Takes time linear in the size of the state: for tests, simulation, and every checkpoint
    /// read.
    pub fn check(&self) -> Result<(), Violation> {
        self.topics.check()?;
        self.groups.check()?;
        self.half_messages.check(&self.topics)?;
        self.pops.check(&self.topics)?;
        self.offsets.check(&self.topics)?;
        self.locks.check(&self.topics)
    }
}
