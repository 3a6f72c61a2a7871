//! Moves a group to another storage class or to smaller volumes. A spare broker copies the log to a new volume, the
//! members are marked for replacement one by one, and the spare leaves. Pure.
//!
//! Invariants, whatever the observed state:
//! - V1: a copy of the log is given up only while all other brokers are up, the spare among them.
//! - V2: no copy is given up for a smaller volume unless the log fits.
//! - V3: only a change of `spec.storage` starts a move, never a claim that a person has made or enlarged.

use crate::crd::{Mode, MovePhase, Quantity, REPLICAS_MAX, VolumeMove};
use crate::drift::{bytes, is_smaller};
use crate::names::GroupId;
use crate::observe::ClaimFacts;
use crate::validate::ValidCluster;

use super::lifecycle::{Formed, Lead, Next};
use super::seats::{Seat, pod_with_trouble, voters};
use super::{Step, volumes};

/// Reason while a move is under way.
pub(super) const MOVING: &str = "MovingVolumes";
/// Reason while the log does not fit into the smaller volumes.
pub(super) const TOO_SMALL: &str = "VolumeTooSmall";

/// The part of a smaller volume that the log may fill. Indexes and checkpoints need room too, and from 85 % on brokers
/// delete messages that have not expired. Unit: %.
const LOG_SHARE: u64 = 60;

/// Returns the ordinal of the spare while there should be one. The largest groups have enough copies without it.
pub(super) fn spare(cluster: &ValidCluster, moving: Option<&VolumeMove>) -> Option<u32> {
    let is_copying = moving?.phase == MovePhase::Copying;
    (is_copying && cluster.spec.replicas < REPLICAS_MAX).then_some(cluster.spec.replicas)
}

/// Returns the new record of the move; `None` if there is none.
pub(super) fn record(formed: Formed<'_>) -> Option<VolumeMove> {
    let Some(set) = &formed.world.set else {
        return formed.moving.cloned();
    };
    let storage = &formed.cluster.spec.storage;
    let Some(before) = formed.moving else {
        let shrinks = set
            .claim_size
            .iter()
            .any(|size| is_smaller(&storage.size, size));
        return (shrinks || !set.claim_settings.has_class_of(storage)).then(|| VolumeMove {
            previous_size: set.claim_size.clone().map(|size| size.0),
            ..VolumeMove::default()
        });
    };
    let spare = formed.seats.iter().find(|seat| seat.is_spare);
    let mut members = formed
        .seats
        .iter()
        .filter(|seat| seat.is_wanted && !seat.is_spare);
    let has_old = members.clone().any(|seat| is_old(formed, seat));
    let is_prepared = volumes::new_template(formed).is_none();
    let is_spare_needed =
        spare.is_none_or(Seat::is_well) && !members.all(|seat| is_settled(formed, seat));
    let phase = match before.phase {
        phase if formed.cluster.spec.paused => phase,
        MovePhase::Copying if has_old || is_spare_needed => MovePhase::Copying,
        MovePhase::Copying => MovePhase::Finishing,
        _ if has_old && is_prepared && formed.lead().is_some() => MovePhase::Copying,
        _ if has_old || !is_prepared => MovePhase::Preparing,
        _ if left_over(formed).is_some() => MovePhase::Finishing,
        _ => return None,
    };
    Some(VolumeMove {
        phase,
        spare_claim: spare_claim(formed, before),
        previous_size: before.previous_size.clone(),
    })
}

/// Returns what identifies the claim of the spare. Its pod is recorded while there is none, because the move may be
/// taken back before a broker has shown that the volume is new.
fn spare_claim(formed: Formed<'_>, before: &VolumeMove) -> Option<String> {
    if let Some(seat) = formed.seats.iter().find(|seat| seat.is_spare) {
        match claim_of(formed, seat) {
            None => return Some(seat.pod.clone()),
            Some(claim) if is_ours(formed, seat) => return Some(claim.uid.clone()),
            Some(_) => {}
        }
    }
    let recorded = before.spare_claim.as_ref()?;
    let created = formed.world.claims.get(recorded);
    Some(created.map_or(recorded, |claim| &claim.uid).clone())
}

/// Returns the next step of a move, or what it waits for.
pub(super) fn next(formed: Formed<'_>, lead: &Lead<'_>) -> Option<Next> {
    if let Some(step) = label_spare(formed) {
        return Some(progress(
            formed.group,
            Some(step),
            "the spare broker changes",
        ));
    }
    let moving = formed.moving?;
    if let Some(message) = too_small(formed, lead) {
        return Some(Next::new(None, TOO_SMALL, message));
    }
    let template = volumes::new_template(formed);
    if template.is_some() || formed.world.set.is_none() || moving.phase == MovePhase::Preparing {
        return Some(progress(
            formed.group,
            template,
            "its StatefulSet is created again",
        ));
    }
    if moving.phase == MovePhase::Copying {
        return Some(replace(formed, lead));
    }
    // W3: a pod has a seat for as long as it is a member.
    let is_free = |pod: &str| formed.seats.iter().all(|seat| seat.pod != pod);
    let claim = left_over(formed).filter(|(pod, claim)| is_free(pod) && !claim.terminating);
    let step = claim.map(|(pod, claim)| delete_claim(formed.group, pod, claim));
    Some(progress(formed.group, step, "the spare broker leaves"))
}

/// Corrects the storage of a group that has not been formed, for example because its class does not exist.
pub(super) fn before_forming(formed: Formed<'_>) -> Option<Next> {
    formed.world.set.as_ref()?;
    if formed.moving.is_none() {
        // The API server may refuse the labels in the template.
        return volumes::annotate(formed).filter(|_| formed.world.claims.is_empty());
    }
    let free = |seat: &Seat| {
        let claim = claim_of(formed, seat).filter(|_| is_old(formed, seat))?;
        if !claim.terminating {
            return claim
                .capacity
                .is_none()
                .then(|| delete_claim(formed.group, &seat.pod, claim));
        }
        let pod = formed
            .world
            .pods
            .get(&seat.pod)
            .filter(|pod| !pod.terminating)?;
        Some(Step::DeletePod {
            group: formed.group.clone(),
            pod: pod.name.clone(),
            uid: pod.uid.clone(),
            force: false,
        })
    };
    let step = volumes::new_template(formed).or_else(|| formed.seats.iter().find_map(free))?;
    Some(progress(
        formed.group,
        Some(step),
        "claims without a volume are created again",
    ))
}

/// Reports a move that is under way.
pub(super) fn progress(group: &GroupId, step: Option<Step>, detail: &str) -> Next {
    Next::new(
        step,
        MOVING,
        format!("group {} moves to new volumes: {detail}", group.group),
    )
}

/// Marks the next broker with an old claim: first those without a volume, then the spare, and the leader last.
fn replace(formed: Formed<'_>, lead: &Lead<'_>) -> Next {
    let wanted = || formed.seats.iter().filter(|seat| seat.is_wanted);
    let is_voter = |seat: &Seat| voters(&lead.view.members).contains(&seat.node_id);
    let is_empty = |seat: &Seat| !is_voter(seat) && is_unbound(formed, seat);
    let old = wanted().filter(|seat| is_old(formed, seat) && is_ours(formed, seat));
    let chosen = old.min_by_key(|seat| {
        (
            !is_empty(seat),
            !seat.is_spare,
            seat.is_well(),
            seat.pod == lead.seat.pod,
        )
    });
    // A broker that does not vote may be unable to catch up on its present volume. After a later leader, one that is
    // away may have the only copy of some messages.
    let published = formed.world.view.published.as_ref();
    let is_newest = published.is_none_or(|published| published.term <= lead.view.term);
    let may_be_down = |seat: &Seat| {
        is_newest && !is_voter(seat) && chosen.is_some_and(|chosen| chosen.pod == seat.pod)
    };
    let awaited = wanted().find(|seat| !is_settled(formed, seat) && !may_be_down(seat));
    if let Some(seat) = awaited.filter(|_| !chosen.is_some_and(is_empty)) {
        return progress(formed.group, None, &waiting_for(formed, seat));
    }
    let Some(pod) = chosen.and_then(|seat| formed.world.pods.get(&seat.pod)) else {
        return progress(formed.group, None, "waiting for its pods");
    };
    let step = (!pod.replace).then(|| Step::Replace {
        group: formed.group.clone(),
        pod: pod.name.clone(),
        uid: pod.uid.clone(),
    });
    progress(formed.group, step, &format!("{} is replaced", pod.name))
}

fn waiting_for(formed: Formed<'_>, seat: &Seat) -> String {
    let pod = pod_with_trouble(formed.group, formed.world, &seat.pod);
    if !is_unbound(formed, seat) {
        return format!("waiting for {pod} to catch up");
    }
    let class = claim_of(formed, seat).and_then(|claim| claim.settings.class.as_deref());
    format!(
        "{pod} waits for a volume of class {}; `kubectl describe pvc {} -n {}` says why",
        class.unwrap_or("(default)"),
        formed.group.claim(&seat.pod),
        formed.group.namespace
    )
}

/// V2: returns why the log does not fit into the new volumes, if they are smaller.
fn too_small(formed: Formed<'_>, lead: &Lead<'_>) -> Option<String> {
    let size = &formed.cluster.spec.storage.size;
    let mut sizes = formed
        .seats
        .iter()
        .filter(|seat| is_old(formed, seat))
        .filter_map(|seat| claim_of(formed, seat)?.size.as_ref());
    sizes.find(|old| is_smaller(size, old))?;
    let log = lead.view.log_end.saturating_sub(lead.view.log_start);
    let needed = log.saturating_mul(100) / LOG_SHARE;
    let has_dropped = |seat: &&Seat| {
        let is_shorter = seat
            .view
            .iter()
            .any(|view| view.log_start > lead.view.log_start);
        is_shorter && seat.is_wanted && !is_old(formed, seat)
    };
    let why = if needed > bytes(size)? {
        format!("its log needs {}Gi", needed.div_ceil(1 << 30))
    } else {
        let pod = &formed.seats.iter().find(has_dropped)?.pod;
        format!("{pod} has deleted messages that the leader still has")
    };
    Some(format!(
        "group {} does not move to volumes of {} while {why}: raise storage.size, or lower fileReservedTime",
        formed.group.group, size.0
    ))
}

/// Returns the step after which only the spare has its label. New members then ignore it when they choose a node.
fn label_spare(formed: Formed<'_>) -> Option<Step> {
    formed
        .seats
        .iter()
        .filter(|seat| seat.is_wanted)
        .find_map(|seat| {
            let pod = formed.world.pods.get(&seat.pod)?;
            (pod.is_owned && pod.is_spare != seat.is_spare).then(|| Step::LabelSpare {
                group: formed.group.clone(),
                pod: pod.name.clone(),
                is_spare: seat.is_spare,
            })
        })
}

fn delete_claim(group: &GroupId, pod: &str, claim: &ClaimFacts) -> Step {
    Step::DeleteClaim {
        group: group.clone(),
        pod: pod.to_owned(),
        uid: claim.uid.clone(),
    }
}

/// Returns the pod and claim of the spare, unless the group has grown to include it.
fn left_over(formed: Formed<'_>) -> Option<(&String, &ClaimFacts)> {
    let recorded = formed.moving?.spare_claim.as_ref()?;
    formed.world.claims.iter().find(|(pod, claim)| {
        (claim.uid == *recorded || *pod == recorded)
            && formed.group.ordinal(pod) >= Some(formed.cluster.spec.replicas)
    })
}

fn claim_of<'a>(formed: Formed<'a>, seat: &Seat) -> Option<&'a ClaimFacts> {
    formed.world.claims.get(&seat.pod)
}

fn is_unbound(formed: Formed<'_>, seat: &Seat) -> bool {
    seat.view.is_none() && claim_of(formed, seat).is_some_and(|claim| claim.capacity.is_none())
}

/// Whether the claim of a seat differs from the specification. If that names no class, any existing volume will do.
fn is_old(formed: Formed<'_>, seat: &Seat) -> bool {
    let storage = &formed.cluster.spec.storage;
    // V3: a larger claim counts only if the specification has shrunk.
    let previous = formed
        .moving
        .and_then(|moving| moving.previous_size.clone());
    let shrinks = previous.is_some_and(|size| is_smaller(&storage.size, &Quantity(size)));
    let differs = |size: &Quantity| {
        is_smaller(size, &storage.size)
            || (shrinks || is_unbound(formed, seat)) && is_smaller(&storage.size, size)
    };
    let class_counts = storage.storage_class_name.is_some() || is_unbound(formed, seat);
    claim_of(formed, seat).is_some_and(|claim| {
        class_counts && !claim.settings.has_class_of(storage) || claim.size.iter().any(differs)
    })
}

/// Whether the volume of a seat is empty or has the log of this group. One that was kept may have that of another.
fn is_ours(formed: Formed<'_>, seat: &Seat) -> bool {
    let recorded = formed.moving.and_then(|moving| moving.spare_claim.as_ref());
    seat.incarnation.is_some() && !seat.disk_lost
        || seat.view.iter().any(|view| !view.initialized)
        || is_unbound(formed, seat)
        || claim_of(formed, seat).is_some_and(|claim| Some(&claim.uid) == recorded)
}

/// Whether a broker is up, has its place in the group, and keeps its volume.
fn is_settled(formed: Formed<'_>, seat: &Seat) -> bool {
    let (Some(lead), Some(pod)) = (formed.lead(), formed.world.pods.get(&seat.pod)) else {
        return false;
    };
    let must_vote = formed.cluster.spec.mode == Mode::Raft && formed.may_vote(seat);
    let mut members = lead.view.members.iter();
    // Neither of two voters can be rolled, so a pod that needs a roll to become ready must not hold up the move.
    let awaits_roll = must_vote
        && formed.cluster.spec.replicas == 1
        && formed.outdated().is_some_and(|pods| pods.contains(&pod));
    members.any(|member| member.id == seat.node_id && (member.votes || !must_vote))
        && seat.is_well()
        && (pod.ready || awaits_roll)
        && !pod.replace
        && seat.given_up.is_none()
        && claim_of(formed, seat).is_some_and(|claim| !claim.terminating)
}
