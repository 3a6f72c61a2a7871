//! Checks requests, and brings them within the broker's limits.

use std::time::Duration;

use raftmq_groups::{
    clients::filters::Asker,
    filter::{Filter, Selection, TagCheck},
    offsets::naming::{Choice, name_topic},
};
use raftmq_node::{
    Node,
    access::Caller,
    autocreate::find_or_create_group,
    context::Context,
    error::{Cause, Error},
};
use raftmq_produce::timers::half_kept_ms;
use raftmq_remoting::body::{PERM_READ, TopicConfig};
use raftmq_state::State;
use tokio::time::Instant;

use super::{PopMessages, PopParts, Queues, Start, lite::Reader};
use crate::carried::{Bearing, Carried};

/// Most messages of one pop. Source: RocketMQ, which refuses more.
pub(super) const MESSAGES_MAX: usize = 32;
/// Longest time a pop is parked. Clients ask for 15 s; a silent connection is closed after 120 s.
const POLL_MAX: Duration = Duration::from_secs(60);
/// Time reserved for sending a response back through the replica that forwarded the pop. If it
/// arrives too late, its messages are lost to consumers until their invisible time ends.
const ANSWER_TIME: Duration = Duration::from_millis(500);

/// A pop that has passed the checks; see [`PopMessages`].
#[derive(Debug)]
pub(super) struct Pop<'a> {
    pub queues: Queues<'a>,
    pub caller: &'a Caller,
    pub messages_max: usize,
    pub per_queue_max: usize,
    pub bytes_max: usize,
    pub invisible_ms: u32,
    pub wait: Duration,
    pub start: Start,
    pub order: Option<&'a str>,
    pub filter: Filter,
    /// Set if the filter leaves messages out.
    pub carried: Option<Carried<'a>>,
    /// A client that compares tags does so with retries too.
    pub(crate) tag_check: TagCheck,
    /// Set if the pop reads lite topics instead of the queues of their parent.
    pub lite: Option<Reader<'a>>,
}

impl Pop<'_> {
    /// Returns which filters bear on the pop at present.
    pub(super) fn bearing(&self, parts: &PopParts) -> Bearing {
        let carried = self.carried.as_ref();
        carried.map_or(Bearing::Carried, |one| {
            one.bearing(parts.clients.sessions())
        })
    }

    /// Returns `None` if the consumer has announced another filter since the pop came.
    pub(super) fn selection(&self, parts: &PopParts, bearing: &Bearing) -> Option<Selection> {
        let own = self.filter.clone();
        let selection = match bearing {
            Bearing::Carried => Selection::new(own, self.tag_check),
            Bearing::Subscriptions(all) => parts.filters.selection(own, all, self.tag_check),
            Bearing::Outdated => return None,
        };
        let (sessions, reader) = (
            parts.clients.sessions(),
            (self.queues.group, self.queues.topic),
        );
        Some((parts.filters).owing(sessions, selection, reader, self.order.is_some()))
    }
}

/// Checks a pop in RocketMQ's order: broker, message count, topic, queue, group, filter.
pub(super) async fn check_pop<'a>(
    parts: &PopParts,
    caller: &'a Caller,
    asked: &PopMessages<'a>,
    context: &Context,
) -> Result<Pop<'a>, Error> {
    let (node, queues) = (&parts.node, asked.queues);
    let began = parts.clients.sessions().filter_changes();
    check_broker(node, "pop")?;
    if asked.messages_max > MESSAGES_MAX {
        let broker_ip = &node.config().addresses.broker_ip1;
        let text =
            format!("the broker[{broker_ip}] pop message's num is greater than {MESSAGES_MAX}");
        return Err(Error::new(Cause::InvalidArgument, text));
    }
    if let Err(error) = check_topic(node, caller, queues) {
        if error.cause == Cause::TopicNotFound {
            Box::pin(name_topic(node, (queues.group, queues.topic), Choice::Own)).await;
        }
        return Err(error);
    }
    check_group(node, queues.group).await?;
    let filter = match asked.filter {
        None => Filter::default(),
        Some(filter) => parts
            .filters
            .of_expression(queues.topic, filter.kind, filter.text)?,
    };
    let channel = context.channel.as_ref();
    let carried = asked
        .filter
        .filter(|_| !filter.is_all())
        .map(|one| Carried {
            group: queues.group,
            topic: queues.topic,
            kind: one.kind,
            text: one.text,
            asker: channel.map_or(Asker::Unknown, |channel| Asker::Channel(channel.id())),
            shares_offsets: true,
            began,
            extra: None,
            others: Vec::new(),
        });
    let poll_max = context.deadline.map_or(POLL_MAX, |deadline| {
        let left = deadline.saturating_duration_since(Instant::now());
        left.saturating_sub(ANSWER_TIME)
    });
    let mut messages_max = asked.messages_max;
    let mut bytes_max = node.config().max_transfer_bytes_on_message_in_memory as usize;
    if let Some(allowance) = parts.quotas.allowance(caller, queues.topic) {
        allowance.cap(&mut messages_max, &mut bytes_max);
    }
    Ok(Pop {
        queues,
        caller,
        messages_max,
        per_queue_max: asked.per_queue_max,
        bytes_max,
        invisible_ms: invisible_ms_of(node, asked.invisible_ms),
        wait: asked.wait.min(poll_max),
        start: asked.start,
        order: asked.order,
        filter,
        carried,
        tag_check: TagCheck::ByBroker,
        lite: None,
    })
}

/// Checks again what an administrator may have closed while a pop has waited: the broker, the topic and the group.
pub(super) fn check_readable(node: &Node, pop: &Pop<'_>) -> Result<(), Error> {
    check_broker(node, "pop")?;
    let state = node.machine.state();
    let topic = state.topic(pop.queues.topic);
    topic.map_or(Ok(()), |topic| check_permission(&topic.config))?;
    check_enabled(&state, pop.queues.group)
}

fn check_permission(config: &TopicConfig) -> Result<(), Error> {
    if config.perm & PERM_READ != 0 {
        return Ok(());
    }
    let text = format!(
        "the topic[{}] peeking message is forbidden",
        config.topic_name
    );
    Err(Error::new(Cause::Forbidden, text))
}

/// Checks that this broker may be read. `reading` is RocketMQ's word for the operation.
pub(super) fn check_broker(node: &Node, reading: &str) -> Result<(), Error> {
    if node.broker_perm() & PERM_READ != 0 {
        return Ok(());
    }
    let broker_ip = &node.config().addresses.broker_ip1;
    let text = format!("the broker[{broker_ip}] {reading} message is forbidden");
    Err(Error::new(Cause::Forbidden, text))
}

/// Limits the requested invisible time, so that it ends before the log deletes the message.
pub(super) fn invisible_ms_of(node: &Node, asked_ms: u64) -> u32 {
    let allowed_ms = asked_ms.min(half_kept_ms(&node.config()));
    u32::try_from(allowed_ms).unwrap_or(u32::MAX)
}

pub(super) fn check_topic(node: &Node, caller: &Caller, queues: Queues<'_>) -> Result<(), Error> {
    let topic = queues.topic;
    let state = node.machine.state();
    let found = state.topic(topic);
    let config = &found.ok_or_else(|| Error::topic_not_found(topic))?.config;
    check_permission(config)?;
    if let Some(queue_id) = queues.queue_id.filter(|id| *id >= config.read_queue_nums) {
        let text = format!(
            "queueId[{queue_id}] is illegal, topic:[{topic}] topicConfig.readQueueNums:[{}] \
             consumer:[{}]",
            config.read_queue_nums, caller.address
        );
        return Err(Error::new(Cause::QueueNotFound, text));
    }
    Ok(())
}

/// Checks that the group may consume, creating it if it is missing and auto-creation is allowed.
pub(super) async fn check_group(node: &Node, group: &str) -> Result<(), Error> {
    Box::pin(find_or_create_group(node, group)).await?;
    check_enabled(&node.machine.state(), group)
}

/// Refuses the pulls and pops of a paused group, and of its lanes.
pub(crate) fn check_enabled(state: &State, group: &str) -> Result<(), Error> {
    if !state.is_paused(group) {
        return Ok(());
    }
    let text = format!("subscription group no permission, {group}");
    Err(Error::new(Cause::Forbidden, text))
}
