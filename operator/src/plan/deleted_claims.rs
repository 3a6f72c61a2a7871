//! Claims that somebody has deleted while their brokers need them. Kubernetes keeps such a claim until its pod ends, and the
//! deletion cannot be taken back. Pure.
//!
//! Invariants, whatever the observed state:
//! - D1: no member is stopped whose volume would go with it.
//! - D2: while a member that stays has such a claim, no healthy member with a lasting volume is given up.

use crate::crd::RaftClusterStatus;
use crate::names::{ANNOTATION_REPLACE, GroupId};
use crate::observe::{GroupWorld, World};

use super::Step;
use super::group::Finding;
use super::lifecycle::{Formed, Next};

/// Reason while a member runs on such a claim.
pub(super) const CLAIM_DELETED: &str = "ClaimDeleted";

/// `given_up` is the claim of a former member, which the operator deletes itself.
fn is_deleted(world: &GroupWorld, pod: &str, given_up: Option<&String>) -> bool {
    let claim = world.claims.get(pod);
    claim.is_some_and(|claim| {
        claim.terminating && claim.capacity.is_some() && Some(&claim.uid) != given_up
    })
}

impl Formed<'_> {
    /// Whether the volume of a member would be deleted if its pod ended.
    pub(super) fn loses_volume(&self, pod: &str) -> bool {
        let seat = self.seats.iter().find(|seat| seat.pod == pod);
        seat.is_some_and(|seat| is_deleted(self.world, pod, seat.given_up.as_ref()))
    }

    fn pods_at_risk(&self) -> impl Iterator<Item = &str> {
        let wanted = self.seats.iter().filter(|seat| seat.is_wanted);
        let pods = wanted.map(|seat| seat.pod.as_str());
        pods.filter(|pod| self.loses_volume(pod))
    }

    /// Whether a member that is to stay has lost its claim, so that every other copy counts.
    pub(super) fn is_at_risk(&self) -> bool {
        self.pods_at_risk().next().is_some()
    }
}

/// Returns the names of such claims.
pub(super) fn names(formed: Formed<'_>) -> Vec<String> {
    let pods = formed.pods_at_risk();
    pods.map(|pod| formed.group.claim(pod)).collect()
}

/// Says which claims they are, and how to save their data.
pub(super) fn finding(formed: Formed<'_>) -> Option<Finding> {
    let pods = Vec::from_iter(formed.pods_at_risk()).join(" ");
    let GroupId {
        namespace, cluster, ..
    } = formed.group;
    let first = match formed.cluster.spec.replicas {
        1 => format!("`kubectl scale raft {cluster} --replicas=3 -n {namespace}`, and then "),
        _ => String::new(),
    };
    let message = format!(
        "somebody has deleted {}, and each volume is lost when its pod ends, so the operator neither \
         restarts these brokers nor hibernates. To copy the data to new volumes: {first}`kubectl \
         annotate pod {pods} {ANNOTATION_REPLACE}=true -n {namespace}`",
        names(formed).join(", ")
    );
    (!pods.is_empty()).then_some(Finding {
        reason: CLAIM_DELETED,
        message,
    })
}

/// D1: replaces a step that would cost a volume by the reason against it.
pub(super) fn guard(formed: Formed<'_>, next: Next) -> Next {
    let stopped = next.step.as_ref().and_then(Step::stopped_pod);
    let Some(pod) = stopped.filter(|pod| formed.loses_volume(pod)) else {
        return next;
    };
    let message = format!("{pod} is not restarted, because its volume would be lost");
    Next {
        held_back: next.held_back,
        ..Next::new(None, CLAIM_DELETED, message)
    }
}

/// D1: whether a hibernation would cost a volume. The whole cluster waits then, since one group has the name servers of all.
pub(super) fn hold_hibernation(status: &RaftClusterStatus, world: &World) -> bool {
    world.groups.iter().any(|(name, world)| {
        let mut running = world.pods.values().filter(|pod| !pod.terminating);
        running.any(|pod| {
            let member = status.group(name).and_then(|group| group.member(&pod.name));
            let given_up = member.and_then(|member| member.given_up_claim.as_ref());
            is_deleted(world, &pod.name, given_up)
        })
    })
}
