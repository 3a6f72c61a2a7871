//! Popped messages that were not acknowledged. The consumer offset is already past them.
//!
//! Each pop writes a checkpoint, and each acknowledgement a record. Both wait as timers until the invisible time ends, and
//! then go to the revive topic, whose reader redelivers what is left.

use std::collections::{BTreeMap, BTreeSet};

use raftmq_remoting::{
    body,
    message::MessageView,
    name::is_retry_topic,
    properties::{PROPERTY_FIRST_POP_TIME, PROPERTY_TAGS},
};
use serde::Deserialize;

use super::{Place, REVIVE_TOPIC};
use crate::java::tables::Tables;

/// The group whose offset in the revive topic is the last checkpoint that was dealt with.
const REVIVER: &str = "CID_RMQ_SYS_REVIVE_GROUP";

/// RocketMQ can move that offset past a checkpoint without writing its retry. For checkpoints that were due this recently,
/// the log has to show the retry too. Unit: ms.
const DOUBT_MS: u64 = 600_000;
/// Pop times of retries that are remembered.
const RETRIED_MAX: usize = 1 << 20;

/// A checkpoint or an acknowledgement.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Note {
    #[serde(rename = "c")]
    group: String,
    #[serde(rename = "t")]
    topic: String,
    #[serde(rename = "q")]
    queue_id: u32,
    #[serde(rename = "so")]
    start: u64,
    #[serde(rename = "pt")]
    popped_ms: u64,
    #[serde(rename = "it")]
    invisible_ms: u64,
    /// The messages, counted from `start`; without it, the first `count`.
    #[serde(rename = "d")]
    distances: Option<Vec<u64>>,
    #[serde(rename = "n")]
    count: i16,
    /// A bit for each of them that is acknowledged already.
    #[serde(rename = "bm")]
    bitmap: i64,
    #[serde(rename = "ao")]
    acked: Option<i64>,
    #[serde(rename = "aol")]
    acked_list: Option<Vec<u64>>,
}

/// Group, topic, queue id, pop time and start offset.
type Key = (String, String, u32, u64, u64);

#[derive(Debug, Default)]
struct Popped {
    /// `None` until the checkpoint is read: an acknowledgement can come first.
    offsets: Option<Vec<u64>>,
    acked: BTreeSet<u64>,
    invisible_ms: u64,
    /// Where the checkpoint is in the revive topic.
    revive: Option<Place>,
}

impl Popped {
    fn unacked(&self) -> impl Iterator<Item = u64> {
        self.offsets
            .iter()
            .flatten()
            .copied()
            .filter(|offset| !self.acked.contains(offset))
    }
}

/// Messages of one queue that were popped together, and are not acknowledged.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Flight {
    pub(crate) group: String,
    pub(crate) topic: String,
    pub(crate) queue_id: u32,
    pub(crate) popped_ms: u64,
    pub(crate) invisible_ms: u64,
    /// In order.
    pub(crate) offsets: Vec<u64>,
}

#[derive(Debug, Default)]
pub(super) struct Pops {
    popped: BTreeMap<Key, Popped>,
    revive_topic: String,
    /// When the messages in retry topics were first popped.
    retried: BTreeSet<u64>,
    /// Store time of the newest checkpoint or acknowledgement. Unit: ms since 1970.
    newest_ms: u64,
}

impl Pops {
    /// Takes a record of a retry topic.
    pub(super) fn observe_retry(&mut self, record: &MessageView<'_>) {
        let popped_ms = record.property(PROPERTY_FIRST_POP_TIME);
        self.retried
            .extend(popped_ms.and_then(|text| text.parse::<u64>().ok()));
        if self.retried.len() > RETRIED_MAX {
            self.retried.pop_first();
        }
    }

    /// Takes a record of the timer topic or, with its place, of the revive topic.
    pub(super) fn observe(&mut self, record: &MessageView<'_>, revive: Option<Place>) {
        // RocketMQ skips what it cannot read too.
        let Ok(note) = body::decode::<Note>(record.body()) else {
            return;
        };
        self.newest_ms = self.newest_ms.max(record.store_timestamp_ms());
        let key = (
            note.group,
            note.topic,
            note.queue_id,
            note.popped_ms,
            note.start,
        );
        let is_known = self.popped.contains_key(&key);
        let popped = match record.property(PROPERTY_TAGS) {
            Some("ck") => {
                let popped = self.popped.entry(key.clone()).or_default();
                let distances = note.distances.filter(|distances| !distances.is_empty());
                let distances =
                    distances.unwrap_or_else(|| (0..u64::from(note.count as u8)).collect());
                let is_open = |bit: &usize| *bit >= 32 || note.bitmap >> *bit & 1 == 0;
                let open = (0..distances.len()).filter(is_open);
                popped.offsets = Some(
                    open.map(|at| note.start.saturating_add(distances[at]))
                        .collect(),
                );
                (popped.invisible_ms, popped.revive) =
                    (note.invisible_ms, revive.or(popped.revive));
                popped
            }
            // In the revive topic it follows its checkpoint, which is forgotten if all was acknowledged.
            Some("ack" | "bAck") if is_known || revive.is_none() => {
                let popped = self.popped.entry(key.clone()).or_default();
                popped.acked.extend(
                    note.acked
                        .and_then(|offset| u64::try_from(offset).ok())
                        .filter(|_| note.acked_list.is_none()),
                );
                popped.acked.extend(note.acked_list.into_iter().flatten());
                popped
            }
            _ => return,
        };
        if popped.revive.is_some() && popped.unacked().next().is_none() {
            self.popped.remove(&key);
        }
        if self.revive_topic.is_empty() && record.topic().starts_with(REVIVE_TOPIC) {
            record.topic().clone_into(&mut self.revive_topic);
        }
    }

    /// Returns the pops that RocketMQ has not dealt with, oldest first for each queue.
    pub(super) fn flights(&self, tables: &Tables) -> Vec<Flight> {
        let is_revived = |place: Place| {
            let last = tables.offset(&self.revive_topic, REVIVER, place.queue_id);
            last.is_some_and(|last| place.queue_offset <= last)
        };
        let lacks_retry = |(_, topic, _, popped_ms, _): &Key, popped: &Popped| {
            let due_ms = popped_ms.saturating_add(popped.invisible_ms);
            // Later retries keep the time of the first pop.
            due_ms.saturating_add(DOUBT_MS) >= self.newest_ms
                && !is_retry_topic(topic)
                && !self.retried.contains(popped_ms)
        };
        let open = self.popped.iter();
        let open = open.filter(|(key, popped)| {
            !popped.revive.is_some_and(is_revived) || lacks_retry(key, popped)
        });
        let flights = open.map(|((group, topic, queue_id, popped_ms, _), popped)| Flight {
            group: group.clone(),
            topic: topic.clone(),
            queue_id: *queue_id,
            popped_ms: *popped_ms,
            invisible_ms: popped.invisible_ms,
            offsets: popped
                .unacked()
                .collect::<BTreeSet<_>>()
                .into_iter()
                .collect(),
        });
        flights
            .filter(|flight| !flight.offsets.is_empty())
            .collect()
    }
}
