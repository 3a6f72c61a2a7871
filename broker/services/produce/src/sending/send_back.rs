//! A consumer returns a message that it failed to consume. The message is redelivered after a delay through the
//! group's retry topic, or moved to the dead-letter topic once its retries are used up.

use raftmq_node::{
    Node,
    access::{Action, Authorized, Operation, Permission},
    autocreate::{ensure_topic, find_or_create_group},
    error::{Cause, Error},
    lookup::{find_record, guarding_topic},
};
use raftmq_remoting::{
    body::{PERM_READ, PERM_WRITE, TopicConfig},
    name,
    properties::{PROPERTY_RETRY_TOPIC, PROPERTY_TAGS},
    tags::tags_code,
};
use raftmq_state::Reply;

use super::{
    ProduceService,
    checks::check_broker,
    prepared::prepare_record,
    retry::{Next, Redelivery, fitted, next_of, next_record},
};

/// Returns a message that was not consumed.
#[derive(Debug)]
pub struct SendBack<'a> {
    pub group: &'a str,
    pub physical_offset: i64,
    pub redelivery: Redelivery,
    /// `None` for the limit of the group.
    pub max_reconsume_times: Option<i32>,
}

impl Operation for SendBack<'_> {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        [Permission::group(Action::Subscribe, self.group)]
    }
}

impl ProduceService {
    /// Stores a returned message as a retry or as a dead letter.
    pub async fn send_back(&self, request: Authorized<'_, SendBack<'_>>) -> Result<(), Error> {
        let node = &self.node;
        let (group_name, offset) = (request.group, request.physical_offset);
        let group = find_or_create_group(node, group_name).await?;
        check_broker(node)?;
        let Some(mut message) = find_record(node, offset).await? else {
            let text = format!("look message by offset failed, {offset}");
            return Err(Error::new(Cause::MessageNotFound, text));
        };
        let guard = guarding_topic(&message.topic, |name| message.properties.get(name));
        // A message that still waits has not been delivered, so the right to its real topic is not enough.
        let guard = if name::is_retry_topic(&message.topic) {
            &*guard
        } else {
            &message.topic
        };
        let to_read = Permission::topic(Action::Subscribe, guard);
        request.caller().require(to_read)?;
        let is_held = node.backlogs.holds_back_retry(group_name, &message.topic);
        if is_held || !node.accepts_progress(message.body.len()) {
            // RocketMQ's wording when its store refuses a message; the consumer keeps it.
            return Err(Error::new(
                Cause::NoRoomForMessages,
                "SERVICE_NOT_AVAILABLE",
            ));
        }
        message.adopt_dead_letter();
        let max = request.max_reconsume_times.unwrap_or(group.retry_max_times);
        let next = match group.retry_queue_nums > 0 {
            true => next_of(message.reconsume_times, max, request.redelivery),
            // RocketMQ drops the message.
            false => Next::DeadLetter,
        };
        let retry_queues = u32::try_from(group.retry_queue_nums).unwrap_or(1);
        let (topic, queues) = match next {
            Next::Retry { .. } => (name::retry_topic(group_name), retry_queues),
            Next::DeadLetter => (name::dlq_topic(group_name), 1),
        };
        let queues = writable_queues(node, &topic, queues).await?;
        let queue_id = u32::try_from(message.physical_offset % u64::from(queues)).unwrap_or(0);
        message.forget_claimed_origin();
        let plain = message.properties.clone();
        let record = fitted(
            next_record(node, message, &next, topic, queue_id),
            plain,
            group_name,
        );
        let is_dead = name::is_dlq_topic(&record.topic);
        if is_dead {
            writable_queues(node, &record.topic, 1).await?;
        }
        let tags_code = tags_code(record.properties.get(PROPERTY_TAGS));
        let origin = record.properties.get(PROPERTY_RETRY_TOPIC);
        let origin = origin.unwrap_or_default().to_owned();
        let bytes = record.encoded_bytes();
        let prepared = prepare_record(node, record, tags_code, None)?;
        match node.proposer.propose(prepared.command).await? {
            Reply::Rejected { reason } => Err(Error::rejected(reason, group_name)),
            _ => {
                self.stats.message_returned(group_name, &origin);
                if !is_dead {
                    self.stats.message_delayed(bytes);
                }
                Ok(())
            }
        }
    }
}

/// Returns the number of queues of `topic`, creating it with `queues` if it is missing.
pub(super) async fn writable_queues(node: &Node, topic: &str, queues: u32) -> Result<u32, Error> {
    ensure_topic(
        node,
        TopicConfig::new(topic, queues, PERM_READ | PERM_WRITE),
    )
    .await?;
    let state = node.machine.state();
    let Some(config) = state.topic(topic).map(|topic| &topic.config) else {
        // It was deleted at this very moment.
        let text = format!("topic[{topic}] not exist");
        return Err(Error::new(Cause::Conflict, text));
    };
    if config.perm & PERM_WRITE == 0 {
        let text = format!("the topic[{topic}] sending message is forbidden");
        return Err(Error::new(Cause::Forbidden, text));
    }
    Ok(config.write_queue_nums.max(1))
}
