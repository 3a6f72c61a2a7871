//! Determines the desired objects, and which of them have to be written.

use std::net::IpAddr;

use serde_json::Value;

use crate::build::{self, Desired, GroupInput};
use crate::crd::{GroupStatus, RaftClusterStatus};
use crate::drift;
use crate::names::{ANNOTATION_DESIRED, GroupId, LABEL_CLUSTER, LABEL_GROUP, namesrv};
use crate::observe::{SetFacts, World};
use crate::validate::ValidCluster;

use super::group::Assessment;
use super::{Input, Leftover, LeftoverKind, Step, access, listeners, lookups};

/// A needed name that belongs to another owner.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Taken {
    /// Kind and name, for example `Service orders-broker-a-leader`.
    pub(super) object: String,
    pub(super) owner: String,
}

/// Returns every desired object of the cluster in the order in which to write them: objects that others refer to come
/// first, StatefulSets last.
pub(super) fn desired(
    pass: Input<'_>,
    groups: &[Assessment],
) -> Result<Vec<Desired>, serde_json::Error> {
    let (cluster, status, world) = (pass.cluster, pass.status, pass.world);
    let mut objects = vec![Desired::new(&build::service_account(cluster))?];
    if let Some(group) = cluster.namesrv_group() {
        let is_dark = is_dark(cluster, status, world, group);
        let mut service = build::namesrv_service(cluster, group, is_dark);
        lookups::narrow(&mut service, cluster, world);
        objects.push(Desired::new(&service)?);
    }
    for service in build::grpc::services(cluster) {
        objects.push(Desired::new(&service)?);
    }
    if let Some(service) = access::service(pass) {
        objects.push(Desired::new(&service)?);
    }
    let mut workloads = Vec::new();
    for (group, assessment) in cluster.groups.iter().zip(groups) {
        let recorded = status.group(&group.group);
        let leader_ip = world
            .groups
            .get(&group.group)
            .and_then(|world| world.leader_ip);
        objects.push(Desired::new(&build::peers_service(cluster, group))?);
        // An address is only requested while the Service does not exist, since it cannot be changed later.
        let lost_ip = recorded
            .filter(|_| leader_ip.is_none())
            .and_then(recorded_ip);
        objects.push(Desired::new(&build::leader_service(
            cluster, group, lost_ip,
        ))?);
        if let Some(policy) = build::network_policy(cluster, group) {
            objects.push(Desired::new(&policy)?);
        }
        for listener in &cluster.spec.listeners {
            let service = build::external_service(cluster, group, listener, assessment.pods);
            objects.push(Desired::new(&service)?);
        }
        let (Some(leader_ip), Some(members)) = (
            leader_ip,
            recorded_members(group, assessment.pods, recorded),
        ) else {
            continue;
        };
        let input = GroupInput {
            id: group.clone(),
            members,
            leader_ip,
            pods: assessment.pods,
            claim_settings: set_of(world, group).map(|set| set.claim_settings.clone()),
            claim_size: set_of(world, group).and_then(|set| set.claim_size.clone()),
            template: set_of(world, group).and_then(|set| set.origin.template.clone()),
            external: listeners::of_pods(cluster, group, world, recorded, assessment.pods),
            survivor: recorded.and_then(survivor),
            restorer: recorded.and_then(|status| restorer(cluster, status)),
        };
        let config = build::config_map(cluster, &input);
        let set = build::stateful_set(cluster, &input, &config);
        let mut nodes = build::nodes_map(cluster, &input);
        access::open(pass, group, &mut nodes);
        workloads.push(Desired::new(&config)?);
        workloads.push(Desired::new(&nodes)?);
        if let Some(budget) = build::disruption_budget(cluster, group) {
            workloads.push(Desired::new(&budget)?);
        }
        workloads.push(Desired::new(&set)?);
    }
    objects.extend(workloads);
    Ok(objects)
}

/// Whether no pod of a formed group is ready. Its brokers have no leader then, but still answer as name servers.
fn is_dark(
    cluster: &ValidCluster,
    status: &RaftClusterStatus,
    world: &World,
    group: &GroupId,
) -> bool {
    if cluster.spec.paused {
        // The Service keeps its setting, and must not count as a pending change.
        let key = ("Service".to_owned(), namesrv(&cluster.name));
        let service = world.children.get(&key);
        return service.is_some_and(|found| found["spec"]["publishNotReadyAddresses"] == true);
    }
    let bootstrap = status
        .group(&group.group)
        .and_then(|group| group.bootstrap.as_ref());
    let pods = world.groups.get(&group.group).map(|world| &world.pods);
    bootstrap.is_some_and(|bootstrap| bootstrap.formed)
        && pods.is_some_and(|pods| !pods.is_empty() && pods.values().all(|pod| !pod.ready))
}

fn recorded_ip(status: &GroupStatus) -> Option<IpAddr> {
    let address: std::net::SocketAddr = status.leader_address.as_ref()?.parse().ok()?;
    Some(address.ip())
}

/// Returns the pod whose broker continues as the only member, and its data folder, once that is recorded.
fn survivor(status: &GroupStatus) -> Option<(String, String)> {
    let recovery = status.recovery.as_ref()?;
    Some((recovery.pod.clone(), recovery.incarnation.clone()))
}

/// Returns the pod whose broker restores the group, and its empty data folder, while that is recorded. Without
/// `spec.restoreFrom`, a new pod would restore the end of the archive of `spec.backup`, which nobody has asked for.
fn restorer(cluster: &ValidCluster, status: &GroupStatus) -> Option<(String, String)> {
    cluster.spec.restore_from.as_ref()?;
    let restore = status.restore.as_ref()?;
    restore.pod.clone().zip(restore.incarnation.clone())
}

fn set_of<'a>(world: &'a World, group: &GroupId) -> Option<&'a SetFacts> {
    world.groups.get(&group.group)?.set.as_ref()
}

/// Returns the StatefulSet of a group, unless it belongs to another owner.
pub(super) fn own_set<'a>(
    cluster: &ValidCluster,
    group: &GroupId,
    world: &'a World,
) -> Option<&'a Value> {
    let key = ("StatefulSet".to_owned(), group.base());
    let set = world.children.get(&key);
    set.filter(|set| other_owner(cluster, set).is_none())
}

/// Returns pods and node ids once all of them are recorded in the status. Ids are never used before that.
fn recorded_members(
    group: &GroupId,
    pods: u32,
    status: Option<&GroupStatus>,
) -> Option<Vec<(String, u64)>> {
    let status = status?;
    let member = |pod: String| {
        let id = u64::try_from(status.member(&pod)?.node_id).ok()?;
        Some((pod, id))
    };
    (0..pods)
        .map(|ordinal| member(group.pod(ordinal)))
        .collect()
}

/// Returns the NetworkPolicies of a cluster that no longer requests any. They would keep clients out.
pub(super) fn unwanted_policies(cluster: &ValidCluster, world: &World) -> Vec<(GroupId, String)> {
    let groups = cluster.groups.iter();
    let groups = groups.filter(|_| cluster.spec.network_policy.is_none());
    let policies = groups.filter_map(|group| {
        let key = ("NetworkPolicy".to_owned(), group.base());
        let found = world.children.get(&key)?;
        let uid = found["metadata"]["uid"].as_str()?;
        let is_ours = other_owner(cluster, found).is_none();
        is_ours.then(|| (group.clone(), uid.to_owned()))
    });
    policies.collect()
}

/// Returns the step that deletes a disruption budget of a cluster that has turned them off.
pub(super) fn unwanted_budget(cluster: &ValidCluster, world: &World) -> Option<Step> {
    let groups = cluster.groups.iter();
    let mut groups = groups.filter(|_| !cluster.spec.pod_disruption_budget);
    groups.find_map(|group| {
        let key = ("PodDisruptionBudget".to_owned(), group.base());
        let found = world.children.get(&key)?;
        let budget = Leftover {
            kind: LeftoverKind::PodDisruptionBudget,
            name: group.base(),
            uid: found["metadata"]["uid"].as_str()?.to_owned(),
        };
        let is_ours = other_owner(cluster, found).is_none();
        is_ours.then(|| Step::DeleteObjects {
            group: group.clone(),
            objects: vec![budget],
        })
    })
}

/// Returns the objects that are missing or differ, and the names that belong to others.
pub(super) fn due(
    cluster: &ValidCluster,
    objects: Vec<Desired>,
    world: &World,
) -> (Vec<Desired>, Vec<Taken>) {
    let mut taken = Vec::new();
    let due = objects.into_iter().filter(|object| {
        let key = (object.resource.kind.clone(), object.name.clone());
        let Some(observed) = world.children.get(&key) else {
            return true;
        };
        if let Some(owner) = other_owner(cluster, observed) {
            taken.push(Taken {
                object: format!("{} {}", object.resource.kind, object.name),
                owner,
            });
            return false;
        }
        !drift::matches(&object.body, observed)
    });
    (due.collect(), taken)
}

/// Whether each group has its StatefulSet among the desired objects. A StatefulSet waits until the node ids of its new
/// pods are recorded, and until its leader Service has an address.
pub(super) fn have_sets(cluster: &ValidCluster, objects: &[Desired]) -> bool {
    let sets = objects
        .iter()
        .filter(|object| object.resource.kind == "StatefulSet");
    sets.count() == cluster.groups.len()
}

/// Whether a StatefulSet still has to be written. Its pods cannot run with the newest specification then.
pub(super) fn is_set_due(due: &[Desired], world: &World) -> bool {
    let mut sets = due
        .iter()
        .filter(|object| object.resource.kind == "StatefulSet");
    sets.any(|set| observed(set, world).is_some_and(|observed| !is_written(set, observed)))
}

/// Whether an object of these kinds that a group needs is missing or outdated, possibly because the API server refuses
/// it.
pub(super) fn is_due(due: &[Desired], world: &World, group: &GroupId, kinds: &[&str]) -> bool {
    let is_needed = |object: &&Desired| {
        let of_group = &object.body["metadata"]["labels"][LABEL_GROUP];
        kinds.contains(&object.resource.kind.as_str())
            && (of_group.is_null() || of_group == group.group.as_str())
    };
    let mut due = due.iter().filter(is_needed);
    due.any(|object| observed(object, world).is_none_or(|observed| !is_written(object, observed)))
}

fn observed<'a>(object: &Desired, world: &'a World) -> Option<&'a Value> {
    let key = (object.resource.kind.clone(), object.name.clone());
    world.children.get(&key)
}

fn is_written(object: &Desired, observed: &Value) -> bool {
    let desired_by = |object: &Value| object["metadata"]["annotations"][ANNOTATION_DESIRED].clone();
    desired_by(observed) == desired_by(&object.body)
}

/// Returns the owner of an object, unless that is this resource or there is none.
pub(crate) fn other_owner(cluster: &ValidCluster, observed: &Value) -> Option<String> {
    let metadata = &observed["metadata"];
    let owners = metadata["ownerReferences"].as_array();
    let controller = owners
        .into_iter()
        .flatten()
        .find(|owner| owner["controller"] == true);
    match controller {
        Some(owner) if owner["uid"] == cluster.owner.uid.as_str() => None,
        Some(owner) => {
            let text = |key: &str| owner[key].as_str().unwrap_or("?").to_owned();
            Some(format!("{} {}", text("kind"), text("name")))
        }
        None if metadata["labels"][LABEL_CLUSTER] == cluster.name.as_str() => None,
        None => Some(
            "an unknown owner (it has neither an owner reference nor the labels of this cluster)"
                .to_owned(),
        ),
    }
}
