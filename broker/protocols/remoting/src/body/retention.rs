//! What RaftMQ's tools learn of the space that a topic takes. RocketMQ has none of this.

use serde::{Deserialize, Serialize};

/// Given as `true` with attributes of a topic, it allows a retention that deletes messages. It is not stored.
pub const ACCEPT_LOSS: &str = "accept.loss";

/// The answer to [`crate::RequestCode::RAFTMQ_TOPIC_USAGE`]. The bytes of more than a million messages are an estimate at first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
#[non_exhaustive]
pub struct TopicUsage {
    pub messages: u64,
    pub bytes: u64,
    /// Those with the most bytes first.
    pub holders: Vec<Holder>,
    /// How many messages would go if the attributes of the request were set.
    pub would_delete: u64,
}

/// Somebody who needs the newest messages of a topic.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
#[non_exhaustive]
pub struct Holder {
    /// A consumer group or a setting, in words.
    pub name: String,
    pub messages: u64,
    pub bytes: u64,
}
