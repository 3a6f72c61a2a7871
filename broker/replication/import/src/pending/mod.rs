//! Finds what was still to be delivered. RocketMQ's saved progress lags behind its log, so whatever waits is noted when
//! it is read, and struck out when its result follows. The progress only removes what left no result. In doubt, a message
//! is delivered twice.

mod halves;
mod pops;

use std::{
    collections::{BTreeMap, BTreeSet},
    hash::{DefaultHasher, Hash as _, Hasher as _},
};

use raftmq_remoting::{
    message::MessageView,
    name::{
        SCHEDULE_TOPIC, TIMER_TOPIC, TRANSACTION_CHECK_MAX_TOPIC, TRANSACTION_HALF_TOPIC,
        TRANSACTION_OP_TOPIC, is_retry_topic,
    },
    properties::{
        PROPERTY_REAL_TOPIC, PROPERTY_TIMER_DEL_UNIQKEY, PROPERTY_TIMER_OUT_MS,
        PROPERTY_TIMER_ROLL_TIMES, PROPERTY_UNIQ_KEY,
    },
    sys_flag::{TRANSACTION_COMMIT, TRANSACTION_MASK},
};

pub(crate) use self::pops::Flight;
use self::{halves::Halves, pops::Pops};
use crate::java::tables::Tables;

/// Prefix of the topic in which popped messages are tracked.
const REVIVE_TOPIC: &str = "rmq_sys_REVIVE_LOG_";
/// The topics of half messages and of their ends with `transRocksDBEnable`. RocksDB only has an index of them.
const ROCKSDB_HALF_TOPIC: &str = "RMQ_SYS_ROCKSDB_TRANS_HALF_TOPIC";
const ROCKSDB_OP_TOPIC: &str = "RMQ_SYS_ROCKSDB_TRANS_OP_HALF_TOPIC";
/// Marks the copy with which `timerRocksDBEnable` keeps a timer from expiring with its file. It makes one every hour.
pub(crate) const PROPERTY_TIMER_ROLL_LABEL: &str = "TIMER_ROLL_LABEL";

/// What all copies of a message have in common, on their way to one topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Identity(u64, u64);

impl Identity {
    fn of(destination: &str, message: &MessageView<'_>) -> Self {
        let mut hasher = DefaultHasher::new();
        let key = message.property(PROPERTY_UNIQ_KEY);
        (
            destination,
            key,
            message.born_timestamp_ms(),
            message.reconsume_times(),
        )
            .hash(&mut hasher);
        // Not every client sets a unique key.
        (message.body_crc(), message.body().len()).hash(&mut hasher);
        let first = hasher.finish();
        hasher.write_u8(0);
        Self(first, hasher.finish())
    }

    fn of_waiting(message: &MessageView<'_>) -> Option<Self> {
        Some(Self::of(message.property(PROPERTY_REAL_TOPIC)?, message))
    }
}

/// Where a waiting record is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Place {
    pub(crate) address: u64,
    pub(crate) size: u32,
    pub(crate) queue_id: u32,
    queue_offset: u64,
}

/// What waits at a point of the log.
#[derive(Debug, Default)]
pub(crate) struct Pending {
    /// Without a unique key, several messages may have one identity.
    delayed: BTreeMap<Identity, Vec<Place>>,
    /// The newest copy of each timer, and when it is due.
    timers: BTreeMap<Identity, Vec<(Place, u64)>>,
    /// Due time and key of the timers that were cancelled.
    cancelled: BTreeSet<(u64, String)>,
    halves: Halves,
    pops: Pops,
}

/// What is left to do. The places are in the order of the log.
#[derive(Debug, Default)]
pub(crate) struct Work {
    pub(crate) delayed: Vec<Place>,
    pub(crate) timers: Vec<Place>,
    pub(crate) halves: Vec<Place>,
    pub(crate) flights: Vec<Flight>,
}

/// Returns when a timer is due. Unit: ms since 1970.
pub(crate) fn due_ms(timer: &MessageView<'_>) -> Option<u64> {
    timer.property(PROPERTY_TIMER_OUT_MS)?.parse().ok()
}

/// Whether the messages of a topic are RocketMQ's own records, and not for consumers.
pub(crate) fn is_bookkeeping(topic: &str) -> bool {
    [
        SCHEDULE_TOPIC,
        TIMER_TOPIC,
        TRANSACTION_HALF_TOPIC,
        TRANSACTION_OP_TOPIC,
        ROCKSDB_HALF_TOPIC,
        ROCKSDB_OP_TOPIC,
    ]
    .contains(&topic)
        || topic.starts_with(REVIVE_TOPIC)
}

/// Removes the first of the values of a key that matches.
fn strike<T>(
    table: &mut BTreeMap<Identity, Vec<T>>,
    identity: Identity,
    matches: impl Fn(&T) -> bool,
) {
    let Some(values) = table.get_mut(&identity) else {
        return;
    };
    if let Some(at) = values.iter().position(matches) {
        values.remove(at);
    }
    if values.is_empty() {
        table.remove(&identity);
    }
}

impl Pending {
    /// Takes the next record of the log.
    pub(crate) fn observe(&mut self, address: u64, message: &MessageView<'_>) {
        let place = Place {
            address,
            size: message.total_size(),
            queue_id: message.queue_id(),
            queue_offset: message.queue_offset(),
        };
        if is_retry_topic(message.topic()) {
            self.pops.observe_retry(message);
        }
        // Delivered copies keep the properties of their wait, so only the topic says what a record is.
        let identity = match message.topic() {
            TRANSACTION_OP_TOPIC => return self.halves.end_listed(message),
            ROCKSDB_OP_TOPIC => return self.halves.end_addressed(message),
            topic if topic.starts_with(REVIVE_TOPIC) => {
                return self.pops.observe(message, Some(place));
            }
            topic if is_bookkeeping(topic) || topic == TRANSACTION_CHECK_MAX_TOPIC => {
                Identity::of_waiting(message)
            }
            _ if self.delayed.is_empty() && self.timers.is_empty() && self.halves.is_empty() => {
                None
            }
            topic => Some(Identity::of(topic, message)),
        };
        let Some(identity) = identity else { return };
        let is_commit = message.sys_flag() & TRANSACTION_MASK == TRANSACTION_COMMIT;
        if is_commit || message.topic() == TRANSACTION_CHECK_MAX_TOPIC {
            self.halves.end(identity, message.store_timestamp_ms());
        }
        match message.topic() {
            SCHEDULE_TOPIC => self.delayed.entry(identity).or_default().push(place),
            TIMER_TOPIC => self.observe_timer(identity, place, message),
            TRANSACTION_HALF_TOPIC => self.halves.observe(identity, place, message),
            ROCKSDB_HALF_TOPIC => self.halves.observe_addressed(identity, place),
            _ => {
                strike(&mut self.delayed, identity, |_| true);
                strike(&mut self.timers, identity, |(_, due)| {
                    due_ms(message).is_none_or(|own| own == *due)
                });
            }
        }
    }

    fn observe_timer(&mut self, identity: Identity, place: Place, message: &MessageView<'_>) {
        let Some(due) = due_ms(message) else { return };
        if let Some(key) = message.property(PROPERTY_TIMER_DEL_UNIQKEY) {
            self.cancelled.insert((due, key.to_owned()));
        } else if message
            .property(PROPERTY_REAL_TOPIC)
            .is_some_and(|topic| topic.starts_with(REVIVE_TOPIC))
        {
            self.pops.observe(message, None);
        } else {
            let marks = [PROPERTY_TIMER_ROLL_TIMES, PROPERTY_TIMER_ROLL_LABEL];
            if marks.iter().any(|name| message.property(name).is_some()) {
                strike(&mut self.timers, identity, |(_, older)| *older == due);
            }
            self.timers.entry(identity).or_default().push((place, due));
        }
    }

    /// Whether a timer was recalled. Releases name it by its key, or by its topic and key.
    pub(crate) fn is_cancelled(&self, timer: &MessageView<'_>) -> bool {
        let named = (
            due_ms(timer),
            timer.property(PROPERTY_REAL_TOPIC),
            timer.property(PROPERTY_UNIQ_KEY),
        );
        let (Some(due), Some(topic), Some(key)) = named else {
            return false;
        };
        [key.to_owned(), format!("{topic}+{key}")]
            .into_iter()
            .any(|key| self.cancelled.contains(&(due, key)))
    }

    /// Returns what neither the log nor the saved progress shows to be done. It includes cancelled timers.
    pub(crate) fn work(&self, tables: &Tables) -> Work {
        let is_undelivered = |place: &Place| {
            let delivered = tables
                .delays
                .get(&place.queue_id.saturating_add(1))
                .copied()
                .unwrap_or(0);
            place.queue_offset >= u64::try_from(delivered).unwrap_or(0)
        };
        let timers = self.timers.values().flatten();
        let timers = timers.filter(|(place, due)| {
            *due >= tables.timer_ms || place.queue_offset >= tables.timer_offset
        });
        let mut work = Work {
            delayed: self
                .delayed
                .values()
                .flatten()
                .copied()
                .filter(is_undelivered)
                .collect(),
            timers: timers.map(|(place, _)| *place).collect(),
            halves: self.halves.open(tables).collect(),
            flights: self.pops.flights(tables),
        };
        for places in [&mut work.delayed, &mut work.timers, &mut work.halves] {
            places.sort_unstable();
        }
        work
    }
}
