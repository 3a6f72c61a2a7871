//! What limits a replay from a time: messages that are deleted, and a resize that has moved the keys of an ordered topic.

use std::sync::Arc;

use futures::future::BoxFuture;
use raftmq_node::{Node, access::Authorized, error::Error};
use raftmq_remoting::body::ReplayLimits;
use raftmq_store::StoreError;

use super::{OffsetService, SearchOffset};

impl OffsetService {
    /// Returns the limits in the queue of the search, or in all queues of its topic.
    pub fn replay_limits<'a>(
        &'a self,
        request: Authorized<'a, SearchOffset<'a>>,
        in_all_queues: bool,
    ) -> BoxFuture<'a, Result<ReplayLimits, Error>> {
        let (queues, resized_ms) = {
            let state = self.node.machine.state();
            let all = state.topic(request.topic).into_iter();
            let all = (0..).zip(all.flat_map(|topic| &topic.queues));
            let wanted = all.filter(|(id, _)| in_all_queues || *id == request.queue_id);
            // A replay of one queue keeps the order of its messages.
            let layout = state.catalog.layout(request.topic);
            let layout = layout.filter(|_| in_all_queues);
            (
                Vec::from_iter(wanted.map(|(_, queue)| queue.number)),
                layout.and_then(|layout| layout.resized_ms),
            )
        };
        let node = Arc::clone(&self.node);
        let since_ms = u64::try_from(request.timestamp_ms).unwrap_or(0);
        let read = move || limits(&node, &queues, since_ms, resized_ms);
        Box::pin(async move { Ok(self.node.cold_reads.run(read).await??) })
    }
}

/// May wait for the disk.
fn limits(
    node: &Node,
    queues: &[u32],
    since_ms: u64,
    resized_ms: Option<u64>,
) -> Result<ReplayLimits, StoreError> {
    let (index, mut limits) = (node.machine.index(), ReplayLimits::default());
    let purged_ms = purged_until(node);
    for &queue in queues {
        let (first, from) = (index.bounds(queue).0, node.offset_since(queue, since_ms)?);
        let replayed = index.read(queue, from, 1)?.pop();
        let begins_ms = replayed.map(|unit| unit.store_timestamp_ms);
        if first > 0 && from <= first {
            let deleted_ms = match index.last_deleted(queue)? {
                Some(unit) => unit.store_timestamp_ms,
                None => purged_ms.min(begins_ms.unwrap_or(u64::MAX)),
            };
            let deleted_ms = Some(deleted_ms).filter(|time_ms| *time_ms >= since_ms);
            limits.deleted_until_ms = limits.deleted_until_ms.max(deleted_ms);
        }
        if begins_ms.is_some_and(|time_ms| Some(time_ms) <= resized_ms) {
            limits.resized_ms = resized_ms;
        }
    }
    Ok(limits)
}

/// Returns a time after which no message of the purged part of the log was stored. Unit: ms since 1970.
fn purged_until(node: &Node) -> u64 {
    let start = node.machine.log().min_physical();
    let mut rolls = node.consensus.checkpoints().rolls().into_iter();
    let roll = rolls.find(|roll| roll.physical_offset >= start);
    roll.map_or(node.clock.now_ms(), |roll| roll.last_store_timestamp_ms)
}
