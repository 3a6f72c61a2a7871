//! Bodies of admin requests: connections, statistics, lists.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{SubscriptionData, names, null_as_default};

/// A string table.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct KvTable {
    #[serde(deserialize_with = "null_as_default")]
    pub table: BTreeMap<String, String>,
}

/// Names of topics.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct TopicList {
    /// A broker address that the request may be sent to.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub broker_addr: Option<String>,
    #[serde(deserialize_with = "null_as_default")]
    pub topic_list: Vec<String>,
}

/// Names of groups.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct GroupList {
    pub group_list: Vec<String>,
}

/// One connected client.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ConnectionInfo {
    /// Release of the SDK of a gRPC client. RocketMQ does not have this field.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub grpc_version: Option<String>,
    /// Address.
    pub client_addr: String,
    pub client_id: String,
    pub language: String,
    /// Version ordinal.
    pub version: i32,
}

/// Members of a consumer group.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ConsumerConnection {
    pub connection_set: Vec<ConnectionInfo>,
    /// Where a new group starts.
    #[serde(
        deserialize_with = "names::consume_from_where",
        skip_serializing_if = "String::is_empty"
    )]
    pub consume_from_where: String,
    /// `CONSUME_ACTIVELY` or `CONSUME_PASSIVELY`.
    #[serde(
        deserialize_with = "names::consume_type",
        skip_serializing_if = "String::is_empty"
    )]
    pub consume_type: String,
    /// `CLUSTERING` or `BROADCASTING`.
    #[serde(
        deserialize_with = "names::message_model",
        skip_serializing_if = "String::is_empty"
    )]
    pub message_model: String,
    /// Subscriptions by topic.
    pub subscription_table: BTreeMap<String, SubscriptionData>,
}

/// Members of a producer group.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ProducerConnection {
    pub connection_set: Vec<ConnectionInfo>,
}

/// One producer in [`ProducerTableInfo`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ProducerInfo {
    /// Release of the SDK of a gRPC client. RocketMQ does not have this field.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub grpc_version: Option<String>,
    pub client_id: String,
    pub language: String,
    /// Last heartbeat. Unit: ms since 1970.
    pub last_update_timestamp: u64,
    /// Address.
    #[serde(rename = "remoteIP")]
    pub remote_ip: String,
    /// Version ordinal.
    pub version: i32,
}

/// All producers by group.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ProducerTableInfo {
    /// Producers by group.
    pub data: BTreeMap<String, Vec<ProducerInfo>>,
}

/// Result of a message that a client was asked to consume (309).
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ConsumeMessageDirectlyResult {
    /// Whether an orderly consumer commits by itself.
    pub auto_commit: bool,
    /// `CR_SUCCESS`, `CR_LATER` and so on.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub consume_result: Option<String>,
    /// Whether the consumer is orderly.
    pub order: bool,
    /// Error text.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub remark: Option<String>,
    /// Time it took. Unit: ms.
    pub spent_time_mills: i64,
}

/// A rate over one period.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct BrokerStatsItem {
    /// Average of one event.
    pub avgpt: f64,
    /// Sum over the period.
    pub sum: u64,
    /// Per second.
    pub tps: f64,
}

/// A counter over three periods.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct BrokerStatsData {
    /// Last day.
    pub stats_day: BrokerStatsItem,
    /// Last hour.
    pub stats_hour: BrokerStatsItem,
    /// Last minute.
    pub stats_minute: BrokerStatsItem,
}

/// One entry of a consume queue.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ConsumeQueueData {
    /// Whether the subscription matches it.
    pub eval: bool,
    /// Address of the message.
    pub physic_offset: u64,
    /// Size of the message. Unit: bytes.
    pub physic_size: u32,
    /// Hash of its tag.
    pub tags_code: i64,
}

/// A range of a consume queue.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct QueryConsumeQueue {
    /// Filter of the group, if known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub filter_data: Option<String>,
    /// Next queue offset.
    pub max_queue_index: u64,
    /// First queue offset.
    pub min_queue_index: u64,
    pub queue_data: Vec<ConsumeQueueData>,
    /// Subscription of the group, if known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub subscription_data: Option<SubscriptionData>,
}
