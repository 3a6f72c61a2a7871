//! The next step of a formed group: membership changes, rolls of pods with an older specification, and claim templates.
//! Pure, and derived from the observed state alone: no step is remembered.
//!
//! Invariants, whatever the observed state:
//! - W1: no step leaves fewer healthy voters than a quorum of the voters at that time.
//! - W2: one step at a time: each waits until the group has recovered from the one before.
//! - W3: the data of a member is deleted only after the group has removed the member.
//! - W4: a change is never based on the word of a leader without a quorum.

use std::collections::BTreeSet;
use std::net::IpAddr;

use crate::brokers::{Change, Member, NodeView};
use crate::crd::{BootstrapMember, Mode, Recovery, VolumeMove};
use crate::names::{ANNOTATION_REPLACE, GroupId};
use crate::observe::{GroupWorld, PodFacts};
use crate::validate::ValidCluster;

use super::group::Finding;
use super::seats::{Seat, newest_leader, pod_with_trouble, voters};
use super::{Failure, Step, claims, findings, loss, moving, recovery, roll, slaves, volumes};

/// Lets the leader choose its successor.
const ANY_NODE: u64 = 0;

/// A group that is formed.
#[derive(Clone, Copy)]
pub(super) struct Formed<'a> {
    pub(super) cluster: &'a ValidCluster,
    pub(super) group: &'a GroupId,
    pub(super) world: &'a GroupWorld,
    pub(super) seats: &'a [Seat],
    /// The first voters of the group.
    pub(super) founders: &'a [BootstrapMember],
    /// The broker that continues as the only member.
    pub(super) recovery: Option<&'a Recovery>,
    /// The move to new volumes, as an earlier pass has recorded it.
    pub(super) moving: Option<&'a VolumeMove>,
    pub(super) failures: &'a [Failure],
}

/// What is in progress, and the next step if one can be taken now.
#[derive(Debug, Default)]
pub(super) struct Next {
    pub(super) step: Option<Step>,
    pub(super) progress: Option<Finding>,
    /// Whether the step stops a pod that may be serving.
    pub(super) is_rolling: bool,
    /// Another due step that has failed, and so lets others go first.
    pub(super) held_back: Option<Step>,
}

impl Next {
    pub(super) fn new(step: Option<Step>, reason: &'static str, message: String) -> Self {
        Self {
            step,
            progress: Some(Finding { reason, message }),
            ..Self::default()
        }
    }

    pub(super) fn said(progress: Finding) -> Self {
        Self {
            progress: Some(progress),
            ..Self::default()
        }
    }

    /// Returns `first` if it takes a step. If it only waits, `other` goes before it.
    fn or_step(first: Option<Self>, other: impl FnOnce() -> Option<Self>) -> Option<Self> {
        match first {
            Some(next) if next.step.is_some() => Some(next),
            waiting => other().or(waiting),
        }
    }
}

/// The leader that has a quorum, and its view of the group.
pub(super) struct Lead<'a> {
    pub(super) seat: &'a Seat,
    pub(super) view: &'a NodeView,
    ip: IpAddr,
}

impl Formed<'_> {
    /// W4.
    pub(super) fn lead(&self) -> Option<Lead<'_>> {
        let (seat, view) = newest_leader(self.seats).filter(|(_, view)| view.has_quorum)?;
        let ip = self.world.view.brokers.get(&seat.pod)?.ip;
        Some(Lead { seat, view, ip })
    }

    /// Whether a seat of a Raft group gets a vote. A spare may share its node or zone with a member, and the two must
    /// not be a quorum. It votes only where it has to lead, in a group of one.
    pub(super) fn may_vote(&self, seat: &Seat) -> bool {
        !seat.is_spare || self.cluster.spec.replicas == 1
    }

    /// Returns the step that asks the leader for a change.
    pub(super) fn ask(&self, lead: &Lead<'_>, change: Change) -> Step {
        Step::Change {
            group: self.group.clone(),
            leader: lead.seat.pod.clone(),
            ip: lead.ip,
            change,
        }
    }

    /// Returns the step that hands the leadership to another healthy voter, preferably one that stays; `None` if there
    /// is none. A master hands over to a slave.
    pub(super) fn hand_over(&self, lead: &Lead<'_>) -> Option<Step> {
        if self.cluster.spec.mode == Mode::MasterSlave {
            return slaves::hand_over(*self, &lead.seat.pod);
        }
        let voters = voters(&lead.view.members);
        let others = self.seats.iter().filter(|seat| {
            let is_other = seat.node_id != lead.view.node_id && voters.contains(&seat.node_id);
            is_other && seat.is_well()
        });
        let others: Vec<&Seat> = others.collect();
        let to = others
            .iter()
            .max_by_key(|seat| (seat.is_wanted, seat.log_extent()))?;
        let step = self.ask(lead, Change::Transfer(to.node_id));
        // The voter with the longest log may be unable to lead, as with a full disk. The leader knows which ones can.
        let has_failed = self.failures.iter().any(|failure| failure.is_of(&step));
        let is_open = has_failed && others.iter().all(|seat| seat.is_wanted);
        Some(if is_open {
            self.ask(lead, Change::Transfer(ANY_NODE))
        } else {
            step
        })
    }

    /// W1: whether enough of `voters` are healthy to form a quorum.
    fn has_quorum_of(&self, voters: &BTreeSet<u64>) -> bool {
        self.has_quorum_without(voters, None)
    }

    /// W1: like `has_quorum_of`, while the broker in `pod` is down.
    pub(super) fn has_quorum_without(&self, voters: &BTreeSet<u64>, pod: Option<&str>) -> bool {
        let well = self.seats.iter().filter(|seat| seat.is_well());
        let well = well.filter(|seat| voters.contains(&seat.node_id));
        let well = well.filter(|seat| Some(seat.pod.as_str()) != pod).count();
        !voters.is_empty() && well > voters.len() / 2
    }
}

/// Returns the next step of a group.
pub(super) fn next(formed: Formed<'_>) -> Next {
    let Some(lead) = formed.lead() else {
        let next = match formed.cluster.spec.mode {
            Mode::Raft => recovery::next(formed),
            Mode::MasterSlave => slaves::without_master(formed),
        };
        // Without a leader, only pods that do not run can be replaced, which goes before waiting for a person.
        return Next::or_step(next, || roll::replace_stuck(formed)).unwrap_or_default();
    };
    if lead.view.joint {
        let message = format!("group {} changes its voters", formed.group.group);
        return Next::new(None, "ChangingVoters", message);
    }
    let growth = moving::next(formed, &lead)
        .or_else(|| volumes::grow(formed))
        .or_else(|| volumes::annotate(formed));
    // A growth step that was refused, or waits for the volumes themselves, must not block a roll.
    let is_free = |step: &Step| !formed.failures.iter().any(|failure| failure.is_of(step));
    let step = growth.as_ref().and_then(|next| next.step.clone());
    let (growth, late_growth) = if step.as_ref().is_some_and(is_free) {
        (growth, None)
    } else {
        (None, growth)
    };
    let members = || match formed.cluster.spec.mode {
        Mode::Raft => change_members(formed, &lead),
        Mode::MasterSlave => slaves::next(formed, &lead),
    };
    let next = roll::replace_stuck(formed).or_else(members);
    let next = Next::or_step(next, || claims::of_former_member(formed, &lead));
    // A new member may be waiting for a volume that only the move can give it.
    let next = match formed.moving {
        Some(_) if growth.is_some() => Next::or_step(next, || growth),
        _ => next.or(growth),
    };
    let next = next
        .or_else(|| roll::next(formed, &lead))
        .or(late_growth)
        .or_else(|| roll::tidy_up(formed))
        .unwrap_or_default();
    Next {
        held_back: step,
        ..next
    }
}

/// Returns the next membership change of a Raft group: members that leave, join or are given up.
fn change_members(formed: Formed<'_>, lead: &Lead<'_>) -> Option<Next> {
    let next = leave(formed, lead)
        .or_else(|| give_up_data(formed))
        .or_else(|| join(formed, lead))
        .or_else(|| scale_in(formed, lead))
        .or_else(|| move_away(formed, lead));
    // A change that waits may be waiting for the very member that is lost.
    Next::or_step(next, || loss::replace(formed))
}

/// Removes a member whose pod has a new node id by now. One at a time, since another disk may be lost as well.
fn leave(formed: Formed<'_>, lead: &Lead<'_>) -> Option<Next> {
    let is_former = |member: &&Member| {
        let pod = formed.group.pod_at(&member.address);
        let mut seats = formed.seats.iter();
        seats.any(|seat| Some(&seat.pod) == pod.as_ref() && seat.node_id != member.id)
    };
    let former = lead.view.members.iter().find(is_former)?;
    let message = format!(
        "waiting for node {} to leave group {}",
        former.id, formed.group.group
    );
    let step = take_out(formed, lead, &BTreeSet::from([former.id]));
    Some(Next::new(step, "Replacing", message))
}

/// Removes all members that the specification no longer asks for.
fn scale_in(formed: Formed<'_>, lead: &Lead<'_>) -> Option<Next> {
    let surplus = |member: &&Member| {
        let mut seats = formed.seats.iter();
        seats.any(|seat| !seat.is_wanted && seat.node_id == member.id)
    };
    let leaving: Vec<u64> = lead
        .view
        .members
        .iter()
        .filter(surplus)
        .map(|member| member.id)
        .collect();
    if leaving.is_empty() {
        return None;
    }
    let names: Vec<String> = leaving.iter().map(|id| format!("node {id}")).collect();
    let message = format!(
        "waiting for {} to leave group {}",
        names.join(", "),
        formed.group.group
    );
    if formed.is_at_risk() {
        let message = format!("{message}; those that stay need lasting volumes first");
        return Some(Next::new(None, "ScalingIn", message));
    }
    // Shrinking an unhealthy group would leave it less fault-tolerant than its owner believes.
    if let Some(unwell) = formed
        .seats
        .iter()
        .find(|seat| seat.is_wanted && formed.may_vote(seat) && !seat.is_well())
    {
        let message = format!("{message}; {} has to catch up first", unwell.pod);
        return Some(Next::new(None, "ScalingIn", message));
    }
    let step = take_out(formed, lead, &leaving.into_iter().collect());
    Some(Next::new(step, "ScalingIn", message))
}

/// Returns the next step towards removing members; `None` if the group cannot tolerate it now.
fn take_out(formed: Formed<'_>, lead: &Lead<'_>, out: &BTreeSet<u64>) -> Option<Step> {
    let mut learners = lead.view.members.iter().filter(|member| !member.votes);
    if let Some(learner) = learners.find(|member| out.contains(&member.id)) {
        return Some(formed.ask(lead, Change::RemoveLearner(learner.id)));
    }
    if out.contains(&lead.view.node_id) {
        return formed.hand_over(lead);
    }
    let expected = voters(&lead.view.members);
    let stay: BTreeSet<u64> = expected.difference(out).copied().collect();
    let change = Change::Voters {
        voters: stay.iter().copied().collect(),
        expected: expected.into_iter().collect(),
    };
    formed
        .has_quorum_of(&stay)
        .then(|| formed.ask(lead, change))
}

/// W3: deletes the claim of a member that has left, and the pod that still uses it.
pub(super) fn give_up_data(formed: Formed<'_>) -> Option<Next> {
    let seat = formed.seats.iter().find(|seat| seat.given_up.is_some())?;
    let message = format!("{} gets a new volume", seat.pod);
    let claim = formed.world.claims.get(&seat.pod);
    let claim =
        claim.filter(|claim| Some(&claim.uid) == seat.given_up.as_ref() && !claim.terminating);
    let step = match (claim, formed.world.pods.get(&seat.pod)) {
        (Some(claim), _) => Some(Step::DeleteClaim {
            group: formed.group.clone(),
            pod: seat.pod.clone(),
            uid: claim.uid.clone(),
        }),
        // A lost node never confirms the end of its pods, and the group has already removed this member.
        (None, Some(pod)) if !pod.terminating || pod.is_overdue => Some(Step::DeletePod {
            group: formed.group.clone(),
            pod: seat.pod.clone(),
            uid: pod.uid.clone(),
            force: pod.is_overdue,
        }),
        (None, _) => None,
    };
    Some(Next::new(step, "Replacing", message))
}

/// Adds new members: first as learners, then as voters once they have caught up.
fn join(formed: Formed<'_>, lead: &Lead<'_>) -> Option<Next> {
    let present = voters(&lead.view.members);
    let joining = formed.seats.iter();
    let mut joining: Vec<&Seat> = joining
        .filter(|seat| seat.is_wanted && !present.contains(&seat.node_id))
        .collect();
    if joining.is_empty() {
        return None;
    }
    let name = |seat: &&Seat| pod_with_trouble(formed.group, formed.world, &seat.pod);
    let awaited = joining
        .iter()
        .filter(|seat| formed.may_vote(seat) || !seat.is_well());
    let names: Vec<String> = awaited.map(name).collect();
    let message = format!("waiting for {} to join", names.join(", "));
    // A member that needs a person's decision must not keep others from joining.
    let mut undecided = None;
    for seat in &joining {
        match learner(formed, seat, &lead.view.members) {
            Ok(Some(change)) => {
                let step = formed.ask(lead, change);
                return Some(Next::new(Some(step), "Joining", message));
            }
            Ok(None) => {}
            Err(finding) => undecided = undecided.or(Some(finding)),
        }
    }
    joining.retain(|seat| formed.may_vote(seat));
    // The move reports what its spare is waiting for.
    if joining.iter().all(|seat| seat.is_spare && !seat.is_well()) {
        return undecided.map(Next::said);
    }
    let ready = joining.iter().filter(|seat| seat.is_well());
    let ready: Vec<u64> = ready.map(|seat| seat.node_id).collect();
    let mut then = present.clone();
    then.extend(&ready);
    // An even number of voters tolerates no more failures than one voter less, but needs a larger quorum.
    let is_due = !ready.is_empty() && (then.len() % 2 == 1 || ready.len() == joining.len());
    let change = Change::Voters {
        voters: then.iter().copied().collect(),
        expected: present.into_iter().collect(),
    };
    let step = (is_due && formed.has_quorum_of(&then)).then(|| formed.ask(lead, change));
    match undecided.filter(|_| step.is_none()) {
        Some(finding) => Some(Next::said(finding)),
        None => Some(Next::new(step, "Joining", message)),
    }
}

/// Returns the change that makes the broker of a seat a learner; `None` if it is a member or has not reported yet.
///
/// # Errors
/// Fails when a person has to decide about its data.
fn learner(formed: Formed<'_>, seat: &Seat, members: &[Member]) -> Result<Option<Change>, Finding> {
    if members.iter().any(|member| member.id == seat.node_id) {
        // A learner has never voted, so there is no vote to lose: it joins again with its new disk.
        return Ok(seat
            .disk_lost
            .then_some(Change::RemoveLearner(seat.node_id)));
    }
    if seat.has_others_id {
        return Err(former_member(formed, &seat.pod));
    }
    let Some(view) = seat.view.as_ref().filter(|_| !seat.is_former()) else {
        return Ok(None);
    };
    // A folder with a log may belong to another group of the same name. If this group has had the folder before, the
    // broker continues where it was: it has its vote and its log, and its id was not reused.
    let is_former = seat.incarnation.as_ref() == Some(&view.incarnation);
    if view.initialized && !is_former && !is_log_of(view, members, formed.founders) {
        return Err(former_member(formed, &seat.pod));
    }
    let is_known = !view.incarnation.is_empty() && !view.raft_address.is_empty();
    Ok(is_known.then(|| {
        Change::AddLearner(Member {
            id: seat.node_id,
            address: view.raft_address.clone(),
            incarnation: view.incarnation.clone(),
            votes: false,
        })
    }))
}

fn former_member(formed: Formed<'_>, pod: &str) -> Finding {
    Finding {
        reason: "FormerMember",
        message: format!(
            "{pod} has the volume of another group, or of an unknown member: delete this volume with {}",
            findings::replace_command(formed.group, pod)
        ),
    }
}

/// Whether the log of a broker belongs to this group: it names a folder that the group has or was formed from. Folder
/// ids are random, and a folder has only one log in its lifetime.
fn is_log_of(view: &NodeView, members: &[Member], founders: &[BootstrapMember]) -> bool {
    let members = members.iter().map(|member| &member.incarnation);
    let founders = founders.iter().map(|member| &member.incarnation);
    let known: BTreeSet<&String> = members.chain(founders).collect();
    let mut named = view.members.iter().map(|member| &member.incarnation);
    named.any(|incarnation| !incarnation.is_empty() && known.contains(incarnation))
}

/// Moves the leadership away from a broker whose data is to be given up.
fn move_away(formed: Formed<'_>, lead: &Lead<'_>) -> Option<Next> {
    let pod = formed.world.pods.get(&lead.seat.pod)?;
    if !pod.replace {
        return None;
    }
    if voters(&lead.view.members).len() < 2 {
        return Some(only_copy(&pod.name));
    }
    let message = format!("{} hands over before it is replaced", pod.name);
    Some(Next::new(formed.hand_over(lead), "Replacing", message))
}

/// Reports that a broker cannot be replaced because it has the only copy of the data.
pub(super) fn only_copy(pod: &str) -> Next {
    let message = format!(
        "{pod} has the only copy of the data and cannot be replaced: remove the annotation \
         {ANNOTATION_REPLACE}, or raise replicas first"
    );
    Next::new(None, "OnlyCopy", message)
}

/// Returns the seat whose member can be given up now, if that was requested: one voter at a time, and never the last
/// one with the data. Learners can always be given up.
pub(super) fn to_replace(
    formed: Formed<'_>,
    is_asked: impl Fn(&Seat, &PodFacts) -> bool,
) -> Option<usize> {
    let lead = formed.lead().filter(|lead| !lead.view.joint)?;
    let voters = voters(&lead.view.members);
    // Slaves do not vote, but they still count: they hold the copies.
    let is_slave_given_up = formed.cluster.spec.mode == Mode::MasterSlave
        && formed.seats.iter().any(|seat| seat.given_up.is_some());
    let is_settled = |seat: &Seat| seat.given_up.is_none() && voters.contains(&seat.node_id);
    let unsettled = |at: usize| {
        let others = formed.seats.iter().enumerate();
        let mut others = others.filter(|(other, seat)| *other != at && seat.is_wanted);
        others.any(|(_, seat)| formed.may_vote(seat) && !is_settled(seat))
    };
    let may = |seat: &Seat| {
        let facts = formed.world.pods.get(&seat.pod);
        // A lost node never confirms the end of its pods. Those are the ones to replace.
        let is_there = |pod: &PodFacts| !pod.terminating || pod.is_overdue;
        let is_asked = facts.is_some_and(|pod| is_asked(seat, pod) && is_there(pod));
        let others = voters.iter().copied().filter(|id| *id != seat.node_id);
        let is_needed = formed.is_at_risk() && seat.is_well() && !formed.loses_volume(&seat.pod);
        is_asked
            && !is_needed
            && !is_slave_given_up
            && seat.is_wanted
            && seat.given_up.is_none()
            && seat.node_id != lead.view.node_id
            && formed.world.claims.contains_key(&seat.pod)
            && formed.has_quorum_of(&others.collect())
    };
    let mut seats = formed.seats.iter().enumerate();
    let (at, _) = seats
        .find(|(at, seat)| may(seat) && (!voters.contains(&seat.node_id) || !unsettled(*at)))?;
    Some(at)
}

/// Returns the seat and node id of a former member that must stay after all: it is healthy, and the group needs it
/// because others were lost since it was given up. No step has been taken against it yet.
pub(super) fn to_keep(formed: Formed<'_>) -> Option<(usize, u64)> {
    let lead = formed.lead()?;
    let voters = voters(&lead.view.members);
    let former = |seat: &Seat| {
        let view = seat.view.as_ref().filter(|_| seat.is_former())?;
        let others = voters.iter().copied().filter(|id| *id != view.node_id);
        let is_needed = voters.contains(&view.node_id) && !formed.has_quorum_of(&others.collect());
        is_needed.then_some(view.node_id)
    };
    let mut seats = formed.seats.iter().enumerate();
    seats.find_map(|(at, seat)| Some((at, former(seat)?)))
}

/// Returns the number of pods that the StatefulSet should have. A leaving broker keeps its pod until it is no longer a
/// member (a master until another one has taken over), and while the volume of one that stays is at risk.
pub(super) fn pods(formed: Formed<'_>) -> u32 {
    let lead = formed.lead().filter(|lead| !lead.view.joint);
    let is_member = |seat: &Seat| match (&lead, formed.cluster.spec.mode) {
        (None, _) => true,
        (Some(lead), Mode::Raft) => {
            let mut members = lead.view.members.iter();
            members.any(|member| member.id == seat.node_id)
        }
        // A running slave would join again.
        (Some(lead), Mode::MasterSlave) => lead.seat.pod == seat.pod,
    };
    let mut leaving = formed.seats.iter();
    let has = formed.world.set.as_ref().map_or(0, |set| set.replicas);
    let is_held = |seat: &Seat| formed.is_at_risk() && formed.group.ordinal(&seat.pod) < Some(has);
    let last = leaving
        .rposition(|seat| seat.is_spare || !seat.is_wanted && (is_member(seat) || is_held(seat)));
    let last = last.and_then(|last| u32::try_from(last + 1).ok());
    last.unwrap_or(formed.cluster.spec.replicas)
}
