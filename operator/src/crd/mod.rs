//! The custom resources as Rust types: `RaftCluster` here, the others in their own files.
//! `raftmq-operator crd` prints the definitions generated from them; a test compares the copies in `crds/`.
//!
//! All defaults are defined here, so that a name and `storage.size` are enough, and `kubectl get -o yaml` shows the
//! effective values. The rules that the API server checks are in [`rules`].

mod archive;
mod backup;
mod declared;
mod files;
mod group;
mod inherited;
mod listener;
mod mode;
mod network;
pub(crate) mod rules;
mod security;
mod status;
mod tenant;
mod topic;
mod user;

use std::collections::BTreeMap;

pub use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use kube::{CustomResource, KubeSchema};
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};

pub use self::files::definitions;
pub(crate) use self::{
    archive::{ArchiveStatus, Backup, RestoreFrom, RestorePhase, RestoreStatus},
    backup::{CompletedBackup, RaftBackup, RaftBackupStatus},
    declared::{
        AppliedTo, ClusterRef, DeclaredStatus, DeletionPolicy, LANE_OPENED, LocalClusterRef,
    },
    group::{GroupRetryPolicy, RaftGroup},
    inherited::InheritedMetadata,
    listener::{
        GrpcListener, LISTENER_NAME_LENGTH_MAX, LISTENERS_MAX, Listener, ListenerKind,
        SharedListener,
    },
    mode::{Mode, Replication},
    network::{IpFamilyPolicy, NetworkAccess},
    security::{Auth, AuthMode, IssuerRef, SecurityStatus, Tls, TlsMode, TlsStage},
    status::{
        Bootstrap, BootstrapMember, DrainPhase, GroupStatus, GrpcListenerStatus, IMAGES_MAX,
        KnownImage, ListenerStatus, MemberRole, MemberStatus, MovePhase, RaftClusterStatus,
        Recovery, Restart, SharedListenerStatus, Summary, VolumeMove,
    },
    tenant::{StoppedGroup, Tenant, TenantStatus},
    topic::{RaftTopic, TOPIC_NAME_LENGTH_MAX},
    user::{
        Decision, KeyRotation, KeyRotationPhase, KeyRotationStatus, Permission, RaftUser,
        RaftUserStatus,
    },
};

/// Largest number of groups in a cluster. Clients keep a connection to the leader of each group, and the operator keeps
/// a status stream to each of its pods.
pub(crate) const GROUPS_MAX: usize = 32;

/// Longest name of a group. Unit: characters.
const GROUP_NAME_LENGTH: usize = 20;

/// Largest number of brokers in a group.
pub(crate) const REPLICAS_MAX: u32 = 9;

/// Largest number of user keys in `spec.config`. RocketMQ 5.5.0 has about three hundred keys, far more than anyone
/// sets.
pub(crate) const CONFIG_KEYS_MAX: usize = 128;

/// Longest value of a user key. Unit: characters.
pub(crate) const CONFIG_VALUE_LENGTH_MAX: usize = 1024;

/// Longest `spec.replaceLostAfterMinutes`: a week. Beyond that, the decision is better left to a person.
const REPLACE_MINUTES_MAX: u32 = 7 * 24 * 60;

/// A RocketMQ-compatible message broker whose commit log is a Raft log: one or more groups of brokers, each of which
/// replaces a failed leader automatically.
#[derive(CustomResource, KubeSchema, Serialize, Deserialize, Debug, Clone, PartialEq)]
#[kube(
    group = "raftmq.io",
    version = "v1alpha1",
    kind = "RaftCluster",
    plural = "raftclusters",
    shortname = "raft",
    category = "mq",
    namespaced,
    status = "RaftClusterStatus",
    derive = "PartialEq",
    doc = "A cluster of RocketMQ-compatible brokers, replicated by Raft.",
    validation = rules::cluster_name(),
    validation = rules::groups_are_drained(),
    validation = rules::balancers_have_names(),
    validation = rules::mode_stays(),
    validation = rules::odd_replicas(),
    validation = rules::only_masters_replicate(),
    validation = rules::enforcing_stays("tls"),
    validation = rules::enforcing_stays("auth"),
    validation = rules::config_agrees("tls", &rules::TLS_CONFIG_KEYS),
    validation = rules::config_agrees("auth", &rules::AUTH_CONFIG_KEYS),
    validation = rules::config_agrees("backup", &rules::BACKUP_CONFIG_KEYS),
    validation = rules::config_agrees("restoreFrom", &rules::RESTORE_CONFIG_KEYS),
    validation = rules::config_agrees("sharedListener", &["remotingAccessAddr"]),
    validation = rules::restore_has_url(),
    scale(
        spec_replicas_path = ".spec.replicas",
        status_replicas_path = ".status.replicas",
        label_selector_path = ".status.selector"
    ),
    printcolumn(
        name = "Ready", type_ = "string",
        json_path = ".status.conditions[?(@.type==\"Ready\")].status"
    ),
    printcolumn(
        name = "Leaders", type_ = "string", json_path = ".status.summary.leaders",
        description = "Groups that have a leader, out of all groups"
    ),
    printcolumn(
        name = "Members", type_ = "string", json_path = ".status.summary.members",
        description = "Brokers that have caught up, out of all brokers"
    ),
    printcolumn(
        name = "Reason", type_ = "string",
        json_path = ".status.conditions[?(@.type==\"Ready\")].reason"
    ),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp"),
    printcolumn(
        name = "Leading", type_ = "string", json_path = ".status.summary.leading", priority = 1,
        description = "The pods of the leaders"
    ),
    printcolumn(
        name = "Name-Server", type_ = "string", json_path = ".status.nameServer", priority = 1,
        description = "What clients set as namesrvAddr"
    )
)]
#[serde(rename_all = "camelCase")]
pub(crate) struct RaftClusterSpec {
    /// `Raft`: the brokers of a group elect a leader, and a new one when it fails. `MasterSlave`: each group has a
    /// master, at first its pod 0, and slaves that copy it; when the master fails, you choose the slave that replaces
    /// it. It cannot be changed.
    #[serde(default)]
    pub(crate) mode: Mode,

    /// When a master acknowledges a message, in mode `MasterSlave`. `Sync`, the default: once a slave has it too,
    /// unless the master has none, like RocketMQ's SYNC_MASTER; `inSyncReplicas` in `config` asks for more. `Async`: once
    /// the master has it, like ASYNC_MASTER. A change does not restart brokers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) replication: Option<Replication>,

    /// Brokers in each group: 1, 3, 5, 7 or 9. Fewer than half of them may fail at a time. A change adds or removes
    /// members while the group serves; `kubectl scale` changes it too. In mode `MasterSlave`, the master and its
    /// slaves: 1 to 9.
    #[serde(default = "default_replicas")]
    #[schemars(schema_with = "replicas_schema")]
    pub(crate) replicas: u32,

    /// Raft groups. Each has its own leader, queues and volumes; RocketMQ calls a group a broker name. Topics are
    /// spread over all groups. Groups can be added, and removed once they are drained. The first group cannot be
    /// removed, because its pods are the name servers.
    #[serde(default = "default_groups")]
    #[schemars(length(min = 1, max = GROUPS_MAX))]
    #[x_kube(
        merge_strategy = kube::core::ListMerge::Map(vec!["name".to_owned()]),
        validation = rules::first_group_stays()
    )]
    pub(crate) groups: Vec<Group>,

    /// Volume of each broker.
    pub(crate) storage: Storage,

    /// Image of the brokers.
    #[serde(default, skip_serializing_if = "Image::is_default")]
    pub(crate) image: Image,

    /// Keys of RocketMQ's broker.conf, such as `fileReservedTime` or `flushDiskType`. Values are strings. Some keys
    /// take effect while brokers run; for the others, the brokers restart one after the other, the leader last.
    /// Condition ConfigApplied names the brokers that do not have the newest values yet.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(schema_with = "config_schema")]
    #[x_kube(validation = rules::config_keys(), validation = rules::config_values(), validation = rules::config_not_owned())]
    pub(crate) config: BTreeMap<String, String>,

    /// Timing of leader election.
    #[serde(default)]
    #[x_kube(validation = rules::heartbeats_fit(), validation = rules::timeouts_differ())]
    pub(crate) raft: RaftTiming,

    /// Where clients find the brokers.
    #[serde(default)]
    pub(crate) name_server: NameServer,

    /// Name servers that exist already, such as RocketMQ's. The brokers register there too, so that clients keep their
    /// `namesrvAddr`. A change restarts the brokers, one after the other.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) existing_name_servers: Option<ExistingNameServers>,

    /// Listeners for clients outside of Kubernetes. Clients inside do not need them. `status.listeners` has what
    /// outside clients set as namesrvAddr. A change does not restart brokers.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = LISTENERS_MAX))]
    #[x_kube(
        merge_strategy = kube::core::ListMerge::Map(vec!["name".to_owned()]),
        validation = rules::listener_ports_differ(),
        validation = rules::ranges_are_of_balancers()
    )]
    pub(crate) listeners: Vec<Listener>,

    /// Listeners for gRPC clients outside of Kubernetes. Each is one Service, however many groups there are.
    /// `status.grpcListeners` has their endpoints. A change does not restart brokers.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = LISTENERS_MAX))]
    #[x_kube(
        merge_strategy = kube::core::ListMerge::Map(vec!["name".to_owned()]),
        validation = rules::ranges_are_of_balancers()
    )]
    pub(crate) grpc_listeners: Vec<GrpcListener>,

    /// One Service for all groups and both protocols, for clients outside of Kubernetes; `{}` is a load balancer with
    /// port 8080. `status.sharedListener` has its address. A change does not restart brokers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[x_kube(validation = rules::shared_node_ports())]
    pub(crate) shared_listener: Option<SharedListener>,

    /// IP families of the Services for clients, as in a Service. `SingleStack` is the first family of the Kubernetes
    /// cluster, IPv4 or IPv6. A change may restart the brokers, one after the other.
    #[serde(default)]
    pub(crate) ip_family_policy: IpFamilyPolicy,

    /// Any time, such as `2026-01-31T12:00:00Z`. When it changes, all brokers restart one after the other, the leader
    /// last.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 64))]
    pub(crate) restarted_at: Option<String>,

    /// When true, the operator changes nothing in this cluster, but still publishes leaders and applies
    /// `storage.whenDeleted: Retain`.
    #[serde(default)]
    pub(crate) paused: bool,

    /// When true, all brokers are stopped and every volume is kept, even if `storage.whenScaled` is `Delete`. When it
    /// is false again, they continue with their data.
    #[serde(default)]
    pub(crate) hibernate: bool,

    /// When true, the API server refuses to delete this RaftCluster, by an admission policy of the operator's chart. It
    /// is still deleted together with its namespace.
    #[serde(default)]
    pub(crate) deletion_protection: bool,

    /// Replaces a broker whose disk or node has been lost for this long: its volume is deleted, and a new member copies
    /// everything from the others. One at a time, and only while the others can do without it. A node counts as lost
    /// when Kubernetes has given up its pods, which takes some minutes, or when no node is left that can reach the
    /// volume. When absent, you decide. Unit: minutes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = REPLACE_MINUTES_MAX), extend("format" = "int32"))]
    pub(crate) replace_lost_after_minutes: Option<u32>,

    /// With several groups: moves leaders until they are spread over nodes and zones. One at a time, and only while
    /// every broker is healthy and nothing else is changing. It has no effect in mode `MasterSlave`.
    #[serde(default = "enabled")]
    pub(crate) balance_leaders: bool,

    /// A small second container in each pod keeps the port open on which clients look for the leader, so that no send
    /// is refused while the process of a leader restarts. Set it to false for an image whose brokers are too old to
    /// support it.
    #[serde(default = "enabled")]
    pub(crate) port_keeper: bool,

    /// A PodDisruptionBudget for each group, so that the drain of a node takes one broker at a time. Set it to false
    /// where budgets are forbidden; drains may then stop several brokers at once.
    #[serde(default = "enabled")]
    pub(crate) pod_disruption_budget: bool,

    /// Before it stops a broker or changes the template of its pod, the operator checks that Kubernetes will admit the
    /// new pod. Set it to false only where a rule refuses the operator's dry run, but not the pods of StatefulSets.
    #[serde(default = "enabled")]
    pub(crate) admission_check: bool,

    /// Labels and annotations of every object of this cluster, including pods, volume claims and Secrets. A change
    /// restarts the brokers, one after the other.
    #[serde(default, skip_serializing_if = "InheritedMetadata::is_empty")]
    pub(crate) inherited_metadata: InheritedMetadata,

    /// Limits who may reach the brokers, by a NetworkPolicy for each group. `{}` leaves the ports for clients open and
    /// closes the others. The network plugin of the Kubernetes cluster must enforce such policies. When absent, there
    /// are none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) network_policy: Option<NetworkAccess>,

    /// TLS for clients and between brokers. `{}` requires it, with certificates that the operator issues and renews;
    /// applications find the CA in the ConfigMap `NAME-ca`. A running cluster gets there step by step. When absent, a
    /// new cluster has mode `Permissive`, and one with volumes keeps its mode.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[x_kube(validation = rules::one_certificate_source())]
    pub(crate) tls: Option<Tls>,

    /// Users and permissions. `{}` refuses every request without a user that may make it. A running cluster gets there
    /// step by step. When absent, a new cluster has mode `Enforcing`, and one with volumes keeps its mode.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) auth: Option<Auth>,

    /// Other namespaces whose RaftTopics, RaftGroups and RaftUsers may name this cluster. They need `auth` in mode
    /// `Enforcing`. Removing one disables its users, and deletes no message.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = tenant::TENANTS_MAX))]
    #[x_kube(
        merge_strategy = kube::core::ListMerge::Map(vec!["namespace".to_owned()]),
        validation = tenant::prefixes_differ()
    )]
    pub(crate) tenants: Vec<Tenant>,

    /// Continuous backup to object storage, from which the cluster can be restored to any moment. The archive stays
    /// when the RaftCluster is deleted. A change restarts the brokers, one after the other.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) backup: Option<Backup>,

    /// Fills new groups from an archive or an import; `{}` restores everything in that of `backup`. It never touches a group that
    /// has data. A change restarts the brokers, one after the other.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[x_kube(validation = rules::one_restore_point(), validation = rules::import_is_alone())]
    pub(crate) restore_from: Option<RestoreFrom>,

    /// Annotations of the brokers' ServiceAccount `NAME-broker`, such as those that give it a workload identity. A
    /// change restarts the brokers, one after the other.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(schema_with = "labels_schema")]
    #[x_kube(validation = rules::labels_not_owned())]
    pub(crate) service_account_annotations: BTreeMap<String, String>,

    /// Merged into the pods that the operator builds, as a strategic merge patch: containers, volumes and environment
    /// variables by name, and `null` removes a field. The container of the broker is called `broker`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) pod_template: Option<PodTemplate>,
}

/// A Raft group.
#[derive(KubeSchema, Serialize, Deserialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = rules::broker_name_stays())]
pub(crate) struct Group {
    /// Name of the group: RocketMQ's broker name, and part of the names of its pods.
    #[schemars(length(min = 1, max = GROUP_NAME_LENGTH))]
    #[x_kube(validation = rules::group_name())]
    pub(crate) name: String,

    /// The broker name, if it must be one that `name` cannot be, such as that of the RocketMQ group `RaftNode00` that is
    /// imported. It cannot be changed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(
        length(min = 1, max = 127),
        regex(pattern = "^[A-Za-z0-9][-._A-Za-z0-9]*$")
    )]
    pub(crate) broker_name: Option<String>,

    /// When true, the group takes no new messages, and consumers finish those that it has. Producers are directed to
    /// other groups first. Once `status.groups` says `Drained`, the group may be removed. False puts it back into
    /// service.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) drain: bool,
}

/// Volume of each broker.
#[derive(KubeSchema, Serialize, Deserialize, Debug, Clone, PartialEq)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Storage {
    /// Size of the volume, such as `100Gi`. It can grow while the brokers run, if the storage class allows it; if not, it may be set back to
    /// `status.volumeSize`. For a size below that, the brokers are replaced one by one.
    #[schemars(schema_with = "size_schema")]
    #[x_kube(validation = rules::size_suffices())]
    pub(crate) size: Quantity,

    /// Storage class of the volumes. Defaults to the default class of the Kubernetes cluster. For another class, the
    /// brokers are replaced one by one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub(crate) storage_class_name: Option<String>,

    /// What happens to the volume of a broker that is removed, because `replicas` is lowered or its group is removed.
    /// The remaining brokers have all messages, and a removed group was drained.
    #[serde(default)]
    pub(crate) when_scaled: WhenScaled,

    /// What happens to all volumes when the RaftCluster is deleted. With `Delete`, all messages are deleted too.
    #[serde(default)]
    pub(crate) when_deleted: WhenScaled,

    /// Additional labels of the volume claims. A change does not restart brokers.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(schema_with = "labels_schema")]
    #[x_kube(validation = rules::labels_not_owned())]
    pub(crate) labels: BTreeMap<String, String>,

    /// Additional annotations of the volume claims. A change does not restart brokers.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(schema_with = "labels_schema")]
    #[x_kube(validation = rules::labels_not_owned())]
    pub(crate) annotations: BTreeMap<String, String>,
}

/// What happens to a volume that is no longer needed.
#[derive(JsonSchema, Serialize, Deserialize, Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum WhenScaled {
    /// It is kept, and used again when `replicas` grows, or the group or the RaftCluster comes back.
    #[default]
    Retain,
    /// It is deleted. When `replicas` shrinks, this happens after the broker has left its group.
    Delete,
}

/// Image of the brokers.
#[derive(KubeSchema, Serialize, Deserialize, Debug, Clone, PartialEq, Eq, Default)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Image {
    /// Full name with tag or digest. Defaults to the image that the operator was installed with.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 512))]
    #[x_kube(validation = rules::image_name())]
    pub(crate) name: Option<String>,

    /// When a node pulls the image. Defaults to Kubernetes' own rule.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) pull_policy: Option<PullPolicy>,

    /// Names of Secrets for pulling the image.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16), inner(length(min = 1, max = 253)))]
    #[x_kube(merge_strategy = kube::core::ListMerge::Set)]
    pub(crate) pull_secrets: Vec<String>,
}

impl Image {
    fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// When a node pulls an image.
#[derive(JsonSchema, Serialize, Deserialize, Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PullPolicy {
    /// Before every start.
    Always,
    /// When the node does not have it.
    IfNotPresent,
    /// Never.
    Never,
}

impl PullPolicy {
    /// Returns the value as Kubernetes spells it.
    #[must_use]
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Always => "Always",
            Self::IfNotPresent => "IfNotPresent",
            Self::Never => "Never",
        }
    }
}

/// Timing of leader election. The defaults suit nodes in one data centre.
#[derive(JsonSchema, Serialize, Deserialize, Debug, Clone, Copy, PartialEq, Eq)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct RaftTiming {
    /// Time between heartbeats of a leader. Unit: ms.
    #[schemars(range(min = 5, max = 10_000), extend("format" = "int32"))]
    pub(crate) heartbeat_ms: u32,
    /// Shortest time without a heartbeat after which a broker asks for votes. Unit: ms.
    #[schemars(range(min = 10, max = 60_000), extend("format" = "int32"))]
    pub(crate) election_timeout_min_ms: u32,
    /// Longest time without a heartbeat after which a broker asks for votes. Unit: ms.
    #[schemars(range(min = 10, max = 120_000), extend("format" = "int32"))]
    pub(crate) election_timeout_max_ms: u32,
}

impl Default for RaftTiming {
    /// Returns the broker's own defaults.
    fn default() -> Self {
        Self {
            heartbeat_ms: 75,
            election_timeout_min_ms: 225,
            election_timeout_max_ms: 375,
        }
    }
}

/// Where clients find the brokers.
#[derive(JsonSchema, Serialize, Deserialize, Debug, Clone, Copy, PartialEq, Eq, Default)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct NameServer {
    /// `Embedded`: inside the brokers of the first group, behind one Service.
    pub(crate) mode: NameServerMode,
}

/// Name servers of another installation. Brokers call them without TLS and without credentials.
#[derive(KubeSchema, Serialize, Deserialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ExistingNameServers {
    /// `HOST:PORT` of each.
    #[schemars(
        length(min = 1, max = 16),
        inner(length(max = 259), regex(pattern = r"^[^\s;,]+:[0-9]{1,5}$"))
    )]
    #[x_kube(merge_strategy = kube::core::ListMerge::Set)]
    pub(crate) addresses: Vec<String>,

    /// The `brokerClusterName` under which the brokers appear there. Defaults to the name of this cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(
        length(min = 1, max = 127),
        regex(pattern = "^[A-Za-z0-9][-._A-Za-z0-9]*$")
    )]
    pub(crate) cluster_name: Option<String>,

    /// One of `spec.listeners`, whose addresses are registered, for clients outside of Kubernetes. When absent, clients
    /// get addresses that work only inside.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = LISTENER_NAME_LENGTH_MAX))]
    pub(crate) listener: Option<String>,
}

/// Where the name servers run.
#[derive(JsonSchema, Serialize, Deserialize, Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum NameServerMode {
    /// Inside the brokers of the first group.
    #[default]
    Embedded,
}

/// What is merged into the pods that the operator builds.
#[derive(KubeSchema, Serialize, Deserialize, Debug, Clone, PartialEq, Default)]
#[serde(rename_all = "camelCase")]
pub(crate) struct PodTemplate {
    /// Labels and annotations of the pods.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) metadata: Option<PodMetadata>,
    /// Any field of a pod's `spec`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "free_form_schema")]
    pub(crate) spec: Option<serde_json::Value>,
}

/// Labels and annotations of the pods.
#[derive(KubeSchema, Serialize, Deserialize, Debug, Clone, PartialEq, Eq, Default)]
#[serde(rename_all = "camelCase")]
pub(crate) struct PodMetadata {
    /// Additional labels. Those of the operator cannot be replaced.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(schema_with = "labels_schema")]
    #[x_kube(validation = rules::labels_not_owned())]
    pub(crate) labels: BTreeMap<String, String>,
    /// Additional annotations.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(schema_with = "labels_schema")]
    #[x_kube(validation = rules::labels_not_owned())]
    pub(crate) annotations: BTreeMap<String, String>,
}

fn default_replicas() -> u32 {
    3
}

fn default_groups() -> Vec<Group> {
    vec![Group {
        broker_name: None,
        name: "broker-a".to_owned(),
        drain: false,
    }]
}

fn enabled() -> bool {
    true
}

fn replicas_schema(_: &mut SchemaGenerator) -> Schema {
    json_schema!({"type": "integer", "format": "int32", "minimum": 1, "maximum": REPLICAS_MAX})
}

/// The schema of a size, without the two kilobytes of description that come with `Quantity`.
fn size_schema(_: &mut SchemaGenerator) -> Schema {
    json_schema!({
        "x-kubernetes-int-or-string": true,
        "maxLength": 32
    })
}

fn config_schema(_: &mut SchemaGenerator) -> Schema {
    json_schema!({
        "type": "object",
        "maxProperties": CONFIG_KEYS_MAX,
        "additionalProperties": {"type": "string", "maxLength": CONFIG_VALUE_LENGTH_MAX}
    })
}

fn labels_schema(_: &mut SchemaGenerator) -> Schema {
    json_schema!({
        "type": "object",
        "maxProperties": 64,
        "additionalProperties": {"type": "string", "maxLength": 4096}
    })
}

fn free_form_schema(_: &mut SchemaGenerator) -> Schema {
    json_schema!({"type": "object", "x-kubernetes-preserve-unknown-fields": true})
}

#[cfg(test)]
mod tests;
