//! Protects consumers that have outlived a restore, a recovery or a forced promotion. Their offsets may lie beyond the
//! point where the log has branched, and new messages make those valid again: the consumer would skip them.
//!
//! A group is in doubt in a queue until its committed offset has passed the branch point, or one of its pulls was seen in
//! this term. That pull is sent back to the committed offset if it asks for more, and until then such commits are refused.
//! Nothing has to be logged for this: a failover only renews the doubt, and costs duplicates.

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use raftmq_replica::{lag, raft::has_ancestor};

use crate::{error::Error, lookup, node::Node};

/// A group, a topic and a queue id.
pub(crate) type GroupQueue<'a> = (&'a str, &'a str, u32);

/// A term, and the queues in which groups are known in it to follow the present history.
type Seen = (u64, BTreeSet<(String, String, u32)>);

#[derive(Debug, Default)]
pub(crate) struct StaleOffsets(Mutex<Seen>);

fn owned((group, topic, queue_id): GroupQueue<'_>) -> (String, String, u32) {
    (group.to_owned(), topic.to_owned(), queue_id)
}

impl StaleOffsets {
    fn seen(&self, node: &Node) -> MutexGuard<'_, Seen> {
        let term = node.consensus.role_now().term;
        let mut seen = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if seen.0 != term {
            *seen = (term, BTreeSet::new());
        }
        seen
    }

    /// Whether an offset of a consumer may be from another history. One of a group without a committed offset is, only if
    /// the group `commits`: others read wherever they like.
    pub(crate) fn is_in_doubt(
        &self,
        node: &Node,
        queue: GroupQueue<'_>,
        commits: impl FnOnce() -> bool,
    ) -> bool {
        if !node.may_have_branch() || node.has_lost_master() {
            return false;
        }
        let (group, topic, queue_id) = queue;
        let (has_ancestor, committed) = {
            let state = node.machine.state();
            let committed = state.consumer_offset(group, topic, queue_id);
            (state.formation().is_some_and(has_ancestor), committed)
        };
        has_ancestor
            && !self.seen(node).1.contains(&owned(queue))
            && (committed.is_some() || commits())
    }

    /// Notes that the queue's consumer follows the present history.
    pub(crate) fn clear(&self, node: &Node, queue: GroupQueue<'_>) {
        if node.may_have_branch() && node.group(queue.0).is_some() {
            self.seen(node).1.insert(owned(queue));
        }
    }
}

/// Returns where a group that is in doubt continues, if `offset` lies beyond that. Even one below the branch point may be
/// from another history, that of an earlier restore, unless it `is_chosen` by a tool.
pub(crate) async fn instead_of(
    node: &Arc<Node>,
    (group, topic, queue_id): GroupQueue<'_>,
    offset: u64,
    is_chosen: bool,
) -> Result<Option<u64>, Error> {
    let number = lookup::queue_number(node, topic, queue_id.cast_signed());
    let Some((branch, number)) = node.branch().await?.zip(number) else {
        return Ok(None);
    };
    let reader = Arc::clone(node);
    let find = move || lag::first_from(&reader.machine, number, branch.physical);
    let shared = node.cold_reads.run(find).await??;
    let committed = node.machine.state().consumer_offset(group, topic, queue_id);
    let place = committed.unwrap_or(shared);
    let trusted = if is_chosen { shared } else { place };
    Ok((offset > trusted && place <= shared).then_some(place))
}
