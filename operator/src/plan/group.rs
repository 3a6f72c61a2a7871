//! Assesses one group: its members, whether it is formed, what is wrong, and what is next. Pure.
//!
//! Invariants, whatever the observed state:
//! - G1: no node id is given to a second pod, and no pod gets a second id.
//! - G2: a group is only formed from the recorded data directories, and only after they are recorded.
//! - G3: a broker whose data directory does not belong to its node id does not become part of the group.

use std::collections::BTreeSet;

use crate::brokers::{Member, NodeView};
use crate::crd::{Bootstrap, BootstrapMember, GroupStatus, MemberStatus, Mode};
use crate::names::{GroupId, PORT_REMOTING};
use crate::observe::{Diagnostics, GroupWorld, PodFacts};
use crate::validate::ValidCluster;

use super::lifecycle::{self, Formed, Next};
use super::seats::{Seat, mark_lost_disks, newest_leader, role, seats};
use super::step::RESIZE;
use super::{
    Failure, Input, Step, archive, deleted_claims, findings, hibernation, listeners, moving,
    problems, recovery, releases, restarts, restore, roll, unapplied, volumes,
};

/// A finding about one group that a person should know about or act on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Finding {
    /// One word, as the reason of a condition.
    pub(super) reason: &'static str,
    pub(super) message: String,
}

/// The assessment of one group.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Assessment {
    pub(super) status: GroupStatus,
    /// Why clients are not served; `None` if they are.
    pub(super) unavailable: Option<Finding>,
    /// What is in progress.
    pub(super) progress: Option<Finding>,
    /// What is broken.
    pub(super) trouble: Vec<Finding>,
    /// Why its log is not archived as it should be with `spec.backup`.
    pub(super) archive: Option<Finding>,
    /// Pods that run with an older specification; `None` if not known.
    pub(super) outdated: Option<Vec<String>>,
    /// Why the roll has stopped: a pod with the newest specification does not run.
    pub(super) stopped: Option<Finding>,
    /// Number of pods that the StatefulSet should have now.
    pub(super) pods: u32,
    /// Whether all its brokers are up.
    pub(super) is_whole: bool,
    /// Whether the step affects a pod that may be serving.
    pub(super) is_rolling: bool,
    /// Whether its brokers are stopped, or being stopped, because of `spec.hibernate`.
    pub(super) is_hibernating: bool,
    pub(super) step: Option<Step>,
    /// A step that is due but has failed, and so lets others go first.
    pub(super) held_back: Option<Step>,
    /// The request for a larger volume, which waits for nothing.
    pub(super) growth: Option<Step>,
    /// What it lacks of the specification, besides new pods.
    pub(super) unapplied: Vec<String>,
}

impl Assessment {
    /// Whether the group hibernates and nothing is left to do.
    pub(super) fn is_hibernated(&self) -> bool {
        self.is_hibernating && self.progress.is_none()
    }

    /// Whether a failed step is still due.
    pub(super) fn is_open(&self, failure: &Failure) -> bool {
        // The refusal is remembered for the whole roll. Otherwise another resize would be tried and refused between any
        // two restarts.
        let is_rolling = self.outdated.as_ref().is_some_and(|pods| !pods.is_empty());
        let is_resize = failure.group == self.status.name && failure.step == RESIZE;
        let mut steps = self.step.iter().chain(&self.held_back);
        (is_resize && is_rolling) || steps.any(|step| failure.is_of(step))
    }
}

/// Assesses a group.
pub(super) fn assess(
    input: Input<'_>,
    group: &GroupId,
    world: &GroupWorld,
    before: &GroupStatus,
    diagnostics: &Diagnostics,
) -> Assessment {
    let (cluster, failures) = (input.cluster, input.failures);
    let (mut seats, mut next_node_id) = seats(cluster, group, world, before);
    let recorded = before.bootstrap.as_ref();
    let restart = recovery::begins_anew(cluster, world, recorded, &seats);
    let restore = restore::follow(cluster, group, world, &seats, before, restart);
    let mut bootstrap = bootstrap(cluster, &seats, recorded.filter(|_| restart.is_none()))
        .filter(|bootstrap| bootstrap.formed || !restore::holds(restore.as_ref()));
    mark_lost_disks(&mut seats, bootstrap.as_ref());
    let is_hibernating = hibernation::is_asked(cluster, world);
    let mut recovery = before.recovery.clone().filter(|_| restart.is_none());
    if !cluster.spec.paused && !is_hibernating {
        next_node_id = replace(cluster, group, world, &mut seats, next_node_id);
        let record = (&mut bootstrap, &mut next_node_id);
        recovery = recovery::follow((cluster, world), recovery, &mut seats, record);
    }
    let is_formed = match &bootstrap {
        Some(bootstrap) => bootstrap.formed,
        // Without a record, a log shows that the group exists; it would be recorded if it had a leader.
        None => seats.iter().any(has_log),
    };
    let mut status = status(group, world, &seats, before, bootstrap, next_node_id);
    status.recovery = recovery;
    releases::note(
        &seats,
        Some(before).filter(|_| restart.is_none()),
        &mut status,
    );
    status.restore = restore::finish(restore, status.bootstrap.is_some());
    let leader = newest_leader(&seats).map(|(_, view)| view);
    status.archive = archive::status(cluster, leader, before.archive.as_ref());
    listeners::note_nodes(cluster, world, before, &mut status);
    let founders = status.bootstrap.as_ref();
    let formed = Formed {
        cluster,
        group,
        world,
        seats: &seats,
        founders: founders.map_or(&[], |bootstrap| bootstrap.members.as_slice()),
        recovery: status.recovery.as_ref(),
        moving: before.volume_move.as_ref(),
        failures,
    };
    if is_hibernating {
        return hibernation::assess(formed, &status);
    }
    status.volume_move = moving::record(formed);
    status.restart = restarts::follow(formed, before.restart.as_ref(), input.now);
    status.deleted_claims = deleted_claims::names(formed);
    let next = deleted_claims::guard(formed, next(formed, is_formed, before, &status));
    // A move replaces the volumes, whose class may not let them grow.
    let is_moving = status.volume_move.is_some() || before.volume_move.is_some();
    let starting = findings::starting(formed, input.status, input.now);
    Assessment {
        is_whole: seats.iter().all(|seat| formed.is_up(&seat.pod)),
        is_rolling: next.is_rolling,
        is_hibernating: false,
        held_back: next.held_back,
        growth: volumes::grow_claim(formed).filter(|_| !is_moving),
        unapplied: unapplied::of_group(formed, &status),
        unavailable: findings::unavailable(formed, &status)
            .map(|found| problems::unless_locked_out(found, &status, diagnostics)),
        progress: next
            .progress
            .or_else(|| findings::progress(formed, &status, &starting)),
        trouble: findings::trouble(formed, &status, diagnostics, &starting),
        archive: archive::finding(&group.group, leader),
        outdated: outdated(formed),
        stopped: roll::stopped(formed),
        pods: lifecycle::pods(formed),
        step: form(group, world, &seats, before, &status).or(next.step),
        status,
    }
}

/// Returns the pods that do not run with the newest specification yet; `None` if that is not known.
fn outdated(formed: Formed<'_>) -> Option<Vec<String>> {
    let resizing = formed.resizing().map(|(pod, _)| pod);
    let pods = formed.outdated()?.into_iter().chain(resizing);
    Some(pods.map(|pod| pod.name.clone()).collect())
}

/// Returns what is next. A move, a restore, a member that is given up, and the node id of its successor are recorded in
/// the status before any step is taken.
fn next(formed: Formed<'_>, is_formed: bool, before: &GroupStatus, status: &GroupStatus) -> Next {
    let is_recorded = |member: &MemberStatus| {
        let recorded = before.member(&member.pod);
        recorded.is_some_and(|old| {
            (old.node_id, &old.given_up_claim) == (member.node_id, &member.given_up_claim)
        })
    };
    let next = if status.volume_move != before.volume_move {
        Next::default()
    } else if !is_formed {
        roll::replace_stuck(formed)
            .or_else(|| moving::before_forming(formed))
            .or_else(|| restore::next(formed, before.restore.as_ref(), status.restore.as_ref()?))
            .unwrap_or_default()
    } else if status.members.iter().all(is_recorded) && status.recovery == before.recovery {
        lifecycle::next(formed)
    } else {
        Next::default()
    };
    let is_moving = is_formed && status.volume_move.as_ref().or(formed.moving).is_some();
    if is_moving && next.progress.is_none() {
        return moving::progress(formed.group, next.step, "waiting for its brokers");
    }
    next
}

/// Gives up a member, or keeps one that was given up. Returns the next node id.
fn replace(
    cluster: &ValidCluster,
    group: &GroupId,
    world: &GroupWorld,
    seats: &mut [Seat],
    next_node_id: u64,
) -> u64 {
    let formed = Formed {
        cluster,
        group,
        world,
        seats,
        founders: &[],
        recovery: None,
        moving: None,
        failures: &[],
    };
    let is_asked = |_: &Seat, pod: &PodFacts| pod.replace;
    let replaced = lifecycle::to_replace(formed, is_asked);
    let kept = lifecycle::to_keep(formed);
    if let Some((at, node_id)) = kept
        && let Some(seat) = seats.get_mut(at)
    {
        seat.given_up = None;
        seat.node_id = node_id;
        return next_node_id;
    }
    let Some(seat) = replaced.and_then(|at| seats.get_mut(at)) else {
        return next_node_id;
    };
    seat.given_up = world.claims.get(&seat.pod).map(|claim| claim.uid.clone());
    seat.node_id = next_node_id;
    seat.incarnation = None;
    next_node_id + 1
}

fn status(
    group: &GroupId,
    world: &GroupWorld,
    seats: &[Seat],
    before: &GroupStatus,
    bootstrap: Option<Bootstrap>,
    next_node_id: u64,
) -> GroupStatus {
    let leader = newest_leader(seats).filter(|(_, view)| view.has_quorum);
    let members = seats.iter().map(|seat| MemberStatus {
        pod: seat.pod.clone(),
        node_id: i64::try_from(seat.node_id).unwrap_or(i64::MAX),
        role: role(seat, bootstrap.as_ref()),
        caught_up: seat.is_ready(),
        incarnation: seat.incarnation.clone(),
        node_address: None,
        given_up_claim: seat.given_up.clone(),
    });
    let leader_address = world
        .leader_ip
        .map(|ip| std::net::SocketAddr::new(ip, PORT_REMOTING).to_string());
    GroupStatus {
        name: group.group.clone(),
        leader: leader.map(|(seat, _)| seat.pod.clone()),
        term: leader.and_then(|(_, view)| i64::try_from(view.term).ok()),
        leader_address: leader_address.or_else(|| before.leader_address.clone()),
        members: members.collect(),
        next_node_id: i64::try_from(next_node_id).ok(),
        bootstrap,
        volume_move: before.volume_move.clone(),
        ..GroupStatus::default()
    }
}

/// Whether the broker of a seat belongs to a formed group.
fn has_log(seat: &Seat) -> bool {
    seat.view.as_ref().is_some_and(|view| view.initialized)
}

/// Returns the record of how the group is formed. The record is kept, confirmed, newly made, or taken over from brokers
/// that were a group before this resource existed. In master-slave mode only the master is recorded; its slaves join by
/// themselves.
fn bootstrap(
    cluster: &ValidCluster,
    seats: &[Seat],
    recorded: Option<&Bootstrap>,
) -> Option<Bootstrap> {
    if let Some(recorded) = recorded {
        let confirmed = recorded.members.iter().any(|member| {
            let view = view_of(seats, member);
            view.is_some_and(|view| view.initialized && view.incarnation == member.incarnation)
        });
        return Some(Bootstrap {
            members: recorded.members.clone(),
            formed: recorded.formed || confirmed,
        });
    }
    if seats.iter().any(has_log) {
        let (_, leader) = newest_leader(seats)?;
        let known = leader
            .members
            .iter()
            .filter(|member| !member.incarnation.is_empty());
        return Some(Bootstrap {
            members: known.filter_map(recorded_member).collect(),
            formed: true,
        });
    }
    let fresh: Option<Vec<BootstrapMember>> = seats.iter().map(fresh_member).collect();
    let mut members = fresh?;
    // A data directory cannot be two members.
    let distinct: BTreeSet<&str> = members
        .iter()
        .map(|member| member.incarnation.as_str())
        .collect();
    let is_distinct = distinct.len() == members.len();
    if cluster.spec.mode == Mode::MasterSlave {
        members.truncate(1);
    }
    is_distinct.then_some(Bootstrap {
        members,
        formed: false,
    })
}

fn recorded_member(member: &Member) -> Option<BootstrapMember> {
    Some(BootstrapMember {
        node_id: i64::try_from(member.id).ok()?,
        address: member.address.clone(),
        incarnation: member.incarnation.clone(),
    })
}

/// Returns the broker of a seat as a first voter, if it waits for its group to be formed.
fn fresh_member(seat: &Seat) -> Option<BootstrapMember> {
    let view = seat.view.as_ref()?;
    let is_known = !view.incarnation.is_empty() && !view.raft_address.is_empty();
    (is_known && !view.initialized).then_some(BootstrapMember {
        node_id: i64::try_from(seat.node_id).ok()?,
        address: view.raft_address.clone(),
        incarnation: view.incarnation.clone(),
    })
}

fn view_of<'a>(seats: &'a [Seat], member: &BootstrapMember) -> Option<&'a NodeView> {
    let id = u64::try_from(member.node_id).ok()?;
    let seat = seats.iter().find(|seat| seat.node_id == id)?;
    seat.view.as_deref()
}

/// G2: forms a group from the record that an earlier pass has written to the status. Only the first member is ever
/// asked, so that the group cannot be formed twice.
fn form(
    group: &GroupId,
    world: &GroupWorld,
    seats: &[Seat],
    before: &GroupStatus,
    status: &GroupStatus,
) -> Option<Step> {
    let recorded = before.bootstrap.as_ref()?;
    let is_formed = status
        .bootstrap
        .as_ref()
        .is_some_and(|bootstrap| bootstrap.formed);
    if is_formed {
        return None;
    }
    let first = recorded
        .members
        .iter()
        .min_by_key(|member| member.node_id)?;
    let view = view_of(seats, first)?;
    if view.incarnation != first.incarnation {
        return None;
    }
    let seat = seats.iter().find(|seat| seat.node_id == view.node_id)?;
    let broker = world.view.brokers.get(&seat.pod)?;
    Some(Step::FormGroup {
        group: group.clone(),
        pod: seat.pod.clone(),
        ip: broker.ip,
        incarnation: first.incarnation.clone(),
        members: recorded.members.clone(),
    })
}
