//! Checks `spec.backup` and `spec.restoreFrom`, and that nothing else in the specification contradicts them.

use std::path::Path;

use k8s_openapi::api::core::v1::{PodTemplateSpec, VolumeMount};
use k8s_openapi::jiff::Timestamp;

use super::security::check_secret_volumes;
use super::{Invalid, invalid};
use crate::crd::rules::{BACKUP_CONFIG_KEYS, RESTORE_CONFIG_KEYS};
use crate::crd::{RaftClusterSpec, RestoreFrom};
use crate::names::{
    ARCHIVE_KEY_VOLUME, ARCHIVE_VOLUME, CONTAINER, RESTORE_KEY_VOLUME, RESTORE_VOLUME,
};

pub(super) fn check(spec: &RaftClusterSpec, pod: &PodTemplateSpec) -> Result<(), Invalid> {
    if let Some(backup) = &spec.backup {
        check_config(spec, "spec.backup", &BACKUP_CONFIG_KEYS)?;
        check_folder("spec.backup.url", &backup.url, pod)?;
        check_secret_volumes(pod, &[ARCHIVE_VOLUME, ARCHIVE_KEY_VOLUME])?;
    }
    if let Some(restore) = &spec.restore_from {
        check_config(spec, "spec.restoreFrom", &RESTORE_CONFIG_KEYS)?;
        check_restore(spec, restore, pod)?;
        check_secret_volumes(pod, &[RESTORE_VOLUME, RESTORE_KEY_VOLUME])?;
    }
    Ok(())
}

pub(super) fn check_config(
    spec: &RaftClusterSpec,
    field: &str,
    keys: &[&str],
) -> Result<(), Invalid> {
    match keys.iter().find(|key| spec.config.contains_key(**key)) {
        Some(key) => Err(invalid(
            &format!("spec.config.{key}"),
            format!("is decided by {field}; remove it"),
        )),
        None => Ok(()),
    }
}

fn check_restore(
    spec: &RaftClusterSpec,
    restore: &RestoreFrom,
    pod: &PodTemplateSpec,
) -> Result<(), Invalid> {
    let field = "spec.restoreFrom.url";
    match &restore.url {
        Some(url) => check_folder(field, url, pod)?,
        None if spec.backup.is_none() && !restore.import => {
            return Err(invalid(field, "is needed without spec.backup"));
        }
        None => {}
    }
    if let Some(time) = &restore.time {
        let field = "spec.restoreFrom.time";
        if restore.backup_name.is_some() {
            return Err(invalid(field, "must not be set together with backupName"));
        }
        if time.parse::<Timestamp>().is_err() {
            return Err(invalid(
                field,
                "must be a time such as 2026-01-31T12:00:00Z",
            ));
        }
    }
    let is_group = |name: &&String| spec.groups.iter().any(|group| group.name == **name);
    match restore.timelines.keys().find(|name| !is_group(name)) {
        Some(name) => Err(invalid(
            "spec.restoreFrom.timelines",
            format!("{name} is not one of spec.groups"),
        )),
        None => Ok(()),
    }
}

/// A broker can write only to its own volume, where an archive would be lost together with the log.
fn check_folder(field: &str, url: &str, pod: &PodTemplateSpec) -> Result<(), Invalid> {
    let Some(folder) = url.strip_prefix("file://") else {
        return Ok(());
    };
    let containers = pod.spec.iter().flat_map(|spec| &spec.containers);
    let brokers = containers.filter(|container| container.name == CONTAINER);
    let mut mounts = brokers.flat_map(|broker| broker.volume_mounts.iter().flatten());
    if mounts.any(|mount: &VolumeMount| Path::new(folder).starts_with(&mount.mount_path)) {
        return Ok(());
    }
    let message = format!(
        "{folder} must be on a volume that all brokers share: mount one in the container {CONTAINER} \
         with spec.podTemplate"
    );
    Err(invalid(field, message))
}
