//! Resets a group to a time or an offset. The new offsets are committed, and the result of the next pull of each
//! queue tells its consumer where to continue, whichever replica it pulls from. With `useServerSideResetOffset=false`
//! consumers are notified at once and drop the messages they have fetched.

use std::{sync::Arc, time::Duration};

use futures::future::join_all;
use raftmq_remoting::{body::MessageQueue, code::version};
use raftmq_state::{Command, CommitMode, OffsetCommit};
use tokio::time::Instant;

use super::OffsetService;
use crate::{
    access::{Action, Authorized, Operation, Permission},
    catalog,
    channel::{Notification, OffsetsReset, QueueOffsets},
    error::{Cause, Error},
    lookup,
    node::{Node, purged},
};

/// Timeout for telling the other members.
const MEMBERS_TIMEOUT: Duration = Duration::from_millis(500);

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

/// The leader of `term` tells another member of a reset, for the consumers that pull from there.
#[derive(Debug)]
pub struct AnnounceReset<'a> {
    pub group: &'a str,
    pub topic: &'a str,
    pub term: u64,
    pub offsets: &'a [(MessageQueue, i64)],
}

impl Operation for AnnounceReset<'_> {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        [Permission::cluster(Action::Replicate)]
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
            catalog::find_or_create_group(&self.node, group).await?;
        }
        let is_marked = self.node.machine.state().claims.is_broadcasting(group);
        let broadcasts = (is_marked || self.sessions.is_broadcasting(group))
            && !self.sessions.has_clustering_member(group);
        let commits = self.commits_of(&request, broadcasts).await?;
        if commits.is_empty() {
            return Ok(Vec::new());
        }
        if broadcasts {
            return self.reset_each_member(&request, self.shown(topic, &commits));
        }
        let offsets = self.move_group(&request, commits).await?;
        match request.queue_id {
            Some(queue_id) => self.starts.spare_queue(group, topic, queue_id).await?,
            None => self.starts.forget_beginning(group, topic).await?,
        }
        Ok(offsets)
    }

    /// Returns the offsets in the queues that consumers know of.
    fn shown(&self, topic: &str, commits: &[OffsetCommit]) -> QueueOffsets {
        let readable = self.node.topic(topic, |config| config.read_queue_nums);
        let shown = commits.iter().filter(|one| Some(one.queue_id) < readable);
        let offsets = shown.map(|commit| {
            let queue = MessageQueue {
                broker_name: self.node.config().broker_name.clone(),
                queue_id: i32::try_from(commit.queue_id).unwrap_or(0),
                topic: commit.topic.clone(),
            };
            (queue, i64::try_from(commit.offset).unwrap_or(i64::MAX))
        });
        offsets.collect()
    }

    /// Commits the offsets of a reset, and tells the group's consumers.
    pub(super) async fn move_group(
        &self,
        reset: &ResetOffsets<'_>,
        commits: Vec<OffsetCommit>,
    ) -> Result<QueueOffsets, Error> {
        let (group, topic) = (reset.group, reset.topic);
        let offsets = self.shown(topic, &commits);
        self.commits.epochs.advance(&self.node, group).await?;
        let term = self.announced_in(group).await;
        let announcement = term.map(|term| AnnounceReset {
            group,
            topic,
            term,
            offsets: &offsets,
        });
        if let Some(announcement) = &announcement {
            // Before the commit: a member's own commit would undo it.
            self.announce(announcement);
        }
        // Pending commits would undo the reset.
        self.commits.flush(&self.node).await;
        if let Err(error) = self.node.propose(Command::CommitOffsets { commits }).await {
            // The tool gets an error. A member that was already told keeps its new offset.
            for (queue_id, _) in by_queue_id(&offsets) {
                self.commits.resets().forget(group, topic, queue_id);
            }
            return Err(error);
        }
        if let Some(announcement) = &announcement {
            let deadline = Instant::now() + MEMBERS_TIMEOUT;
            let tell = |member| self.peers.announce_reset(member, announcement, deadline);
            join_all(self.node.other_members().into_iter().map(tell)).await;
        }
        if !self.node.config().server_side_reset {
            self.notify_consumers(reset, &offsets);
        }
        Ok(offsets)
    }

    pub fn announce_reset(&self, request: Authorized<'_, AnnounceReset<'_>>) {
        self.announce(&request);
    }

    /// Returns the new offset of each queue. Reads the log for a reset by time.
    async fn commits_of(
        &self,
        reset: &ResetOffsets<'_>,
        broadcasts: bool,
    ) -> Result<Vec<OffsetCommit>, Error> {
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
        let mut commits = Vec::new();
        for (queue_id, offset) in self.node.cold_reads.run(read).await?? {
            if reset.offset.is_none() && reset.timestamp_ms.is_some() {
                purged::check_complete(&self.node, reset.topic, queue_id, offset).await?;
            }
            commits.push(OffsetCommit {
                group: reset.group.to_owned(),
                topic: reset.topic.to_owned(),
                queue_id,
                offset,
                mode: CommitMode::Set,
            });
        }
        Ok(commits)
    }

    /// Returns the term in which the next pulls announce a reset; `None` if they do not. A group
    /// without consumers starts at the committed offsets anyway.
    async fn announced_in(&self, group: &str) -> Option<u64> {
        let by_pulls = self.node.config().server_side_reset;
        if !by_pulls || self.clients.consumers_of(group).await.is_empty() {
            return None;
        }
        self.node.serving_term()
    }

    /// Announces the reset to the consumer of each queue in the result of its next pull.
    fn announce(&self, reset: &AnnounceReset<'_>) {
        let offsets = by_queue_id(reset.offsets);
        self.commits
            .resets()
            .put(reset.group, reset.topic, &offsets, reset.term);
        for (queue, _) in reset.offsets {
            if let Some(number) = lookup::queue_number(&self.node, reset.topic, queue.queue_id) {
                self.long_poll.wake_queue(number);
            }
        }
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

fn by_queue_id(offsets: &[(MessageQueue, i64)]) -> Vec<(u32, u64)> {
    let offsets = offsets.iter().filter_map(|(queue, offset)| {
        let queue_id = u32::try_from(queue.queue_id).ok()?;
        Some((queue_id, u64::try_from(*offset).ok()?))
    });
    offsets.collect()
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
    // The group is also owed the messages of hidden queues.
    let owed = (0..)
        .zip(&topic.queues)
        .filter(|(id, queue)| *id < readable || queue.next_offset > 0);
    let wanted = (owed.map(|(id, _)| id)).filter(|id| {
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
