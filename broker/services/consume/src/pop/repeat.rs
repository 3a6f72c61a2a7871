//! Repeats a batch that a group has popped in order and not finished. Like any retry, it is owed whatever the filter is.
//!
//! Only the first unacknowledged message is charged, so that a message that always fails uses
//! up nobody else's attempts. The batch comes again whole once, for a consumer that has only crashed, and then one
//! message at a time. A repeat reopens the acknowledged messages behind the first, which must not be the last ones of
//! their message group to be processed first. The leader spares those of other message groups beforehand.

use std::collections::BTreeSet;

use raftmq_node::{Node, error::Error};
use raftmq_remoting::{message::views, properties::PROPERTY_SHARDING_KEY};
use raftmq_state::{ClaimChange, Command, OrderedMessage};

use super::{PopParts, checks::Pop, sources::Source};
use crate::pull::read::Range;

/// Returns the offsets that the next pop of a queue takes again, in ascending order; none if there is no batch.
pub(super) async fn prepare(
    parts: &PopParts,
    pop: &Pop<'_>,
    source: &Source,
) -> Result<Vec<u64>, Error> {
    let mut repeated = offsets(&parts.node, pop, source);
    if !repeated.is_empty() {
        Box::pin(spare_independent(parts, pop, source, &mut repeated)).await?;
    }
    Ok(repeated)
}

fn offsets(node: &Node, pop: &Pop<'_>, source: &Source) -> Vec<u64> {
    let (state, group) = (node.machine.state(), pop.queues.group);
    let ordered = &state.offsets.ordered;
    match pop.order {
        Some(attempt_id) => {
            let retries_max = state.group(group).map_or(u32::MAX, |config| {
                config.retry_max_times.max(0).cast_unsigned()
            });
            let queue = (group, &*source.topic, source.queue_id);
            ordered.next_repeat(queue, attempt_id, retries_max)
        }
        None => {
            let batch = ordered.messages(group, &source.topic, source.queue_id);
            let unfinished = batch.iter().skip_while(|message| message.is_acked);
            unfinished.map(|message| message.queue_offset).collect()
        }
    }
}

/// Finishes the acknowledged messages of a batch that follow no unacknowledged one of their message group, and takes
/// them out of `repeated`.
async fn spare_independent(
    parts: &PopParts,
    pop: &Pop<'_>,
    source: &Source,
    repeated: &mut Vec<u64>,
) -> Result<(), Error> {
    let (node, group) = (&parts.node, pop.queues.group);
    // All messages of a lite topic are in one order.
    if pop.order.is_none() || pop.lite.is_some() {
        return Ok(());
    }
    let batch: Vec<OrderedMessage> = {
        let state = node.machine.state();
        let batch = (state.offsets.ordered).messages(group, &source.topic, source.queue_id);
        let unfinished = batch.iter().skip_while(|message| message.is_acked);
        unfinished.copied().collect()
    };
    let examined = batch.iter().rposition(|message| message.is_acked);
    let (mut failed_groups, mut offsets) = (BTreeSet::new(), Vec::new());
    for message in &batch[..examined.map_or(0, |last| last + 1)] {
        let message_group = message_group(parts, source, message.queue_offset).await?;
        if !message.is_acked {
            failed_groups.insert(message_group);
        } else if !failed_groups.contains(&message_group) {
            offsets.push(message.queue_offset);
        }
    }
    if !offsets.is_empty() {
        repeated.retain(|offset| !offsets.contains(offset));
        let settle = ClaimChange::Settle {
            group: group.to_owned(),
            topic: source.topic.to_string(),
            queue_id: source.queue_id,
            offsets,
        };
        node.propose(Command::Claim(settle)).await?;
    }
    Ok(())
}

/// The messages without one count as one message group.
async fn message_group(
    parts: &PopParts,
    source: &Source,
    offset: u64,
) -> Result<Option<String>, Error> {
    let range = Range {
        queue: source.queue,
        filter: None,
        offset: offset.cast_signed(),
        messages_max: 1,
        bytes_max: 0,
    };
    let mut found = parts.reader.look_at(range).await?;
    found.read(&parts.node).await?;
    let view = views(&found.body).flatten().next();
    Ok(view.and_then(|view| view.property(PROPERTY_SHARDING_KEY).map(str::to_owned)))
}
