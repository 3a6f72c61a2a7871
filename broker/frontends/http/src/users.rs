//! Users in the admin service: converts between protobuf and the broker's types.

use raftmq_api::admin;
use raftmq_auth::{Decision, Entry, Invalid, PolicyType, Secret, User, wire::EntryInfo};

/// A page ends once it has this many users and policy entries. An entry takes at most about 2 KiB.
const PAGE_ITEMS: usize = 512;

/// Returns the first users whose names sort after `after`.
pub(super) fn page(mut users: Vec<admin::User>, after: &str) -> Vec<admin::User> {
    users.retain(|user| user.name.as_str() > after);
    users.sort_by(|one, other| one.name.cmp(&other.name));
    let mut items = 0;
    let fits = |user: &admin::User| {
        let before = items;
        items += 1 + user.policies.len();
        before < PAGE_ITEMS
    };
    users.into_iter().take_while(fits).collect()
}

pub(super) fn from_message(user: admin::User) -> Result<User, Invalid> {
    Ok(User {
        name: user.name,
        secret: Secret::new(&user.secret),
        old_secret: user.old_secret.as_deref().map(Secret::new),
        is_super: user.super_user,
        is_disabled: user.disabled,
        owner: user.owner,
        entries: user
            .policies
            .into_iter()
            .map(from_entry_message)
            .collect::<Result<_, _>>()?,
    })
}

fn from_entry_message(entry: admin::PolicyEntry) -> Result<Entry, Invalid> {
    let decision = if entry.deny {
        Decision::Deny
    } else {
        Decision::Allow
    };
    let policy = if entry.is_default {
        PolicyType::Default
    } else {
        PolicyType::Custom
    };
    let words = EntryInfo {
        resource: entry.resource,
        actions: entry.actions,
        source_ips: entry.source_ips,
        decision: decision.name().to_owned(),
    };
    words.parse(policy)
}

/// Leaves out the secrets.
pub(super) fn to_message(user: User) -> admin::User {
    admin::User {
        name: user.name,
        secret: String::new(),
        old_secret: None,
        has_old_secret: user.old_secret.is_some(),
        super_user: user.is_super,
        disabled: user.is_disabled,
        owner: user.owner,
        policies: user.entries.iter().map(to_entry_message).collect(),
    }
}

fn to_entry_message(entry: &Entry) -> admin::PolicyEntry {
    let words = EntryInfo::of(entry);
    admin::PolicyEntry {
        resource: words.resource,
        actions: words.actions,
        source_ips: words.source_ips,
        deny: entry.decision == Decision::Deny,
        is_default: entry.policy == PolicyType::Default,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_have_every_user_once_however_many_rules_it_has() {
        let users = [("c", 0), ("a", 1), ("b", PAGE_ITEMS)].map(|(name, rules)| admin::User {
            name: name.to_owned(),
            policies: vec![admin::PolicyEntry::default(); rules],
            ..admin::User::default()
        });
        let names = |after| {
            String::from_iter(
                page(users.to_vec(), after)
                    .into_iter()
                    .map(|user| user.name),
            )
        };
        assert_eq!(["", "b", "c"].map(names), ["ab", "c", ""]);
    }
}
