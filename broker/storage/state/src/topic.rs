//! Topics and their queues: configuration, queue numbers, next queue offsets. Request handlers check permissions and
//! names; this module keeps what must be equal on every replica.

use std::collections::BTreeMap;
use std::ops::Bound;

use raftmq_remoting::body::TopicConfig;

use crate::attributes::changed_attributes;
use crate::invariant::{InvariantId, Violation};
use crate::limits::{
    NAME_BYTES_MAX, QUEUE_OFFSET_MAX, QUEUES_MAX, QUEUES_PER_TOPIC_MAX, TOPICS_MAX,
};
use crate::lite::{self, LiteTopics};
use crate::output::{Output, Reject};

/// One queue of a topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QueueState {
    /// Identifies the queue in the files of the consume queue: short, and never reused (invariant Q3).
    pub number: u32,
    /// Queue offset of the next message, which is also the number of messages so far.
    pub next_offset: u64,
}

#[derive(Debug, Clone, PartialEq)]
pub struct Topic {
    /// The most recent configuration.
    pub config: TopicConfig,
    /// Queues by queue_id. Never shrinks: when the configuration has fewer queues, the others stay hidden with their
    /// messages until it has more again (invariant Q2).
    pub queues: Vec<QueueState>,
}

impl Topic {
    /// The queue with this id, even if it is hidden.
    pub fn queue(&self, queue_id: u32) -> Option<&QueueState> {
        self.queues.get(queue_id as usize)
    }
}

/// Version of the topic table or the group table, as registered with the name servers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DataVersion {
    /// Number of changes so far.
    pub counter: u64,
    /// Store time of the last change. Unit: ms since 1970; 0 before the first.
    pub timestamp_ms: u64,
    /// RocketMQ's controller epoch: 0, as in DLedger mode, which has no controller.
    pub state_version: u64,
}

impl DataVersion {
    pub(crate) fn advance(&mut self, now_ms: u64) {
        self.counter += 1;
        self.timestamp_ms = now_ms;
    }
}

/// All topics.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct TopicTable {
    pub(crate) topics: BTreeMap<String, Topic>,
    pub(crate) version: DataVersion,
    /// Number for the next new queue.
    pub(crate) next_queue_number: u32,
    queue_count: usize,
    /// The lite topics, which are not listed with the others and do not change the version.
    pub lite: LiteTopics,
}

impl TopicTable {
    /// Creates the table from a checkpoint. The caller checks the invariants.
    pub(crate) fn restored(
        topics: BTreeMap<String, Topic>,
        version: DataVersion,
        next_queue_number: u32,
    ) -> Self {
        let queue_count = topics.values().map(|topic| topic.queues.len()).sum();
        let mut lite = LiteTopics::default();
        for topic in topics.values() {
            lite.configure(&topic.config);
        }
        Self {
            topics,
            version,
            next_queue_number,
            queue_count,
            lite,
        }
    }

    /// The topic with this name.
    pub fn get(&self, topic: &str) -> Option<&Topic> {
        self.topics.get(topic)
    }

    /// All topics, sorted by name. The configuration contains the name.
    pub fn iter(&self) -> impl Iterator<Item = &Topic> {
        self.topics.values()
    }

    /// Topics after this name, sorted by name. The empty name comes before all of them.
    pub fn after(&self, topic: &str) -> impl Iterator<Item = &Topic> {
        let behind = (Bound::Excluded(topic), Bound::Unbounded);
        let topics = self.topics.range::<str, _>(behind);
        topics.map(|(_, topic)| topic)
    }

    /// Version of the table.
    pub fn version(&self) -> DataVersion {
        self.version
    }

    /// Returns the queue for a delayed, timer or half message that was meant for queue `queue_id`. If the topic has
    /// fewer readable queues by now, that is another one, because consumers cannot read the hidden ones.
    pub fn queue_for(&self, topic: &str, queue_id: u32) -> u32 {
        let shown = self.get(topic).map(|topic| topic.config.read_queue_nums);
        let shown = shown.filter(|shown| (1..=queue_id).contains(shown));
        shown.map_or(queue_id, |shown| queue_id % shown)
    }

    /// Whether a `ChangeTopic` with this configuration would change nothing.
    pub fn is_unchanged_by(&self, change: &TopicConfig) -> bool {
        let Some(present) = self.get(&change.topic_name) else {
            return false;
        };
        let mut config = change.clone();
        let changes = std::mem::take(&mut config.attributes);
        let attributes = changed_attributes(Some(&present.config.attributes), changes);
        attributes.is_ok_and(|attributes| {
            config.attributes = attributes;
            present.config == config
        })
    }

    /// Finds the queue for a record. The most frequent lookup of the broker.
    #[inline]
    pub(crate) fn queue_mut(
        &mut self,
        topic: &str,
        queue_id: u32,
    ) -> Result<&mut QueueState, Reject> {
        let topic = self.topics.get_mut(topic).ok_or(Reject::TopicNotExist)?;
        topic
            .queues
            .get_mut(queue_id as usize)
            .ok_or(Reject::QueueIdOutOfRange)
    }

    pub(crate) fn queue(&self, topic: &str, queue_id: u32) -> Result<&QueueState, Reject> {
        let topic = self.topics.get(topic).ok_or(Reject::TopicNotExist)?;
        topic.queue(queue_id).ok_or(Reject::QueueIdOutOfRange)
    }

    /// A queue of a topic, or a lite topic by its queue name.
    pub fn queue_or_lite(&self, topic: &str, queue_id: u32) -> Option<&QueueState> {
        let lite = || {
            self.lite
                .get(topic)
                .filter(|_| queue_id == 0)
                .map(|lite| &lite.queue)
        };
        self.queue(topic, queue_id).ok().or_else(lite)
    }

    /// Number of queues of a topic, the hidden ones included; 0 if it does not exist.
    pub(crate) fn queue_count_of(&self, topic: &str) -> u32 {
        // Fits: there are at most `QUEUES_PER_TOPIC_MAX`.
        self.get(topic).map_or(0, |topic| topic.queues.len() as u32)
    }

    pub(crate) fn has_queue(&self, topic: &str, queue_id: u32) -> bool {
        self.queue(topic, queue_id).is_ok()
    }

    /// Queue offset of the next message of a queue; 0 if the queue does not exist.
    pub(crate) fn end_of(&self, topic: &str, queue_id: u32) -> u64 {
        let queue = self.queue_or_lite(topic, queue_id);
        queue.map_or(0, |queue| queue.next_offset)
    }

    /// Creates or reconfigures a topic.
    pub(crate) fn put(
        &mut self,
        config: TopicConfig,
        only_if_absent: bool,
        now_ms: u64,
        out: &mut Output,
    ) -> Result<(), Reject> {
        if !name_is_legal(&config.topic_name) {
            return Err(Reject::InvalidCommand);
        }
        let wanted = queues_shown(&config).ok_or(Reject::InvalidCommand)?;
        let present = self.topics.get(&config.topic_name);
        if present.is_some_and(|topic| only_if_absent || topic.config == config) {
            return Ok(());
        }
        if present.is_none() && self.topics.len() >= TOPICS_MAX {
            return Err(Reject::LimitReached);
        }
        let have = present.map_or(0, |topic| topic.queues.len());
        let added = (wanted as usize).saturating_sub(have);
        self.reserve_numbers(added)?;
        let first_number = self.next_queue_number;
        let name = config.topic_name.clone();
        let topic = self.topics.entry(name.clone()).or_insert_with(|| Topic {
            config: TopicConfig::default(),
            queues: Vec::new(),
        });
        self.lite.configure(&config);
        topic.config = config;
        topic
            .queues
            .extend((first_number..).take(added).map(|number| QueueState {
                number,
                next_offset: 0,
            }));
        // `reserve_numbers` checked that both sums stay within their limits.
        self.next_queue_number += added as u32;
        self.queue_count += added;
        self.changed(name, now_ms, out);
        Ok(())
    }

    /// Like [`Self::put`], but the attributes of `config` are changes to the present ones.
    pub(crate) fn change(
        &mut self,
        mut config: TopicConfig,
        now_ms: u64,
        out: &mut Output,
    ) -> Result<(), Reject> {
        let present = self.topics.get(&config.topic_name);
        let present = present.map(|topic| &topic.config.attributes);
        config.attributes = changed_attributes(present, config.attributes)?;
        self.put(config, false, now_ms, out)
    }

    /// Removes a topic; returns whether it existed. Its queue numbers are never reused (invariant Q3).
    pub(crate) fn delete(&mut self, topic: &str, now_ms: u64, out: &mut Output) -> bool {
        let Some(removed) = self.topics.remove(topic) else {
            return false;
        };
        self.queue_count -= removed.queues.len();
        let numbers = removed.queues.iter().map(|queue| queue.number);
        out.removed_queues.extend(numbers);
        self.changed(topic.to_owned(), now_ms, out);
        true
    }

    /// Has a topic registered again, if it exists.
    pub(crate) fn announce(&mut self, topic: &str, now_ms: u64, out: &mut Output) {
        if self.topics.contains_key(topic) {
            self.changed(topic.to_owned(), now_ms, out);
        }
    }

    /// Records a change of a topic.
    fn changed(&mut self, topic: String, now_ms: u64, out: &mut Output) {
        self.version.advance(now_ms);
        out.metadata_changed = true;
        out.topics_changed.push((self.version.counter, topic));
    }

    fn reserve_numbers(&self, added: usize) -> Result<(), Reject> {
        let numbers_left = (u32::MAX - self.next_queue_number) as usize;
        if self.queue_count + added > QUEUES_MAX || added > numbers_left {
            return Err(Reject::LimitReached);
        }
        Ok(())
    }

    pub(crate) fn check(&self) -> Result<(), Violation> {
        let mut numbers = Vec::with_capacity(self.queue_count);
        for (name, topic) in &self.topics {
            if *name != topic.config.topic_name {
                return Err(Violation::new(InvariantId::N1, format!("topic {name}")));
            }
            let shown = queues_shown(&topic.config);
            if shown.is_none_or(|shown| topic.queues.len() < shown as usize) {
                return Err(Violation::new(InvariantId::Q2, format!("topic {name}")));
            }
            let offsets_fit = topic
                .queues
                .iter()
                .all(|queue| queue.next_offset <= QUEUE_OFFSET_MAX);
            let count_fits = topic.queues.len() <= QUEUES_PER_TOPIC_MAX as usize;
            if !name_is_legal(name) || !offsets_fit || !count_fits {
                return Err(Violation::new(InvariantId::Q4, format!("topic {name}")));
            }
            numbers.extend(topic.queues.iter().map(|queue| queue.number));
        }
        for (name, topic) in self.lite.after("") {
            let parent = lite::split(name).and_then(|(parent, _)| self.get(parent));
            if parent.is_none() || topic.queue.next_offset > QUEUE_OFFSET_MAX {
                return Err(Violation::new(
                    InvariantId::Q4,
                    format!("lite topic {name}"),
                ));
            }
            numbers.push(topic.queue.number);
        }
        numbers.sort_unstable();
        let repeated = numbers
            .windows(2)
            .find(|pair| pair[0] == pair[1])
            .map(|pair| pair[0]);
        let ahead = numbers
            .last()
            .copied()
            .filter(|last| *last >= self.next_queue_number);
        if let Some(number) = repeated.or(ahead) {
            return Err(Violation::new(
                InvariantId::Q3,
                format!("queue number {number}"),
            ));
        }
        if self.topics.len() > TOPICS_MAX || numbers.len() > QUEUES_MAX + self.lite.count() {
            return Err(Violation::new(InvariantId::Q4, "the topic table"));
        }
        Ok(())
    }
}

/// Checks the length of a topic or group name. Request handlers check the characters.
pub(crate) fn name_is_legal(name: &str) -> bool {
    !name.is_empty() && name.len() <= NAME_BYTES_MAX
}

/// Number of queues that clients can see: the larger of the numbers for readers and writers. `None` if one is outside
/// `0..=QUEUES_PER_TOPIC_MAX`.
fn queues_shown(config: &TopicConfig) -> Option<u32> {
    let read = i64::from(config.read_queue_nums);
    let write = i64::from(config.write_queue_nums);
    if read.min(write) < 0 {
        return None;
    }
    u32::try_from(read.max(write))
        .ok()
        .filter(|shown| *shown <= QUEUES_PER_TOPIC_MAX)
}
