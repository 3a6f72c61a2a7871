//! Forms a new group from an archive, as `spec.restoreFrom` asks. Pure.
//!
//! ```text
//!  Pending    all brokers run with empty folders, and the first is asked what the archive has
//!  Restoring  its folder is recorded; its file names the folder, and its pod is made again
//!  Restored   it leads a group of one, which is taken over; the others join as new members do
//!  Skipped    the archive has nothing, and that is allowed; the group is formed as any other
//! ```
//! With `import`, nobody is asked, and the first broker gets its log from `raftmq import --to` instead.
//!
//! Invariants, whatever the observed state:
//! - R1: a restore begins only in a group that is not formed and whose brokers all report an empty folder, and only
//!   after it is recorded.
//! - R2: a group is formed empty only after a broker with the newest `spec.restoreFrom` has read the bucket and found
//!   nothing, or with a person's consent.
//! - R3: while a folder may be receiving the archive, the group is not formed in any other way.

use std::collections::BTreeSet;
use std::net::IpAddr;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;

use crate::brokers::NodeView;
use crate::brokers::archive::Restorable;
use crate::build::restore_source;
use crate::crd::{GroupStatus, RaftClusterStatus, RestorePhase, RestoreStatus};
use crate::drift::bytes;
use crate::names::{GroupId, PORT_HTTP};
use crate::observe::{ArchiveLookup, GroupWorld, PodFacts};
use crate::validate::ValidCluster;

use super::Step;
use super::group::Finding;
use super::lifecycle::{Formed, Next};
use super::moving::TOO_SMALL;
use super::recovery::Restart;
use super::seats::{Seat, newest_leader, pod_with_trouble};

/// Reason while the archive is read or downloaded.
pub(super) const RESTORING: &str = "Restoring";
/// Reason until `raftmq import` has finished.
pub(super) const AWAITING_IMPORT: &str = "AwaitingImport";
/// Reason when the bucket cannot be read, so that it is unknown whether there is an archive.
pub(super) const UNREACHABLE: &str = "ArchiveUnreachable";
/// Reason when the bucket has nothing of a group that must be restored.
pub(super) const NOTHING: &str = "NothingToRestore";
/// Reason when the archive cannot be restored as specified.
pub(super) const REFUSED: &str = "RestoreRefused";
/// Reason when a group had a log of its own, and so was left as it is.
const HAS_DATA: &str = "HasData";
/// Reason when a group was formed without data.
const STARTED_EMPTY: &str = "StartedEmpty";
/// Reason when the archive has groups that the specification lacks.
const GROUPS_LEFT_OUT: &str = "GroupsLeftOut";
/// Reason when every group was formed from the archive.
pub(super) const RESTORED: &str = "Restored";

/// Words with which a broker exits if its folder has a part of an archive, and it is not told to restore.
const UNFINISHED: &str = "has an unfinished";

/// Returns the record with which a group begins when it first appears in the status.
pub(super) fn of_new_group(
    cluster: &ValidCluster,
    status: &RaftClusterStatus,
) -> Option<RestoreStatus> {
    let mut records = status.groups.iter().flat_map(|group| &group.bootstrap);
    cluster.spec.restore_from.as_ref().map(|_| RestoreStatus {
        added_later: records.any(|bootstrap| bootstrap.formed),
        ..RestoreStatus::default()
    })
}

/// Returns the pod to ask what the archive has, and its address; `None` if that need not or cannot be asked now.
pub(crate) fn to_ask<'a>(
    cluster: &ValidCluster,
    group: &GroupId,
    world: &'a GroupWorld,
    status: &RaftClusterStatus,
) -> Option<(&'a PodFacts, IpAddr)> {
    let restore = status.group(&group.group)?.restore.as_ref()?;
    let pod = world.pods.get(&group.pod(0))?;
    let source = restore_source(cluster, group).filter(|_| !cluster.imports())?;
    // R2: a pod of an older specification would look into another archive.
    let is_due = restore.phase == RestorePhase::Pending && pod.origin.restore == Some(source);
    let broker = world.view.brokers.get(&pod.name).filter(|_| is_due)?;
    Some((pod, broker.ip))
}

/// Returns the report of a broker whose folder has no log.
fn empty(seat: &Seat) -> Option<&NodeView> {
    let view = seat.view.as_deref();
    view.filter(|view| !view.initialized && !view.incarnation.is_empty())
}

/// R3: whether a group must not be formed from empty folders.
pub(super) fn holds(restore: Option<&RestoreStatus>) -> bool {
    restore.is_some_and(|one| [RestorePhase::Pending, RestorePhase::Restoring].contains(&one.phase))
}

/// Returns the new record of a group. That of a formed group changes only with a `restart`.
pub(super) fn follow(
    cluster: &ValidCluster,
    group: &GroupId,
    world: &GroupWorld,
    seats: &[Seat],
    before: &GroupStatus,
    restart: Option<Restart>,
) -> Option<RestoreStatus> {
    let is_asked = cluster.spec.restore_from.is_some();
    let in_phase = |phase| RestoreStatus {
        phase,
        ..RestoreStatus::default()
    };
    match restart {
        Some(Restart::Empty) => return is_asked.then(|| in_phase(RestorePhase::Skipped)),
        Some(Restart::FromArchive) => return Some(in_phase(RestorePhase::Pending)),
        None if before.bootstrap.is_some() => return before.restore.clone(),
        None => {}
    }
    let recorded = before.restore.clone().unwrap_or_default();
    let has_log = |seat: &Seat| seat.view.as_ref().is_some_and(|view| view.initialized);
    let chosen = seats
        .iter()
        .find(|seat| Some(&seat.pod) == recorded.pod.as_ref());
    let is_replaced = |view: &NodeView| Some(&view.incarnation) != recorded.incarnation.as_ref();
    let is_unheard =
        chosen.is_some_and(|seat| seat.view.is_none()) && newest_leader(seats).is_none();
    let pod = chosen.and_then(|seat| world.pods.get(&seat.pod));
    let is_redirected = pod.is_some_and(|pod| pod.origin.restore != restore_source(cluster, group));
    match recorded.phase {
        RestorePhase::Restoring if chosen.is_some_and(has_log) => Some(recorded),
        // A slave joins by itself, and may be heard with the restored log before its master is.
        RestorePhase::Restoring if is_unheard && seats.iter().any(has_log) => Some(recorded),
        // The volumes have a group already, which is taken over.
        _ if seats.iter().any(has_log) => None,
        RestorePhase::Restoring if chosen.and_then(empty).is_some_and(is_replaced) => is_asked
            .then(|| RestoreStatus {
                added_later: recorded.added_later,
                ..RestoreStatus::default()
            }),
        // What was found for the former specification may not be what the broker restores.
        RestorePhase::Restoring if is_redirected => Some(RestoreStatus {
            timeline: None,
            time: None,
            ..recorded
        }),
        RestorePhase::Pending if !is_asked => None,
        RestorePhase::Pending => decide(cluster, world, seats, &recorded).or(Some(recorded)),
        RestorePhase::Restoring | RestorePhase::Restored | RestorePhase::Skipped => Some(recorded),
    }
}

/// R1 and R2: returns the phase after `Pending`, once it is known.
fn decide(
    cluster: &ValidCluster,
    world: &GroupWorld,
    seats: &[Seat],
    pending: &RestoreStatus,
) -> Option<RestoreStatus> {
    let spec = cluster.spec.restore_from.as_ref()?;
    let first = seats.first()?;
    if cluster.spec.paused || !seats.iter().all(|seat| empty(seat).is_some()) {
        return None;
    }
    let restoring = RestoreStatus {
        phase: RestorePhase::Restoring,
        added_later: pending.added_later,
        pod: Some(first.pod.clone()),
        incarnation: Some(empty(first)?.incarnation.clone()),
        ..RestoreStatus::default()
    };
    if spec.import {
        return Some(restoring);
    }
    match world.archive.as_ref()? {
        ArchiveLookup::Found(found) if fits(world, first, found) => Some(RestoreStatus {
            timeline: Some(found.timeline.clone()),
            time: found.time.map(MicroTime),
            ..restoring
        }),
        ArchiveLookup::Nothing if spec.if_present || pending.added_later => Some(RestoreStatus {
            phase: RestorePhase::Skipped,
            ..pending.clone()
        }),
        _ => None,
    }
}

/// Whether the download fits into the volume of a seat, as far as its size is known.
fn fits(world: &GroupWorld, seat: &Seat, found: &Restorable) -> bool {
    let claim = world.claims.get(&seat.pod);
    let size = claim.and_then(|claim| bytes(claim.capacity.as_ref()?));
    size.is_none_or(|size| found.bytes < size)
}

/// Returns the record once the group may have been taken over from its restored broker.
pub(super) fn finish(restore: Option<RestoreStatus>, is_formed: bool) -> Option<RestoreStatus> {
    restore.map(|restore| match restore.phase {
        RestorePhase::Restoring if is_formed => RestoreStatus {
            phase: RestorePhase::Restored,
            incarnation: None,
            ..restore
        },
        _ => restore,
    })
}

/// Says what `spec.restoreFrom` has done. Nothing else would tell a person that it was not applied to a group.
pub(super) fn outcome<'a>(groups: impl Iterator<Item = &'a GroupStatus>) -> Finding {
    let (mut reasons, mut parts) = (Vec::new(), Vec::new());
    let groups = Vec::from_iter(groups);
    for group in &groups {
        let (reason, what) = group.restore.as_ref().map_or_else(
            || (HAS_DATA, "had data, and is not overwritten".to_owned()),
            outcome_of,
        );
        reasons.push(reason);
        parts.push(format!("group {} {what}", group.name));
    }
    let records = groups.iter().flat_map(|group| &group.restore);
    let mut left_out = BTreeSet::from_iter(records.flat_map(|restore| &restore.left_out));
    left_out.retain(|name| groups.iter().all(|group| group.name != **name));
    for name in left_out {
        reasons.push(GROUPS_LEFT_OUT);
        parts.push(format!(
            "the archive also has group {name}, which comes back if you add it to spec.groups"
        ));
    }
    let mut others = [RESTORING, HAS_DATA, STARTED_EMPTY, GROUPS_LEFT_OUT].into_iter();
    let reason = others.find(|reason| reasons.contains(reason));
    let mut message = parts.join("; ");
    if reason != Some(RESTORING) {
        message += ". spec.restoreFrom applies only to new groups: for another state, restore into a \
                    second RaftCluster, or delete this one and its claims first";
    }
    Finding {
        reason: reason.unwrap_or(RESTORED),
        message,
    }
}

fn outcome_of(restore: &RestoreStatus) -> (&'static str, String) {
    match (restore.phase, &restore.timeline) {
        (RestorePhase::Pending | RestorePhase::Restoring, _) => {
            (RESTORING, "is not restored yet".to_owned())
        }
        (RestorePhase::Restored, Some(id)) => {
            (RESTORED, format!("was restored from timeline {id}"))
        }
        (RestorePhase::Restored, None) => (RESTORED, "was restored".to_owned()),
        (RestorePhase::Skipped, _) if restore.added_later => (RESTORED, "is new".to_owned()),
        (RestorePhase::Skipped, _) => (STARTED_EMPTY, "started empty".to_owned()),
    }
}

/// Returns what is next for a group that is not formed. R1: a step needs `restore` to be in the status, as `before`.
pub(super) fn next(
    formed: Formed<'_>,
    before: Option<&RestoreStatus>,
    restore: &RestoreStatus,
) -> Option<Next> {
    let mut next = match restore.phase {
        RestorePhase::Pending => update(formed, restore).or_else(|| wait(formed).map(Next::said)),
        RestorePhase::Restoring => download(formed, restore),
        RestorePhase::Restored | RestorePhase::Skipped => None,
    }?;
    next.step = next.step.filter(|_| before == Some(restore));
    Some(next)
}

/// Replaces a pod of an older specification whose broker has no log. The specification may have been corrected, and
/// there is no roll without a leader. A download continues where it was.
fn update(formed: Formed<'_>, restore: &RestoreStatus) -> Option<Next> {
    let has_no_log = |pod: &PodFacts| {
        let mut seats = formed.seats.iter();
        Some(&pod.name) == restore.pod.as_ref()
            || seats.any(|seat| seat.pod == pod.name && empty(seat).is_some())
    };
    let mut outdated = formed.outdated()?.into_iter();
    let pod = outdated.find(|pod| has_no_log(pod) && pod.is_owned && !pod.terminating)?;
    let step = Step::DeletePod {
        group: formed.group.clone(),
        pod: pod.name.clone(),
        uid: pod.uid.clone(),
        force: false,
    };
    let message = format!("{} restarts with the newest specification", pod.name);
    Some(Next::new(Some(step), RESTORING, message))
}

/// Returns why a group is still pending; `None` while it waits for its brokers, as any new group does.
fn wait(formed: Formed<'_>) -> Option<Finding> {
    let (group, first) = (&formed.group.group, formed.seats.first()?);
    let pod = formed.world.pods.get(&first.pod);
    let trouble = pod.and_then(|pod| pod.trouble.as_ref());
    if trouble.is_some_and(|trouble| trouble.contains(UNFINISHED)) {
        let message = format!(
            "the volume of {} has a download that this RaftCluster did not begin. To begin again: {}",
            first.pod,
            start_over(formed.group, &first.pod)
        );
        let reason = REFUSED;
        return Some(Finding { reason, message });
    }
    if !formed.seats.iter().all(|seat| empty(seat).is_some()) {
        return None;
    }
    let (reason, message) = match &formed.world.archive {
        Some(ArchiveLookup::Unreachable(why)) => (
            UNREACHABLE,
            format!("group {group} is not formed until its archive can be read: {why}"),
        ),
        Some(ArchiveLookup::Refused(why)) => (
            REFUSED,
            format!("group {group} cannot be restored as spec.restoreFrom says: {why}"),
        ),
        Some(ArchiveLookup::Nothing) => (
            NOTHING,
            format!(
                "the archive has nothing of group {group}: correct url or clusterName in \
                 spec.restoreFrom, or set its ifPresent to true to start the group empty"
            ),
        ),
        Some(ArchiveLookup::Found(found)) if !fits(formed.world, first, found) => (
            TOO_SMALL,
            format!(
                "the log of group {group} in the archive has {} MiB, more than its volume: delete \
                 the RaftCluster and the claims of this group, and create it again with a larger \
                 storage.size",
                found.bytes >> 20
            ),
        ),
        Some(ArchiveLookup::Found(_)) | None => (
            RESTORING,
            format!("{} looks for the archive of group {group}", first.pod),
        ),
    };
    Some(Finding { reason, message })
}

/// Returns the command that discards the download of a pod.
fn start_over(group: &GroupId, pod: &str) -> String {
    let (namespace, claim) = (&group.namespace, group.claim(pod));
    format!("`kubectl -n {namespace} delete pvc/{claim} pod/{pod}`")
}

/// Recreates the pod, so that its broker reads that it restores. Repeated as long as the broker reports its empty
/// folder; during the download it does not report at all.
fn download(formed: Formed<'_>, restore: &RestoreStatus) -> Option<Next> {
    let (group, name) = (formed.group, restore.pod.as_ref()?);
    let start_over = start_over(group, name);
    if formed.cluster.spec.restore_from.is_none() {
        let message = format!(
            "spec.restoreFrom was removed while {name} restores group {}: put it back, or start \
             the group empty with {start_over}",
            group.group
        );
        return Some(Next::new(None, REFUSED, message));
    }
    if let Some(next) = update(formed, restore) {
        return Some(next);
    }
    let pod = formed.world.pods.get(name);
    let mut seats = formed.seats.iter();
    let is_idle = seats.any(|seat| seat.pod == *name && empty(seat).is_some());
    let step = pod.filter(|_| is_idle).map(|pod| Step::Restore {
        group: group.clone(),
        pod: pod.name.clone(),
        uid: pod.uid.clone(),
    });
    if pod.is_some_and(|pod| pod.trouble.is_some()) {
        let message = format!(
            "{} cannot restore group {}. To begin again, for example with another time: {start_over}",
            pod_with_trouble(formed.group, formed.world, name),
            group.group
        );
        return Some(Next::new(step, REFUSED, message));
    }
    if formed.cluster.imports() {
        let message = format!(
            "group {} waits for `raftmq import --to` at port {PORT_HTTP} of {name}",
            group.group
        );
        return Some(Next::new(step, AWAITING_IMPORT, message));
    }
    let message = format!(
        "{name} restores group {} from the archive; `kubectl raft status {} -n {}` shows how far it is",
        group.group, group.cluster, group.namespace
    );
    Some(Next::new(step, RESTORING, message))
}
