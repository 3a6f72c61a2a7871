//! First step: observes a cluster. Reads the caches and the views of the fast path without any request, and returns
//! plain data for the two pure steps that follow.

mod diagnostics;
mod origin;
mod trouble;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::Arc,
    time::Duration,
};

use k8s_openapi::{
    api::{
        apps::v1::StatefulSet,
        core::v1::{
            ContainerState, PersistentVolumeClaim, PersistentVolumeClaimSpec, Pod, Service,
        },
        discovery::v1::EndpointSlice,
    },
    apimachinery::pkg::{api::resource::Quantity, apis::meta::v1::OwnerReference},
    jiff::Timestamp,
};
use kube::{Resource, ResourceExt as _};
use serde::Serialize;
use serde_json::Value;

use self::trouble::{is_node_unready, is_slow, is_stranded, scheduling};
pub(crate) use self::{
    diagnostics::{Diagnostics, diagnose},
    origin::{Origin, Resize, Secured},
    trouble::{shortened, trouble},
};
use crate::{
    brokers::archive::Restorable,
    build::ClaimSettings,
    cache::Cache,
    endpoints::{GroupView, Views},
    names::{
        ANNOTATION_FILES, ANNOTATION_PROMOTE, ANNOTATION_RECOVER, ANNOTATION_REPLACE,
        ANNOTATION_REVISION, CONTAINER, DATA_VOLUME, GroupId, LABEL_GROUP, LABEL_LOOKUPS,
        LABEL_REVISION, LABEL_SLICE_MANAGED_BY, LABEL_SPARE, LABEL_ZONE, OPERATOR,
    },
    plan::tenants::Survey,
    secrets::Secrets,
    streams::{Caches, label},
    validate::ValidCluster,
};

/// Kind and name of a child.
pub type ChildKey = (String, String);

/// The parts of a pod that the plan uses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PodFacts {
    pub(crate) name: String,
    pub(crate) uid: String,
    /// Revision of the template that the pod was created from, or corresponds to since it was resized in place.
    pub(crate) revision: Option<String>,
    /// What it was created from, to compare it with newer templates.
    pub(crate) origin: Origin,
    /// Progress of an in-place resize.
    pub(crate) resize: Resize,
    /// Whether the kubelet reports it as ready.
    pub(crate) ready: bool,
    /// How long the pod has been unready, or its node silent; zero if neither was reported. For a pod that is being
    /// deleted, only the time since the end of its grace period.
    pub(crate) unready_for: Duration,
    /// Whether its data is given up, by its annotation.
    pub(crate) replace: bool,
    /// Value of the annotation that makes a slave the master.
    pub(crate) promote: Option<String>,
    /// Value of the annotation that lets its broker continue as the only member.
    pub(crate) recover: Option<String>,
    /// Whether it is being deleted.
    pub(crate) terminating: bool,
    /// Grace period of the deletion.
    pub(crate) grace: Duration,
    /// Whether the grace period is over without the node having confirmed the end of the pod.
    pub(crate) is_overdue: bool,
    /// Whether it cannot be scheduled because no node can reach its volume.
    pub(crate) is_stranded: bool,
    /// Whether its node has not started it for minutes, without giving a reason.
    pub(crate) is_slow: bool,
    /// When it was created.
    pub(crate) created: Option<Timestamp>,
    /// Whether the pod belongs to the StatefulSet of its group, not to another one of that name. Also true for an
    /// orphan while the StatefulSet is being recreated.
    pub(crate) is_owned: bool,
    /// Why it does not run, in the words of Kubernetes; `None` if nothing is wrong.
    pub(crate) trouble: Option<String>,
    /// Whether its broker has never been started.
    pub(crate) never_ran: bool,
    /// Name of its node, once it has one.
    pub(crate) node: Option<String>,
    /// Whether Kubernetes has marked it as unready because of its node.
    pub(crate) is_node_unready: bool,
    /// Whether it has the label of a spare.
    pub(crate) is_spare: bool,
    /// Whether its label offers its name server to clients; `None` without that label.
    pub(crate) takes_lookups: Option<bool>,
    /// Address of its node, once it runs on one.
    pub(crate) node_address: Option<String>,
    /// Hash of the ConfigMap with the node ids that its node was last made to refresh.
    pub(crate) files: Option<String>,
}

impl PodFacts {
    /// Returns the name of its node if that is down. A kubelet ends every deletion by setting the grace period to zero.
    pub(crate) fn dead_node(&self) -> Option<&str> {
        let is_dead = self.is_node_unready || self.is_overdue && !self.grace.is_zero();
        self.node.as_deref().filter(|_| is_dead)
    }
}

/// The parts of a StatefulSet that the plan uses.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct SetFacts {
    /// Revision of new pods; `None` until the controller has seen the newest template.
    pub(crate) revision: Option<String>,
    /// What new pods are created from.
    pub(crate) origin: Origin,
    pub(crate) uid: String,
    /// Desired number of pods.
    pub(crate) replicas: u32,
    /// Size in its claim template.
    pub(crate) claim_size: Option<Quantity>,
    /// The rest of that template.
    pub(crate) claim_settings: ClaimSettings,
    /// Why it cannot create a missing pod, in the words of the API server; added by `refusals`.
    pub(crate) refusal: Option<String>,
}

/// The parts of a pod's claim that the plan uses.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct ClaimFacts {
    pub(crate) uid: String,
    /// The version that was read.
    pub(crate) resource_version: String,
    /// Requested size.
    pub(crate) size: Option<Quantity>,
    /// Actual size of the volume; `None` while there is none.
    pub(crate) capacity: Option<Quantity>,
    /// Whether it is being deleted.
    pub(crate) terminating: bool,
    /// Owners with which the claim is deleted.
    pub(crate) owners: Vec<OwnerReference>,
    pub(crate) settings: ClaimSettings,
}

/// What a broker has found in the archive of `spec.restoreFrom`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ArchiveLookup {
    Found(Restorable),
    /// The bucket answers, and has nothing of the group.
    Nothing,
    /// It is not known whether there is an archive; holds the reason.
    Unreachable(String),
    /// The archive cannot be restored as specified; holds the reason.
    Refused(String),
}

/// The observed state of a group.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct GroupWorld {
    /// Its pods, by name.
    pub(crate) pods: BTreeMap<String, PodFacts>,
    pub(crate) set: Option<SetFacts>,
    /// The claims of its pods, by pod.
    pub(crate) claims: BTreeMap<String, ClaimFacts>,
    /// ConfigMaps that its StatefulSet no longer uses: name and uid.
    pub(crate) old_configs: Vec<(String, String)>,
    /// Number of evictions that its disruption budget allows now; `None` without a budget.
    pub(crate) evictions: Option<i32>,
    /// The operator's slices that have an address: name and version.
    pub(crate) slices: Vec<(String, String)>,
    /// Zones of its pods, if Kubernetes reports them.
    pub(crate) zones: BTreeMap<String, String>,
    /// Cluster IP of the leader Service.
    pub(crate) leader_ip: Option<IpAddr>,
    /// The fast path's view: what brokers report, and what is published.
    pub(crate) view: Arc<GroupView>,
    /// Added by `restores` while the group waits for it.
    pub(crate) archive: Option<ArchiveLookup>,
}

/// The observed state of a cluster.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct World {
    /// Every child as JSON.
    pub(crate) children: BTreeMap<ChildKey, Value>,
    /// The groups of the specification, by name.
    pub(crate) groups: BTreeMap<String, GroupWorld>,
    /// Remains of groups that were removed from the specification.
    pub(crate) former: BTreeMap<String, GroupWorld>,
    /// Groups whose leader has been stable for long enough to be moved.
    pub(crate) calm: BTreeSet<String>,
    /// Groups that have been in one term for a while.
    pub(crate) settled: BTreeSet<String>,
    /// Added by `secrets`.
    pub(crate) secrets: Secrets,
    /// Added by `tenants`.
    pub(crate) tenants: Survey,
    /// Added by [`diagnose`].
    pub(crate) diagnostics: Diagnostics,
}

/// Observes one cluster.
///
/// # Errors
/// Fails when a cached object cannot be serialized to JSON, which does not happen.
pub(crate) fn observe(
    cluster: &ValidCluster,
    caches: &Caches,
    views: &Views,
) -> Result<World, serde_json::Error> {
    let mut children = BTreeMap::new();
    collect(&caches.accounts, cluster, &mut children)?;
    collect(&caches.services, cluster, &mut children)?;
    collect(&caches.config_maps, cluster, &mut children)?;
    collect(&caches.budgets, cluster, &mut children)?;
    collect(&caches.stateful_sets, cluster, &mut children)?;
    collect(&caches.policies, cluster, &mut children)?;
    let pods = caches.pods.of_cluster(&cluster.namespace, &cluster.name);
    let claims = caches.claims.of_cluster(&cluster.namespace, &cluster.name);
    let slices = caches.slices.of_cluster(&cluster.namespace, &cluster.name);
    let group_world = |group: &GroupId| {
        let of_group = pods
            .iter()
            .filter(|pod| label(&***pod, LABEL_GROUP) == Some(&group.group));
        let zones = of_group.clone().filter_map(|pod| zone(pod));
        let set = caches.stateful_sets.get(&group.namespace, &group.base());
        let owner = set.as_ref().and_then(|set| set.metadata.uid.clone());
        let facts = of_group.filter_map(|pod| pod_facts(pod, owner.as_deref()));
        let service = caches.services.get(&group.namespace, &group.leader());
        let budget = caches.budgets.get(&group.namespace, &group.base());
        let budget = budget.and_then(|budget| budget.status.clone());
        let claims = claims.iter().filter_map(|claim| claim_facts(group, claim));
        let slices = slices.iter().filter_map(|slice| leads_on(group, slice));
        GroupWorld {
            slices: slices.collect(),
            old_configs: set
                .as_ref()
                .map_or_else(Vec::new, |set| old_configs(caches, group, set)),
            claims: claims.collect(),
            evictions: budget.and_then(|budget| budget.disruptions_allowed),
            pods: facts.map(|pod| (pod.name.clone(), pod)).collect(),
            set: set.map(|set| set_facts(&set)),
            zones: zones.collect(),
            leader_ip: service.and_then(|service| cluster_ip(&service)),
            view: views.get(group),
            archive: None,
        }
    };
    let worlds = |groups: &[GroupId]| -> BTreeMap<String, GroupWorld> {
        let groups = groups.iter();
        groups
            .map(|group| (group.group.clone(), group_world(group)))
            .collect()
    };
    // These slices are not deleted with the Services of their groups.
    for slice in slices.iter().filter(|slice| is_former(cluster, slice)) {
        let name = slice.metadata.name.clone().unwrap_or_default();
        let key = ("EndpointSlice".to_owned(), name);
        children.insert(key, serde_json::to_value(&**slice)?);
    }
    Ok(World {
        diagnostics: Diagnostics::default(),
        groups: worlds(&cluster.groups),
        former: worlds(&cluster.former),
        children,
        calm: BTreeSet::new(),
        settled: BTreeSet::new(),
        secrets: Secrets::default(),
        tenants: Survey::default(),
    })
}

/// Whether the operator created a slice for a group that was removed.
fn is_former(cluster: &ValidCluster, slice: &EndpointSlice) -> bool {
    let group = label(slice, LABEL_GROUP);
    let mut former = cluster.former.iter();
    label(slice, LABEL_SLICE_MANAGED_BY) == Some(OPERATOR)
        && former.any(|former| Some(former.group.as_str()) == group)
}

/// Returns the zone of a pod, which Kubernetes copies from its node.
fn zone(pod: &Pod) -> Option<(String, String)> {
    let zone = label(pod, LABEL_ZONE)?;
    Some((pod.metadata.name.clone()?, zone.to_owned()))
}

fn collect<K>(
    cache: &Cache<K>,
    cluster: &ValidCluster,
    children: &mut BTreeMap<ChildKey, Value>,
) -> Result<(), serde_json::Error>
where
    K: Resource<DynamicType = ()> + Clone + Serialize + 'static,
{
    for object in cache.of_cluster(&cluster.namespace, &cluster.name) {
        let key = (
            K::kind(&()).into_owned(),
            object.meta().name.clone().unwrap_or_default(),
        );
        children.insert(key, serde_json::to_value(&*object)?);
    }
    Ok(())
}

pub(crate) fn pod_facts(pod: &Pod, owner: Option<&str>) -> Option<PodFacts> {
    let owners = pod.metadata.owner_references.as_deref().unwrap_or_default();
    let ends = pod.metadata.deletion_timestamp.as_ref();
    let annotation = |key: &str| pod.metadata.annotations.as_ref()?.get(key);
    let status = pod.status.as_ref();
    let grace = pod.metadata.deletion_grace_period_seconds;
    let grace = grace.and_then(|seconds| u64::try_from(seconds).ok());
    Some(PodFacts {
        uid: pod.metadata.uid.clone()?,
        ready: is_ready(pod),
        unready_for: unready_for(pod, Timestamp::now()),
        replace: annotation(ANNOTATION_REPLACE).is_some_and(|value| value == "true"),
        promote: annotation(ANNOTATION_PROMOTE).cloned(),
        recover: annotation(ANNOTATION_RECOVER).cloned(),
        is_owned: owners.is_empty()
            || owners
                .iter()
                .any(|of_pod| Some(of_pod.uid.as_str()) == owner),
        name: pod.metadata.name.clone()?,
        revision: annotation(ANNOTATION_REVISION)
            .cloned()
            .or_else(|| label(pod, LABEL_REVISION).map(str::to_owned)),
        origin: Origin::of(pod.metadata.annotations.as_ref()),
        resize: Resize::of(pod),
        terminating: ends.is_some(),
        grace: Duration::from_secs(grace.unwrap_or_default()),
        is_overdue: ends.is_some_and(|ends| ends.0 < Timestamp::now()),
        is_stranded: is_stranded(pod),
        is_slow: is_slow(pod, Timestamp::now()),
        trouble: trouble(pod),
        created: pod.creation_timestamp().map(|time| time.0),
        never_ran: never_ran(pod),
        node: pod.spec.as_ref().and_then(|spec| spec.node_name.clone()),
        is_node_unready: is_node_unready(pod),
        is_spare: label(pod, LABEL_SPARE).is_some(),
        takes_lookups: label(pod, LABEL_LOOKUPS).map(|value| value == "true"),
        node_address: status.and_then(|status| status.host_ip.clone()),
        files: annotation(ANNOTATION_FILES).cloned(),
    })
}

/// Whether the kubelet reports a pod as ready.
pub(crate) fn is_ready(pod: &Pod) -> bool {
    let conditions = pod.status.iter().flat_map(|status| &status.conditions);
    let mut conditions = conditions.flatten();
    conditions.any(|condition| condition.type_ == "Ready" && condition.status == "True")
}

fn unready_for(pod: &Pod, now: Timestamp) -> Duration {
    let conditions = pod.status.iter().flat_map(|status| &status.conditions);
    let mut conditions = conditions.flatten();
    let unready = conditions.find(|one| one.type_ == "Ready" && one.status != "True");
    // A pod without a node has no condition Ready.
    let unready = unready.or_else(|| scheduling(pod).filter(|one| one.status == "False"));
    let since = unready.and_then(|condition| condition.last_transition_time.as_ref());
    // Until the grace period ends, it may be unready for any reason. Only after that does it mean a lost node.
    let ends = pod.metadata.deletion_timestamp.as_ref();
    let since = since.map(|since| ends.map_or(since.0, |ends| ends.0.max(since.0)));
    // Clocks may differ.
    let time = since.and_then(|since| Duration::try_from(now.duration_since(since)).ok());
    time.unwrap_or_default()
}

/// Whether the broker's container has never started, because an image, a volume or an init container fails.
fn never_ran(pod: &Pod) -> bool {
    let status = pod.status.as_ref();
    let containers = status.and_then(|status| status.container_statuses.as_ref());
    let mut containers = containers.into_iter().flatten();
    let broker = containers.find(|container| container.name == CONTAINER);
    broker.is_none_or(|broker| {
        let has_run = |state: Option<&ContainerState>| {
            state.is_some_and(|state| state.running.is_some() || state.terminated.is_some())
        };
        broker.restart_count == 0
            && !has_run(broker.state.as_ref())
            && !has_run(broker.last_state.as_ref())
    })
}

fn old_configs(caches: &Caches, group: &GroupId, set: &StatefulSet) -> Vec<(String, String)> {
    let volumes = set
        .spec
        .template
        .spec
        .as_ref()
        .and_then(|spec| spec.volumes.as_ref());
    let used = |name: &str| {
        let mut maps = volumes
            .into_iter()
            .flatten()
            .filter_map(|volume| volume.config_map.as_ref());
        maps.any(|map| map.name == name)
    };
    let maps = caches
        .config_maps
        .of_cluster(&group.namespace, &group.cluster);
    let of_group = maps
        .iter()
        .filter(|map| label(&***map, LABEL_GROUP) == Some(&group.group));
    let names = of_group.filter_map(|map| {
        let name = map.metadata.name.as_ref()?;
        let is_old = name.starts_with(&group.config("")) && !used(name);
        Some((name.clone(), map.metadata.uid.clone().filter(|_| is_old)?))
    });
    names.collect()
}

/// Returns the name and version of a slice of the leader Service or of an external listener, if it has an address.
/// Kubernetes also copies the group's labels to the slices of its other Services, which it manages itself.
fn leads_on(group: &GroupId, slice: &EndpointSlice) -> Option<(String, String)> {
    let mut endpoints = slice.endpoints.iter().flatten();
    let is_ours = label(slice, LABEL_GROUP) == Some(&group.group)
        && label(slice, LABEL_SLICE_MANAGED_BY) == Some(OPERATOR);
    let leads = is_ours && endpoints.any(|endpoint| !endpoint.addresses.is_empty());
    let (name, version) = (&slice.metadata.name, &slice.metadata.resource_version);
    Some((name.clone()?, version.clone().filter(|_| leads)?))
}

fn claim_facts(group: &GroupId, claim: &PersistentVolumeClaim) -> Option<(String, ClaimFacts)> {
    let metadata = &claim.metadata;
    let pod = metadata
        .name
        .as_ref()?
        .strip_prefix(DATA_VOLUME)?
        .strip_prefix('-')?;
    group.ordinal(pod)?;
    let facts = ClaimFacts {
        uid: metadata.uid.clone()?,
        resource_version: metadata.resource_version.clone()?,
        size: requested(claim.spec.as_ref()),
        capacity: claim
            .status
            .as_ref()
            .and_then(|status| status.capacity.as_ref()?.get("storage").cloned()),
        terminating: metadata.deletion_timestamp.is_some(),
        settings: ClaimSettings::of(claim),
        owners: metadata.owner_references.clone().unwrap_or_default(),
    };
    Some((pod.to_owned(), facts))
}

fn requested(claim: Option<&PersistentVolumeClaimSpec>) -> Option<Quantity> {
    let requests = claim?.resources.as_ref()?.requests.as_ref()?;
    requests.get("storage").cloned()
}

fn set_facts(set: &StatefulSet) -> SetFacts {
    let status = set.status.as_ref();
    let observed = status.and_then(|status| status.observed_generation);
    let is_current = observed.is_some() && observed == set.metadata.generation;
    let claim = set.spec.volume_claim_templates.iter().flatten().next();
    let replicas = set.spec.replicas.unwrap_or(1);
    let template = set.spec.template.metadata.as_ref();
    SetFacts {
        refusal: None,
        origin: Origin::of(template.and_then(|template| template.annotations.as_ref())),
        uid: set.metadata.uid.clone().unwrap_or_default(),
        replicas: replicas.try_into().unwrap_or_default(),
        claim_settings: claim.map(ClaimSettings::of).unwrap_or_default(),
        claim_size: claim.and_then(|claim| requested(claim.spec.as_ref())),
        revision: status
            .filter(|_| is_current)
            .and_then(|status| status.update_revision.clone()),
    }
}

fn cluster_ip(service: &Service) -> Option<IpAddr> {
    service.spec.as_ref()?.cluster_ip.as_ref()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::{names::POD_ANNOTATIONS, streams::trim_pod};

    #[test]
    fn what_a_person_asks_of_a_pod_is_still_there_in_the_cache() {
        let annotations = POD_ANNOTATIONS.map(|name| (name.to_owned(), json!("true")));
        let annotations: serde_json::Map<String, Value> = annotations.into_iter().collect();
        let metadata = json!({"name": "p", "uid": "u", "annotations": annotations});
        let mut pod: Pod = serde_json::from_value(json!({"metadata": metadata})).unwrap();
        trim_pod(&mut pod);
        let facts = pod_facts(&pod, None).unwrap();
        let words = [&facts.promote, &facts.recover, &facts.files];
        assert!(facts.replace && words.iter().all(|word| word.is_some()));
    }

    #[test]
    fn only_slices_of_the_operator_count() {
        let group = GroupId {
            namespace: "mq".to_owned(),
            cluster: "orders".to_owned(),
            group: "broker-a".to_owned(),
        };
        let found = |manager: &str, name: &str, endpoints: &Value| {
            let labels = json!({LABEL_SLICE_MANAGED_BY: manager, LABEL_GROUP: name});
            let slice = json!({
                "addressType": "IPv4",
                "metadata": {"name": "slice", "resourceVersion": "7", "labels": labels},
                "endpoints": endpoints
            });
            leads_on(&group, &serde_json::from_value(slice).unwrap())
        };
        let one = json!([{"addresses": ["10.0.0.1"]}]);
        let slice = ("slice".to_owned(), "7".to_owned());
        assert_eq!(found(OPERATOR, "broker-a", &one), Some(slice));
        assert_eq!(found(OPERATOR, "broker-a", &json!([])), None);
        assert_eq!(found(OPERATOR, "broker-b", &one), None);
        let kubernetes = "endpointslice-controller.k8s.io";
        assert_eq!(found(kubernetes, "broker-a", &one), None);
    }

    #[test]
    fn a_pod_is_unready_since_its_node_or_kubernetes_has_said_so() {
        let now = "2026-12-01T03:00:00Z".parse().unwrap();
        let of_pod = |metadata: Value, status: &str, since: &str| {
            let ready = json!({"type": "Ready", "status": status, "lastTransitionTime": since});
            let pod = json!({"metadata": metadata, "status": {"conditions": [ready]}});
            unready_for(&serde_json::from_value(pod).unwrap(), now).as_secs()
        };
        let seconds = |status: &str, since: &str| of_pod(json!({}), status, since);
        assert_eq!(seconds("False", "2026-12-01T02:59:00Z"), 60);
        assert_eq!(seconds("Unknown", "2026-12-01T02:00:00Z"), 3_600);
        assert_eq!(seconds("True", "2026-12-01T02:59:00Z"), 0);
        assert_eq!(seconds("False", "2026-12-01T03:01:00Z"), 0);
        let overdue = json!({"deletionTimestamp": "2026-12-01T02:59:50Z"});
        assert_eq!(of_pod(overdue, "False", "2026-12-01T02:00:00Z"), 10);
    }
}
