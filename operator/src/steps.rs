//! Carries out the single step of a plan. Each step is guarded by what it was based on: the uid or version of an
//! object, the voters of a group, or the incarnation of a broker. A step that comes too late has no effect.

mod claims;

use std::collections::BTreeMap;
use std::net::IpAddr;

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{ConfigMap, Pod, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1::NetworkPolicy;
use k8s_openapi::api::policy::v1::{Eviction, PodDisruptionBudget};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{DeleteOptions, ObjectMeta};
use kube::api::{
    DeleteParams, ListParams, Patch, PatchParams, PostParams, Preconditions, PropagationPolicy,
};
use kube::core::NamespaceResourceScope;
use kube::{Api, Client, Resource};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::apply::{ApplyError, answered};
use crate::brokers::{self, BrokerError, Change, Keyring, Target};
use crate::build::ClaimSettings;
use crate::metrics::Metrics;
use crate::names::{
    ANNOTATION_FILES, ANNOTATION_LEADER, ANNOTATION_PROMOTE, ANNOTATION_REPLACE,
    ANNOTATION_RESOURCES, ANNOTATION_REVISION, ANNOTATION_TERM, DATA_VOLUME, GroupId,
    LABEL_LOOKUPS, LABEL_SPARE, MANAGER_ENDPOINTS, cluster_selector,
};
use crate::plan::{Leftover, LeftoverKind, Step};

/// Carries out a step.
pub(crate) async fn take(
    client: &Client,
    keyring: &Keyring,
    step: &Step,
    metrics: &Metrics,
) -> Result<(), ApplyError> {
    let group = step.group();
    tracing::info!(%group, step = step.name(), subject = step.subject(), "step");
    let at = |ip: &IpAddr| keyring.target(step.group(), *ip);
    match step {
        Step::FormGroup {
            ip,
            incarnation,
            members,
            ..
        } => _ = brokers::form_group(at(ip), incarnation, members).await?,
        Step::Change { ip, change, .. } => change_group(at(ip), change).await?,
        // A person may be waiting for the promotion, and should see why it is refused.
        Step::Promote {
            ip,
            incarnation,
            accepted_end,
            ..
        } => brokers::promote(at(ip), incarnation, *accepted_end).await?,
        Step::Evict { group, pod, uid } => evict(client, group, pod, uid).await?,
        Step::DeletePod {
            pod, uid, force, ..
        } => delete_pod(client, group, (pod, uid), *force).await?,
        Step::ResizePod {
            pod,
            uid,
            resources,
            revision,
            ..
        } => resize_pod(client, group, (pod, uid), resources, revision).await?,
        Step::Recover { group, pod, uid } => delete_pod(client, group, (pod, uid), false).await?,
        Step::Restore { group, pod, uid } => delete_pod(client, group, (pod, uid), false).await?,
        Step::ClearPromotion { pod, uid, .. } => clear_promotion(client, group, (pod, uid)).await?,
        Step::Replace { group, pod, uid } => give_up(client, group, (pod, uid)).await?,
        Step::DeleteClaim { group, pod, uid } => claims::remove(client, group, pod, uid).await?,
        Step::GrowClaim {
            group,
            pod,
            resource_version,
            size,
        } => claims::grow(client, group, &group.claim(pod), resource_version, size).await?,
        Step::LabelClaim { group, pod } => claims::label(client, group, pod).await?,
        Step::OwnClaim { pod, owners, .. } => claims::own(client, group, pod, owners).await?,
        Step::RetainClaims { .. } => claims::retain(client, group).await?,
        Step::RemakeSet { uid, size, .. } => orphan_pods(client, group, uid, size, None).await?,
        Step::ChangeClaimTemplate { uid, template, .. } => {
            orphan_pods(client, group, uid, &template.0, Some(&template.1)).await?;
        }
        Step::AnnotateClaim { pod, patch, .. } => claims::patch(client, group, pod, patch).await?,
        Step::LabelSpare { pod, is_spare, .. } => {
            label(client, group, pod, LABEL_SPARE, is_spare.then_some(true)).await?;
        }
        Step::LabelLookups { pod, takes, .. } => {
            label(client, group, pod, LABEL_LOOKUPS, Some(*takes)).await?;
        }
        Step::DeleteConfig { name, uid, .. } => delete_config(client, group, name, uid).await?,
        Step::Withdraw { group, slices } => withdraw(client, group, slices).await?,
        Step::ForgetTerm { group, slice } => forget_term(client, group, slice).await?,
        Step::DeleteService { group, name, uid } => {
            delete::<Service>(client, group, name, &of_uid(uid)).await?;
        }
        Step::RefreshFiles {
            pod, uid, files, ..
        } => refresh_files(client, group, pod, uid, files).await?,
        Step::BalanceLeaders { ip, to, .. } => return hand_over(at(ip), *to, step, metrics).await,
        Step::EndGroup { group, uid } => end_group(client, group, uid).await?,
        Step::DeleteObjects { group, objects } => delete_objects(client, group, objects).await?,
    }
    metrics.step(step.name());
    Ok(())
}

async fn delete_config(
    client: &Client,
    group: &GroupId,
    name: &str,
    uid: &str,
) -> Result<(), ApplyError> {
    delete::<ConfigMap>(client, group, name, &of_uid(uid)).await
}

/// Removes the annotation that requested a promotion, once that is done.
async fn clear_promotion(
    client: &Client,
    group: &GroupId,
    pod: (&str, &str),
) -> Result<(), ApplyError> {
    let none = json!({ANNOTATION_PROMOTE: null});
    annotate(client, group, pod, &none).await
}

/// Asks a leader to change its group, which may have changed since the decision.
async fn change_group(leader: Target, change: &Change) -> Result<(), ApplyError> {
    match brokers::change(leader, change).await {
        Err(error @ BrokerError::Otherwise { .. }) => Err(ApplyError::Declined(error)),
        changed => changed.map_err(ApplyError::from),
    }
}

/// Deletes the pod with this name and uid. With `force`, its node is not waited for.
async fn delete_pod(
    client: &Client,
    group: &GroupId,
    (pod, uid): (&str, &str),
    force: bool,
) -> Result<(), ApplyError> {
    let parameters = DeleteParams {
        grace_period_seconds: force.then_some(0),
        ..of_uid(uid)
    };
    delete::<Pod>(client, group, pod, &parameters).await
}

/// Resizes the containers of a running pod in place, then records that in its annotations. Both are repeated if the
/// process stops in between.
async fn resize_pod(
    client: &Client,
    group: &GroupId,
    pod: (&str, &str),
    resources: &str,
    revision: &str,
) -> Result<(), ApplyError> {
    let by_container: BTreeMap<String, Value> = serde_json::from_str(resources).unwrap_or_default();
    let containers = by_container.into_iter();
    let containers =
        containers.map(|(name, resources)| json!({"name": name, "resources": resources}));
    let containers: Vec<Value> = containers.collect();
    let patch = Patch::Strategic(json!({"spec": {"containers": containers}}));
    let pods: Api<Pod> = Api::namespaced(client.clone(), &group.namespace);
    let parameters = PatchParams::default();
    // A new pod of that name already has these resources. If the resize is refused, the pod is restarted.
    let resized = pods.patch_resize(pod.0, &parameters, &patch);
    match answered("resources of Pod", pod.0, resized).await {
        Err(ApplyError::Api { source, .. }) if !is_refusal(&source) => {
            return Err(ApplyError::Conflict);
        }
        resized => drop(resized?),
    }
    let notes = json!({ANNOTATION_RESOURCES: resources, ANNOTATION_REVISION: revision});
    annotate(client, group, pod, &notes).await
}

/// Deletes a StatefulSet without its pods, provided that the API server would let them go, and accept the new one.
async fn orphan_pods(
    client: &Client,
    group: &GroupId,
    uid: &str,
    size: &str,
    settings: Option<&ClaimSettings>,
) -> Result<(), ApplyError> {
    can_be_made_again(client, group, size, settings).await?;
    can_be_released(client, group).await?;
    let parameters = DeleteParams {
        propagation_policy: Some(PropagationPolicy::Orphan),
        ..of_uid(uid)
    };
    delete::<StatefulSet>(client, group, &group.base(), &parameters).await
}

/// Asks a leader to hand over, to balance leaders. A refusal is ignored: nothing depends on it, and what prevents it
/// may pass.
async fn hand_over(
    leader: Target,
    to: u64,
    step: &Step,
    metrics: &Metrics,
) -> Result<(), ApplyError> {
    match brokers::change(leader, &Change::Transfer(to)).await {
        Ok(()) => metrics.step(step.name()),
        Err(error) => tracing::info!(%error, "leadership is not transferred"),
    }
    Ok(())
}

/// Stops all pods of a group at the same time. Their claims stay.
async fn end_group(client: &Client, group: &GroupId, uid: &str) -> Result<(), ApplyError> {
    let parameters = DeleteParams {
        propagation_policy: Some(PropagationPolicy::Background),
        ..of_uid(uid)
    };
    delete::<StatefulSet>(client, group, &group.base(), &parameters).await
}

async fn delete_objects(
    client: &Client,
    group: &GroupId,
    objects: &[Leftover],
) -> Result<(), ApplyError> {
    for Leftover { kind, name, uid } in objects {
        let parameters = of_uid(uid);
        match kind {
            LeftoverKind::Service => {
                delete::<Service>(client, group, name, &parameters).await?;
            }
            LeftoverKind::ConfigMap => {
                delete::<ConfigMap>(client, group, name, &parameters).await?;
            }
            LeftoverKind::PodDisruptionBudget => {
                delete::<PodDisruptionBudget>(client, group, name, &parameters).await?;
            }
            LeftoverKind::NetworkPolicy => {
                delete::<NetworkPolicy>(client, group, name, &parameters).await?;
            }
            LeftoverKind::EndpointSlice => {
                delete::<EndpointSlice>(client, group, name, &parameters).await?;
            }
        }
    }
    Ok(())
}

/// Makes the kubelet refresh the ConfigMaps of a pod by changing an annotation. A refusal is ignored, because the
/// kubelet also refreshes them from time to time.
async fn refresh_files(
    client: &Client,
    group: &GroupId,
    pod: &str,
    uid: &str,
    files: &str,
) -> Result<(), ApplyError> {
    let files = json!({ANNOTATION_FILES: files});
    match annotate(client, group, (pod, uid), &files).await {
        Err(error @ ApplyError::Api { .. }) => {
            tracing::debug!(%error, "the files of the pod come later");
            Ok(())
        }
        annotated => annotated,
    }
}

/// Restricts a deletion to the object with this uid.
pub(crate) fn of_uid(uid: &str) -> DeleteParams {
    DeleteParams {
        preconditions: Some(Preconditions {
            uid: Some(uid.to_owned()),
            resource_version: None,
        }),
        ..DeleteParams::default()
    }
}

/// Evicts a pod, as a node drain does.
///
/// # Errors
/// Returns `Conflict` while a disruption budget does not allow it.
pub(crate) async fn evict(
    client: &Client,
    group: &GroupId,
    pod: &str,
    uid: &str,
) -> Result<(), ApplyError> {
    let pods: Api<Pod> = Api::namespaced(client.clone(), &group.namespace);
    let eviction = eviction(pod, uid);
    let parameters = PostParams::default();
    let evicted = pods.create_subresource::<_, Value>("eviction", pod, &parameters, &eviction);
    match answered("eviction of Pod", pod, evicted).await {
        // The budget has counted one healthy pod less than the plan. The step is tried again.
        Err(ApplyError::Api { source, .. }) if code(&source) == Some(429) => {
            Err(ApplyError::Conflict)
        }
        evicted => too_late_is_done(evicted),
    }
}

/// Builds the eviction. kube's own method writes `delete_options`, which the API server drops together with the uid.
fn eviction(pod: &str, uid: &str) -> Eviction {
    Eviction {
        metadata: ObjectMeta {
            name: Some(pod.to_owned()),
            ..ObjectMeta::default()
        },
        delete_options: Some(DeleteOptions {
            preconditions: Some(
                k8s_openapi::apimachinery::pkg::apis::meta::v1::Preconditions {
                    uid: Some(uid.to_owned()),
                    resource_version: None,
                },
            ),
            ..DeleteOptions::default()
        }),
    }
}

/// Sets annotations of the pod with this name and uid. A successor of the same name has another uid, and the API server
/// rejects changes of a uid.
async fn annotate(
    client: &Client,
    group: &GroupId,
    (pod, uid): (&str, &str),
    annotations: &Value,
) -> Result<(), ApplyError> {
    let pods: Api<Pod> = Api::namespaced(client.clone(), &group.namespace);
    let patch = Patch::Merge(json!({"metadata": {"uid": uid, "annotations": annotations}}));
    let parameters = PatchParams::default();
    let patched = pods.patch_metadata(pod, &parameters, &patch);
    match answered("Pod", pod, patched).await {
        Err(ApplyError::Api { source, .. }) if is_about_uid(&source) => Ok(()),
        patched => too_late_is_done(patched),
    }
}

/// Whether the API server rejected a change because of the uid. Refusals by admission have the same code.
fn is_about_uid(error: &kube::Error) -> bool {
    let kube::Error::Api(status) = error else {
        return false;
    };
    let mut causes = status.details.iter().flat_map(|details| &details.causes);
    causes.any(|cause| cause.field == "metadata.uid")
}

/// Sets a label of a pod, or removes it.
async fn label(
    client: &Client,
    group: &GroupId,
    pod: &str,
    name: &str,
    value: Option<bool>,
) -> Result<(), ApplyError> {
    let pods: Api<Pod> = Api::namespaced(client.clone(), &group.namespace);
    let labels = json!({name: value.map(|value| value.to_string())});
    let patch = Patch::Merge(json!({"metadata": {"labels": labels}}));
    let parameters = PatchParams::default();
    too_late_is_done(answered("Pod", pod, pods.patch_metadata(pod, &parameters, &patch)).await)
}

/// Marks a pod for replacement, as a person does to give up its data.
async fn give_up(client: &Client, group: &GroupId, pod: (&str, &str)) -> Result<(), ApplyError> {
    let given_up = json!({ANNOTATION_REPLACE: "true"});
    annotate(client, group, pod, &given_up).await
}

/// Removes the addresses from slices, so that clients are led nowhere. The rest of each slice stays, such as the term,
/// which distinguishes the next leader from older ones.
async fn withdraw(
    client: &Client,
    group: &GroupId,
    slices: &[(String, String)],
) -> Result<(), ApplyError> {
    for slice in slices {
        change_slice(client, group, slice, json!({"endpoints": []})).await?;
    }
    Ok(())
}

async fn forget_term(
    client: &Client,
    group: &GroupId,
    slice: &(String, String),
) -> Result<(), ApplyError> {
    let none = json!({ANNOTATION_TERM: "0", ANNOTATION_LEADER: "0"});
    let change = json!({"metadata": {"annotations": none}});
    change_slice(client, group, slice, change).await
}

/// Changes a slice, provided that it still has this version.
async fn change_slice(
    client: &Client,
    group: &GroupId,
    (slice, version): &(String, String),
    mut change: Value,
) -> Result<(), ApplyError> {
    change["metadata"]["resourceVersion"] = json!(version);
    let api: Api<EndpointSlice> = Api::namespaced(client.clone(), &group.namespace);
    let parameters = PatchParams {
        field_manager: Some(MANAGER_ENDPOINTS.to_owned()),
        ..PatchParams::default()
    };
    let change = Patch::Merge(change);
    let changed = api.patch(slice, &parameters, &change);
    too_late_is_done(answered("EndpointSlice", slice, changed).await)
}

/// Asks the API server, with a dry run, whether it would accept the StatefulSet again: between the deletion and the new
/// one, no pod is recreated. Admission rules may have changed since it was created.
async fn can_be_made_again(
    client: &Client,
    group: &GroupId,
    size: &str,
    settings: Option<&ClaimSettings>,
) -> Result<(), ApplyError> {
    let sets: Api<StatefulSet> = Api::namespaced(client.clone(), &group.namespace);
    let (kind, name) = ("StatefulSet", group.base());
    let Some(mut set) = answered(kind, &name, sets.get_opt(&name)).await? else {
        return Ok(());
    };
    set.metadata = ObjectMeta {
        name: set.metadata.name,
        labels: set.metadata.labels,
        annotations: set.metadata.annotations,
        owner_references: set.metadata.owner_references,
        ..ObjectMeta::default()
    };
    set.status = None;
    let claims = set.spec.volume_claim_templates.iter_mut().flatten();
    for claim in claims.filter(|claim| claim.metadata.name.as_deref() == Some(DATA_VOLUME)) {
        let present = ClaimSettings::of(claim);
        *claim = settings
            .unwrap_or(&present)
            .template(group, Quantity(size.to_owned()));
    }
    let parameters = PostParams {
        dry_run: true,
        ..PostParams::default()
    };
    match answered(kind, &name, sets.create(&parameters, &set)).await {
        // The name is checked last, so a conflict means that everything else is fine.
        Err(ApplyError::Api { source, .. }) if code(&source) == Some(409) => Ok(()),
        created => created.map(drop),
    }
}

/// Asks whether the pods of a group may be updated. The garbage collector must take their owner away; until a policy lets
/// it, the StatefulSet stays half deleted and replaces no pod.
async fn can_be_released(client: &Client, group: &GroupId) -> Result<(), ApplyError> {
    let pods: Api<Pod> = Api::namespaced(client.clone(), &group.namespace);
    let of_cluster = ListParams::default().labels(&cluster_selector(&group.cluster));
    let listed = answered("pods of", &group.base(), pods.list_metadata(&of_cluster)).await?;
    let names = listed.into_iter().filter_map(|pod| pod.metadata.name);
    let (parameters, nothing) = (PatchParams::default().dry_run(), Patch::Merge(json!({})));
    for name in names.filter(|name| group.ordinal(name).is_some()) {
        answered(
            "Pod",
            &name,
            pods.patch_metadata(&name, &parameters, &nothing),
        )
        .await?;
    }
    Ok(())
}

/// Deletes an object of a group. Succeeds if it is already gone.
pub(crate) async fn delete<K>(
    client: &Client,
    group: &GroupId,
    name: &str,
    parameters: &DeleteParams,
) -> Result<(), ApplyError>
where
    K: Resource<DynamicType = (), Scope = NamespaceResourceScope>
        + Clone
        + std::fmt::Debug
        + DeserializeOwned,
{
    let objects: Api<K> = Api::namespaced(client.clone(), &group.namespace);
    let kind = K::kind(&());
    too_late_is_done(answered(&kind, name, objects.delete(name, parameters)).await)
}

/// Treats a changed uid or version, or a missing object, as done: the next pass sees the new state.
fn too_late_is_done<T>(result: Result<T, ApplyError>) -> Result<(), ApplyError> {
    match result {
        Err(ApplyError::Api { source, .. }) if matches!(code(&source), Some(404 | 409)) => Ok(()),
        result => result.map(drop),
    }
}

/// Whether a retry would be refused too. A 404 that names an object means that this is gone; one without a name means
/// that the API server does not support the call.
fn is_refusal(error: &kube::Error) -> bool {
    let kube::Error::Api(status) = error else {
        return false;
    };
    let details = status.details.as_ref();
    let is_gone = status.code == 404 && details.is_some_and(|one| !one.name.is_empty());
    !is_gone && !matches!(status.code, 409 | 429 | 500..=599)
}

fn code(error: &kube::Error) -> Option<u16> {
    match error {
        kube::Error::Api(status) => Some(status.code),
        _ => None,
    }
}

#[cfg(test)]
#[path = "steps_tests.rs"]
mod tests;
