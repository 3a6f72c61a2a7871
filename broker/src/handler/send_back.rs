//! 36 CONSUMER_SEND_MSG_BACK: a consumer returns a message it failed to consume. The message is redelivered after a
//! delay through the group's retry topic, or moved to the dead-letter topic once its retries are used up.

use std::sync::Arc;

use raftmq_remoting::{
    ResponseCode,
    body::{PERM_WRITE, TopicConfig},
    code::version,
    name,
    properties::{PROPERTY_RETRY_TOPIC, PROPERTY_TAGS},
    tags::tags_code,
};
use raftmq_service::produce::retry::{Next, next_of, next_record};
use raftmq_state::{Command, Reply};

use super::{
    Handled, Refusal, Request, client::find_or_create_group, message::find_record, propose, send,
    success, topic::broker_perm,
};
use crate::broker::Broker;

/// Accepts a message back from a consumer.
pub(super) async fn send_back(broker: &Arc<Broker>, request: &Request) -> Handled {
    let fields = &request.command.ext_fields;
    let offset = fields.required_i64("offset")?;
    let group_name = fields.required_str("group")?;
    let delay_level = fields.required_i32("delayLevel")?;
    let header_max = fields.lenient_i32("maxReconsumeTimes");
    let group = find_or_create_group(broker, group_name).await?;
    check_broker(broker)?;
    if group.retry_queue_nums <= 0 {
        // The group has retries disabled: the message is dropped.
        return Ok(success(request));
    }
    let Some(message) = find_record(broker, offset).await? else {
        let remark = format!("look message by offset failed, {offset}");
        return Err(Refusal::new(ResponseCode::SYSTEM_ERROR, remark));
    };
    if !broker.accepts_message(message.body.len()) {
        // RocketMQ's response when its store refuses a message; the consumer keeps it.
        return Err(Refusal::new(
            ResponseCode::SYSTEM_ERROR,
            "SERVICE_NOT_AVAILABLE",
        ));
    }
    let header_max = header_max.filter(|_| request.command.version >= version::V3_4_9);
    let max = header_max.unwrap_or(group.retry_max_times);
    let next = next_of(message.reconsume_times, max, delay_level);
    let retry_queues = u32::try_from(group.retry_queue_nums).unwrap_or(1);
    let (topic, queues) = match next {
        Next::Retry { .. } => (name::retry_topic(group_name), retry_queues),
        Next::DeadLetter => (name::dlq_topic(group_name), 1),
    };
    let queues = writable_queues(broker, &topic, queues).await?;
    let queue_id = u32::try_from(message.physical_offset % u64::from(queues)).unwrap_or(0);
    let record = next_record(&broker.node, message, &next, topic, queue_id);
    let tags_code = tags_code(record.properties.get(PROPERTY_TAGS));
    let origin = record.properties.get(PROPERTY_RETRY_TOPIC);
    let origin = origin.unwrap_or_default().to_owned();
    let bytes = record.encoded_bytes();
    let prepared = send::prepare_record(broker, record, tags_code, None)?;
    match broker.proposer().propose(prepared.command).await? {
        Reply::Rejected { reason } => Err(send::reject(reason, group_name)),
        _ => {
            broker.stats.message_returned(group_name, &origin);
            if next != Next::DeadLetter {
                broker.stats.message_delayed(bytes);
            }
            Ok(success(request))
        }
    }
}

fn check_broker(broker: &Broker) -> Result<(), Refusal> {
    if broker_perm(&broker.config()) & PERM_WRITE == 0 {
        let broker_ip = &broker.config().addresses.broker_ip1;
        let remark = format!("the broker[{broker_ip}] sending message is forbidden");
        return Err(Refusal::new(ResponseCode::NO_PERMISSION, remark));
    }
    Ok(())
}

/// Returns the number of queues of `topic`, creating it with `queues` if it is missing.
async fn writable_queues(broker: &Broker, topic: &str, queues: u32) -> Result<u32, Refusal> {
    let find = || {
        broker
            .machine
            .state()
            .topic(topic)
            .map(|topic| topic.config.clone())
    };
    let mut config = find();
    if config.is_none() {
        let config_new = TopicConfig::new(topic, queues, 6);
        propose(
            &broker.node,
            Command::PutTopic {
                config: config_new,
                only_if_absent: true,
            },
        )
        .await?;
        config = find();
    }
    let config = config.ok_or_else(|| {
        Refusal::new(
            ResponseCode::SYSTEM_ERROR,
            format!("topic[{topic}] not exist"),
        )
    })?;
    if config.perm & PERM_WRITE == 0 {
        let remark = format!("the topic[{topic}] sending message is forbidden");
        return Err(Refusal::new(ResponseCode::NO_PERMISSION, remark));
    }
    Ok(config.write_queue_nums.max(1))
}
