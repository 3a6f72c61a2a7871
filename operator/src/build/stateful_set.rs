//! The StatefulSet of a group. `Parallel`, because a group needs a quorum of its pods to become ready; `OnDelete`,
//! because only the operator knows which pod may restart next. A hibernating group has a StatefulSet without pods.

use std::collections::BTreeMap;

use k8s_openapi::DeepMerge as _;
use k8s_openapi::api::apps::v1::{
    StatefulSet, StatefulSetPersistentVolumeClaimRetentionPolicy, StatefulSetSpec,
    StatefulSetUpdateStrategy,
};
use k8s_openapi::api::core::v1::{ConfigMap, Container, PersistentVolumeClaim, PodTemplateSpec};
use serde_json::json;

use super::{ClaimSettings, GroupInput, archive, group_metadata, hash_of, nulls, pod, security};
use crate::names::{ANNOTATION_RESOURCES, ANNOTATION_TEMPLATE, GroupId};
use crate::observe::Origin;
use crate::validate::ValidCluster;

/// Number of old pod templates that are kept for `kubectl rollout history`.
const REVISIONS: i32 = 5;

/// Builds the StatefulSet of a group, whose pods start with `config`.
#[must_use]
pub(crate) fn stateful_set(
    cluster: &ValidCluster,
    group: &GroupInput,
    config: &ConfigMap,
) -> StatefulSet {
    let config = config.metadata.name.clone().unwrap_or_default();
    let base = pod::template(cluster, &group.id, config);
    let mut template = completed(base.clone(), cluster, &group.id);
    // Pods can have public addresses. No broker restarts for this alone, so it waits for another change.
    if Origin::of(
        template
            .metadata
            .get_or_insert_default()
            .annotations
            .as_ref(),
    )
    .template
        != group.template
    {
        template = base;
        pod::set_variable(&mut template, "RAFTMQ_TRUSTED_NETWORKS", "0.0.0.0/0;::/0");
        pod::set_variable(&mut template, "RAFTMQ_PORTS_PUBLISHED", "true");
        template = completed(template, cluster, &group.id);
    }
    let pods = if cluster.spec.hibernate {
        0
    } else {
        group.pods
    };
    StatefulSet {
        metadata: group_metadata(cluster, &group.id, group.id.base()),
        spec: StatefulSetSpec {
            replicas: i32::try_from(pods).ok(),
            service_name: Some(group.id.peers()),
            selector: group.id.selector(),
            pod_management_policy: Some("Parallel".to_owned()),
            update_strategy: Some(StatefulSetUpdateStrategy {
                type_: Some("OnDelete".to_owned()),
                rolling_update: None,
            }),
            // Kubernetes does not know which pods are members, and anybody may scale a StatefulSet.
            persistent_volume_claim_retention_policy: Some(
                StatefulSetPersistentVolumeClaimRetentionPolicy {
                    when_deleted: Some("Retain".to_owned()),
                    when_scaled: Some("Retain".to_owned()),
                },
            ),
            revision_history_limit: Some(REVISIONS),
            template,
            volume_claim_templates: Some(vec![claim(cluster, group)]),
            ..StatefulSetSpec::default()
        },
        ..StatefulSet::default()
    }
}

/// Adds the Secrets and what the specification says about pods.
fn completed(
    mut template: PodTemplateSpec,
    cluster: &ValidCluster,
    group: &GroupId,
) -> PodTemplateSpec {
    security::secure(&mut template, cluster, group);
    archive::equip(&mut template, cluster, group);
    let given = cluster.spec.pod_template.as_ref();
    if let (Some(spec), Some(patch)) = (&mut template.spec, given.and_then(|one| one.spec.as_ref()))
    {
        nulls::remove(spec, patch);
    }
    template.merge_from(cluster.pod_override.clone());
    let inherited = &cluster.spec.inherited_metadata;
    inherited.add_to_template(template.metadata.get_or_insert_default());
    note_origin(&mut template);
    template
}

/// Annotates a template with the resources of its containers and a hash of everything else. Pods carry both
/// annotations; a pod that differs only in resources is resized in place.
fn note_origin(template: &mut PodTemplateSpec) {
    let mut rest = template.clone();
    let containers = rest.spec.iter_mut().flat_map(|spec| &mut spec.containers);
    let resources = containers.map(|container| {
        let resources = container.resources.clone().unwrap_or_default();
        // A container that restarts when it is resized keeps its resources in the hash: resizing in place would restart
        // all brokers at the same time.
        if !restarts_for_resources(container) {
            container.resources = None;
        }
        (container.name.clone(), resources)
    });
    let resources: BTreeMap<String, _> = resources.collect();
    let notes = [
        (ANNOTATION_RESOURCES, json!(resources).to_string()),
        (ANNOTATION_TEMPLATE, hash_of(&json!(rest))),
    ];
    let metadata = template.metadata.get_or_insert_default();
    let annotations = metadata.annotations.get_or_insert_default();
    annotations.extend(notes.map(|(name, text)| (name.to_owned(), text)));
}

fn restarts_for_resources(container: &Container) -> bool {
    let mut policies = container.resize_policy.iter().flatten();
    policies.any(|policy| policy.restart_policy == "RestartContainer")
}

/// The claim template. That of an existing StatefulSet cannot be changed.
fn claim(cluster: &ValidCluster, group: &GroupInput) -> PersistentVolumeClaim {
    let size = group.claim_size.as_ref();
    let size = size.unwrap_or(&cluster.spec.storage.size);
    let wanted = ClaimSettings::wanted(&cluster.spec.storage);
    let settings = group.claim_settings.as_ref().unwrap_or(&wanted);
    settings.template(&group.id, size.clone())
}
