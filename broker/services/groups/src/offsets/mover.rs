//! Moves groups, on the leader: for a reset, and for what a group is owed.

use std::{sync::Arc, time::Duration};

use raftmq_node::{Node, error::Error};
use raftmq_remoting::body::MessageQueue;
use raftmq_state::{ClaimChange, Command, CommitMode, MoveChange, MoveKind, OffsetCommit};
use tokio::time::sleep;

use super::{
    commits::{COMMITS_MAX, OffsetCommits},
    moves,
};

/// How long the groups of a deleted topic are sent to the beginning of the next one. Unit: ms.
const DELETION_MS: u64 = 86_400_000;
/// Interval between looks at the moves.
const INTERVAL: Duration = Duration::from_secs(60);

/// A group and a topic.
pub(super) type Pair<'a> = (&'a str, &'a str);

#[derive(Debug)]
pub struct Mover {
    pub node: Arc<Node>,
    pub commits: Arc<OffsetCommits>,
}

impl Mover {
    /// Stores a move for each (queue id, target). From then on no commit can undo it.
    pub(super) async fn put(
        &self,
        (group, topic): Pair<'_>,
        kind: MoveKind,
        targets: &[(u32, u64)],
    ) -> Result<(), Error> {
        moves::change(
            &self.node,
            MoveChange::Put {
                group: group.to_owned(),
                topic: topic.to_owned(),
                kind,
                targets: targets.to_vec(),
            },
        )
        .await
    }

    /// Removes the moves in these queues, before their offsets are replaced.
    pub(super) async fn clear(
        &self,
        (group, topic): Pair<'_>,
        offsets: &[(u32, u64)],
    ) -> Result<(), Error> {
        moves::change(
            &self.node,
            MoveChange::End {
                group: group.to_owned(),
                topic: topic.to_owned(),
                queue_ids: offsets.iter().map(|(queue_id, _)| *queue_id).collect(),
                up_to_id: u64::MAX,
            },
        )
        .await
    }

    /// Sets the committed offsets, after the commits that are waiting.
    pub(super) async fn set(
        &self,
        (group, topic): Pair<'_>,
        offsets: &[(u32, u64)],
    ) -> Result<(), Error> {
        self.commits.flush(&self.node).await;
        for some in offsets.chunks(COMMITS_MAX) {
            let commit = |&(queue_id, offset)| OffsetCommit {
                group: group.to_owned(),
                topic: topic.to_owned(),
                queue_id,
                offset,
                mode: CommitMode::Set,
            };
            let commits = some.iter().map(commit).collect();
            self.node
                .propose(Command::CommitOffsets { commits })
                .await?;
        }
        Ok(())
    }

    /// Like [`Self::set`], and discards the group's pops and pop retries in the topic.
    pub(super) async fn skip(
        &self,
        (group, topic): Pair<'_>,
        targets: &[(u32, u64)],
    ) -> Result<(), Error> {
        self.commits.flush(&self.node).await;
        let skip = ClaimChange::Skip {
            group: group.to_owned(),
            topic: topic.to_owned(),
            targets: targets.to_vec(),
        };
        self.node.propose(Command::Claim(skip)).await.map(drop)
    }

    /// Drops the moves that are over, for as long as the process runs.
    pub(super) async fn run(&self) {
        let (node, pending) = (&self.node, &self.commits.moves);
        loop {
            sleep(node.until_tick(INTERVAL)).await;
            pending
                .redirects
                .forget_ended(|queue| pending.stored(node, queue));
            let before_ms = node.clock.now_ms().saturating_sub(DELETION_MS);
            let is_due = node.is_serving() && node.machine.state().moves.has_expired(before_ms);
            if is_due
                && let Err(error) = moves::change(node, MoveChange::Expire { before_ms }).await
            {
                tracing::debug!(%error, "failed to drop the expired moves of groups; the next round tries again");
            }
        }
    }
}

/// Returns offsets by queue id in the form in which clients and members get them.
pub(super) fn queue_offsets(
    node: &Node,
    topic: &str,
    offsets: &[(u32, u64)],
) -> Vec<(MessageQueue, i64)> {
    let named = offsets.iter().map(|&(queue_id, offset)| {
        let queue = MessageQueue {
            broker_name: node.config().broker_name.clone(),
            queue_id: queue_id.cast_signed(),
            topic: topic.to_owned(),
        };
        (queue, offset.cast_signed())
    });
    named.collect()
}
