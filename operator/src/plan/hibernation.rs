//! Hibernation: a group without pods, whose volumes are kept until it wakes. Pure.
//!
//! The StatefulSet stops all pods at the same time. So a quorum is still up while each broker hands over and commits
//! its pending requests. If the pods stopped one after the other, the last ones would accept requests that can no
//! longer be committed. Everything that was acknowledged is then on the disks of a quorum. Unfinished work, such as a
//! membership change, continues after the group wakes.

use crate::crd::GroupStatus;
use crate::observe::GroupWorld;
use crate::validate::ValidCluster;

use super::group::{Assessment, Finding};
use super::lifecycle::{self, Formed};
use super::{Step, archive, findings, unapplied};

/// Reason when the brokers are stopped because of hibernation.
pub(super) const HIBERNATED: &str = "Hibernated";
/// Reason while the pods are being stopped.
pub(super) const HIBERNATING: &str = "Hibernating";

/// Whether a group hibernates or is about to. A paused group with running pods stays as it is.
pub(super) fn is_asked(cluster: &ValidCluster, world: &GroupWorld) -> bool {
    cluster.spec.hibernate && (!cluster.spec.paused || world.pods.is_empty())
}

/// Assesses such a group. Its brokers are not judged: they are silent on purpose.
pub(super) fn assess(formed: Formed<'_>, status: &GroupStatus) -> Assessment {
    let Formed { group, world, .. } = formed;
    // The StatefulSet, once all pods have ended and no new ones are created.
    let set = world.set.as_ref();
    let set = set.filter(|set| set.replicas == 0 && world.pods.is_empty());
    let (unavailable, progress) = match set {
        Some(_) => (Some(hibernated(&group.group)), None),
        None => (
            findings::unavailable(formed, status),
            Some(hibernating(&group.group, world)),
        ),
    };
    // Clients would be sent to whichever pod gets the address next.
    let is_led = set.is_some() && !world.slices.is_empty();
    let step = is_led.then(|| Step::Withdraw {
        group: group.clone(),
        slices: world.slices.clone(),
    });
    let newest = set.and_then(|set| set.revision.as_ref());
    let mut unapplied = unapplied::of_group(formed, status);
    unapplied.extend(progress.as_ref().map(|progress| progress.message.clone()));
    Assessment {
        status: status.clone(),
        growth: None,
        unapplied,
        unavailable,
        progress,
        trouble: Vec::new(),
        archive: archive::finding(&group.group, None),
        // New pods are created from the newest template.
        outdated: newest.map(|_| Vec::new()),
        stopped: None,
        pods: lifecycle::pods(formed),
        is_whole: true,
        is_rolling: false,
        is_hibernating: true,
        step,
        held_back: None,
    }
}

fn hibernated(group: &str) -> Finding {
    Finding {
        reason: HIBERNATED,
        message: format!("group {group} hibernates: no broker runs, and its volumes are kept"),
    }
}

fn hibernating(group: &str, world: &GroupWorld) -> Finding {
    let pods: Vec<&str> = world.pods.keys().map(String::as_str).collect();
    let what = if pods.is_empty() {
        "its StatefulSet to have 0 replicas".to_owned()
    } else {
        format!("{} to stop", pods.join(", "))
    };
    Finding {
        reason: HIBERNATING,
        message: format!("group {group} is going to hibernate; waiting for {what}"),
    }
}
