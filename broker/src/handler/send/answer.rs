//! Responses to sends.

use raftmq_remoting::{RemotingCommand, ResponseCode, message_id, properties};
use raftmq_state::{Reject, Reply};

use super::{AnswerParts, Moved};
use crate::{
    broker::Broker,
    handler::Refusal,
    proposer::{Outcome, SubmitError},
};

/// Builds the response to a send from its outcome.
pub(crate) fn answer(
    broker: &Broker,
    request: &RemotingCommand,
    parts: &AnswerParts,
    outcome: Outcome,
) -> Result<RemotingCommand, Moved> {
    let reply = match outcome {
        Ok(applied) => applied.reply,
        Err(SubmitError::NotLeader) => return Err(Moved),
        Err(error) => return Ok(Refusal::from(error).response(request)),
    };
    let (queue_offset, message_id) = match reply {
        Reply::Appended {
            queue_offset,
            physical_offset,
        } => (
            queue_offset,
            message_id::encode(broker.node.store_host, physical_offset),
        ),
        Reply::AppendedBatch {
            first_queue_offset,
            physical_offsets,
        } => {
            let ids: Vec<String> = physical_offsets
                .into_iter()
                .map(|offset| message_id::encode(broker.node.store_host, offset))
                .collect();
            (first_queue_offset, ids.join(","))
        }
        // It has cancelled a timer. Clients expect an offset and an id all the same.
        Reply::Done if parts.messages == 0 => (0, message_id::encode(broker.node.store_host, 0)),
        Reply::Rejected { reason } => return Ok(reject(reason, &parts.topic).response(request)),
        Reply::Locked(_) | Reply::Popped { .. } | Reply::Done => {
            return Ok(
                Refusal::new(ResponseCode::SYSTEM_ERROR, "unexpected reply").response(request)
            );
        }
    };
    broker
        .stats
        .message_stored(&parts.topic, parts.messages, parts.bytes);
    if parts.is_delayed {
        broker.stats.message_delayed(parts.bytes);
    }
    broker
        .metrics
        .requests
        .messages_stored_total
        .inc_by(parts.messages as u64);
    broker
        .metrics
        .requests
        .messages_stored_bytes_total
        .inc_by(parts.bytes as u64);
    let config = broker.config();
    let mut response = RemotingCommand::response_to(request, ResponseCode::SUCCESS)
        .with_ext("msgId", message_id)
        .with_ext("queueId", parts.queue_id)
        .with_ext("queueOffset", queue_offset)
        .with_ext(properties::PROPERTY_MSG_REGION, config.region_id.as_str())
        .with_ext(properties::PROPERTY_TRACE_SWITCH, config.trace_on);
    if let Some(id) = &parts.transaction_id {
        response = response.with_ext("transactionId", id.as_str());
    }
    if let Some(handle) = &parts.recall_handle {
        response = response.with_ext("recallHandle", handle.as_str());
    }
    Ok(response)
}

/// Maps a rejected command to RocketMQ's response code.
pub(crate) fn reject(reason: Reject, topic: &str) -> Refusal {
    match reason {
        Reject::TopicNotExist => Refusal::topic_not_exist(topic),
        Reject::QueueIdOutOfRange => Refusal::new(
            ResponseCode::INVALID_PARAMETER,
            "request queueId is illegal",
        ),
        Reject::GroupNotExist => Refusal::new(
            ResponseCode::SUBSCRIPTION_GROUP_NOT_EXIST,
            "subscription group not exist",
        ),
        reason => Refusal::new(ResponseCode::SYSTEM_ERROR, reason.to_string()),
    }
}
