//! Keeps retries from consumers that would drop them.
//!
//! RocketMQ's remoting clients and its proxy acknowledge a popped message unseen if its tag is not in their filter.
//! After a change of filter, that would be the end of retries. So these go to `%RETRY%group`, which push consumers read
//! without a filter. If the group does not subscribe to that, or they must stay in order, they become dead letters.

use raftmq_groups::{clients::activity::Way, filter::TagCheck};
use raftmq_node::Node;
use raftmq_remoting::{
    message::{MessageView, views},
    name,
    pop::PopSource,
};

use super::{
    PopService,
    checks::Pop,
    sources::Source,
    stranded::{Destination, QUIET_TIME, Stranded},
    take::earlier_deliveries,
};
use crate::pull::read::Found;

/// Cuts `found` where the consumer's filter first changes its verdict. Returns whether the consumer would drop what is
/// left.
pub(super) fn begins_with_other_tags(
    node: &Node,
    pop: &Pop<'_>,
    source: &Source,
    found: &mut Found,
) -> bool {
    if pop.tag_check == TagCheck::ByBroker || !pop.filter.has_tags() {
        return false;
    }
    let is_retry = source.kind != PopSource::Topic;
    let held = earlier_deliveries(node, pop.queues.group, source);
    if !is_retry && held.is_empty() {
        return false;
    }
    // Clients compare the tags themselves, not their hashes.
    let is_other = |view: MessageView<'_>| {
        (is_retry
            || held
                .iter()
                .any(|(offset, _)| *offset == view.queue_offset()))
            && !pop.filter.has_tag(view.properties())
    };
    let verdicts = Vec::from_iter(views(&found.body).flatten().map(is_other));
    if let Some(change) = verdicts.iter().position(|other| *other != verdicts[0]) {
        found.keep(|_| true, change);
    }
    verdicts.first() == Some(&true)
}

impl PopService {
    /// Whether a member reads the group's retry topic. One that pulls it from a follower still commits its offset here.
    fn is_read(&self, group: &str, retries: &str) -> bool {
        let activity = self.parts.clients.activity();
        let reads = |way| activity.reads(group, retries, way, QUIET_TIME);
        reads(Way::Pull) || reads(Way::Pop) || activity.is_tended(group, retries, 0)
    }

    /// Moves `found` out of the way. Returns whether the group's offset has advanced from `expected`.
    pub(super) async fn divert(
        &self,
        pop: &Pop<'_>,
        source: Source,
        expected: Option<u64>,
        found: &Found,
    ) -> bool {
        let (group, topic) = (pop.queues.group, pop.queues.topic.to_owned());
        let (clients, retries) = (&self.parts.clients, name::retry_topic(group));
        let is_retried = pop.order.is_none() && clients.subscription(group, &retries).is_some();
        let is_early = match is_retried {
            // They would be moved back as stranded.
            true => !self.is_read(group, &retries),
            // The heartbeat may bring that subscription.
            false => pop.order.is_none() && clients.awaits_heartbeat(group, &topic),
        };
        if is_early || !self.parts.node.accepts_progress(found.body.len()) {
            return false;
        }
        let stranded = Stranded {
            group: group.to_owned(),
            source,
            destination: match is_retried {
                true => Destination::Pulled(topic),
                false => Destination::DeadLetters(topic),
            },
            order: pop.order.map(str::to_owned),
        };
        // After a failure they stay in the lag, and the group's other queues are served.
        let moved = self.carry_found(&stranded, expected, found).await;
        moved.unwrap_or_else(|error| {
            tracing::debug!(group, %error, "failed to move retries with other tags");
            false
        })
    }
}
