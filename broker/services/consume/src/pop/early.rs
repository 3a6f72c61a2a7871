//! A waiting pop takes a message in the log entry that stores it (`arrivals.rs`).
//!
//! The message has no queue offset yet, and cannot be read. So the pop proposes to take whatever comes next in a queue
//! that its group has finished, and reads it afterwards. That may be an earlier message than the one announced, which is
//! why only a pop that wants every message does this. If the send is refused, the queue has no next message and apply
//! gives the group nothing.

use std::sync::Arc;

use futures::FutureExt as _;
use raftmq_groups::filter::Selection;
use raftmq_node::{context::Context, error::Error};
use raftmq_produce::arrivals::Arrival;
use raftmq_remoting::{name, pop::PopSource};
use raftmq_state::{Command, Places, PopAck, PopPart};
use tokio::sync::Notify;

use super::{
    PopService, Popped, Queues,
    checks::{Pop, check_readable},
    sources::{Source, queues_of},
    take::{Batch, Chosen, deliver, is_unwanted, propose_take, reserve},
};
use crate::pull::read::Range;

impl PopService {
    /// Whether a pop may take a message without having seen it.
    pub(super) fn may_take_early(&self, pop: &Pop<'_>) -> bool {
        let topic = pop.queues.topic;
        pop.filter.is_all()
            && pop.order.is_none()
            && pop.lite.is_none()
            && pop.messages_max > 0
            && !name::is_retry_topic(topic)
            && !name::is_dlq_topic(topic)
            && self
                .parts
                .node
                .machine
                .state()
                .share(pop.queues.group, topic)
                .is_none()
            && self.parts.quotas.allowance(pop.caller, topic).is_none()
    }

    /// Takes the next message of the queue at which one arrives. Returns `None` if it is left to an ordinary attempt.
    pub(super) async fn take_early(
        &self,
        context: &Context,
        pop: &Pop<'_>,
        wake: &Arc<Notify>,
        arrival: Arrival,
    ) -> Result<Option<Popped>, Error> {
        let (parts, node) = (&self.parts, &self.parts.node);
        check_readable(node, pop)?;
        let Some((source, offset)) = self.finished_queue(pop, arrival.queue_id) else {
            return Ok(None);
        };
        let Some(guard) = self.waits.enter(pop.queues.group, source.queue, Some(wake)) else {
            return Ok(None);
        };
        let room = context.reserve(&node.metrics, arrival.bytes).now_or_never();
        if room != Some(Ok(())) || is_unwanted(context) {
            return Ok(None);
        }
        let range = Range {
            queue: source.queue,
            filter: None,
            offset: i64::try_from(offset).unwrap_or(i64::MAX),
            messages_max: 1,
            bytes_max: pop.bytes_max,
        };
        let part = PopPart {
            topic: source.topic.to_string(),
            queue_id: source.queue_id,
            expected: Some(offset),
            next: offset + 1,
            places: vec![Places::one(offset)],
        };
        let mut batch = Batch::of(Chosen::unread(source, part, offset, guard));
        let taken = propose_take(node, pop, &mut batch, Some(arrival.place)).await?;
        let Some(chosen) = batch.chosen.first_mut() else {
            return Ok(None);
        };
        let mut found = parts.reader.look_at(range).await?;
        if found.bytes() > arrival.bytes {
            reserve(node, context, found.bytes()).await?;
        }
        found.read(node).await?;
        if found.offsets != [offset] {
            return Ok(None);
        }
        let Queues { group, topic, .. } = pop.queues;
        found.select(&Selection::default().after_read(node, group, topic), 1);
        if found.messages == 0 {
            // A lane has opened just before the message, so the base passes it.
            let ack = PopAck {
                topic: topic.to_owned(),
                queue_id: arrival.queue_id,
                popped_ms: taken.take.popped_ms,
                places: Places::one(offset),
            };
            taken.dismiss();
            let (group, acks) = (group.to_owned(), vec![ack]);
            Box::pin(node.propose(Command::Pop(raftmq_state::Pop::Ack { group, acks }))).await?;
            return Ok(None);
        }
        chosen.body = found.body;
        batch.rest = found.max.saturating_sub(found.next);
        deliver(parts, context, pop, taken, batch)
    }

    /// Returns a queue of the pop's topic with the group's offset, if that is at its end.
    fn finished_queue(&self, pop: &Pop<'_>, queue_id: u32) -> Option<(Source, u64)> {
        let (group, topic) = (pop.queues.group, pop.queues.topic);
        let (source, offset) = {
            let state = self.parts.node.machine.state();
            // An ordinary attempt creates the topic by which tools find the group.
            state.topic(&name::retry_topic(group))?;
            let queues = queues_of(&state, group, topic, PopSource::Topic);
            let source = queues.into_iter().find(|one| one.queue_id == queue_id)?;
            (source, state.consumer_offset(group, topic, queue_id)?)
        };
        let is_finished = !source.is_hidden && source.is_consumed;
        is_finished.then_some((source, offset))
    }
}
