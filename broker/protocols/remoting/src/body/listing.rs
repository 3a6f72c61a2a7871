//! RaftMQ's own bodies by which one console, or one command, covers all broker names.

use serde::{Deserialize, Serialize};

use super::TopicConfig;

/// Selects the newest messages of a topic.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct MessageSelection {
    pub queue_id: Option<u32>,
    /// Stored at this time or later. Unit: ms since 1970.
    pub from_ms: Option<u64>,
    /// Stored at this time or before. Unit: ms since 1970.
    pub until_ms: Option<u64>,
    /// Before this physical offset.
    pub before: Option<u64>,
    /// A text that the body contains, unless it is empty.
    pub containing: String,
    /// The tag, unless it is empty.
    pub tag: String,
}

/// The answer to `RAFTMQ_LIST_MESSAGES`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct MessageList {
    /// Newest first.
    pub messages: Vec<ListedMessage>,
    /// The physical offset before which there are messages that were not looked at.
    pub older: Option<u64>,
    /// Messages that were looked at.
    pub examined: u64,
    /// Those of them whose body could not be searched, or not to its end.
    pub unsearched: u64,
}

/// A message in a list.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ListedMessage {
    pub physical_offset: u64,
    pub queue_id: u32,
    pub queue_offset: u64,
    /// Unit: ms since 1970.
    pub stored_ms: u64,
    /// Of its body.
    pub bytes: u64,
    /// Empty unless it is a retry or a dead letter.
    pub origin_topic: String,
    pub keys: String,
    pub tag: String,
    /// The start of the body as text or hexadecimal digits, or why there is none.
    pub snippet: String,
    pub reconsume_times: i32,
    /// Whether it is a dead letter that its group has got again.
    pub is_redriven: bool,
}

/// A row of the answer to `RAFTMQ_LIST_GROUP_TOTALS`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct GroupTotals {
    pub name: String,
    /// Messages that it has not consumed, including retries.
    pub lag: u64,
    /// Whether some queues were left out, so that the lag is larger.
    pub is_partial: bool,
    /// Whether the lag is known to leave out the messages of its lanes, or of its base.
    pub is_exact: bool,
    /// Topics in which it has offsets, except its retry topic.
    pub topics: usize,
    pub dead: u64,
    /// Those of the dead letters that it has got again.
    pub redriven: u64,
    /// Its members that are connected to the broker that answers.
    pub members: usize,
    /// Store time (ms since 1970) and physical offset of the oldest message that it has not finished. Only if one group
    /// is asked for.
    pub oldest: Option<(u64, u64)>,
    /// Its topics, each with its lag and its number of queues. Only if one group is asked for.
    pub by_topic: Vec<(String, u64, usize)>,
    /// How often it retries a message, and whether it may consume. Before release 0.6.0, only if one group is asked for.
    pub settings: Option<(i32, bool)>,
    /// Messages that were deleted before it had read them.
    pub lost: u64,
    /// Its last minutes. Only from a leader, and only if one group is asked for.
    pub trend: Vec<TrendPoint>,
    /// If it is a lane: its base, its mark, and whether it is open.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lane: Option<(String, String, bool)>,
    /// The lanes that it is the base of.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub lanes: Vec<String>,
}

impl GroupTotals {
    /// Whether its lag may include messages of its lanes, or of its base.
    #[must_use]
    pub fn is_upper_bound(&self) -> bool {
        self.lag > 0 && !self.is_exact && (self.lane.is_some() || !self.lanes.is_empty())
    }
}

/// The traffic and the lag of a topic or a consumer group in one interval.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TrendPoint {
    /// Number of the interval since 1970.
    pub at: u64,
    /// Messages stored in the topic, or in those of the group.
    pub sent: u64,
    pub delivered: u64,
    pub lag: u64,
}

impl TrendPoint {
    /// Length of an interval. Unit: ms.
    pub const SPAN_MS: u64 = 10_000;
    /// Number of intervals kept: five minutes.
    pub const KEPT: usize = 30;
}

/// Selects the topics for `RAFTMQ_LIST_TOPIC_TOTALS`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct TopicSelection {
    pub topics: Vec<String>,
    /// How many of the busiest topics to add.
    pub busiest: usize,
    /// Asks for the queues and groups of the first topic, and for no other.
    pub in_detail: bool,
    /// Unless it is empty, the details are the progress of this group.
    pub group: String,
}

/// A row of the answer to `RAFTMQ_LIST_TOPIC_TOTALS`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct TopicTotals {
    pub config: TopicConfig,
    /// Messages stored since it was created.
    pub stored: u64,
    /// What the broker that answers has stored over the last minute. Unit: messages/s.
    pub rate: f64,
    /// Groups that have offsets in it.
    pub groups: usize,
    /// The configuration after a resize that is under way. This and the rest are details.
    pub wanted: Option<TopicConfig>,
    pub queues: Vec<QueueTotals>,
    /// The lag of each group.
    pub lags: Vec<(String, u64)>,
    /// Those of these groups that are paused.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub paused: Vec<String>,
    /// Its last minutes, unless a group is asked for. Only from a leader.
    pub trend: Vec<TrendPoint>,
    /// If a group is asked for, the id of each queue that a member pulls, with that member's client id.
    pub consumers: Vec<(u32, String)>,
}

/// A queue, possibly with the progress of a group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct QueueTotals {
    pub queue_id: u32,
    /// Offset of the oldest message that still exists.
    pub min: u64,
    /// Offset of the next message to be stored.
    pub end: u64,
    /// Store time of the newest message, unless a group is asked for. Unit: ms since 1970.
    pub newest_ms: Option<u64>,
    pub committed: Option<u64>,
    /// Messages before that offset that were popped and are not acknowledged.
    pub popped: u64,
    /// Store time (ms since 1970) and physical offset of the oldest message that the group has not finished.
    pub oldest: Option<(u64, u64)>,
}

/// Selects the dead letters for `RAFTMQ_REDRIVE`. Those that were redriven before are left out.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RedriveSelection {
    /// Physical offsets; `None` for all.
    pub chosen: Option<Vec<u64>>,
    /// Only those before this physical offset; `None` for the present end of the log.
    pub before: Option<u64>,
    /// Only counts them.
    pub is_dry_run: bool,
}

/// The answer to `RAFTMQ_REDRIVE`, which sends a limited number at a time.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RedriveProgress {
    pub sent: u64,
    /// Those of the selection that remain.
    pub left: u64,
    /// For the next request, so that messages which fail again are not sent for ever.
    pub before: u64,
    /// The id, the queue id and the queue offset of the first retry that was stored.
    pub first: Option<(String, u32, u64)>,
}
