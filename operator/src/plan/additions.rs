//! Groups that are added to a running cluster. No client depends on one until it has served, so the cluster stays
//! Available without it. Pure.
//!
//! Nothing else tells such a group from one that is down, so the message of condition Available is its record.

use crate::crd::RaftClusterStatus;
use crate::observe::World;

use super::group::Assessment;

/// Returns the words with which condition Available names such a group.
pub(super) fn note(group: &str) -> String {
    format!("group {group} is being added")
}

/// Returns the names of these groups.
pub(super) fn look<'a>(
    before: &RaftClusterStatus,
    world: &World,
    groups: &'a [Assessment],
) -> Vec<&'a str> {
    let mut records = before
        .groups
        .iter()
        .filter_map(|group| group.bootstrap.as_ref());
    let was_running = records.any(|bootstrap| bootstrap.formed);
    let available = before
        .conditions
        .iter()
        .find(|one| one.type_ == "Available");
    let is_added = |name: &&str| match before.group(name) {
        None => was_running,
        Some(_) => available.is_some_and(|one| one.message.contains(&note(name))),
    };
    // Clients are routed to a leader even if it cannot be published.
    let is_refused = |name: &&str| {
        let group = world.groups.get(*name);
        group.is_some_and(|group| group.view.refusal.is_some())
    };
    let idle = groups
        .iter()
        .filter(|group| group.unavailable.is_some() && !group.is_hibernating);
    let names = idle.map(|group| group.status.name.as_str());
    names
        .filter(|name| is_added(name) && !is_refused(name))
        .collect()
}
