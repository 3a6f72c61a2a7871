//! Half messages that are neither committed nor rolled back.
//!
//! A half message is stored in queue 0 of `RMQ_SYS_TRANS_HALF_TOPIC`. The state keeps its address and how often its
//! producer was asked. RocketMQ appends a copy for each check and a record for each resolution, and may resolve a
//! message twice; a single pending record prevents that (invariant T1).
//!
//! A half message whose producer never decides is given up: it is stored in `TRANS_CHECK_MAX_TIME_TOPIC` for
//! inspection. From feature level 3 on, its producer can still end it, or an operator can have it checked again,
//! whichever comes first.

use std::collections::BTreeMap;

use raftmq_remoting::message::MessageView;
use raftmq_remoting::name::{TRANSACTION_CHECK_MAX_TOPIC, TRANSACTION_HALF_TOPIC};

use crate::apply::{Entry, record_destination};
use crate::codec::DecodeError;
use crate::command_body::{EndBody, PrepareBody};
use crate::invariant::{InvariantId, Violation};
use crate::level::Level;
use crate::limits::{GIVEN_UP_MAX, HALF_MESSAGES_MAX};
use crate::output::{Output, Reject, Reply};
use crate::timer::{Timers, is_timer};
use crate::topic::TopicTable;

/// A half message that waits for its producer's decision.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HalfMessage {
    /// Address of its record in the log. Unit: bytes.
    pub physical_offset: u64,
    /// Length of the record. Unit: bytes.
    pub size: u32,
    /// Store time of the record. Unit: ms since 1970.
    pub stored_ms: u64,
    /// Time without checks that the producer asked for; 0 = use the broker's setting. Unit: ms.
    pub immunity_ms: u64,
    /// How often its producer was asked.
    pub checks: u32,
}

/// All half messages that are not ended.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HalfMessages {
    /// By their offset in the half queue.
    pub(crate) pending: BTreeMap<u64, HalfMessage>,
    /// Queue offset of each message that was given up, by the address of its record.
    pub(crate) given_up: BTreeMap<u64, u64>,
}

impl HalfMessages {
    /// The pending half message at this offset of the half queue.
    pub fn get(&self, queue_offset: u64) -> Option<&HalfMessage> {
        self.pending.get(&queue_offset)
    }

    /// Pending half messages from this offset of the half queue on, in order.
    pub fn iter_from(&self, queue_offset: u64) -> impl Iterator<Item = (u64, &HalfMessage)> {
        let from = self.pending.range(queue_offset..);
        from.map(|(offset, half)| (*offset, half))
    }

    /// Number of pending half messages.
    pub fn count(&self) -> usize {
        self.pending.len()
    }

    /// Whether a half message can still be ended: it is pending, or was given up.
    pub fn is_open(&self, queue_offset: u64, physical_offset: u64) -> bool {
        self.is_pending(queue_offset, physical_offset)
            || self.is_given_up(queue_offset, physical_offset)
    }

    /// Returns the offset in the half queue of the given-up half message with this address, if it can still be ended.
    pub fn given_up_at(&self, physical_offset: u64) -> Option<u64> {
        self.given_up.get(&physical_offset).copied()
    }

    /// Returns the lowest address of the given-up half messages that can still be ended.
    pub fn first_given_up(&self) -> Option<u64> {
        self.given_up.keys().next().copied()
    }

    fn is_pending(&self, queue_offset: u64, physical_offset: u64) -> bool {
        let pending = self.pending.get(&queue_offset);
        pending.is_some_and(|half| half.physical_offset == physical_offset)
    }

    fn is_given_up(&self, queue_offset: u64, physical_offset: u64) -> bool {
        self.given_up.get(&physical_offset) == Some(&queue_offset)
    }

    /// Records a message that was given up. Drops the oldest one if there are too many.
    fn give_up(&mut self, queue_offset: u64, physical_offset: u64) {
        self.given_up.insert(physical_offset, queue_offset);
        if self.given_up.len() > GIVEN_UP_MAX {
            self.given_up.pop_first();
        }
    }

    /// Stores a half message and records it as pending.
    pub(crate) fn prepare(
        &mut self,
        topics: &mut TopicTable,
        level: Level,
        entry: &Entry<'_>,
        body: PrepareBody<'_>,
        out: &mut Output,
    ) -> Result<Reply, Reject> {
        let (topic, queue_id) = record_destination(body.record).ok_or(Reject::MalformedRecord)?;
        if (topic, queue_id) != (TRANSACTION_HALF_TOPIC, 0) {
            return Err(Reject::MalformedRecord);
        }
        if self.pending.len() >= HALF_MESSAGES_MAX {
            return Err(Reject::LimitReached);
        }
        // T1: checked again only once, and not after its producer has ended it.
        let given_up = checked_anew(body.record).filter(|_| level.keeps_given_up());
        if given_up.is_some_and(|address| !self.given_up.contains_key(&address)) {
            return Err(Reject::NotPending);
        }
        let queue = topics.queue_mut(topic, queue_id)?;
        let unit = entry.place(queue, body.tags_code, body.record);
        out.appended.push(unit);
        let half = HalfMessage {
            physical_offset: unit.physical_offset,
            size: unit.size,
            stored_ms: unit.store_timestamp_ms,
            immunity_ms: body.immunity_ms,
            checks: 0,
        };
        self.pending.insert(unit.queue_offset, half);
        if let Some(address) = given_up {
            self.given_up.remove(&address);
        }
        Ok(Reply::Appended {
            queue_offset: unit.queue_offset,
            physical_offset: unit.physical_offset,
        })
    }

    /// Resolves a half message: stores the given record, or drops the message if there is none.
    pub(crate) fn end(
        &mut self,
        topics: &mut TopicTable,
        timers: &mut Timers,
        level: Level,
        entry: &Entry<'_>,
        body: EndBody<'_>,
        out: &mut Output,
    ) -> Result<Result<Reply, Reject>, DecodeError> {
        let EndBody {
            queue_offset,
            physical_offset,
            mut records,
        } = body;
        let is_pending = self.is_pending(queue_offset, physical_offset);
        // T1: a second resolution changes nothing.
        if !is_pending && !self.is_given_up(queue_offset, physical_offset) {
            return Ok(Err(Reject::NotPending));
        }
        let mut reply = Reply::Done;
        let mut gives_up = false;
        while let Some((tags_code, record)) = records.next()? {
            let Some((topic, queue_id)) = record_destination(record) else {
                return Ok(Err(Reject::MalformedRecord));
            };
            gives_up = topic == TRANSACTION_CHECK_MAX_TOPIC;
            if gives_up && !is_pending {
                return Ok(Err(Reject::NotPending));
            }
            let is_timer = is_timer(topic);
            let tags_code = match is_timer {
                true => timers.due(tags_code),
                false => tags_code,
            };
            // It stays pending as long as the target queue does not exist.
            let queue = match topics.queue_mut(topic, queue_id) {
                Ok(queue) => queue,
                Err(reason) => return Ok(Err(reason)),
            };
            let unit = entry.place(queue, tags_code, record);
            out.appended.push(unit);
            if is_timer {
                timers.stored(&unit, out);
            }
            reply = Reply::Appended {
                queue_offset: unit.queue_offset,
                physical_offset: unit.physical_offset,
            };
        }
        self.pending.remove(&queue_offset);
        self.given_up.remove(&physical_offset);
        if gives_up && level.keeps_given_up() {
            self.give_up(queue_offset, physical_offset);
        }
        Ok(Ok(reply))
    }

    /// Counts a check for each half message whose number of checks is the expected one, and returns those messages.
    pub(crate) fn count_checks(&mut self, checks: &[(u64, u32)]) {
        for (queue_offset, expected) in checks {
            if let Some(half) = self.pending.get_mut(queue_offset)
                && half.checks == *expected
            {
                half.checks = half.checks.saturating_add(1);
            }
        }
    }

    /// Clears the table if the half topic is deleted, because the offsets of a new one begin at 0.
    pub(crate) fn remove_topic(&mut self, topic: &str) {
        if topic == TRANSACTION_HALF_TOPIC {
            *self = Self::default();
        }
    }

    /// Checks T2.
    pub(crate) fn check(&self, topics: &TopicTable) -> Result<(), Violation> {
        let end = topics.end_of(TRANSACTION_HALF_TOPIC, 0);
        let mut before = None;
        for (queue_offset, half) in &self.pending {
            let in_order = before.is_none_or(|before| before < half.physical_offset);
            if *queue_offset >= end || !in_order || half.size == 0 {
                let detail = format!("half message {queue_offset}");
                return Err(Violation::new(InvariantId::T2, detail));
            }
            before = Some(half.physical_offset);
        }
        for (physical_offset, queue_offset) in &self.given_up {
            let is_pending = self.pending.contains_key(queue_offset);
            if *queue_offset >= end || is_pending {
                let detail = format!("half message {queue_offset}, given up: {physical_offset}");
                return Err(Violation::new(InvariantId::T2, detail));
            }
        }
        Ok(())
    }
}

/// Address of the given-up half message that is checked again with this record; `None` if the record is a new half
/// message.
fn checked_anew(record: &[u8]) -> Option<u64> {
    let view = MessageView::new(record).ok()?;
    let address = u64::try_from(view.prepared_transaction_offset()).ok()?;
    (address > 0).then_some(address)
}
