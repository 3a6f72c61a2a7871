//! Shows and replays the messages that a consumer group has skipped while its members had different filters
//! (`skips/mod.rs`).
//!
//! A replay is a reset (`reset.rs`) of the queues with skipped messages, which never moves an offset forward. A reset by
//! time would: a queue in which the group lags has older messages that it has not read yet. The records are cleared
//! last, so a replay that fails can be repeated.

use std::collections::BTreeMap;

use raftmq_node::{
    Node,
    access::{Action, Authorized, Operation, Permission},
    error::{Cause, Error},
    leadership::purged,
    lookup,
};
use raftmq_remoting::body::{GroupFilters, ReplayedQueue, SkippedMessages, SkippedReplay};

use super::{OffsetService, ResetOffsets, broadcasts};
use crate::{
    clients::{filters::Asker, session::Sessions, subscriptions},
    filter::Subscription,
    skips::Skip,
};

/// Describes the filters of a group's members, and what they have skipped.
#[derive(Debug)]
pub struct DescribeFilters<'a> {
    pub group: &'a str,
}

impl Operation for DescribeFilters<'_> {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        [Permission::group(Action::Get, self.group)]
    }
}

/// Moves a group back to the first messages that it has skipped in a topic.
#[derive(Debug)]
pub struct ReplaySkipped<'a> {
    pub group: &'a str,
    pub topic: &'a str,
    pub is_dry_run: bool,
}

impl Operation for ReplaySkipped<'_> {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        let or: &'static [Action] = if self.is_dry_run { &[Action::Get] } else { &[] };
        [
            Permission::group(Action::Update, self.group).or(or),
            Permission::topic(Action::Update, self.topic).or(or),
        ]
    }
}

/// Whether a replay may bring a group one of these messages. It cannot once no member selects more than the filter that
/// has skipped them, as after a release that narrows the filter. Without a connected member, that is unknown: the
/// subscription in the log may be that of the last old member.
pub fn is_replayable(
    node: &Node,
    sessions: &Sessions,
    (group, topic): (&str, &str),
    skip: &Skip,
) -> bool {
    if first_offsets(node, topic, skip).is_empty() {
        return false;
    }
    let connected = sessions
        .subscribers(group, topic, Asker::Unknown)
        .clustering;
    match connected.is_empty() {
        true => !sessions.has_left(group, topic),
        false => connected
            .iter()
            .any(|member| member.may_want(&skip.skipper())),
    }
}

/// Whether these messages are a problem of health. Without a connected member, the subscription in the log decides, so that
/// stopping a group after a release that narrows its filter raises no alarm.
pub fn is_reported(
    node: &Node,
    sessions: &Sessions,
    (group, topic): (&str, &str),
    skip: &Skip,
) -> bool {
    let members = sessions.subscribers(group, topic, Asker::Unknown);
    let stored = subscriptions::stored(&node.machine.state(), group, topic);
    let stored = stored.filter(|_| members.clustering.is_empty());
    !skip.is_unwanted
        && is_replayable(node, sessions, (group, topic), skip)
        && stored.is_none_or(|stored| Subscription::new(&stored).may_want(&skip.skipper()))
}

/// Returns the first skipped offset by queue id. A topic that was created again has none of the queues.
fn first_offsets(node: &Node, topic: &str, skip: &Skip) -> BTreeMap<u32, u64> {
    let state = node.machine.state();
    let queues = (0..).zip(state.topic(topic).into_iter().flat_map(|one| &one.queues));
    let firsts = queues.filter_map(|(id, queue)| Some((id, skip.queues.get(&queue.number)?.0)));
    firsts.collect()
}

/// Returns where a group goes in a queue whose messages begin at `min`. A running consumer is ahead of its `position`
/// in the log, so it must be moved even if that lies before the first skipped message.
fn target_of(first_skipped: u64, position: Option<u64>, min: u64) -> u64 {
    first_skipped.max(min).min(position.unwrap_or(u64::MAX))
}

impl OffsetService {
    pub fn describe_filters(&self, request: Authorized<'_, DescribeFilters<'_>>) -> GroupFilters {
        let (node, group, mut told) = (&self.node, request.group, GroupFilters::default());
        told.members = self.sessions.member_filters(group);
        told.differing_topics = self.sessions.differing_topics(group);
        for (_, topic) in self.sessions.skips.readers(node, Some(group)) {
            for skip in self.sessions.skips.of(node, group, &topic) {
                told.skipped.push(SkippedMessages {
                    replayable: is_replayable(node, &self.sessions, (group, &topic), &skip),
                    first_offsets: first_offsets(node, &topic, &skip),
                    topic: topic.clone(),
                    messages: skip.messages,
                    last_ms: skip.last_ms,
                    expression_type: skip.expression_type,
                    expression: skip.expression,
                });
            }
        }
        let state = node.machine.state();
        told.stored = subscriptions::all_stored(&state, group);
        told.lanes = Vec::from_iter(
            state
                .lanes
                .of_base(group)
                .iter()
                .map(|one| one.group.clone()),
        );
        told
    }

    pub async fn replay_skipped(
        &self,
        request: Authorized<'_, ReplaySkipped<'_>>,
    ) -> Result<SkippedReplay, Error> {
        let (node, group, topic) = (&self.node, request.group, request.topic);
        // The last old member may have left another broker a moment ago.
        self.clients.exchange_filters().await;
        self.commits.flush(node).await;
        // A message that is skipped again after the move is recorded after the records are cleared.
        let turn = self.sessions.skips.turn(node).await;
        self.check_agreement(group, topic)?;
        let mut due = self.sessions.skips.of(node, group, topic);
        due.retain(|skip| is_replayable(node, &self.sessions, (group, topic), skip));
        let mut replay = self.plan_replay(group, topic, &due).await?;
        let members = self.sessions.subscribers(group, topic, Asker::Unknown);
        replay.stopped = members.clustering.is_empty();
        if request.is_dry_run || replay.queues.is_empty() {
            return Ok(replay);
        }
        if broadcasts(node, &self.sessions, group) {
            let text =
                format!("group {group} broadcasts now, so its members keep their own offsets");
            return Err(Error::new(Cause::Conflict, text));
        }
        let reset = ResetOffsets {
            group,
            topic,
            queue_id: None,
            offset: None,
            timestamp_ms: Some(0),
            is_force: false,
        };
        let targets = Vec::from_iter(
            replay
                .queues
                .iter()
                .map(|one| (one.queue_id, one.to_offset)),
        );
        if replay.stopped {
            // After a restart, consumers pull before their heartbeat. The filter in the log may be the one that has skipped.
            node.propose(subscriptions::forget(group, topic)).await?;
        }
        self.move_offsets(&reset, &targets).await?;
        let is_replayed = |skip: &Skip| due.iter().any(|one| one.skipper() == skip.skipper());
        turn.forget((group, topic), is_replayed).await?;
        tracing::info!(
            group,
            topic,
            messages = replay.skipped,
            "skipped messages are replayed"
        );
        Ok(replay)
    }

    fn check_agreement(&self, group: &str, topic: &str) -> Result<(), Error> {
        let filters = self
            .sessions
            .subscribers(group, topic, Asker::Unknown)
            .clustering;
        let [one, other, ..] = &filters[..] else {
            return Ok(());
        };
        let text = format!(
            "the members of group {group} have different filters for {topic}, such as \"{}\" and \"{}\", and would skip \
             the messages again: finish the release first",
            one.label(),
            other.label()
        );
        Err(Error::new(Cause::Conflict, text))
    }

    async fn plan_replay(
        &self,
        group: &str,
        topic: &str,
        due: &[Skip],
    ) -> Result<SkippedReplay, Error> {
        let (node, mut replay) = (&self.node, SkippedReplay::default());
        let mut firsts = BTreeMap::<u32, u64>::new();
        for skip in due {
            replay.skipped += skip.messages;
            for (queue_id, first) in first_offsets(node, topic, skip) {
                let known = firsts.entry(queue_id).or_insert(first);
                *known = first.min(*known);
            }
        }
        let mut passed_again = 0;
        for (queue_id, first) in firsts {
            let Some(number) = lookup::queue_number(node, topic, queue_id.cast_signed()) else {
                continue;
            };
            let (min, _) = lookup::bounds_of(node, number).await?;
            if first < min {
                // Another member may still have what this one has purged.
                purged::check_complete(node, topic, queue_id, min).await?;
            }
            let mut queue = ReplayedQueue {
                queue_id,
                from_offset: node.machine.state().consumer_offset(group, topic, queue_id),
                ..ReplayedQueue::default()
            };
            let position = match queue.from_offset {
                None => self.starts.first_owed(group, topic, number).await?,
                committed => committed,
            };
            queue.to_offset = target_of(first, position, min);
            // A consumer commits every few seconds, so it may have pulled further.
            let pulled = self
                .sessions
                .activity
                .pulled(group, topic)
                .remove(&queue_id);
            passed_again += queue
                .from_offset
                .max(pulled)
                .unwrap_or(0)
                .saturating_sub(queue.to_offset);
            replay.gone += min.saturating_sub(first);
            replay.queues.push(queue);
        }
        replay.repeated = passed_again.saturating_sub(replay.skipped.saturating_sub(replay.gone));
        Ok(replay)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replay_never_moves_a_group_forward() {
        assert_eq!(target_of(5, Some(9), 0), 5);
        assert_eq!(target_of(5, Some(3), 0), 3, "3 and 4 are not finished");
        assert_eq!(target_of(5, None, 0), 5);
        assert_eq!(target_of(5, Some(9), 7), 7, "5 and 6 are deleted");
        assert_eq!(
            target_of(5, Some(6), 7),
            6,
            "the loss of 6 is counted by its pull"
        );
    }
}
