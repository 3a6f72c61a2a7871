//! `RaftTopic`: a topic of a `RaftCluster`. Its fields have RocketMQ's names and values. A field that is left out keeps
//! its value at the brokers.

use std::collections::BTreeMap;

use kube::{CustomResource, KubeSchema};
use schemars::{Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};

use super::rules;
use super::{ClusterRef, DeclaredStatus, DeletionPolicy};

/// Longest name of a topic. Unit: characters. Source: RocketMQ `Validators`.
pub(crate) const TOPIC_NAME_LENGTH_MAX: usize = 127;

/// Largest number of queues of a topic per broker name; the brokers' own limit.
const QUEUES_MAX: u32 = 16_384;

/// A topic on every broker name of a RaftCluster. The fields are those of `mqadmin updateTopic`; where one is left out,
/// the brokers keep their value.
#[derive(CustomResource, KubeSchema, Serialize, Deserialize, Debug, Clone, PartialEq)]
#[kube(
    group = "raftmq.io",
    version = "v1alpha1",
    kind = "RaftTopic",
    plural = "rafttopics",
    shortname = "rtopic",
    category = "mq",
    namespaced,
    status = "DeclaredStatus",
    derive = "PartialEq",
    doc = "A topic of a RaftCluster.",
    validation = rules::name_is_legal("topicName", TOPIC_NAME_LENGTH_MAX),
    validation = rules::name_stays("topicName"),
    printcolumn(
        name = "Topic", type_ = "string", json_path = ".status.name",
        description = "Name that clients use"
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
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp"),
    printcolumn(
        name = "Queues", type_ = "integer", json_path = ".spec.writeQueueNums", priority = 1,
        description = "Queues that producers write to, on each broker name"
    ),
    printcolumn(
        name = "Type", type_ = "string", json_path = ".spec.attributes.message\\.type", priority = 1,
        description = "Attribute message.type"
    )
)]
#[x_kube(validation = rules::queues_are_read())]
#[serde(rename_all = "camelCase")]
pub(crate) struct RaftTopicSpec {
    /// The RaftCluster that has the topic.
    pub(crate) cluster_ref: ClusterRef,

    /// Name of the topic: letters, digits, `%`, `|`, `_` and `-`. Defaults to the name of the resource. It cannot be
    /// changed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = TOPIC_NAME_LENGTH_MAX))]
    #[x_kube(validation = rules::legal_characters("topicName"))]
    pub(crate) topic_name: Option<String>,

    /// Queues that consumers read, on each broker name. Set it together with `writeQueueNums`. Surplus queues stay
    /// readable while a consumer group has unconsumed messages there. A new topic has 8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = QUEUES_MAX), extend("format" = "int32"))]
    pub(crate) read_queue_nums: Option<u32>,

    /// Queues that producers write to, on each broker name; no more than `readQueueNums`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = QUEUES_MAX), extend("format" = "int32"))]
    pub(crate) write_queue_nums: Option<u32>,

    /// What clients may do: 6 read and write, 4 read, 2 write. A new topic has 6.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[x_kube(validation = rules::perm_is_known())]
    pub(crate) perm: Option<i32>,

    /// Whether the topic is meant for ordered messages.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) order: Option<bool>,

    /// Attributes, such as `message.type`: NORMAL, FIFO, DELAY, TRANSACTION, PRIORITY, LITE or MIXED. The brokers keep
    /// their values for all others.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(schema_with = "attributes_schema")]
    #[x_kube(validation = rules::attributes_are_known(), validation = rules::message_type_is_known())]
    pub(crate) attributes: BTreeMap<String, String>,

    /// What happens to the topic and its messages when this resource is deleted.
    #[serde(default)]
    pub(crate) deletion_policy: DeletionPolicy,
}

fn attributes_schema(_: &mut SchemaGenerator) -> Schema {
    json_schema!({
        "type": "object",
        "maxProperties": 16,
        "additionalProperties": {"type": "string", "maxLength": 64}
    })
}
