//! Works out, for each queue, which messages must survive a purge, and how strongly they are protected.
//!
//! A single "oldest offset in use" would not do. An abandoned consumer group would then pin the log for ever, and a
//! full disk could not tell a guarantee from a preference. So a `Need` has four offsets. Each protects the messages
//! from that offset to the end of the queue, and `end >= promised >= retained >= backlog >= unexpired`:
//!
//! - `promised`: messages within the topic's `retention.time`. A full disk never deletes them.
//! - `retained`: also messages within `reserve.time`, dead letters for 14 days by default, and unconsumed messages
//!   within a consumer group's `retention.unread`. They outlive the expiry of their segments.
//! - `backlog`: also unexpired messages that some consumer group has not consumed. A full disk deletes them last. If no
//!   group has offsets in a topic, as with broadcasting, all unexpired messages of the topic count as backlog.
//! - `unexpired`: also consumed messages that have not expired.
//!
//! Popped but unacknowledged messages, pending timers and open transactions lie among finished messages. One offset
//! would protect everything after the oldest of them, so `Need::scattered` lists them as separate runs. They count as
//! backlog, and so do undelivered delayed messages. `plan.rs` chooses which offset applies at the present disk usage.
//!
//! A queue can have a hole at this member: it has purged a segment whose copies it has yet to apply, after a restart or on
//! a full disk. Older messages in packs then lie before the queue's first offset. `Need::islands` protects them by the
//! same rules.
//!
//! The functions here read the consume queue and may block on the disk.

use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::Arc,
};

use raftmq_produce::timers::Upcoming;
use raftmq_remoting::name::{SCHEDULE_TOPIC, TIMER_TOPIC, TRANSACTION_HALF_TOPIC, is_retry_topic};
use raftmq_replica::{
    lag::{self, unbegun_lite_topics},
    machine::Machine,
};
use raftmq_state::{
    State, TimerPlace,
    kept::QueueName,
    retention::{Retention, unread_ms},
};
use raftmq_store::{
    StoreError,
    index::{IndexUnit, QueueIndex},
};

use super::{
    expiry::Expiry,
    scatter::{self, Run},
};

/// Topics examined under one lock of the state.
const TOPICS_AT_A_TIME: usize = 256;

/// Which messages of a queue are copied before a purge. Each variant names an offset of `Need`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Protection {
    Promised,
    Retained,
    Backlog,
    Unexpired,
}

impl Protection {
    /// Returns the protected offset ranges of a queue, each with its size in bytes if that is known.
    pub(super) fn on(self, need: &Need) -> impl Iterator<Item = (Range<u64>, Option<u64>)> {
        let (first, scattered) = match self {
            Self::Promised => (need.promised, &[][..]),
            Self::Retained => (need.retained, &[][..]),
            Self::Backlog => (need.backlog, &need.scattered[..]),
            Self::Unexpired => (need.unexpired, &need.scattered[..]),
        };
        let scattered = scattered
            .iter()
            .filter(move |run| run.offsets.start < first);
        let islands = (need.islands.iter()).filter(move |run| run.offsets.start >= first);
        let all = scattered
            .chain(islands)
            .map(|run| (run.offsets.clone(), Some(run.bytes)))
            .chain([(need.from(first), None)]);
        all.filter(|(offsets, _)| !offsets.is_empty())
    }
}

/// Returns the messages between these ascending offsets that this member has, in runs that cross none of the offsets.
fn runs_between(index: &QueueIndex, queue: u32, offsets: &[u64]) -> Result<Vec<Run>, StoreError> {
    let mut runs = Vec::new();
    for pair in offsets.windows(2).filter(|pair| pair[0] < pair[1]) {
        runs.extend(scatter::needed(index, queue, pair[0]..pair[1], |_, _| {
            true
        })?);
    }
    Ok(runs)
}

/// The protected messages of a queue. Each offset protects the messages from there to `end`, and `end >= promised >=
/// retained >= backlog >= unexpired`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Need {
    pub(super) queue: QueueName,
    /// The queue has no hole from here to `end`. The offsets below lie before it only if it has islands.
    pub(super) first: u64,
    pub(super) end: u64,
    /// First offset within the topic's `retention.time`, or `end`. A full disk never deletes these messages.
    pub(super) promised: u64,
    /// First offset of the messages that outlive the expiry of their segments.
    pub(super) retained: u64,
    /// First offset of the messages that a full disk deletes last: the retained ones, and unexpired unconsumed ones.
    pub(super) backlog: u64,
    /// First offset of the messages that are unexpired or retained.
    pub(super) unexpired: u64,
    /// Runs of messages before `backlog` that count as backlog too: popped messages, timers and open transactions.
    pub(super) scattered: Vec<Run>,
    /// The messages from `unexpired` to `first` that are still in packs.
    islands: Vec<Run>,
}

/// Where a consumer group continues in a queue.
#[derive(Clone, Debug)]
pub(super) struct GroupCursor {
    pub(super) group: Arc<str>,
    pub(super) next: u64,
    /// The offsets below `next` that the group has popped and not acknowledged; the lowest comes first.
    pub(super) popped: Vec<u64>,
    /// Up to which age messages that the group has not consumed are retained (`retention.unread`). Unit: ms.
    pub(super) unread_ms: Option<u64>,
}

impl GroupCursor {
    /// Returns the first offset that the group has not consumed or not acknowledged.
    fn oldest(&self) -> u64 {
        self.popped.first().copied().unwrap_or(self.next)
    }
}

/// The positions of the consumer groups in all queues.
#[derive(Debug, Default)]
pub(super) struct GroupCursors {
    /// By the number of their queue.
    of_queues: BTreeMap<u32, Vec<GroupCursor>>,
    /// The topics that at least one of these consumer groups consumes.
    topics: BTreeSet<String>,
}

impl GroupCursors {
    pub(super) fn of_topics(machine: &Machine, is_wanted: impl Fn(&str) -> bool) -> Self {
        Self::find(machine, false, is_wanted)
    }

    /// Finds only the groups with `retention.unread`. That is enough for `Need::promised` and `Need::retained`, but not
    /// for `Need::backlog`.
    pub(super) fn with_unread_retention(machine: &Machine) -> Self {
        Self::find(machine, true, |_| true)
    }

    fn find(machine: &Machine, must_keep: bool, is_wanted: impl Fn(&str) -> bool) -> Self {
        let (mut cursors, groups) = (Self::default(), lag::groups(&machine.state()));
        for group in groups.into_iter().map(Arc::<str>::from) {
            let unread_ms = machine
                .state()
                .group(&group)
                .and_then(|config| unread_ms(config));
            let retries_ms = machine.state().unread_retries_ms(&group);
            if must_keep && retries_ms.is_none() {
                continue;
            }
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
            for topic in topics.into_iter().filter(|topic| is_wanted(topic)) {
                let unread_ms = if is_retry_topic(&topic) {
                    retries_ms
                } else {
                    unread_ms
                };
                if must_keep && unread_ms.is_none() {
                    continue;
                }
                for (queue, (next, popped)) in group_offsets(machine, &group, &topic) {
                    let cursor = GroupCursor {
                        group: Arc::clone(&group),
                        next,
                        popped,
                        unread_ms,
                    };
                    cursors.of_queues.entry(queue).or_default().push(cursor);
                }
                cursors.topics.insert(topic);
            }
        }
        cursors
    }

    pub(super) fn of(&self, queue: u32) -> &[GroupCursor] {
        self.of_queues.get(&queue).map_or(&[], Vec::as_slice)
    }
}

/// Returns, by the number of each queue of `topic` that `group` has to consume, the next offset, and the popped offsets
/// before that.
fn group_offsets(machine: &Machine, group: &str, topic: &str) -> BTreeMap<u32, (u64, Vec<u64>)> {
    let queues = lag::queues_of(machine, group, topic);
    let unbegun = unbegun_lite_topics(machine, group, topic);
    let state = machine.state();
    let mut cursors =
        BTreeMap::from_iter(unbegun.into_iter().map(|queue| (queue, (0, Vec::new()))));
    for (queue_id, queue) in (0..).zip(queues) {
        let next = queue.committed.unwrap_or(0);
        let popped = state.pops.offsets_in(group, topic, queue_id);
        let popped = popped.filter(|offset| *offset < next).collect();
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

/// A topic with its retention and its queues. Those of its lite topics come last.
#[derive(Clone, Debug)]
pub(super) struct TopicQueues {
    pub(super) topic: String,
    pub(super) retention: Retention,
    pub(super) queues: Vec<QueueName>,
}

impl TopicQueues {
    pub(super) fn of(state: &State, topic: &str) -> Option<Self> {
        let found = state.topic(topic)?;
        let own = (0..).zip(&found.queues);
        let own = own.map(|(queue_id, queue)| QueueName::new(topic, queue_id, queue.number));
        let lite = state.topics.lite.of_parent(topic);
        let lite = lite.map(|(name, lite)| QueueName::new(name, 0, lite.queue.number));
        Some(Self {
            topic: topic.to_owned(),
            retention: Retention::of(topic, &found.config.attributes),
            queues: own.chain(lite).collect(),
        })
    }

    /// Returns the topics whose retention settings satisfy `is_wanted`.
    pub(super) fn all(machine: &Machine, is_wanted: impl Fn(Retention) -> bool) -> Vec<Self> {
        let (mut all, mut next) = (Vec::new(), Some(String::new()));
        while let Some(after) = next.take() {
            let state = machine.state();
            let some = Vec::from_iter(
                state
                    .topics
                    .after(&after)
                    .take(TOPICS_AT_A_TIME)
                    .map(|topic| &topic.config),
            );
            let wanted = some
                .iter()
                .filter(|config| is_wanted(Retention::of(&config.topic_name, &config.attributes)));
            all.extend(wanted.filter_map(|config| Self::of(&state, &config.topic_name)));
            next = some.last().map(|config| config.topic_name.clone());
        }
        all
    }

    /// Returns the queues of the topic without those of its lite topics. These queues hold each message once.
    pub(super) fn own_queues(&self) -> impl Iterator<Item = &QueueName> {
        self.queues
            .iter()
            .take_while(|queue| queue.topic == self.topic)
    }

    /// Adds up a number of each queue. A message of a lite topic may be left there, in its parent, or in both.
    pub(super) fn total<'a>(&self, numbers: impl IntoIterator<Item = (&'a QueueName, u64)>) -> u64 {
        let mut sums = [0, 0];
        for (queue, number) in numbers {
            sums[usize::from(queue.topic == self.topic)] += number;
        }
        sums[0].max(sums[1])
    }

    /// Whether no consumer group has offsets in this topic. Broadcasting consumers and some frameworks commit none, so
    /// all unexpired messages then count as backlog. Always false for the queues of a parent of lite topics, whose
    /// backlog is counted in the lite topics.
    pub(super) fn is_untracked(&self, cursors: &GroupCursors, queue: &QueueName) -> bool {
        let is_parent = queue.topic == self.topic
            && self
                .queues
                .last()
                .is_some_and(|last| last.topic != self.topic);
        !is_parent && !cursors.topics.contains(&self.topic)
    }

    /// Returns the needs of the queues that have messages.
    pub(super) fn needs(
        &self,
        expiry: &Expiry,
        cursors: &GroupCursors,
    ) -> Result<Vec<Need>, StoreError> {
        let (index, mut needs) = (expiry.node.machine.index(), Vec::new());
        let Retention {
            time_ms,
            at_least_ms,
            ..
        } = self.retention;
        let life_ms = time_ms.unwrap_or(expiry.node.config().retention.reserved_ms());
        for queue in &self.queues {
            let ((first, end), own) = (index.bounds(queue.number), cursors.of(queue.number));
            let islands = index.islands(queue.number, first);
            let has_popped = own.iter().any(|cursor| !cursor.popped.is_empty());
            if first >= end && islands.is_empty() && !has_popped {
                continue;
            }
            let younger = |age_ms| {
                expiry
                    .first_younger_with((queue.number, &islands), age_ms)
                    .map(|offset| offset.min(end))
            };
            let unexpired = younger(life_ms)?;
            let promised = time_ms.map_or(end, |_| unexpired);
            let mut retained = promised.min(at_least_ms.map_or(Ok(end), younger)?);
            for cursor in own {
                if let Some(age_ms) = cursor.unread_ms.filter(|_| cursor.oldest() < retained) {
                    retained = retained.min(cursor.oldest().max(younger(age_ms)?));
                }
            }
            let unread = own.iter().map(|cursor| cursor.next).fold(end, u64::min);
            let backlog = retained.min(if self.is_untracked(cursors, queue) {
                unexpired
            } else {
                unread.max(unexpired)
            });
            let popped =
                BTreeSet::from_iter(own.iter().flat_map(|cursor| cursor.popped.iter().copied()));
            let oldest = popped.first().copied().unwrap_or(backlog);
            let scattered = scatter::needed(index, queue.number, oldest..backlog, |offset, _| {
                popped.contains(&offset)
            })?;
            let unexpired = unexpired.min(retained);
            let limits = [unexpired, backlog, retained, promised, first].map(|one| one.min(first));
            needs.push(Need {
                queue: queue.clone(),
                first,
                end,
                promised,
                retained,
                backlog,
                unexpired,
                scattered,
                islands: runs_between(index, queue.number, &limits)?,
            });
        }
        Ok(needs)
    }

    /// Returns the need of a system queue of delayed messages, timers or half messages of transactions.
    fn waiting(
        &self,
        machine: &Machine,
        timers: &Upcoming,
        queue: &QueueName,
    ) -> Result<Need, StoreError> {
        let (index, number) = (machine.index(), queue.number);
        let (first, end) = index.bounds(number);
        let (mut backlog, mut scattered) = (end, Vec::new());
        match self.topic.as_str() {
            SCHEDULE_TOPIC => {
                let next = machine.state().schedule.get(queue.queue_id + 1);
                backlog = next.clamp(first, end);
                scattered.extend(scatter::needed(index, number, next..first, |_, _| true)?);
            }
            TIMER_TOPIC => {
                let delivered = machine.state().timers.delivered();
                let (oldest, indexed) = timers.oldest(number);
                let from =
                    indexed
                        .min(oldest.map_or(Ok(end), |address| {
                            lag::first_from(machine, number, address)
                        })?);
                let waits = |_, unit: &IndexUnit| {
                    let due_ms = u64::try_from(unit.tags_code).unwrap_or(0);
                    TimerPlace {
                        due_ms,
                        physical_offset: unit.physical_offset,
                    } > delivered
                };
                // Timers before the queue's first offset survive only in packs. They are few, and the due index may not
                // have them yet.
                scattered = scatter::needed(index, number, 0..first, waits)?;
                scattered.extend(scatter::needed(index, number, from.max(first)..end, waits)?);
            }
            _ => {
                let open = BTreeSet::from_iter(
                    machine
                        .state()
                        .half_messages
                        .iter_from(0)
                        .map(|(offset, _)| offset),
                );
                let from = open.first().copied().unwrap_or(end);
                scattered =
                    scatter::needed(index, number, from..end, |offset, _| open.contains(&offset))?;
            }
        }
        Ok(Need {
            queue: queue.clone(),
            first,
            end,
            promised: end,
            retained: end,
            backlog,
            unexpired: backlog,
            scattered,
            islands: Vec::new(),
        })
    }
}

impl Need {
    /// Returns the name of the backlog that it belongs to on a full disk: its topic, or its delay level.
    pub(super) fn backlog_name(&self) -> Cow<'_, str> {
        match self.queue.topic.as_str() {
            SCHEDULE_TOPIC => format!("{SCHEDULE_TOPIC}/{}", self.queue.queue_id).into(),
            topic => topic.into(),
        }
    }

    /// Returns the messages from an offset on, without islands.
    pub(super) fn from(&self, offset: u64) -> Range<u64> {
        offset.max(self.first)..self.end
    }
}

/// Returns the needs of all topics. Without `with_backlog`, only `Need::promised` and `Need::retained` are valid, and
/// topics that retain nothing may be left out.
pub(super) fn survey(
    expiry: &Expiry,
    timers: &Upcoming,
    with_backlog: bool,
) -> Result<Vec<Need>, StoreError> {
    let machine = &expiry.node.machine;
    let cursors = match with_backlog {
        true => GroupCursors::of_topics(machine, |_| true),
        false => GroupCursors::with_unread_retention(machine),
    };
    let mut all = Vec::new();
    for topic_queues in TopicQueues::all(machine, |_| true) {
        if [SCHEDULE_TOPIC, TIMER_TOPIC, TRANSACTION_HALF_TOPIC]
            .contains(&topic_queues.topic.as_str())
        {
            for queue in topic_queues.queues.iter().filter(|_| with_backlog) {
                all.push(topic_queues.waiting(machine, timers, queue)?);
            }
        } else if with_backlog
            || topic_queues.retention != Retention::default()
            || cursors.topics.contains(&topic_queues.topic)
        {
            all.extend(topic_queues.needs(expiry, &cursors)?);
        }
    }
    Ok(all)
}
