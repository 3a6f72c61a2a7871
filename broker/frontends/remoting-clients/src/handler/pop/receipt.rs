//! Acknowledges popped messages or extends their invisible time: 200051 ACK_MESSAGE, 200151
//! BATCH_ACK_MESSAGE, 200053 CHANGE_MESSAGE_INVISIBLETIME.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use raftmq_consume::pop::{
    AckMessage, AckMessages, ChangeInvisibleTime, OffsetSet, QueueAck, Receipt,
};
use raftmq_node::{
    access::Caller,
    error::{Cause, Error},
};
use raftmq_peers::{
    broker::Broker,
    refusal::Refusal,
    request::{Handled, Request, success},
};
use raftmq_remoting::{
    ExtFields, ResponseCode,
    body::{BatchAck, BatchAckRequest},
    pop::{ORDERED_REVIVE_QUEUE_ID, PopSource},
};

use super::{empty, revive_queue_id, unsigned, with_code};

/// Longest bit set of a batch. Messages popped together lie within the 16,384 offsets that one look
/// at a queue covers. Unit: bytes.
const BIT_SET_BYTES_MAX: usize = 2_048;

pub(in crate::handler) async fn ack(broker: &Broker, request: &Request) -> Handled {
    let ack = request.authorize(AckMessage(receipt_of(&request.command.ext_fields)?))?;
    broker.services.pop.ack(ack).await.map_err(refusal)?;
    Ok(success(request))
}

/// Like [`ack`], without a task. Calls `done` with the result, possibly before it returns.
pub(crate) fn submit_ack(
    broker: &Broker,
    caller: &Caller,
    fields: &ExtFields,
    done: impl FnOnce(Result<(), Refusal>) + Send + 'static,
) {
    let ack = receipt_of(fields)
        .and_then(|receipt| caller.authorize(AckMessage(receipt)).map_err(Refusal::from));
    match ack {
        Ok(ack) => broker
            .services
            .pop
            .submit_ack(ack, move |result| done(result.map_err(refusal))),
        Err(refused) => done(Err(refused)),
    }
}

pub(in crate::handler) async fn ack_batch(broker: &Broker, request: &Request) -> Handled {
    let batch: BatchAckRequest = match request.command.body.is_empty() {
        true => BatchAckRequest::default(),
        false => request.body()?,
    };
    if batch.acks.is_empty() {
        return Err(Refusal::new(
            ResponseCode::NO_MESSAGE,
            "there is nothing to acknowledge",
        ));
    }
    let acks = AckMessages(batch.acks.iter().map(ack_of).collect());
    broker
        .services
        .pop
        .ack_batch(request.authorize(acks)?)
        .await?;
    Ok(success(request))
}

pub(in crate::handler) async fn change_invisible_time(
    broker: &Broker,
    request: &Request,
) -> Handled {
    let fields = &request.command.ext_fields;
    let change = request.authorize(ChangeInvisibleTime {
        invisible_ms: unsigned(fields.required_i64("invisibleTime")?),
        keeps_count: fields.optional_bool("suspend")?.unwrap_or(false),
        receipt: receipt_of(fields)?,
    })?;
    match broker.services.pop.change_invisible_time(change).await {
        Ok(renewed) => Ok(success(request)
            .with_ext("popTime", renewed.popped_ms)
            .with_ext("invisibleTime", renewed.invisible_ms)
            .with_ext("reviveQid", revive_queue_id(renewed.is_ordered))),
        Err(error) if error.cause == Cause::NotInFlight => {
            Ok(empty(request, ResponseCode::NO_MESSAGE).with_remark(error.text))
        }
        Err(error) => Err(refusal(error)),
    }
}

fn refusal(error: Error) -> Refusal {
    with_code(Cause::QueueNotFound, ResponseCode::MESSAGE_ILLEGAL)(error)
}

fn receipt_of(fields: &ExtFields) -> Result<Receipt<'_>, Refusal> {
    Ok(Receipt {
        group: fields.required_str("consumerGroup")?,
        topic: fields.required_str("topic")?,
        queue_id: fields.required_i32("queueId")?,
        handle: fields.required_str("extraInfo")?,
        queue_offset: fields.required_i64("offset")?,
    })
}

fn ack_of(ack: &BatchAck) -> QueueAck<'_> {
    let bit_set = &ack.bit_set;
    QueueAck {
        group: &ack.consumer_group,
        topic: &ack.topic,
        source: PopSource::of_mark(&ack.retry),
        queue_id: ack.queue_id,
        popped_ms: unsigned(ack.pop_time),
        is_ordered: ack.revive_queue_id == ORDERED_REVIVE_QUEUE_ID,
        offsets: offset_set(bit_set, ack.start_offset).ok_or_else(|| {
            let text = format!("the bit set of an acknowledgement is illegal: {bit_set}");
            Error::new(Cause::InvalidReceipt, text)
        }),
    }
}

fn offset_set(bit_set: &str, start_offset: i64) -> Option<OffsetSet> {
    if bit_set.len() > BIT_SET_BYTES_MAX.div_ceil(3) * 4 {
        return None;
    }
    OffsetSet::new(start_offset, STANDARD.decode(bit_set).ok()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn offsets_in(bit_set: &str, start_offset: i64) -> Option<Vec<i64>> {
        Some(offset_set(bit_set, start_offset)?.iter().collect())
    }

    #[test]
    fn bits_stand_for_places_from_the_start_on() {
        // 0b1000_0101 0b0000_0010, as Java's BitSet.toByteArray has them.
        assert_eq!(offsets_in("hQI=", 100), Some(vec![100, 102, 107, 109]));
        assert_eq!(offsets_in("", 100), Some(vec![]));
        assert_eq!(offsets_in("hQI", 100), None);
        assert_eq!(offsets_in("hQI=", i64::MAX - 8), None);
        assert!(offsets_in("hQI=", i64::MAX - 9).is_some());
        assert_eq!(offsets_in(&"A".repeat(4_000), 0), None);
    }
}
