//! Users in the admin service: converts between protobuf and the broker's types.

use raftmq_api::admin;
use raftmq_auth::{Decision, Entry, Invalid, PolicyType, Secret, User, wire::EntryInfo};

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
