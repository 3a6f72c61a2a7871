//! Builds the desired objects from nothing but a valid cluster. Pure; one file per kind.

pub(crate) mod access;
mod archive;
mod claim;
mod config_map;
pub(crate) mod grpc;
mod inherited;
mod live_keys;
mod network;
mod nulls;
mod pod;
mod policy;
pub(crate) mod security;
mod services;
mod stateful_set;

use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::{api::resource::Quantity, apis::meta::v1::ObjectMeta};
use kube::core::{ApiResource, Resource};
use serde::Serialize;
use serde_json::Value;
use sha2::{Digest as _, Sha256};

pub(crate) use self::{
    archive::{archive_secrets, restore_source},
    claim::ClaimSettings,
    config_map::{config_map, nodes_map},
    live_keys::is_live_key,
    network::network_policy,
    policy::{disruption_budget, service_account},
    services::{external_service, leader_service, namesrv_service, peers_service},
    stateful_set::stateful_set,
};
use crate::{
    names::{ANNOTATION_DESIRED, GroupId, cluster_labels},
    validate::ValidCluster,
};

/// The input for the objects of one group, besides the cluster.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct GroupInput {
    pub(crate) id: GroupId,
    /// Pod and Raft node id of every member, in the order of the ordinals.
    pub(crate) members: Vec<(String, u64)>,
    /// Cluster IP of the leader Service.
    pub(crate) leader_ip: std::net::IpAddr,
    /// Number of pods at present. May differ from `spec.replicas` while the group grows or shrinks.
    pub(crate) pods: u32,
    /// Size in the claim template of the existing StatefulSet, which cannot be changed in place.
    pub(crate) claim_size: Option<Quantity>,
    /// The rest of that template.
    pub(crate) claim_settings: Option<ClaimSettings>,
    /// Hash of the pod template of the existing StatefulSet.
    pub(crate) template: Option<String>,
    /// `externalListeners` of each pod; empty without external listeners.
    pub(crate) external: BTreeMap<String, String>,
    /// The pod whose broker continues as the only member, and the incarnation of its data folder.
    pub(crate) survivor: Option<(String, String)>,
    /// The same for the broker that restores the group from an archive.
    pub(crate) restorer: Option<(String, String)>,
}

/// An object as it should be.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Desired {
    pub(crate) resource: ApiResource,
    pub(crate) namespace: String,
    pub(crate) name: String,
    /// The whole object, including the annotation with its hash.
    pub(crate) body: Value,
}

impl Desired {
    /// Converts a built object and annotates it with its hash.
    ///
    /// # Errors
    /// Fails when the object cannot be serialized to JSON, which does not happen for built objects.
    pub(crate) fn new<K>(object: &K) -> Result<Self, serde_json::Error>
    where
        K: Resource<DynamicType = ()> + Serialize,
    {
        let mut body = serde_json::to_value(object)?;
        let hash = hash_of(&body);
        body["metadata"]["annotations"][ANNOTATION_DESIRED] = Value::String(hash);
        Ok(Self {
            resource: ApiResource::erase::<K>(&()),
            namespace: object.meta().namespace.clone().unwrap_or_default(),
            name: object.meta().name.clone().unwrap_or_default(),
            body,
        })
    }
}

/// Returns a short hash of a value: the first half of its SHA-256, in hexadecimal. `serde_json` sorts the keys of maps,
/// so equal values have equal hashes in every release.
#[must_use]
pub(crate) fn hash_of(value: &Value) -> String {
    hash_of_text(&value.to_string())
}

/// Returns the short hash of a text such as a file. Brokers report the files they use by this hash.
#[must_use]
pub(crate) fn hash_of_text(text: &str) -> String {
    hex::encode(&Sha256::digest(text)[..8])
}

/// Metadata of a child of the whole cluster.
pub(crate) fn cluster_metadata(cluster: &ValidCluster, name: String) -> ObjectMeta {
    ObjectMeta {
        name: Some(name),
        namespace: Some(cluster.namespace.clone()),
        labels: Some(cluster_labels(&cluster.name)),
        owner_references: Some(vec![cluster.owner.clone()]),
        ..ObjectMeta::default()
    }
}

/// Metadata of a child of a group.
fn group_metadata(cluster: &ValidCluster, group: &GroupId, name: String) -> ObjectMeta {
    ObjectMeta {
        labels: Some(group.labels()),
        ..cluster_metadata(cluster, name)
    }
}

#[cfg(test)]
mod tests;
