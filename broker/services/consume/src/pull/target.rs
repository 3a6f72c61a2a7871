//! Checks a pull, and finds its queue and its filter.

use std::sync::Arc;

use raftmq_node::{
    Node,
    access::Authorized,
    autocreate::find_or_create_group,
    context::Context,
    error::{Cause, Error},
};
use raftmq_remoting::body::{PERM_READ, SubscriptionGroupConfig};
use raftmq_state::State;

use super::{FilterSource, Pull, PullParts, filter::PullFilter};
use crate::pop::check_enabled;

/// The queue to read, and the group and filter to read it with.
#[derive(Debug)]
pub(super) struct Target<'a> {
    pub queue: u32,
    pub topic_sys_flag: i32,
    pub group: Arc<SubscriptionGroupConfig>,
    pub filter: PullFilter<'a>,
}

/// The topic settings a pull is checked against, copied so that the state is locked only briefly.
struct TopicOfPull {
    perm: i32,
    /// Number of readable queues.
    queues: u32,
    sys_flag: i32,
    /// Internal number of the requested queue, if it exists.
    number: Option<u32>,
}

impl TopicOfPull {
    fn of(state: &State, pull: &Pull<'_>) -> Option<Self> {
        let topic = state.topic(pull.topic)?;
        let queue = u32::try_from(pull.queue_id).ok();
        Some(Self {
            perm: topic.config.perm,
            queues: topic.config.read_queue_nums,
            sys_flag: topic.config.topic_sys_flag,
            number: queue.and_then(|id| Some(topic.queue(id)?.number)),
        })
    }

    fn check_permission(&self, pull: &Pull<'_>) -> Result<(), Error> {
        if self.perm & PERM_READ != 0 {
            return Ok(());
        }
        let text = format!("the topic[{}] pulling message is forbidden", pull.topic);
        Err(Error::new(Cause::Forbidden, text))
    }
}

fn check_broker(node: &Node) -> Result<(), Error> {
    if node.broker_perm() & PERM_READ != 0 {
        return Ok(());
    }
    let ip = &node.config().addresses.broker_ip1;
    let text = format!("the broker[{ip}] pulling message is forbidden");
    Err(Error::new(Cause::Forbidden, text))
}

/// Checks again what an administrator may have closed while a pull has waited: the broker, the group and the topic.
pub(super) fn check_readable(node: &Node, pull: &Pull<'_>) -> Result<(), Error> {
    check_broker(node)?;
    let state = node.machine.state();
    check_enabled(&state, pull.group)?;
    TopicOfPull::of(&state, pull).map_or(Ok(()), |topic| topic.check_permission(pull))
}

impl<'a> Target<'a> {
    /// Checks in RocketMQ's order: broker, group, topic, queue, subscription.
    pub(super) async fn of(
        parts: &PullParts,
        pull: &Authorized<'_, Pull<'a>>,
        context: &Context,
    ) -> Result<Self, Error> {
        let node = &parts.node;
        let forbidden = |text: String| Err(Error::new(Cause::Forbidden, text));
        check_broker(node)?;
        if pull.is_lite && !node.config().lite_pull_enable {
            let ip = &node.config().addresses.broker_ip1;
            return forbidden(format!(
                "the broker[{ip}] for lite pull consumer is forbidden"
            ));
        }
        let (known, topic) = {
            let state = node.machine.state();
            check_enabled(&state, pull.group)?;
            let known = state.group(pull.group).cloned();
            (known, TopicOfPull::of(&state, pull))
        };
        let group = match known {
            Some(group) => group,
            None => find_or_create_group(node, pull.group).await?,
        };
        let topic = topic.ok_or_else(|| Error::topic_not_found(pull.topic))?;
        topic.check_permission(pull)?;
        let is_readable = u32::try_from(pull.queue_id).is_ok_and(|id| id < topic.queues);
        let Some(queue) = topic.number.filter(|_| is_readable) else {
            let text = format!(
                "queueId[{}] is illegal, topic:[{}] topicConfig.readQueueNums:[{}] consumer:[{}]",
                pull.queue_id,
                pull.topic,
                topic.queues,
                pull.caller().address
            );
            return Err(Error::new(Cause::InvalidArgument, text));
        };
        let mut filter = PullFilter::of(parts, pull, context).await?;
        let (selection, reader) = (
            std::mem::take(&mut filter.selection),
            (pull.group, pull.topic),
        );
        filter.selection = (parts.filters).owing(&parts.sessions, selection, reader, pull.is_lite);
        if !group.consume_broadcast_enable
            && matches!(pull.filter, FilterSource::Subscription { .. })
            && parts.sessions.is_broadcasting(pull.group)
        {
            return forbidden(format!(
                "the consumer group[{}] can not consume by broadcast way",
                pull.group
            ));
        }
        Ok(Self {
            queue,
            topic_sys_flag: topic.sys_flag,
            group,
            filter,
        })
    }

    /// Whether the queue was deleted since.
    pub(super) fn is_deleted(&self, node: &Node, pull: &Pull<'_>) -> bool {
        let topic = TopicOfPull::of(&node.machine.state(), pull);
        topic.and_then(|topic| topic.number) != Some(self.queue)
    }
}
