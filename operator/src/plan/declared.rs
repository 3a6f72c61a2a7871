//! Decides what to do for a topic or consumer group declared by a resource: whether its cluster allows changes, which
//! broker names need a change and why, what the status says, and how a deletion proceeds. Pure.

use std::collections::BTreeMap;
use std::time::Duration;

use k8s_openapi::jiff::Timestamp;

use crate::crd::{AppliedTo, AuthMode, DeclaredStatus, DeletionPolicy, RaftCluster, Tenant};

use super::conditions::{merge, readiness};
use super::lanes;
use super::notices::{Notice, normal, warning};
use super::settings::Settings;
use super::tenants::Fitness;

/// How long a resource that is being deleted waits for unreachable brokers. The deletion of a namespace waits for all
/// of its resources. That of a tenant has no limit, because its cluster outlasts the namespace.
pub(crate) const DELETION_PATIENCE: Duration = Duration::from_mins(2);

/// Bounds of the back-off before unreachable brokers are asked again.
const AWAY_AGAIN_MIN: Duration = Duration::from_secs(2);
const AWAY_AGAIN_MAX: Duration = Duration::from_mins(1);

/// Longest time until a resize, or a lane that is not open yet, is looked at again.
const RESIZING_AGAIN_MAX: Duration = Duration::from_secs(5);

/// Reason of a problem that may disappear by itself.
pub(super) const AWAY: &str = "BrokersUnreachable";
/// Reason while the keys of an ordered topic move.
const RESIZING: &str = "Resizing";
/// Reason while surplus queues of a topic stay readable.
const QUEUES_IN_USE: &str = "QueuesInUse";
/// Reason while a broker name has not followed the catalog.
const PENDING: &str = "Pending";
/// Reason when a broker rejects the configuration.
const REFUSED: &str = "Refused";
/// Reason when the brokers lack the release or the feature level.
pub(super) const TOO_OLD: &str = "BrokersTooOld";
/// Reason when the cluster is paused.
const PAUSED: &str = "ClusterPaused";
/// Reason when the cluster hibernates.
const HIBERNATES: &str = "ClusterHibernates";
/// Reasons when the cluster does not exist, or is being deleted.
const NOT_FOUND: &str = "ClusterNotFound";
const DELETED: &str = "ClusterDeleted";

/// Reasons that may go away without a change of the resource or its cluster.
const PASSING: [&str; 8] = [
    AWAY,
    PENDING,
    RESIZING,
    QUEUES_IN_USE,
    lanes::OPENING,
    lanes::REOPENING,
    lanes::REFUSED,
    lanes::NOT_ENDED,
];

/// Why something is not as specified: reason and message of condition Ready.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Problem {
    /// One word.
    pub(crate) reason: &'static str,
    /// A sentence that does not change as long as the cause is the same.
    pub(crate) message: String,
}

impl Problem {
    pub(crate) fn new(reason: &'static str, message: impl Into<String>) -> Self {
        Self {
            reason,
            message: message.into(),
        }
    }

    /// Brokers could not be reached.
    #[must_use]
    pub(crate) fn away(message: impl Into<String>) -> Self {
        Self::new(AWAY, message)
    }

    pub(crate) fn resizing(waits: &str) -> Self {
        Self::new(
            RESIZING,
            format!("its keys move in order; waiting for {waits}"),
        )
    }

    pub(crate) fn queues_in_use(specified: u32, waits: &str) -> Self {
        Self::new(
            QUEUES_IN_USE,
            format!("the queues beyond the first {specified} stay readable until {waits}"),
        )
    }

    /// The brokers have accepted what is specified, and one of them `lacks` it all the same.
    pub(crate) fn pending(lacks: String) -> Self {
        let advice = " yet; if that lasts, `raftmq cluster catalog` says why";
        Self::new(PENDING, lacks + advice)
    }

    /// The brokers' release does not support the call.
    #[must_use]
    pub(crate) fn too_old(broker_name: &str) -> Self {
        let message = format!(
            "the brokers of {broker_name} run a release that does not support this kind of \
             resource: choose a newer image in the RaftCluster"
        );
        Self::new(TOO_OLD, message)
    }

    /// A broker rejects the configuration, with its reason.
    #[must_use]
    pub(crate) fn refused(broker_name: &str, words: &str) -> Self {
        Self::new(REFUSED, format!("{broker_name} refuses it: {words}"))
    }

    /// An older resource declares the same name.
    #[must_use]
    pub(crate) fn conflict(kind: &str, other: &str, name: &str) -> Self {
        let message =
            format!("{kind} {other} is older and declares {name} too: delete one of them");
        Self::new("Conflict", message)
    }

    /// Whether the brokers could not be reached, so that a retry may help.
    #[must_use]
    pub(crate) fn is_away(&self) -> bool {
        self.reason == AWAY
    }

    /// Whether changes are suspended on purpose. The previous readiness still holds then.
    #[must_use]
    pub(crate) fn is_pause(&self) -> bool {
        [PAUSED, HIBERNATES].contains(&self.reason)
    }

    /// Whether there are no brokers any more.
    #[must_use]
    pub(crate) fn has_no_cluster(&self) -> bool {
        [NOT_FOUND, DELETED].contains(&self.reason)
    }
}

/// The parts of a `RaftCluster` that its topics, groups and users depend on.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct ClusterFacts {
    /// Whether this operator can read the resource.
    is_readable: bool,
    uid: Option<String>,
    is_deleted: bool,
    pub(crate) is_paused: bool,
    pub(crate) hibernates: bool,
    is_available: bool,
    /// Broker names, in the order of the specification.
    pub(crate) broker_names: Vec<String>,
    /// What the brokers call those that have a `brokerName`.
    pub(crate) aliases: BTreeMap<String, String>,
    /// The installation of the operator that manages it.
    pub(crate) operator: Option<String>,
    /// Whether its brokers refuse strangers.
    pub(crate) enforces_auth: bool,
    /// Whether it has `spec.backup`.
    pub(crate) has_archive: bool,
    /// The certificates that its clients trust, as PEM.
    pub(crate) ca: Option<String>,
    /// Changes when the cluster begins with other data: a data folder that its first group was formed from.
    pub(crate) data_id: Option<String>,
    tenants: Vec<Tenant>,
    fitness: Fitness,
}

impl ClusterFacts {
    /// Returns the facts of a cluster; `None` means that its resource is unreadable.
    #[must_use]
    pub(crate) fn of(cluster: Option<&RaftCluster>) -> Self {
        let Some(cluster) = cluster else {
            return Self::default();
        };
        let status = cluster.status.as_ref();
        let mut conditions = status.iter().flat_map(|status| &status.conditions);
        let security = status.and_then(|status| status.security.as_ref());
        let groups = cluster.spec.groups.iter();
        let aliases = groups.clone();
        let aliases = aliases.filter_map(|one| Some((one.name.clone(), one.broker_name.clone()?)));
        Self {
            aliases: aliases.collect(),
            is_readable: true,
            uid: cluster.metadata.uid.clone(),
            is_deleted: cluster.metadata.deletion_timestamp.is_some(),
            is_paused: cluster.spec.paused,
            hibernates: cluster.spec.hibernate,
            is_available: conditions
                .any(|condition| condition.type_ == "Available" && condition.status == "True"),
            broker_names: groups.map(|group| group.name.clone()).collect(),
            operator: status.and_then(|status| status.operator.clone()),
            enforces_auth: security.is_some_and(|security| security.auth == AuthMode::Enforcing),
            has_archive: cluster.spec.backup.is_some(),
            ca: None,
            data_id: status.and_then(|status| {
                let founders = status.groups.first()?.bootstrap.as_ref()?.members.iter();
                founders.map(|member| member.incarnation.clone()).min()
            }),
            tenants: cluster.spec.tenants.clone(),
            fitness: status.map(Fitness::of).unwrap_or_default(),
        }
    }

    pub(crate) fn tenant(&self, namespace: &str) -> Option<&Tenant> {
        let mut tenants = self.tenants.iter();
        tenants.find(|tenant| tenant.namespace == namespace)
    }
}

/// Whether a change of a cluster should wake its topics and groups. Becoming unavailable does not: each of them would
/// only find out that its brokers cannot be asked.
#[must_use]
pub(crate) fn wakes(before: Option<&ClusterFacts>, now: Option<&ClusterFacts>) -> bool {
    let (Some(before), Some(now)) = (before, now) else {
        return before.is_some() || now.is_some();
    };
    let as_available = ClusterFacts {
        is_available: now.is_available,
        ..before.clone()
    };
    as_available != *now || now.is_available && !before.is_available
}

/// Returns the problem that prevents all changes in this cluster, if there is one.
#[must_use]
pub(crate) fn blocker(name: &str, cluster: Option<&ClusterFacts>) -> Option<Problem> {
    let Some(cluster) = cluster else {
        let message = format!("there is no RaftCluster {name} in this namespace");
        return Some(Problem::new(NOT_FOUND, message));
    };
    if !cluster.is_readable {
        let message = format!("this operator cannot read RaftCluster {name}");
        return Some(Problem::new("ClusterUnreadable", message));
    }
    if cluster.is_deleted {
        let message = format!("RaftCluster {name} is being deleted");
        return Some(Problem::new(DELETED, message));
    }
    if cluster.is_paused {
        let message = format!("RaftCluster {name} is paused: nothing in it is changed");
        return Some(Problem::new(PAUSED, message));
    }
    let message =
        format!("RaftCluster {name} hibernates: its brokers are updated when it wakes up");
    let problem = Problem::new(HIBERNATES, message);
    cluster.hibernates.then_some(problem)
}

/// A cluster as the resources of one namespace may use it.
#[derive(Debug, Clone, Default)]
pub(crate) struct Access {
    /// Empty if there is none for them.
    pub(crate) cluster: ClusterFacts,
    /// The entry of the namespace, unless that is the cluster's own.
    pub(crate) tenant: Option<Tenant>,
    /// What prevents all changes.
    pub(crate) blocker: Option<Problem>,
    /// Why the cluster takes no tenants.
    pub(crate) refusal: Option<Problem>,
}

impl Access {
    /// `home` and `name` are those of the cluster. A stranger does not learn whether it exists.
    pub(crate) fn of(
        namespace: &str,
        (home, name): (&str, &str),
        cluster: Option<ClusterFacts>,
    ) -> Self {
        let mut access = Self {
            blocker: blocker(name, cluster.as_ref()),
            cluster: cluster.unwrap_or_default(),
            ..Self::default()
        };
        let is_unreadable = !access.cluster.is_readable && !access.has_no_cluster();
        if namespace == home || is_unreadable {
            return access;
        }
        access.tenant = access.cluster.tenant(namespace).cloned();
        if access.tenant.is_none() {
            let message = format!(
                "namespace {home} has no RaftCluster {name} that lists namespace {namespace} in spec.tenants"
            );
            return Self {
                blocker: Some(Problem::new(NOT_FOUND, message)),
                ..Self::default()
            };
        }
        let fitness = access.cluster.fitness;
        let problem = |reason| fitness.obstacle().map(|why| Problem::new(reason, why));
        match fitness {
            Fitness::Unknown => access.blocker = access.blocker.or(problem(AWAY)),
            Fitness::Unenforced => access.refusal = problem("NotEnforced"),
            Fitness::TooOld => access.refusal = problem(TOO_OLD),
            Fitness::Fit => {}
        }
        access
    }

    pub(crate) fn has_no_cluster(&self) -> bool {
        self.blocker.as_ref().is_some_and(Problem::has_no_cluster)
    }
}

/// Why a configuration is written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Why {
    /// The broker name does not have it yet.
    Missing,
    /// It existed before the resource, with other values.
    Adopted,
    /// The specification has changed.
    Specified,
    /// It was changed by others after it had been as specified.
    Drifted,
    /// It was deleted by others.
    Deleted,
}

impl Why {
    /// Whether this undoes a change made by others.
    #[must_use]
    pub(crate) fn is_drift(self) -> bool {
        matches!(self, Self::Drifted | Self::Deleted)
    }
}

/// A change at one broker name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Put<C> {
    pub(crate) broker_name: String,
    /// The fields to set. All others keep their values.
    pub(crate) config: C,
    /// Why.
    pub(crate) why: Why,
}

/// The configuration at each broker name, or why it is not known.
pub(crate) type Found<C> = BTreeMap<String, Result<Option<C>, Problem>>;

/// Replaces a missing configuration by a problem where creating it would mean guessing: fields that the resource leaves
/// open may have values at brokers that could not be asked. A guess would stay forever.
#[must_use]
pub(crate) fn without_guesses<C: Settings>(wanted: &C, mut found: Found<C>) -> Found<C> {
    let Some(open) = wanted.left_to_others() else {
        return found;
    };
    let is_known = found.values().any(|found| matches!(found, Ok(Some(_))));
    // A broker that rejects the name does not have it.
    let is_silent = |found: &Result<Option<C>, Problem>| {
        let problem = found.as_ref().err();
        problem.is_some_and(|problem| problem.reason != REFUSED)
    };
    let silent = found.iter().filter(|(_, found)| is_silent(found));
    let silent: Vec<&str> = silent.map(|(name, _)| name.as_str()).collect();
    if is_known || silent.is_empty() {
        return found;
    }
    let silent = silent.join(" and ");
    for (broker_name, found) in &mut found {
        if matches!(found, Ok(None)) {
            let message = format!(
                "{broker_name} gets it once {silent} can be reached, which may have it with other \
                 values; to apply it now, name {open} in the resource"
            );
            *found = Err(Problem::away(message));
        }
    }
    found
}

/// Returns the changes that give every broker name the specified values. A broker name that lacks the topic or group
/// gets the remaining values from one that has it.
#[must_use]
pub(crate) fn puts<C: Settings>(
    wanted: &C,
    generation: i64,
    status: &DeclaredStatus,
    found: &Found<C>,
) -> Vec<Put<C>> {
    let mut present = found.values().filter_map(|found| found.as_ref().ok());
    let model = present.find_map(Clone::clone).unwrap_or_default();
    let put = |(broker_name, found): (&String, &Result<Option<C>, Problem>)| {
        let mut applied = status.brokers.iter();
        let applied = applied.find(|applied| applied.name == *broker_name);
        let is_settled = applied.is_some_and(|applied| applied.generation == generation);
        let (config, why) = match found.as_ref().ok()? {
            None if is_settled => (wanted.clone().or(model.clone()), Why::Deleted),
            None => (wanted.clone().or(model.clone()), Why::Missing),
            Some(present) => {
                let change = wanted.unlike(present);
                if change == C::default() {
                    return None;
                }
                let why = match applied {
                    None => Why::Adopted,
                    Some(_) if is_settled => Why::Drifted,
                    Some(_) => Why::Specified,
                };
                (change, why)
            }
        };
        Some(Put {
            broker_name: broker_name.clone(),
            config,
            why,
        })
    };
    found.iter().filter_map(put).collect()
}

/// Returns the Event about a change that was made; `what` is for example `topic orders`.
#[must_use]
pub(crate) fn notice<C: Settings>(what: &str, put: &Put<C>) -> Option<Notice> {
    let named = put.config.named();
    let named: Vec<String> = named
        .iter()
        .map(|(name, value)| format!("{name}={value}"))
        .collect();
    let (broker_name, named) = (&put.broker_name, named.join(", "));
    match put.why {
        Why::Missing | Why::Specified => None,
        Why::Adopted => {
            let note = format!("{what} existed on {broker_name} before; changed: {named}");
            Some(normal("Adopted", note))
        }
        Why::Drifted => {
            let note = format!("{what} was changed on {broker_name}; changed back: {named}");
            Some(warning("DriftRepaired", note))
        }
        Why::Deleted => {
            let note = format!("{what} was deleted on {broker_name}; created again, empty");
            Some(warning("DriftRepaired", note))
        }
    }
}

/// The result of a pass.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// Brokers were not asked.
    Blocked(Problem),
    /// For each broker name, whether it now has the specified configuration.
    Asked(BTreeMap<String, Result<(), Problem>>),
}

impl Outcome {
    /// Returns all problems.
    pub(crate) fn problems(&self) -> Vec<&Problem> {
        match self {
            Self::Blocked(problem) => vec![problem],
            Self::Asked(brokers) => brokers
                .values()
                .filter_map(|result| result.as_ref().err())
                .collect(),
        }
    }
}

/// Returns the status after a pass. `name` is the name at the brokers.
#[must_use]
pub(crate) fn status(
    name: &str,
    generation: i64,
    before: &DeclaredStatus,
    outcome: &Outcome,
    now: Timestamp,
) -> DeclaredStatus {
    let problems = outcome.problems();
    let ready = match problems.first() {
        Some(first) => {
            let is_ready = problems.iter().all(|one| one.reason == lanes::REOPENING);
            readiness(is_ready, first.reason, joined(&problems))
        }
        None => readiness(true, "Applied", "every broker name has it as specified"),
    };
    let applied_before = |name: &String| {
        let mut before = before.brokers.iter();
        before.find(|applied| applied.name == *name).cloned()
    };
    let (brokers, applied) = match outcome {
        Outcome::Blocked(problem) if problem.has_no_cluster() => (Vec::new(), String::new()),
        Outcome::Blocked(_) => (before.brokers.clone(), before.applied.clone()),
        Outcome::Asked(asked) => {
            let brokers = asked.iter().filter_map(|(name, result)| match result {
                Ok(()) => Some(AppliedTo {
                    name: name.clone(),
                    generation,
                }),
                Err(_) => applied_before(name),
            });
            let brokers: Vec<AppliedTo> = brokers.collect();
            // What a broker name once had counts only while it cannot be asked.
            let is_unlike =
                |name| matches!(asked.get(name), Some(Err(problem)) if !problem.is_away());
            let newest = brokers
                .iter()
                .filter(|one| one.generation == generation && !is_unlike(&one.name));
            let applied = format!("{}/{}", newest.count(), asked.len());
            (brokers, applied)
        }
    };
    DeclaredStatus {
        observed_generation: Some(generation),
        name: name.to_owned(),
        applied,
        brokers,
        data_id: before.data_id.clone(),
        conditions: merge(&before.conditions, ready, Some(generation), now),
    }
}

/// Returns when to ask unreachable brokers again, which is later the longer they are away; `None` if no retry is
/// needed.
#[must_use]
pub(crate) fn again(
    status: &DeclaredStatus,
    outcome: &Outcome,
    now: Timestamp,
) -> Option<Duration> {
    let mut problems = outcome.problems().into_iter();
    let first = problems.find(|problem| PASSING.contains(&problem.reason))?;
    let most = match first.reason {
        AWAY | PENDING | QUEUES_IN_USE => AWAY_AGAIN_MAX,
        _ => RESIZING_AGAIN_MAX,
    };
    Some(back_off(status, now).min(most))
}

/// Returns the pause before a retry, which grows with the time that the resource has not been ready.
pub(super) fn back_off(status: &DeclaredStatus, now: Timestamp) -> Duration {
    let since = status.ready().map(|ready| ready.last_transition_time.0);
    let away = since.map_or(Duration::ZERO, |since| elapsed(since, now));
    away.clamp(AWAY_AGAIN_MIN, AWAY_AGAIN_MAX)
}

/// Returns the time from `since` to `now`; zero if the clocks disagree.
pub(crate) fn elapsed(since: Timestamp, now: Timestamp) -> Duration {
    now.duration_since(since).try_into().unwrap_or_default()
}

/// The rank of a resource among those that declare the same name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Standing {
    /// It is the only one.
    Only,
    /// It is the oldest; holds the next one.
    Oldest(String),
    /// It is younger; holds the oldest one.
    Younger(String),
}

/// The next action for a resource that is being deleted and has our finalizer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Deletion {
    /// Delete it at the brokers.
    AtBrokers,
    /// Ask the brokers again later; holds what it waits for.
    Retry(String),
    /// Remove the finalizer. Holds the reason if something unexpectedly stays at the brokers.
    Release(Option<String>),
}

/// Decides what to do before asking the brokers.
#[must_use]
pub(crate) fn deletion(
    policy: DeletionPolicy,
    standing: &Standing,
    blocker: Option<&Problem>,
    is_patient: bool,
) -> Deletion {
    match (policy, standing, blocker) {
        (DeletionPolicy::Retain, _, _) | (_, Standing::Younger(_), _) => Deletion::Release(None),
        (_, Standing::Oldest(heir), _) => {
            Deletion::Release(Some(format!("{heir} declares it too")))
        }
        (_, Standing::Only, None) => Deletion::AtBrokers,
        (_, Standing::Only, Some(problem)) => after_failure(&[problem], is_patient),
    }
}

/// Decides what to do after the brokers failed to delete it. If the cluster is gone, there is nothing to wait for.
#[must_use]
pub(crate) fn after_failure(problems: &[&Problem], is_patient: bool) -> Deletion {
    match is_patient && !problems.iter().any(|problem| problem.has_no_cluster()) {
        true => Deletion::Retry(joined(problems)),
        false => Deletion::Release(Some(joined(problems))),
    }
}

pub(crate) fn joined(problems: &[&Problem]) -> String {
    let messages = problems.iter().map(|problem| problem.message.as_str());
    let mut messages: Vec<&str> = messages.collect();
    messages.dedup();
    messages.join("; ")
}

#[cfg(test)]
#[path = "declared_tests.rs"]
mod tests;
