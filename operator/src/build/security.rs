//! What TLS and authentication add to the objects of a cluster. It follows the stages in the status, not the
//! specification.
//!
//! Paths are in `broker.conf`, so a release without these keys refuses to start rather than run open. Modes change
//! without a restart. They have files of their own, which only pods with the matching Secrets read.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use k8s_openapi::api::core::v1::{
    ConfigMap, PodTemplateSpec, SecretVolumeSource, Volume, VolumeMount,
};
use kube::core::{ApiResource, GroupVersionKind};
use serde_json::json;

use super::{Desired, cluster_metadata, hash_of};
use crate::crd::{AuthMode, IssuerRef, SecurityStatus, TlsStage};
use crate::domain;
use crate::names::{
    self, ANNOTATION_AUTH, ANNOTATION_DESIRED, ANNOTATION_TLS, AUTH_VOLUME, GroupId, NODES_PATH,
    PEER_TLS_VOLUME, TLS_VOLUME, secret_path,
};
use crate::pki::canonical_name;
use crate::secrets::{CERTIFICATE, CLIENT_CA, CREDENTIALS, PEER_CA, PRIVATE_KEY, SERVER_CA};
use crate::validate::ValidCluster;

const TLS_FILE: &str = "tls.conf";
const AUTH_FILE: &str = "auth.conf";

/// Only the group of the pod may read its Secrets.
const FILE_MODE: i32 = 0o440;

/// The keys of the broker that name a file: key, volume and file.
pub(crate) const TLS_FILES: [(&str, &str, &str); 9] = [
    ("tls.server.certPath", TLS_VOLUME, CERTIFICATE),
    ("tls.server.keyPath", TLS_VOLUME, PRIVATE_KEY),
    ("tls.server.trustCertPath", TLS_VOLUME, CLIENT_CA),
    ("tls.client.certPath", PEER_TLS_VOLUME, CERTIFICATE),
    ("tls.client.keyPath", PEER_TLS_VOLUME, PRIVATE_KEY),
    ("tls.client.trustCertPath", TLS_VOLUME, SERVER_CA),
    ("raftTlsCertPath", PEER_TLS_VOLUME, CERTIFICATE),
    ("raftTlsKeyPath", PEER_TLS_VOLUME, PRIVATE_KEY),
    ("raftTlsTrustCertPath", TLS_VOLUME, PEER_CA),
];

fn path(volume: &str, file: &str) -> String {
    format!("{}/{file}", secret_path(volume))
}

/// Returns the keys for `broker.conf`.
pub(super) fn keys(cluster: &ValidCluster) -> Vec<(&'static str, String)> {
    let mut keys = Vec::new();
    let Some(security) = &cluster.security else {
        return keys;
    };
    if security.has_tls() {
        let asks = security.client_certificates;
        let files = TLS_FILES
            .into_iter()
            .filter(|(_, _, file)| asks || *file != CLIENT_CA);
        keys.extend(files.map(|(key, volume, file)| (key, path(volume, file))));
        if asks {
            keys.push(("tls.server.authClient", "true".to_owned()));
            keys.push(("tls.server.need.client.auth", "require".to_owned()));
        }
        keys.extend([
            ("tls.test.mode.enable", "false".to_owned()),
            ("tls.client.authServer", "true".to_owned()),
            (
                "tls.client.serverName",
                names::server_name(&cluster.name, &cluster.namespace),
            ),
        ]);
    }
    if security.has_auth() {
        keys.extend([
            ("innerClientCredentialsPath", path(AUTH_VOLUME, CREDENTIALS)),
            ("authenticationEnabled", "true".to_owned()),
            ("authorizationEnabled", "true".to_owned()),
        ]);
    }
    keys
}

/// Returns `tls.server.mode`, `raftTlsMode` and `useTLS` of a pod with certificates.
pub(crate) fn tls_modes(stage: TlsStage) -> (&'static str, &'static str, bool) {
    match stage {
        TlsStage::Disabled | TlsStage::Offered => ("permissive", "permissive", false),
        TlsStage::Permissive => ("permissive", "enforcing", true),
        TlsStage::Enforcing => ("enforcing", "enforcing", true),
    }
}

/// Returns the files with the modes, by name.
pub(super) fn live_files(security: &SecurityStatus) -> [(String, String); 2] {
    let (server, peers, dials) = tls_modes(security.tls);
    let audits = security.auth != AuthMode::Enforcing;
    [
        (
            TLS_FILE.to_owned(),
            format!("tls.server.mode={server}\nraftTlsMode={peers}\nuseTLS={dials}\n"),
        ),
        (AUTH_FILE.to_owned(), format!("authAuditOnly={audits}\n")),
    ]
}

/// Gives the broker its Secrets and modes, and the variables with which commands in its container sign in.
pub(super) fn secure(pod: &mut PodTemplateSpec, cluster: &ValidCluster, group: &GroupId) {
    let Some(security) = &cluster.security else {
        return;
    };
    if security.has_tls() {
        let secrets = [
            (TLS_VOLUME, names::broker_tls(&cluster.name)),
            (PEER_TLS_VOLUME, group.peer_tls()),
        ];
        let variables = [
            ("RAFTMQ_TLS", "true".to_owned()),
            ("RAFTMQ_TLS_CA_FILE", path(TLS_VOLUME, SERVER_CA)),
            ("RAFTMQ_TLS_CERT_FILE", path(PEER_TLS_VOLUME, CERTIFICATE)),
            ("RAFTMQ_TLS_KEY_FILE", path(PEER_TLS_VOLUME, PRIVATE_KEY)),
            (
                "RAFTMQ_TLS_SERVER_NAME",
                names::server_name(&cluster.name, &cluster.namespace),
            ),
        ];
        add(pod, ANNOTATION_TLS, TLS_FILE, &secrets, &variables);
    }
    if security.has_auth() {
        let secrets = [(AUTH_VOLUME, names::inner_user(&cluster.name))];
        let variables = [("RAFTMQ_CREDENTIALS_FILE", path(AUTH_VOLUME, CREDENTIALS))];
        add(pod, ANNOTATION_AUTH, AUTH_FILE, &secrets, &variables);
    }
}

fn add(
    pod: &mut PodTemplateSpec,
    annotation: &str,
    file: &str,
    secrets: &[(&str, String)],
    variables: &[(&str, String)],
) {
    let annotations = pod
        .metadata
        .get_or_insert_default()
        .annotations
        .get_or_insert_default();
    annotations.insert(annotation.to_owned(), "true".to_owned());
    let spec = pod.spec.get_or_insert_default();
    let Some(broker) = spec.containers.first_mut() else {
        return;
    };
    broker
        .args
        .get_or_insert_default()
        .extend(["-c".to_owned(), format!("{NODES_PATH}/{file}")]);
    for (name, value) in variables {
        super::pod::set_variable(pod, name, value);
    }
    for (volume, secret) in secrets {
        mount_secret(pod, volume, secret);
    }
}

/// Gives the broker a Secret, at the [`secret_path`] of a new volume.
pub(super) fn mount_secret(pod: &mut PodTemplateSpec, volume: &str, secret: &str) {
    let spec = pod.spec.get_or_insert_default();
    let Some(broker) = spec.containers.first_mut() else {
        return;
    };
    broker
        .volume_mounts
        .get_or_insert_default()
        .push(VolumeMount {
            name: volume.to_owned(),
            mount_path: secret_path(volume),
            read_only: Some(true),
            ..VolumeMount::default()
        });
    spec.volumes.get_or_insert_default().push(Volume {
        name: volume.to_owned(),
        secret: Some(SecretVolumeSource {
            secret_name: Some(secret.to_owned()),
            default_mode: Some(FILE_MODE),
            ..SecretVolumeSource::default()
        }),
        ..Volume::default()
    });
}

/// Builds the ConfigMap with the CAs that applications trust.
pub(crate) fn ca_map(cluster: &ValidCluster, bundle: &str) -> ConfigMap {
    ConfigMap {
        metadata: cluster_metadata(cluster, names::ca(&cluster.name)),
        data: Some(BTreeMap::from([(SERVER_CA.to_owned(), bundle.to_owned())])),
        ..ConfigMap::default()
    }
}

/// Returns the names in the certificate that clients see.
pub(crate) fn server_names(cluster: &ValidCluster) -> BTreeSet<String> {
    let namespace = &cluster.namespace;
    let mut services = vec![names::namesrv(&cluster.name), names::grpc(&cluster.name)];
    let of_grpc = cluster.spec.grpc_listeners.iter();
    let mut all: Vec<String> = of_grpc
        .filter_map(|listener| listener.host.clone())
        .collect();
    let shared = cluster.spec.shared_listener.as_ref();
    all.extend(shared.and_then(|listener| listener.host.clone()));
    for group in &cluster.groups {
        services.push(group.leader());
        all.push(group.pod_host("*"));
        let hosts = cluster
            .spec
            .listeners
            .iter()
            .flat_map(|listener| &listener.host);
        all.extend(hosts.map(|host| host.replace("{group}", &group.group)));
    }
    let full = format!(".svc.{}", domain::get());
    for service in services {
        all.extend(["", ".svc", &full].map(|end| format!("{service}.{namespace}{end}")));
        all.push(service);
    }
    let extra = cluster.spec.tls.iter().flat_map(|tls| &tls.extra_names);
    all.iter()
        .chain(extra)
        .filter_map(|name| canonical_name(name))
        .collect()
}

pub(crate) fn certificate_resource() -> ApiResource {
    ApiResource::from_gvk(&GroupVersionKind::gvk(
        "cert-manager.io",
        "v1",
        "Certificate",
    ))
}

/// Builds the Certificate that asks cert-manager for the certificate that clients see.
pub(crate) fn certificate(cluster: &ValidCluster, issuer: &IssuerRef) -> Desired {
    let (resource, name) = (certificate_resource(), names::issued_tls(&cluster.name));
    let all = server_names(cluster).into_iter();
    let (addresses, hosts): (Vec<_>, Vec<_>) = all.partition(|name| name.parse::<IpAddr>().is_ok());
    let mut body = json!({
        "apiVersion": resource.api_version,
        "kind": resource.kind,
        "metadata": cluster_metadata(cluster, name.clone()),
        "spec": {
            "secretName": name,
            "issuerRef": issuer,
            "commonName": names::namesrv(&cluster.name),
            "dnsNames": hosts,
            "usages": ["digital signature", "key encipherment", "server auth"],
            "privateKey": {"rotationPolicy": "Always"}
        }
    });
    if !addresses.is_empty() {
        body["spec"]["ipAddresses"] = json!(addresses);
    }
    let mut inherited = cluster.spec.inherited_metadata.for_data();
    // cert-manager refuses its own annotations there.
    let is_allowed = |key: &String, _: &mut String| !key.starts_with("cert-manager.io/");
    inherited.annotations.retain(is_allowed);
    if !inherited.is_empty() {
        body["spec"]["secretTemplate"] = json!(inherited);
    }
    body["metadata"]["annotations"][ANNOTATION_DESIRED] = json!(hash_of(&body));
    Desired {
        resource,
        namespace: cluster.namespace.clone(),
        name,
        body,
    }
}
