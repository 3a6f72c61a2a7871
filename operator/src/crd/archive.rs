//! The archive of a `RaftCluster` and the restore from one, in its specification and its status.

use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use kube::KubeSchema;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};

use super::{GROUPS_MAX, rules};

/// Longest time for which something is kept in an archive, except for ever: ten years. Unit: hours.
pub(super) const KEEP_HOURS_MAX: u32 = 10 * 366 * 24;

/// Longest URL of an archive. Unit: characters.
const URL_LENGTH_MAX: usize = 1024;

/// Longest name of a backup, of a timeline, or of a cluster in an archive. Unit: characters.
const NAME_LENGTH_MAX: usize = 128;

/// The archive to which the leader of each group uploads its log.
#[derive(KubeSchema, Serialize, Deserialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Backup {
    /// `s3://BUCKET/PREFIX`, `gs://BUCKET/PREFIX`, `az://CONTAINER/PREFIX`, or `file:///FOLDER` on a shared volume that
    /// `podTemplate` mounts. Options follow a question mark: `s3://b/p?endpoint=https://s3.example&region=eu`.
    #[schemars(length(min = 1, max = URL_LENGTH_MAX))]
    #[x_kube(validation = rules::archive_url(), validation = rules::url_without_secrets())]
    pub(crate) url: String,

    /// Secret with the credentials for the bucket, under names such as `AWS_ACCESS_KEY_ID` and
    /// `AWS_SECRET_ACCESS_KEY`. Its `ca.crt` is trusted for the endpoint. When absent, the brokers use the workload
    /// identity of their ServiceAccount. A change of its content does not restart brokers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub(crate) credentials_secret_name: Option<String>,

    /// Secret whose entry `keys` has one key of 32 bytes in base64 on each line. The first encrypts, and all decrypt.
    /// Keep a copy outside of Kubernetes: nothing can be restored without it. A cluster with users begins
    /// no archive without it, unless `allowUnencrypted` is true.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub(crate) encryption_key_secret_name: Option<String>,

    /// Archives without a key, although whoever can read the bucket then has the secrets of the users.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) allow_unencrypted: bool,

    /// How far back a restore can go. Backups are kept for as long as they say. Unit: hours.
    #[serde(default = "default_retention_hours")]
    #[schemars(range(min = 1, max = KEEP_HOURS_MAX), extend("format" = "int32"))]
    pub(crate) retention_hours: u32,
}

/// The archive from which new groups get their data.
#[derive(KubeSchema, Serialize, Deserialize, Debug, Clone, PartialEq, Eq, Default)]
#[serde(rename_all = "camelCase")]
pub(crate) struct RestoreFrom {
    /// As in `spec.backup`, whose value is the default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = URL_LENGTH_MAX))]
    #[x_kube(validation = rules::archive_url(), validation = rules::url_without_secrets())]
    pub(crate) url: Option<String>,

    /// As in `spec.backup`, whose value is the default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub(crate) credentials_secret_name: Option<String>,

    /// As in `spec.backup`, whose value is the default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub(crate) encryption_key_secret_name: Option<String>,

    /// Name of the cluster that wrote the archive. Defaults to the name of this one. Each group is restored from the
    /// group of the same name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = NAME_LENGTH_MAX))]
    pub(crate) cluster_name: Option<String>,

    /// The moment whose state is restored, such as `2026-01-31T12:00:00Z`. Without this and `backupName`, everything in
    /// the archive is restored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(extend("format" = "date-time"))]
    pub(crate) time: Option<String>,

    /// The backup to restore: a name from the status of a RaftBackup, which is not the name of that resource.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = NAME_LENGTH_MAX))]
    #[x_kube(validation = rules::backup_name())]
    pub(crate) backup_name: Option<String>,

    /// The timeline to restore, by group. It is needed only if condition Progressing lists several.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(schema_with = "timelines_schema")]
    pub(crate) timelines: BTreeMap<String, String>,

    /// When true, a group of which the bucket has nothing starts empty; otherwise it waits. A group whose bucket cannot
    /// be read always waits.
    #[serde(default)]
    pub(crate) if_present: bool,

    /// When true, each new group waits until `raftmq import --to` has sent it the data of a RocketMQ group. No other
    /// field may be set then.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) import: bool,
}

/// The archive of a group, as its leader has reported it. The times are updated every five minutes.
#[derive(JsonSchema, Serialize, Deserialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ArchiveStatus {
    /// The history of the group to which the log is uploaded. Each restore and each recovery starts a new one.
    pub(crate) timeline: String,
    /// Earliest moment that can be restored.
    pub(crate) restorable_from: MicroTime,
    /// Latest moment that can be restored.
    pub(crate) restorable_until: MicroTime,
}

/// What `spec.restoreFrom` means for a group. Each phase is recorded before the operator acts on it.
#[derive(JsonSchema, Serialize, Deserialize, Debug, Clone, PartialEq, Eq, Default)]
#[serde(rename_all = "camelCase")]
pub(crate) struct RestoreStatus {
    /// How far it is.
    pub(crate) phase: RestorePhase,
    /// Whether the group was added to a cluster that existed. It then starts empty if the archive has nothing of it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) added_later: bool,
    /// Pod of the broker that downloads the archive.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) pod: Option<String>,
    /// Incarnation of its empty data directory; it gets a new one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) incarnation: Option<String>,
    /// The timeline that was found in the archive.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) timeline: Option<String>,
    /// The moment that was found there. A restore to the end of an archive that still grows gets a later one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) time: Option<MicroTime>,
    /// Other groups that the archive had then, and that the specification did not list.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) left_out: Vec<String>,
}

/// How far the restore of a group is.
#[derive(JsonSchema, Serialize, Deserialize, Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum RestorePhase {
    /// The group waits until it is known what the archive has.
    #[default]
    Pending,
    /// One broker downloads the archive.
    Restoring,
    /// The group was formed from the archive.
    Restored,
    /// The group starts without data.
    Skipped,
}

fn default_retention_hours() -> u32 {
    7 * 24
}

fn timelines_schema(_: &mut SchemaGenerator) -> Schema {
    json_schema!({
        "type": "object",
        "maxProperties": GROUPS_MAX,
        "additionalProperties": {"type": "string", "minLength": 1, "maxLength": NAME_LENGTH_MAX}
    })
}
