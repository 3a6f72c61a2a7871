//! When two messages are the same one.

use std::hash::{DefaultHasher, Hasher as _};

use raftmq_node::{
    Node,
    error::{Cause, Error},
    local::time::TOLERANCE_MS,
};
use raftmq_remoting::{
    body::TopicConfig,
    message::{MessageRecord, MessageView},
    name::{self, SCHEDULE_TOPIC, TIMER_TOPIC},
    properties::{self, PROPERTY_DEDUP_KEY, PROPERTY_REAL_TOPIC, Properties, iter_properties},
    sys_flag,
};
use raftmq_state::{EncodedCommand, lite};

use crate::timers::delay;

/// A message with one of these has been at a broker before, so it is sent again on purpose.
const OF_A_COPY: [&str; 3] = [
    properties::PROPERTY_DEDUP_SKIP,
    properties::PROPERTY_MIN_OFFSET,
    properties::PROPERTY_ORIGIN_MESSAGE_ID,
];

/// Properties that clients, tracers or the broker set anew for each attempt.
const OF_ONE_ATTEMPT: [&str; 18] = [
    properties::PROPERTY_UNIQ_KEY,
    properties::PROPERTY_WAIT_STORE_MSG_OK,
    properties::PROPERTY_CLUSTER,
    properties::PROPERTY_PRODUCER_GROUP,
    properties::PROPERTY_MSG_REGION,
    properties::PROPERTY_TRACE_SWITCH,
    properties::PROPERTY_BORN_HOST,
    properties::PROPERTY_BORN_TIMESTAMP,
    properties::PROPERTY_REAL_QUEUE_ID,
    properties::PROPERTY_TIMER_OUT_MS,
    properties::PROPERTY_TIMER_ROLL_TIMES,
    properties::PROPERTY_TRANSACTION_ID,
    properties::PROPERTY_TRANSACTION_CHECK_TIMES,
    "TRACE_CONTEXT",
    "traceparent",
    "tracestate",
    "b3",
    "sw8",
];
/// The same, by their beginning in any case of its letters: Zipkin, SkyWalking, Jaeger, Datadog.
const OF_TRACERS: [&str; 4] = ["x-b3-", "sw8-", "uber-trace-id", "x-datadog-"];

/// The keys of all messages of a command.
#[derive(Debug)]
pub(crate) struct Keys {
    pub(super) topic: String,
    pub(super) hashes: Vec<u64>,
}

impl Keys {
    /// For a command that stores messages for a topic with a window. `None` if it is stored in any case: only all of it could
    /// be dropped, and one of its messages has no key or is a copy.
    pub(crate) fn of(topic: &str, command: &EncodedCommand) -> Result<Option<Box<Self>>, Error> {
        let hash = |record| {
            let view = MessageView::new(record).ok()?;
            hash_of_key(&view).filter(|_| topic_of(&view) == topic)
        };
        let hashes: Option<Vec<u64>> = command.records().into_iter().map(hash).collect();
        let is_of_group = name::is_retry_topic(topic) || name::is_dlq_topic(topic);
        let Some(hashes) = hashes.filter(|hashes| !hashes.is_empty() && !is_of_group) else {
            return Ok(None);
        };
        if hashes.len() > 1 && std::collections::BTreeSet::from_iter(&hashes).len() < hashes.len() {
            let text = "the batch is illegal: two of its messages have the same DEDUP_KEY";
            return Err(Error::new(Cause::InvalidMessage, text));
        }
        let topic = topic.to_owned();
        Ok(Some(Box::new(Self { topic, hashes })))
    }
}

/// Gives a message the name of the cluster that stores it. One with a key that has such a name already is a copy of a stored
/// message, and is sent again on purpose, for example by `mqadmin`.
pub(crate) fn mark_stored(message: &mut Properties, cluster: &str) {
    let has = |name| message.get(name).is_some();
    if has(properties::PROPERTY_CLUSTER) && has(PROPERTY_DEDUP_KEY) {
        message.set(properties::PROPERTY_DEDUP_SKIP, "true");
    }
    message.set(properties::PROPERTY_CLUSTER, cluster);
}

/// Returns the topic in whose window a stored message counts. A half message counts only once it is committed: a repeat
/// that is matched with one that is rolled back would be lost.
pub(super) fn topic_of<'a>(message: &MessageView<'a>) -> &'a str {
    match message.topic() {
        SCHEDULE_TOPIC | TIMER_TOPIC => message.property(PROPERTY_REAL_TOPIC).unwrap_or_default(),
        topic => topic,
    }
}

/// Returns `None` for a copy or a retry, which neither has an original nor is one. The same holds for a key with a
/// replacement character: different keys in malformed UTF-8 have become equal, and in doubt a duplicate is stored.
pub(super) fn hash_of_key(message: &MessageView<'_>) -> Option<u64> {
    let mut key = "";
    for (name, value) in iter_properties(message.properties()) {
        match name {
            PROPERTY_DEDUP_KEY => key = value,
            _ if OF_A_COPY.contains(&name) => return None,
            _ => {}
        }
    }
    let mut hasher = DefaultHasher::new();
    hasher.write(key.as_bytes());
    let is_exact = !key.is_empty() && !key.contains(char::REPLACEMENT_CHARACTER);
    (is_exact && message.reconsume_times() == 0).then(|| hasher.finish())
}

fn views(command: &EncodedCommand) -> Vec<MessageView<'_>> {
    let records = command.records().into_iter();
    records
        .filter_map(|record| MessageView::new(record).ok())
        .collect()
}

/// Whether these stored messages stem from the same request as a command.
pub(super) fn are_from(command: &EncodedCommand, originals: &[MessageRecord]) -> bool {
    let is_from = |(sent, original): (&MessageView<'_>, &MessageRecord)| {
        (sent.body(), sent.born_timestamp_ms()) == (&original.body[..], original.born_timestamp_ms)
    };
    let sent = views(command);
    !sent.is_empty() && sent.len() == originals.len() && sent.iter().zip(originals).all(is_from)
}

#[derive(Debug)]
pub(super) enum Likeness {
    /// All messages are repeats of these.
    Same(Vec<MessageRecord>),
    /// This key was used for another body, which is a mistake of the producer.
    OtherBody(String),
    Other,
}

/// Compares each message of a command with the newest one that has its key's hash, if there is one.
pub(super) fn compare(
    node: &Node,
    command: &EncodedCommand,
    candidates: Vec<Option<MessageRecord>>,
    window_ms: u64,
) -> Likeness {
    let (sent, now_ms) = (views(command), node.clock.now_ms());
    let mut same = Vec::new();
    for (sent, candidate) in sent.iter().zip(candidates) {
        let key = sent.property(PROPERTY_DEDUP_KEY);
        let counts = |stored: &MessageRecord| {
            stored.properties.get(PROPERTY_DEDUP_KEY) == key
                && stored.store_timestamp_ms.saturating_add(window_ms) >= now_ms
                // One that was stamped by a clock that is ahead has no known age.
                && stored.store_timestamp_ms <= now_ms + TOLERANCE_MS
                // Bodies that are compressed differently cannot be compared.
                && compression_of(stored.sys_flag) == compression_of(sent.sys_flag())
                && is_readable(node, topic_of(sent), stored)
                && !has_ceased_to_wait(node, stored)
        };
        match candidate.filter(counts) {
            Some(stored) if stored.body != sent.body() => {
                return Likeness::OtherBody(key.unwrap_or_default().to_owned());
            }
            Some(stored) if is_same(sent, &stored) => same.push(stored),
            Some(_) | None => {}
        }
    }
    match same.len() == sent.len() {
        true => Likeness::Same(same),
        false => Likeness::Other,
    }
}

/// A delayed message is the same only as one that still waits. Once that is delivered, a consumer may send it again.
fn is_same(sent: &MessageView<'_>, stored: &MessageRecord) -> bool {
    (sent.topic(), sent.flag()) == (&stored.topic, stored.flag)
        && lasting(sent.properties()) == lasting(stored.properties.as_str())
}

/// Returns the properties that stay the same between attempts, sorted: Go clients write them in any order.
fn lasting(encoded: &str) -> Vec<(&str, &str)> {
    let changes = |name: &str| {
        let begins = |prefix: &&str| {
            name.get(..prefix.len())
                .is_some_and(|start| start.eq_ignore_ascii_case(prefix))
        };
        OF_ONE_ATTEMPT.contains(&name) || OF_TRACERS.iter().any(begins)
    };
    let mut pairs = Vec::from_iter(iter_properties(encoded).filter(|(name, _)| !changes(name)));
    pairs.sort_unstable();
    pairs
}

fn compression_of(flags: i32) -> Option<i32> {
    sys_flag::has(flags, sys_flag::COMPRESSED).then_some(flags & sys_flag::COMPRESSION_MASK)
}

/// Whether consumers still read the queue of a message: its topic may have fewer now.
fn is_readable(node: &Node, topic: &str, stored: &MessageRecord) -> bool {
    let later = stored.properties.get(properties::PROPERTY_REAL_QUEUE_ID);
    let later = later
        .filter(|_| stored.topic != topic)
        .and_then(|id| id.parse().ok());
    let has_queue =
        |config: &TopicConfig| later.unwrap_or(stored.queue_id) < config.read_queue_nums;
    node.topic(topic, has_queue).unwrap_or(false) && !has_lost_lite_topic(node, stored)
}

/// Whether the lite topic of a message has expired since. One of that name may have begun again.
fn has_lost_lite_topic(node: &Node, stored: &MessageRecord) -> bool {
    let Some(lite_topic) = stored.properties.get(properties::PROPERTY_LITE_TOPIC) else {
        return false;
    };
    let (name, index) = (
        lite::queue_name(&stored.topic, lite_topic),
        node.machine.index(),
    );
    let number = node
        .machine
        .state()
        .topics
        .lite
        .get(&name)
        .map(|one| one.queue.number);
    let first = number.and_then(|number| index.read(number, index.bounds(number).0, 1).ok()?.pop());
    first.is_none_or(|first| first.physical_offset > stored.physical_offset)
}

/// Whether this is a delayed message that will not be delivered any more, because it was, or is recalled.
fn has_ceased_to_wait(node: &Node, stored: &MessageRecord) -> bool {
    if stored.topic == SCHEDULE_TOPIC {
        return stored.queue_offset < node.machine.state().schedule.get(stored.queue_id + 1);
    }
    if stored.topic != TIMER_TOPIC {
        let has_waited = stored
            .properties
            .get(properties::PROPERTY_TIMER_OUT_MS)
            .is_some();
        return has_waited
            || delay::asks(&stored.properties)
            || delay::has_level(&stored.properties);
    }
    let property = |name| stored.properties.get(name).unwrap_or_default();
    let due_ms = property(properties::PROPERTY_TIMER_OUT_MS)
        .parse()
        .unwrap_or(0);
    let timers = &node.machine.state().timers;
    due_ms <= timers.delivered().due_ms
        || timers.is_recalled(
            due_ms,
            property(PROPERTY_REAL_TOPIC),
            property(properties::PROPERTY_UNIQ_KEY),
        )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(topic: &str, pairs: &[(&str, &str)]) -> (i64, MessageRecord) {
        let record = MessageRecord {
            topic: topic.to_owned(),
            properties: pairs.iter().copied().collect(),
            ..MessageRecord::default()
        };
        (0, record)
    }

    fn keys(topic: &str, records: &[(i64, MessageRecord)]) -> Result<usize, Cause> {
        let keys = Keys::of(topic, &EncodedCommand::append_batch(records).unwrap());
        let keys = keys.map_err(|error| error.cause)?;
        Ok(keys.map_or(0, |keys| keys.hashes.len()))
    }

    #[test]
    fn a_command_can_be_dropped_only_if_each_message_has_a_key_of_its_own() {
        let with = |key| record("T", &[("DEDUP_KEY", key)]);
        assert_eq!(keys("T", &[with("a"), with("b")]), Ok(2));
        assert_eq!(keys("T", &[with("a"), record("T", &[])]), Ok(0));
        assert_eq!(
            keys("T", &[with("a"), with("a")]),
            Err(Cause::InvalidMessage)
        );
    }

    #[test]
    fn copies_retries_and_half_messages_are_always_stored() {
        let pairs = [("DEDUP_KEY", "a"), ("REAL_TOPIC", "T")];
        assert_eq!(keys("T", &[record(TIMER_TOPIC, &pairs)]), Ok(1));
        assert_eq!(
            keys("T", &[record(name::TRANSACTION_HALF_TOPIC, &pairs)]),
            Ok(0)
        );
        assert_eq!(keys("%RETRY%g", &[record("%RETRY%g", &pairs)]), Ok(0));
        for mark in OF_A_COPY {
            assert_eq!(keys("T", &[record("T", &[pairs[0], (mark, "1")])]), Ok(0));
        }
    }

    #[test]
    fn properties_of_users_count_although_they_resemble_those_of_brokers() {
        for name in ["cluster", "wait", "B3", "sw8000"] {
            assert_eq!(lasting(&format!("{name}\u{1}1\u{2}")), [(name, "1")]);
        }
    }

    #[test]
    fn order_ids_and_traces_do_not_tell_messages_apart() {
        let first = "a\u{1}1\u{2}b\u{1}2\u{2}UNIQ_KEY\u{1}X\u{2}X-B3-SpanId\u{1}1\u{2}";
        assert_eq!(
            lasting(first),
            lasting("b\u{1}2\u{2}traceparent\u{1}t\u{2}a\u{1}1\u{2}")
        );
        assert_ne!(
            lasting(first),
            lasting("a\u{1}1\u{2}b\u{1}2\u{2}DELAY\u{1}1\u{2}")
        );
    }
}
