//! The status of a `RaftCluster`. It changes only when something happens: log positions, lag and times are metrics,
//! because every change of a status wakes all of its watchers.
//!
//! Three parts also serve as the operator's memory, and are written before the operator acts on them: the node id of each
//! pod, the data directories that a group was formed from, and the ports of the shared listener.

use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{
    ArchiveStatus, GROUP_NAME_LENGTH, GROUPS_MAX, RestoreStatus, SecurityStatus, TenantStatus,
};

/// Largest number of groups in a status: those of the specification, and removed ones until nothing is left of them.
/// The API server needs the bound to estimate the cost of a rule that iterates over them.
const GROUPS_KNOWN_MAX: usize = 2 * GROUPS_MAX;

/// Largest number of images that a status remembers.
pub(crate) const IMAGES_MAX: usize = 8;

/// Status of a `RaftCluster`.
#[derive(KubeSchema, Serialize, Deserialize, Debug, Clone, PartialEq, Default)]
#[serde(rename_all = "camelCase")]
pub(crate) struct RaftClusterStatus {
    /// Generation of the specification that this status describes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) observed_generation: Option<i64>,
    /// Broker pods that exist in the smallest group; for the scale subresource.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) replicas: Option<i32>,
    /// Label selector of the broker pods; for the scale subresource.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) selector: Option<String>,
    /// Installation of the operator that manages the cluster: namespace and name of its lease. Other installations
    /// leave the cluster alone while this one is running.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) operator: Option<String>,
    /// What clients set as `namesrvAddr`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) name_server: Option<String>,
    /// The external listeners, by name.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[x_kube(merge_strategy = kube::core::ListMerge::Map(vec!["name".to_owned()]))]
    pub(crate) listeners: Vec<ListenerStatus>,
    /// What gRPC clients set as their endpoint.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) grpc_endpoint: Option<String>,
    /// The listeners for gRPC clients outside, by name.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[x_kube(merge_strategy = kube::core::ListMerge::Map(vec!["name".to_owned()]))]
    pub(crate) grpc_listeners: Vec<GrpcListenerStatus>,
    /// The shared listener; absent without `spec.sharedListener`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) shared_listener: Option<SharedListenerStatus>,
    /// Size of new volumes: `spec.storage.size`, once all volumes have grown to it. While groups differ, the largest.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "super::size_schema")]
    pub(crate) volume_size: Option<Quantity>,
    /// A summary of the cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) summary: Option<Summary>,
    /// Every group, by name. A removed group stays until all its objects are gone.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = GROUPS_KNOWN_MAX))]
    #[x_kube(merge_strategy = kube::core::ListMerge::Map(vec!["name".to_owned()]))]
    pub(crate) groups: Vec<GroupStatus>,
    /// The images that brokers have run, the newest first. One that cannot open the data any more is not rolled out again.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) images: Vec<KnownImage>,
    /// The feature level at which the groups are held: `raftFeatureLevelMax` of `spec.config`, or its former value until a
    /// roll has ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<i32>")]
    pub(crate) feature_level_max: Option<u8>,
    /// The namespaces of `spec.tenants`. One that was removed stays until its users are disabled.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[x_kube(merge_strategy = kube::core::ListMerge::Map(vec!["namespace".to_owned()]))]
    pub(crate) tenants: Vec<TenantStatus>,
    /// How far TLS and authentication are turned on; absent without them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) security: Option<SecurityStatus>,
    /// Ready, Available, Progressing, Degraded, ConfigApplied, Paused; unless `tls` and `auth` are Disabled also SecurityApplied, with
    /// `backup` also Archiving, and with `restoreFrom` also Restored.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[x_kube(merge_strategy = kube::core::ListMerge::Map(vec!["type".to_owned()]))]
    pub(crate) conditions: Vec<Condition>,
}

impl RaftClusterStatus {
    /// Returns the group with this name.
    #[must_use]
    pub(crate) fn group(&self, name: &str) -> Option<&GroupStatus> {
        self.groups.iter().find(|group| group.name == name)
    }
}

/// A summary of the cluster.
#[derive(JsonSchema, Serialize, Deserialize, Debug, Clone, PartialEq, Eq, Default)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Summary {
    /// Groups that have a leader, out of all groups, such as `2/2`.
    pub(crate) leaders: String,
    /// Brokers that have caught up, out of all brokers, such as `6/6`.
    pub(crate) members: String,
    /// The pods of the leaders, separated by commas.
    pub(crate) leading: String,
}

/// An image that brokers have run.
#[derive(JsonSchema, Serialize, Deserialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub(crate) struct KnownImage {
    /// Full name with tag or digest.
    pub(crate) name: String,
    /// The highest feature level that it supports.
    #[schemars(with = "i32")]
    pub(crate) feature_level_max: u8,
}

/// An external listener.
#[derive(JsonSchema, Serialize, Deserialize, Debug, Clone, PartialEq, Eq, Default)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ListenerStatus {
    /// Name of the listener.
    pub(crate) name: String,
    /// What its clients set as `namesrvAddr`. Absent until the address is known, for example that of a load balancer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) bootstrap: Option<String>,
}

/// A listener for gRPC clients outside.
#[derive(JsonSchema, Serialize, Deserialize, Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct GrpcListenerStatus {
    /// Name of the listener.
    pub(crate) name: String,
    /// What its clients set as their endpoint. Absent until the address is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) endpoint: Option<String>,
}

/// The listener that all groups share.
#[derive(JsonSchema, Serialize, Deserialize, Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct SharedListenerStatus {
    /// What its clients set as `namesrvAddr`, or as their gRPC endpoint. Absent until the address is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) address: Option<String>,
    /// The port that leads to the leader of each group. Clients must be able to reach all of them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(with = "BTreeMap<String, i32>")]
    pub(crate) ports: BTreeMap<String, u16>,
}

/// Status of a group.
#[derive(KubeSchema, Serialize, Deserialize, Debug, Clone, PartialEq, Eq, Default)]
#[serde(rename_all = "camelCase")]
pub(crate) struct GroupStatus {
    /// Name of the group.
    #[schemars(length(max = GROUP_NAME_LENGTH))]
    pub(crate) name: String,
    /// How far the group has been taken out of service; absent while it is in service.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) drain: Option<DrainPhase>,
    /// The release that its brokers run, or ran last. During an upgrade, several, separated by commas.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) release: Option<String>,
    /// Feature level of its data. It never falls, and a release starts only with data up to its own level.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<i32>")]
    pub(crate) feature_level: Option<u8>,
    /// Claims of its members that somebody has deleted. Each lasts only as long as its pod.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) deleted_claims: Vec<String>,
    /// Pod of the leader; absent while there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) leader: Option<String>,
    /// Raft term of that leader.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) term: Option<i64>,
    /// Address of the leader Service, which brokers give to clients as the address of the leader.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) leader_address: Option<String>,
    /// The brokers of the group, by pod.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[x_kube(merge_strategy = kube::core::ListMerge::Map(vec!["pod".to_owned()]))]
    pub(crate) members: Vec<MemberStatus>,
    /// The node id of the next new member. Ids are never reused.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) next_node_id: Option<i64>,
    /// The data directories with which the group is or was formed; recorded before it is formed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) bootstrap: Option<Bootstrap>,
    /// The broker that continues alone, as a person has decided after most disks were lost; absent once it has done so.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) recovery: Option<Recovery>,
    /// The move to another storage class or to smaller volumes; absent while there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) volume_move: Option<VolumeMove>,
    /// What can be restored from the archive; absent without `spec.backup`, or while it has nothing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) archive: Option<ArchiveStatus>,
    /// The restore from an archive; absent if the group was formed without `spec.restoreFrom`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) restore: Option<RestoreStatus>,
    /// The broker that a roll restarts now. Its absence does not make the cluster Degraded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) restart: Option<Restart>,
}

/// A broker that the operator restarts.
#[derive(JsonSchema, Serialize, Deserialize, Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Restart {
    /// Name of its pod.
    pub(crate) pod: String,
    /// Uid of the pod that is evicted.
    pub(crate) uid: String,
    /// When it was evicted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) since: Option<Time>,
}

impl GroupStatus {
    /// Returns the member that runs in `pod`.
    #[must_use]
    pub(crate) fn member(&self, pod: &str) -> Option<&MemberStatus> {
        self.members.iter().find(|member| member.pod == pod)
    }
}

/// How far a group has been taken out of service.
#[derive(JsonSchema, Serialize, Deserialize, Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DrainPhase {
    /// Producers send to other groups, and consumers finish.
    Draining,
    /// Consumers have finished, and the group may be removed.
    Drained,
}

impl DrainPhase {
    /// Returns the value as it appears in the status.
    #[must_use]
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Draining => "Draining",
            Self::Drained => "Drained",
        }
    }
}

/// The state of one broker of a group.
#[derive(JsonSchema, Serialize, Deserialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub(crate) struct MemberStatus {
    /// Name of its pod.
    pub(crate) pod: String,
    /// Its Raft node id, which belongs to the data on the volume and not to the pod.
    pub(crate) node_id: i64,
    /// Its role in the newest term.
    pub(crate) role: MemberRole,
    /// Whether it has caught up with the leader, as far as it matters to clients.
    pub(crate) caught_up: bool,
    /// Incarnation of its data directory, once its group has reported it; distinguishes the directory from others.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) incarnation: Option<String>,
    /// Address of the node that its pod runs on, or ran on last, while an external listener gives it to clients.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) node_address: Option<String>,
    /// Uid of the claim with the data of a former member, which is deleted before this one can start.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) given_up_claim: Option<String>,
}

/// The role of a broker in its group.
#[derive(JsonSchema, Serialize, Deserialize, Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum MemberRole {
    /// Leads and serves.
    Leader,
    /// Follows a leader, or waits for one.
    Follower,
    /// Asks for votes.
    Candidate,
    /// Receives the log, but does not vote.
    Learner,
    /// Waits for the group to be formed.
    New,
    /// Its data directory is not the one that belongs to its node id.
    DiskLost,
    /// Cannot be reached.
    Unreachable,
}

impl MemberRole {
    /// Returns the value as it appears in the status.
    #[must_use]
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Leader => "Leader",
            Self::Follower => "Follower",
            Self::Candidate => "Candidate",
            Self::Learner => "Learner",
            Self::New => "New",
            Self::DiskLost => "DiskLost",
            Self::Unreachable => "Unreachable",
        }
    }
}

/// A broker that becomes the only member of its group, with the data that it has.
#[derive(JsonSchema, Serialize, Deserialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Recovery {
    /// Name of the pod of that broker.
    pub(crate) pod: String,
    /// Incarnation of its data directory before that; it gets a new one.
    pub(crate) incarnation: String,
}

/// The move of a group to new volumes.
#[derive(JsonSchema, Serialize, Deserialize, Debug, Clone, PartialEq, Eq, Default)]
#[serde(rename_all = "camelCase")]
pub(crate) struct VolumeMove {
    /// How far it is.
    pub(crate) phase: MovePhase,
    /// Size in the claim template before the move.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) previous_size: Option<String>,
    /// Uid of the claim of the spare broker, which is deleted at the end. Until it exists, the name of its pod.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) spare_claim: Option<String>,
}

/// How far the move to new volumes is.
#[derive(JsonSchema, Serialize, Deserialize, Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum MovePhase {
    /// The StatefulSet gets its new claim template.
    #[default]
    Preparing,
    /// The group has a spare broker, and its members are replaced.
    Copying,
    /// The spare broker leaves.
    Finishing,
}

/// How a group was formed. Once recorded, it is never formed from other data directories.
#[derive(KubeSchema, Serialize, Deserialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Bootstrap {
    /// The first voters.
    #[x_kube(merge_strategy = kube::core::ListMerge::Map(vec!["nodeId".to_owned()]))]
    pub(crate) members: Vec<BootstrapMember>,
    /// Whether a broker has answered that the group exists.
    #[serde(default)]
    pub(crate) formed: bool,
}

/// A first voter.
#[derive(JsonSchema, Serialize, Deserialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub(crate) struct BootstrapMember {
    /// Raft node id.
    pub(crate) node_id: i64,
    /// Raft address, `host:port`.
    pub(crate) address: String,
    /// Incarnation of its data directory.
    pub(crate) incarnation: String,
}
