//! Works out, for each queue, which messages must survive a purge, and how strongly they are protected.
//!
//! A `Need` has four offsets. Each protects the messages from that offset to the end of the queue, and `end >= promised >=
//! retained >= backlog >= unexpired`:
//!
//! - `promised`: messages within the topic's `retention.time` or `reserve.time`.
//! - `retained`: also what a consumer group has not consumed, up to its `retention.unread`, and dead letters and
//!   given-up transactions that nobody has dealt with. These outlive the expiry of their segments.
//! - `backlog`: also unexpired messages that some consumer group has not consumed, and all unexpired ones of a topic whose
//!   readers are unknown. A full disk never deletes them.
//! - `unexpired`: also consumed messages that have not expired.
//!
//! Popped but unacknowledged messages, pending timers and open transactions lie among finished messages. One offset
//! would protect everything after the oldest of them, so `Need::scattered` lists them as separate runs. They count as
//! retained. `plan.rs` chooses which offset applies at the present disk usage.
//!
//! A queue can have a hole at this member: it has purged a segment whose copies it has yet to apply, after a restart or on
//! a full disk. Older messages in packs then lie before the queue's first offset. `Need::islands` protects them by the
//! same rules.
//!
//! The functions here read the consume queue and may block on the disk.

use std::{collections::BTreeSet, ops::Range, sync::Arc};

use raftmq_node::Node;
use raftmq_produce::{dead_letters::Redriven, timers::Upcoming, transactions::first_copy};
use raftmq_remoting::name;
use raftmq_replica::machine::Machine;
use raftmq_state::{State, kept::QueueName, retention::Retention};
use raftmq_store::{StoreError, index::QueueIndex};
use raftmq_telemetry::health::BacklogKind;

use super::{
    backlog::Holder,
    cursors::{GroupCursor, GroupCursors},
    expiry::Expiry,
    scatter::{self, Run},
    waiting,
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
            Self::Retained => (need.retained, &need.scattered[..]),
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

/// Returns the needed messages between these ascending offsets that this member has, in runs that cross none of the offsets.
fn runs_between(
    index: &QueueIndex,
    queue: u32,
    offsets: &[u64],
    is_needed: impl Fn(u64) -> bool,
) -> Result<Vec<Run>, StoreError> {
    let mut runs = Vec::new();
    for pair in offsets.windows(2).filter(|pair| pair[0] < pair[1]) {
        runs.extend(scatter::needed(
            index,
            queue,
            pair[0]..pair[1],
            |offset, _| is_needed(offset),
        )?);
    }
    Ok(runs)
}

/// The protected messages of a queue. Each offset protects the messages from there to `end`, and `end >= promised >=
/// retained >= backlog >= unexpired`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Need {
    pub(super) queue: QueueName,
    /// The topic to whose backlog it belongs, and who holds that here.
    pub(super) topic: String,
    pub(super) holder: Holder,
    /// The queue has no hole from here to `end`. The offsets below lie before it only if it has islands.
    pub(super) first: u64,
    pub(super) end: u64,
    /// First offset within the topic's `retention.time` or `reserve.time`, or `end`.
    pub(super) promised: u64,
    /// First offset of the messages that outlive the expiry of their segments.
    pub(super) retained: u64,
    /// First offset of the messages that a full disk keeps: the retained ones, and unexpired unconsumed ones.
    pub(super) backlog: u64,
    /// First offset of the messages that are unexpired or retained.
    pub(super) unexpired: u64,
    /// Runs of messages before `retained` that are retained too: popped messages, timers and open transactions.
    pub(super) scattered: Vec<Run>,
    /// The messages from `unexpired` to `first` that are still in packs.
    pub(super) islands: Vec<Run>,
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
            retention: Retention::of(&found.config.attributes),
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
                .filter(|config| is_wanted(Retention::of(&config.attributes)));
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

    /// Whether nobody is known to read this topic. Its consumers may not have started yet, or keep their offsets elsewhere,
    /// so all unexpired messages then count as backlog. Always false for the queues of a parent of lite topics, whose
    /// backlog is counted in the lite topics.
    pub(super) fn is_untracked(&self, cursors: &GroupCursors, queue: &QueueName) -> bool {
        let is_parent = queue.topic == self.topic
            && self
                .queues
                .last()
                .is_some_and(|last| last.topic != self.topic);
        !is_parent && !cursors.tracks(&self.topic) && !name::is_dlq_topic(&self.topic)
    }

    /// Returns the first of these offsets that is a dead letter which nobody has redriven or consumed, and which stays for
    /// that reason.
    pub(super) fn first_dead_letter(
        &self,
        machine: &Machine,
        (queue, cursors): (&QueueName, &[GroupCursor]),
        offsets: Range<u64>,
    ) -> Option<u64> {
        if !name::is_dlq_topic(&self.topic) || self.retention.time_ms.is_some() {
            return None;
        }
        let from = cursors
            .iter()
            .map(|cursor| cursor.next)
            .fold(offsets.start, u64::max);
        let redriven = Redriven::of_topic(&machine.state(), &self.topic).remove(&queue.queue_id)?;
        redriven
            .gaps(from..offsets.end)
            .first()
            .map(|gap| gap.start)
    }

    /// Returns the offset from which a queue has the copies of transactions that are given up and can still be decided.
    fn first_given_up(&self, node: &Node, queue: u32) -> Result<Option<u64>, StoreError> {
        if self.topic != name::TRANSACTION_CHECK_MAX_TOPIC {
            return Ok(None);
        }
        Ok(first_copy(node)?
            .filter(|(of, _)| *of == queue)
            .map(|(_, next)| next))
    }

    /// Returns the topic to which the backlog of a queue with these readers belongs, and who holds it. `life_ms` is the age at
    /// which consumed messages expire.
    fn holder(&self, cursors: &[GroupCursor], life_ms: u64) -> (&str, Holder) {
        if self.topic == name::TRANSACTION_CHECK_MAX_TOPIC && cursors.is_empty() {
            return (
                name::TRANSACTION_HALF_TOPIC,
                Holder::lasting(BacklogKind::Transactions, None),
            );
        }
        let slowest = cursors.iter().min_by_key(|cursor| cursor.next);
        let mut holder = match (self.topic.strip_prefix(name::DLQ_PREFIX), slowest) {
            (_, Some(cursor)) => {
                let kind = match name::is_retry_topic(&self.topic) {
                    true => BacklogKind::Retries,
                    false => BacklogKind::Unconsumed,
                };
                Holder {
                    life_ms: life_ms.max(cursor.unread_ms(self.retention).unwrap_or(0)),
                    ..Holder::lasting(kind, Some(Arc::clone(&cursor.group)))
                }
            }
            (Some(group), None) => Holder::lasting(BacklogKind::DeadLetters, Some(group.into())),
            (None, None) => Holder {
                life_ms,
                ..Holder::lasting(BacklogKind::Unclaimed, None)
            },
        };
        holder.bytes_max = self.retention.bytes.unwrap_or(u64::MAX);
        (&self.topic, holder)
    }

    /// Returns the needs of the queues that have messages.
    pub(super) fn needs(
        &self,
        expiry: &Expiry,
        cursors: &GroupCursors,
    ) -> Result<Vec<Need>, StoreError> {
        let needs = self
            .queues
            .iter()
            .map(|queue| self.need(expiry, cursors, queue));
        needs.filter_map(Result::transpose).collect()
    }

    fn need(
        &self,
        expiry: &Expiry,
        cursors: &GroupCursors,
        queue: &QueueName,
    ) -> Result<Option<Need>, StoreError> {
        let (machine, number, own) = (
            &*expiry.node.machine,
            queue.number,
            cursors.of(queue.number),
        );
        let index = machine.index();
        let (first, end) = index.bounds(number);
        let islands = index.islands(number, first);
        let popped =
            BTreeSet::from_iter(own.iter().flat_map(|cursor| cursor.popped.iter().copied()));
        if first >= end && islands.is_empty() && popped.is_empty() {
            return Ok(None);
        }
        let (time_ms, at_least_ms) = (self.retention.time_ms, self.retention.at_least_ms);
        let life_ms = time_ms.unwrap_or(expiry.node.config().retention.reserved_ms());
        let younger = |age_ms| {
            expiry
                .first_younger_with((number, &islands), age_ms)
                .map(|offset| offset.min(end))
        };
        let unexpired = younger(life_ms)?;
        let promised = time_ms
            .map_or(end, |_| unexpired)
            .min(at_least_ms.map_or(Ok(end), younger)?);
        let begin = islands.first().map_or(first, |island| island.start);
        let dead_letter = self.first_dead_letter(machine, (queue, own), begin..end);
        let given_up = self
            .first_given_up(&expiry.node, number)?
            .map(|next| if next <= first { begin } else { next });
        let mut retained = promised.min(dead_letter.or(given_up).unwrap_or(end));
        for cursor in own {
            if let Some(age_ms) = cursor
                .unread_ms(self.retention)
                .filter(|_| cursor.next < retained)
            {
                retained = retained.min(cursor.next.max(younger(age_ms)?));
            }
        }
        let unread = own.iter().map(|cursor| cursor.next).fold(end, u64::min);
        let backlog = retained.min(match self.is_untracked(cursors, queue) {
            true => unexpired,
            false => unread.max(unexpired),
        });
        let unexpired = unexpired.min(retained);
        let oldest = popped.first().copied().unwrap_or(retained);
        let limits = [oldest, unexpired, backlog, retained].map(|one| one.max(oldest));
        let scattered = runs_between(index, number, &limits, |offset| popped.contains(&offset))?;
        let limits = [unexpired, backlog, retained, promised, first].map(|one| one.min(first));
        let (topic, holder) = self.holder(own, life_ms);
        Ok(Some(Need {
            queue: queue.clone(),
            topic: topic.to_owned(),
            holder,
            first,
            end,
            promised,
            retained,
            backlog,
            unexpired,
            scattered,
            islands: runs_between(index, number, &limits, |_| true)?,
        }))
    }
}

impl Need {
    /// Returns the messages from an offset on, without islands.
    pub(super) fn from(&self, offset: u64) -> Range<u64> {
        offset.max(self.first)..self.end
    }
}

/// Returns the needs of all topics.
pub(super) fn survey(expiry: &Expiry, timers: &Upcoming) -> Result<Vec<Need>, StoreError> {
    let node = &*expiry.node;
    let cursors = GroupCursors::of_topics(node, |_| true).with_passed(node);
    let mut all = Vec::new();
    for topic_queues in TopicQueues::all(&node.machine, |_| true) {
        if waiting::TOPICS.contains(&topic_queues.topic.as_str()) {
            for queue in &topic_queues.queues {
                all.push(waiting::need(node, timers, queue)?);
            }
        } else {
            all.extend(topic_queues.needs(expiry, &cursors)?);
        }
    }
    Ok(all)
}
