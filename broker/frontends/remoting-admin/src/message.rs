//! Single messages: 33 VIEW_MESSAGE_BY_ID and 321 QUERY_CONSUME_QUEUE.

use raftmq_consume::messages::{ReadConsumeQueue, ViewMessage};
use raftmq_peers::broker::Broker;
use raftmq_remoting::{
    ResponseCode,
    body::{self, ConsumeQueueData, QueryConsumeQueue},
};

use super::{Handled, Refusal, Request, success};

/// Returns one message by its physical offset.
pub(super) async fn view(broker: &Broker, request: &Request) -> Handled {
    let physical_offset = request.command.ext_fields.required_i64("offset")?;
    let asked = request.authorize(ViewMessage { physical_offset })?;
    let Some(found) = broker
        .services
        .messages
        .view(asked, &request.context)
        .await?
    else {
        let remark = format!("can not find message by the offset, {physical_offset}");
        return Err(Refusal::new(ResponseCode::SYSTEM_ERROR, remark));
    };
    Ok(success(request).with_body(found))
}

/// Returns a part of a consume queue.
pub(super) async fn query_consume_queue(broker: &Broker, request: &Request) -> Handled {
    let fields = &request.command.ext_fields;
    let topic = fields.required_str("topic")?;
    let queue_id = fields.lenient_i32("queueId").unwrap_or(0);
    let index = fields.lenient_i64("index").unwrap_or(0);
    let group = fields.get("consumerGroup");
    let asked = request.authorize(ReadConsumeQueue {
        topic,
        queue_id,
        offset: u64::try_from(index).unwrap_or(u64::MAX),
        count: usize::try_from(fields.lenient_i32("count").unwrap_or(0)).unwrap_or(0),
        group,
    })?;
    let Some(part) = broker.services.messages.consume_queue(asked).await? else {
        let remark = format!("{queue_id}@{topic} is not exist!");
        return Err(Refusal::new(ResponseCode::SYSTEM_ERROR, remark));
    };
    if part.units.is_empty() {
        let remark = format!("Index {index} of {queue_id}@{topic} is not exist!");
        return Ok(success(request).with_remark(remark));
    }
    let units = part.units.iter().map(|(unit, matches)| ConsumeQueueData {
        eval: *matches,
        physic_offset: unit.physical_offset,
        physic_size: unit.size,
        tags_code: unit.tags_code,
    });
    let answer = QueryConsumeQueue {
        max_queue_index: part.max_offset,
        min_queue_index: part.min_offset,
        queue_data: units.collect(),
        filter_data: group.map(|group| match part.subscription {
            Some(_) => "null".to_owned(),
            None => format!("{group}@{topic} is not online!"),
        }),
        subscription_data: part.subscription,
    };
    Ok(success(request).with_body(body::encode(&answer)))
}
