//! Single messages: 33 VIEW_MESSAGE_BY_ID, 321 QUERY_CONSUME_QUEUE, and looking up a message by its
//! physical offset, which other handlers share.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use raftmq_remoting::{
    ResponseCode,
    body::{self, ConsumeQueueData, QueryConsumeQueue},
    limits::{MESSAGE_BYTES_MAX, PROPERTIES_BYTES_MAX},
    message::{
        MESSAGE_BYTES_MIN, MessageRecord, MessageView, patch_physical_offset, patch_queue_offset,
    },
};
use raftmq_store::{StoreError, index::IndexUnit};

use super::{
    Handled, Refusal, Request,
    offset::queue_number,
    pull::{
        filter::{Filter, filter_of_subscription},
        read::{is_selected, wants},
    },
    success,
};
use crate::broker::Broker;

/// Most units in one response to 321. `mqadmin` asks for 10 by default.
const QUERY_UNITS_MAX: usize = 1024;

/// Returns the message stored at `physical_offset` with its offsets patched; `None` if there is none.
///
/// The offset comes from a client, so it may point anywhere, and bytes that look like a record may be the body of a
/// message. Only the consume queue is trusted: it must have a unit with exactly this offset.
pub(super) fn find(broker: &Broker, physical_offset: u64) -> Result<Option<Bytes>, StoreError> {
    match find_stored(broker, physical_offset) {
        // Purged, or beyond the end.
        Err(StoreError::OutOfRange { .. }) => Ok(None),
        found => found,
    }
}

fn find_stored(broker: &Broker, physical_offset: u64) -> Result<Option<Bytes>, StoreError> {
    let log = broker.machine.log();
    let head = log.read_bytes(physical_offset, MESSAGE_BYTES_MIN)?;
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
    let record = broker.machine.read_record(physical_offset, size)?;
    let Ok(view) = MessageView::new(&record) else {
        return Ok(None);
    };
    let queue_id = i32::try_from(view.queue_id()).unwrap_or(-1);
    let Some(queue) = queue_number(broker, view.topic(), queue_id) else {
        return Ok(None);
    };
    let Some(queue_offset) = queue_offset_of(broker, queue, physical_offset)? else {
        return Ok(None);
    };
    Ok(Some(patched(&record, queue_offset, physical_offset)))
}

/// Copies a stored record and sets its two offsets.
pub(super) fn patched(record: &[u8], queue_offset: u64, physical_offset: u64) -> Bytes {
    let mut patched = BytesMut::from(record);
    patch_queue_offset(&mut patched, queue_offset);
    patch_physical_offset(&mut patched, physical_offset);
    patched.freeze()
}

/// Returns the queue offset of the message at `physical_offset`.
fn queue_offset_of(
    broker: &Broker,
    queue: u32,
    physical_offset: u64,
) -> Result<Option<u64>, StoreError> {
    let place = first_from_address(broker, queue, physical_offset)?;
    let units = broker.machine.index().read(queue, place, 1)?;
    let is_there = units
        .first()
        .is_some_and(|unit| unit.physical_offset == physical_offset);
    Ok(is_there.then_some(place))
}

/// Returns the first queue offset whose message lies at or after `physical_offset`. Physical
/// offsets increase along a queue.
pub(super) fn first_from_address(
    broker: &Broker,
    queue: u32,
    physical_offset: u64,
) -> Result<u64, StoreError> {
    let index = broker.machine.index();
    let (mut low, mut high) = index.bounds(queue);
    while low < high {
        let middle = low + (high - low) / 2;
        // A missing unit was purged meanwhile.
        let unit = index.read(queue, middle, 1)?.first().copied();
        match unit.is_none_or(|unit| unit.physical_offset < physical_offset) {
            true => low = middle + 1,
            false => high = middle,
        }
    }
    Ok(low)
}

/// Like [`find`], on a thread that may block on the disk: the message may be old.
pub(super) async fn find_old(
    broker: &Arc<Broker>,
    physical_offset: i64,
) -> Result<Option<Bytes>, Refusal> {
    let Ok(physical_offset) = u64::try_from(physical_offset) else {
        return Ok(None);
    };
    let reader = Arc::clone(broker);
    let found = broker
        .node
        .cold_reads
        .run(move || find(&reader, physical_offset));
    Ok(found.await??)
}

/// Like [`find_old`], but decodes the message.
pub(super) async fn find_record(
    broker: &Arc<Broker>,
    physical_offset: i64,
) -> Result<Option<MessageRecord>, Refusal> {
    let found = find_old(broker, physical_offset).await?;
    Ok(found.and_then(|record| MessageRecord::decode(&record).ok()))
}

/// Returns one message by its physical offset.
pub(super) async fn view(broker: &Arc<Broker>, request: &Request) -> Handled {
    let offset = request.command.ext_fields.required_i64("offset")?;
    // The length is known only from the log, so reserve room for the longest message.
    let bytes = broker.config().max_message_size as usize + PROPERTIES_BYTES_MAX;
    request.context.reserve(&broker.metrics, bytes).await?;
    let found = find_old(broker, offset).await?.ok_or_else(|| {
        let remark = format!("can not find message by the offset, {offset}");
        Refusal::new(ResponseCode::SYSTEM_ERROR, remark)
    })?;
    Ok(success(request).with_body(found))
}

/// Returns a part of a consume queue.
pub(super) fn query_consume_queue(broker: &Broker, request: &Request) -> Handled {
    let fields = &request.command.ext_fields;
    let topic = fields.required_str("topic")?;
    let queue_id = fields.lenient_i32("queueId").unwrap_or(0);
    let index = fields.lenient_i64("index").unwrap_or(0);
    let count = usize::try_from(fields.lenient_i32("count").unwrap_or(0))
        .unwrap_or(0)
        .min(QUERY_UNITS_MAX);
    let Some(queue) = queue_number(broker, topic, queue_id) else {
        let remark = format!("{queue_id}@{topic} is not exist!");
        return Err(Refusal::new(ResponseCode::SYSTEM_ERROR, remark));
    };
    let (min, max) = broker.machine.index().bounds(queue);
    let mut answer = QueryConsumeQueue {
        max_queue_index: max,
        min_queue_index: min,
        ..Default::default()
    };
    let mut filter = None;
    if let Some(group) = fields.get("consumerGroup") {
        answer.subscription_data = broker.sessions.subscription(group, topic);
        answer.filter_data = Some(match &answer.subscription_data {
            Some(subscription) => {
                // An invalid subscription matches nothing.
                filter = filter_of_subscription(broker, subscription).ok();
                "null".to_owned()
            }
            None => format!("{group}@{topic} is not online!"),
        });
    }
    let from = u64::try_from(index).unwrap_or(u64::MAX);
    let units = broker.machine.index().read(queue, from, count)?;
    if units.is_empty() {
        let remark = format!("Index {index} of {queue_id}@{topic} is not exist!");
        return Ok(success(request).with_remark(remark));
    }
    for unit in units {
        answer.queue_data.push(ConsumeQueueData {
            eval: match &filter {
                Some(filter) => is_wanted(broker, filter, &unit)?,
                None => false,
            },
            physic_offset: unit.physical_offset,
            physic_size: unit.size,
            tags_code: unit.tags_code,
        });
    }
    Ok(success(request).with_body(body::encode(&answer)))
}

/// Whether a filter matches a message. A selector requires reading the message itself.
fn is_wanted(broker: &Broker, filter: &Filter, unit: &IndexUnit) -> Result<bool, StoreError> {
    if !wants(&filter.tags, unit.tags_code) {
        return Ok(false);
    }
    let Some(selector) = &filter.selector else {
        return Ok(true);
    };
    let record = broker
        .machine
        .read_record(unit.physical_offset, unit.size)?;
    Ok(MessageView::new(&record).is_ok_and(|view| is_selected(selector, &view)))
}
