//! `RaftBackup`: named points in the archives of a `RaftCluster`, made once or on a schedule.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use kube::{CustomResource, KubeSchema};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::archive::KEEP_HOURS_MAX;
use super::{LocalClusterRef, rules};

/// Longest name of a `RaftBackup`. With a time appended, it must fit the brokers' limit of 128. Unit: characters.
const NAME_LENGTH_MAX: usize = 100;

/// A backup of every group of a RaftCluster with `spec.backup`: a named point in its archive, which the archive's
/// retention spares. Deleting this resource, the cluster or the namespace deletes no backup.
#[derive(CustomResource, KubeSchema, Serialize, Deserialize, Debug, Clone, PartialEq)]
#[kube(
    group = "raftmq.io",
    version = "v1alpha1",
    kind = "RaftBackup",
    plural = "raftbackups",
    shortname = "rbackup",
    category = "mq",
    namespaced,
    status = "RaftBackupStatus",
    derive = "PartialEq",
    doc = "A backup of a RaftCluster, made once or on a schedule.",
    validation = rules::leaves_room_for_time(NAME_LENGTH_MAX),
    printcolumn(name = "Cluster", type_ = "string", json_path = ".spec.clusterRef.name"),
    printcolumn(name = "Schedule", type_ = "string", json_path = ".spec.schedule"),
    printcolumn(
        name = "Ready", type_ = "string",
        json_path = ".status.conditions[?(@.type==\"Ready\")].status"
    ),
    printcolumn(
        name = "Newest", type_ = "string", json_path = ".status.backups[0].name",
        description = "Name of the newest backup, for restoreFrom.backupName"
    ),
    printcolumn(
        name = "Reason", type_ = "string",
        json_path = ".status.conditions[?(@.type==\"Ready\")].reason"
    ),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp")
)]
#[serde(rename_all = "camelCase")]
pub(crate) struct RaftBackupSpec {
    /// The RaftCluster to back up.
    pub(crate) cluster_ref: LocalClusterRef,

    /// When further backups follow the first, which is made at once. A cron expression in UTC, such as `30 2 * * *` or
    /// `@daily`. When absent, there is only one backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 256))]
    pub(crate) schedule: Option<String>,

    /// How long each backup is kept; 0 is until you delete it from the archive. A change applies to later backups.
    /// Unit: hours.
    #[serde(default = "default_keep_hours")]
    #[schemars(range(min = 0, max = KEEP_HOURS_MAX), extend("format" = "int32"))]
    pub(crate) keep_hours: u32,

    /// When true, no backups are made. If one was missed, it is made as soon as this is false again.
    #[serde(default)]
    pub(crate) suspend: bool,
}

/// Status of a `RaftBackup`.
#[derive(KubeSchema, Serialize, Deserialize, Debug, Clone, PartialEq, Default)]
#[serde(rename_all = "camelCase")]
pub(crate) struct RaftBackupStatus {
    /// Generation of the specification that this status describes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) observed_generation: Option<i64>,
    /// When the newest complete backup was due.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) last_schedule_time: Option<Time>,
    /// When the next backup is due.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) next_schedule_time: Option<Time>,
    /// The backups that all groups have and that have not expired, the newest first. At most 100 are listed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[x_kube(merge_strategy = kube::core::ListMerge::Atomic)]
    pub(crate) backups: Vec<CompletedBackup>,
    /// Ready.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[x_kube(merge_strategy = kube::core::ListMerge::Map(vec!["type".to_owned()]))]
    pub(crate) conditions: Vec<Condition>,
}

impl RaftBackupStatus {
    /// Returns condition Ready.
    #[must_use]
    pub(crate) fn ready(&self) -> Option<&Condition> {
        let mut conditions = self.conditions.iter();
        conditions.find(|condition| condition.type_ == "Ready")
    }
}

/// A backup that every group has.
#[derive(JsonSchema, Serialize, Deserialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub(crate) struct CompletedBackup {
    /// What `restoreFrom.backupName` of a RaftCluster takes.
    pub(crate) name: String,
    /// When the first group made it. It has everything that was acknowledged before.
    pub(crate) time: Time,
    /// When the first group deletes it; absent if it is kept for ever.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) expires: Option<Time>,
}

fn default_keep_hours() -> u32 {
    30 * 24
}
