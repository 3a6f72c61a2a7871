//! How far a consumer group is behind. Requests, metrics, the console and drains all count the queues listed here.
//!
//! Each function locks the state for one topic at most.

pub mod lanes;
mod unread_lite;

use std::sync::Arc;

use raftmq_remoting::name;
use raftmq_state::{
    State,
    lite::{self, GroupSettings},
};

use raftmq_store::StoreError;

pub use self::unread_lite::{unbegun_lite_topics, unread_lite_topics};
use crate::machine::Machine;

/// Lite topics examined under one lock of the state.
const LITE_TOPICS_AT_A_TIME: usize = 512;

/// A group's position in one queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QueueLag {
    /// The queue's number in the consume queue.
    pub number: u32,
    /// The group's offset, less the messages before it that are popped and not acknowledged, or skipped and still owed;
    /// `None` if it has not consumed from this queue.
    pub committed: Option<u64>,
    /// The offset of the oldest message that is skipped and still owed.
    pub first_skipped: Option<u64>,
    /// Offset of the next message to be stored. For a closed lane with a backlog, that of the first one after its closing.
    pub end: u64,
    /// Whether consumers are told of the queue. A topic that has shrunk has others too.
    pub is_readable: bool,
}

impl QueueLag {
    /// Returns the number of messages that wait for the group. Purged ones do not. May read the disk.
    #[must_use]
    pub fn messages(&self, machine: &Machine) -> u64 {
        match self.committed.unwrap_or(0) < self.end {
            true => waiting(
                self.committed,
                machine.index().bounds(self.number).0,
                self.end,
            ),
            false => 0,
        }
    }

    /// Returns the offset of the oldest message that waits for the group, or of one near it. May read the disk.
    #[must_use]
    pub fn oldest(&self, machine: &Machine) -> Option<u64> {
        let messages = Some(self.messages(machine)).filter(|count| *count > 0)?;
        let skipped =
            (self.first_skipped).map(|first| first.max(machine.index().bounds(self.number).0));
        Some((self.end - messages).min(skipped.unwrap_or(u64::MAX)))
    }
}

/// Counts the messages before a group's offset in a queue that it has not finished.
fn unfinished(state: &State, queue: (&str, &str, u32), offset: u64) -> u64 {
    state.pops.count_in(queue.0, queue.1, queue.2) + state.skipped.owed_before(queue, offset)
}

/// Returns how many of the messages from `min` to `end` wait for a group with this offset.
#[must_use]
pub fn waiting(committed: Option<u64>, min: u64, end: u64) -> u64 {
    end.saturating_sub(committed.unwrap_or(0).max(min))
}

/// Returns the groups of clients that may be owed messages, sorted. Some may exist only under other broker names.
#[must_use]
pub fn groups(state: &State) -> Vec<String> {
    let own = state.groups.iter().map(|group| group.group_name.as_str());
    let is_owed = |group: &&str| adopted_topics(state, group).next().is_some();
    let all = own
        .chain(state.claims.adopted_groups().filter(is_owed))
        .chain(state.lanes.iter().map(|lane| lane.group.as_str()));
    sorted(all.filter(|group| !name::is_system_group(group) && !state.lanes.is_void(group)))
}

/// Returns the topics of this broker name that a group has consumed under another.
fn adopted_topics<'a>(state: &'a State, group: &str) -> impl Iterator<Item = &'a str> {
    let topics = state.claims.adopted_topics(group);
    topics.filter(|topic| state.topic(topic).is_some())
}

fn sorted<'a>(names: impl Iterator<Item = &'a str>) -> Vec<String> {
    let mut names: Vec<String> = names.map(str::to_owned).collect();
    names.sort_unstable();
    names.dedup();
    names
}

/// Returns the topics that a group has consumed, here or under another broker name, sorted. Its retry topics are among
/// them, and so is the parent of its lite topics. A group that broadcasts has none: its members keep the offsets.
/// A lane also has those of its base, and none once it has ended.
#[must_use]
pub fn topics_of(machine: &Machine, group: &str) -> Vec<String> {
    let (state, retry) = (machine.state(), name::retry_topic(group));
    let of_base = match state.lanes.get(group) {
        Some(lane) => state.topics_of_base(&lane.base),
        None if state.claims.is_broadcasting(group) || state.lanes.is_void(group) => {
            return Vec::new();
        }
        None => Vec::new(),
    };
    let mut retries = state
        .topic(&retry)
        .into_iter()
        .flat_map(|topic| &topic.queues);
    let has_retries =
        retries.any(|queue| queue.next_offset > 0) || state.schedule.waiting_retries(group) > 0;
    let topics = (state.offsets.topics_of_group(group))
        .chain(adopted_topics(&state, group))
        .chain(state.skipped.topics_of_group(group))
        .chain(of_base.iter().map(String::as_str))
        .chain(has_retries.then_some(retry.as_str()))
        .chain(parent_of(&state, group));
    sorted(topics)
}

/// Returns how many messages wait for their delay before they are stored in `topic` for the group to retry.
#[must_use]
pub fn delayed_in(machine: &Machine, group: &str, topic: &str) -> u64 {
    match name::group_of_retry_topic(topic) == Some(group) {
        true => machine.state().schedule.waiting_retries(group),
        false => 0,
    }
}

/// Returns the readable queues of a topic in order, and after them the hidden ones up to the last in which the group
/// is owed something. For the parent of a group's lite topics, returns [`lite_queues_of`] instead. May read the disk.
#[must_use]
pub fn queues_of(machine: &Machine, group: &str, topic: &str) -> Vec<QueueLag> {
    if parent_of(&machine.state(), group) == Some(topic) {
        return lite_queues_of(machine, group)
            .into_iter()
            .map(|(_, queue)| queue)
            .collect();
    }
    let state = machine.state();
    let Some(found) = state.topic(topic) else {
        return Vec::new();
    };
    let committed = |queue_id| {
        let offset = state.consumer_offset(group, topic, queue_id)?;
        Some(offset.saturating_sub(unfinished(&state, (group, topic, queue_id), offset)))
    };
    let queues = (0..).zip(&found.queues).map(|(queue_id, queue)| QueueLag {
        number: queue.number,
        committed: committed(queue_id),
        first_skipped: (state.skipped.owed((group, topic, queue_id)))
            .filter_map(|offsets| Some(offsets.bounds()?.0))
            .min(),
        end: queue.next_offset,
        is_readable: queue_id < found.config.read_queue_nums,
    });
    let mut queues: Vec<QueueLag> = queues.collect();
    let start = state.start_of(group, topic);
    let adopted_ms = state.claims.adopted(group, topic).map(|one| one.time_ms);
    let span = state.lanes.span(group, topic);
    drop(state);
    for (queue_id, queue) in (0..).zip(&mut queues) {
        if let Some(span) = &span {
            lanes::narrow(machine, (group, topic, queue_id), span, queue);
        }
        if !queue.is_readable && queue.committed.is_none() {
            let by_place =
                start.map(|start| first_from(machine, queue.number, start.physical_offset));
            let by_time = adopted_ms.map(|ms| machine.index().offset_by_time(queue.number, ms));
            // What cannot be read counts as owed.
            let first = by_place
                .into_iter()
                .chain(by_time)
                .map(Result::unwrap_or_default);
            queue.committed = Some(first.min().unwrap_or(queue.end));
        }
    }
    while queues
        .pop_if(|last| !last.is_readable && last.messages(machine) == 0)
        .is_some()
    {}
    queues
}

/// Returns the first offset of a queue whose message lies at or after `physical_offset`. May read the disk.
pub fn first_from(machine: &Machine, queue: u32, physical_offset: u64) -> Result<u64, StoreError> {
    let index = machine.index();
    let (mut low, mut high) = index.bounds(queue);
    while low < high {
        let middle = low + (high - low) / 2;
        // A missing unit was purged meanwhile.
        let unit = index.read(queue, middle, 1)?.first().copied();
        match unit.is_none_or(|unit| unit.physical_offset < physical_offset) {
            true => low = middle + 1,
            false => high = middle,
        }
    }
    Ok(low)
}

/// Returns the topic whose lite topics a group consumes, if it exists.
#[must_use]
pub fn parent_of<'a>(state: &'a State, group: &str) -> Option<&'a str> {
    let parent = GroupSettings(state.group(group)?).parent()?;
    lite::is_parent(&state.topic(parent)?.config).then_some(parent)
}

/// Returns a group's position in the lite topic with this queue name.
#[must_use]
pub fn lite_queue(state: &State, group: &str, name: &str) -> Option<QueueLag> {
    let queue = state.topics.lite.get(name)?.queue;
    Some(QueueLag {
        number: queue.number,
        committed: state.consumer_offset(group, name, 0),
        first_skipped: None,
        end: queue.next_offset,
        is_readable: false,
    })
}

/// Returns the unfinished lite topics that a group subscribes to or has begun, with their queue names.
#[must_use]
pub fn lite_queues_of(machine: &Machine, group: &str) -> Vec<(Arc<str>, QueueLag)> {
    let mut queues = Vec::new();
    let Some(config) = machine.state().group(group).cloned() else {
        return queues;
    };
    let settings = GroupSettings(&config);
    let prefix = lite::queue_name(settings.parent().unwrap_or_default(), lite::WILDCARD);
    let mut next = Some(Arc::<str>::from(prefix.as_str()));
    while let Some(after) = next.take() {
        let state = machine.state();
        let some = state.topics.lite.after(&after).take(LITE_TOPICS_AT_A_TIME);
        for (name, _) in some.take_while(|(name, _)| name.starts_with(&prefix)) {
            let is_wanted = || {
                settings.is_wildcard()
                    || state
                        .lite_subscriptions
                        .to(name)
                        .any(|id| id.group == group)
            };
            let queue = lite_queue(&state, group, name);
            let queue = queue.filter(|queue| {
                queue
                    .committed
                    .map_or_else(is_wanted, |offset| offset < queue.end)
            });
            queues.extend(queue.map(|queue| (Arc::clone(name), queue)));
            next = Some(Arc::clone(name));
        }
    }
    queues
}
