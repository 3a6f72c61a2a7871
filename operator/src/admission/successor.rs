//! The pod and the claim that the controller of a StatefulSet would create, and what admission would add to them. Pure.

use std::collections::BTreeMap;

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{
    Container, LimitRange, PersistentVolumeClaim, PersistentVolumeClaimVolumeSource, Pod, Volume,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use kube::{Resource as _, ResourceExt as _};
use serde_json::Value;

use crate::names::{ANNOTATION_RESOURCES, KEEPER_CONTAINER, LABEL_REVISION};

/// Builds a pod with all that its controller gives it: policies may ask for an owner, or allow few types of volumes.
pub(super) fn pod(set: &StatefulSet, ordinal: u32) -> Pod {
    let name = format!("{}-{ordinal}", set.name_any());
    let template = set.spec.template.clone();
    let mut spec = template.spec.unwrap_or_default();
    spec.hostname = Some(name.clone());
    spec.subdomain.clone_from(&set.spec.service_name);
    let claims = set.spec.volume_claim_templates.iter().flatten();
    let volumes = claims.map(|claim| Volume {
        name: claim.name_any(),
        persistent_volume_claim: Some(PersistentVolumeClaimVolumeSource {
            claim_name: format!("{}-{name}", claim.name_any()),
            read_only: None,
        }),
        ..Volume::default()
    });
    spec.volumes = Some(volumes.chain(spec.volumes.into_iter().flatten()).collect());
    let mut pod = Pod {
        metadata: template.metadata.unwrap_or_default(),
        spec: Some(spec),
        status: None,
    };
    let labels = [
        ("statefulset.kubernetes.io/pod-name", name.clone()),
        ("apps.kubernetes.io/pod-index", ordinal.to_string()),
        (LABEL_REVISION, set.name_any()),
    ];
    pod.labels_mut()
        .extend(labels.map(|(key, value)| (key.to_owned(), value)));
    pod.owner_references_mut()
        .extend(set.controller_owner_ref(&()));
    pod.metadata.generate_name = Some(format!("{}-", set.name_any()));
    pod.metadata.name = Some(name);
    pod
}

/// Builds the claim of a pod.
pub(super) fn claim(set: &StatefulSet, pod: &str) -> Option<PersistentVolumeClaim> {
    let mut claim = set.spec.volume_claim_templates.as_ref()?.first()?.clone();
    claim.metadata.name = Some(format!("{}-{pod}", claim.name_any()));
    claim.status = None;
    Some(claim)
}

/// Takes from a pod what [`as_admitted`] would mistake for additions of the namespace, although its template has it.
pub(super) fn additions(mut pod: Pod, set: &StatefulSet) -> Pod {
    if let (Some(spec), Some(template)) = (&mut pod.spec, &set.spec.template.spec) {
        let own = || template.init_containers.iter().flatten();
        let init = spec.init_containers.get_or_insert_default();
        init.retain(|container| own().all(|own| own.name != container.name));
        spec.priority_class_name
            .take_if(|_| template.priority_class_name.is_some());
    }
    pod
}

/// Adds what counts for quotas. A refused dry run does not return the pod, so the defaults are repeated here, and the
/// `old` pod shows what else the namespace adds: the containers of a service mesh, an overhead, a priority.
pub(super) fn as_admitted(mut new: Pod, old: &Pod, ranges: &[LimitRange]) -> Pod {
    let (spec, before) = (
        new.spec.get_or_insert_default(),
        old.spec.clone().unwrap_or_default(),
    );
    let init = spec.init_containers.get_or_insert_default();
    for container in spec.containers.iter_mut().chain(init.iter_mut()) {
        add_defaults(container, ranges);
    }
    let of_template = old.annotations().get(ANNOTATION_RESOURCES);
    let of_template = of_template.and_then(|text| serde_json::from_str::<Value>(text).ok());
    let is_injected = |name: &str| {
        let known = of_template.as_ref();
        name != KEEPER_CONTAINER && known.is_some_and(|known| known.get(name).is_none())
    };
    for (new, mut old) in [
        (&mut spec.containers, before.containers),
        (init, before.init_containers.unwrap_or_default()),
    ] {
        old.retain(|old| is_injected(&old.name) && new.iter().all(|new| new.name != old.name));
        new.extend(old);
    }
    if spec.runtime_class_name == before.runtime_class_name {
        spec.overhead = before.overhead;
    }
    if spec.priority_class_name.is_none() {
        spec.priority_class_name = before.priority_class_name;
    }
    new
}

/// A request defaults to the container's own limit first, and only then to a LimitRange.
fn add_defaults(container: &mut Container, ranges: &[LimitRange]) {
    let fill = |amounts: &mut Option<BTreeMap<_, _>>,
                defaults: &Option<BTreeMap<String, Quantity>>| {
        for (name, amount) in defaults.clone().into_iter().flatten() {
            amounts
                .get_or_insert_default()
                .entry(name)
                .or_insert(amount);
        }
    };
    let resources = container.resources.get_or_insert_default();
    fill(&mut resources.requests, &resources.limits);
    let items = ranges.iter().flat_map(|range| &range.spec);
    let items = items.flat_map(|spec| &spec.limits);
    for item in items.filter(|item| item.type_ == "Container") {
        fill(&mut resources.limits, &item.default);
        fill(&mut resources.requests, &item.default_request);
    }
}

/// A claim without a class gets the default one, which the `old` claim is likely to have.
pub(super) fn claim_as_admitted(
    mut new: PersistentVolumeClaim,
    old: &PersistentVolumeClaim,
) -> PersistentVolumeClaim {
    let spec = new.spec.get_or_insert_default();
    if let (None, Some(old)) = (&spec.storage_class_name, &old.spec) {
        spec.storage_class_name.clone_from(&old.storage_class_name);
    }
    new
}
