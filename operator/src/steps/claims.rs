//! Steps that change volume claims.

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::api::{Patch, PatchParams};
use kube::{Api, Client};
use serde_json::{Value, json};

use super::{delete, of_uid, too_late_is_done};
use crate::apply::{ApplyError, answered};
use crate::names::GroupId;

/// Deletes the claim of a pod if it still has this uid.
pub(super) async fn remove(
    client: &Client,
    group: &GroupId,
    pod: &str,
    uid: &str,
) -> Result<(), ApplyError> {
    delete::<PersistentVolumeClaim>(client, group, &group.claim(pod), &of_uid(uid)).await
}

/// Requests a larger volume.
pub(super) async fn grow(
    client: &Client,
    group: &GroupId,
    claim: &str,
    version: &str,
    size: &str,
) -> Result<(), ApplyError> {
    let change = json!({
        "metadata": {"resourceVersion": version},
        "spec": {"resources": {"requests": {"storage": size}}},
    });
    change_claim(client, group, claim, change).await
}

/// Gives the claim of a pod the labels of its group.
pub(super) async fn label(client: &Client, group: &GroupId, pod: &str) -> Result<(), ApplyError> {
    let change = json!({"metadata": {"labels": group.labels()}});
    change_claim(client, group, &group.claim(pod), change).await
}

/// Merges `metadata` into that of the claim of a pod.
pub(super) async fn patch(
    client: &Client,
    group: &GroupId,
    pod: &str,
    metadata: &Value,
) -> Result<(), ApplyError> {
    change_claim(
        client,
        group,
        &group.claim(pod),
        json!({"metadata": metadata}),
    )
    .await
}

/// Sets the owners with which the claim of a pod is deleted.
pub(super) async fn own(
    client: &Client,
    group: &GroupId,
    pod: &str,
    (version, owners): &(String, String),
) -> Result<(), ApplyError> {
    let owners: Value = serde_json::from_str(owners).unwrap_or_default();
    let change = json!({"metadata": {"resourceVersion": version, "ownerReferences": owners}});
    change_claim(client, group, &group.claim(pod), change).await
}

/// Makes the StatefulSet of a group keep all claims, and changes nothing else of it.
pub(super) async fn retain(client: &Client, group: &GroupId) -> Result<(), ApplyError> {
    let sets: Api<StatefulSet> = Api::namespaced(client.clone(), &group.namespace);
    let policy = json!({"whenScaled": "Retain", "whenDeleted": "Retain"});
    let change = Patch::Merge(json!({"spec": {"persistentVolumeClaimRetentionPolicy": policy}}));
    let (name, parameters) = (group.base(), PatchParams::default());
    let changed = sets.patch(&name, &parameters, &change);
    too_late_is_done(answered("StatefulSet", &name, changed).await)
}

/// Changes a claim, provided that it still has the version that the change names, if any.
async fn change_claim(
    client: &Client,
    group: &GroupId,
    claim: &str,
    change: Value,
) -> Result<(), ApplyError> {
    let claims: Api<PersistentVolumeClaim> = Api::namespaced(client.clone(), &group.namespace);
    let (parameters, change) = (PatchParams::default(), Patch::Merge(change));
    let changed = claims.patch(claim, &parameters, &change);
    too_late_is_done(answered("PersistentVolumeClaim", claim, changed).await)
}
