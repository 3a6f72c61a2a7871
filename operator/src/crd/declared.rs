//! What `RaftTopic` and `RaftGroup` have in common: the reference to their cluster, the deletion policy, and the
//! status.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::rules;
use super::tenant::{NAMESPACE_LENGTH_MAX, NAMESPACE_PATTERN};
use crate::names::CLUSTER_NAME_LENGTH_MAX;

/// The type of the condition in which a `RaftGroup` remembers that it has opened its lane.
pub(crate) const LANE_OPENED: &str = "LaneOpened";

/// The RaftCluster that it belongs to.
#[derive(KubeSchema, Serialize, Deserialize, Debug, Clone, PartialEq, Eq)]
#[x_kube(validation = rules::namespace_stays())]
pub(crate) struct ClusterRef {
    /// Name of a RaftCluster. It cannot be changed.
    #[schemars(length(min = 1, max = CLUSTER_NAME_LENGTH_MAX))]
    #[x_kube(validation = rules::cluster_stays())]
    pub(crate) name: String,

    /// Its namespace, if that is another one. The RaftCluster must list this one in `spec.tenants`. It cannot be changed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = NAMESPACE_LENGTH_MAX), regex(pattern = NAMESPACE_PATTERN))]
    pub(crate) namespace: Option<String>,
}

/// The RaftCluster that it belongs to.
#[derive(KubeSchema, Serialize, Deserialize, Debug, Clone, PartialEq, Eq)]
pub(crate) struct LocalClusterRef {
    /// Name of a RaftCluster in the same namespace. It cannot be changed.
    #[schemars(length(min = 1, max = CLUSTER_NAME_LENGTH_MAX))]
    #[x_kube(validation = rules::cluster_stays())]
    pub(crate) name: String,
}

/// What happens to it on the brokers when the resource is deleted.
#[derive(JsonSchema, Serialize, Deserialize, Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum DeletionPolicy {
    /// It is kept.
    #[default]
    Retain,
    /// It is deleted too.
    Delete,
}

/// What the operator reports about a topic or a consumer group.
#[derive(KubeSchema, Serialize, Deserialize, Debug, Clone, PartialEq, Default)]
#[serde(rename_all = "camelCase")]
pub(crate) struct DeclaredStatus {
    /// Generation of the specification that this status describes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) observed_generation: Option<i64>,
    /// Name that brokers and clients know it by.
    #[serde(default)]
    pub(crate) name: String,
    /// Broker names that have it as specified, out of all broker names of the cluster, such as `2/2`.
    #[serde(default)]
    pub(crate) applied: String,
    /// Broker names that it was applied to.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[x_kube(merge_strategy = kube::core::ListMerge::Map(vec!["name".to_owned()]))]
    pub(crate) brokers: Vec<AppliedTo>,
    /// Identifies the data in which a RaftGroup has opened its lane. A cluster with other data gets the lane again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) data_id: Option<String>,
    /// Ready.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[x_kube(merge_strategy = kube::core::ListMerge::Map(vec!["type".to_owned()]))]
    pub(crate) conditions: Vec<Condition>,
}

impl DeclaredStatus {
    /// Returns condition Ready.
    #[must_use]
    pub(crate) fn ready(&self) -> Option<&Condition> {
        let mut conditions = self.conditions.iter();
        conditions.find(|condition| condition.type_ == "Ready")
    }

    /// Whether condition Ready is true.
    #[must_use]
    pub(crate) fn is_ready(&self) -> bool {
        self.ready().is_some_and(|ready| ready.status == "True")
    }
}

/// A broker name that it was applied to.
#[derive(JsonSchema, Serialize, Deserialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub(crate) struct AppliedTo {
    /// The broker name: a group of the RaftCluster.
    pub(crate) name: String,
    /// Generation of the specification that it has.
    pub(crate) generation: i64,
}
