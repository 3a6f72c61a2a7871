//! Where the consumer groups stand in each queue, and for how long they keep what they have not consumed.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use raftmq_groups::clients::subscriptions;
use raftmq_node::Node;
use raftmq_remoting::name;
use raftmq_replica::{
    lag::{self, unbegun_lite_topics},
    machine::Machine,
};
use raftmq_state::{
    State,
    retention::{FOREVER, Retention, unread_limit_ms, unread_ms},
};

/// Where a consumer group continues in a queue.
#[derive(Clone, Debug)]
pub(super) struct GroupCursor {
    pub(super) group: Arc<str>,
    pub(super) next: u64,
    /// The offsets that the group has popped and not acknowledged; the lowest comes first.
    pub(super) popped: Vec<u64>,
    /// Up to which age the group retains its backlog by its own settings, and by the broker's if it has none. Unit: ms.
    own_ms: Option<u64>,
    default_ms: Option<u64>,
    /// The most that the topic allows it. Unit: ms.
    limit_ms: u64,
}

impl GroupCursor {
    /// Returns up to which age messages that the group has not consumed are retained, in a topic with this retention. A
    /// preview passes one that the topic does not have yet. Unit: ms.
    pub(super) fn unread_ms(&self, retention: Retention) -> Option<u64> {
        let default_ms = self.default_ms.filter(|_| retention.time_ms.is_none());
        Some(self.own_ms.max(default_ms)?.min(self.limit_ms))
    }
}

/// The positions of the consumer groups in all queues.
#[derive(Debug, Default)]
pub(super) struct GroupCursors {
    /// By the number of their queue.
    of_queues: BTreeMap<u32, Vec<GroupCursor>>,
    /// The topics whose readers are known: consumer groups with offsets, groups that broadcast, or none by design.
    tracked: BTreeSet<String>,
}

impl GroupCursors {
    /// May read the disk.
    pub(super) fn of_topics(node: &Node, is_wanted: impl Fn(&str) -> bool) -> Self {
        let (machine, config, mut cursors) = (&*node.machine, node.config(), Self::default());
        cursors.tracked = subscriptions::broadcast_topics(&machine.state());
        cursors.tracked.extend([
            name::TRACE_TOPIC.to_owned(),
            name::TRANSACTION_CHECK_MAX_TOPIC.to_owned(),
            config.trace_topic_name.clone(),
            name::reply_topic(&config.cluster_name),
        ]);
        let groups = lag::groups(&machine.state());
        for group in groups.into_iter().map(Arc::<str>::from) {
            let mut topics = BTreeSet::from_iter(lag::topics_of(machine, &group));
            // Committed offsets count too, so one consumer that broadcasts by mistake does not unprotect the group's
            // backlog.
            topics.extend(
                machine
                    .state()
                    .offsets
                    .topics_of_group(&group)
                    .map(str::to_owned),
            );
            let has_own = machine
                .state()
                .group(&group)
                .is_some_and(|one| unread_ms(one).is_some());
            let default_ms = config.retention.unread.ms().filter(|_| !has_own);
            for topic in topics.into_iter().filter(|topic| is_wanted(topic)) {
                let own_ms = machine.state().unread_ms((&group, &topic), None);
                let limit_ms = node.topic(&topic, |one| unread_limit_ms(&one.attributes, &group));
                for (queue, (next, popped)) in group_offsets(machine, &group, &topic) {
                    let cursor = GroupCursor {
                        group: Arc::clone(&group),
                        next,
                        popped,
                        own_ms,
                        default_ms,
                        limit_ms: limit_ms.unwrap_or(FOREVER),
                    };
                    cursors.of_queues.entry(queue).or_default().push(cursor);
                }
                cursors.tracked.insert(topic);
            }
        }
        cursors
    }

    /// Moves each group over the messages that it has passed without a commit (`passed.rs`).
    pub(super) fn with_passed(mut self, node: &Node) -> Self {
        for ((group, queue), passed) in node.backlogs.passed.load().iter() {
            let cursors = self.of_queues.get_mut(queue).into_iter().flatten();
            for cursor in cursors.filter(|one| *one.group == **group && one.next == passed.start) {
                cursor.next = passed.end;
            }
        }
        self
    }

    pub(super) fn of(&self, queue: u32) -> &[GroupCursor] {
        self.of_queues.get(&queue).map_or(&[], Vec::as_slice)
    }

    pub(super) fn tracks(&self, topic: &str) -> bool {
        self.tracked.contains(topic)
    }
}

/// Returns, by the number of each queue of `topic` that `group` has to consume, the next offset, and the popped offsets.
fn group_offsets(machine: &Machine, group: &str, topic: &str) -> BTreeMap<u32, (u64, Vec<u64>)> {
    let queues = lag::queues_of(machine, group, topic);
    let unbegun = unbegun_lite_topics(machine, group, topic);
    let state = machine.state();
    let mut cursors =
        BTreeMap::from_iter(unbegun.into_iter().map(|queue| (queue, (0, Vec::new()))));
    for (queue_id, queue) in (0..).zip(queues) {
        let next = (queue.committed.unwrap_or(0)).min(queue.first_skipped.unwrap_or(u64::MAX));
        let popped = state.pops.offsets_in(group, topic, queue_id).collect();
        cursors.insert(queue.number, (next, popped));
    }
    let hidden = hidden_queues(&state, group, topic);
    drop(state);
    // The lag of a hidden queue goes by the messages that can be read here, and so misses islands.
    for (queue, committed) in hidden {
        let (first, end) = machine.index().bounds(queue);
        let (next, _) = (cursors.entry(queue)).or_insert((committed.unwrap_or(end), Vec::new()));
        if committed.is_none() && *next <= first {
            *next = 0;
        }
    }
    cursors
}

/// Returns the number of each queue that consumers are not told of, with the group's committed offset.
fn hidden_queues(state: &State, group: &str, topic: &str) -> Vec<(u32, Option<u64>)> {
    let Some(found) = state.topic(topic) else {
        return Vec::new();
    };
    let hidden = (0..)
        .zip(&found.queues)
        .filter(|(id, _)| *id >= found.config.read_queue_nums);
    hidden
        .map(|(id, queue)| (queue.number, state.consumer_offset(group, topic, id)))
        .collect()
}
