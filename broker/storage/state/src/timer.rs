//! Delivery of timer messages in the order in which they are due.
//!
//! A timer message is stored in queue 0 of `rmq_sys_wheel_timer`, with its due time as tags code. Timer messages are
//! ordered by due time, then by address. The progress is a position in that order, which only advances, together with
//! the messages it passes (invariant D2). Recalled messages are kept by due time, topic and key until the progress has
//! passed them.

use std::collections::{BTreeSet, VecDeque};

use raftmq_remoting::name::TIMER_TOPIC;

use crate::apply::{Entry, record_destination};
use crate::codec::DecodeError;
use crate::command_body::DeliverTimersBody;
use crate::limits::{RECALLED_TIMERS_MAX, RECENT_TIMERS_MAX, UNIQUE_KEY_BYTES_MAX};
use crate::output::{Appended, Output, Reject, Reply};
use crate::topic::{TopicTable, name_is_legal};

/// A position in the order of timer messages.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct TimerPlace {
    /// When the message is due. Unit: ms since 1970.
    pub due_ms: u64,
    /// Address of its record in the log. Unit: bytes.
    pub physical_offset: u64,
}

/// A timer message that must not be delivered.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Recalled {
    pub(crate) due_ms: u64,
    pub(crate) topic: String,
    pub(crate) key: String,
}

/// Progress of timers, and recalled messages.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Timers {
    pub(crate) delivered: TimerPlace,
    /// None of them is due before `delivered`.
    pub(crate) recalled: BTreeSet<Recalled>,
    /// When the last delivery was composed, the leader knew all timer messages up to this address.
    pub(crate) seen: u64,
    /// For messages after `seen`: an address, and the earliest due time from there on. Both rise. Older positions may
    /// be joined, with the earlier time and the later address.
    pub(crate) recent: VecDeque<TimerPlace>,
}

pub(crate) fn is_timer(topic: &str) -> bool {
    topic == TIMER_TOPIC
}

impl Timers {
    /// How far timer messages were delivered.
    pub fn delivered(&self) -> TimerPlace {
        self.delivered
    }

    /// Whether a timer message was recalled.
    pub fn is_recalled(&self, due_ms: u64, topic: &str, key: &str) -> bool {
        // Usually there is none, and the names are not copied.
        !self.recalled.is_empty()
            && self.recalled.contains(&Recalled {
                due_ms,
                topic: topic.to_owned(),
                key: key.to_owned(),
            })
    }

    /// Number of recalled messages that are due no later than `due_ms`, as stated in a `DeliverTimers` up to there.
    pub fn recalls_until(&self, due_ms: u64) -> u32 {
        let until = self.recalled.iter();
        let count = until
            .take_while(|recalled| recalled.due_ms <= due_ms)
            .count();
        u32::try_from(count).unwrap_or(u32::MAX)
    }

    /// The due time under which a message is stored. A message that is already overdue comes next: its address is
    /// higher than those delivered, so it always follows them.
    pub(crate) fn due(&self, due_ms: i64) -> i64 {
        due_ms.max(i64::try_from(self.delivered.due_ms).unwrap_or(i64::MAX))
    }

    /// Records a message that was stored in the timer queue.
    pub(crate) fn stored(&mut self, unit: &Appended, out: &mut Output) {
        let place = TimerPlace {
            due_ms: u64::try_from(unit.tags_code).unwrap_or(0),
            physical_offset: unit.physical_offset,
        };
        while self
            .recent
            .back()
            .is_some_and(|last| last.due_ms >= place.due_ms)
        {
            self.recent.pop_back();
        }
        self.recent.push_back(place);
        if self.recent.len() > RECENT_TIMERS_MAX
            && let Some(oldest) = self.recent.pop_front()
            && let Some(next) = self.recent.front_mut()
        {
            next.due_ms = oldest.due_ms;
        }
        out.timers_changed = true;
    }

    /// Whether a delivery up to `next` would pass a message that was stored after `seen`, and so was unknown to the
    /// leader. A message due at the same time has a higher address, and so is not passed.
    fn would_pass(&self, next: TimerPlace, seen: u64) -> bool {
        let mut unseen = self.recent.iter();
        let first = unseen.find(|place| place.physical_offset > seen);
        seen < self.seen || first.is_some_and(|first| first.due_ms < next.due_ms)
    }

    /// Records a recall. It is too late once messages with this due time are being delivered.
    pub(crate) fn recall(&mut self, due_ms: u64, topic: String, key: String) -> Result<(), Reject> {
        let fits = (1..=UNIQUE_KEY_BYTES_MAX).contains(&key.len()) && name_is_legal(&topic);
        if !fits {
            return Err(Reject::InvalidCommand);
        }
        if due_ms <= self.delivered.due_ms {
            return Err(Reject::StaleDelivery);
        }
        let recalled = Recalled { due_ms, topic, key };
        if self.recalled.len() >= RECALLED_TIMERS_MAX && !self.recalled.contains(&recalled) {
            return Err(Reject::LimitReached);
        }
        self.recalled.insert(recalled);
        Ok(())
    }

    /// Advances the progress, and drops the recalls that it has passed.
    fn advance(&mut self, next: TimerPlace, seen: u64) {
        self.delivered = next;
        self.seen = seen;
        let is_seen = |place: &TimerPlace| place.physical_offset <= seen;
        while self.recent.front().is_some_and(is_seen) {
            self.recent.pop_front();
        }
        let is_past = |first: &Recalled| first.due_ms < next.due_ms;
        while self.recalled.first().is_some_and(is_past) {
            self.recalled.pop_first();
        }
    }

    /// Stores a timer message.
    pub(crate) fn start(
        &mut self,
        topics: &mut TopicTable,
        entry: &Entry<'_>,
        due_ms: i64,
        record: &[u8],
        out: &mut Output,
    ) -> Result<Reply, Reject> {
        let (topic, queue_id) = record_destination(record).ok_or(Reject::MalformedRecord)?;
        if (topic, queue_id) != (TIMER_TOPIC, 0) || due_ms < 0 {
            return Err(Reject::MalformedRecord);
        }
        let due_ms = self.due(due_ms);
        let queue = topics.queue_mut(topic, queue_id)?;
        let unit = entry.place(queue, due_ms, record);
        out.appended.push(unit);
        self.stored(&unit, out);
        Ok(Reply::Appended {
            queue_offset: unit.queue_offset,
            physical_offset: unit.physical_offset,
        })
    }

    /// Advances the progress and stores the messages that are due, as one step. A message that is due much later is
    /// stored in the timer topic again, as its record says.
    pub(crate) fn deliver(
        &mut self,
        topics: &mut TopicTable,
        entry: &Entry<'_>,
        body: DeliverTimersBody<'_>,
        out: &mut Output,
    ) -> Result<Result<Reply, Reject>, DecodeError> {
        let DeliverTimersBody {
            expected,
            next,
            seen,
            recalls,
            mut records,
        } = body;
        // D2: progress and messages move together or not at all.
        if self.delivered != expected
            || self.recalls_until(next.due_ms) != recalls
            || self.would_pass(next, seen)
        {
            return Ok(Err(Reject::StaleDelivery));
        }
        // New messages will have higher addresses than all delivered ones.
        let is_behind = next.physical_offset < entry.physical_offset;
        if next <= expected || !is_behind || i64::try_from(next.due_ms).is_err() {
            return Ok(Err(Reject::InvalidCommand));
        }
        self.advance(next, seen.min(entry.physical_offset));
        while let Some((tags_code, record)) = records.next()? {
            let destination = record_destination(record);
            let is_timer = destination.is_some_and(|(topic, _)| is_timer(topic));
            let tags_code = match is_timer {
                true => self.due(tags_code),
                false => tags_code,
            };
            let queue = destination.map(|(topic, queue_id)| topics.queue_mut(topic, queue_id));
            // A message whose topic was deleted must not block those after it.
            match queue {
                Some(Ok(queue)) => {
                    let unit = entry.place(queue, tags_code, record);
                    out.appended.push(unit);
                    if is_timer {
                        self.stored(&unit, out);
                    }
                }
                Some(Err(_)) | None => out.undeliverable += 1,
            }
        }
        Ok(Ok(Reply::Done))
    }
}
