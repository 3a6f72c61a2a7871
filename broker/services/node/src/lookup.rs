//! Finds queues, their offsets, and messages by physical offset. The functions that return a [`StoreError`] may block
//! on the disk.

use std::{borrow::Cow, sync::Arc};

use bytes::{Bytes, BytesMut};
use raftmq_remoting::{
    limits::MESSAGE_BYTES_MAX,
    message::{
        MESSAGE_BYTES_MIN, MessageRecord, MessageView, patch_physical_offset, patch_queue_offset,
        views,
    },
    name::{
        self, SCHEDULE_TOPIC, TIMER_TOPIC, TRANSACTION_CHECK_MAX_TOPIC, TRANSACTION_HALF_TOPIC,
    },
    properties::{PROPERTY_ORIGIN_GROUP, PROPERTY_REAL_TOPIC, PROPERTY_RETRY_TOPIC},
};
use raftmq_replica::lag;
use raftmq_state::State;
use raftmq_store::StoreError;

use crate::{
    Node,
    access::{Caller, Permission},
    error::{Cause, Error},
};

/// Returns the internal number of a topic's queue, if it exists.
pub fn queue_number(node: &Node, topic: &str, queue_id: i32) -> Option<u32> {
    let queue_id = u32::try_from(queue_id).ok()?;
    Some(node.machine.state().topic(topic)?.queue(queue_id)?.number)
}

/// Returns the first and next offset of a queue. After a purge the first one must be searched for once.
pub async fn bounds_of(node: &Node, queue: u32) -> Result<(u64, u64), Error> {
    let index = node.machine.index();
    if index.is_in_memory(queue, u64::MAX) {
        return Ok(index.bounds(queue));
    }
    let index = Arc::clone(index);
    let bounds = node.cold_reads.run(move || index.bounds(queue));
    Ok(bounds.await?)
}

/// Whether a new group may start at offset 0 regardless of its settings, so that it misses no
/// message of a new topic. RocketMQ's rule is that the message at offset 0 still exists and is in
/// memory; here, that it lies within one segment length of the end of the log. An empty queue
/// counts too: its first message may arrive before the consumer asks where the queue ends.
pub fn is_young(node: &Node, queue: u32) -> Result<bool, StoreError> {
    let index = node.machine.index();
    let (min, max) = index.bounds(queue);
    if min > 0 || max == 0 {
        return Ok(max == 0);
    }
    let first = index.read(queue, 0, 1)?.first().copied();
    let end = node.machine.log().max_physical();
    let reach = node.config().log.segment_bytes;
    Ok(first.is_some_and(|first| end.saturating_sub(first.physical_offset) < reach))
}

/// Finds an offset by time: the first message at or after it, or with `is_upper` the last message at or before it.
pub fn offset_at(
    node: &Node,
    queue: u32,
    timestamp_ms: i64,
    is_upper: bool,
) -> Result<u64, StoreError> {
    let index = node.machine.index();
    let timestamp_ms = u64::try_from(timestamp_ms).unwrap_or(0);
    if !is_upper {
        return node.offset_since(queue, timestamp_ms);
    }
    let min = index.bounds(queue).0;
    let after = index.end_by_time(queue, timestamp_ms)?;
    Ok(after.saturating_sub(1).max(min))
}

/// Returns the message stored at `physical_offset` with its offsets patched; `None` if there is none.
///
/// The offset comes from a client, so it may point anywhere, and bytes that look like a record may be the body of a
/// message. Only the consume queue is trusted: it must have a unit with exactly this offset.
pub fn find(node: &Node, physical_offset: u64) -> Result<Option<Bytes>, StoreError> {
    match find_stored(node, physical_offset) {
        // Purged, or beyond the end.
        Err(StoreError::OutOfRange { .. }) => Ok(None),
        found => found,
    }
}

fn find_stored(node: &Node, physical_offset: u64) -> Result<Option<Bytes>, StoreError> {
    let log = node.machine.log();
    let head = node
        .machine
        .read_record(physical_offset, MESSAGE_BYTES_MIN as u32)?;
    let Some(size) = head
        .first_chunk::<4>()
        .map(|size| u32::from_be_bytes(*size))
    else {
        return Ok(None);
    };
    let end = physical_offset.saturating_add(u64::from(size));
    let is_size = (MESSAGE_BYTES_MIN..=MESSAGE_BYTES_MAX).contains(&(size as usize));
    if !is_size || end > log.max_physical() {
        return Ok(None);
    }
    let record = node.machine.read_record(physical_offset, size)?;
    let Ok(view) = MessageView::new(&record) else {
        return Ok(None);
    };
    let queue_id = i32::try_from(view.queue_id()).unwrap_or(-1);
    let Some(queue) = queue_number(node, view.topic(), queue_id) else {
        return Ok(None);
    };
    let mut queue_offset = queue_offset_of(node, queue, physical_offset)?;
    if queue_offset.is_none() && physical_offset < log.min_physical() {
        // It was kept without its neighbours, or by its lite topic.
        queue_offset = node
            .machine
            .index()
            .locate(physical_offset)?
            .map(|(offset, _)| offset);
    }
    Ok(queue_offset.map(|queue_offset| patched(&record, queue_offset, physical_offset)))
}

/// Copies a stored record and sets its two offsets.
pub fn patched(record: &[u8], queue_offset: u64, physical_offset: u64) -> Bytes {
    let mut patched = BytesMut::from(record);
    patch_queue_offset(&mut patched, queue_offset);
    patch_physical_offset(&mut patched, physical_offset);
    patched.freeze()
}

/// Returns the queue offset of the message at `physical_offset`.
fn queue_offset_of(
    node: &Node,
    queue: u32,
    physical_offset: u64,
) -> Result<Option<u64>, StoreError> {
    let place = first_from_address(node, queue, physical_offset)?;
    let units = node.machine.index().read(queue, place, 1)?;
    let is_there = units
        .first()
        .is_some_and(|unit| unit.physical_offset == physical_offset);
    Ok(is_there.then_some(place))
}

/// Returns the first queue offset whose message lies at or after `physical_offset`. Physical
/// offsets increase along a queue.
pub fn first_from_address(
    node: &Node,
    queue: u32,
    physical_offset: u64,
) -> Result<u64, StoreError> {
    lag::first_from(&node.machine, queue, physical_offset)
}

/// Returns the topic whose readers may see a message. Its property `REAL_TOPIC` counts only while it waits in a topic
/// of the broker: elsewhere a producer may have set it.
pub fn real_topic<'a>(stored_in: &'a str, property: Option<&'a str>) -> &'a str {
    match stored_in {
        SCHEDULE_TOPIC | TIMER_TOPIC | TRANSACTION_HALF_TOPIC | TRANSACTION_CHECK_MAX_TOPIC => {
            property.unwrap_or(stored_in)
        }
        _ => stored_in,
    }
}

/// Returns the topic whose permissions guard a stored message. That is its real topic, except for the retry of a pop:
/// `%RETRY%a_b` looks like the retry topic of a group `a_b`, but may hold messages that belong to group `a`.
pub fn guarding_topic<'a>(
    stored_in: &'a str,
    property: impl Fn(&str) -> Option<&'a str>,
) -> Cow<'a, str> {
    let popped_by =
        property(PROPERTY_ORIGIN_GROUP).filter(|_| property(PROPERTY_RETRY_TOPIC).is_none());
    match popped_by.filter(|group| name::popped_topic(stored_in, group).is_some()) {
        Some(group) => name::retry_topic(group).into(),
        None => real_topic(stored_in, property(PROPERTY_REAL_TOPIC)).into(),
    }
}

/// Fails if records of a retry topic belong to a group that the caller may not consume for.
pub fn check_retries(caller: &Caller, topic: &str, records: &[u8]) -> Result<(), Error> {
    if name::is_retry_topic(topic) {
        for record in views(records).flatten() {
            caller.require(Permission::to_read(&guarding_topic(topic, |name| {
                record.property(name)
            })))?;
        }
    }
    Ok(())
}

/// Like [`find`], on a thread that may block on the disk: the message may be old.
pub async fn find_old(node: &Arc<Node>, physical_offset: i64) -> Result<Option<Bytes>, Error> {
    let Ok(physical_offset) = u64::try_from(physical_offset) else {
        return Ok(None);
    };
    let reader = Arc::clone(node);
    let found = node.cold_reads.run(move || find(&reader, physical_offset));
    Ok(found.await??)
}

/// Like [`find_old`], but decodes the message.
pub async fn find_record(
    node: &Arc<Node>,
    physical_offset: i64,
) -> Result<Option<MessageRecord>, Error> {
    let found = find_old(node, physical_offset).await?;
    Ok(found.and_then(|record| MessageRecord::decode(&record).ok()))
}

/// Returns the groups and topics that exist, and whose popped messages are retried in a topic of this name.
pub fn poppers_of<'a>(state: &State, retry: &'a str) -> impl Iterator<Item = (&'a str, &'a str)> {
    let both = name::group_of_retry_topic(retry).unwrap_or_default();
    let splits = both
        .match_indices('_')
        .map(|(at, _)| (&both[..at], &both[at + 1..]));
    splits.filter(|(group, topic)| state.group(group).is_some() && state.topic(topic).is_some())
}

/// Fails while `%RETRY%a_b` has retries of topic `b` for group `a`. Rights on group `a_b` cover that topic, and tools
/// delete it with that group. So every way to delete or hide its messages must pass this check.
pub fn refuse_owed_retries(state: &State, retry: &str) -> Result<(), Error> {
    let queues = || {
        (0..).zip(
            state
                .topic(retry)
                .into_iter()
                .flat_map(|topic| &topic.queues),
        )
    };
    let is_owed = |group: &str| {
        queues().any(|(queue_id, queue)| {
            let offset = state.consumer_offset(group, retry, queue_id);
            offset.is_some_and(|offset| offset < queue.next_offset)
                || state.pops.count_in(group, retry, queue_id) > 0
        })
    };
    match poppers_of(state, retry).find(|(group, _)| is_owed(group)) {
        None => Ok(()),
        Some((group, topic)) => Err(Error::new(
            Cause::Conflict,
            format!("{retry} has retries of topic {topic} that group {group} has not consumed yet"),
        )),
    }
}
