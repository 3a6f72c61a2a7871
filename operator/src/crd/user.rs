//! `RaftUser`: a user of a `RaftCluster` with its permissions. Unlike a topic, the user belongs to its resource
//! entirely: what the resource does not grant is taken away.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::core::Rule;
use kube::{CustomResource, KubeSchema, ResourceExt as _};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::rules;
use super::{ClusterRef, DeclaredStatus};
use crate::names::INNER_USER;

/// Longest name of a user. Unit: characters.
const USERNAME_LENGTH_MAX: usize = 64;
/// Longest name of the resource and of its Secret, which leaves room for a suffix. Unit: characters.
const OBJECT_NAME_LENGTH_MAX: usize = 100;
/// Largest number of permissions, and of topics, groups or addresses in one of them.
const LIST_MAX: usize = 32;
/// A name, a prefix followed by `*`, or `*` alone.
const NAME_OR_PREFIX: &str = "^[%|a-zA-Z0-9_-]*[*]?$";

/// A user on every broker name of a RaftCluster. The operator generates its secret key, and writes what an application
/// needs into a Secret.
#[derive(CustomResource, KubeSchema, Serialize, Deserialize, Debug, Clone, PartialEq)]
#[kube(
    group = "raftmq.io",
    version = "v1alpha1",
    kind = "RaftUser",
    plural = "raftusers",
    shortname = "ruser",
    category = "mq",
    namespaced,
    status = "RaftUserStatus",
    derive = "PartialEq",
    doc = "A user of a RaftCluster.",
    validation = name_fits(),
    validation = name_is_not_reserved(),
    validation = rules::name_stays("username"),
    validation = rules::name_stays("secretName"),
    printcolumn(
        name = "User", type_ = "string", json_path = ".status.name",
        description = "Access key that clients use"
    ),
    printcolumn(name = "Cluster", type_ = "string", json_path = ".spec.clusterRef.name"),
    printcolumn(name = "Secret", type_ = "string", json_path = ".status.secretName"),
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
    printcolumn(name = "Super", type_ = "boolean", json_path = ".spec.super", priority = 1),
    printcolumn(name = "Rotation", type_ = "string", json_path = ".status.rotation.phase", priority = 1)
)]
#[x_kube(validation = super_has_no_permissions(), validation = own_key_has_no_trigger())]
#[serde(rename_all = "camelCase")]
pub(crate) struct RaftUserSpec {
    /// The RaftCluster that has the user.
    pub(crate) cluster_ref: ClusterRef,

    /// Name of the user, which clients call the access key. Defaults to the name of the resource. It cannot be changed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = USERNAME_LENGTH_MAX), regex(pattern = "^[a-zA-Z0-9_.@-]+$"))]
    pub(crate) username: Option<String>,

    /// Name of the Secret that the operator creates for the application. Defaults to the name of the resource. It
    /// cannot be changed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = OBJECT_NAME_LENGTH_MAX), regex(pattern = "^[a-z0-9]([-a-z0-9]*[a-z0-9])?$"))]
    pub(crate) secret_name: Option<String>,

    /// A Secret of yours whose entry `secretKey` is the user's secret key, instead of a generated one. A new value there
    /// begins a rotation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(
        length(min = 1, max = 253),
        regex(pattern = "^[a-z0-9]([-.a-z0-9]*[a-z0-9])?$")
    )]
    pub(crate) key_secret_name: Option<String>,

    /// What the user may do; everything else is refused. A name wins over a prefix, a longer prefix over a shorter one,
    /// and then Deny over Allow.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = LIST_MAX))]
    pub(crate) permissions: Vec<Permission>,

    /// Whether the user may do everything, including the management of other users.
    #[serde(default, rename = "super")]
    pub(crate) is_super: bool,

    /// Whether all requests of the user are refused. It keeps its secret key.
    #[serde(default)]
    pub(crate) disabled: bool,

    /// How the secret key is replaced.
    #[serde(default)]
    pub(crate) rotation: KeyRotation,
}

impl RaftUser {
    /// Returns its name at the brokers.
    #[must_use]
    pub(crate) fn username(&self) -> String {
        let name = self.spec.username.clone();
        name.unwrap_or_else(|| self.name_any())
    }

    /// Returns the name of the application's Secret.
    #[must_use]
    pub(crate) fn secret_name(&self) -> String {
        let name = self.spec.secret_name.clone();
        name.unwrap_or_else(|| self.name_any())
    }
}

/// Allows or denies actions on topics, consumer groups or the cluster.
#[derive(KubeSchema, Serialize, Deserialize, Debug, Clone, PartialEq, Eq)]
#[x_kube(validation = names_a_resource(), validation = actions_fit())]
#[serde(rename_all = "camelCase")]
pub(crate) struct Permission {
    /// Names of topics. A `*` at the end stands for any rest.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(min = 1, max = LIST_MAX), inner(length(min = 1, max = 127), regex(pattern = NAME_OR_PREFIX)))]
    pub(crate) topics: Vec<String>,

    /// Names of consumer groups. A `*` at the end stands for any rest.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(min = 1, max = LIST_MAX), inner(length(min = 1, max = 120), regex(pattern = NAME_OR_PREFIX)))]
    pub(crate) groups: Vec<String>,

    /// Whether this applies to the cluster itself: its status, configuration and members.
    #[serde(default)]
    pub(crate) cluster: bool,

    /// A producer needs Pub on its topics. A consumer needs Sub on its topics and on its group.
    #[schemars(length(min = 1, max = 8))]
    pub(crate) actions: Vec<PermissionAction>,

    /// Whether the actions are allowed or denied.
    #[serde(default)]
    pub(crate) decision: Decision,

    /// Addresses or CIDR ranges of the clients that this applies to. Defaults to all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(min = 1, max = LIST_MAX), inner(length(max = 49)))]
    #[x_kube(validation = sources_are_addresses())]
    pub(crate) source_ips: Vec<String>,
}

/// An action, as RocketMQ names it.
#[derive(
    JsonSchema, Serialize, Deserialize, Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord,
)]
pub(crate) enum PermissionAction {
    All,
    Pub,
    Sub,
    Create,
    Update,
    Delete,
    Get,
    List,
}

impl PermissionAction {
    /// Returns RocketMQ's word for it.
    #[must_use]
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::All => "All",
            Self::Pub => "Pub",
            Self::Sub => "Sub",
            Self::Create => "Create",
            Self::Update => "Update",
            Self::Delete => "Delete",
            Self::Get => "Get",
            Self::List => "List",
        }
    }
}

/// Whether actions are allowed or denied.
#[derive(JsonSchema, Serialize, Deserialize, Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Decision {
    #[default]
    Allow,
    Deny,
}

/// How a secret key is replaced.
#[derive(JsonSchema, Serialize, Deserialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct KeyRotation {
    /// Any text, such as a date. Each new value replaces the secret key; removing it does not.
    #[serde(skip_serializing_if = "String::is_empty")]
    #[schemars(length(max = 64))]
    pub(crate) trigger: String,

    /// How long the old key stays valid once the Secret has the new one. A change also applies to a rotation that is
    /// under way. Unit: s.
    #[schemars(range(min = 0, max = 31_536_000), extend("format" = "int32"))]
    pub(crate) grace_seconds: u32,
}

impl Default for KeyRotation {
    fn default() -> Self {
        Self {
            trigger: String::new(),
            grace_seconds: 86_400,
        }
    }
}

/// What the operator reports about a user.
#[derive(JsonSchema, Serialize, Deserialize, Debug, Clone, PartialEq, Default)]
#[serde(rename_all = "camelCase")]
pub(crate) struct RaftUserStatus {
    #[serde(flatten)]
    pub(crate) declared: DeclaredStatus,
    /// The Secret for the application, once it is written.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) secret_name: Option<String>,
    /// The newest rotation that has begun.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) rotation: Option<KeyRotationStatus>,
}

/// The progress of a rotation.
#[derive(JsonSchema, Serialize, Deserialize, Debug, Clone, PartialEq)]
#[serde(rename_all = "camelCase")]
pub(crate) struct KeyRotationStatus {
    /// The value of `spec.rotation.trigger` that began it.
    pub(crate) trigger: String,
    /// Distributing: the new key is on its way to the brokers and the Secret. Grace: the Secret has it, and both keys
    /// are valid. Revoking: some brokers may still accept the old key. Done: none does.
    pub(crate) phase: KeyRotationPhase,
    /// When the grace period ends.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) grace_ends_at: Option<Time>,
}

/// A phase of a rotation.
#[derive(JsonSchema, Serialize, Deserialize, Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum KeyRotationPhase {
    Distributing,
    Grace,
    Revoking,
    Done,
}

fn name_fits() -> Rule {
    let (long, short) = (OBJECT_NAME_LENGTH_MAX, USERNAME_LENGTH_MAX);
    rules::rule(
        &format!("self.metadata.name.size() <= (has(self.spec.username) ? {long} : {short})"),
        &format!("metadata.name may have {short} characters, or {long} if spec.username is set"),
    )
}

fn name_is_not_reserved() -> Rule {
    rules::rule(
        &format!(
            "(has(self.spec.username) ? self.spec.username : self.metadata.name) != '{INNER_USER}'"
        ),
        &format!("{INNER_USER} is the user of the brokers and the operator: choose another name"),
    )
}

fn super_has_no_permissions() -> Rule {
    rules::rule(
        "!self.super || !has(self.permissions) || self.permissions.size() == 0",
        "a super user may do everything, whatever permissions says: remove one of the two",
    )
}

fn own_key_has_no_trigger() -> Rule {
    rules::rule(
        "!has(self.keySecretName) || !has(self.rotation) || !has(self.rotation.trigger) || self.rotation.trigger == ''",
        "with keySecretName, change the key in that Secret: remove rotation.trigger",
    )
}

fn names_a_resource() -> Rule {
    rules::rule(
        "has(self.topics) || has(self.groups) || self.cluster",
        "a permission needs topics, groups or cluster: true",
    )
}

fn actions_fit() -> Rule {
    rules::rule(
        "has(self.topics) || !('Pub' in self.actions) && (has(self.groups) || !('Sub' in self.actions))",
        "Pub applies only to topics, and Sub only to topics and groups",
    )
}

/// Kubernetes 1.30 has neither `isIP` nor `isCIDR`. The brokers refuse what only looks like an IPv6 address.
fn sources_are_addresses() -> Rule {
    let byte = "(25[0-5]|(2[0-4]|1[0-9]|[1-9])?[0-9])";
    let v4 = format!("({byte}[.]){{3}}{byte}(/(3[0-2]|[12]?[0-9]))?");
    let v6 = "([0-9A-Fa-f]{0,4}:){2,8}[0-9A-Fa-f]{0,4}(/(12[0-8]|(1[01]|[1-9])?[0-9]))?";
    rules::rule(
        &format!("self.all(one, one.matches('^({v4}|{v6})$'))"),
        "sourceIps must be addresses or ranges, such as 10.0.0.7 or 10.0.0.0/8",
    )
}
