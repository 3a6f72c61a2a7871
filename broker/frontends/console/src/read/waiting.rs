//! Messages waiting for a delay to pass, or for an acknowledgement.

use raftmq_remoting::{
    message::MessageRecord,
    name::SCHEDULE_TOPIC,
    properties::{PROPERTY_KEYS, PROPERTY_REAL_TOPIC, PROPERTY_TIMER_OUT_MS, PROPERTY_UNIQ_KEY},
};
use raftmq_store::{StoreError, timer::TimerUnit};

use super::{Records, cut};
use crate::{
    access::Access,
    text::{Span, Time},
};

/// Most timer messages on a page, the next one due first.
pub(crate) const TIMERS_MAX: usize = 50;

/// Messages waiting in one delay level.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Level {
    pub level: usize,
    pub delay: Span,
    pub waiting: u64,
    /// When the first of them is due.
    pub(crate) next_due: Option<Time>,
}

/// Returns the delay levels with waiting messages.
pub(crate) fn levels(access: &Access, delays_ms: &[u64]) -> Result<Vec<Level>, StoreError> {
    let machine = access.machine();
    let queues: Vec<(u32, u64, u64)> = {
        let state = machine.state();
        let queues = state.topic(SCHEDULE_TOPIC).map(|topic| &topic.queues);
        let numbered = (1..).zip(queues.into_iter().flatten());
        numbered
            .map(|(level, queue)| {
                let delivered = state.schedule.get(level);
                (queue.number, delivered, queue.next_offset)
            })
            .collect()
    };
    let mut levels = Vec::new();
    for ((level, delay_ms), (number, delivered, end)) in (1..).zip(delays_ms).zip(queues) {
        let waiting = end.saturating_sub(delivered);
        if waiting > 0 {
            let next = machine.index().read(number, delivered, 1)?.first().copied();
            levels.push(Level {
                level,
                delay: Span(*delay_ms),
                waiting,
                // The tags code of a delayed message is its due time.
                next_due: next.and_then(|unit| Some(Time(u64::try_from(unit.tags_code).ok()?))),
            });
        }
    }
    Ok(levels)
}

/// A message with a delivery time chosen by its producer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Timer {
    pub physical_offset: u64,
    pub due: Time,
    pub topic: String,
    pub keys: String,
    /// Whether its producer has recalled it.
    pub(crate) is_recalled: bool,
}

/// Returns the messages of these units of the due index, in the same order.
pub(crate) fn timers(access: &Access, units: &[TimerUnit]) -> Vec<Timer> {
    let mut records = Records::of(access);
    let timer = |unit: &TimerUnit| {
        let message = records.read(unit.physical_offset, unit.size);
        // A long wait is split into parts, and the index only has the end of the current one.
        let due_ms = property(&message, PROPERTY_TIMER_OUT_MS).parse();
        let due_ms = due_ms.unwrap_or(unit.due_ms);
        let topic = property(&message, PROPERTY_REAL_TOPIC);
        let key = property(&message, PROPERTY_UNIQ_KEY);
        Timer {
            physical_offset: unit.physical_offset,
            due: Time(due_ms),
            topic: topic_of(&message),
            keys: cut(property(&message, PROPERTY_KEYS)),
            is_recalled: access
                .machine()
                .state()
                .timers
                .is_recalled(due_ms, topic, key),
        }
    };
    let mut timers: Vec<Timer> = units.iter().map(timer).collect();
    timers.sort_by_key(|timer| timer.due);
    timers
}

type Read = Result<MessageRecord, &'static str>;

fn property<'a>(message: &'a Read, name: &str) -> &'a str {
    let message = message.as_ref().ok();
    let value = message.and_then(|message| message.properties.get(name));
    value.unwrap_or_default()
}

/// Returns the topic that a message will be delivered to, or why the message cannot be read.
fn topic_of(message: &Read) -> String {
    match message {
        Ok(_) => cut(property(message, PROPERTY_REAL_TOPIC)),
        Err(reason) => (*reason).to_owned(),
    }
}

/// Returns how many messages were popped and are not acknowledged yet.
pub(crate) fn popped(access: &Access) -> u64 {
    access.machine().state().pops.count() as u64
}
