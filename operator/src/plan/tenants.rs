//! What the status of a cluster says about its tenants, and the limits that their shares give topics. Pure.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::json;

use crate::build::hash_of;
use crate::crd::{AuthMode, RaftClusterStatus, StoppedGroup, Tenant, TenantStatus};
use crate::observe::World;
use crate::validate::ValidCluster;

use super::group::Finding;

/// The feature level from which brokers can limit a tenant's backlog, and cannot go back to a release without tenants.
const LEVEL: u8 = 24;

/// The beginning of the attributes that limit what the groups with a prefix keep unread of a topic.
const UNREAD_OF: &str = "retention.unread.";

/// Largest number of stopped groups that the status names for a tenant.
const STOPPED_MAX: usize = 20;

/// What is known about the tenants of a cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Survey {
    /// Those whose namespaces the operator does not watch.
    pub(crate) unwatched: Vec<String>,
    /// The stopped groups of the shared topics, once all brokers follow the present list; or why they may not.
    pub(crate) outcome: Option<Result<BTreeSet<StoppedGroup>, String>>,
}

/// Whether a cluster can have tenants.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Fitness {
    #[default]
    Unknown,
    Unenforced,
    TooOld,
    Fit,
}

impl Fitness {
    /// Judges by the first group, since one that is added has no feature level for a moment.
    pub(crate) fn of(status: &RaftClusterStatus) -> Self {
        let auth = status.security.as_ref().map(|security| security.auth);
        match status.groups.first().and_then(|group| group.feature_level) {
            None => Self::Unknown,
            Some(_) if auth != Some(AuthMode::Enforcing) => Self::Unenforced,
            Some(level) if level < LEVEL => Self::TooOld,
            Some(_) => Self::Fit,
        }
    }

    pub(crate) fn obstacle(self) -> Option<String> {
        match self {
            Self::Unknown => Some("the brokers have not answered yet".to_owned()),
            Self::Unenforced => {
                Some("tenants need a RaftCluster whose spec.auth.mode is Enforcing".to_owned())
            }
            Self::TooOld => Some(format!(
                "tenants need feature level {LEVEL}: the RaftCluster needs a newer image, and no lower raftFeatureLevelMax"
            )),
            Self::Fit => None,
        }
    }
}

/// Returns the topics that are shared, and those that were.
pub(crate) fn topics(tenants: &[Tenant], before: &RaftClusterStatus) -> BTreeSet<String> {
    let shared = tenants
        .iter()
        .flat_map(|tenant| &tenant.shares)
        .map(|share| &share.topic);
    let former = before.tenants.iter().flat_map(|tenant| &tenant.topics);
    shared.chain(former).cloned().collect()
}

/// Returns the changes that give a topic with these attributes the limits of its shares, and no others.
pub(crate) fn limits(
    tenants: &[Tenant],
    topic: &str,
    present: &BTreeMap<String, String>,
) -> BTreeMap<String, String> {
    let mut changes = BTreeMap::from_iter(tenants.iter().filter_map(|tenant| {
        let share = tenant.shares.iter().find(|share| share.topic == topic)?;
        Some((
            format!("{UNREAD_OF}{}", tenant.prefix),
            share.unread_retention.clone()?,
        ))
    }));
    for (key, value) in present.iter().filter(|(key, _)| key.starts_with(UNREAD_OF)) {
        match changes.get(key) {
            None => drop(changes.insert(format!("-{key}"), String::new())),
            Some(wanted) if wanted == value => drop(changes.remove(key)),
            Some(_) => {}
        }
    }
    changes
}

fn hash(tenant: &Tenant) -> String {
    hash_of(&json!(tenant))
}

pub(super) fn statuses(
    cluster: &ValidCluster,
    before: &RaftClusterStatus,
    world: &World,
) -> Vec<TenantStatus> {
    let tenants = &cluster.spec.tenants;
    let stopped = world
        .tenants
        .outcome
        .as_ref()
        .and_then(|outcome| outcome.as_ref().ok());
    let listed = tenants.iter().map(|tenant| {
        let old = before
            .tenants
            .iter()
            .find(|one| one.namespace == tenant.namespace);
        let mut status = old.cloned().unwrap_or_default();
        status.namespace.clone_from(&tenant.namespace);
        status
            .topics
            .extend(tenant.shares.iter().map(|share| share.topic.clone()));
        status.topics.sort();
        status.topics.dedup();
        if let Some(stopped) = stopped {
            let own = stopped.iter().filter(|one| tenant.owns(&one.group));
            status.stopped_groups = own.take(STOPPED_MAX).cloned().collect();
            status.applied = Some(hash(tenant));
        }
        status
    });
    let is_removed = |one: &&TenantStatus| {
        tenants
            .iter()
            .all(|tenant| tenant.namespace != one.namespace)
    };
    let removed = before
        .tenants
        .iter()
        .filter(is_removed)
        .filter(|_| stopped.is_none());
    listed.chain(removed.cloned()).collect()
}

/// Returns what keeps the list of tenants from being in force.
pub(super) fn pending(
    cluster: &ValidCluster,
    before: &RaftClusterStatus,
    world: &World,
) -> Option<Finding> {
    let (tenants, survey) = (&cluster.spec.tenants, &world.tenants);
    let mut behind = statuses(cluster, before, world);
    behind.retain(|one| {
        tenants
            .iter()
            .all(|tenant| one.applied != Some(hash(tenant)))
    });
    let message = if let Some(obstacle) = Fitness::of(before)
        .obstacle()
        .filter(|_| !tenants.is_empty())
    {
        obstacle
    } else if !survey.unwatched.is_empty() {
        format!(
            "the operator does not watch the tenant {}: add it to watchNamespaces of the operator's chart",
            survey.unwatched.join(", ")
        )
    } else if behind.is_empty() {
        return None;
    } else {
        let names = Vec::from_iter(behind.iter().map(|one| one.namespace.as_str())).join(", ");
        let failure = survey
            .outcome
            .iter()
            .filter_map(|outcome| outcome.as_ref().err());
        let why = String::from_iter(failure.map(|why| format!(": {why}")));
        format!("the users and shares of {names} may not follow spec.tenants yet{why}")
    };
    Some(Finding {
        reason: "TenantsPending",
        message,
    })
}
