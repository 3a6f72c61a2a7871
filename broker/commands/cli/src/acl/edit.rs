//! Adds rights to a policy and removes them. An entry stands for each of its actions from each of its sources, so
//! entries are merged and split such that no other pair of action and source comes or goes.

use std::collections::BTreeSet;

use raftmq_auth::Action::{self, All, Create, Delete, Get, List, Publish, Subscribe, Update};
use raftmq_auth::{Decision, Entry, wire::EntryInfo};

/// What [`All`] stands for.
const EVERY: [Action; 7] = [Publish, Subscribe, Create, Update, Delete, Get, List];

fn actions(entry: &Entry) -> BTreeSet<Action> {
    match entry.actions.contains(&All) {
        true => EVERY.into(),
        false => entry.actions.iter().copied().collect(),
    }
}

fn with_actions(entry: &Entry, actions: BTreeSet<Action>) -> Entry {
    let actions = if actions.len() == EVERY.len() {
        vec![All]
    } else {
        actions.into_iter().collect()
    };
    Entry {
        actions,
        ..entry.clone()
    }
}

pub(super) fn same_resource(one: &Entry, two: &Entry) -> bool {
    one.policy == two.policy && one.resource == two.resource
}

fn same_kind(one: &Entry, two: &Entry) -> bool {
    same_resource(one, two) && one.decision == two.decision
}

fn share_actions(one: &Entry, two: &Entry) -> bool {
    !actions(one).is_disjoint(&actions(two))
}

/// Returns whether `wide` is for all addresses, or lists every source of `narrow`.
fn has_sources(wide: &Entry, narrow: &Entry) -> bool {
    let is_listed = narrow
        .sources
        .iter()
        .all(|source| wide.sources.contains(source));
    wide.sources.is_empty() || (is_listed && !narrow.sources.is_empty())
}

/// Returns whether two entries have an action and a resource in common.
pub(super) fn overlaps(one: &Entry, two: &Entry) -> bool {
    let (first, second) = (one.resource.to_string(), two.resource.to_string());
    let covers = |wide: &str, narrow: &str| {
        wide.strip_suffix('*')
            .is_some_and(|stem| narrow.starts_with(stem))
    };
    share_actions(one, two)
        && (first == second || covers(&first, &second) || covers(&second, &first))
}

/// Returns text such as `Allow Pub on Topic:orders from any address`.
pub(super) fn describe(entry: &Entry) -> String {
    let info = EntryInfo::of(entry);
    let sources = if info.source_ips.is_empty() {
        "any address".to_owned()
    } else {
        info.source_ips.join(",")
    };
    format!(
        "{} {} on {} from {sources}",
        info.decision,
        info.actions.join(","),
        info.resource
    )
}

/// Adds what `new` allows or denies.
///
/// # Errors
/// When a grant would have no effect, or would lift a limit on addresses.
pub(super) fn add(entries: &mut Vec<Entry>, new: &Entry) -> Result<(), String> {
    if new.decision == Decision::Allow {
        check_grant(entries, new)?;
    }
    let mut missing = actions(new);
    for entry in entries
        .iter()
        .filter(|entry| same_kind(entry, new) && has_sources(entry, new))
    {
        missing = &missing - &actions(entry);
    }
    if missing.is_empty() {
        return Ok(());
    }
    for entry in entries.iter_mut().filter(|entry| same_kind(entry, new)) {
        if has_sources(entry, new) && has_sources(new, entry) {
            *entry = with_actions(entry, &actions(entry) | &missing);
            return Ok(());
        }
        if actions(entry) == missing && !entry.sources.is_empty() && !new.sources.is_empty() {
            entry.sources.retain(|source| !new.sources.contains(source));
            entry.sources.extend(&new.sources);
            return Ok(());
        }
    }
    entries.push(with_actions(new, missing));
    Ok(())
}

fn check_grant(entries: &[Entry], new: &Entry) -> Result<(), String> {
    for entry in entries
        .iter()
        .filter(|entry| same_resource(entry, new) && share_actions(entry, new))
    {
        let advice = match entry.decision {
            Decision::Deny if has_sources(entry, new) => {
                "it wins until `raftmq acl revoke --denial` removes it"
            }
            Decision::Allow if entry.sources.is_empty() != new.sources.is_empty() => {
                "--replace-sources changes its addresses"
            }
            _ => continue,
        };
        return Err(format!("there is the rule '{}'; {advice}", describe(entry)));
    }
    Ok(())
}

/// Removes the actions of `gone` for its sources; for all sources if it has none.
pub(super) fn remove(entries: &mut Vec<Entry>, gone: &Entry) {
    for entry in std::mem::take(entries) {
        let is_listed = gone
            .sources
            .iter()
            .any(|source| entry.sources.contains(source));
        if !(same_kind(&entry, gone)
            && share_actions(&entry, gone)
            && (gone.sources.is_empty() || is_listed))
        {
            entries.push(entry);
            continue;
        }
        let other_actions = with_actions(&entry, &actions(&entry) - &actions(gone));
        if !other_actions.actions.is_empty() {
            entries.push(other_actions);
        }
        let mut other_sources = with_actions(&entry, &actions(&entry) & &actions(gone));
        other_sources
            .sources
            .retain(|source| is_listed && !gone.sources.contains(source));
        // Without sources it would be for all addresses.
        if !other_sources.sources.is_empty() {
            entries.push(other_sources);
        }
    }
}

#[cfg(test)]
mod tests {
    use raftmq_auth::{Permission, PolicyType, User};

    use super::*;

    const ADDRESSES: [&str; 3] = ["10.0.0.1", "10.0.0.2", "10.0.0.3"];

    fn grants() -> Vec<Entry> {
        let mut all = Vec::new();
        for actions in [&[Publish][..], &[Subscribe], &[Publish, Subscribe], &[All]] {
            all.extend([0..0, 0..1, 1..2, 0..2].map(|range| {
                Entry {
                    policy: PolicyType::Custom,
                    resource: "Topic:T".parse().unwrap(),
                    actions: actions.to_vec(),
                    sources: ADDRESSES[range]
                        .iter()
                        .map(|text| text.parse().unwrap())
                        .collect(),
                    decision: Decision::Allow,
                }
            }));
        }
        all
    }

    /// What a broker allows with these entries.
    fn rights(entries: &[Entry]) -> BTreeSet<(Action, &'static str)> {
        let user = User {
            entries: entries.to_vec(),
            ..User::default()
        };
        let pairs = EVERY
            .into_iter()
            .flat_map(|action| ADDRESSES.map(|address| (action, address)));
        pairs
            .filter(|(action, address)| {
                user.may(
                    Permission::topic(*action, "T"),
                    "C",
                    address.parse().unwrap(),
                )
            })
            .collect()
    }

    #[test]
    fn an_edit_changes_the_named_rights_and_no_others() {
        let all = grants();
        for before in all
            .iter()
            .flat_map(|one| all.iter().map(|two| vec![one.clone(), two.clone()]))
        {
            for edit in &all {
                let (had, named) = (rights(&before), rights(std::slice::from_ref(edit)));
                let mut after = before.clone();
                match add(&mut after, edit) {
                    Ok(()) => assert_eq!(rights(&after), &had | &named),
                    Err(_) => assert_eq!(after, before),
                }
                let mut after = before.clone();
                remove(&mut after, edit);
                // One address cannot be taken out of "any".
                let mut kept = before.clone();
                kept.retain(|entry| entry.sources.is_empty() && !edit.sources.is_empty());
                assert_eq!(rights(&after), &(&had - &named) | &rights(&kept));
            }
        }
    }
}
