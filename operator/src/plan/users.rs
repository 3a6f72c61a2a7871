//! Decides what a `RaftUser` means for the brokers, where it may be written, and what its status says. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt as _;

use super::conditions::{merge, readiness};
use super::declared::{self, AWAY, Found, Outcome, Problem, Standing};
use super::tenancy::USER_OWNER;
use super::user_keys::UserKeys;
use crate::brokers::users::{PolicyEntry, User};
use crate::crd::{Decision, Permission, RaftUser, RaftUserStatus, Tenant};

/// Longest pause after a problem. Shorter than for a topic, because a revocation may be waiting.
const RETRY_MAX: Duration = Duration::from_secs(10);

/// Returns the owner that brokers record. It has no uid, and a namespace only for a tenant, so that it stays true when a
/// cluster and its resources are restored from a backup.
pub(crate) fn owner(resource: &RaftUser) -> String {
    let (own, home) = (
        &resource.metadata.namespace,
        &resource.spec.cluster_ref.namespace,
    );
    match own.as_ref().filter(|_| home.is_some() && home != own) {
        Some(tenant) => format!("{USER_OWNER}{tenant}/{}", resource.name_any()),
        None => format!("{USER_OWNER}{}", resource.name_any()),
    }
}

/// Returns the rights that a tenant may not give its user.
pub(crate) fn refusal(resource: &RaftUser, tenant: &Tenant) -> Option<Problem> {
    tenant.refuse_rights(
        resource.spec.is_super,
        &policies(&resource.spec.permissions),
    )
}

/// Returns the user as brokers should have it.
pub(crate) fn wanted(resource: &RaftUser, keyring: &UserKeys) -> User {
    let (secret, old_secret) = keyring.valid();
    User {
        name: resource.username(),
        secret: secret.0.clone(),
        old_secret: old_secret.map(|key| key.0.clone()),
        super_user: resource.spec.is_super,
        disabled: resource.spec.disabled,
        owner: owner(resource),
        // A policy that brokers refuse must not keep a user from being disabled.
        policies: match resource.spec.disabled {
            true => Vec::new(),
            false => policies(&resource.spec.permissions),
        },
        has_old_secret: false,
    }
}

/// Returns what to try in turn after brokers have refused `wanted`: the user without a new key, without new permissions, and
/// without both. So a bad key does not keep a permission from being taken away, nor a bad permission a leaked key valid.
pub(crate) fn fallbacks(wanted: &User, keyring: &UserKeys, present: &User) -> Vec<User> {
    let with_own_key = |user: &User| match wanted.old_secret.as_ref() {
        Some(old) if *old == keyring.current.0 => User {
            secret: old.clone(),
            old_secret: None,
            ..user.clone()
        },
        _ => user.clone(),
    };
    let with_own_policies = User {
        policies: present.policies.clone(),
        ..wanted.clone()
    };
    let (first, last) = (with_own_key(wanted), with_own_key(&with_own_policies));
    let mut fallbacks = Vec::new();
    for user in [first, with_own_policies, last] {
        if user != *wanted && !fallbacks.contains(&user) {
            fallbacks.push(user);
        }
    }
    fallbacks
}

/// Returns one entry for each resource, decision and set of addresses.
fn policies(permissions: &[Permission]) -> Vec<PolicyEntry> {
    let mut entries: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
    for one in permissions {
        let topics = one.topics.iter().map(|name| format!("Topic:{name}"));
        let groups = one.groups.iter().map(|name| format!("Group:{name}"));
        let cluster = one.cluster.then(|| "Cluster:*".to_owned());
        let sources: BTreeSet<&String> = one.source_ips.iter().collect();
        for resource in topics.chain(groups).chain(cluster) {
            let key = (resource, one.decision == Decision::Deny, sources.clone());
            let actions = one.actions.iter().map(|action| action.name().to_owned());
            entries.entry(key).or_default().extend(actions);
        }
    }
    let entries = entries.into_iter();
    entries
        .map(|((resource, deny, sources), actions)| PolicyEntry {
            resource,
            actions: actions.into_iter().collect(),
            source_ips: sources.into_iter().cloned().collect(),
            deny,
            is_default: false,
        })
        .collect()
}

/// Returns for each broker name whether the user may be written there, given the owners that were found. Once a
/// resource has the user anywhere, nothing keeps it from changing that: it may have to take a permission away.
pub(crate) fn writable(
    resource: &RaftUser,
    standing: &Standing,
    owners: &Found<String>,
) -> BTreeMap<String, Result<(), Problem>> {
    let (name, ours) = (resource.username(), owner(resource));
    let taken = |broker_name: &str| {
        let message = format!(
            "{broker_name} has a user {name} that this resource did not create: delete that user, or \
             choose another name"
        );
        Problem::new("UserTaken", message)
    };
    let mut present = owners
        .iter()
        .filter(|(_, found)| matches!(found, Ok(Some(_))));
    let has_it = owners.values().flatten().flatten().any(|one| *one == ours);
    let creation = match (standing, present.next()) {
        _ if has_it => Ok(()),
        (Standing::Younger(other), _) => Err(Problem::conflict("RaftUser", other, &name)),
        (_, Some((broker_name, _))) => Err(taken(broker_name)),
        (_, None) => Ok(()),
    };
    let results = owners.iter().map(|(broker_name, found)| {
        let result = match found {
            Err(problem) => Err(problem.clone()),
            Ok(Some(other)) if has_it && *other != ours => Err(taken(broker_name)),
            Ok(_) => creation.clone(),
        };
        (broker_name.clone(), result)
    });
    results.collect()
}

/// What a pass has achieved.
#[derive(Debug)]
pub(crate) struct Progress {
    pub(crate) brokers: Outcome,
    /// The stored keys, if they were read.
    pub(crate) keyring: Option<UserKeys>,
    /// Whether the application's Secret is up to date; `None` if that was not tried.
    pub(crate) secret: Option<Result<(), Problem>>,
    /// Whether `keySecretName` has a key that the brokers have not been given yet.
    pub(crate) has_newer_key: bool,
    /// The rights that it has not got, because its tenant may not grant them.
    pub(crate) refusal: Option<Problem>,
}

impl Progress {
    /// Returns the result of a pass that could not begin.
    pub(crate) fn blocked(problem: Problem) -> Self {
        Self {
            brokers: Outcome::Blocked(problem),
            keyring: None,
            secret: None,
            has_newer_key: false,
            refusal: None,
        }
    }

    /// Whether all broker names and the application's Secret are up to date.
    pub(crate) fn is_applied(&self) -> bool {
        self.brokers.problems().is_empty() && self.secret == Some(Ok(()))
    }

    fn grace_end(&self, resource: &RaftUser) -> Option<Timestamp> {
        self.keyring.as_ref()?.grace_end(&resource.spec.rotation)
    }
}

/// Returns the status after a pass. `is_enforced` says whether the cluster refuses what is not allowed.
pub(crate) fn status(
    resource: &RaftUser,
    progress: &Progress,
    is_enforced: bool,
    now: Timestamp,
) -> RaftUserStatus {
    let before = resource.status.clone().unwrap_or_default();
    let generation = resource.metadata.generation.unwrap_or_default();
    let (name, brokers) = (resource.username(), &progress.brokers);
    // Unlike a topic, a user changes without a new generation, so an earlier success does not count.
    let mut known = before.declared.clone();
    if matches!(brokers, Outcome::Asked(_)) {
        known.brokers.clear();
    }
    let mut declared = declared::status(&name, generation, &known, brokers, now);
    let (is_ready, reason, message) = verdict(resource, progress, is_enforced);
    let ready = readiness(is_ready, reason, message);
    declared.conditions = merge(&known.conditions, ready, Some(generation), now);
    RaftUserStatus {
        declared,
        secret_name: match &progress.secret {
            Some(written) => written.is_ok().then(|| resource.secret_name()),
            None => before.secret_name,
        },
        rotation: match &progress.keyring {
            Some(keyring) => keyring.status(&resource.spec.rotation),
            None => before.rotation,
        },
    }
}

/// Returns truth, reason and message of condition Ready.
fn verdict(
    resource: &RaftUser,
    progress: &Progress,
    is_enforced: bool,
) -> (bool, &'static str, String) {
    let mut problems = progress.brokers.problems();
    problems.extend(progress.secret.iter().filter_map(|one| one.as_ref().err()));
    problems.extend(&progress.refusal);
    problems.dedup();
    if let Some(first) = problems.first() {
        return (false, first.reason, declared::joined(&problems));
    }
    let keyring = progress.keyring.as_ref();
    let (is_ready, reason, message) = if progress.has_newer_key
        || keyring.is_some_and(|keys| keys.is_outdated(&resource.spec.rotation))
    {
        let message = "the grace period of the last rotation is not over: wait, or lower rotation.graceSeconds";
        (false, "RotationPending", message)
    } else if !is_enforced {
        let message = "every broker name has it, but refuses nobody until spec.auth of the RaftCluster is enforced";
        (true, "NotEnforced", message)
    } else if resource.spec.disabled {
        (true, "Disabled", "every broker name refuses it")
    } else {
        (true, "Applied", "every broker name has it as specified")
    };
    (is_ready, reason, message.to_owned())
}

/// Returns the time until the next pass: at most `resync`, and less after a problem or for the end of a grace period.
pub(crate) fn again(
    resource: &RaftUser,
    progress: &Progress,
    status: &RaftUserStatus,
    resync: Duration,
    now: Timestamp,
) -> Duration {
    let pause = declared::back_off(&status.declared, now).min(RETRY_MAX);
    let retry = (!progress.is_applied()).then_some(pause);
    let grace = progress.grace_end(resource);
    let grace = grace.map(|end| declared::elapsed(now, end));
    retry.into_iter().chain(grace).fold(resync, Duration::min)
}

/// Whether a user may be in use, and is about to reach a broker name that does not have it yet.
pub(crate) fn is_expected_at(resource: &RaftUser, broker_name: &str) -> bool {
    let Some(status) = &resource.status else {
        return false;
    };
    let declared = &status.declared;
    let is_away = declared.ready().is_some_and(|ready| ready.reason == AWAY);
    resource.metadata.deletion_timestamp.is_none()
        && status.secret_name.is_some()
        && (declared.is_ready() || is_away)
        && declared.brokers.iter().all(|one| one.name != broker_name)
}

#[cfg(test)]
#[path = "users_tests.rs"]
mod tests;
