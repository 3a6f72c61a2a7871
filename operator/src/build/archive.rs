//! What `spec.backup` and `spec.restoreFrom` add to the configuration and the pods of a group.
//!
//! Pods mount the user's Secrets themselves, so the operator never reads the keys of a bucket. The keys for a restore
//! do nothing until the file of one pod has `restoreInto`.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::PodTemplateSpec;
use serde_json::json;

use super::{hash_of, security::mount_secret};
use crate::names::{
    ANNOTATION_RESTORE, ARCHIVE_KEY_VOLUME, ARCHIVE_VOLUME, ENCRYPTION_KEYS, GroupId,
    RESTORE_KEY_VOLUME, RESTORE_VOLUME, secret_path,
};
use crate::validate::ValidCluster;

/// A volume, and the Secret in it if there is one.
type Mount<'a> = (&'static str, Option<&'a String>);

/// Returns the credentials and the encryption keys of the archive, and those of the restore.
fn mounts(cluster: &ValidCluster) -> [Mount<'_>; 4] {
    let (backup, restore) = (&cluster.spec.backup, &cluster.spec.restore_from);
    let (backup, restore) = (backup.as_ref(), restore.as_ref());
    [
        (
            ARCHIVE_VOLUME,
            backup.and_then(|one| one.credentials_secret_name.as_ref()),
        ),
        (
            ARCHIVE_KEY_VOLUME,
            backup.and_then(|one| one.encryption_key_secret_name.as_ref()),
        ),
        (
            RESTORE_VOLUME,
            restore.and_then(|one| one.credentials_secret_name.as_ref()),
        ),
        (
            RESTORE_KEY_VOLUME,
            restore.and_then(|one| one.encryption_key_secret_name.as_ref()),
        ),
    ]
}

/// Returns the names of the Secrets that pods mount for the archive and the restore.
pub(crate) fn archive_secrets(cluster: &ValidCluster) -> BTreeSet<String> {
    let mounts = mounts(cluster).into_iter();
    mounts.filter_map(|(_, secret)| secret.cloned()).collect()
}

/// Returns the keys for `broker.conf`.
pub(super) fn keys(cluster: &ValidCluster, group: &GroupId) -> Vec<(&'static str, String)> {
    let (backup, restore) = (&cluster.spec.backup, &cluster.spec.restore_from);
    let [credentials, key, restore_credentials, restore_key] =
        mounts(cluster).map(|(volume, secret)| secret.map(|_| secret_path(volume)));
    let file = |folder: Option<String>| folder.map(|folder| format!("{folder}/{ENCRYPTION_KEYS}"));
    let mut keys = Vec::new();
    if let Some(backup) = backup {
        keys.extend([
            ("archiveUrl", Some(backup.url.clone())),
            ("archiveCredentialsPath", credentials.clone()),
            ("archiveEncryptionKeyPath", file(key.clone())),
            (
                "archiveRetentionHours",
                Some(backup.retention_hours.to_string()),
            ),
        ]);
    }
    if cluster.imports() {
        keys.push(("restoreFromImport", Some("true".to_owned())));
    } else if let Some(restore) = restore {
        let url = backup.as_ref().map(|backup| backup.url.clone());
        keys.extend([
            ("restoreUrl", restore.url.clone().or(url)),
            (
                "restoreCredentialsPath",
                restore_credentials.or(credentials),
            ),
            ("restoreEncryptionKeyPath", file(restore_key.or(key))),
            ("restoreClusterName", restore.cluster_name.clone()),
            (
                "restoreTimeline",
                restore.timelines.get(&group.group).cloned(),
            ),
            ("restoreTime", restore.time.clone()),
            ("restoreBackup", restore.backup_name.clone()),
        ]);
    }
    if !keys.is_empty() {
        // A restore prefers timelines with its own label, so that of a clone is not taken for the original's.
        let label = format!("{}/{}", cluster.namespace, cluster.name);
        keys.push(("archiveLabel", Some(label)));
    }
    let keys = keys.into_iter();
    keys.filter_map(|(key, value)| Some((key, value?)))
        .collect()
}

/// Returns a hash of where and what the brokers of a group restore; `None` without `spec.restoreFrom`.
pub(crate) fn restore_source(cluster: &ValidCluster, group: &GroupId) -> Option<String> {
    cluster.spec.restore_from.as_ref()?;
    Some(hash_of(&json!([keys(cluster, group), mounts(cluster)])))
}

/// Gives the broker its Secrets, and notes what it would restore.
pub(super) fn equip(pod: &mut PodTemplateSpec, cluster: &ValidCluster, group: &GroupId) {
    for (volume, secret) in mounts(cluster) {
        if let Some(secret) = secret {
            mount_secret(pod, volume, secret);
        }
    }
    if cluster.spec.backup.iter().any(|one| one.allow_unencrypted) {
        super::pod::set_variable(pod, "RAFTMQ_ARCHIVE_ALLOW_UNENCRYPTED", "true");
    }
    if let Some(source) = restore_source(cluster, group) {
        let metadata = pod.metadata.get_or_insert_default();
        let annotations = metadata.annotations.get_or_insert_default();
        annotations.insert(ANNOTATION_RESTORE.to_owned(), source);
    }
}
