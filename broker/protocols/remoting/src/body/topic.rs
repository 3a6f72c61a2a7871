//! Topics, subscription groups and their tables.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{names, null_as_default};

/// Version of a table: brokers and name servers compare it instead of the whole table.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct DataVersion {
    /// Number of changes.
    pub counter: i64,
    /// Version of the broker's state.
    pub state_version: i64,
    /// Time of the last change. Unit: ms since 1970.
    pub timestamp: i64,
}

/// Consumers may read a topic: a bit of [`TopicConfig::perm`]. Source: RocketMQ `PermName`.
pub const PERM_READ: i32 = 4;
/// Producers may write to it.
pub const PERM_WRITE: i32 = 2;
/// The topic may be the template of automatically created topics.
pub const PERM_INHERIT: i32 = 1;

/// Configuration of one topic.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct TopicConfig {
    /// Attributes such as `message.type`.
    #[serde(deserialize_with = "null_as_default")]
    pub attributes: BTreeMap<String, String>,
    /// Whether the topic is meant for ordered messages.
    pub order: bool,
    /// Sum of [`PERM_READ`], [`PERM_WRITE`] and [`PERM_INHERIT`].
    pub perm: i32,
    /// Queues that consumers read.
    pub read_queue_nums: u32,
    /// `SINGLE_TAG` or `MULTI_TAG`.
    #[serde(deserialize_with = "names::topic_filter_type")]
    pub topic_filter_type: String,
    #[serde(deserialize_with = "null_as_default")]
    pub topic_name: String,
    /// System flag bits of the topic.
    pub topic_sys_flag: i32,
    /// Queues that producers write.
    pub write_queue_nums: u32,
}

impl Default for TopicConfig {
    fn default() -> Self {
        Self {
            attributes: BTreeMap::new(),
            order: false,
            perm: PERM_READ | PERM_WRITE,
            read_queue_nums: 16,
            topic_filter_type: "SINGLE_TAG".into(),
            topic_name: String::new(),
            topic_sys_flag: 0,
            write_queue_nums: 16,
        }
    }
}

impl TopicConfig {
    /// Creates a topic with the same number of read and write queues.
    #[must_use]
    pub fn new(topic: impl Into<String>, queues: u32, perm: i32) -> Self {
        Self {
            topic_name: topic.into(),
            read_queue_nums: queues,
            write_queue_nums: queues,
            perm,
            ..Self::default()
        }
    }

    /// Whether its producers choose queues by key, as far as its settings tell.
    #[must_use]
    pub fn is_ordered(&self) -> bool {
        is_ordered(self.order, &self.attributes)
    }

    /// Whether its type is FIFO.
    #[must_use]
    pub fn is_fifo(&self) -> bool {
        (self.attributes.get("message.type")).is_some_and(|kind| kind == "FIFO")
    }
}

/// Like [`TopicConfig::is_ordered`], for the flag `order` and the attributes of a topic.
#[must_use]
pub fn is_ordered(order: bool, attributes: &BTreeMap<String, String>) -> bool {
    let kind = attributes.get("message.type").map(String::as_str);
    order || matches!(kind, Some("FIFO" | "LITE"))
}

/// Table of topics with its version.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct TopicConfigSerializeWrapper {
    /// Version of the table.
    #[serde(deserialize_with = "null_as_default")]
    pub data_version: DataVersion,
    /// Topics by name.
    #[serde(deserialize_with = "null_as_default")]
    pub topic_config_table: BTreeMap<String, TopicConfig>,
}

/// Exponential back-off between retries.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ExponentialRetryPolicy {
    /// First delay. Unit: ms.
    pub initial: i64,
    /// Longest delay. Unit: ms.
    pub max: i64,
    /// Factor from one delay to the next.
    pub multiplier: i64,
}

/// Explicit delays between retries.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CustomizedRetryPolicy {
    /// The delays. Unit: ms.
    #[serde(deserialize_with = "null_as_default")]
    pub next: Vec<i64>,
}

/// Retry policy of a group; clients of the gRPC protocol follow it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct GroupRetryPolicy {
    /// For `CUSTOMIZED`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub customized_retry_policy: Option<CustomizedRetryPolicy>,
    /// For `EXPONENTIAL`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub exponential_retry_policy: Option<ExponentialRetryPolicy>,
    /// `CUSTOMIZED` or `EXPONENTIAL`.
    #[serde(rename = "type", deserialize_with = "names::retry_policy")]
    pub kind: String,
}

impl Default for GroupRetryPolicy {
    fn default() -> Self {
        Self {
            customized_retry_policy: None,
            exponential_retry_policy: None,
            kind: "CUSTOMIZED".into(),
        }
    }
}

/// Configuration of one subscription group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct SubscriptionGroupConfig {
    #[serde(deserialize_with = "null_as_default")]
    pub attributes: BTreeMap<String, String>,
    /// Broker id that consumers are advised to read from.
    pub broker_id: i64,
    /// Whether broadcasting is allowed.
    pub consume_broadcast_enable: bool,
    /// Whether the group may consume.
    pub consume_enable: bool,
    /// Whether the group may start at the minimum offset.
    pub consume_from_min_enable: bool,
    /// Whether the group consumes in order.
    pub consume_message_orderly: bool,
    /// Longest time to consume one message. Unit: minutes.
    pub consume_timeout_minute: i32,
    #[serde(deserialize_with = "null_as_default")]
    pub group_name: String,
    #[serde(deserialize_with = "null_as_default")]
    pub group_retry_policy: GroupRetryPolicy,
    /// System flag bits of the group.
    pub group_sys_flag: i32,
    /// Whether members are notified when others join or leave.
    pub notify_consumer_ids_changed_enable: bool,
    /// Attempts before a message goes to the dead-letter topic.
    pub retry_max_times: i32,
    /// Queues of the retry topic.
    pub retry_queue_nums: i32,
    /// Broker id that slow consumers are advised to read from.
    pub which_broker_when_consume_slowly: i64,
}

impl Default for SubscriptionGroupConfig {
    fn default() -> Self {
        Self {
            attributes: BTreeMap::new(),
            broker_id: 0,
            consume_broadcast_enable: true,
            consume_enable: true,
            consume_from_min_enable: true,
            consume_message_orderly: false,
            consume_timeout_minute: 15,
            group_name: String::new(),
            group_retry_policy: GroupRetryPolicy::default(),
            group_sys_flag: 0,
            notify_consumer_ids_changed_enable: true,
            retry_max_times: 16,
            retry_queue_nums: 1,
            which_broker_when_consume_slowly: 1,
        }
    }
}

impl SubscriptionGroupConfig {
    /// Creates a group with defaults.
    #[must_use]
    pub fn new(group: impl Into<String>) -> Self {
        Self {
            group_name: group.into(),
            ..Self::default()
        }
    }
}

/// Table of groups with its version.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct SubscriptionGroupWrapper {
    /// Version of the table.
    #[serde(deserialize_with = "null_as_default")]
    pub data_version: DataVersion,
    /// Permissions revoked from groups; not used.
    #[serde(deserialize_with = "null_as_default")]
    pub forbidden_table: BTreeMap<String, BTreeMap<String, i32>>,
    /// Groups by name.
    #[serde(deserialize_with = "null_as_default")]
    pub subscription_group_table: BTreeMap<String, SubscriptionGroupConfig>,
}

/// Consumer offsets: `topic@group` to offset by queue.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ConsumerOffsetSerializeWrapper {
    /// Version of the table.
    #[serde(deserialize_with = "null_as_default")]
    pub data_version: DataVersion,
    /// Offsets by `topic@group` and queue id.
    #[serde(deserialize_with = "null_as_default")]
    pub offset_table: BTreeMap<String, BTreeMap<u32, i64>>,
}
