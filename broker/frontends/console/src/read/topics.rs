//! Topics and their queues.

use std::{
    collections::{BTreeMap, BTreeSet},
    iter::from_fn,
};

use raftmq_remoting::{
    body::{PERM_READ, PERM_WRITE, TopicConfig},
    name,
};

use super::{Found, has_text, page_of, shows_topic};
use crate::access::{Access, Settings};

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

/// Returns one page of the names of a kind that contain `text`, and how many of each kind match. `elsewhere` are the
/// topics of the other broker names.
pub(crate) fn list(
    access: &Access,
    elsewhere: BTreeSet<String>,
    (kind, text): (Kind, &str),
    page: usize,
) -> (Found<String>, [usize; 4]) {
    let (settings, text) = (access.settings(), text.trim().to_ascii_lowercase());
    let (mut counts, mut matching, mut all) = ([0; 4], Vec::new(), elsewhere);
    all.extend(names(access).filter(|name| has_text(name, &text)));
    for name in all
        .into_iter()
        .filter(|name| has_text(name, &text) && shows_topic(access, name))
    {
        let of = Kind::of(&name, &settings);
        counts[of as usize] += 1;
        if of == kind {
            matching.push(name);
        }
    }
    (page_of(matching, page), counts)
}

/// Returns the names of all topics, sorted. Locks the state only for a batch at a time: there may
/// be a hundred thousand.
pub(crate) fn names(access: &Access) -> impl Iterator<Item = String> {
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

/// Returns the configuration of a topic.
pub(crate) fn config(access: &Access, topic: &str) -> Option<TopicConfig> {
    let state = access.machine().state();
    state.topic(topic).map(|topic| topic.config.clone())
}

/// Returns the exposed queues of a topic by queue id, with their numbers in the consume queue.
pub(crate) fn numbers(access: &Access, topic: &str) -> BTreeMap<u32, u32> {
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
