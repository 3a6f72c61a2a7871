//! Routes, cluster info and broker registration.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{TopicConfigSerializeWrapper, null_as_default};

/// Suffix of the cluster name under which followers register with `sendThroughFollowers`. They need another cluster,
/// because name servers identify a broker by cluster and address.
pub const SEND_ONLY_SUFFIX: &str = "@followers";

/// The attribute with which RaftMQ registers the layout of an ordered topic: its number and queues, such as `7;a:4;b:4`.
pub const LAYOUT_ATTRIBUTE: &str = "raftmq.layout";
/// The header field in which RaftMQ's name servers tell the number of the layout that a route has, or 0, if the request
/// has it too.
pub const LAYOUT_FIELD: &str = "layout";

/// Queues of a topic on one broker name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct QueueData {
    #[serde(deserialize_with = "null_as_default")]
    pub broker_name: String,
    /// 4 read, 2 write, 1 inherit.
    pub perm: i32,
    /// Queues that consumers read.
    pub read_queue_nums: u32,
    /// System flag bits of the topic.
    pub topic_sys_flag: i32,
    /// Queues that producers write.
    pub write_queue_nums: u32,
}

/// Addresses of one broker name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct BrokerData {
    /// Address by broker id; 0 is the master.
    #[serde(deserialize_with = "null_as_default")]
    pub broker_addrs: BTreeMap<i64, String>,
    #[serde(deserialize_with = "null_as_default")]
    pub broker_name: String,
    #[serde(deserialize_with = "null_as_default")]
    pub cluster: String,
    /// Whether a slave may act as master.
    pub enable_acting_master: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub zone_name: Option<String>,
    /// RaftMQ's name server sets this in place of [`SEND_ONLY_SUFFIX`]. Read it with [`Self::is_send_only`].
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub send_only: bool,
}

impl BrokerData {
    /// Whether this name is only a follower's way to the queues of another broker name.
    #[must_use]
    pub fn is_send_only(&self) -> bool {
        self.send_only || self.cluster.ends_with(SEND_ONLY_SUFFIX)
    }
}

/// Route of a topic: its queues and the brokers that have them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct TopicRouteData {
    #[serde(deserialize_with = "null_as_default")]
    pub broker_datas: Vec<BrokerData>,
    /// Filter servers, which RocketMQ no longer has.
    #[serde(deserialize_with = "null_as_default")]
    pub filter_server_table: BTreeMap<String, Vec<String>>,
    /// Order configuration from the key-value store.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub order_topic_conf: Option<String>,
    /// Queues by broker.
    #[serde(deserialize_with = "null_as_default")]
    pub queue_datas: Vec<QueueData>,
}

/// All brokers that a name server knows.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ClusterInfo {
    /// Addresses by broker name.
    #[serde(deserialize_with = "null_as_default")]
    pub broker_addr_table: BTreeMap<String, BrokerData>,
    /// Broker names by cluster.
    #[serde(deserialize_with = "null_as_default")]
    pub cluster_addr_table: BTreeMap<String, Vec<String>>,
}

/// Body of a broker's registration.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RegisterBrokerBody {
    /// Filter servers, which RocketMQ no longer has.
    #[serde(deserialize_with = "null_as_default")]
    pub filter_server_list: Vec<String>,
    /// Topics of the broker.
    #[serde(deserialize_with = "null_as_default")]
    pub topic_config_serialize_wrapper: TopicConfigSerializeWrapper,
}
