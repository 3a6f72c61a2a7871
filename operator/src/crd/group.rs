//! `RaftGroup`: a consumer group of a `RaftCluster`, which RocketMQ also calls a subscription group. As in `RaftTopic`,
//! fields have RocketMQ's names, and a field that is left out keeps its value at the brokers.

use std::collections::BTreeMap;

use kube::{CustomResource, KubeSchema};
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};

use super::rules;
use super::{ClusterRef, DeclaredStatus, DeletionPolicy, TOPIC_NAME_LENGTH_MAX};

/// Longest name of a consumer group. Unit: characters. Source: RocketMQ, whose retry topics contain the name.
pub(crate) const GROUP_NAME_LENGTH_MAX: usize = 120;

/// Largest number of queues of a retry topic per broker name; RocketMQ's retry topics have one.
const RETRY_QUEUES_MAX: i32 = 1_024;

/// Largest number of pauses in a retry policy; RocketMQ's own policy has 18.
const PAUSES_MAX: usize = 64;

/// Longest property, and longest value, of a mark. Unit: characters. The brokers count bytes.
const MARK_LENGTH_MAX: usize = 128;

/// A consumer group on every broker name of a RaftCluster. The fields are those of `mqadmin updateSubGroup`; where one
/// is left out, the brokers keep their value.
#[derive(CustomResource, KubeSchema, Serialize, Deserialize, Debug, Clone, PartialEq)]
#[kube(
    group = "raftmq.io",
    version = "v1alpha1",
    kind = "RaftGroup",
    plural = "raftgroups",
    shortname = "rgroup",
    category = "mq",
    namespaced,
    status = "DeclaredStatus",
    derive = "PartialEq",
    doc = "A consumer group of a RaftCluster.",
    validation = rules::name_is_legal("groupName", GROUP_NAME_LENGTH_MAX),
    validation = rules::name_stays("groupName"),
    validation = rules::lane_has_another_base(),
    validation = rules::lane_is_unordered(),
    printcolumn(
        name = "Group", type_ = "string", json_path = ".status.name",
        description = "Name that consumers use"
    ),
    printcolumn(name = "Cluster", type_ = "string", json_path = ".spec.clusterRef.name"),
    printcolumn(
        name = "Ready", type_ = "string",
        json_path = ".status.conditions[?(@.type==\"Ready\")].status"
    ),
    printcolumn(
        name = "Brokers", type_ = "string", json_path = ".status.applied",
        description = "Broker names that have it as specified, out of all"
    ),
    printcolumn(
        name = "Reason", type_ = "string",
        json_path = ".status.conditions[?(@.type==\"Ready\")].reason"
    ),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp")
)]
#[serde(rename_all = "camelCase")]
pub(crate) struct RaftGroupSpec {
    /// The RaftCluster whose messages the group consumes.
    pub(crate) cluster_ref: ClusterRef,

    /// Name of the group: letters, digits, `%`, `|`, `_` and `-`. Defaults to the name of the resource. It cannot be
    /// changed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = GROUP_NAME_LENGTH_MAX))]
    #[x_kube(validation = rules::legal_characters("groupName"))]
    pub(crate) group_name: Option<String>,

    /// Whether the group receives messages. True for a new group.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) consume_enable: Option<bool>,

    /// Whether its members may consume in broadcasting mode, where each member receives every message. True for a new
    /// group.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) consume_broadcast_enable: Option<bool>,

    /// Whether the group consumes in order. False for a new group.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) consume_message_orderly: Option<bool>,

    /// Queues of the retry topic, on each broker name. A new group has 1. With 0, messages that it fails to consume are
    /// dropped.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0, max = RETRY_QUEUES_MAX))]
    pub(crate) retry_queue_nums: Option<i32>,

    /// Retries of a message before it becomes a dead letter. A new group has 16.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    pub(crate) retry_max_times: Option<i32>,

    /// Delays between retries.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) group_retry_policy: Option<GroupRetryPolicy>,

    /// Attributes, such as `lite.bind.topic`. The brokers keep their values for all others. Those that begin with
    /// `lane.` belong to the brokers, and are ignored.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(schema_with = "attributes_schema")]
    pub(crate) attributes: BTreeMap<String, String>,

    /// Makes the group a lane, which gets the marked messages of a base group in its place. A group that has consumed
    /// before gives up its backlog. Removing this field or the resource closes the lane.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) lane: Option<Lane>,

    /// What happens to the group, its offsets, retries and dead letters when this resource is deleted.
    #[serde(default)]
    pub(crate) deletion_policy: DeletionPolicy,
}

fn attributes_schema(_: &mut SchemaGenerator) -> Schema {
    json_schema!({
        "type": "object",
        "maxProperties": 16,
        "additionalProperties": {"type": "string", "minLength": 1, "maxLength": TOPIC_NAME_LENGTH_MAX}
    })
}

/// The base and the mark of a lane. A change closes the lane, and opens it again once it has ended.
#[derive(KubeSchema, Serialize, Deserialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Lane {
    /// The group that gets all other messages, by the name that its consumers use.
    #[schemars(length(min = 1, max = GROUP_NAME_LENGTH_MAX))]
    #[x_kube(validation = rules::legal_characters("base"))]
    pub(crate) base: String,
    /// Messages whose property has this value belong to the lane.
    pub(crate) mark: LaneMark,
}

/// A property of messages, with its value.
#[derive(KubeSchema, Serialize, Deserialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub(crate) struct LaneMark {
    /// Name of the property, such as `env`. All lanes of a base have the same.
    #[schemars(length(min = 1, max = MARK_LENGTH_MAX))]
    #[x_kube(validation = rules::mark_property())]
    pub(crate) property: String,
    /// Its value, such as `gray`.
    #[schemars(length(min = 1, max = MARK_LENGTH_MAX))]
    #[x_kube(validation = rules::mark_value())]
    pub(crate) value: String,
}

/// Delays between retries. Set one of the two fields. The policy applies to clients of RocketMQ's gRPC protocol;
/// for all others, `messageDelayLevel` of the brokers applies.
#[derive(KubeSchema, Serialize, Deserialize, Debug, Clone, PartialEq, Eq)]
#[x_kube(validation = rules::one_policy())]
#[serde(rename_all = "camelCase")]
pub(crate) struct GroupRetryPolicy {
    /// The delay before each retry, in order. Unit: ms.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = PAUSES_MAX), inner(range(min = 1)))]
    pub(crate) customized: Option<Vec<i64>>,
    /// Delays that grow exponentially.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) exponential: Option<ExponentialRetryPolicy>,
}

/// Delays that grow exponentially.
#[derive(JsonSchema, Serialize, Deserialize, Debug, Clone, Copy, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ExponentialRetryPolicy {
    /// First delay. Unit: ms.
    #[schemars(range(min = 1))]
    pub(crate) initial: i64,
    /// Longest delay. Unit: ms.
    #[schemars(range(min = 1))]
    pub(crate) max: i64,
    /// Factor by which each delay is longer than the one before.
    #[schemars(range(min = 1))]
    pub(crate) multiplier: i64,
}
