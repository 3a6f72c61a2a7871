//! Sends: 10 SEND_MESSAGE, 310 SEND_MESSAGE_V2, 320 SEND_BATCH_MESSAGE.

use std::{sync::Arc, time::Duration};

use raftmq_groups::clients::{Heartbeat, session};
use raftmq_node::{
    access::Caller,
    channel::ClientChannel,
    error::{Cause, Error},
    leadership::router::{Attempt, Tried},
};
use raftmq_peers::broker::Broker;
use raftmq_produce::sending::{Preparation, SendMessage, Sent, Stored};
use raftmq_remoting::{
    RemotingCommand, RequestCode, ResponseCode,
    body::{HeartbeatData, ProducerData},
    message_id,
    properties::{self, PROPERTY_REPLY_TO_CLIENT, Properties},
};

use super::{Refusal, Request};

/// Begins a send that has no task of its own.
pub(crate) fn prepare(
    broker: &Broker,
    caller: &Caller,
    command: &RemotingCommand,
) -> Result<Preparation, Refusal> {
    let message = caller.authorize(decode(command)?)?;
    Ok(broker.services.produce.prepare(message)?)
}

/// Returns how long not to read from a client after this send, if no quota can refuse it.
pub(crate) fn pause_after(
    broker: &Broker,
    caller: &Caller,
    command: &RemotingCommand,
) -> Option<Duration> {
    if !broker.config().quotas.send.is_set() {
        return None;
    }
    let fields = &command.ext_fields;
    let topic = fields.get("b").or_else(|| fields.get("topic"));
    if !command.is_oneway() && !topic.is_some_and(raftmq_remoting::name::is_retry_topic) {
        return None;
    }
    broker
        .services
        .produce
        .pause_after(caller, &decode(command).ok()?)
}

/// Registers the sender of a message that asks for a reply, as its heartbeat will. Java sends its first heartbeat when it
/// connects to a broker, but not if it is already connected to that address as to a name server.
///
/// An id that has a connection keeps it, since a bridge may send another client's request on with its properties.
pub(crate) fn register_requester(
    broker: &Broker,
    caller: &Caller,
    command: &RemotingCommand,
    channel: Arc<dyn ClientChannel>,
) -> Option<()> {
    let properties = Properties::parse(decode(command).ok()?.properties);
    let client_id = properties.get(PROPERTY_REPLY_TO_CLIENT)?;
    if broker.services.clients.has_producer(client_id) {
        return None;
    }
    let fields = &command.ext_fields;
    let data = HeartbeatData {
        client_id: client_id.to_owned(),
        producer_data_set: vec![ProducerData {
            group_name: fields
                .get("a")
                .or_else(|| fields.get("producerGroup"))?
                .to_owned(),
        }],
        ..HeartbeatData::default()
    };
    session::check_names(&data).ok()?;
    let heartbeat = caller.authorize(Heartbeat {
        data: &data,
        encoded_bytes: data.client_id.len(),
        language: command.language.0,
        version: command.version,
    });
    broker.services.clients.join(&heartbeat.ok()?, channel).ok()
}

/// Handles a send, and waits for its outcome in this task. The error is set if another try may do better.
pub(crate) async fn send_and_wait(
    broker: &Broker,
    request: &Request,
    attempt: Option<Attempt>,
) -> Result<RemotingCommand, Tried> {
    let command = &request.command;
    let message = match decode(command).and_then(|message| request.authorize(message)) {
        Ok(message) => message,
        Err(refusal) => return Ok(refusal.response(command)),
    };
    match broker.services.produce.send(message, attempt).await {
        Err(error) if error.cause == Cause::OutcomeUnknown && attempt.is_some() => {
            Err(Tried::Unknown)
        }
        result => response(broker, command, result).ok_or(Tried::NoLeader),
    }
}

/// Builds the response to a send. Returns `None` if this node no longer leads and has stored nothing: the request
/// should go to the new leader.
pub(crate) fn response(
    broker: &Broker,
    request: &RemotingCommand,
    result: Result<Sent, Error>,
) -> Option<RemotingCommand> {
    match result {
        Ok(sent) => Some(encode(broker, request, &sent)),
        Err(error) if error.cause == Cause::NotLeader => None,
        Err(error) => Some(Refusal::from(error).response(request)),
    }
}

/// Whether a send or a reply has the V1 header. The names in the V2 header have one letter.
pub(super) fn is_v1(command: &RemotingCommand) -> bool {
    matches!(
        RequestCode(command.code),
        RequestCode::SEND_MESSAGE | RequestCode::SEND_REPLY_MESSAGE
    )
}

/// Decodes a send or a reply. As in RocketMQ, the producer group and the default topic may be missing: clients in
/// other languages leave them out.
pub(super) fn decode(command: &RemotingCommand) -> Result<SendMessage<'_>, Refusal> {
    let (fields, v1) = (&command.ext_fields, is_v1(command));
    let key = |long: &'static str, short: &'static str| if v1 { long } else { short };
    Ok(SendMessage {
        topic: fields.required_str(key("topic", "b"))?,
        default_topic: fields.text(key("defaultTopic", "c")),
        default_topic_queue_nums: fields
            .lenient_i32(key("defaultTopicQueueNums", "d"))
            .unwrap_or(0),
        queue_id: u32::try_from(fields.required_i32(key("queueId", "e"))?).ok(),
        sys_flag: fields.required_i32(key("sysFlag", "f"))?,
        born_timestamp_ms: fields.required_i64(key("bornTimestamp", "g"))?,
        flag: fields.required_i32(key("flag", "h"))?,
        properties: fields.text(key("properties", "i")),
        reconsume_times: fields.lenient_i32(key("reconsumeTimes", "j")).unwrap_or(0),
        max_reconsume_times: fields.lenient_i32(key("maxReconsumeTimes", "l")),
        unit_mode: fields.optional_bool(key("unitMode", "k"))?.unwrap_or(false),
        is_batch: RequestCode(command.code) == RequestCode::SEND_BATCH_MESSAGE
            || fields.optional_bool(key("batch", "m"))?.unwrap_or(false),
        is_one_way: command.is_oneway(),
        body: &command.body,
    })
}

pub(super) fn encode(broker: &Broker, request: &RemotingCommand, sent: &Sent) -> RemotingCommand {
    let (queue_offset, physical_offsets) = match &sent.stored {
        Stored::Message {
            queue_offset,
            physical_offset,
        } => (*queue_offset, std::slice::from_ref(physical_offset)),
        Stored::Batch {
            first_queue_offset,
            physical_offsets,
        } => (*first_queue_offset, physical_offsets.as_slice()),
        // Clients expect an offset and an id all the same.
        Stored::Nothing => (0, [0].as_slice()),
    };
    let config = broker.config();
    let mut response = RemotingCommand::response_to(request, ResponseCode::SUCCESS);
    let fields = &mut response.ext_fields;
    fields.insert_with("msgId", |ids| {
        message_id::append(broker.node.store_host, physical_offsets, ids)
    });
    fields.insert_number("queueId", sent.queue_id);
    fields.insert_number("queueOffset", queue_offset);
    fields.insert_str(properties::PROPERTY_MSG_REGION, &config.region_id);
    let traced = if config.trace_on { "true" } else { "false" };
    fields.insert_str(properties::PROPERTY_TRACE_SWITCH, traced);
    if let Some(key) = &sent.unique_key {
        fields.insert_str("transactionId", key);
    }
    if let Some(handle) = &sent.recall_handle {
        fields.insert_str("recallHandle", handle);
    }
    if sent.slaves_timed_out {
        response.code = ResponseCode::FLUSH_SLAVE_TIMEOUT.0;
        response = response.with_remark("stored, but not enough slaves confirmed it in time");
    } else if sent.lacks_slave {
        response.code = ResponseCode::SLAVE_NOT_AVAILABLE.0;
        response = response.with_remark("stored at the master only, because no slave is in sync");
    }
    response
}
