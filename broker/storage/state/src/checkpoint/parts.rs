//! The encoding of each part of a state, with its decoding beside it.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::BufMut;
use raftmq_remoting::body::{SubscriptionGroupConfig, TopicConfig};

use crate::codec::{
    DecodeError, Reader, config_json, put_bytes, put_length, put_text, read_config,
};
use crate::command_body::{put_place, read_place};
use crate::key_value::KeyValues;
use crate::limits::{
    CONSUMER_OFFSETS_MAX, GIVEN_UP_MAX, HALF_MESSAGES_MAX, KEY_VALUES_MAX, POPPED_MAX,
    QUEUE_LOCKS_MAX, RECALLED_TIMERS_MAX, RECENT_TIMERS_MAX, SCHEDULE_LEVELS_MAX,
};
use crate::per_queue::PerQueue;
use crate::pop::{Pops, Run, Runs};
use crate::pop_order::{OrderedBatch, OrderedBatches, OrderedMessage};
use crate::queue_lock::{QueueLock, QueueLocks};
use crate::schedule::ScheduleProgress;
use crate::timer::{Recalled, Timers};
use crate::topic::{DataVersion, QueueState, Topic};
use crate::transaction::{HalfMessage, HalfMessages};

type Groups = BTreeMap<String, Arc<SubscriptionGroupConfig>>;

pub(super) fn put_version(out: &mut Vec<u8>, version: DataVersion) {
    out.put_u64_le(version.counter);
    out.put_u64_le(version.timestamp_ms);
    out.put_u64_le(version.state_version);
}

pub(super) fn read_version(reader: &mut Reader<'_>) -> Result<DataVersion, DecodeError> {
    Ok(DataVersion {
        counter: reader.u64()?,
        timestamp_ms: reader.u64()?,
        state_version: reader.u64()?,
    })
}

pub(super) fn put_topics(out: &mut Vec<u8>, topics: &BTreeMap<String, Topic>) {
    put_length(out, topics.len());
    for topic in topics.values() {
        put_bytes(out, &config_json(&topic.config));
        put_length(out, topic.queues.len());
        for queue in &topic.queues {
            out.put_u32_le(queue.number);
            out.put_u64_le(queue.next_offset);
        }
    }
}

pub(super) fn read_topics(reader: &mut Reader<'_>) -> Result<BTreeMap<String, Topic>, DecodeError> {
    read_map(reader, usize::MAX, read_topic)
}

fn read_topic(reader: &mut Reader<'_>) -> Result<(String, Topic), DecodeError> {
    let config: TopicConfig = read_config(reader.bytes()?)?;
    let count = reader.count(12)?;
    let mut queues = Vec::with_capacity(count);
    for _ in 0..count {
        queues.push(QueueState {
            number: reader.u32()?,
            next_offset: reader.u64()?,
        });
    }
    Ok((config.topic_name.clone(), Topic { config, queues }))
}

pub(super) fn put_groups(out: &mut Vec<u8>, groups: &Groups) {
    put_length(out, groups.len());
    for config in groups.values() {
        put_bytes(out, &config_json(config.as_ref()));
    }
}

pub(super) fn read_groups(reader: &mut Reader<'_>) -> Result<Groups, DecodeError> {
    read_map(reader, usize::MAX, |reader| {
        let config: SubscriptionGroupConfig = read_config(reader.bytes()?)?;
        Ok((config.group_name.clone(), config.into()))
    })
}

pub(super) fn put_offsets(out: &mut Vec<u8>, offsets: &PerQueue<u64>) {
    put_per_queue(out, offsets, |out, offset| out.put_u64_le(*offset));
}

pub(super) fn read_offsets(reader: &mut Reader<'_>) -> Result<PerQueue<u64>, DecodeError> {
    read_per_queue(reader, CONSUMER_OFFSETS_MAX, Reader::u64)
}

pub(super) fn put_locks(out: &mut Vec<u8>, locks: &QueueLocks) {
    put_per_queue(out, &locks.0, |out, lock| {
        put_text(out, &lock.client_id);
        out.put_u64_le(lock.locked_at_ms);
    });
}

pub(super) fn read_locks(reader: &mut Reader<'_>) -> Result<QueueLocks, DecodeError> {
    let locks = read_per_queue(reader, QUEUE_LOCKS_MAX, |reader| {
        Ok(QueueLock {
            client_id: reader.text()?.to_owned(),
            locked_at_ms: reader.u64()?,
        })
    })?;
    Ok(QueueLocks(locks))
}

pub(super) fn put_schedule(out: &mut Vec<u8>, schedule: &ScheduleProgress) {
    put_length(out, schedule.levels.len());
    for (level, progress) in &schedule.levels {
        out.put_u32_le(*level);
        out.put_u64_le(*progress);
    }
}

pub(super) fn read_schedule(reader: &mut Reader<'_>) -> Result<ScheduleProgress, DecodeError> {
    let levels = read_map(reader, SCHEDULE_LEVELS_MAX, |reader| {
        Ok((reader.u32()?, reader.u64()?))
    })?;
    Ok(ScheduleProgress {
        levels,
        ..ScheduleProgress::default()
    })
}

pub(super) fn put_key_values(out: &mut Vec<u8>, key_values: &KeyValues) {
    put_length(out, key_values.namespaces.len());
    for (namespace, keys) in &key_values.namespaces {
        put_text(out, namespace);
        put_length(out, keys.len());
        for (key, value) in keys {
            put_text(out, key);
            put_text(out, value);
        }
    }
}

pub(super) fn read_key_values(reader: &mut Reader<'_>) -> Result<KeyValues, DecodeError> {
    let namespaces = read_map(reader, KEY_VALUES_MAX, |reader| {
        let namespace = reader.text()?.to_owned();
        let keys = read_non_empty(reader, |reader| {
            Ok((reader.text()?.to_owned(), reader.text()?.to_owned()))
        })?;
        Ok((namespace, keys))
    })?;
    Ok(KeyValues::restored(namespaces))
}

pub(super) fn put_half_messages(out: &mut Vec<u8>, half_messages: &HalfMessages, version: u8) {
    put_length(out, half_messages.pending.len());
    for (queue_offset, half) in &half_messages.pending {
        out.put_u64_le(*queue_offset);
        out.put_u64_le(half.physical_offset);
        out.put_u32_le(half.size);
        out.put_u64_le(half.stored_ms);
        out.put_u64_le(half.immunity_ms);
        out.put_u32_le(half.checks);
    }
    if version > 2 {
        put_length(out, half_messages.given_up.len());
        for (physical_offset, queue_offset) in &half_messages.given_up {
            out.put_u64_le(*physical_offset);
            out.put_u64_le(*queue_offset);
        }
    }
}

pub(super) fn read_half_messages(
    reader: &mut Reader<'_>,
    version: u8,
) -> Result<HalfMessages, DecodeError> {
    let pending = read_map(reader, HALF_MESSAGES_MAX, |reader| {
        let queue_offset = reader.u64()?;
        let half = HalfMessage {
            physical_offset: reader.u64()?,
            size: reader.u32()?,
            stored_ms: reader.u64()?,
            immunity_ms: reader.u64()?,
            checks: reader.u32()?,
        };
        Ok((queue_offset, half))
    })?;
    let given_up = match version > 2 {
        true => read_map(reader, GIVEN_UP_MAX, |reader| {
            Ok((reader.u64()?, reader.u64()?))
        })?,
        false => BTreeMap::new(),
    };
    Ok(HalfMessages { pending, given_up })
}

pub(super) fn put_timers(out: &mut Vec<u8>, timers: &Timers) {
    put_place(out, timers.delivered);
    put_length(out, timers.recalled.len());
    for Recalled { due_ms, topic, key } in &timers.recalled {
        out.put_u64_le(*due_ms);
        put_text(out, topic);
        put_text(out, key);
    }
    out.put_u64_le(timers.seen);
    put_length(out, timers.recent.len());
    for place in &timers.recent {
        put_place(out, *place);
    }
}

pub(super) fn read_timers(reader: &mut Reader<'_>) -> Result<Timers, DecodeError> {
    let delivered = read_place(reader)?;
    let recalled = read_map(reader, RECALLED_TIMERS_MAX, |reader| {
        let recalled = Recalled {
            due_ms: reader.u64()?,
            topic: reader.text()?.to_owned(),
            key: reader.text()?.to_owned(),
        };
        Ok((recalled, ()))
    })?;
    let seen = reader.u64()?;
    let recent = read_map(reader, RECENT_TIMERS_MAX, |reader| {
        Ok((read_place(reader)?, ()))
    })?;
    Ok(Timers {
        delivered,
        recalled: recalled.into_keys().collect(),
        seen,
        recent: recent.into_keys().collect(),
    })
}

pub(super) fn put_pops(out: &mut Vec<u8>, pops: &Pops) {
    put_per_queue(out, &pops.queues, |out, taken| put_runs(out, &taken.runs));
}

pub(super) fn read_pops(reader: &mut Reader<'_>) -> Result<Pops, DecodeError> {
    read_per_queue(reader, POPPED_MAX, read_runs).map(Pops::restored)
}

fn put_runs(out: &mut Vec<u8>, runs: &Runs) {
    put_length(out, runs.len());
    for (base, run) in runs {
        out.put_u64_le(*base);
        out.put_u64_le(run.mask);
        out.put_u64_le(run.popped_ms);
        out.put_u32_le(run.invisible_ms);
        out.put_u8(u8::from(run.keeps_count));
    }
}

fn read_runs(reader: &mut Reader<'_>) -> Result<Runs, DecodeError> {
    read_non_empty(reader, |reader| {
        let base = reader.u64()?;
        let run = Run {
            mask: reader.u64()?,
            popped_ms: reader.u64()?,
            invisible_ms: reader.u32()?,
            keeps_count: reader.bool("keeps_count")?,
        };
        Ok((base, run))
    })
}

pub(super) fn put_ordered(out: &mut Vec<u8>, ordered: &OrderedBatches) {
    put_per_queue(out, &ordered.0, put_batch);
}

pub(super) fn read_ordered(reader: &mut Reader<'_>) -> Result<OrderedBatches, DecodeError> {
    read_per_queue(reader, CONSUMER_OFFSETS_MAX, read_batch).map(OrderedBatches)
}

fn put_batch(out: &mut Vec<u8>, batch: &OrderedBatch) {
    put_text(out, &batch.attempt_id);
    out.put_u64_le(batch.popped_ms);
    out.put_u64_le(batch.next);
    put_length(out, batch.messages.len());
    for message in &batch.messages {
        out.put_u64_le(message.queue_offset);
        out.put_u64_le(message.due_ms);
        out.put_u32_le(message.times);
        out.put_u8(u8::from(message.keeps_count));
        out.put_u8(u8::from(message.is_acked));
    }
}

fn read_batch(reader: &mut Reader<'_>) -> Result<OrderedBatch, DecodeError> {
    let attempt_id = reader.text()?.to_owned();
    let popped_ms = reader.u64()?;
    let next = reader.u64()?;
    let count = reader.count(22)?;
    let mut messages = Vec::with_capacity(count);
    for _ in 0..count {
        messages.push(OrderedMessage {
            queue_offset: reader.u64()?,
            due_ms: reader.u64()?,
            times: reader.u32()?,
            keeps_count: reader.bool("keeps_count")?,
            is_acked: reader.bool("is_acked")?,
        });
    }
    Ok(OrderedBatch {
        attempt_id,
        popped_ms,
        next,
        messages,
    })
}

pub(crate) fn put_per_queue<V>(
    out: &mut Vec<u8>,
    per_queue: &PerQueue<V>,
    put_value: impl Fn(&mut Vec<u8>, &V),
) {
    put_length(out, per_queue.nested().len());
    for (group, topics) in per_queue.nested() {
        put_text(out, group);
        put_length(out, topics.len());
        for (topic, queues) in topics {
            put_text(out, topic);
            put_length(out, queues.len());
            for (queue_id, value) in queues {
                out.put_u32_le(*queue_id);
                put_value(out, value);
            }
        }
    }
}

pub(crate) fn read_per_queue<'a, V>(
    reader: &mut Reader<'a>,
    len_max: usize,
    read_value: impl Fn(&mut Reader<'a>) -> Result<V, DecodeError>,
) -> Result<PerQueue<V>, DecodeError> {
    let groups = read_map(reader, len_max, |reader| {
        let group = reader.text()?.to_owned();
        let topics = read_non_empty(reader, |reader| {
            let topic = reader.text()?.to_owned();
            let queues = read_non_empty(reader, |reader| Ok((reader.u32()?, read_value(reader)?)))?;
            Ok((topic, queues))
        })?;
        Ok((group, topics))
    })?;
    let per_queue = PerQueue::restored(groups);
    within(per_queue.len(), len_max)?;
    Ok(per_queue)
}

pub(crate) fn read_non_empty<'a, K: Ord, V>(
    reader: &mut Reader<'a>,
    read_item: impl Fn(&mut Reader<'a>) -> Result<(K, V), DecodeError>,
) -> Result<BTreeMap<K, V>, DecodeError> {
    let map = read_map(reader, usize::MAX, read_item)?;
    match map.is_empty() {
        true => Err(DecodeError::IllegalValue {
            field: "count",
            value: 0,
        }),
        false => Ok(map),
    }
}

/// Reads a map of at most `len_max` items. Keys must be unique and ascend, as `encode` writes them, so that a state has
/// only one encoding.
pub(crate) fn read_map<'a, K: Ord, V>(
    reader: &mut Reader<'a>,
    len_max: usize,
    read_item: impl Fn(&mut Reader<'a>) -> Result<(K, V), DecodeError>,
) -> Result<BTreeMap<K, V>, DecodeError> {
    // The shortest item is an empty text or JSON with its length.
    let count = reader.count(4)?;
    within(count, len_max)?;
    let mut map = BTreeMap::new();
    for _ in 0..count {
        let position = reader.position() as u64;
        let (key, value) = read_item(reader)?;
        if map.last_key_value().is_some_and(|(last, _)| *last >= key) {
            return Err(DecodeError::IllegalValue {
                field: "order of keys",
                value: position,
            });
        }
        map.insert(key, value);
    }
    Ok(map)
}

fn within(count: usize, max: usize) -> Result<(), DecodeError> {
    match count > max {
        true => Err(DecodeError::IllegalValue {
            field: "count",
            value: count as u64,
        }),
        false => Ok(()),
    }
}
