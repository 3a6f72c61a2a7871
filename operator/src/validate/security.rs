//! Checks `spec.tls` and `spec.auth`, and that nothing else in the specification contradicts them.

use k8s_openapi::api::core::v1::PodTemplateSpec;
use kube::ResourceExt as _;

use super::{Invalid, invalid};
use crate::crd::rules::{AUTH_CONFIG_KEYS, TLS_CONFIG_KEYS};
use crate::crd::{RaftCluster, RaftClusterSpec, Tls};
use crate::names::{
    self, ANNOTATION_RENEW, ANNOTATION_ROTATE_CA, ANNOTATION_ROTATE_CREDENTIALS, AUTH_VOLUME,
    CONTAINER, PEER_TLS_VOLUME, TLS_VOLUME, secret_path,
};
use crate::pki::canonical_name;

/// Keys with which brokers would lock the operator out.
const LOCKING_KEYS: [&str; 3] = ["aclEnable", "authenticationEnabled", "authorizationEnabled"];

/// What the annotations of a resource ask for. Each new value is one request.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Requests {
    pub(crate) renew_certificates: Option<String>,
    pub(crate) rotate_ca: Option<String>,
    pub(crate) rotate_credentials: Option<String>,
}

impl Requests {
    pub(super) fn of(cluster: &RaftCluster) -> Self {
        let value = |key: &str| {
            cluster
                .annotations()
                .get(key)
                .filter(|value| !value.is_empty())
                .cloned()
        };
        Self {
            renew_certificates: value(ANNOTATION_RENEW),
            rotate_ca: value(ANNOTATION_ROTATE_CA),
            rotate_credentials: value(ANNOTATION_ROTATE_CREDENTIALS),
        }
    }
}

pub(crate) fn check(
    name: &str,
    spec: &RaftClusterSpec,
    pod: &PodTemplateSpec,
) -> Result<(), Invalid> {
    for (key, value) in &spec.config {
        let key = key.as_str();
        let message = if spec.tls.is_some() && TLS_CONFIG_KEYS.contains(&key) {
            "is decided by spec.tls; remove it"
        } else if spec.auth.is_some() && AUTH_CONFIG_KEYS.contains(&key) {
            "is decided by spec.auth; remove it"
        } else if LOCKING_KEYS.contains(&key) && value.trim().eq_ignore_ascii_case("true") {
            "would lock the operator out; use spec.auth instead"
        } else {
            continue;
        };
        return Err(invalid(&format!("spec.config.{key}"), message));
    }
    if let Some(tls) = &spec.tls {
        check_tls(name, tls)?;
    }
    if spec.tls.is_some() || spec.auth.is_some() {
        check_secret_volumes(pod, &[TLS_VOLUME, PEER_TLS_VOLUME, AUTH_VOLUME])?;
    }
    Ok(())
}

fn check_tls(cluster: &str, tls: &Tls) -> Result<(), Invalid> {
    if tls.secret_name.is_some() && tls.issuer_ref.is_some() {
        return Err(invalid(
            "spec.tls",
            "must not have both secretName and issuerRef",
        ));
    }
    if let Some(name) = tls
        .extra_names
        .iter()
        .find(|name| canonical_name(name).is_none())
    {
        return Err(invalid(
            "spec.tls.extraNames",
            format!("{name:?} is neither a DNS name nor an IP address"),
        ));
    }
    let own = [names::ca(cluster), names::broker_tls(cluster)];
    let mut named = tls.secret_name.iter().chain(&tls.client_ca_secret_name);
    match named.find(|name| own.contains(name)) {
        Some(name) => Err(invalid(
            "spec.tls",
            format!("{name} is the name of a Secret of the operator; use another"),
        )),
        None => Ok(()),
    }
}

/// Checks that a pod template leaves these volumes of the operator, and their paths, alone.
pub(super) fn check_secret_volumes(pod: &PodTemplateSpec, owned: &[&str]) -> Result<(), Invalid> {
    let Some(spec) = &pod.spec else {
        return Ok(());
    };
    for &own in owned {
        let path = secret_path(own);
        let brokers = spec
            .containers
            .iter()
            .filter(|container| container.name == CONTAINER);
        let mut mounts = brokers.flat_map(|broker| broker.volume_mounts.iter().flatten());
        let mut volumes = spec.volumes.iter().flatten();
        if volumes.any(|volume| volume.name == own) || mounts.any(|mount| mount.mount_path == path)
        {
            let message = format!(
                "the volume '{own}' and the path {path} belong to the operator; use others"
            );
            return Err(invalid("spec.podTemplate.spec", message));
        }
    }
    Ok(())
}
