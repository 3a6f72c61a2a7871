//! Protects consumers that have outlived a restore, a recovery or a forced promotion. Their offsets may lie beyond the
//! point where the log has branched, and new messages make those valid again: the consumer would skip them.
//!
//! A client's offsets in a queue are in doubt until its connection has asked for no more than the committed offset in this
//! term. Until then its pulls are sent back there, and such commits are refused. Nothing has to be logged for
//! this: a failover only renews the doubt, and costs duplicates.
//!
//! A recovery or a promotion loses only the end of the log. There the first pull of a queue speaks for the whole group, so that
//! consumers can go on moving between members.

mod readers;

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use raftmq_replica::{lag, raft::has_ancestor};

pub(crate) use self::readers::Asked;
use self::readers::Readers;
use crate::{error::Error, lookup, node::Node};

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

/// A term, and what was seen in it.
type Seen = (u64, BTreeMap<(String, String, u32), Readers>);

#[derive(Debug, Default)]
pub(crate) struct StaleOffsets(Mutex<Seen>);

fn owned((group, topic, queue_id): GroupQueue<'_>) -> (String, String, u32) {
    (group.to_owned(), topic.to_owned(), queue_id)
}

/// Whether a group's offsets can be from another history. Those of a group without a committed offset can, only if it
/// `commits`: others read wherever they like.
pub(crate) fn is_exposed(
    node: &Node,
    queue: GroupQueue<'_>,
    commits: impl FnOnce() -> bool,
) -> bool {
    if !node.may_have_branch() || node.has_lost_master() && !node.was_restored() {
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

    /// For a group that [`is_exposed`].
    pub(crate) fn doubt_of_pull(
        &self,
        node: &Node,
        queue: GroupQueue<'_>,
        pull: Asked,
    ) -> Option<Doubt> {
        self.doubt(node, queue, |readers| readers.pulls(pull))
    }

    /// Notes the offset with which a pull was told to go on.
    pub(crate) fn delivered(
        &self,
        node: &Node,
        queue: GroupQueue<'_>,
        client: SocketAddr,
        next: u64,
    ) {
        if let Some(readers) = self.seen(node).1.get_mut(&owned(queue)) {
            readers.delivered(client, next);
        }
    }

    /// `is_periodic`: whether it is one that only consumers send. `commits`: whether the members of the group commit with
    /// their pulls.
    pub(crate) fn doubt_of_commit(
        &self,
        node: &Node,
        (queue, offset): (GroupQueue<'_>, u64),
        (client, is_periodic): (SocketAddr, bool),
        commits: impl Fn() -> bool,
    ) -> Option<Doubt> {
        if !is_exposed(node, queue, || is_periodic || commits()) {
            return None;
        }
        let commits = commits();
        self.doubt(node, queue, |readers| {
            readers.commits(client, offset, commits)
        })
    }

    fn doubt(
        &self,
        node: &Node,
        queue: GroupQueue<'_>,
        is_believed: impl FnOnce(&mut Readers) -> Option<bool>,
    ) -> Option<Doubt> {
        let trusts_strangers = !node.was_restored();
        match self.seen(node).1.get_mut(&owned(queue)) {
            Some(readers) => {
                (!is_believed(readers).unwrap_or(trusts_strangers)).then_some(Doubt::Latecomer)
            }
            None => Some(Doubt::First),
        }
    }

    /// Notes a pull that was in doubt: it goes on, or is sent back to `place`.
    pub(crate) fn judged(
        &self,
        node: &Node,
        queue: GroupQueue<'_>,
        pull: Asked,
        place: Option<u64>,
    ) {
        if node.may_have_branch() && node.group(queue.0).is_some() {
            self.seen(node)
                .1
                .entry(owned(queue))
                .or_default()
                .judged(pull, place);
        }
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
