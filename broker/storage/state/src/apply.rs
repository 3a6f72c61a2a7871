//! Applying payloads. Commands that store messages are applied from borrowed bytes and allocate nothing but the output.
//! All others are rare and are decoded into owned commands.

use bytes::Bytes;
use raftmq_remoting::body::{SubscriptionGroupConfig, TopicConfig};
use raftmq_remoting::message::MessageView;

use crate::State;
use crate::catalog::Intent;
use crate::claim::Start;
use crate::codec::DecodeError;
use crate::command::{Command, RawCommand, Tag};
use crate::command_body::{
    DeliverBody, DeliverTimersBody, EndBody, PrepareBody, Records, read_append,
};
use crate::group::GroupTable;
use crate::level::{LEVEL_CATALOG, LEVEL_DELIVERY, LEVEL_LANES, LEVEL_MIN};
use crate::limits::METADATA_COMMAND_BYTES_MAX;
use crate::output::{Appended, ApplyError, EntryPosition, Output, Reject, Reply};
use crate::payload::{RawCommands, position_in};
use crate::topic::{QueueState, TopicTable};

impl State {
    /// Applies one entry of the log. Appends one reply per command, and the effects, to `out`.
    ///
    /// Deterministic (invariant C1). After an error the state is partly changed: drop it and stop the process.
    pub fn apply(
        &mut self,
        at: EntryPosition,
        payload: &Bytes,
        out: &mut Output,
    ) -> Result<(), ApplyError> {
        let EntryPosition {
            index,
            payload_physical_offset,
        } = at;
        // A1: an entry applied twice would store its messages twice.
        self.check_ahead(index)?;
        let end = payload_physical_offset.checked_add(payload.len() as u64);
        if end.is_none_or(|end| end > i64::MAX as u64) {
            return Err(ApplyError::PhysicalOffsetOutOfRange {
                index,
                payload_physical_offset,
            });
        }
        let was_compressible = self.compressible_from().is_some();
        self.apply_commands(payload_physical_offset, payload, out)
            .map_err(|source| ApplyError::Payload { index, source })?;
        if !was_compressible && self.compressible_from().is_some() {
            self.compressible_from = index.saturating_add(1);
        }
        self.applied_index = index;
        Ok(())
    }

    /// Marks an entry without a payload (blank or membership) as applied.
    pub fn skip(&mut self, index: u64) -> Result<(), ApplyError> {
        self.check_ahead(index)?;
        self.applied_index = index;
        Ok(())
    }

    fn check_ahead(&self, index: u64) -> Result<(), ApplyError> {
        if index <= self.applied_index {
            let applied_index = self.applied_index;
            return Err(ApplyError::IndexNotAhead {
                index,
                applied_index,
            });
        }
        Ok(())
    }

    fn apply_commands(
        &mut self,
        physical_offset: u64,
        payload: &Bytes,
        out: &mut Output,
    ) -> Result<(), DecodeError> {
        let mut commands = RawCommands::read(payload)?;
        out.replies.reserve(commands.len_at_most());
        let store_timestamp_ms = commands.store_timestamp_ms;
        let entry = Entry {
            payload,
            physical_offset,
            store_timestamp_ms,
        };
        let removed_before = out.removed_queues.len();
        while let Some(raw) = commands.next()? {
            let result = match self.level.allows(raw.tag) {
                true if self.catalog.is_resizing() && self.is_sealed_for(&raw) => {
                    Err(Reject::StaleDelivery)
                }
                true => self.apply_command(&entry, &raw, out)?,
                false => Err(Reject::LevelTooLow),
            };
            if let (Tag::Append, Ok(Reply::Appended { queue_offset, .. })) = (raw.tag, &result)
                && self.level.0 >= LEVEL_DELIVERY
            {
                self.schedule.retries.note_stored(raw.body, *queue_offset);
            }
            out.replies
                .push(result.unwrap_or_else(|reason| Reply::Rejected { reason }));
        }
        for number in &out.removed_queues[removed_before..] {
            self.kept.remove_queue(*number);
        }
        Ok(())
    }

    /// Applies commands with records from their bytes, and decodes the others.
    #[inline]
    #[expect(clippy::too_many_lines, reason = "one list of all commands")]
    fn apply_command(
        &mut self,
        entry: &Entry<'_>,
        raw: &RawCommand<'_>,
        out: &mut Output,
    ) -> Result<Result<Reply, Reject>, DecodeError> {
        if matches!(raw.tag, Tag::Append | Tag::AppendBatch) && self.has_parent_topics() {
            return self.append_with_lite(entry, raw, out);
        }
        let (topics, body) = (&mut self.topics, raw.body);
        match raw.tag {
            Tag::Append => append(topics, entry, body, &mut out.appended),
            Tag::AppendBatch => {
                let records = Records::read(body)?;
                append_batch(topics, entry, &records, &mut out.appended)
            }
            Tag::Deliver => {
                let body = DeliverBody::read(body)?;
                self.schedule.deliver(topics, entry, body, out)
            }
            Tag::Prepare => {
                let (body, half_messages) = (PrepareBody::read(body)?, &mut self.half_messages);
                Ok(half_messages.prepare(topics, self.level, entry, body, out))
            }
            Tag::EndTransaction => {
                let body = EndBody::read(body)?;
                let (half_messages, timers) = (&mut self.half_messages, &mut self.timers);
                half_messages.end(topics, timers, self.level, entry, body, out)
            }
            Tag::StartTimer => {
                let (due_ms, record) = read_append(body)?;
                Ok(self.timers.start(topics, entry, due_ms, record, out))
            }
            Tag::DeliverTimers => {
                let body = DeliverTimersBody::read(body)?;
                self.timers.deliver(topics, entry, body, out)
            }
            Tag::PutTopic
            | Tag::PutGroup
            | Tag::ChangeTopic
            | Tag::ChangeGroup
            | Tag::PutKv
            | Tag::SetUser
                if body.len() > METADATA_COMMAND_BYTES_MAX =>
            {
                Ok(Err(Reject::LimitReached))
            }
            Tag::PutTopic
            | Tag::DeleteTopic
            | Tag::PutGroup
            | Tag::ChangeTopic
            | Tag::ChangeGroup
            | Tag::DeleteGroup
            | Tag::CommitOffsets
            | Tag::LockQueues
            | Tag::UnlockQueues
            | Tag::PutKv
            | Tag::DeleteKv
            | Tag::SetUser
            | Tag::SubscribeLite
            | Tag::ExpireLite
            | Tag::AdoptStarts
            | Tag::SetBroadcast
            | Tag::ChangeMoves
            | Tag::LeaveTopic
            | Tag::SkipBacklog
            | Tag::SettleOrdered
            | Tag::EndLane
            | Tag::ChangeSkipped
            | Tag::NameTopic
            | Tag::ChangeCatalog
            | Tag::Pack
            | Tag::RaiseFloors
            | Tag::ForgetPacks
            | Tag::Redrive
            | Tag::RaiseLevel
            | Tag::RecallTimer
            | Tag::CheckTransactions
            | Tag::Pop
            | Tag::AckPops
            | Tag::ChangePop
            | Tag::RetryPops => self.apply_metadata(entry, raw, out),
        }
    }

    #[expect(clippy::too_many_lines, reason = "one list of all commands")]
    fn apply_metadata(
        &mut self,
        entry: &Entry<'_>,
        raw: &RawCommand<'_>,
        out: &mut Output,
    ) -> Result<Result<Reply, Reject>, DecodeError> {
        let now_ms = entry.store_timestamp_ms;
        // Unlike the address of the entry, this one lies after the messages that precede the command.
        let at = Start {
            physical_offset: entry.address_of(raw.body),
            time_ms: now_ms,
        };
        let result = match Command::from_raw(raw, entry.payload)? {
            // These are applied from their bytes and are never decoded here.
            Command::Append { .. } | Command::AppendBatch { .. } | Command::Deliver { .. } => {
                Err(Reject::InvalidCommand)
            }
            Command::RaiseLevel { level } => self.raise_level(level, (entry, at))?,
            Command::Waiting(waiting) => waiting.apply(&mut self.half_messages, &mut self.timers),
            Command::Pop(pop) => return Ok(self.apply_pop(pop, entry, out)),
            Command::Lite(lite) => self.apply_lite(lite, out),
            Command::Claim(change) => self.change_claims(change, (entry, at), out),
            Command::Catalog(change) => self.change_catalog(change, now_ms, out),
            Command::Keep(keep) => self.keep(keep, entry, out),
            Command::Redrive(redrive) => return Ok(self.redrive(redrive, entry, out)),
            Command::PutTopic {
                config,
                only_if_absent,
            } => self.configure_topic(config, |topics, config| {
                topics.put(config, only_if_absent, now_ms, out)
            }),
            Command::ChangeTopic { config } => {
                self.configure_topic(config, |topics, config| topics.change(config, now_ms, out))
            }
            Command::PutGroup {
                config,
                only_if_absent,
            } => self.configure_group(config, at, |groups, config| {
                groups.put(config, only_if_absent, now_ms, out)
            }),
            Command::ChangeGroup { config } => {
                self.configure_group(config, at, |groups, config| {
                    groups.change(config, now_ms, out)
                })
            }
            Command::DeleteTopic { topic } => {
                self.delete_topic(&topic, now_ms, out);
                Ok(())
            }
            Command::DeleteGroup {
                group,
                clean_offset,
            } => {
                self.delete_group(&group, clean_offset, now_ms, out);
                Ok(())
            }
            Command::CommitOffsets { commits } => self.commit_offsets(commits, entry),
            Command::LockQueues {
                group,
                client_id,
                queues,
                now_ms,
            } => {
                let locks = &mut self.locks;
                let locked = locks.lock_all(&self.topics, &group, &client_id, queues, now_ms);
                return Ok(locked.map(Reply::Locked));
            }
            Command::UnlockQueues {
                group,
                client_id,
                queues,
            } => {
                self.locks.unlock_all(&group, &client_id, &queues);
                Ok(())
            }
            Command::PutKv {
                namespace,
                key,
                value,
            } => self.key_values.put(self.level.0, namespace, key, value),
            Command::SetUser(set) => self.users.set(set),
            Command::DeleteKv { namespace, key } => {
                self.key_values.delete(&namespace, &key);
                Ok(())
            }
        };
        Ok(result.map(|()| Reply::Done))
    }

    fn raise_level(
        &mut self,
        level: u8,
        (entry, at): (&Entry<'_>, Start),
    ) -> Result<Result<(), Reject>, DecodeError> {
        if self.level.0 < LEVEL_DELIVERY && level >= LEVEL_DELIVERY {
            self.claims.since = Start::of(entry);
        }
        if self.level.0 == LEVEL_MIN && level >= LEVEL_CATALOG && self.topics.topics.is_empty() {
            self.catalog.intend(Intent::Follow);
        }
        let has_lanes = self.level.0 >= LEVEL_LANES;
        let raised = self.level.raise(level)?;
        if !has_lanes {
            self.follow_all_lanes(at);
        }
        Ok(raised)
    }

    /// Lets `put` create or change a group.
    fn configure_group(
        &mut self,
        config: SubscriptionGroupConfig,
        at: Start,
        put: impl FnOnce(&mut GroupTable, SubscriptionGroupConfig) -> Result<(), Reject>,
    ) -> Result<(), Reject> {
        let group = config.group_name.clone();
        put(&mut self.groups, config)?;
        self.follow_lanes(&group, at);
        Ok(())
    }

    /// Lets `put` create or change a topic.
    fn configure_topic(
        &mut self,
        config: TopicConfig,
        put: impl FnOnce(&mut TopicTable, TopicConfig) -> Result<(), Reject>,
    ) -> Result<(), Reject> {
        let topic = config.topic_name.clone();
        let had = self.topics.queue_count_of(&topic);
        put(&mut self.topics, config)?;
        let added = had..self.topics.queue_count_of(&topic);
        self.moves.extend_deletions(&topic, added);
        Ok(())
    }

    pub(crate) fn delete_topic(&mut self, topic: &str, now_ms: u64, out: &mut Output) {
        self.move_groups_of_deleted(topic, now_ms);
        if self.topics.delete(topic, now_ms, out) {
            // O1, H2, P1: nothing must be left for a later topic with the same name.
            self.offsets.remove_topic(topic);
            self.claims.remove_topic(topic);
            self.skipped.remove_topic(topic);
            self.locks.0.remove_topic(topic);
            self.pops.remove_topic(topic);
            self.half_messages.remove_topic(topic);
            self.remove_lite_topics(topic, out);
        }
    }

    pub(crate) fn delete_group(
        &mut self,
        group: &str,
        clean_offset: bool,
        now_ms: u64,
        out: &mut Output,
    ) {
        self.offsets.remove_group(group, clean_offset);
        self.claims.remove_group(group, clean_offset);
        self.locks.0.remove_group(group);
        self.moves.remove_group(group);
        self.skipped.remove_group(group);
        self.named.0.remove_group(group);
        // If the consumer offsets stay, so do the popped messages before them, which are not acknowledged yet.
        if clean_offset {
            self.pops.remove_group(group);
        }
        self.lite_subscriptions.remove_all(|id| id.group == group);
        self.groups.delete(group, now_ms, out);
        self.forget_lanes_of(group, now_ms, out);
    }
}

/// What the commands of an entry have in common.
pub(crate) struct Entry<'a> {
    payload: &'a Bytes,
    /// Address of the payload.
    pub(crate) physical_offset: u64,
    pub(crate) store_timestamp_ms: u64,
}

impl Entry<'_> {
    /// The address of a part of the payload.
    #[inline]
    pub(crate) fn address_of(&self, part: &[u8]) -> u64 {
        self.physical_offset + position_in(self.payload, part) as u64
    }

    /// Assigns the next offset of the queue to a record (invariant Q1).
    #[inline]
    pub(crate) fn place(&self, queue: &mut QueueState, tags_code: i64, record: &[u8]) -> Appended {
        let queue_offset = queue.next_offset;
        queue.next_offset += 1;
        Appended {
            queue: queue.number,
            queue_offset,
            physical_offset: self.address_of(record),
            // Fits: a record is part of a command's body, whose length is a u32.
            size: record.len() as u32,
            tags_code,
            store_timestamp_ms: self.store_timestamp_ms,
        }
    }
}

#[inline]
pub(crate) fn append(
    topics: &mut TopicTable,
    entry: &Entry<'_>,
    body: &[u8],
    appended: &mut Vec<Appended>,
) -> Result<Result<Reply, Reject>, DecodeError> {
    let (tags_code, record) = read_append(body)?;
    let queue = match find_queue(topics, record) {
        Ok(queue) => queue,
        Err(reason) => return Ok(Err(reason)),
    };
    let unit = entry.place(queue, tags_code, record);
    appended.push(unit);
    let Appended {
        queue_offset,
        physical_offset,
        ..
    } = unit;
    Ok(Ok(Reply::Appended {
        queue_offset,
        physical_offset,
    }))
}

pub(crate) fn append_batch(
    topics: &mut TopicTable,
    entry: &Entry<'_>,
    records: &Records<'_>,
    appended: &mut Vec<Appended>,
) -> Result<Result<Reply, Reject>, DecodeError> {
    let (topic, queue_id) = match batch_destination(records)? {
        Ok(destination) => destination,
        Err(reason) => return Ok(Err(reason)),
    };
    let queue = match topics.queue_mut(topic, queue_id) {
        Ok(queue) => queue,
        Err(reason) => return Ok(Err(reason)),
    };
    let first_queue_offset = queue.next_offset;
    let mut physical_offsets = Vec::with_capacity(records.len());
    let mut records = records.clone();
    while let Some((tags_code, record)) = records.next()? {
        let unit = entry.place(queue, tags_code, record);
        physical_offsets.push(unit.physical_offset);
        appended.push(unit);
    }
    Ok(Ok(Reply::AppendedBatch {
        first_queue_offset,
        physical_offsets,
    }))
}

/// Returns the one queue for all records of a batch. Reads every record before any is stored, because a batch is stored
/// entirely or not at all.
fn batch_destination<'a>(
    records: &Records<'a>,
) -> Result<Result<(&'a str, u32), Reject>, DecodeError> {
    let mut records = records.clone();
    let mut destination = None;
    while let Some((_, record)) = records.next()? {
        let Some(this) = record_destination(record) else {
            return Ok(Err(Reject::MalformedRecord));
        };
        if *destination.get_or_insert(this) != this {
            return Ok(Err(Reject::MalformedRecord));
        }
    }
    Ok(destination.ok_or(Reject::MalformedRecord))
}

#[inline]
pub(crate) fn find_queue<'a>(
    topics: &'a mut TopicTable,
    record: &[u8],
) -> Result<&'a mut QueueState, Reject> {
    let (topic, queue_id) = record_destination(record).ok_or(Reject::MalformedRecord)?;
    topics.queue_mut(topic, queue_id)
}

/// Topic and queue_id of a record; `None` unless the bytes are exactly one record.
#[inline]
pub(crate) fn record_destination(record: &[u8]) -> Option<(&str, u32)> {
    let view = MessageView::new(record).ok()?;
    (view.total_size() as usize == record.len()).then(|| (view.topic(), view.queue_id()))
}
