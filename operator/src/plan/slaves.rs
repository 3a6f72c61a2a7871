//! Master-slave mode: one broker, the master, votes, and the others copy it. Slaves join by themselves, and there are
//! no elections. Pure, and derived from the observed state.
//!
//! Invariants, whatever the observed state:
//! - M1: no slave replaces an unreachable master without a person's consent that names the end of its log.
//! - M2: the operator does not stop the master while a slave could take over.
//! - M3: the volume of the master is never given up, nor those of two slaves at a time.

use crate::brokers::{Change, NodeView, Role};
use crate::endpoints::BrokerState;
use crate::names::ANNOTATION_PROMOTE;
use crate::observe::PodFacts;

use super::Step;
use super::group::Finding;
use super::lifecycle::{self, Formed, Lead, Next};
use super::loss;
use super::recovery::{NOT_ACCEPTED, SurvivingLogs, consent, place};
use super::seats::{Seat, voters};

/// Reason when the master is down: no messages are accepted until it is back or a slave is promoted.
pub(super) const MASTER_DOWN: &str = "MasterDown";
/// Reason while a slave is becoming the master.
pub(super) const PROMOTING: &str = "Promoting";

/// Returns why a group has no master; `None` if it has never had one.
pub(super) fn master_down(formed: Formed<'_>) -> Option<Finding> {
    if let Some(ending) = ending_master(formed) {
        return Some(Finding {
            reason: "NoLeader",
            message: format!("{}, the master, is being deleted", ending.name),
        });
    }
    let group = &formed.group.group;
    let remains = SurvivingLogs::of(formed.seats)?;
    let master = remains.view.members.iter().find(|member| member.votes)?;
    let name = formed.group.pod_at(&master.address);
    let name = name.unwrap_or_else(|| master.address.clone());
    let message = if remains.votes() {
        format!("{name}, the master of group {group}, does not lead yet")
    } else {
        format!(
            "{name}, the master of group {group}, is down, and mode MasterSlave has no elections: \
             bring it back, or let a slave take its place. {}. To accept that: {}",
            remains.words(),
            remains.command(formed.group, ANNOTATION_PROMOTE)
        )
    };
    Some(Finding {
        reason: MASTER_DOWN,
        message,
    })
}

/// Returns the master if its pod is being deleted and it still leads.
fn ending_master(formed: Formed<'_>) -> Option<&PodFacts> {
    let leads = |pod: &&PodFacts| {
        let broker = formed.world.view.brokers.get(&pod.name);
        let state = broker.map(|broker| &broker.state);
        matches!(state, Some(BrokerState::Live(view)) if view.role == Role::Leader && view.has_quorum)
    };
    let mut pods = formed.world.pods.values();
    pods.find(|pod| pod.terminating && pod.is_owned && leads(pod))
}

/// M3: whether the StatefulSet has the pod of a seat and keeps it. Otherwise it might stop a new master.
fn is_kept(formed: Formed<'_>, seat: &Seat) -> bool {
    let has = formed.world.set.as_ref().map_or(0, |set| set.replicas);
    let pods = has.min(lifecycle::pods(formed));
    let ordinal = formed.group.ordinal(&seat.pod);
    ordinal.is_some_and(|ordinal| ordinal < pods)
}

/// Returns the healthy slave with the longest log, except for the broker in `master`, and preferably one that stays.
fn successor<'a>(formed: Formed<'a>, master: &str) -> Option<&'a Seat> {
    let may = |seat: &&Seat| {
        let pod = formed.world.pods.get(&seat.pod);
        let is_other = seat.pod != master && pod.is_some_and(|pod| !pod.replace);
        is_other && seat.is_well() && is_kept(formed, seat)
    };
    let slaves = formed.seats.iter().filter(may);
    slaves.max_by_key(|seat| (seat.is_wanted, !seat.is_spare, seat.log_extent()))
}

/// Returns the step that makes the broker of a seat the master. With `accepted_end`, this works without an answer from
/// the old master.
fn promotion(formed: Formed<'_>, seat: &Seat, accepted_end: Option<u64>) -> Option<Step> {
    Some(Step::Promote {
        group: formed.group.clone(),
        pod: seat.pod.clone(),
        ip: formed.world.view.brokers.get(&seat.pod)?.ip,
        incarnation: seat.view.as_ref()?.incarnation.clone(),
        accepted_end,
    })
}

/// Returns the step by which the broker in `master` hands over to a slave; `None` if no slave is healthy.
pub(super) fn hand_over(formed: Formed<'_>, master: &str) -> Option<Step> {
    promotion(formed, successor(formed, master)?, None)
}

/// Returns the next step for the members of a group with a master.
pub(super) fn next(formed: Formed<'_>, lead: &Lead<'_>) -> Option<Next> {
    let (hand_over, waits) = match move_away(formed, lead) {
        Some(next) if next.step.is_some() => (Some(next), None),
        said => (None, said),
    };
    finish(formed, lead)
        .or_else(|| lifecycle::give_up_data(formed))
        .or_else(|| promote(formed, lead))
        .or(hand_over)
        .or_else(|| leave(formed, lead))
        .or_else(|| loss::replace(formed))
        .or(waits)
}

/// An interrupted promotion leaves two voters. The one that leads stays the master.
fn finish(formed: Formed<'_>, lead: &Lead<'_>) -> Option<Next> {
    if voters(&lead.view.members).len() < 2 {
        return None;
    }
    let message = format!("{} becomes the only voter", lead.seat.pod);
    let step = promotion(formed, lead.seat, None);
    Some(Next::new(step, PROMOTING, message))
}

/// Whether a person has requested that the broker in a pod becomes the master.
fn is_asked(pod: &&PodFacts) -> bool {
    pod.promote.is_some() && pod.is_owned && !pod.terminating
}

/// Promotes the slave that a person has chosen, and removes the annotation afterwards. An unhealthy slave does not
/// block other steps, which may help it.
fn promote(formed: Formed<'_>, lead: &Lead<'_>) -> Option<Next> {
    let master = formed.world.pods.get(&lead.seat.pod);
    if let Some(pod) = master.filter(is_asked) {
        let message = format!("{} is the master", pod.name);
        let step = Step::ClearPromotion {
            group: formed.group.clone(),
            pod: pod.name.clone(),
            uid: pod.uid.clone(),
        };
        return Some(Next::new(Some(step), PROMOTING, message));
    }
    let is_chosen = |seat: &&Seat| {
        let pod = formed.world.pods.get(&seat.pod);
        seat.is_well() && pod.as_ref().is_some_and(is_asked) && is_kept(formed, seat)
    };
    let seat = formed.seats.iter().find(is_chosen)?;
    let message = format!("{} becomes the master", seat.pod);
    let step = promotion(formed, seat, None);
    Some(Next::new(step, PROMOTING, message))
}

/// Removes slaves that are being scaled in, once their pods are gone. A running slave would join again.
fn leave(formed: Formed<'_>, lead: &Lead<'_>) -> Option<Next> {
    let mut slaves = lead.view.members.iter().filter(|member| !member.votes);
    let (id, pod) = slaves.find_map(|slave| {
        let pod = formed.group.pod_at(&slave.address)?;
        let mut seats = formed.seats.iter();
        let is_surplus = |seat: &Seat| !seat.is_wanted && !is_kept(formed, seat);
        let leaves = seats.any(|seat| seat.pod == pod && is_surplus(seat));
        leaves.then_some((slave.id, pod))
    })?;
    // A lost node never confirms the end of its pods.
    let facts = formed.world.pods.get(&pod);
    let is_gone = facts.is_none_or(|pod| pod.is_overdue);
    let step = is_gone.then(|| formed.ask(lead, Change::RemoveLearner(id)));
    let message = format!("waiting for {pod} to leave group {}", formed.group.group);
    Some(Next::new(step, "ScalingIn", message))
}

/// Hands over from a master that is being scaled in, or whose data is to be given up.
fn move_away(formed: Formed<'_>, lead: &Lead<'_>) -> Option<Next> {
    let pod = &lead.seat.pod;
    let is_given_up = formed.world.pods.get(pod).is_some_and(|pod| pod.replace);
    if lead.seat.is_wanted && !is_given_up {
        return None;
    }
    let reason = match is_given_up {
        true => "Replacing",
        false => "ScalingIn",
    };
    // Handing over to a slave that leaves too would never end.
    let to = successor(formed, pod).filter(|seat| seat.is_wanted || is_given_up);
    let step = to.and_then(|seat| promotion(formed, seat, None));
    let (step, message) = match step {
        Some(step) => (Some(step), format!("{pod} hands over before it leaves")),
        None if formed.seats.len() == 1 => return Some(lifecycle::only_copy(pod)),
        None => (
            None,
            format!("{pod} is the master, and no slave can take its place yet"),
        ),
    };
    Some(Next::new(step, reason, message))
}

/// Returns the next step for a group without a master. A terminating master hands over first, so that a node drain does
/// not stop producers. Otherwise a person chooses a slave and accepts the loss (M1).
pub(super) fn without_master(formed: Formed<'_>) -> Option<Next> {
    if let Some(ending) = ending_master(formed) {
        let step = hand_over(formed, &ending.name)?;
        let message = format!("{} is being deleted, and hands over", ending.name);
        return Some(Next::new(Some(step), PROMOTING, message));
    }
    // The log belongs to the master itself, which may have restarted and will lead in a moment.
    let remains = SurvivingLogs::of(formed.seats).filter(|remains| !remains.votes())?;
    let has_most = |view: &NodeView| view.initialized && place(view) == place(remains.view);
    let asked = formed.world.pods.values().filter(is_asked);
    let asked = asked.filter_map(|pod| {
        // M3: a slave whose volume was given up may be losing it by now.
        let mut seats = formed.seats.iter().filter(|seat| !seat.is_former());
        let seat = seats.find(|seat| seat.pod == pod.name)?;
        Some((pod, seat, seat.view.as_deref()?))
    });
    let asked: Vec<_> = asked.collect();
    let mut accepted = asked.iter();
    let accepted = accepted.find(|(pod, seat, view)| {
        has_most(view) && consent(view) == pod.promote && is_kept(formed, seat)
    });
    if let Some((pod, seat, view)) = accepted {
        let message = format!("{} becomes the master without the old one", pod.name);
        let step = promotion(formed, seat, Some(view.log_end));
        return Some(Next::new(step, PROMOTING, message));
    }
    if asked.is_empty() {
        return None;
    }
    let message = format!(
        "the master does not answer. {}. To accept that: {}",
        remains.words(),
        remains.command(formed.group, ANNOTATION_PROMOTE)
    );
    Some(Next::said(Finding {
        reason: NOT_ACCEPTED,
        message,
    }))
}
