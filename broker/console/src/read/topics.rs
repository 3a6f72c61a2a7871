//! Topics and their queues.

use std::{collections::BTreeMap, iter::from_fn};

use raftmq_remoting::{
    body::{PERM_READ, PERM_WRITE, TopicConfig},
    name,
};
use raftmq_state::Topic;
use raftmq_store::StoreError;

use super::{Found, groups, has_text, page_of, shows_group, shows_topic};
use crate::{
    access::{Access, Settings},
    text::Time,
};

/// Topic names copied per lock of the state. Takes some tenths of a millisecond.
const NAMES_AT_A_TIME: usize = 1_000;

/// Attribute for the type of a topic's messages.
const MESSAGE_TYPE: &str = "message.type";

/// Purpose of a topic, according to its name.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Kind {
    /// Applications send to it.
    #[default]
    Normal,
    /// Retry topic of a group.
    Retry,
    /// Dead-letter topic of a group.
    Dead,
    /// Used by the broker itself.
    System,
}

impl Kind {
    /// Every kind with its name in URLs and on the page.
    pub(crate) const ALL: [(Self, &str, &str); 4] = [
        (Self::Normal, "normal", "Topics"),
        (Self::Retry, "retry", "Retry"),
        (Self::Dead, "dead", "Dead letters"),
        (Self::System, "system", "System"),
    ];

    /// Returns the kind of a topic. Topics named after the broker or its cluster are system topics.
    pub(crate) fn of(topic: &str, settings: &Settings) -> Self {
        if name::is_retry_topic(topic) {
            Self::Retry
        } else if name::is_dlq_topic(topic) {
            Self::Dead
        } else if name::is_system_topic(topic)
            || topic == settings.cluster
            || topic == settings.broker
            || topic == name::reply_topic(&settings.cluster)
        {
            Self::System
        } else {
            Self::Normal
        }
    }
}

/// A topic in the list.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct TopicRow {
    pub name: String,
    pub config: TopicConfig,
    /// Messages stored since the topic was created.
    pub stored: u64,
    /// Groups that consume it.
    pub groups: usize,
}

/// Returns the type of a topic's messages, in lower case.
pub(crate) fn message_type(config: &TopicConfig) -> String {
    let kind = config.attributes.get(MESSAGE_TYPE);
    kind.map_or_else(|| "normal".to_owned(), |kind| kind.to_ascii_lowercase())
}

/// Describes a topic's permission.
pub(crate) fn permission(perm: &i32) -> &'static str {
    match (perm & PERM_READ != 0, perm & PERM_WRITE != 0) {
        (true, true) => "read and write",
        (true, false) => "read only",
        (false, true) => "write only",
        (false, false) => "closed",
    }
}

/// Returns one page of the topics of a kind whose names contain `text`, and how many topics of each kind match.
pub(crate) fn list(
    access: &dyn Access,
    kind: Kind,
    text: &str,
    page: usize,
) -> (Found<TopicRow>, [usize; 4]) {
    let (machine, settings) = (access.machine(), access.settings());
    let text = text.trim().to_ascii_lowercase();
    let mut counts = [0; 4];
    let mut matching = Vec::new();
    for name in names(access).filter(|name| has_text(name, &text) && shows_topic(access, name)) {
        let of = Kind::of(&name, &settings);
        counts[of as usize] += 1;
        if of == kind {
            matching.push(name);
        }
    }
    let Found { rows, total, page } = page_of(matching, page);
    // A topic may have been deleted meanwhile.
    let rows = rows.iter().filter_map(|name| {
        let state = machine.state();
        Some(TopicRow {
            groups: state.offsets.groups_of_topic(name).count(),
            ..row(state.topic(name)?)
        })
    });
    let rows = rows.collect();
    (Found { rows, total, page }, counts)
}

/// Returns the names of all topics, sorted. Locks the state only for a batch at a time: there may
/// be a hundred thousand.
pub(crate) fn names(access: &dyn Access) -> impl Iterator<Item = String> {
    let mut last = String::new();
    let some = from_fn(move || {
        let names: Vec<String> = {
            let state = access.machine().state();
            let topics = state.topics.after(&last).take(NAMES_AT_A_TIME);
            topics
                .map(|topic| topic.config.topic_name.clone())
                .collect()
        };
        last.clone_from(names.last()?);
        Some(names)
    });
    some.flatten()
}

/// Returns the row of a topic without its groups, since counting them means searching all groups.
fn row(topic: &Topic) -> TopicRow {
    TopicRow {
        name: topic.config.topic_name.clone(),
        config: topic.config.clone(),
        stored: topic.queues.iter().map(|queue| queue.next_offset).sum(),
        groups: 0,
    }
}

/// Returns a topic with the lag of each of its groups that the caller may see.
pub(crate) fn find(access: &dyn Access, topic: &str) -> Option<(TopicRow, Vec<(String, u64)>)> {
    let mut row = access.machine().state().topic(topic).map(row)?;
    let mut groups = groups::names_of_topic(access, topic);
    row.groups = groups.len();
    groups.retain(|group| shows_group(access, group));
    Some((row, groups::lags(access, topic, groups)))
}

/// Returns the configuration of a topic.
pub(crate) fn config(access: &dyn Access, topic: &str) -> Option<TopicConfig> {
    let state = access.machine().state();
    state.topic(topic).map(|topic| topic.config.clone())
}

/// A queue of a topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct QueueRow {
    pub queue_id: u32,
    /// Offset of the oldest message that still exists.
    pub min: u64,
    /// Offset of the next message to be stored.
    pub end: u64,
    /// Store time of the newest message.
    pub newest: Option<Time>,
}

impl QueueRow {
    /// Returns the number of messages that still exist.
    pub(crate) fn kept(&self) -> u64 {
        self.end.saturating_sub(self.min)
    }
}

/// Returns the exposed queues of a topic. Reads the consume queue, which may be on disk.
pub(crate) fn queues(access: &dyn Access, topic: &str) -> Result<Vec<QueueRow>, StoreError> {
    let machine = access.machine();
    let numbers = numbers(access, topic);
    let row = |(queue_id, number)| {
        let (min, end) = machine.index().bounds(number);
        let newest = match end.checked_sub(1) {
            Some(last) => machine.index().read(number, last, 1)?.first().copied(),
            None => None,
        };
        Ok(QueueRow {
            queue_id,
            min,
            end,
            newest: newest.map(|unit| Time(unit.store_timestamp_ms)),
        })
    };
    numbers.into_iter().map(row).collect()
}

/// Returns the exposed queues of a topic by queue id, with their numbers in the consume queue.
pub(crate) fn numbers(access: &dyn Access, topic: &str) -> BTreeMap<u32, u32> {
    let state = access.machine().state();
    let Some(topic) = state.topic(topic) else {
        return BTreeMap::new();
    };
    let config = &topic.config;
    let shown = config.read_queue_nums.max(config.write_queue_nums) as usize;
    let shown = topic.queues.iter().take(shown).map(|queue| queue.number);
    (0..).zip(shown).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn topics_are_sorted_by_what_they_are_for() {
        let kinds = [
            ("Orders", Kind::Normal),
            ("%RETRY%billing", Kind::Retry),
            ("%DLQ%billing", Kind::Dead),
            ("SCHEDULE_TOPIC_XXXX", Kind::System),
            ("rmq_sys_wheel_timer", Kind::System),
            ("DefaultCluster_REPLY_TOPIC", Kind::System),
            ("DefaultCluster", Kind::System),
            ("broker-a", Kind::System),
            ("broker-b", Kind::Normal),
        ];
        let settings = Settings {
            cluster: "DefaultCluster".to_owned(),
            broker: "broker-a".to_owned(),
            ..Settings::default()
        };
        for (topic, kind) in kinds {
            assert_eq!(Kind::of(topic, &settings), kind, "{topic}");
        }
        for (place, (kind, _, _)) in Kind::ALL.into_iter().enumerate() {
            assert_eq!(kind as usize, place);
        }
    }
}
