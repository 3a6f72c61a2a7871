//! Counts what each consumer group loses if messages of a topic are deleted or hidden. Every preview gets its numbers
//! here, and they are those of the lag.
//!
//! The functions may wait for the disk.

use std::{collections::BTreeMap, sync::Arc};

use raftmq_node::{
    Node,
    access::{Action, Caller, Permission},
    shared_lag::LagCounter,
};
use raftmq_remoting::{body::GroupLoss, name};
use raftmq_replica::{
    lag::{self, QueueLag},
    machine::Machine,
};

use super::{
    cursors::GroupCursors,
    expiry::Expiry,
    needs::{Need, TopicQueues},
};

/// The unconsumed messages of each group. Groups without any are left out.
pub(super) type Losses = Vec<GroupLoss>;

/// The groups that consume a topic, each with its position in the queues.
#[derive(Debug)]
pub(super) struct Readers<'a> {
    machine: &'a Machine,
    topic: &'a str,
    groups: Vec<(String, Vec<QueueLag>)>,
}

impl<'a> Readers<'a> {
    pub(super) fn of(machine: &'a Machine, topic: &'a str) -> Self {
        let mut groups = lag::groups(&machine.state());
        groups.retain(|group| {
            lag::topics_of(machine, group)
                .iter()
                .any(|one| one == topic)
        });
        let with_queues = |group: String| {
            let queues = lag::queues_of(machine, &group, topic);
            (group, queues)
        };
        Self {
            machine,
            topic,
            groups: groups.into_iter().map(with_queues).collect(),
        }
    }

    fn count(&self, lost: impl Fn(&mut LagCounter<'a>, &str, &[QueueLag]) -> u64) -> Losses {
        let mut counter = LagCounter::new(self.machine);
        let each = self.groups.iter().map(|(group, queues)| {
            let mut loss = GroupLoss::new(group.clone(), lost(&mut counter, group, queues));
            loss.estimated = counter.take_is_estimate();
            loss
        });
        each.filter(|loss| loss.messages > 0).collect()
    }

    /// Returns what goes with the messages below these offsets, which are listed by the number of their queue.
    pub(super) fn below(&self, floors: &BTreeMap<u32, u64>) -> Losses {
        let in_queue = |counter: &mut LagCounter<'a>, group: &str, queue_id, queue: &QueueLag| {
            let floor = floors
                .get(&queue.number)
                .map_or(0, |floor| queue.end.min(*floor));
            let (skipped, lost) = {
                let (state, name) = (self.machine.state(), (group, self.topic, queue_id));
                let offset = state
                    .consumer_offset(group, self.topic, queue_id)
                    .unwrap_or(0);
                let before = |offset| state.skipped.owed_before(name, offset);
                (before(offset), before(offset.min(floor)))
            };
            let ahead = QueueLag {
                committed: queue.committed.map(|offset| offset + skipped),
                end: floor,
                ..*queue
            };
            lost + counter.messages((group, self.topic, queue_id), &ahead)
        };
        self.count(|counter, group, queues| {
            let each = (0..).zip(queues);
            each.map(|(id, queue)| in_queue(counter, group, id, queue))
                .sum()
        })
    }

    /// Returns what goes with the whole topic, including the retries of its popped messages.
    pub(super) fn all(&self) -> Losses {
        let (machine, topic) = (self.machine, self.topic);
        self.count(|counter, group, queues| {
            let retries =
                [name::pop_retry_topic_v1, name::pop_retry_topic_v2].map(|of| of(topic, group));
            let retries = retries
                .iter()
                .filter(|retry| machine.state().offsets.in_topic(group, retry).is_some());
            let retries =
                Vec::from_iter(retries.flat_map(|retry| lag::queues_of(machine, group, retry)));
            let retries: u64 = retries.iter().map(|queue| queue.messages(machine)).sum();
            counter.total((group, topic), queues) + retries + lag::delayed_in(machine, group, topic)
        })
    }

    /// Whether a group reads the lite topics, and so none of the topic's own queues.
    fn reads_lite_topics(&self, group: &str) -> bool {
        lag::parent_of(&self.machine.state(), group) == Some(self.topic)
    }

    /// Returns what is hidden if only this many queues are readable.
    pub(super) fn beyond(&self, read_queues: u32) -> Losses {
        self.count(|counter, group, queues| {
            let hidden = (0..).zip(queues).skip(read_queues as usize);
            match self.reads_lite_topics(group) {
                true => 0,
                false => hidden
                    .map(|(id, queue)| counter.messages((group, self.topic, id), queue))
                    .sum(),
            }
        })
    }

    /// Returns how many queues must be readable for nothing to be hidden. As for retention, all messages of a topic without
    /// a group count as unread: its consumers may broadcast, or not have started yet.
    pub(super) fn queues_needed(&self) -> u32 {
        if self.groups.is_empty() {
            return self.queues_with_messages();
        }
        let of_group = |(group, queues): &(String, Vec<QueueLag>)| {
            let is_owed = |queue: &QueueLag| queue.messages(self.machine) > 0;
            let last = queues.iter().rposition(is_owed);
            last.filter(|_| !self.reads_lite_topics(group))
        };
        let last = self.groups.iter().filter_map(of_group).max();
        last.map_or(0, |last| last as u32 + 1)
    }

    /// Returns the number of readable queues up to the last that has messages.
    fn queues_with_messages(&self) -> u32 {
        let readable = self.machine.state().topic(self.topic).map(|topic| {
            let queues = topic
                .queues
                .iter()
                .take(topic.config.read_queue_nums as usize);
            Vec::from_iter(queues.map(|queue| queue.number))
        });
        let has_messages = |number: &u32| {
            let (first, end) = self.machine.index().bounds(*number);
            first < end
        };
        let last = readable.and_then(|numbers| numbers.iter().rposition(has_messages));
        last.map_or(0, |last| last as u32 + 1)
    }
}

/// Returns the topics with unexpired messages that nobody is known to read. As for retention, those count as unread.
pub(crate) fn unclaimed_topics(node: &Arc<Node>) -> Vec<String> {
    let (cursors, expiry) = (
        GroupCursors::of_topics(node, |_| true),
        Expiry::forecast(node),
    );
    let mut topics = TopicQueues::all(&node.machine, |_| true);
    topics.retain(|one| !name::is_system_topic(&one.topic) && !name::is_retry_topic(&one.topic));
    topics.retain(|one| {
        let is_unread =
            |need: &Need| one.is_untracked(&cursors, &need.queue) && need.backlog < need.end;
        // What cannot be read counts as unread.
        !cursors.tracks(&one.topic)
            && one
                .needs(&expiry, &cursors)
                .map_or(true, |needs| needs.iter().any(is_unread))
    });
    topics.into_iter().map(|one| one.topic).collect()
}

/// Returns the losses for an answer. Those of the groups that the caller may not see are added up under an empty name.
pub(super) fn shown(caller: &Caller, losses: Losses) -> Vec<GroupLoss> {
    GroupLoss::summed(losses.into_iter().map(|loss| {
        match caller.may(Permission::group(Action::Get, &loss.group)) {
            true => loss,
            false => GroupLoss::new(String::new(), loss.messages),
        }
    }))
}
