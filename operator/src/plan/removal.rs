//! Groups that were removed from the specification. They were drained before, and are now taken down: their pods stop
//! all at once, as in hibernation, and then everything else is deleted. Volumes are kept unless `storage.whenScaled`
//! says otherwise. Pure.
//!
//! A group stays in the status until nothing is left of it, so that it continues as it was if it is added again before.

use serde_json::Value;

use crate::crd::{GroupStatus, RaftClusterStatus, WhenScaled};
use crate::names::{GroupId, LABEL_GROUP, LABEL_SERVICE_NAME, shared};
use crate::observe::{GroupWorld, World};
use crate::validate::ValidCluster;

use super::drain::Lead;
use super::group::Finding;
use super::objects::{other_owner, own_set};
use super::{Step, claims};

/// Reason while something is left of a removed group.
pub(super) const REMOVING: &str = "RemovingGroup";

/// Kind of an object that is deleted with its group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LeftoverKind {
    /// A Service, for clients or peers.
    Service,
    ConfigMap,
    /// The disruption budget.
    PodDisruptionBudget,
    /// The network policy.
    NetworkPolicy,
    /// A slice that led clients to the group. It is owned by the RaftCluster, and would stay.
    EndpointSlice,
}

impl LeftoverKind {
    fn of(kind: &str) -> Option<Self> {
        match kind {
            "Service" => Some(Self::Service),
            "ConfigMap" => Some(Self::ConfigMap),
            "PodDisruptionBudget" => Some(Self::PodDisruptionBudget),
            "NetworkPolicy" => Some(Self::NetworkPolicy),
            "EndpointSlice" => Some(Self::EndpointSlice),
            _ => None,
        }
    }
}

/// An object of a group that was removed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Leftover {
    pub(crate) kind: LeftoverKind,
    pub(crate) name: String,
    pub(crate) uid: String,
}

/// A group that is being removed.
pub(super) struct Removal {
    pub(super) status: GroupStatus,
    pub(super) progress: Finding,
    pub(super) step: Option<Step>,
}

/// Returns the removed groups of which something is left.
pub(super) fn look(
    cluster: &ValidCluster,
    before: &RaftClusterStatus,
    world: &World,
) -> Vec<Removal> {
    let groups = cluster.former.iter().filter_map(|group| {
        let status = before.group(&group.group)?;
        let (what, step) = next(cluster, group, world)?;
        let progress = Finding {
            reason: REMOVING,
            message: format!("group {} is removed; waiting for {what}", group.group),
        };
        Some(Removal {
            status: status.clone(),
            progress,
            step,
        })
    });
    groups.collect()
}

/// Returns what is being waited for and the next step; `None` if nothing is left.
fn next(cluster: &ValidCluster, group: &GroupId, world: &World) -> Option<(String, Option<Step>)> {
    let left = world.former.get(&group.group)?;
    if let Some(set) = own_set(cluster, group, world) {
        return Some(end(group, left, set));
    }
    if !left.pods.is_empty() {
        let names: Vec<&str> = left.pods.keys().map(String::as_str).collect();
        // The StatefulSet is gone already, so nothing else deletes its pods.
        let mut pods = left.pods.values();
        let step = pods.find(|pod| pod.is_owned && !pod.terminating);
        let step = step.map(|pod| Step::DeletePod {
            group: group.clone(),
            pod: pod.name.clone(),
            uid: pod.uid.clone(),
            force: false,
        });
        return Some((format!("{} to stop", names.join(", ")), step));
    }
    let objects = objects(cluster, group, world);
    if !objects.is_empty() {
        let group = group.clone();
        let step = Step::DeleteObjects { group, objects };
        return Some(("its objects to be deleted".to_owned(), Some(step)));
    }
    let deletes = cluster.spec.storage.when_scaled == WhenScaled::Delete;
    if !deletes {
        // The claims must outlive the RaftCluster, whatever `storage.whenDeleted` says: the operator no longer manages
        // them.
        let step = claims::own(cluster, group, left, false)?;
        return Some(("its volumes to be kept".to_owned(), Some(step)));
    }
    let mut claims = left.claims.iter();
    let (pod, claim) = claims.find(|(_, claim)| !claim.terminating)?;
    let step = Step::DeleteClaim {
        group: group.clone(),
        pod: pod.clone(),
        uid: claim.uid.clone(),
    };
    Some(("its volumes to be deleted".to_owned(), Some(step)))
}

/// Stops all brokers, unless consumers have new work since they finished, for example because offsets were reset.
fn end(group: &GroupId, left: &GroupWorld, set: &Value) -> (String, Option<Step>) {
    if let Some(lead) = Lead::of(&left.view)
        && !lead.drain.is_some_and(|drain| drain.drained)
    {
        return ("consumers to finish".to_owned(), lead.ask(group, true));
    }
    let metadata = &set["metadata"];
    let uid = metadata["uid"].as_str();
    let uid = uid.filter(|_| metadata["deletionTimestamp"].is_null());
    let step = uid.map(|uid| Step::EndGroup {
        group: group.clone(),
        uid: uid.to_owned(),
    });
    ("its StatefulSet to be deleted".to_owned(), step)
}

fn objects(cluster: &ValidCluster, group: &GroupId, world: &World) -> Vec<Leftover> {
    let objects = world.children.iter().filter_map(|((kind, name), object)| {
        let metadata = &object["metadata"];
        // The Service of the shared listener owns its slices, and outlives the group.
        let is_shared = metadata["labels"][LABEL_SERVICE_NAME] == shared(&cluster.name);
        let is_left = metadata["labels"][LABEL_GROUP] == group.group.as_str()
            && metadata["deletionTimestamp"].is_null()
            && (is_shared || other_owner(cluster, object).is_none());
        let leftover = Leftover {
            kind: LeftoverKind::of(kind)?,
            name: name.clone(),
            uid: metadata["uid"].as_str()?.to_owned(),
        };
        is_left.then_some(leftover)
    });
    objects.collect()
}
