//! What broker names tell each other about the groups that have consumed their topics.

use raftmq_remoting::name;
use serde::{Deserialize, Serialize};

use crate::access::{Action, Operation, Permission};

/// Another broker name's question which groups have consumed which topics here.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ListStarts {
    /// Asks for this group and topic alone.
    pub only: Option<(String, String)>,
    /// Asks for those that are sorted after this group and topic.
    pub after: (String, String),
    /// Asks for none if the table has this version.
    pub known: Option<String>,
    /// The broker name that asks, and whether it is drained.
    pub from: Option<(String, bool)>,
    /// Whether the name that asks refuses sends for a drain.
    pub is_closed: bool,
}

impl ListStarts {
    /// Whether it asks for the beginning of the whole table, which a RocketMQ broker's consumer offsets can stand in for.
    pub fn is_for_all(&self) -> bool {
        self.only.is_none() && self.after.0.is_empty()
    }
}

impl Operation for ListStarts {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        [Permission::cluster(Action::List)]
    }
}

/// The answer to [`ListStarts`].
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct StartList {
    /// `None` if the broker does not know the question.
    pub version: Option<String>,
    /// Group, topic, and how long ago it began, if that is known. Unit: ms.
    pub starts: Vec<(String, String, Option<u64>)>,
    pub has_more: bool,
    /// Whether the leader says that the one topic that was asked for exists, and the group has not consumed it.
    pub is_refuted: bool,
    /// Whether the name is drained, so that nobody need miss it.
    pub is_retiring: bool,
    /// Whether it refuses sends for a drain.
    pub is_closed: bool,
    /// A digest of its users, if they count there.
    pub users: Option<u32>,
}

impl StartList {
    /// Creates the answer of a broker that can only tell which groups have offsets in which topics.
    pub fn without_ages(pairs: impl Iterator<Item = (String, String)>) -> Self {
        let pairs = pairs.filter(|(group, topic)| has_shared_start(group, topic));
        Self {
            starts: pairs.map(|(group, topic)| (group, topic, None)).collect(),
            ..Self::default()
        }
    }
}

/// Why a broker name has not reported its starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Untold {
    Silent,
    Refused,
}

/// Whether broker names report the start of this consumer group in this topic to each other. Retries and dead letters stay
/// with the broker name that has made them.
pub fn has_shared_start(group: &str, topic: &str) -> bool {
    !name::is_system_group(group)
        && !name::is_retry_topic(topic)
        && !name::is_dlq_topic(topic)
        && !name::is_system_topic(topic)
}
