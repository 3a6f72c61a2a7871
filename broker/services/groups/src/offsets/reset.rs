//! Resets a consumer group's offsets in a topic: to a time, to an offset, or to the end of the queues.
//!
//! Overwriting the committed offsets is not enough. A running pull consumer keeps its position in memory and would
//! commit that position again within seconds. So the leader first stores a *move* for each queue, a record of where the
//! consumer group must continue (`moves.rs`). Then the leader commits the new offsets, and only then reports success.
//!
//! - A running pull consumer, which includes Java's push consumer, is redirected to the target by its next pull. Until
//!   the consumer pulls from the target, commits of any other offset are dropped.
//! - A pop consumer has no position of its own: each pop begins at the committed offset. So the next pop begins at the
//!   target, and the first pop that takes a message from the queue ends the move. Messages that were popped earlier
//!   and not acknowledged are still retried, unless all queues are reset to their ends.
//! - A stopped consumer group queries the committed offset when it starts, and its first pull or pop ends the move. The
//!   move is stored even if no consumer is known (as `MoveKind::OfflineReset`), because after a broker restart or a
//!   lost connection, running consumers pull before their next heartbeat. The move of a reset does not expire, but
//!   is given up if its redirects are ignored (`moves.rs`). An `OfflineReset` is also ended by the commit of a tool.
//! - A broadcasting consumer group keeps its offsets in the clients. Nothing is committed: the connected consumers are
//!   notified, and the reset fails if none is connected.
//!
//! The committed offsets and the moves are in the log, so a reset that has succeeded survives a failover. The two writes
//! are not atomic: after a failure between them, pull consumers follow the move but pop consumers do not, so a reset that
//! has failed must be repeated.
//!
//! A reset also invalidates the offsets that a slave holds for the consumer group (`epochs.rs`). If another broker name
//! later reports that the consumer group began earlier, the reset queues are not rewound to there (`starts/late.rs`).
//!
//! With `useServerSideResetOffset=false` no move is stored. The leader commits the offsets and notifies the consumers
//! that are connected to it. A running consumer that misses the notification undoes the reset with its next commit.

use std::sync::Arc;

use raftmq_node::{
    Node,
    access::{Action, Authorized, Operation, Permission},
    autocreate,
    channel::{Notification, OffsetsReset, QueueOffsets},
    error::{Cause, Error},
    leadership::purged,
    lookup,
};
use raftmq_remoting::{body::MessageQueue, code::version};
use raftmq_state::{MoveKind, Unfinished};

use super::{OffsetService, mover::queue_offsets};
use crate::clients::session::Sessions;

/// Moves a group's offsets in a topic.
#[derive(Debug)]
pub struct ResetOffsets<'a> {
    pub group: &'a str,
    pub topic: &'a str,
    /// Resets only this queue.
    pub queue_id: Option<u32>,
    /// Resets that queue to this offset instead of `timestamp_ms`.
    pub offset: Option<i64>,
    /// `None` for the end of the queues. Unit: ms since 1970.
    pub timestamp_ms: Option<i64>,
    /// Whether offsets may also move forward.
    pub is_force: bool,
}

impl Operation for ResetOffsets<'_> {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        [
            Permission::group(Action::Update, self.group),
            Permission::topic(Action::Update, self.topic),
        ]
    }
}

/// One queue of the topic.
#[derive(Debug)]
struct Queue {
    queue_id: u32,
    number: u32,
    /// The group's committed offset.
    committed: Option<u64>,
}

/// Where the queues are reset to.
#[derive(Clone, Copy, Debug)]
enum Target {
    Offset(i64),
    Time(i64),
    End,
}

impl OffsetService {
    /// Returns the new offsets; none if there is no such queue.
    pub async fn reset(
        &self,
        request: Authorized<'_, ResetOffsets<'_>>,
    ) -> Result<QueueOffsets, Error> {
        let (group, topic) = (request.group, request.topic);
        let is_only_elsewhere = {
            let state = self.node.machine.state();
            state.group(group).is_none() && state.claims.adopted(group, topic).is_some()
        };
        if is_only_elsewhere {
            autocreate::find_or_create_group(&self.node, group).await?;
        }
        let broadcasts = broadcasts(&self.node, &self.sessions, group);
        let targets = self.targets_of(&request, broadcasts).await?;
        if targets.is_empty() {
            return Ok(Vec::new());
        }
        if broadcasts {
            return self.reset_each_member(&request, self.readable(topic, &targets));
        }
        self.move_offsets(&request, &targets).await?;
        match request.queue_id {
            Some(queue_id) => self.starts.spare_queue(group, topic, queue_id).await?,
            None => self.starts.spare_topic(group, topic).await?,
        }
        Ok(self.readable(topic, &targets))
    }

    /// Returns the targets in the queues that consumers know.
    fn readable(&self, topic: &str, targets: &[(u32, u64)]) -> QueueOffsets {
        let readable = self.node.topic(topic, |config| config.read_queue_nums);
        let mut shown = queue_offsets(&self.node, topic, targets);
        shown.retain(|(queue, _)| Some(queue.queue_id.unsigned_abs()) < readable);
        shown
    }

    /// Moves a group that does not broadcast to each (queue id, target).
    pub(super) async fn move_offsets(
        &self,
        request: &ResetOffsets<'_>,
        targets: &[(u32, u64)],
    ) -> Result<(), Error> {
        let (group, topic) = (request.group, request.topic);
        self.commits.epochs.advance(&self.node, group).await?;
        self.end_batches_at((group, topic), targets).await?;
        let by_pulls = self.node.config().server_side_reset;
        if by_pulls {
            // Also without members: after a restart or a lost connection, they pull before their next heartbeat.
            let kind = match self.clients.consumers_of(group).await.is_empty() {
                true => MoveKind::OfflineReset,
                false => MoveKind::Reset,
            };
            self.mover.put((group, topic), kind, targets).await?;
        } else {
            self.mover.clear((group, topic), targets).await?;
        }
        let is_skip = request.queue_id.is_none() && request.timestamp_ms.is_none();
        match is_skip {
            true => self.mover.skip((group, topic), targets).await?,
            false => self.mover.set((group, topic), targets).await?,
        }
        if !by_pulls {
            self.notify_consumers(request, &self.readable(topic, targets));
        }
        Ok(())
    }

    /// Ends the ordered batches that begin at their target, so that their acknowledged messages are replayed too. A batch
    /// ends when its offset moves, so that moves forth and back within one command.
    async fn end_batches_at(
        &self,
        (group, topic): (&str, &str),
        targets: &[(u32, u64)],
    ) -> Result<(), Error> {
        for &(queue_id, target) in targets {
            let has_acked = {
                let state = self.node.machine.state();
                let batch = state.offsets.ordered.messages(group, topic, queue_id);
                state.consumer_offset(group, topic, queue_id) == Some(target)
                    && batch.iter().any(|one| one.is_acked)
            };
            if has_acked {
                self.mover
                    .set(
                        (group, topic),
                        &[(queue_id, target + 1), (queue_id, target)],
                    )
                    .await?;
            }
        }
        Ok(())
    }

    /// Returns what a reset to the end would discard besides the messages after the group's offsets, if anything.
    pub fn discarded_by_skip(&self, group: &str, topic: &str) -> Option<Unfinished> {
        let state = self.node.machine.state();
        let unfinished = state.unfinished(group, topic);
        (unfinished != Unfinished::default()).then_some(unfinished)
    }

    /// Returns the new offset of each queue. Reads the log for a reset by time.
    async fn targets_of(
        &self,
        reset: &ResetOffsets<'_>,
        broadcasts: bool,
    ) -> Result<Vec<(u32, u64)>, Error> {
        let mut queues = queues(&self.node, reset)?;
        for queue in queues.iter_mut().filter(|_| broadcasts) {
            queue.committed = None;
        }
        let target = match (reset.queue_id, reset.offset) {
            (Some(_), Some(offset)) => Target::Offset(offset),
            _ => reset.timestamp_ms.map_or(Target::End, Target::Time),
        };
        let (node, is_force) = (Arc::clone(&self.node), reset.is_force);
        let read = move || {
            let to =
                |queue: Queue| Ok((queue.queue_id, offset_of(&node, &queue, target, is_force)?));
            queues
                .into_iter()
                .map(to)
                .collect::<Result<Vec<_>, Error>>()
        };
        let targets = self.node.cold_reads.run(read).await??;
        if reset.offset.is_none() && reset.timestamp_ms.is_some() {
            for &(queue_id, offset) in &targets {
                purged::check_complete(&self.node, reset.topic, queue_id, offset).await?;
            }
        }
        Ok(targets)
    }

    /// The members of a group that broadcasts keep their own offsets, so each of them is told and nothing is committed.
    fn reset_each_member(
        &self,
        reset: &ResetOffsets<'_>,
        offsets: QueueOffsets,
    ) -> Result<QueueOffsets, Error> {
        if !self.sessions.has_consumers(reset.group) {
            let text = format!(
                "group {} broadcasts, so its members keep their own offsets, and none of them is connected",
                reset.group
            );
            return Err(Error::new(Cause::Conflict, text));
        }
        self.notify_consumers(reset, &offsets);
        Ok(offsets)
    }

    fn notify_consumers(&self, reset: &ResetOffsets<'_>, offsets: &[(MessageQueue, i64)]) {
        let Some(group) = self.sessions.consumer_group(reset.group) else {
            return;
        };
        for client in group.clients.values() {
            if client.version < version::V3_0_7_SNAPSHOT {
                tracing::warn!(
                    client = client.client_id,
                    "the client is too old to be notified of a reset"
                );
                continue;
            }
            let reset = OffsetsReset {
                group: reset.group,
                topic: reset.topic,
                timestamp_ms: reset.timestamp_ms,
                is_force: reset.is_force,
                offsets,
                language: client.language,
            };
            client.connection.notify(Notification::OffsetsReset(reset));
        }
    }
}

/// Whether a group broadcasts, so that its members keep their own offsets and no move concerns them. After a failover they
/// pull before their heartbeat; until then the mark in the log counts.
pub fn broadcasts(node: &Node, sessions: &Sessions, group: &str) -> bool {
    let is_marked = node.machine.state().claims.is_broadcasting(group);
    (is_marked || sessions.is_broadcasting(group)) && !sessions.has_clustering_member(group)
}

fn queues(node: &Node, reset: &ResetOffsets<'_>) -> Result<Vec<Queue>, Error> {
    let state = node.machine.state();
    let Some(topic) = state.topic(reset.topic) else {
        let text = format!("Topic {} does not exist", reset.topic);
        return Err(Error::new(Cause::TopicNotFound, text));
    };
    if state.group(reset.group).is_none() {
        let text = format!("Group {} does not exist", reset.group);
        return Err(Error::new(Cause::GroupNotFound, text));
    }
    let readable = topic.config.read_queue_nums;
    // Queues that were hidden when the topic shrank may still hold a backlog, so they are reset too.
    let consumable = (0..)
        .zip(&topic.queues)
        .filter(|(id, queue)| *id < readable || queue.next_offset > 0);
    let wanted = (consumable.map(|(id, _)| id)).filter(|id| {
        reset
            .queue_id
            .is_none_or(|only| only == *id && only < readable)
    });
    Ok(wanted
        .filter_map(|queue_id| {
            let number = topic.queue(queue_id)?.number;
            let committed = state.consumer_offset(reset.group, reset.topic, queue_id);
            Some(Queue {
                queue_id,
                number,
                committed,
            })
        })
        .collect())
}

/// Returns the offset that a queue is reset to.
fn offset_of(node: &Node, queue: &Queue, target: Target, is_force: bool) -> Result<u64, Error> {
    let (min, max) = node.machine.index().bounds(queue.number);
    let by_time = match target {
        Target::Offset(wanted) => {
            let offset = u64::try_from(wanted)
                .ok()
                .filter(|offset| (min..=max).contains(offset));
            return offset.ok_or_else(|| {
                let text =
                    format!("Target offset {wanted} not in consume queue range [{min}-{max}]");
                Error::new(Cause::OffsetOutOfRange, text)
            });
        }
        Target::Time(timestamp_ms) => lookup::offset_at(node, queue.number, timestamp_ms, false)?,
        Target::End => max,
    };
    // RocketMQ's server-side reset moves offsets both forward and back.
    let only_back = !is_force && !node.config().server_side_reset;
    Ok(match queue.committed {
        Some(committed) if only_back => committed.min(by_time),
        _ => by_time,
    })
}
