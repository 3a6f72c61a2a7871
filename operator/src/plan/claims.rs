//! When volume claims are deleted. By default they have no owner, so that they outlive the RaftCluster. With
//! `storage.whenDeleted: Delete` the RaftCluster owns them, and Kubernetes deletes them with it, even without an
//! operator. With `storage.whenScaled: Delete` the operator deletes those of former members. Also the labels of claims
//! that a person has made. Pure.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use serde_json::json;

use crate::crd::WhenScaled;
use crate::endpoints::BrokerState;
use crate::names::GroupId;
use crate::observe::{ClaimFacts, GroupWorld, World};
use crate::validate::ValidCluster;

use super::lifecycle::{Formed, Lead, Next};
use super::seats::Seat;
use super::{Step, objects};

/// Returns the step that labels a claim that was made by hand, for example from a snapshot. Only labelled claims are
/// watched, and so can be enlarged, replaced or deleted. The broker must run on it: it refuses the data of another
/// cluster, whose claims may have the same names.
pub(super) fn label(cluster: &ValidCluster, world: &World) -> Option<Step> {
    cluster.groups.iter().find_map(|group| {
        let world = world.groups.get(&group.group)?;
        let pod = world.pods.values().find(|pod| {
            let broker = world.view.brokers.get(&pod.name);
            let answers = broker.is_some_and(|one| matches!(one.state, BrokerState::Live(_)));
            let runs = pod.node_address.is_some() && pod.is_owned && !pod.terminating;
            answers && runs && !world.claims.contains_key(&pod.name)
        })?;
        Some(Step::LabelClaim {
            group: group.clone(),
            pod: pod.name.clone(),
        })
    })
}

/// Returns the step for the next claim with the wrong owners.
pub(super) fn look(cluster: &ValidCluster, world: &World) -> Option<Step> {
    let shall_own = cluster.spec.storage.when_deleted == WhenScaled::Delete;
    let former = cluster.former.iter().filter(|_| !shall_own);
    cluster.groups.iter().chain(former).find_map(|group| {
        let of_group = world.groups.get(&group.group);
        own(
            cluster,
            group,
            of_group.or(world.former.get(&group.group))?,
            shall_own,
        )
    })
}

/// Returns the step for the next StatefulSet that would delete claims by itself.
pub(super) fn retain(cluster: &ValidCluster, world: &World) -> Option<Step> {
    let group = cluster.groups.iter().find(|group| {
        objects::own_set(cluster, group, world).is_some_and(|set| {
            let policy = &set["spec"]["persistentVolumeClaimRetentionPolicy"];
            policy["whenScaled"] == "Delete" || policy["whenDeleted"] == "Delete"
        })
    })?;
    Some(Step::RetainClaims {
        group: group.clone(),
    })
}

/// Returns the step for the next claim of a group that the RaftCluster should start or stop owning. Other owners stay.
pub(super) fn own(
    cluster: &ValidCluster,
    group: &GroupId,
    world: &GroupWorld,
    shall_own: bool,
) -> Option<Step> {
    let mut claims = world.claims.iter().filter(|(_, claim)| !claim.terminating);
    let (pod, claim) = claims.find(|(_, claim)| is_owned(cluster, claim) != shall_own)?;
    let mut owners = claim.owners.clone();
    owners.retain(|owner| owner.uid != cluster.owner.uid);
    owners.extend(shall_own.then(|| OwnerReference {
        // The StatefulSet manages the claims.
        controller: None,
        ..cluster.owner.clone()
    }));
    Some(Step::OwnClaim {
        group: group.clone(),
        pod: pod.clone(),
        owners: (claim.resource_version.clone(), json!(owners).to_string()),
        is_owned: shall_own,
    })
}

fn is_owned(cluster: &ValidCluster, claim: &ClaimFacts) -> bool {
    let mut owners = claim.owners.iter();
    owners.any(|owner| owner.uid == cluster.owner.uid)
}

/// Returns the claim of a pod that is scaled in, if `storage.whenScaled` asks to delete it.
pub(super) fn unwanted<'a>(
    cluster: &ValidCluster,
    world: &'a GroupWorld,
    pod: &str,
) -> Option<&'a ClaimFacts> {
    let deletes = cluster.spec.storage.when_scaled == WhenScaled::Delete;
    let claim = world.claims.get(pod);
    claim.filter(|claim| deletes && !claim.terminating)
}

/// W3: deletes the claim of a broker that has left the group, once its pod is gone for good. Its seat stays until then.
pub(super) fn of_former_member(formed: Formed<'_>, lead: &Lead<'_>) -> Option<Next> {
    let (group, world) = (formed.group, formed.world);
    let pods = world.set.as_ref()?.replicas;
    let has_left = |seat: &&Seat| {
        let is_member = lead.view.members.iter().any(|member| {
            member.id == seat.node_id || group.pod_at(&member.address).as_ref() == Some(&seat.pod)
        });
        let is_gone = !world.pods.contains_key(&seat.pod) && group.ordinal(&seat.pod) >= Some(pods);
        !seat.is_wanted && !is_member && is_gone && !formed.is_at_risk()
    };
    let mut former = formed.seats.iter().filter(has_left);
    let (pod, claim) =
        former.find_map(|seat| Some((&seat.pod, unwanted(formed.cluster, world, &seat.pod)?)))?;
    let step = Step::DeleteClaim {
        group: group.clone(),
        pod: pod.clone(),
        uid: claim.uid.clone(),
    };
    let message = format!("the volume of {pod}, which has left its group, is deleted");
    Some(Next::new(Some(step), "ScalingIn", message))
}
