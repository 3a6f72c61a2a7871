//! The namespaces that may use a `RaftCluster` besides its own, and what its status says about them.

use kube::KubeSchema;
use kube::core::Rule;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{TOPIC_NAME_LENGTH_MAX, rules};
use crate::names::INNER_USER;

/// Largest number of tenants of a cluster. The API server compares each pair of them.
pub(super) const TENANTS_MAX: usize = 64;
/// Largest number of topics that are shared with one tenant.
const SHARES_MAX: usize = 32;
/// Longest prefix, which leaves room in the name of a user. Unit: characters.
const PREFIX_LENGTH_MAX: usize = 32;
/// Longest name of a namespace. Unit: characters.
pub(super) const NAMESPACE_LENGTH_MAX: usize = 63;
pub(super) const NAMESPACE_PATTERN: &str = "^[a-z0-9]([-a-z0-9]*[a-z0-9])?$";

/// The beginnings of the names of the brokers' own topics, groups and users.
const RESERVED: [&str; 10] = [
    "BenchmarkTest",
    "CHECKPOINT_TOPIC",
    "CID_RMQ_SYS_",
    "RMQ_SYS_",
    "SCHEDULE_TOPIC_",
    "SELF_TEST_",
    "TBW102",
    "TRANS_CHECK_MAX_TIME_TOPIC",
    INNER_USER,
    "rmq_sys_",
];

/// A namespace whose RaftTopics, RaftGroups and RaftUsers may name this cluster.
#[derive(KubeSchema, Serialize, Deserialize, Debug, Clone, PartialEq, Eq)]
pub(crate) struct Tenant {
    /// Name of the namespace.
    #[schemars(length(min = 1, max = NAMESPACE_LENGTH_MAX), regex(pattern = NAMESPACE_PATTERN))]
    pub(crate) namespace: String,

    /// All topics, consumer groups and users whose names begin with this belong to the tenant, such as `shop-`.
    #[schemars(length(min = 1, max = PREFIX_LENGTH_MAX), regex(pattern = "^[a-zA-Z0-9][a-zA-Z0-9_-]*$"))]
    #[x_kube(validation = prefix_is_free())]
    pub(crate) prefix: String,

    /// Other topics on which its users may get rights.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = SHARES_MAX))]
    #[x_kube(merge_strategy = kube::core::ListMerge::Map(vec!["topic".to_owned()]))]
    pub(crate) shares: Vec<Share>,
}

/// A topic that is shared with a tenant.
#[derive(JsonSchema, Serialize, Deserialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Share {
    /// Name of the topic.
    #[schemars(length(min = 1, max = TOPIC_NAME_LENGTH_MAX), regex(pattern = "^[%|a-zA-Z0-9_-]+$"))]
    pub(crate) topic: String,

    /// Pub, Sub or both.
    #[schemars(length(min = 1, max = 2))]
    pub(crate) actions: Vec<SharedAction>,

    /// The tenant's consumer groups lose what they have not consumed of this topic at this age, such as `36h` or `7d`, but
    /// no sooner than its other messages expire. When absent, it stays until they consume it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = "^[1-9][0-9]{0,5}[smhd]$"))]
    pub(crate) unread_retention: Option<String>,
}

/// What a tenant may do with a shared topic.
#[derive(JsonSchema, Serialize, Deserialize, Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SharedAction {
    Pub,
    Sub,
}

impl SharedAction {
    /// Returns RocketMQ's word for it.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Pub => "Pub",
            Self::Sub => "Sub",
        }
    }
}

/// What the operator reports about a tenant.
#[derive(JsonSchema, Serialize, Deserialize, Debug, Clone, PartialEq, Eq, Default)]
#[serde(rename_all = "camelCase")]
pub(crate) struct TenantStatus {
    /// Name of the namespace.
    pub(crate) namespace: String,
    /// Hash of the entry of `spec.tenants` that the brokers were last seen to follow.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) applied: Option<String>,
    /// Its consumer groups that hold a backlog in a shared topic and do not read it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) stopped_groups: Vec<StoppedGroup>,
    /// The topics that are or were shared with it. Its groups may still hold a backlog in a former one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) topics: Vec<String>,
}

/// A consumer group that holds a backlog in a topic.
#[derive(JsonSchema, Serialize, Deserialize, Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct StoppedGroup {
    /// Name of the topic.
    pub(crate) topic: String,
    /// Name of the consumer group.
    pub(crate) group: String,
}

pub(super) fn prefixes_differ() -> Rule {
    rules::rule(
        "self.all(one, self.exists_one(other, other.prefix.startsWith(one.prefix)))",
        "no prefix may begin another one, or one tenant would own the names of the other",
    )
}

fn prefix_is_free() -> Rule {
    let names = RESERVED.map(|name| format!("'{name}'")).join(", ");
    rules::rule(
        &format!("![{names}].exists(name, name.startsWith(self) || self.startsWith(name))"),
        "this prefix would cover names of the brokers themselves: choose a longer one, such as shop-",
    )
}
