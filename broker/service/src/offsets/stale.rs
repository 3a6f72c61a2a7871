//! Protects consumers that have outlived a restore, a recovery or a forced promotion. Their offsets may lie beyond the
//! point where the log has branched, and new messages make those valid again: the consumer would skip them.
//!
//! A client's offsets in a queue are in doubt until a pull of its connection was seen there in this term. That pull is sent
//! back to the committed offset if it asks for more, and until then such commits are refused. Nothing has to be logged for
//! this: a failover or a new connection only renews the doubt, and costs duplicates.

use std::{
    collections::{BTreeMap, VecDeque},
    net::SocketAddr,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use raftmq_replica::{lag, raft::has_ancestor};

use crate::{error::Error, lookup, node::Node};

/// Connections that are remembered for one queue of one group.
const CONNECTIONS_MAX: usize = 8;

/// A group, a topic and a queue id.
pub(crate) type GroupQueue<'a> = (&'a str, &'a str, u32);

/// Why an offset may be from another history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Doubt {
    /// Nobody of the group has pulled in this term. If it has passed the branch point, this is an ordinary failover.
    First,
    /// Another connection has. This one may be of a member that was paused or cut off meanwhile.
    Latecomer,
}

/// Who follows the present history in one queue of one group.
#[derive(Debug, Default)]
struct Readers {
    connections: VecDeque<SocketAddr>,
    /// The offset of their last pull.
    asked: u64,
}

/// A term, and what was seen in it.
type Seen = (u64, BTreeMap<(String, String, u32), Readers>);

#[derive(Debug, Default)]
pub(crate) struct StaleOffsets(Mutex<Seen>);

fn owned((group, topic, queue_id): GroupQueue<'_>) -> (String, String, u32) {
    (group.to_owned(), topic.to_owned(), queue_id)
}

/// Whether a group's offsets can be from another history. Those of a group without a committed offset can, only if it
/// `commits`: others read wherever they like.
fn is_exposed(node: &Node, queue: GroupQueue<'_>, commits: impl FnOnce() -> bool) -> bool {
    if !node.may_have_branch() || node.has_lost_master() {
        return false;
    }
    let (group, topic, queue_id) = queue;
    let (has_ancestor, committed) = {
        let state = node.machine.state();
        let committed = state.consumer_offset(group, topic, queue_id);
        (state.formation().is_some_and(has_ancestor), committed)
    };
    has_ancestor && (committed.is_some() || commits())
}

impl StaleOffsets {
    fn seen(&self, node: &Node) -> MutexGuard<'_, Seen> {
        let term = node.consensus.role_now().term;
        let mut seen = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if seen.0 != term {
            *seen = (term, BTreeMap::new());
        }
        seen
    }

    pub(crate) fn doubt_of_pull(
        &self,
        node: &Node,
        (queue, offset): (GroupQueue<'_>, u64),
        client: SocketAddr,
        commits: impl FnOnce() -> bool,
    ) -> Option<Doubt> {
        if !is_exposed(node, queue, commits) {
            return None;
        }
        match self.seen(node).1.get_mut(&owned(queue)) {
            Some(readers) if readers.connections.contains(&client) => {
                readers.asked = offset;
                None
            }
            Some(_) => Some(Doubt::Latecomer),
            None => Some(Doubt::First),
        }
    }

    pub(crate) fn doubt_of_commit(
        &self,
        node: &Node,
        (queue, offset): (GroupQueue<'_>, u64),
        client: SocketAddr,
        commits: impl FnOnce() -> bool,
    ) -> Option<Doubt> {
        if !is_exposed(node, queue, commits) {
            return None;
        }
        let seen = self.seen(node);
        let Some(readers) = seen.1.get(&owned(queue)) else {
            return Some(Doubt::First);
        };
        // With the VIP channel, a client commits on another connection than it pulls on.
        let is_reader = |known: &SocketAddr| {
            *known == client || known.ip() == client.ip() && offset <= readers.asked
        };
        (!readers.connections.iter().any(is_reader)).then_some(Doubt::Latecomer)
    }

    /// Notes that a client follows the present history from this offset on.
    pub(crate) fn clear(
        &self,
        node: &Node,
        (queue, offset): (GroupQueue<'_>, u64),
        client: SocketAddr,
    ) {
        if !node.may_have_branch() || node.group(queue.0).is_none() {
            return;
        }
        let mut seen = self.seen(node);
        let readers = seen.1.entry(owned(queue)).or_default();
        readers.connections.truncate(CONNECTIONS_MAX - 1);
        readers.connections.push_front(client);
        readers.asked = offset;
    }
}

/// Returns where a group that is in doubt continues, if `offset` lies beyond that. Even one below the branch point may be
/// from another history, that of an earlier restore, unless it `is_chosen` by a tool.
pub(crate) async fn instead_of(
    node: &Arc<Node>,
    ((group, topic, queue_id), offset): (GroupQueue<'_>, u64),
    doubt: Doubt,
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
    let is_suspect = place <= shared || doubt == Doubt::Latecomer && !is_chosen;
    Ok((offset > trusted && is_suspect).then_some(place))
}
