//! Moves groups, on the leader: for a reset, for what a group is owed, and when a topic is deleted.

use std::{sync::Arc, time::Duration};

use futures::future::join_all;
use raftmq_node::{Node, error::Error, lookup};
use raftmq_remoting::body::MessageQueue;
use raftmq_replica::long_poll::LongPoll;
use raftmq_state::{
    ClaimChange, Command, CommitMode, MoveChange, MoveKind, Moves, OffsetCommit, level::LEVEL_MOVES,
};
use tokio::time::{Instant, sleep};

use super::{
    AnnounceReset, OffsetPeers,
    commits::{COMMITS_MAX, OffsetCommits},
};

/// Timeout for telling the other members.
const MEMBERS_TIMEOUT: Duration = Duration::from_millis(500);
/// How long the groups of a deleted topic are sent to the beginning of the next one. Unit: ms.
const DELETION_MS: u64 = 86_400_000;
/// Interval between looks at the moves, and the same while the feature level may rise.
const INTERVALS: (Duration, Duration) = (Duration::from_secs(60), Duration::from_secs(2));

/// A group and a topic.
pub(super) type Pair<'a> = (&'a str, &'a str);

#[derive(Debug)]
pub struct Mover {
    pub node: Arc<Node>,
    pub commits: Arc<OffsetCommits>,
    pub long_poll: Arc<LongPoll>,
    pub peers: Arc<dyn OffsetPeers>,
}

impl Mover {
    /// Stores a move for each (queue id, target). From then on no commit can undo it.
    pub(super) async fn put(
        &self,
        (group, topic): Pair<'_>,
        kind: MoveKind,
        targets: &[(u32, u64)],
    ) -> Result<(), Error> {
        self.store(&MoveChange::Put {
            group: group.to_owned(),
            topic: topic.to_owned(),
            kind,
            targets: targets.to_vec(),
        })
        .await
    }

    /// Removes the moves in these queues, before their offsets are replaced.
    pub(super) async fn clear(
        &self,
        (group, topic): Pair<'_>,
        offsets: &[(u32, u64)],
    ) -> Result<(), Error> {
        self.store(&MoveChange::End {
            group: group.to_owned(),
            topic: topic.to_owned(),
            queue_ids: offsets.iter().map(|(queue_id, _)| *queue_id).collect(),
            up_to_id: u64::MAX,
        })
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

    async fn store(&self, change: &MoveChange) -> Result<(), Error> {
        let unlogged_in = self.commits.moves.change(&self.node, change).await?;
        let (
            Some(term),
            MoveChange::Put {
                group,
                topic,
                targets,
                ..
            },
        ) = (unlogged_in, change)
        else {
            return Ok(());
        };
        self.wake(topic, targets);
        let reset = AnnounceReset {
            group,
            topic,
            term,
            offsets: &queue_offsets(&self.node, topic, targets),
        };
        let deadline = Instant::now() + MEMBERS_TIMEOUT;
        let tell = |member| self.peers.announce_reset(member, &reset, deadline);
        join_all(self.node.other_members().into_iter().map(tell)).await;
        Ok(())
    }

    /// Takes in a move that the leader has not logged. The message does not tell its kind. As a reset, it does not end here
    /// before it has ended there.
    pub(super) fn hear(&self, reset: &AnnounceReset<'_>) {
        let targets = reset.offsets.iter().filter_map(|(queue, offset)| {
            Some((queue.queue_id.try_into().ok()?, (*offset).try_into().ok()?))
        });
        let targets = Vec::from_iter(targets);
        let put = MoveChange::Put {
            group: reset.group.to_owned(),
            topic: reset.topic.to_owned(),
            kind: MoveKind::Reset,
            targets: targets.clone(),
        };
        let now_ms = self.node.clock.now_ms();
        let apply = |moves: &mut Moves| moves.apply(&put, now_ms);
        self.commits.moves.edit_unlogged(reset.term, apply);
        self.wake(reset.topic, &targets);
    }

    fn wake(&self, topic: &str, targets: &[(u32, u64)]) {
        for (queue_id, _) in targets {
            if let Some(number) = lookup::queue_number(&self.node, topic, queue_id.cast_signed()) {
                self.long_poll.wake_queue(number);
            }
        }
    }

    /// Proposes a command that deletes a topic. From feature level 15 on, that leaves the moves by itself.
    pub async fn delete_topic(&self, topic: &str, command: Command) -> Result<(), Error> {
        let (node, mut left) = (&self.node, Vec::new());
        self.commits.moves.log_unlogged(node).await?;
        if let Some(term) = node.serving_term()
            && node.machine.level() < LEVEL_MOVES
        {
            let state = node.machine.state();
            let find = |moves: &mut Moves| left = state.moves_of_deletion(topic, moves);
            self.commits.moves.edit_unlogged(term, find);
        }
        node.propose(command).await?;
        let stored = join_all(left.iter().map(|put| self.store(put))).await;
        stored.into_iter().collect()
    }

    /// Call it when a group has been deleted.
    pub fn forget_group(&self, group: &str) {
        let term = self.node.consensus.role_now().term;
        let remove = |moves: &mut Moves| moves.remove_group(group);
        self.commits.moves.edit_unlogged(term, remove);
    }

    /// Logs moves when the feature level rises, and drops those that are over, for as long as the process runs.
    pub(super) async fn run(&self) {
        let (node, moves) = (&self.node, &self.commits.moves);
        let is_low = || node.machine.level() < LEVEL_MOVES;
        loop {
            sleep(node.until_tick(if is_low() { INTERVALS.1 } else { INTERVALS.0 })).await;
            let stored = |queue: (&str, &str, u32)| moves.stored(node, queue);
            moves.redirects.forget_ended(stored);
            let before_ms = node.clock.now_ms().saturating_sub(DELETION_MS);
            let mut outcome = moves.log_unlogged(node).await;
            if node.is_serving() && (is_low() || node.machine.state().moves.has_expired(before_ms))
            {
                let expire = MoveChange::Expire { before_ms };
                outcome = outcome.and(self.store(&expire).await);
            }
            if let Err(error) = outcome {
                tracing::debug!(%error, "failed to tend the moves of groups; the next round tries again");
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
