//! A part of a consume queue, and which of its messages a group wants.

use std::sync::Arc;

use raftmq_groups::filter::{Selection, Subscription, TagCheck, Verdict, wants};
use raftmq_node::{
    Node,
    access::{Action, Authorized, Operation, Permission},
    error::Error,
    lookup,
};
use raftmq_remoting::{body::SubscriptionData, message::MessageView};
use raftmq_store::{StoreError, index::IndexUnit};

use super::MessageService;

/// Most units in one result. `mqadmin` asks for 10 by default.
const UNITS_MAX: usize = 1024;

/// Reads up to `count` units of a queue.
#[derive(Debug)]
pub struct ReadConsumeQueue<'a> {
    pub topic: &'a str,
    pub queue_id: i32,
    pub offset: u64,
    pub count: usize,
    /// The group whose subscription is tried on each message.
    pub group: Option<&'a str>,
}

impl Operation for ReadConsumeQueue<'_> {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        let group = self
            .group
            .map(|group| Permission::group(Action::Get, group));
        [Permission::topic(Action::Get, self.topic)]
            .into_iter()
            .chain(group)
    }
}

/// The result of [`ReadConsumeQueue`].
#[derive(Debug)]
pub struct ConsumeQueuePart {
    pub min_offset: u64,
    pub max_offset: u64,
    /// `None` unless the group is online and subscribes to the topic.
    pub subscription: Option<SubscriptionData>,
    /// Each unit, and whether the subscription matches its message.
    pub units: Vec<(IndexUnit, bool)>,
}

impl MessageService {
    /// Returns `None` if there is no such queue.
    pub async fn consume_queue(
        &self,
        request: Authorized<'_, ReadConsumeQueue<'_>>,
    ) -> Result<Option<ConsumeQueuePart>, Error> {
        let Some(queue) = lookup::queue_number(&self.node, request.topic, request.queue_id) else {
            return Ok(None);
        };
        let subscription = request
            .group
            .and_then(|group| self.sessions.subscription(group, request.topic));
        // An invalid subscription matches nothing.
        let filter = subscription
            .as_ref()
            .and_then(|data| self.filters.of_subscription(&Subscription::new(data)).ok())
            .map(|filter| Selection::new(filter, TagCheck::ByClient));
        let (offset, count) = (request.offset, request.count.min(UNITS_MAX));
        let node = Arc::clone(&self.node);
        let read = self.node.cold_reads.run(move || {
            let (min_offset, max_offset) = node.machine.index().bounds(queue);
            let mut units = Vec::new();
            for unit in node.machine.index().read(queue, offset, count)? {
                let matches = match &filter {
                    Some(filter) => is_wanted(&node, filter, &unit)?,
                    None => false,
                };
                units.push((unit, matches));
            }
            Ok(Some(ConsumeQueuePart {
                min_offset,
                max_offset,
                subscription,
                units,
            }))
        });
        read.await?
    }
}

/// Whether a message would be sent. A selector requires reading the message itself.
fn is_wanted(node: &Node, selection: &Selection, unit: &IndexUnit) -> Result<bool, StoreError> {
    let is_candidate = wants(&selection.hashes(), unit.tags_code);
    if !is_candidate || !selection.needs_messages() {
        return Ok(is_candidate);
    }
    let record = node.machine.read_record(unit.physical_offset, unit.size)?;
    Ok(MessageView::new(&record).is_ok_and(|view| {
        selection.judge(unit.physical_offset, view.properties()) == Verdict::Delivered
    }))
}
