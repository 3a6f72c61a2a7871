//! Recovery of a group that has lost its quorum for good: one broker continues alone after a person has accepted the
//! loss of messages. A copy of another cluster's volumes becomes independent in the same way. Pure.
//!
//! ```text
//!  1 the status says which broker has most, and what to confirm     2 a person confirms it at the pod
//!  3 pod and data folder are recorded     4 the file of the broker names the folder, and its pod is made again
//!  5 it leads: the others get new node ids and volumes, and join as new members do
//! ```
//! Invariants, whatever the observed state:
//! - F1: no broker continues alone without a person's consent that names the end of its log or its copied folder, nor
//!   while enough voters run to elect a leader.
//! - F2: the volumes of the others are not given up before that broker leads.
//! - F3: a group that has lost everything is not formed again without a person's consent, nor while one of its brokers
//!   may still have a log.

use k8s_openapi::jiff::Timestamp;

use crate::brokers::{Member, NodeView};
use crate::crd::{Bootstrap, BootstrapMember, Mode, Recovery, RestoreFrom};
use crate::names::{ANNOTATION_RECOVER, GroupId};
use crate::observe::GroupWorld;
use crate::validate::ValidCluster;

use super::Step;
use super::group::Finding;
use super::lifecycle::{Formed, Next};
use super::seats::{Seat, newest_leader};

/// Reason when too many disks are lost for a leader to be elected.
pub(super) const QUORUM_LOST: &str = "QuorumLost";
/// Reason when the volumes come from a cluster at other addresses.
pub(super) const VOLUMES_COPIED: &str = "VolumesCopied";
/// Reason when a requested operation may lose messages and that was not accepted.
pub(super) const NOT_ACCEPTED: &str = "LossNotAccepted";
/// Reason while a broker becomes the only member of its group.
pub(super) const RECOVERING: &str = "Recovering";

/// What is left of a group without a leader.
pub(super) struct SurvivingLogs<'a> {
    /// The seat with the most complete log.
    pub(super) seat: &'a Seat,
    /// The report of its broker.
    pub(super) view: &'a NodeView,
    /// Number of voters according to that log.
    voters: usize,
    /// How many of them run with their data.
    present: usize,
    /// Pods of voters that run with another volume.
    lost: Vec<&'a str>,
}

impl<'a> SurvivingLogs<'a> {
    /// Returns `None` if no broker with a log answers.
    pub(super) fn of(seats: &'a [Seat]) -> Option<Self> {
        let views = || {
            let views = seats.iter();
            views.filter_map(|seat| Some((seat, seat.view.as_deref()?)))
        };
        // A member that was given up may be on its way out.
        let has_log =
            |seat: &Seat, view: &NodeView| view.initialized && !seat.disk_lost && !seat.is_former();
        let logs = views().filter(|(seat, view)| has_log(seat, view));
        let (seat, view) = logs.max_by_key(|(seat, view)| (place(view), seat.log_extent()))?;
        let (mut voters, mut present, mut lost) = (0, 0, Vec::new());
        for voter in view.members.iter().filter(|member| member.votes) {
            voters += 1;
            let Some((seat, view)) = views().find(|(_, view)| view.node_id == voter.id) else {
                continue;
            };
            match has_disk_of(view, voter) {
                true => present += usize::from(view.initialized),
                false => lost.push(seat.pod.as_str()),
            }
        }
        Some(Self {
            seat,
            view,
            voters,
            present,
            lost,
        })
    }

    /// Whether enough voters are running to elect a leader.
    fn can_elect(&self) -> bool {
        self.present > self.voters / 2 && self.origin().is_none()
    }

    /// Returns the address that the log has for its own broker, if that is not where it runs. Such brokers stay away
    /// from the group in their logs. A single voter records its new address by itself.
    fn origin(&self) -> Option<&str> {
        let (view, mut members) = (self.view, self.view.members.iter());
        let own = members.find(|member| member.id == view.node_id)?;
        let is_elsewhere = service_of(&own.address)? != service_of(&view.raft_address)?;
        (is_elsewhere && self.voters > 1).then_some(&own.address)
    }

    /// Whether too few voters are left to elect a leader, even if all those that are down come back.
    fn has_lost_quorum(&self) -> bool {
        self.voters.saturating_sub(self.lost.len()) <= self.voters / 2
    }

    /// Whether the broker with that log is a voter itself.
    pub(super) fn votes(&self) -> bool {
        let mut members = self.view.members.iter();
        members.any(|member| member.votes && member.id == self.view.node_id)
    }

    /// Describes what that log has, and what is lost if the group continues from it.
    pub(super) fn words(&self) -> String {
        let (pod, view) = (&self.seat.pod, self.view);
        let newest = i64::try_from(view.newest_message_ms).ok();
        let newest = newest.filter(|newest| *newest > 0);
        let newest = newest.and_then(|newest| Timestamp::from_millisecond(newest).ok());
        let newest =
            newest.map_or_else(String::new, |newest| format!(", the newest of {newest:.0}"));
        format!(
            "{pod} has most of what is left, all messages up to physical offset {}{newest}; \
             messages acknowledged after it may be lost",
            view.log_end
        )
    }

    /// Returns the command by which a person accepts that loss, with an annotation of the pod.
    pub(super) fn command(&self, group: &GroupId, annotation: &str) -> String {
        match consent(self.view) {
            Some(consent) => format!(
                "`kubectl annotate --overwrite pod {} {annotation}={consent} -n {}`",
                self.seat.pod, group.namespace
            ),
            None => "use a newer image first, whose brokers report where their logs end".to_owned(),
        }
    }

    /// Describes the decision.
    fn offer(&self, group: &GroupId) -> String {
        let archive = match self.view.archive {
            Some(_) => {
                ". If its archive has more, the cause ArchiveHasMore says so within a minute"
            }
            None => "",
        };
        format!(
            "{}{archive}. To continue with it alone, and let the others join it with new volumes: {}",
            self.words(),
            self.command(group, ANNOTATION_RECOVER)
        )
    }
}

/// Position by which the logs of a group are compared.
pub(super) fn place(view: &NodeView) -> (u64, u64) {
    (view.last_term, view.last_index)
}

/// Returns the Service and the namespace in the address of a pod.
fn service_of(raft_address: &str) -> Option<&str> {
    Some(raft_address.split_once('.')?.1)
}

fn has_disk_of(view: &NodeView, member: &Member) -> bool {
    member.incarnation.is_empty() || member.incarnation == view.incarnation
}

/// Returns the text by which a person accepts the loss of messages beyond the end of this log; `None` if the broker
/// does not report where its log ends.
pub(super) fn consent(view: &NodeView) -> Option<String> {
    (view.log_end > 0).then(|| format!("lose-after-{}", view.log_end))
}

/// Returns the text by which a person makes a copy independent. It names the folder, and so holds only once.
fn consent_to_copy(view: &NodeView) -> String {
    format!("copy-{}", view.incarnation)
}

/// Reports that a group runs on copies of another group's volumes, and the step that makes it independent.
pub(super) fn volumes_copied(group: &GroupId, seats: &[Seat]) -> Option<Finding> {
    let remains = SurvivingLogs::of(seats)?;
    let (origin, pod) = (remains.origin()?, &remains.seat.pod);
    let step = match seats.iter().find(|seat| seat.view.is_none()) {
        Some(silent) => format!(
            "The next step is named once {} runs, which may have most of the log",
            silent.pod
        ),
        None => format!(
            "To make it independent with the log of {pod}, which is the most complete, and new volumes for the others: \
             `kubectl -n {} annotate --overwrite pod {pod} {ANNOTATION_RECOVER}={}`",
            group.namespace,
            consent_to_copy(remains.view)
        ),
    };
    Some(Finding {
        reason: VOLUMES_COPIED,
        message: format!(
            "group {} has copied volumes, and stays away from their cluster at {origin}. {step}",
            group.group
        ),
    })
}

/// Reports that a group can no longer elect a leader, and the options.
pub(super) fn quorum_lost(group: &GroupId, seats: &[Seat]) -> Option<Finding> {
    let remains = SurvivingLogs::of(seats).filter(SurvivingLogs::has_lost_quorum)?;
    let message = format!(
        "group {} can no longer elect a leader, because {} lost their volumes: bring these back, or \
         continue with what is left. {}",
        group.group,
        remains.lost.join(", "),
        remains.offer(group)
    );
    Some(Finding {
        reason: QUORUM_LOST,
        message,
    })
}

/// Whether a group has no log any more: all of its brokers run, with empty data folders.
fn has_lost_all(recorded: Option<&Bootstrap>, seats: &[Seat]) -> bool {
    let is_empty = |seat: &Seat| {
        let view = seat.view.as_ref().filter(|_| !seat.is_former());
        view.is_some_and(|view| !view.initialized && !view.incarnation.is_empty())
    };
    recorded.is_some_and(|recorded| recorded.formed) && seats.iter().all(is_empty)
}

/// Returns the text by which a person accepts the loss of all messages. It names the empty folder of the broker, so
/// that it is not valid for a later loss.
fn consent_to_all(view: &NodeView) -> String {
    format!("lose-all-{}", view.incarnation)
}

/// Returns the text by which a person has the group restored instead. The lost volumes may have more than the archive.
fn consent_to_restore(view: &NodeView) -> String {
    format!("restore-{}", view.incarnation)
}

/// Reports that a group has lost all data, and the options.
pub(super) fn all_lost(formed: Formed<'_>, recorded: Option<&Bootstrap>) -> Option<Finding> {
    let (spec, seats) = (&formed.cluster.spec, formed.seats);
    let seat = seats.first().filter(|_| has_lost_all(recorded, seats))?;
    let (pod, view) = (&seat.pod, seat.view.as_ref()?);
    let command = |consent| {
        let namespace = &formed.group.namespace;
        format!(
            "`kubectl annotate --overwrite pod {pod} {ANNOTATION_RECOVER}={consent} -n {namespace}`"
        )
    };
    let restore = command(consent_to_restore(view));
    let newest = |from: &RestoreFrom| RestoreFrom {
        if_present: from.if_present,
        ..RestoreFrom::default()
    };
    let restore = match (&spec.restore_from, &spec.backup) {
        (Some(from), Some(_)) if from.import => {
            format!("set spec.restoreFrom to {{}} and restore it with {restore}, ")
        }
        // It may be left from a restore of long ago, or name the archive of the original of a clone.
        (Some(from), Some(_)) if *from != newest(from) => format!(
            "restore it as spec.restoreFrom says with {restore} (for the newest state of its own \
             archive, first remove all fields of spec.restoreFrom), "
        ),
        (Some(_), _) => format!("restore it as spec.restoreFrom says with {restore}, "),
        (None, Some(_)) => format!("set spec.restoreFrom to {{}} and restore it with {restore}, "),
        (None, None) => String::new(),
    };
    let message = format!(
        "group {} has lost the volumes of all its brokers, and all messages, topics and offsets \
         with them: bring one of them back, {restore}or start the group again without this data: {}",
        formed.group.group,
        command(consent_to_all(view))
    );
    Some(Finding {
        reason: QUORUM_LOST,
        message,
    })
}

/// How a group that has lost everything is formed again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Restart {
    Empty,
    FromArchive,
}

/// F3: returns how a group that has lost everything is formed again, once a person has decided that.
pub(super) fn begins_anew(
    cluster: &ValidCluster,
    world: &GroupWorld,
    recorded: Option<&Bootstrap>,
    seats: &[Seat],
) -> Option<Restart> {
    if cluster.spec.paused || !has_lost_all(recorded, seats) {
        return None;
    }
    let is_accepted = |consent: fn(&NodeView) -> String| {
        seats.iter().any(|seat| {
            let pod = world.pods.get(&seat.pod);
            let accepted = pod.and_then(|pod| pod.recover.as_ref());
            accepted.is_some() && seat.view.as_deref().map(consent).as_ref() == accepted
        })
    };
    if is_accepted(consent_to_restore) {
        let restore = cluster.spec.restore_from.as_ref();
        return restore.map(|_| Restart::FromArchive);
    }
    is_accepted(consent_to_all).then_some(Restart::Empty)
}

/// F1: returns the broker that a person has chosen.
fn chosen(world: &GroupWorld, seats: &[Seat]) -> Option<Recovery> {
    let remains = SurvivingLogs::of(seats).filter(|remains| !remains.can_elect())?;
    seats.iter().find_map(|seat| {
        let is_there = !seat.disk_lost && !seat.is_former();
        let view = seat.view.as_deref().filter(|_| is_there)?;
        let accepted = world.pods.get(&seat.pod)?.recover.as_ref()?;
        let has_most = view.initialized && place(view) == place(remains.view);
        let is_accepted = consent(view).as_ref() == Some(accepted)
            || remains.origin().is_some() && *accepted == consent_to_copy(view);
        (has_most && is_accepted).then(|| Recovery {
            pod: seat.pod.clone(),
            incarnation: view.incarnation.clone(),
        })
    })
}

/// Returns the recovery in progress; `before` is the recorded one. Once its broker leads, the other members are given
/// up, and a new record of how the group was formed begins.
pub(super) fn follow(
    (cluster, world): (&ValidCluster, &GroupWorld),
    before: Option<Recovery>,
    seats: &mut [Seat],
    (bootstrap, next_node_id): (&mut Option<Bootstrap>, &mut u64),
) -> Option<Recovery> {
    // In master-slave mode, a slave is promoted instead.
    if cluster.spec.mode == Mode::MasterSlave {
        return None;
    }
    let leader = newest_leader(seats).filter(|(_, view)| view.has_quorum);
    let Some((seat, view)) = leader else {
        return chosen(world, seats).or(before);
    };
    // Otherwise the old group has a leader again and needs no recovery.
    let is_done =
        |before: &Recovery| before.pod == seat.pod && before.incarnation != view.incarnation;
    if !before.as_ref().is_some_and(is_done) {
        return None;
    }
    let only = BootstrapMember {
        node_id: i64::try_from(view.node_id).unwrap_or(i64::MAX),
        address: view.raft_address.clone(),
        incarnation: view.incarnation.clone(),
    };
    let survivor = seat.pod.clone();
    *bootstrap = Some(Bootstrap {
        members: vec![only],
        formed: true,
    });
    // F2.
    for seat in seats.iter_mut().filter(|seat| seat.pod != survivor) {
        let claim = world.claims.get(&seat.pod).filter(|_| seat.is_wanted);
        seat.given_up = claim.map(|claim| claim.uid.clone());
        seat.node_id = *next_node_id;
        (seat.incarnation, seat.disk_lost) = (None, false);
        *next_node_id += 1;
    }
    None
}

/// Returns the next step for a group without a leader, if a person wants to continue with what is left.
pub(super) fn next(formed: Formed<'_>) -> Option<Next> {
    if let Some(recovery) = formed.recovery {
        let message = format!(
            "{} becomes the only member of group {}",
            recovery.pod, formed.group.group
        );
        return Some(Next::new(restart(formed, recovery), RECOVERING, message));
    }
    let mut pods = formed.world.pods.values();
    let is_asked = pods.any(|pod| pod.recover.is_some());
    let remains =
        SurvivingLogs::of(formed.seats).filter(|remains| is_asked && !remains.can_elect())?;
    Some(Next::said(Finding {
        reason: NOT_ACCEPTED,
        message: remains.offer(formed.group),
    }))
}

/// Recreates the pod, so that its broker reads that it continues alone. Repeated until the broker has a new
/// incarnation.
fn restart(formed: Formed<'_>, recovery: &Recovery) -> Option<Step> {
    let mut seats = formed.seats.iter();
    let seat = seats.find(|seat| seat.pod == recovery.pod)?;
    let view = seat.view.as_ref()?;
    let pod = formed.world.pods.get(&seat.pod)?;
    (view.incarnation == recovery.incarnation).then(|| Step::Recover {
        group: formed.group.clone(),
        pod: pod.name.clone(),
        uid: pod.uid.clone(),
    })
}
