//! What RaftMQ's tools learn of the filters in a consumer group, and of the messages that were skipped while those
//! differed. RocketMQ has none of this.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The answer to [`crate::RequestCode::RAFTMQ_DESCRIBE_FILTERS`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct GroupFilters {
    pub members: Vec<MemberFilters>,
    /// The topics for which members that share offsets have different filters.
    pub differing_topics: Vec<String>,
    pub skipped: Vec<SkippedMessages>,
    /// The newest filters of its remoting members, which outlast them.
    pub stored: Vec<TopicFilter>,
    /// The lanes of the group that have not ended.
    pub lanes: Vec<String>,
}

/// A connected consumer, as its own heartbeats describe it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct MemberFilters {
    pub client_id: String,
    pub address: String,
    pub message_model: String,
    pub consume_type: String,
    pub subscriptions: Vec<TopicFilter>,
}

/// A filter for a topic. Tags are in ascending order, and a long expression is cut.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct TopicFilter {
    pub topic: String,
    /// `TAG` or `SQL92`.
    pub expression_type: String,
    pub expression: String,
}

impl TopicFilter {
    #[must_use]
    pub fn new(topic: &str, expression_type: &str, expression: String) -> Self {
        Self {
            topic: topic.to_owned(),
            expression_type: expression_type.to_owned(),
            expression,
        }
    }
}

/// The messages that the members with one filter have passed while others subscribed to them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct SkippedMessages {
    pub topic: String,
    /// The filter that has skipped them. The type `SEVERAL` stands for the filters that have no record of their own.
    pub expression_type: String,
    pub expression: String,
    pub messages: u64,
    /// When the last one was skipped. Unit: ms since 1970.
    pub last_ms: u64,
    /// False if a replay would bring nothing, because no member selects more than that filter any longer.
    pub replayable: bool,
    /// By queue id, the offset of the first one.
    pub first_offsets: BTreeMap<u32, u64>,
}

/// The answer to [`crate::RequestCode::RAFTMQ_REPLAY_SKIPPED`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct SkippedReplay {
    /// The skipped messages that the replay is for.
    pub skipped: u64,
    /// The other messages that the group passes again. It gets those that its filter selects a second time.
    pub repeated: u64,
    /// The messages from the first skipped one on that were deleted meanwhile.
    pub gone: u64,
    /// Whether no member is connected, so that it is unknown which filter will get the messages.
    pub stopped: bool,
    pub queues: Vec<ReplayedQueue>,
}

/// How a replay moves a group in one queue.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ReplayedQueue {
    pub queue_id: u32,
    /// The committed offset, if there is one.
    pub from_offset: Option<u64>,
    pub to_offset: u64,
}
