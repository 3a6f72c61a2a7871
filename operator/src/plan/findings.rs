//! Findings about one group for its conditions: why it does not serve, what it waits for, what is broken. Pure.

use std::time::Duration;

use k8s_openapi::jiff::Timestamp;

use crate::brokers::Member;
use crate::crd::{GroupStatus, MemberRole, Mode, RaftClusterStatus};
use crate::names::{ANNOTATION_REPLACE, GroupId};
use crate::observe::{Diagnostics, GroupWorld};

use super::declared::elapsed;
use super::group::Finding;
use super::lifecycle::Formed;
use super::roll::ROLLING;
use super::seats::{Seat, membership, newest_leader, pod_with_trouble, role};
use super::{deleted_claims, recovery, restarts, restore, slaves};

/// Reason while Kubernetes does not consider the pod of a healthy broker ready, which is normal for a moment after
/// every start.
pub(super) const NOT_READY: &str = "PodNotReady";

/// Reasons of condition Progressing while a group gets its first members, or more of them.
const GROWING: [&str; 3] = ["Creating", "Forming", "Joining"];
/// How long the broker of a new pod may take to catch up before that counts.
const FIRST_START_MAX: Duration = Duration::from_mins(5);

/// Returns the pods that a growing group waits for, which have just been created and are not up yet.
pub(super) fn starting<'a>(
    formed: Formed<'a>,
    before: &RaftClusterStatus,
    now: Timestamp,
) -> Vec<&'a str> {
    let mut conditions = before.conditions.iter();
    if !conditions.any(|one| one.type_ == "Progressing" && GROWING.contains(&one.reason.as_str())) {
        return Vec::new();
    }
    let is_starting = |seat: &&Seat| {
        let is_young = |created| elapsed(created, now) < FIRST_START_MAX;
        let pod = formed.world.pods.get(&seat.pod);
        let pod = pod.filter(|pod| pod.trouble.is_none() && pod.created.is_some_and(is_young));
        seat.view.is_some()
            && !seat.disk_lost
            && pod.is_some_and(|pod| !pod.ready || !seat.is_ready())
    };
    formed
        .seats
        .iter()
        .filter(is_starting)
        .map(|seat| seat.pod.as_str())
        .collect()
}

/// Whether the specification has no use for a seat, and the group does not count on it any more.
fn is_removed(seats: &[Seat], seat: &Seat) -> bool {
    let has_no_vote = |members: &[Member]| {
        !members
            .iter()
            .any(|member| member.id == seat.node_id && member.votes)
    };
    !seat.is_wanted && membership(seats).is_some_and(has_no_vote)
}

/// Returns why clients are not served. The leader must also be published, or clients are sent elsewhere.
pub(super) fn unavailable(formed: Formed<'_>, status: &GroupStatus) -> Option<Finding> {
    let Formed {
        group,
        world,
        seats,
        ..
    } = formed;
    let Some(leader) = &status.leader else {
        if restore::holds(status.restore.as_ref()) {
            return Some(Finding {
                reason: "NoLeader",
                message: format!("group {} has no leader until it is restored", group.group),
            });
        }
        let lost = recovery::all_lost(formed, status.bootstrap.as_ref());
        let finding = lost.or_else(|| match formed.cluster.spec.mode {
            Mode::Raft => recovery::volumes_copied(group, seats)
                .or_else(|| recovery::quorum_lost(group, seats)),
            Mode::MasterSlave => slaves::master_down(formed),
        });
        return Some(finding.unwrap_or_else(|| no_leader(group, seats)));
    };
    let leader_ip = world.view.brokers.get(leader).map(|broker| broker.ip);
    let published = world.view.published.as_ref();
    let is_published =
        published.is_some_and(|published| published.is_leader && published.ip == leader_ip);
    let why = match &world.view.refusal {
        Some(refusal) => format!(": {refusal}"),
        None => " yet".to_owned(),
    };
    (!is_published).then(|| Finding {
        reason: "LeaderNotPublished",
        message: format!("Service {} does not point to {leader}{why}", group.leader()),
    })
}

/// There is no leader, or it has no quorum.
fn no_leader(group: &GroupId, seats: &[Seat]) -> Finding {
    let live = seats
        .iter()
        .filter(|seat| seat.view.is_some() && !seat.disk_lost);
    let (reason, what) = match newest_leader(seats) {
        Some((seat, _)) => (
            "NoQuorum",
            format!("{} leads group {} but has no quorum", seat.pod, group.group),
        ),
        None => ("NoLeader", format!("group {} has no leader", group.group)),
    };
    // Raft counts its actual voters, whatever the specification says.
    let voters = membership(seats).map_or(seats.len(), |members| {
        members.iter().filter(|member| member.votes).count()
    });
    let message = format!(
        "{what}: {} of {voters} brokers answer, {} are needed",
        live.count(),
        voters / 2 + 1
    );
    Finding { reason, message }
}

/// Members that belong to none of this group's pods. They were added by hand, and are left alone.
fn strangers(group: &GroupId, seats: &[Seat]) -> Option<Finding> {
    let is_stranger = |member: &&Member| {
        let is_seat = seats.iter().any(|seat| seat.node_id == member.id);
        !is_seat && group.pod_at(&member.address).is_none()
    };
    let strangers = membership(seats)?.iter().filter(is_stranger);
    let strangers: Vec<String> = strangers
        .map(|member| format!("node {} at {}", member.id, member.address))
        .collect();
    (!strangers.is_empty()).then(|| Finding {
        reason: "MembersDiffer",
        message: format!(
            "{} is a member of group {} but none of its pods: remove it with `raftmq admin remove`",
            strangers.join(", "),
            group.group
        ),
    })
}

pub(super) fn progress(
    formed: Formed<'_>,
    status: &GroupStatus,
    starting: &[&str],
) -> Option<Finding> {
    let (group, world, seats) = (formed.group, formed.world, formed.seats);
    let finding = |reason, message: String| Some(Finding { reason, message });
    match &status.bootstrap {
        None => {
            let missing: Vec<String> = seats
                .iter()
                .filter(|seat| seat.view.is_none())
                .map(|seat| pod_with_trouble(group, world, &seat.pod))
                .collect();
            let what = if missing.is_empty() {
                "its brokers to agree on a leader".to_owned()
            } else {
                missing.join(", ")
            };
            finding(
                "Creating",
                format!("group {} waits for {what}", group.group),
            )
        }
        Some(bootstrap) if !bootstrap.formed => {
            finding("Forming", format!("group {} is being formed", group.group))
        }
        Some(_) => {
            let joining: Vec<String> = seats
                .iter()
                .filter(|seat| {
                    role(seat, status.bootstrap.as_ref()) == MemberRole::New
                        || starting.contains(&seat.pod.as_str())
                })
                .map(|seat| pod_with_trouble(group, world, &seat.pod))
                .collect();
            let removed = seats
                .iter()
                .filter(|seat| seat.view.is_none() && is_removed(seats, seat));
            let removed = Vec::from_iter(removed.map(|seat| seat.pod.as_str())).join(", ");
            if joining.is_empty() && !removed.is_empty() {
                return finding("ScalingIn", format!("waiting for {removed} to end"));
            } else if joining.is_empty() {
                let pod = restarts::expected_away(formed, status.restart.as_ref())?;
                return finding(ROLLING, format!("waiting for {pod}, which restarts"));
            }
            finding(
                "Joining",
                format!("waiting for {} to join", joining.join(", ")),
            )
        }
    }
}

pub(super) fn trouble(
    formed: Formed<'_>,
    status: &GroupStatus,
    diagnostics: &Diagnostics,
    starting: &[&str],
) -> Vec<Finding> {
    let (group, world, seats) = (formed.group, formed.world, formed.seats);
    let mut findings = Vec::from_iter(deleted_claims::finding(formed));
    let copied = recovery::volumes_copied(group, seats).filter(|_| status.leader.is_none());
    findings.extend(copied.or_else(|| strangers(group, seats)));
    findings.extend(world.view.refusal.as_ref().map(|refusal| Finding {
        reason: "WriteRefused",
        message: format!(
            "Service {} cannot follow the leader: {refusal}",
            group.leader()
        ),
    }));
    let Some(bootstrap) = &status.bootstrap else {
        return findings;
    };
    let restarting = restarts::expected_away(formed, status.restart.as_ref());
    for seat in seats {
        match role(seat, Some(bootstrap)) {
            MemberRole::DiskLost => findings.push(disk_lost(group, seat, status)),
            _ if restarting == Some(&seat.pod)
                || starting.contains(&seat.pod.as_str())
                || is_removed(seats, seat) => {}
            // It does answer; `problems` reports how.
            MemberRole::Unreachable if diagnostics.lockout(&seat.pod).is_some() => {}
            MemberRole::Unreachable => findings.push(Finding {
                reason: "MemberUnreachable",
                message: unreachable(formed, &seat.pod),
            }),
            MemberRole::Leader
            | MemberRole::Follower
            | MemberRole::Candidate
            | MemberRole::Learner => {
                // Without a leader no broker is ready, and another finding already reports that.
                let is_behind = seat.view.as_ref().is_some_and(|view| !view.ready);
                if is_behind && status.leader.is_some() {
                    findings.push(Finding {
                        reason: "MemberBehind",
                        message: format!("{} has not caught up with the leader", seat.pod),
                    });
                } else if !is_behind {
                    findings.extend(not_ready(group, world, &seat.pod));
                }
            }
            MemberRole::New => {}
        }
    }
    findings
}

/// Returns the command that gives up the data of a pod.
pub(super) fn replace_command(group: &GroupId, pod: &str) -> String {
    let namespace = &group.namespace;
    format!("`kubectl annotate pod {pod} {ANNOTATION_REPLACE}=true -n {namespace}`")
}

/// Describes a member that does not answer, and what happens if it never will.
fn unreachable(formed: Formed<'_>, pod: &str) -> String {
    let message = format!(
        "{} does not answer",
        pod_with_trouble(formed.group, formed.world, pod)
    );
    let Some(facts) = formed.world.pods.get(pod) else {
        return message;
    };
    let is_lost = facts.is_stranded || facts.dead_node().is_some();
    // The operator cannot always be sure that the volume is out of reach.
    let may_be_lost = is_lost || facts.node_address.is_none() && facts.trouble.is_some();
    let has_run = !facts.never_ran && facts.trouble.is_none();
    let command = replace_command(formed.group, pod);
    match (formed.cluster.spec.replace_lost_after_minutes, &facts.node) {
        (Some(minutes), Some(node)) if !may_be_lost && has_run && formed.lead().is_some() => {
            format!(
                "{message} on node {node}; if that node is down, a new member takes its place {minutes} min after \
             Kubernetes has evicted the pod"
            )
        }
        (_, Some(node)) if !may_be_lost => format!("{message} on node {node}"),
        // Only a group with a leader can add a member. Condition Available says what to do without one.
        _ if !may_be_lost || formed.lead().is_none() => message,
        (Some(minutes), _) if is_lost => {
            let start = match facts.is_stranded {
                true => "the last node that could reach its volume was lost",
                false => "Kubernetes has evicted the pod",
            };
            format!(
                "{message}; a new member takes its place {minutes} min after {start}, or sooner with {command}"
            )
        }
        _ => format!(
            "{message}; if the node with its volume is gone for good, let a new member take its place with {command}"
        ),
    }
}

/// A pod that Kubernetes does not route to although its broker is well: another of its containers may be down.
fn not_ready(group: &GroupId, world: &GroupWorld, pod: &str) -> Option<Finding> {
    let facts = world.pods.get(pod)?;
    (!facts.ready).then(|| Finding {
        reason: NOT_READY,
        message: format!("{} is not ready", pod_with_trouble(group, world, pod)),
    })
}

/// Describes a lost disk (G3) and what to do about it.
fn disk_lost(group: &GroupId, seat: &Seat, status: &GroupStatus) -> Finding {
    let command = replace_command(group, &seat.pod);
    let (pod, group) = (&seat.pod, &group.group);
    let is_formed = status
        .bootstrap
        .as_ref()
        .is_some_and(|bootstrap| bootstrap.formed);
    let message = if !is_formed {
        format!(
            "{pod} lost its volume while group {group} was being formed, and a group is never formed from \
             another set of volumes than the recorded one. If the cluster holds no messages yet, \
             delete the RaftCluster and its claims and create it again"
        )
    } else {
        // Only a group with a leader can add a new member.
        let then = if status.leader.is_some() {
            format!(
                "the other brokers continue without it. Give the pod its old volume back, or let a \
                 new member take its place with {command}"
            )
        } else {
            "condition Available says why the group has no leader, and what to do".to_owned()
        };
        format!(
            "{pod} came back without the data of node {}: its volume was lost or replaced. It stays \
             outside group {group}, because a voter that forgot its vote could elect a second leader; {then}",
            seat.node_id
        )
    };
    Finding {
        reason: "DiskLost",
        message,
    }
}
