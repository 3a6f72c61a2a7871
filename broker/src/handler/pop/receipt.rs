//! Acknowledges popped messages or extends their invisible time: 200051 ACK_MESSAGE, 200151
//! BATCH_ACK_MESSAGE, 200053 CHANGE_MESSAGE_INVISIBLETIME.
//!
//! A receipt identifies a message by queue, offset and pop time. Acknowledging one that is no longer in flight
//! succeeds, as in RocketMQ: a client that retries after an unknown outcome had usually succeeded the first time.

use std::{mem, sync::Arc};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use raftmq_remoting::{
    RemotingCommand, ResponseCode,
    body::{BatchAck, BatchAckRequest},
    pop::{ORDERED_REVIVE_QUEUE_ID, PopSource, ReceiptHandle},
};
use raftmq_state::{Command, Places, Pop as PopCommand, PopAck, PopChange, Reject, Reply};

use super::{check_level, empty, invisible_ms_of};
use crate::{
    broker::Broker,
    handler::{Handled, Refusal, Request, offset::bounds_of, propose, send, success},
};

/// Longest bit set of a batch. Messages popped together lie within the 16,384 offsets that one look
/// at a queue covers. Unit: bytes.
const BIT_SET_BYTES_MAX: usize = 2_048;
/// Most acknowledgements in one command. Each covers up to 64 messages.
const COMMAND_ACKS_MAX: usize = 1_024;

/// A receipt as sent by a client.
struct Receipt<'a> {
    group: &'a str,
    /// The topic that stores the message, which may be a retry topic.
    topic: &'a str,
    queue_id: u32,
    queue_offset: u64,
    popped_ms: u64,
    is_ordered: bool,
}

fn unsigned(number: i64) -> u64 {
    u64::try_from(number).unwrap_or(0)
}

async fn parse<'a>(broker: &Arc<Broker>, request: &'a Request) -> Result<Receipt<'a>, Refusal> {
    let fields = &request.command.ext_fields;
    let group = fields.required_str("consumerGroup")?;
    let topic = fields.required_str("topic")?;
    let queue_id = fields.required_i32("queueId")?;
    let text = fields.required_str("extraInfo")?;
    let queue_offset = fields.required_i64("offset")?;
    check_level(broker)?;
    let handle = ReceiptHandle::parse(text);
    let (min, max) = bounds(broker, topic, queue_id).await?;
    // Retention may have deleted a message that its consumer still holds.
    let is_known = || {
        let queue = (group, topic, u32::try_from(queue_id).ok()?);
        let (offset, receipt) = (u64::try_from(queue_offset).ok()?, handle.as_ref()?);
        let state = broker.machine.state();
        Some(state.has_popped(queue, offset, unsigned(receipt.pop_time_ms)))
    };
    if queue_offset > max || queue_offset < min && is_known() != Some(true) {
        let remark = format!(
            "offset is illegal, key:{topic}@{queue_id}, commit:{queue_offset}, store:{min}~{max}"
        );
        return Err(Refusal::new(ResponseCode::NO_MESSAGE, remark));
    }
    let handle = handle.ok_or_else(|| {
        let remark = format!("extraInfo is not a receipt handle: {text}");
        Refusal::new(ResponseCode::SYSTEM_ERROR, remark)
    })?;
    Ok(Receipt {
        group,
        topic,
        queue_id: u32::try_from(queue_id).unwrap_or(0),
        queue_offset: unsigned(queue_offset),
        popped_ms: unsigned(handle.pop_time_ms),
        is_ordered: handle.revive_queue_id == ORDERED_REVIVE_QUEUE_ID,
    })
}

/// Returns the first and next offset of a queue. Includes queues that the topic no longer exposes:
/// some of their messages may be in flight.
async fn bounds(broker: &Arc<Broker>, topic: &str, queue_id: i32) -> Result<(i64, i64), Refusal> {
    let queue = {
        let state = broker.machine.state();
        let found = state.topic(topic);
        let found = found.ok_or_else(|| Refusal::topic_not_exist(topic))?;
        let queue_id = u32::try_from(queue_id).ok();
        queue_id.and_then(|id| Some(found.queue(id)?.number))
    };
    let Some(queue) = queue else {
        let remark = format!("queueId[{queue_id}] is illegal, topic:[{topic}]");
        return Err(Refusal::new(ResponseCode::MESSAGE_ILLEGAL, remark));
    };
    let (min, max) = bounds_of(broker, queue).await?;
    let signed = |offset| i64::try_from(offset).unwrap_or(i64::MAX);
    Ok((signed(min), signed(max)))
}

async fn propose_acks(broker: &Broker, group: &str, acks: Vec<PopAck>) -> Result<(), Refusal> {
    let places = acks
        .iter()
        .map(|ack| u64::from(ack.places.mask.count_ones()));
    let acked = &broker.metrics.pops.acked_total;
    let count = places.sum();
    let group = group.to_owned();
    propose(&broker.node, Command::Pop(PopCommand::Ack { group, acks })).await?;
    acked.inc_by(count);
    Ok(())
}

/// Acknowledges one message.
pub(in crate::handler) async fn ack(broker: &Arc<Broker>, request: &Request) -> Handled {
    let receipt = parse(broker, request).await?;
    let ack = PopAck {
        topic: receipt.topic.to_owned(),
        queue_id: receipt.queue_id,
        popped_ms: receipt.popped_ms,
        places: Places::one(receipt.queue_offset),
    };
    propose_acks(broker, receipt.group, vec![ack]).await?;
    if receipt.is_ordered {
        // The next messages of the queue may be available now.
        broker.pop_waits.wake(receipt.group, receipt.topic);
    }
    Ok(success(request))
}

/// Acknowledges many messages. Offsets beyond the end of a queue are ignored, as in RocketMQ.
pub(in crate::handler) async fn ack_batch(broker: &Arc<Broker>, request: &Request) -> Handled {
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
    check_level(broker)?;
    // A request normally has one group; several are processed one after the other.
    for of_group in batch
        .acks
        .chunk_by(|one, other| one.consumer_group == other.consumer_group)
    {
        let mut acks = Vec::new();
        for ack in of_group {
            acks.extend(acks_of(broker, ack).await?);
            if acks.len() >= COMMAND_ACKS_MAX {
                propose_acks(broker, &ack.consumer_group, mem::take(&mut acks)).await?;
            }
        }
        if let Some(last) = of_group.last().filter(|_| !acks.is_empty()) {
            propose_acks(broker, &last.consumer_group, acks).await?;
        }
        for ack in of_group {
            if ack.revive_queue_id == ORDERED_REVIVE_QUEUE_ID {
                broker.pop_waits.wake(&ack.consumer_group, &ack.topic);
            }
        }
    }
    Ok(success(request))
}

async fn acks_of(broker: &Arc<Broker>, ack: &BatchAck) -> Result<Vec<PopAck>, Refusal> {
    let topic = PopSource::of_mark(&ack.retry).topic(&ack.topic, &ack.consumer_group);
    let Ok((_, max)) = bounds(broker, &topic, ack.queue_id).await else {
        return Ok(Vec::new());
    };
    let offsets = offsets_in(&ack.bit_set, ack.start_offset).ok_or_else(|| {
        let remark = format!(
            "the bit set of an acknowledgement is illegal: {}",
            ack.bit_set
        );
        Refusal::new(ResponseCode::SYSTEM_ERROR, remark)
    })?;
    let inside = offsets
        .into_iter()
        .filter(|offset| (0..max).contains(offset));
    let places = Places::of(inside.map(unsigned));
    let acks = places.into_iter().map(|places| PopAck {
        topic: topic.clone(),
        queue_id: u32::try_from(ack.queue_id).unwrap_or(0),
        popped_ms: unsigned(ack.pop_time),
        places,
    });
    Ok(acks.collect())
}

/// Returns the offsets in a bit set, in ascending order.
fn offsets_in(bit_set: &str, start_offset: i64) -> Option<Vec<i64>> {
    if bit_set.len() > BIT_SET_BYTES_MAX.div_ceil(3) * 4 {
        return None;
    }
    let bytes = STANDARD.decode(bit_set).ok()?;
    let bits = bytes
        .iter()
        .flat_map(|byte| (0..8).map(move |bit| byte >> bit & 1 == 1));
    let set = (0..).zip(bits).filter(|(_, is_set)| *is_set);
    set.map(|(at, _)| start_offset.checked_add(at)).collect()
}

/// Changes the deadline of one message. Unlike in RocketMQ, this fails for a message that was
/// acknowledged or is already being redelivered.
pub(in crate::handler) async fn change_invisible_time(
    broker: &Arc<Broker>,
    request: &Request,
) -> Handled {
    let fields = &request.command.ext_fields;
    let invisible_ms = fields.required_i64("invisibleTime")?;
    let keeps_count = fields.optional_bool("suspend")?.unwrap_or(false);
    let receipt = match parse(broker, request).await {
        Err(refusal) if refusal.code == ResponseCode::NO_MESSAGE => {
            return Ok(empty(request, refusal.code).with_remark(refusal.remark));
        }
        parsed => parsed?,
    };
    if !broker.accepts_metadata() {
        return Err(Refusal::no_room());
    }
    let invisible_ms = invisible_ms_of(broker, invisible_ms);
    let popped_again_ms = broker.node.clock.now_ms();
    let change = Command::Pop(PopCommand::Change(PopChange {
        group: receipt.group.to_owned(),
        topic: receipt.topic.to_owned(),
        queue_id: receipt.queue_id,
        queue_offset: receipt.queue_offset,
        popped_ms: receipt.popped_ms,
        popped_again_ms,
        invisible_ms,
        keeps_count,
    }));
    match broker.proposer().propose(change.encode()).await? {
        Reply::Rejected {
            reason: Reject::NotPopped,
        } => {
            Ok(empty(request, ResponseCode::NO_MESSAGE).with_remark(Reject::NotPopped.to_string()))
        }
        Reply::Rejected { reason } => Err(send::reject(reason, receipt.topic)),
        _ => Ok(changed(request, &receipt, popped_again_ms, invisible_ms)),
    }
}

/// Builds the fields from which the client makes the new receipt. An orderly one keeps its pop time.
fn changed(
    request: &Request,
    receipt: &Receipt<'_>,
    popped_again_ms: u64,
    invisible_ms: u32,
) -> RemotingCommand {
    let (popped_ms, revive_queue_id) = match receipt.is_ordered {
        true => (receipt.popped_ms, ORDERED_REVIVE_QUEUE_ID),
        false => (popped_again_ms, 0),
    };
    let due_ms = popped_again_ms.saturating_add(u64::from(invisible_ms));
    success(request)
        .with_ext("popTime", popped_ms)
        .with_ext("invisibleTime", due_ms.saturating_sub(popped_ms))
        .with_ext("reviveQid", revive_queue_id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bits_stand_for_places_from_the_start_on() {
        // 0b1000_0101 0b0000_0010, as Java's BitSet.toByteArray has them.
        assert_eq!(offsets_in("hQI=", 100), Some(vec![100, 102, 107, 109]));
        assert_eq!(offsets_in("", 100), Some(vec![]));
        assert_eq!(offsets_in("hQI", 100), None);
        assert_eq!(offsets_in("hQI=", i64::MAX), None);
        assert_eq!(offsets_in(&"A".repeat(4_000), 0), None);
    }
}
