//! Events to publish, derived from the difference between two statuses. Pure.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;

use crate::crd::{GroupStatus, RaftClusterStatus, RestorePhase};

use super::catalog::OVERRIDDEN;
use super::conditions::{ARCHIVING, INVALID, SECURITY_APPLIED};
use super::deleted_claims::CLAIM_DELETED;
use super::findings::NOT_READY;
use super::hibernation::{HIBERNATED, HIBERNATING};
use super::live::REFUSED;
use super::moving::{MOVING, TOO_SMALL};
use super::recovery::{NOT_ACCEPTED, QUORUM_LOST, RECOVERING, VOLUMES_COPIED};
use super::removal::REMOVING;
use super::roll::{RESIZING, ROLLING, STOPPED};
use super::security::{CHANGING, OPEN, ROTATING};
use super::slaves::{MASTER_DOWN, PROMOTING};
use super::spread::SPREAD;
use super::terms::LATER_LEADER_AWAY;
use super::{archive, drain, releases, restore};

/// Reasons of condition Progressing that follow from a user's request.
const LIFECYCLE: [&str; 12] = [
    MOVING,
    "ScalingIn",
    "Joining",
    "Replacing",
    "GrowingVolumes",
    HIBERNATING,
    PROMOTING,
    RECOVERING,
    REMOVING,
    RESIZING,
    restore::AWAITING_IMPORT,
    restore::RESTORING,
];

/// Reasons of condition Progressing with which nothing happens until a person acts.
const OBSTACLES: [&str; 5] = [
    NOT_ACCEPTED,
    TOO_SMALL,
    restore::NOTHING,
    restore::REFUSED,
    restore::UNREACHABLE,
];

/// The same for condition ConfigApplied.
const UNAPPLIED: [&str; 4] = [STOPPED, REFUSED, OVERRIDDEN, releases::TOO_OLD];

/// Reasons of condition Available that need a decision.
const DECISIONS: [&str; 4] = [LATER_LEADER_AWAY, MASTER_DOWN, QUORUM_LOST, VOLUMES_COPIED];

/// An Event to publish.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Notice {
    /// Whether it is a warning.
    pub(crate) warning: bool,
    /// One word.
    pub(crate) reason: String,
    pub(crate) note: String,
}

pub(super) fn normal(reason: &str, note: String) -> Notice {
    Notice {
        warning: false,
        reason: reason.to_owned(),
        note,
    }
}

pub(super) fn warning(reason: &str, note: String) -> Notice {
    Notice {
        warning: true,
        reason: reason.to_owned(),
        note,
    }
}

/// Returns the Events for the changes between two statuses.
pub(super) fn between(before: &RaftClusterStatus, after: &RaftClusterStatus) -> Vec<Notice> {
    let mut notices = Vec::new();
    let blank = GroupStatus::default();
    for group in &after.groups {
        let old = before.group(&group.name).unwrap_or(&blank);
        of_group(old, group, &mut notices);
    }
    notices.extend(drain::notices(before, after));
    let became = |kind: &str, status: &str| -> Option<&Condition> {
        let new = find(&after.conditions, kind).filter(|condition| condition.status == status)?;
        let old = find(&before.conditions, kind);
        let is_new = old.is_none_or(|old| old.status != status || old.reason != new.reason);
        is_new.then_some(new)
    };
    if let Some(condition) = became("Ready", "True") {
        notices.push(normal("Ready", condition.message.clone()));
    }
    match became("Available", "False") {
        Some(condition) if condition.reason == HIBERNATED => {
            notices.push(normal(HIBERNATED, condition.message.clone()));
        }
        // This does not end without a person.
        Some(condition) if DECISIONS.contains(&condition.reason.as_str()) => {
            notices.push(warning(&condition.reason, condition.message.clone()));
        }
        _ => {}
    }
    // A follower that is catching up is part of every normal start, and so are brokers that wake from hibernation.
    let wakes = find(&before.conditions, "Degraded").is_some_and(|old| old.reason == HIBERNATED);
    let is_usual = |reason: &str| wakes || ["MemberBehind", NOT_READY].contains(&reason);
    let degraded = became("Degraded", "True")
        .filter(|condition| !is_usual(&condition.reason) && condition.reason != CLAIM_DELETED);
    if let Some(condition) = degraded {
        notices.push(warning(&condition.reason, condition.message.clone()));
    }
    if let Some(condition) = became("Progressing", "False").filter(|one| one.reason == INVALID) {
        notices.push(warning(INVALID, condition.message.clone()));
    }
    match became("ConfigApplied", "False") {
        Some(condition) if condition.reason == ROLLING => {
            notices.push(normal(ROLLING, condition.message.clone()));
        }
        Some(condition) if UNAPPLIED.contains(&condition.reason.as_str()) => {
            notices.push(warning(&condition.reason, condition.message.clone()));
        }
        _ => {}
    }
    let is_work = |one: &&Condition| [CHANGING, ROTATING].contains(&one.reason.as_str());
    if let Some(condition) = became(SECURITY_APPLIED, "False").filter(is_work) {
        notices.push(normal(&condition.reason, condition.message.clone()));
    }
    let open = became(SECURITY_APPLIED, "False").filter(|one| one.reason == OPEN);
    notices.extend(open.map(|one| warning(OPEN, one.message.clone())));
    let shared = became(SPREAD, "False");
    notices.extend(shared.map(|one| warning(&one.reason, one.message.clone())));
    let is_fault = |one: &&Condition| archive::FAULTS.contains(&one.reason.as_str());
    if let Some(condition) = became(ARCHIVING, "False").filter(is_fault) {
        notices.push(warning(&condition.reason, condition.message.clone()));
    }
    match became("Progressing", "True") {
        Some(condition) if LIFECYCLE.contains(&condition.reason.as_str()) => {
            notices.push(normal(&condition.reason, condition.message.clone()));
        }
        Some(condition) if OBSTACLES.contains(&condition.reason.as_str()) => {
            notices.push(warning(&condition.reason, condition.message.clone()));
        }
        _ => {}
    }
    notices
}

fn find<'a>(conditions: &'a [Condition], kind: &str) -> Option<&'a Condition> {
    conditions.iter().find(|condition| condition.type_ == kind)
}

fn of_group(before: &GroupStatus, after: &GroupStatus, notices: &mut Vec<Notice>) {
    let name = &after.name;
    let deleted = after.deleted_claims.iter();
    for claim in deleted.filter(|claim| !before.deleted_claims.contains(claim)) {
        let note = format!(
            "somebody has deleted {claim}, and its volume is lost when its pod ends; condition Degraded says how to save the data"
        );
        notices.push(warning(CLAIM_DELETED, note));
    }
    let phase = |group: &GroupStatus| group.restore.as_ref().map(|restore| restore.phase);
    if (phase(before), phase(after)) == (Some(RestorePhase::Pending), Some(RestorePhase::Skipped)) {
        let note = format!("the archive has nothing of group {name}, which starts empty");
        notices.push(normal("RestoreSkipped", note));
    }
    match (&before.bootstrap, &after.bootstrap) {
        (None, Some(_)) if phase(after) == Some(RestorePhase::Restored) => {
            let note = format!("group {name} is restored as spec.restoreFrom says");
            notices.push(normal("GroupRestored", note));
        }
        (None, Some(new)) if new.formed => {
            let note = format!("group {name} existed before this resource and is taken over");
            notices.push(normal("GroupAdopted", note));
        }
        // The group has lost everything and is formed again.
        (old, Some(new)) if !new.formed && old.as_ref().is_none_or(|old| old.formed) => {
            let note = format!(
                "group {name} is going to be formed from {} brokers",
                after.members.len()
            );
            notices.push(normal("FormingGroup", note));
        }
        (Some(old), Some(new)) if !old.formed && new.formed => {
            notices.push(normal("GroupFormed", format!("group {name} is formed")));
        }
        _ => {}
    }
    if let (Some(leader), Some(term)) = (&after.leader, after.term)
        && before.term != Some(term)
    {
        let note = format!("group {name}: {leader} leads in term {term}");
        notices.push(normal("LeaderElected", note));
    }
}
