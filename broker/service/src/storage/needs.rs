//! Works out which messages of each queue are still needed, and how badly. All of it may wait for the disk.

use std::{collections::BTreeMap, ops::Range, sync::Arc};

use raftmq_remoting::name::{SCHEDULE_TOPIC, TIMER_TOPIC, TRANSACTION_HALF_TOPIC};
use raftmq_replica::{lag, machine::Machine};
use raftmq_state::{
    State,
    kept::QueueName,
    lite,
    retention::{Retention, unread_ms},
};
use raftmq_store::StoreError;

use super::expiry::Expiry;
use crate::{timers::Upcoming, unread_lite::unread_lite_topics};

/// Topics examined under one lock of the state.
const TOPICS_AT_A_TIME: usize = 256;

/// The needed messages of a queue. Each offset is the first of its kind, and none is lower than the next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Need {
    pub(super) queue: QueueName,
    pub(super) end: u64,
    /// These are never deleted: `retention.time` promises them.
    pub(super) promised: u64,
    /// These outlive the expiry of their segments.
    pub(super) kept: u64,
    /// These are the last to be deleted when the disk is full.
    pub(super) owed: u64,
    /// The oldest message that has not expired.
    pub(super) unexpired: u64,
}

/// Where a consumer group continues in a queue.
#[derive(Clone, Debug)]
pub(super) struct Reader {
    pub(super) group: Arc<str>,
    pub(super) next: u64,
    /// Its `retention.unread`. Unit: ms.
    unread_ms: Option<u64>,
}

/// The readers of each queue, by its number.
#[derive(Debug, Default)]
pub(super) struct Readers(BTreeMap<u32, Vec<Reader>>);

impl Readers {
    pub(super) fn of_topics(machine: &Machine, is_wanted: impl Fn(&str) -> bool) -> Self {
        Self::find(machine, false, is_wanted)
    }

    /// Only those that keep their unread messages. For the needs but [`Need::owed`].
    pub(super) fn that_keep(machine: &Machine) -> Self {
        Self::find(machine, true, |_| true)
    }

    fn find(machine: &Machine, must_keep: bool, is_wanted: impl Fn(&str) -> bool) -> Self {
        let (mut readers, groups) = (Self::default(), lag::groups(&machine.state()));
        for group in groups.into_iter().map(Arc::<str>::from) {
            let unread_ms = machine
                .state()
                .group(&group)
                .and_then(|config| unread_ms(config));
            if must_keep && unread_ms.is_none() {
                continue;
            }
            for topic in lag::topics_of(machine, &group)
                .iter()
                .filter(|topic| is_wanted(topic))
            {
                for (queue, next) in places(machine, &group, topic) {
                    let group = Arc::clone(&group);
                    readers.0.entry(queue).or_default().push(Reader {
                        group,
                        next,
                        unread_ms,
                    });
                }
            }
        }
        readers
    }

    pub(super) fn of(&self, queue: u32) -> &[Reader] {
        self.0.get(&queue).map_or(&[], Vec::as_slice)
    }
}

/// Returns the queues in which a group is owed a topic, each with the first message that it has not finished.
fn places(machine: &Machine, group: &str, topic: &str) -> Vec<(u32, u64)> {
    let (queues, unread) = (
        lag::queues_of(machine, group, topic),
        unread_lite_topics(machine, group, topic),
    );
    let state = machine.state();
    let begun = (0..).zip(queues).map(|(queue_id, queue)| {
        let popped = state.pops.first_in(group, topic, queue_id);
        (
            queue.number,
            queue.committed.unwrap_or(0).min(popped.unwrap_or(u64::MAX)),
        )
    });
    begun.chain(unread).collect()
}

/// A topic with its retention and its queues. Those of its lite topics come last.
#[derive(Clone, Debug)]
pub(super) struct Subject {
    pub(super) topic: String,
    pub(super) retention: Retention,
    pub(super) queues: Vec<QueueName>,
}

impl Subject {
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

    /// Returns the topics whose retention is wanted.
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

    /// The queues that have each of its messages once.
    pub(super) fn own_queues(&self) -> impl Iterator<Item = &QueueName> {
        self.queues
            .iter()
            .take_while(|queue| queue.topic == self.topic)
    }

    /// Whether no group commits offsets in a queue. Broadcasts and some frameworks commit none, so everything is owed then.
    pub(super) fn is_untracked(&self, state: &State, readers: &Readers, queue: &QueueName) -> bool {
        match lite::split(&queue.topic) {
            // Finished lite topics have offsets, but no readers.
            Some(_) => state.offsets.groups_of_topic(&queue.topic).next().is_none(),
            None => self
                .own_queues()
                .all(|queue| readers.of(queue.number).is_empty()),
        }
    }

    /// Returns the needs of the queues that have messages.
    pub(super) fn needs(
        &self,
        expiry: &Expiry,
        readers: &Readers,
    ) -> Result<Vec<Need>, StoreError> {
        let (machine, mut needs) = (&expiry.node.machine, Vec::new());
        let Retention {
            time_ms,
            at_least_ms,
            ..
        } = self.retention;
        let life_ms = time_ms.unwrap_or(expiry.node.config().retention.reserved_ms());
        let mut is_untracked = None;
        for queue in &self.queues {
            let (first, end) = machine.index().bounds(queue.number);
            if first >= end {
                continue;
            }
            let younger = |age_ms| {
                expiry
                    .first_younger(queue.number, age_ms)
                    .map(|offset| offset.min(end))
            };
            let unexpired = younger(life_ms)?;
            let promised = time_ms.map_or(end, |_| unexpired);
            let mut kept = promised.min(at_least_ms.map_or(Ok(end), younger)?);
            let mut unread = end;
            for reader in readers.of(queue.number) {
                unread = unread.min(reader.next);
                if let Some(age_ms) = reader.unread_ms.filter(|_| reader.next < kept) {
                    kept = kept.min(reader.next.max(younger(age_ms)?));
                }
            }
            if is_untracked.is_none() || queue.topic != self.topic {
                is_untracked = Some(self.is_untracked(&machine.state(), readers, queue));
            }
            let owed = if is_untracked == Some(true) {
                unexpired
            } else {
                unread.max(unexpired)
            };
            let (queue, owed, unexpired) = (queue.clone(), owed.min(kept), unexpired.min(kept));
            needs.push(Need {
                queue,
                end,
                promised,
                kept,
                owed,
                unexpired,
            });
        }
        Ok(needs)
    }

    /// The same for a topic in which messages wait for their time or for their producer; `None` for all others.
    fn waiting(
        &self,
        machine: &Machine,
        timers: &Upcoming,
    ) -> Option<Result<Vec<Need>, StoreError>> {
        let first_waiting = |queue: &QueueName| match self.topic.as_str() {
            SCHEDULE_TOPIC => Ok(machine.state().schedule.get(queue.queue_id + 1)),
            TIMER_TOPIC => match timers.oldest(queue.number) {
                (Some(address), next) => {
                    Ok(lag::first_from(machine, queue.number, address)?.min(next))
                }
                (None, next) => Ok(next),
            },
            _ => Ok(machine
                .state()
                .half_messages
                .iter_from(0)
                .next()
                .map_or(u64::MAX, |(offset, _)| offset)),
        };
        let need = |queue: &QueueName| {
            let (first, end) = machine.index().bounds(queue.number);
            let owed = first_waiting(queue).map(|offset: u64| offset.clamp(first, end))?;
            Ok(Need {
                queue: queue.clone(),
                end,
                promised: end,
                kept: end,
                owed,
                unexpired: owed,
            })
        };
        let is_for_waiting =
            [SCHEDULE_TOPIC, TIMER_TOPIC, TRANSACTION_HALF_TOPIC].contains(&self.topic.as_str());
        is_for_waiting.then(|| {
            self.queues
                .iter()
                .map(need)
                .collect::<Result<_, StoreError>>()
        })
    }
}

impl Need {
    pub(super) fn from(&self, first: u64) -> Range<u64> {
        first..self.end
    }
}

/// Returns the needs of all topics, by their names. [`Need::owed`] is right only if `with_owed`.
pub(super) fn survey(
    expiry: &Expiry,
    timers: &Upcoming,
    with_owed: bool,
) -> Result<BTreeMap<String, Vec<Need>>, StoreError> {
    let machine = &expiry.node.machine;
    let readers = match with_owed {
        true => Readers::of_topics(machine, |_| true),
        false => Readers::that_keep(machine),
    };
    let mut all = BTreeMap::new();
    for subject in Subject::all(machine, |_| true) {
        let is_read = || {
            subject
                .queues
                .iter()
                .any(|queue| !readers.of(queue.number).is_empty())
        };
        if with_owed || subject.retention != Retention::default() || is_read() {
            let needs = subject
                .waiting(machine, timers)
                .unwrap_or_else(|| subject.needs(expiry, &readers))?;
            all.insert(subject.topic, needs);
        }
    }
    Ok(all)
}
