//! What is left to do of a specification whose objects are written and whose pods are up to date. Pure.

use crate::crd::{GroupStatus, Mode};

use super::lifecycle::Formed;
use super::seats::{Seat, membership};
use super::{Step, volumes};

/// Reason of condition ConfigApplied while something is left.
pub(super) const PENDING: &str = "Pending";

/// Returns what a group lacks: its number of members, and its volumes.
pub(super) fn of_group(formed: Formed<'_>, status: &GroupStatus) -> Vec<String> {
    let (name, spec) = (&formed.group.group, &formed.cluster.spec);
    let needs_vote = |seat: &Seat| spec.mode == Mode::Raft && formed.may_vote(seat);
    let has_joined = |seat: &Seat| match membership(formed.seats) {
        Some(members) => members
            .iter()
            .any(|member| member.id == seat.node_id && (member.votes || !needs_vote(seat))),
        None => {
            seat.incarnation.is_some() || status.bootstrap.as_ref().is_none_or(|one| !one.formed)
        }
    };
    let is_scaled = formed
        .seats
        .iter()
        .all(|seat| seat.is_wanted && has_joined(seat));
    let scaling =
        (!is_scaled).then(|| format!("group {name} has yet to get {} members", spec.replicas));
    let volumes = match status.volume_move {
        Some(_) => Some(format!("group {name} has yet to move to new volumes")),
        None => volumes::grow(formed)
            .or_else(|| volumes::annotate(formed))
            .and_then(|next| Some(next.progress?.message)),
    };
    scaling.into_iter().chain(volumes).collect()
}

/// Describes a step that a change of the specification has made due.
pub(super) fn of_step(step: &Step) -> String {
    let group = &step.group().group;
    match step {
        Step::OwnClaim { .. } => {
            format!("the claims of group {group} do not follow storage.whenDeleted yet")
        }
        _ => format!("the step {} is due in group {group}", step.name()),
    }
}
