//! What the status says about the archives of a cluster. Pure.
//!
//! Clients never wait for the bucket, so none of this keeps a cluster from being Ready, except a missing Secret:
//! no pod starts without it.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;

use crate::brokers::NodeView;
use crate::brokers::archive::{ArchiveView, LAG_MAX, Window};
use crate::crd::ArchiveStatus;
use crate::observe::{World, shortened};
use crate::validate::ValidCluster;

use super::Step;
use super::group::Finding;

/// Reason when the leader cannot use the bucket.
const FAILING: &str = "ArchiveFailing";
/// Reason when uploads do not keep up.
const BEHIND: &str = "ArchiveBehind";
/// Reason when a part of the log is missing in the archive.
const GAP: &str = "ArchiveGap";
/// Reason until a group has something in the archive.
const STARTING: &str = "ArchiveStarting";
/// Reason when nothing is known, because a group has no leader.
pub(super) const UNKNOWN: &str = "NoLeader";

/// The reasons that need a person, the gravest first.
pub(super) const FAULTS: [&str; 3] = [FAILING, BEHIND, GAP];

/// Returns the archive of a group for its status. The recorded one stays while there is no leader, and until the window
/// has moved far enough.
pub(super) fn status(
    cluster: &ValidCluster,
    leader: Option<&NodeView>,
    before: Option<&ArchiveStatus>,
) -> Option<ArchiveStatus> {
    cluster.spec.backup.as_ref()?;
    let Some(leader) = leader else {
        return before.cloned();
    };
    let archive = leader.archive.as_ref()?;
    let Some(window) = archive.window else {
        // A new leader has to read the bucket first.
        let is_same = |old: &&ArchiveStatus| ["", &old.timeline].contains(&&*archive.timeline);
        return before.filter(is_same).cloned();
    };
    let is_close = |old: &&ArchiveStatus| {
        let recorded = Window {
            from: old.restorable_from.0,
            until: old.restorable_until.0,
        };
        old.timeline == archive.timeline && recorded.coarse() == window.coarse()
    };
    let new = || ArchiveStatus {
        timeline: archive.timeline.clone(),
        restorable_from: MicroTime(window.from),
        restorable_until: MicroTime(window.until),
    };
    Some(before.filter(is_close).cloned().unwrap_or_else(new))
}

/// Returns why a group is not archived as it should be; `None` if it is.
pub(super) fn finding(group: &str, leader: Option<&NodeView>) -> Option<Finding> {
    let (reason, what) = match leader.map(|leader| leader.archive.as_ref()) {
        None => (UNKNOWN, "has no leader to upload its log".to_owned()),
        Some(None) => (
            STARTING,
            "has a leader that has yet to restart with spec.backup, or whose image is too old for it"
                .to_owned(),
        ),
        Some(Some(archive)) => fault(archive)?,
    };
    let message = format!("group {group} {what}");
    Some(Finding { reason, message })
}

fn fault(archive: &ArchiveView) -> Option<(&'static str, String)> {
    if !archive.problem.is_empty() {
        let why = shortened(archive.problem.clone());
        return Some((FAILING, format!("cannot use its bucket: {why}")));
    }
    if archive.is_behind {
        let seconds = LAG_MAX.as_secs();
        return Some((
            BEHIND,
            format!("is more than {seconds} s ahead of its archive"),
        ));
    }
    if archive.gaps > 0 {
        let what = "has deleted parts of its log before they were uploaded";
        return Some((GAP, format!("{what} (gaps: {})", archive.gaps)));
    }
    let is_empty = archive.window.is_none();
    is_empty.then(|| (STARTING, "has nothing to restore yet".to_owned()))
}

/// Reports the Secrets of `spec.backup` and `spec.restoreFrom` that do not exist.
pub(super) fn missing_secrets(world: &World) -> Vec<Finding> {
    let missing = world.secrets.missing_of_archive().map(|name| Finding {
        reason: "SecretMissing",
        message: format!(
            "Secret {name} of the archive does not exist, and no new pod starts without it: create it, or remove it from the specification"
        ),
    });
    missing.collect()
}

/// Whether a step may be taken: no broker is stopped whose successor could not start.
pub(super) fn allows_step(step: &Step, world: &World) -> bool {
    !matches!(step, Step::Evict { .. }) || world.secrets.missing_of_archive().next().is_none()
}

/// Returns the rank of a finding: faults first, and what is unknown last.
pub(super) fn gravity(finding: &Finding) -> usize {
    let mut reasons = FAULTS.iter().chain(&[STARTING]);
    let rank = reasons.position(|reason| *reason == finding.reason);
    rank.unwrap_or(usize::MAX)
}
