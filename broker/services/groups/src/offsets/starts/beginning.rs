//! The record that a consumer group has begun a topic after its oldest message, and the rules for rewinding that group.
//!
//! The records are in the key-value table. A key is the consumer group and the topic. A value is a time and the marks.
//! Spaces separate all of these. Times are ms since 1970.

use std::{collections::BTreeMap, fmt};

use raftmq_state::{Command, State};

use super::plan::SLACK_MS;

const NAMESPACE: &str = "begun-at-end";
/// Leaves most of the table to others. The oldest record makes room.
const RECORDS_MAX: usize = 4_096;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Beginning {
    /// The consumer group has skipped only messages that were stored before this time.
    pub time_ms: u64,
    marks: Vec<Mark>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Mark {
    /// This broker name had no start of the consumer group at that time. Stored as the name.
    Answered(String),
    /// The time is that of a start. Stored as `*moved`.
    AtStart,
    /// The offsets were cloned from this consumer group, whose starts count in place of its own. Stored as `*clone:GROUP`.
    CloneOf(String),
    /// Somebody has set the offset in the queue with this id. Stored as `*reset:ID`.
    Reset(u32),
}

impl Mark {
    fn parse(word: &str) -> Self {
        if word == "*moved" {
            Self::AtStart
        } else if let Some(group) = word.strip_prefix("*clone:") {
            Self::CloneOf(group.to_owned())
        } else if let Some(Ok(queue_id)) = word.strip_prefix("*reset:").map(str::parse) {
            Self::Reset(queue_id)
        } else {
            Self::Answered(word.to_owned())
        }
    }
}

impl fmt::Display for Beginning {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}", self.time_ms)?;
        self.marks.iter().try_for_each(|mark| match mark {
            Mark::Answered(name) => write!(out, " {name}"),
            Mark::AtStart => write!(out, " *moved"),
            Mark::CloneOf(group) => write!(out, " *clone:{group}"),
            Mark::Reset(queue_id) => write!(out, " *reset:{queue_id}"),
        })
    }
}

/// What decides whether a consumer group is rewound in one queue. All are queue offsets.
#[derive(Clone, Copy, Debug)]
pub(super) struct QueueOffsets {
    /// Of the first message since the start that was reported.
    pub(crate) at_start: u64,
    /// Of the first message since [`Beginning::skipped_until_ms`].
    pub(crate) after_skipped: u64,
    pub committed: Option<u64>,
}

impl Beginning {
    /// The consumer group begins at a start that is known.
    pub(super) fn at_start(start_ms: u64) -> Self {
        Self {
            time_ms: start_ms,
            marks: vec![Mark::AtStart],
        }
    }

    /// The consumer group is new, as far as these broker names know.
    pub(super) fn of_new_group(now_ms: u64, answered: Vec<String>) -> Self {
        Self {
            time_ms: now_ms,
            marks: answered.into_iter().map(Mark::Answered).collect(),
        }
    }

    pub(super) fn parse(value: &str) -> Self {
        let mut words = value.split(' ');
        Self {
            time_ms: words.next().and_then(|time| time.parse().ok()).unwrap_or(0),
            marks: words.map(Mark::parse).collect(),
        }
    }

    pub(super) fn find(state: &State, group: &str, topic: &str) -> Option<Self> {
        let value = state.key_values.get(NAMESPACE, &key_of(group, topic));
        value.map(Self::parse)
    }

    /// Returns the consumer group from which this one was cloned.
    pub(super) fn original(&self) -> Option<&str> {
        self.marks.iter().find_map(|mark| match mark {
            Mark::CloneOf(group) => Some(group.as_str()),
            _ => None,
        })
    }

    /// Returns the record for a clone of `group`, which has this one. A clone of a clone follows the first original.
    pub(super) fn cloned_from(mut self, group: &str) -> Self {
        if self.original().is_none() {
            self.marks.push(Mark::CloneOf(group.to_owned()));
        }
        self
    }

    /// Returns the record after a reset in one queue; `None` if it does not change.
    pub(super) fn after_reset(mut self, queue_id: u32) -> Option<Self> {
        let mark = Mark::Reset(queue_id);
        (!self.marks.contains(&mark)).then(|| {
            self.marks.push(mark);
            self
        })
    }

    /// Returns the record after a rewind to a start. Another broker name may report a still earlier one.
    pub(super) fn after_rewind(self, start_ms: u64) -> Self {
        let mut rewound = Self::at_start(start_ms);
        let stays = |mark: &Mark| matches!(mark, Mark::CloneOf(_) | Mark::Reset(_));
        rewound.marks.extend(self.marks.into_iter().filter(stays));
        rewound
    }

    /// Whether the consumer group may have skipped messages since a start that a broker name reports.
    pub(super) fn is_after(&self, name: &str, start_ms: u64) -> bool {
        // The group may have started there just after that name's answer, or this is the start at which it began. Then a
        // small difference comes from the network, and is no reason for duplicates.
        let is_known = self.marks.iter().any(|mark| match mark {
            Mark::Answered(answered) => answered == name,
            other => *other == Mark::AtStart,
        });
        start_ms + if is_known { SLACK_MS } else { 0 } < self.time_ms
    }

    /// The consumer may have chosen its offset a little after the time of the record.
    pub(super) fn skipped_until_ms(&self) -> u64 {
        self.time_ms + SLACK_MS
    }

    /// Returns the offset to which the consumer group goes back in a queue; `None` if it has skipped nothing there, is
    /// before that offset already, or was reset there.
    pub(super) fn rewind(&self, queue_id: u32, offsets: QueueOffsets) -> Option<u64> {
        let target = offsets.at_start;
        let has_skipped = target < offsets.after_skipped;
        let is_before = offsets.committed.is_some_and(|offset| offset < target);
        (has_skipped && !is_before && !self.marks.contains(&Mark::Reset(queue_id)))
            .then_some(target)
    }

    /// Returns the commands that store this record.
    pub(super) fn put(&self, state: &State, group: &str, topic: &str) -> Vec<Command> {
        let (table, key) = (&state.key_values, key_of(group, topic));
        let is_full = table.count(NAMESPACE) >= RECORDS_MAX && table.get(NAMESPACE, &key).is_none();
        let oldest = all(state)
            .take_while(|_| is_full)
            .min_by_key(|(.., record)| record.time_ms);
        let put = Command::PutKv {
            namespace: NAMESPACE.to_owned(),
            key,
            value: self.to_string(),
        };
        let room = oldest.map(|(group, topic, _)| forget_beginning(group, topic));
        room.into_iter().chain([put]).collect()
    }
}

fn key_of(group: &str, topic: &str) -> String {
    format!("{group} {topic}")
}

fn all(state: &State) -> impl Iterator<Item = (&str, &str, Beginning)> {
    state.key_values.iter(NAMESPACE).filter_map(|(key, value)| {
        let (group, topic) = key.split_once(' ')?;
        Some((group, topic, Beginning::parse(value)))
    })
}

/// Returns the command after which no start that is reported late rewinds a consumer group in a topic.
pub fn forget_beginning(group: &str, topic: &str) -> Command {
    Command::DeleteKv {
        namespace: NAMESPACE.to_owned(),
        key: key_of(group, topic),
    }
}

/// Returns the commands that delete the records whose consumer group, topic or skipped messages are gone. The log keeps
/// no message from before `expired_ms`.
pub(super) fn forget_obsolete(state: &State, expired_ms: u64) -> Vec<Command> {
    let obsolete = all(state).filter(|(group, topic, record)| {
        let is_deleted = state.group(group).is_none() || state.topic(topic).is_none();
        is_deleted || (record.time_ms < expired_ms && !state.may_outlive_log(topic, None))
    });
    obsolete
        .map(|(group, topic, _)| forget_beginning(group, topic))
        .collect()
}

/// Returns, by consumer group and topic, the consumer groups that a start of that one may rewind: itself, and its clones.
/// Somebody has set the offsets of a clone, so its own starts do not count.
pub(super) fn by_source(state: &State) -> BTreeMap<(String, String), Vec<String>> {
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for (group, topic, record) in all(state) {
        let source = record.original().unwrap_or(group);
        let key = (source.to_owned(), topic.to_owned());
        groups.entry(key).or_default().push(group.to_owned());
    }
    groups
}
