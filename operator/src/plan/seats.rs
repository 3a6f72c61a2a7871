//! Assigns seats: pods, their node ids, and the reports of their brokers. Pure.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;

use crate::brokers::{Member, NodeView, Role};
use crate::crd::{Bootstrap, GroupStatus, MemberRole, REPLICAS_MAX};
use crate::endpoints::BrokerState;
use crate::names::GroupId;
use crate::observe::{GroupWorld, PodFacts};
use crate::validate::ValidCluster;

use super::{claims, moving};

/// A member with its pod and the report of its broker.
#[derive(Debug)]
pub(super) struct Seat {
    pub(super) pod: String,
    pub(super) node_id: u64,
    /// Whether the specification asks for it; otherwise it is being removed.
    pub(super) is_wanted: bool,
    /// Whether it is wanted only until the group has moved to new volumes.
    pub(super) is_spare: bool,
    /// The broker's report; `None` if it does not answer or speaks for another node. See also [`Self::is_former`].
    pub(super) view: Option<Arc<NodeView>>,
    pub(super) disk_lost: bool,
    /// Incarnation under which the group knows this node, or last knew it.
    pub(super) incarnation: Option<String>,
    /// Uid of the claim with the data of a former member.
    pub(super) given_up: Option<String>,
    /// Whether its pod has a log under a node id that belongs to another pod by now. Its report is ignored then.
    pub(super) has_others_id: bool,
}

impl Seat {
    /// Whether the pod still runs the former member, whose data was given up.
    pub(super) fn is_former(&self) -> bool {
        let view = self.view.as_ref();
        view.is_some_and(|view| view.node_id != self.node_id)
    }

    /// Whether its broker has caught up with the leader, as far as it matters to clients.
    pub(super) fn is_ready(&self) -> bool {
        let view = self
            .view
            .as_ref()
            .filter(|_| !self.disk_lost && !self.is_former());
        view.is_some_and(|view| view.ready)
    }

    /// Orders healthy members by their logs: what was purged never comes back, while the end catches up.
    pub(super) fn log_extent(&self) -> Option<(Reverse<u64>, u64)> {
        let view = self.view.as_ref()?;
        Some((Reverse(view.purged_index), view.last_index))
    }

    /// Whether its broker is a healthy member of the group.
    pub(super) fn is_well(&self) -> bool {
        self.is_ready() && self.view.as_ref().is_some_and(|view| view.initialized)
    }
}

/// Assigns node ids (G1): recorded ids stay with their pods, and new pods get the next ones. The data folder has the
/// last word: a pod whose folder has another id is that node.
///
/// There is a seat for each pod in the specification, and for each further one that is a member, or was one and is not
/// gone yet.
pub(super) fn seats(
    cluster: &ValidCluster,
    group: &GroupId,
    world: &GroupWorld,
    before: &GroupStatus,
) -> (Vec<Seat>, u64) {
    let views = || {
        world
            .view
            .brokers
            .keys()
            .filter_map(|pod| view_in(world, pod))
    };
    let known = newest_membership(views().map(|view| &**view));
    let mut next = next_id(before, known, views());
    let spare = moving::spare(cluster, before.volume_move.as_ref());
    let wanted = cluster.spec.replicas + u32::from(spare.is_some());
    let count = seat_count(cluster, group, world, before, known).max(wanted);
    let mut seats: Vec<Seat> = Vec::new();
    for ordinal in 0..count {
        let pod = group.pod(ordinal);
        let recorded = before.member(&pod);
        let number = || before.members.is_empty().then(|| u64::from(ordinal) + 1);
        let id = recorded.map(|member| id_of(member.node_id)).or_else(number);
        // Until the group itself has reported, a recorded id is only a guess: the resource may have been recreated over
        // volumes that were kept.
        let node_id = match id {
            Some(id) if recorded.is_some() && before.bootstrap.is_some() => id,
            _ => first_id(group, &pod, id, known).unwrap_or(next),
        };
        next = next.max(node_id + 1);
        let given_up = recorded.and_then(|member| member.given_up_claim.clone());
        let given_up = given_up.filter(|uid| is_there_still(world, &pod, uid));
        seats.push(Seat {
            is_wanted: ordinal < wanted,
            is_spare: Some(ordinal) == spare,
            node_id,
            view: None,
            disk_lost: false,
            incarnation: recorded.and_then(|member| member.incarnation.clone()),
            given_up,
            has_others_id: false,
            pod,
        });
    }
    hear(world, known, &mut seats);
    for seat in &mut seats {
        let mut members = known.into_iter().flatten();
        let named =
            members.find(|member| member.id == seat.node_id && !member.incarnation.is_empty());
        seat.incarnation = named
            .map(|member| member.incarnation.clone())
            .or(seat.incarnation.take());
    }
    (seats, next)
}

/// Adds the broker reports to the seats.
fn hear(world: &GroupWorld, known: Option<&[Member]>, seats: &mut [Seat]) {
    for at in 0..seats.len() {
        let Some(view) = seats.get(at).and_then(|seat| view_in(world, &seat.pod)) else {
            continue;
        };
        let mut others = seats.iter().enumerate();
        let is_taken = others.any(|(other, seat)| other != at && seat.node_id == view.node_id);
        let Some(seat) = seats.get_mut(at) else {
            continue;
        };
        let is_given_up = seat.given_up.is_some();
        let is_node = !is_taken && may_be_node(view, known);
        if view.node_id != seat.node_id && is_node && !is_given_up {
            seat.node_id = view.node_id;
            seat.incarnation = None;
        }
        let is_heard = view.node_id == seat.node_id || is_given_up && is_node;
        seat.view = is_heard.then(|| Arc::clone(view));
        if is_taken && !is_given_up {
            seat.has_others_id = view.initialized;
            // The pod was created with an id that turned out to belong to another pod. Without a log, its data can be
            // deleted.
            let claim = world.claims.get(&seat.pod).filter(|_| !view.initialized);
            seat.given_up = claim.map(|claim| claim.uid.clone());
        }
    }
}

fn id_of(number: i64) -> u64 {
    u64::try_from(number).unwrap_or_default()
}

/// Returns the report of the broker in a pod. A pod that is terminating or has another owner is ignored.
fn view_in<'a>(world: &'a GroupWorld, pod: &str) -> Option<&'a Arc<NodeView>> {
    let facts = world.pods.get(pod)?;
    if !facts.is_owned || facts.terminating {
        return None;
    }
    match &world.view.brokers.get(pod)?.state {
        BrokerState::Live(view) => Some(view),
        BrokerState::Connecting | BrokerState::Unreachable(_) => None,
    }
}

/// Returns a node id above every id that was ever seen.
fn next_id<'a>(
    before: &GroupStatus,
    known: Option<&[Member]>,
    views: impl Iterator<Item = &'a Arc<NodeView>>,
) -> u64 {
    let recorded = before.members.iter().map(|member| id_of(member.node_id));
    let members = known.into_iter().flatten().map(|member| member.id);
    let said = views
        .filter(|view| view.initialized)
        .map(|view| view.node_id);
    let highest = recorded
        .chain(members)
        .chain(said)
        .max()
        .unwrap_or_default();
    (highest + 1).max(before.next_node_id.map_or(1, id_of))
}

/// Returns the id of a pod that its group has not reported on yet: the one that a member knows for it, or else `guess`,
/// unless that belongs to another pod.
fn first_id(
    group: &GroupId,
    pod: &str,
    guess: Option<u64>,
    known: Option<&[Member]>,
) -> Option<u64> {
    let members = || known.into_iter().flatten();
    let pod_of = |member: &Member| group.pod_at(&member.address);
    if let Some(member) = members().find(|member| pod_of(member).as_deref() == Some(pod)) {
        return Some(member.id);
    }
    let is_of_pod = |id: u64| members().any(|member| member.id == id && pod_of(member).is_some());
    guess.filter(|id| !is_of_pod(*id))
}

fn seat_count(
    cluster: &ValidCluster,
    group: &GroupId,
    world: &GroupWorld,
    before: &GroupStatus,
    known: Option<&[Member]>,
) -> u32 {
    let is_member = |ordinal: u32| {
        let pod = group.pod(ordinal);
        let id = before.member(&pod).map(|member| id_of(member.node_id));
        known.into_iter().flatten().any(|member| {
            Some(member.id) == id || group.pod_at(&member.address).as_ref() == Some(&pod)
        })
    };
    let stays = |ordinal: u32| {
        let pod = group.pod(ordinal);
        let is_made = world.set.as_ref().is_some_and(|set| set.replicas > ordinal);
        let is_recorded = before.member(&pod).is_some();
        let is_there = if cluster.spec.hibernate {
            // The brokers do not run, and any pod with a volume may be a member when the group wakes.
            world.claims.contains_key(&pod)
        } else {
            let is_left = claims::unwanted(cluster, world, &pod).is_some();
            known.is_none() || is_made || is_left || world.pods.contains_key(&pod)
        };
        // A pod leaves only once the group has confirmed it. Before the group exists, any surplus pod can go.
        is_member(ordinal) || is_recorded && before.bootstrap.is_some() && is_there
    };
    let wanted = cluster.spec.replicas;
    let last = (wanted..REPLICAS_MAX).rev().find(|ordinal| stays(*ordinal));
    last.map_or(wanted, |ordinal| ordinal + 1)
}

/// Whether something of a given-up member is left: its claim, or the pod that was marked for replacement.
fn is_there_still(world: &GroupWorld, pod: &str, uid: &str) -> bool {
    let claim = world.claims.get(pod).is_some_and(|claim| claim.uid == uid);
    claim || world.pods.get(pod).is_some_and(|pod| pod.replace)
}

/// Whether a folder may have the id that it reports: it is that member, or no member has the id.
fn may_be_node(view: &NodeView, known: Option<&[Member]>) -> bool {
    let mut members = known.into_iter().flatten();
    match members.find(|member| member.id == view.node_id) {
        Some(member) => member.incarnation == view.incarnation,
        None => view.role != Role::Leader,
    }
}

/// Returns the members of the group, from the leader's log if possible, or else from the most advanced broker.
fn newest_membership<'a>(views: impl Iterator<Item = &'a NodeView>) -> Option<&'a [Member]> {
    let known = views.filter(|view| view.initialized && !view.members.is_empty());
    let newest = known.max_by_key(|view| (view.has_quorum, view.term, view.last_index))?;
    Some(&newest.members)
}

/// Returns the members like [`newest_membership`], ignoring brokers with a lost disk.
pub(super) fn membership(seats: &[Seat]) -> Option<&[Member]> {
    let well = seats.iter().filter(|seat| !seat.disk_lost);
    newest_membership(well.filter_map(|seat| seat.view.as_deref()))
}

pub(super) fn newest_leader(seats: &[Seat]) -> Option<(&Seat, &NodeView)> {
    let views = seats.iter().filter(|seat| !seat.disk_lost);
    let views = views.filter_map(|seat| Some((seat, seat.view.as_deref()?)));
    views
        .filter(|(_, view)| view.role == Role::Leader && view.initialized)
        .max_by_key(|(_, view)| view.term)
}

/// Compares every data directory with the one that belongs to its node id, according to the leader's log or else the
/// record in the status.
pub(super) fn mark_lost_disks(seats: &mut [Seat], bootstrap: Option<&Bootstrap>) {
    let Some(bootstrap) = bootstrap else { return };
    let by_leader: Vec<Member> = newest_leader(seats)
        .map(|(_, view)| view.members.clone())
        .unwrap_or_default();
    for seat in seats {
        let Some(view) = seat.view.clone().filter(|_| !seat.is_former()) else {
            continue;
        };
        let named = by_leader.iter().find(|member| member.id == seat.node_id);
        let named = named.map(|member| member.incarnation.as_str());
        let mut recorded = bootstrap.members.iter();
        let recorded = recorded.find(|member| id_of(member.node_id) == seat.node_id);
        let recorded = recorded.map(|member| member.incarnation.as_str());
        let expected = named.filter(|text| !text.is_empty()).or(recorded);
        seat.disk_lost = expected.is_some_and(|expected| expected != view.incarnation);
    }
}

pub(super) fn role(seat: &Seat, bootstrap: Option<&Bootstrap>) -> MemberRole {
    match &seat.view {
        Some(_) if seat.disk_lost => MemberRole::DiskLost,
        Some(view) if !view.initialized => MemberRole::New,
        Some(view) => match view.role {
            Role::Leader => MemberRole::Leader,
            Role::Follower => MemberRole::Follower,
            Role::Candidate => MemberRole::Candidate,
            Role::Learner => MemberRole::Learner,
        },
        // The group has not had this node yet.
        None if bootstrap.is_none() || seat.incarnation.is_none() => MemberRole::New,
        None => MemberRole::Unreachable,
    }
}

/// Returns the name of a pod, and why it does not run if that is known.
pub(super) fn pod_with_trouble(group: &GroupId, world: &GroupWorld, pod: &str) -> String {
    let facts = world.pods.get(pod);
    if let Some(node) = facts.and_then(PodFacts::dead_node) {
        return format!("{pod} (its node {node} is not ready)");
    }
    let refusal = world.set.as_ref().and_then(|set| set.refusal.as_ref());
    match facts.and_then(|facts| facts.trouble.as_ref()) {
        Some(trouble) => format!("{pod} ({trouble})"),
        None if facts.is_none() => match refusal {
            Some(refusal) => format!("{pod} (it cannot be created: {refusal})"),
            None => format!("{pod} (there is no such pod)"),
        },
        None if facts.is_some_and(|facts| !facts.is_owned) => {
            format!("{pod} (the pod belongs to another owner)")
        }
        None if facts.is_some_and(|facts| facts.terminating) => format!("{pod} (is being deleted)"),
        None if facts.is_some_and(|facts| facts.is_slow) => {
            let command = format!("kubectl describe pod {pod} -n {}", group.namespace);
            format!("{pod} (has not started for minutes; `{command}` says why)")
        }
        None => pod.to_owned(),
    }
}

/// Returns the ids of the members that vote.
pub(super) fn voters(members: &[Member]) -> BTreeSet<u64> {
    let voters = members.iter().filter(|member| member.votes);
    voters.map(|member| member.id).collect()
}
