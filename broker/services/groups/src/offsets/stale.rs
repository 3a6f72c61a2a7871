//! Keeps consumers from skipping messages after a restore, a recovery or a forced promotion.
//!
//! These operations continue the log from an earlier point, the *branch point*, and abandon what came after it. A
//! consumer that kept running may be at offset 900 of a queue that now ends at 500. A range check does not protect the
//! consumer: once 400 new messages have arrived, offset 900 is valid again, and the consumer skips all 400. A single
//! move (`moves.rs`) would not do either: the first consumer ends it, and a paused consumer may return later.
//!
//! So while the branch point is in the log, each connection starts *unverified* for each consumer group and queue:
//!
//! - An unverified pull is compared with the committed offset, or, if there is none, with the queue's offset at the
//!   branch point. A pull at or below that offset verifies the connection. A pull beyond it is redirected there.
//! - An unverified commit that expects no response is dropped. A commit that waits for its response is compared like a
//!   pull, and refused where a pull would be redirected. For the commit of a tool, the check is looser while the consumer
//!   group has no connected consumer (`rewind_target`).
//!
//! Three exceptions avoid needless duplicates:
//!
//! - If the committed offset is already past the branch point, the consumer group has consumed in the new history, and
//!   the first pull of a term is accepted at any offset.
//! - A recovery or a promotion loses only the end of the log. After those, once any consumer of the group has pulled
//!   from the queue in this term, unknown connections are trusted, so that consumers can move between brokers. After a
//!   restore, each connection is verified separately.
//! - The pulls of broadcasting consumer groups are not checked, because the committed offset says nothing about them.
//!
//! Nothing is logged. The verified connections (`stale/connections.rs`) are kept in memory for one term, so after a
//! failover they are verified again, which can cause duplicates. `pull/place.rs` applies these rules to pulls.

mod connections;

use std::{collections::BTreeMap, net::SocketAddr, sync::Arc};

use parking_lot::{Mutex, MutexGuard};
use raftmq_node::{Node, error::Error, lookup};
use raftmq_replica::{lag, raft::has_ancestor};

use self::connections::Connections;
pub use self::connections::PullPosition;

/// A group, a topic and a queue id.
pub type GroupQueue<'a> = (&'a str, &'a str, u32);

/// Why a client's offset is not trusted yet: it may come from the history that the log has abandoned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unverified {
    /// No consumer of the group has pulled from the queue in this term. If the committed offset is past the branch
    /// point, the term began with an ordinary failover, and the offset is accepted.
    FirstInTerm,
    /// The consumer group has pulled from the queue in this term, but this connection is not verified. Its consumer may
    /// have been paused or cut off since before the log branched.
    LateConnection,
}

/// A term, and the connections that have pulled in that term, by consumer group, topic and queue id.
type Seen = (u64, BTreeMap<(String, String, u32), Connections>);

#[derive(Debug, Default)]
pub struct StaleOffsets(Mutex<Seen>);

fn owned((group, topic, queue_id): GroupQueue<'_>) -> (String, String, u32) {
    (group.to_owned(), topic.to_owned(), queue_id)
}

/// Whether a consumer group's offsets in a queue can come from an abandoned history, and so must be checked. A group
/// without a committed offset is checked only if `commits` says that it commits offsets to the broker.
pub fn may_be_stale(node: &Node, queue: GroupQueue<'_>, commits: impl FnOnce() -> bool) -> bool {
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
        let mut seen = self.0.lock();
        if seen.0 != term {
            *seen = (term, BTreeMap::new());
        }
        seen
    }

    /// Returns `None` if the offset of the pull is trusted. Call it only if [`may_be_stale`] is true.
    pub fn check_pull(
        &self,
        node: &Node,
        queue: GroupQueue<'_>,
        pull: PullPosition,
    ) -> Option<Unverified> {
        self.check(node, queue, |connections| connections.trusts_pull(pull))
    }

    /// Records the offset at which the response to a pull tells the client to continue.
    pub fn record_next_offset(
        &self,
        node: &Node,
        queue: GroupQueue<'_>,
        client: SocketAddr,
        next: u64,
    ) {
        if let Some(connections) = self.seen(node).1.get_mut(&owned(queue)) {
            connections.record_next_offset(client, next);
        }
    }

    /// Returns `None` if the offset of the commit is trusted. `commits` says whether the consumers of the group commit
    /// inside their pulls.
    pub(crate) fn check_commit(
        &self,
        node: &Node,
        (queue, offset): (GroupQueue<'_>, u64),
        (client, is_from_consumer): (SocketAddr, bool),
        commits: impl Fn() -> bool,
    ) -> Option<Unverified> {
        if !may_be_stale(node, queue, || is_from_consumer || commits()) {
            return None;
        }
        let commits = commits();
        self.check(node, queue, |connections| {
            connections.trusts_commit(client, offset, commits)
        })
    }

    fn check(
        &self,
        node: &Node,
        queue: GroupQueue<'_>,
        is_trusted: impl FnOnce(&mut Connections) -> Option<bool>,
    ) -> Option<Unverified> {
        let trusts_unknown = !node.was_restored();
        match self.seen(node).1.get_mut(&owned(queue)) {
            Some(connections) => (!is_trusted(connections).unwrap_or(trusts_unknown))
                .then_some(Unverified::LateConnection),
            None => Some(Unverified::FirstInTerm),
        }
    }

    /// Records the outcome of an unverified pull: accepted, or redirected to `rewind_to`.
    pub fn record_pull(
        &self,
        node: &Node,
        queue: GroupQueue<'_>,
        pull: PullPosition,
        rewind_to: Option<u64>,
    ) {
        if node.may_have_branch() && node.group(queue.0).is_some() {
            self.seen(node)
                .1
                .entry(owned(queue))
                .or_default()
                .record_pull(pull, rewind_to);
        }
    }
}

/// Returns the offset to which an unverified consumer must rewind, or `None` if `offset` is safe. Even an offset below
/// the branch point may be stale, from an earlier restore, unless a tool has chosen the offset (`is_from_tool`).
pub async fn rewind_target(
    node: &Arc<Node>,
    ((group, topic, queue_id), offset): (GroupQueue<'_>, u64),
    unverified: Unverified,
    is_from_tool: bool,
) -> Result<Option<u64>, Error> {
    let number = lookup::queue_number(node, topic, queue_id.cast_signed());
    let Some((branch, number)) = node.branch().await?.zip(number) else {
        return Ok(None);
    };
    let reader = Arc::clone(node);
    let find = move || lag::first_from(&reader.machine, number, branch.physical);
    let branch_offset = node.cold_reads.run(find).await??;
    let committed = node.machine.state().consumer_offset(group, topic, queue_id);
    let rewind_to = committed.unwrap_or(branch_offset);
    let trusted = if is_from_tool {
        branch_offset
    } else {
        rewind_to
    };
    let is_suspect =
        rewind_to <= branch_offset || unverified == Unverified::LateConnection && !is_from_tool;
    Ok((offset > trusted && is_suspect).then_some(rewind_to))
}
