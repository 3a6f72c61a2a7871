//! Single messages: 33 VIEW_MESSAGE_BY_ID, 321 QUERY_CONSUME_QUEUE, and looking up a message by its
//! physical offset, which other handlers share.

use std::sync::Arc;

use bytes::Bytes;
use raftmq_remoting::{
    ResponseCode,
    body::{self, ConsumeQueueData, QueryConsumeQueue},
    limits::PROPERTIES_BYTES_MAX,
    message::{MessageRecord, MessageView},
};
use raftmq_service::filter::{Filter, is_selected, wants};
use raftmq_store::{StoreError, index::IndexUnit};

use super::{Handled, Refusal, Request, offset::queue_number, success};
use crate::broker::Broker;

/// Most units in one response to 321. `mqadmin` asks for 10 by default.
const QUERY_UNITS_MAX: usize = 1024;

pub(super) fn find(broker: &Broker, physical_offset: u64) -> Result<Option<Bytes>, StoreError> {
    raftmq_service::lookup::find(&broker.node, physical_offset)
}

pub(super) fn patched(record: &[u8], queue_offset: u64, physical_offset: u64) -> Bytes {
    raftmq_service::lookup::patched(record, queue_offset, physical_offset)
}

pub(super) fn first_from_address(
    broker: &Broker,
    queue: u32,
    physical_offset: u64,
) -> Result<u64, StoreError> {
    raftmq_service::lookup::first_from_address(&broker.node, queue, physical_offset)
}

pub(super) async fn find_old(
    broker: &Arc<Broker>,
    physical_offset: i64,
) -> Result<Option<Bytes>, Refusal> {
    Ok(raftmq_service::lookup::find_old(&broker.node, physical_offset).await?)
}

pub(super) async fn find_record(
    broker: &Arc<Broker>,
    physical_offset: i64,
) -> Result<Option<MessageRecord>, Refusal> {
    Ok(raftmq_service::lookup::find_record(&broker.node, physical_offset).await?)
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
                filter = broker.filters.of_subscription(subscription).ok();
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
