//! A pass over one resource: reads its state from the brokers, lets `plan::declared` decide, and carries that out.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use k8s_openapi::jiff::Timestamp;
use kube::api::ListParams;
use kube::core::DeserializeGuard;
use kube::runtime::controller::Action;
use kube::{Api, Resource as _, ResourceExt as _};
use thiserror::Error;

use super::Shared;
use super::kinds::{Declared, Reconciled};
use crate::apply::{ApplyError, answered};
use crate::brokers::BrokerError;
use crate::brokers::topics::Leader;
use crate::cache::Part;
use crate::crd::{DeletionPolicy, RaftUser};
use crate::names::FINALIZER;
use crate::plan::declared::{
    Deletion, Found, Outcome, Problem, Put, Standing, Why, after_failure, again, blocker, deletion,
    notice, puts, status, without_guesses,
};
use crate::plan::settings::Settings as _;
use crate::plan::users::is_expected_at;
use crate::plan::{Notice, WATCH_FAILING};

/// Interval between attempts to delete something at the brokers.
const DELETION_AGAIN: Duration = Duration::from_secs(2);

/// Interval between looks at a resource of which too little is known.
const UNKNOWN_AGAIN: Duration = Duration::from_secs(1);

/// Why a pass has failed.
#[derive(Debug, Error)]
pub(crate) enum PassError {
    /// The API server refused or did not answer.
    #[error(transparent)]
    Apply(#[from] ApplyError),
    /// Brokers are unreachable for a moment.
    #[error("{0}")]
    Away(String),
}

impl PassError {
    pub(super) fn is_conflict(&self) -> bool {
        matches!(self, Self::Apply(ApplyError::Conflict))
    }

    /// Whether this is normal operation rather than a problem.
    pub(super) fn is_usual(&self) -> bool {
        self.is_conflict() || matches!(self, Self::Away(_))
    }

    fn reason(&self) -> &'static str {
        match self {
            Self::Apply(error) => error.reason(),
            Self::Away(_) => "BrokersUnreachable",
        }
    }
}

/// Runs one pass over a resource.
pub(super) async fn pass<K: Reconciled>(
    guarded: Arc<DeserializeGuard<K>>,
    own: Part<DeserializeGuard<K>>,
    shared: Arc<Shared>,
) -> Result<Action, PassError> {
    if let Ok(resource) = &guarded.0 {
        let gap = shared.gap(resource, &own);
        if let Some(gap) = gap.as_ref().filter(|gap| gap.is_lasting) {
            let notice = Notice {
                warning: true,
                reason: WATCH_FAILING.to_owned(),
                note: format!("{}; this resource waits", gap.message),
            };
            shared.context.events.publish(resource, &notice).await;
        }
        if gap.is_some() || shared.is_early(resource) {
            return Ok(Action::requeue(UNKNOWN_AGAIN));
        }
    }
    let started = Instant::now();
    let result = match &guarded.0 {
        Ok(resource) if shared.may_manage(resource).await => resource.reconcile(&shared).await,
        Ok(_) => Ok(Action::requeue(shared.resync())),
        Err(invalid) => unreadable(&guarded, &invalid.error, &shared).await,
    };
    let failure = result.as_ref().err().map(PassError::reason);
    let metrics = &shared.context.metrics;
    metrics.reconciled(started.elapsed(), failure);
    if result.is_ok() {
        let key = (guarded.namespace().unwrap_or_default(), guarded.name_any());
        shared.failures().remove(&key);
    }
    result
}

/// Handles an unreadable resource: its definition is newer or older than this operator. Nothing is done for it, and it
/// does not block anything.
async fn unreadable<K: Reconciled>(
    guarded: &DeserializeGuard<K>,
    error: &str,
    shared: &Shared,
) -> Result<Action, PassError> {
    let notice = Notice {
        warning: true,
        reason: "Unreadable".to_owned(),
        note: format!("this operator cannot read the resource: {error}"),
    };
    let context = &shared.context;
    context.events.publish(guarded, &notice).await;
    if guarded.meta().deletion_timestamp.is_some() {
        shared.set_finalizer(guarded, false).await?;
    }
    Ok(Action::await_change())
}

pub(super) async fn reconcile<K: Declared>(
    resource: &K,
    shared: &Shared,
) -> Result<Action, PassError> {
    let namespace = resource.namespace().unwrap_or_default();
    let cluster = shared.cluster(&namespace, resource.cluster());
    let pass = Pass {
        name: resource.name_at_brokers(),
        standing: shared.standing(resource),
        blocker: blocker(resource.cluster(), cluster.as_ref()),
        enforces_auth: cluster
            .as_ref()
            .is_some_and(|cluster| cluster.enforces_auth),
        broker_names: cluster.map_or_else(Vec::new, |cluster| cluster.broker_names),
        namespace,
        resource,
        shared,
    };
    match &resource.meta().deletion_timestamp {
        Some(deleted_at) => pass.finalize(deleted_at.0).await,
        None => pass.keep().await,
    }
}

/// A resource with its context.
struct Pass<'a, K> {
    resource: &'a K,
    shared: &'a Shared,
    namespace: String,
    /// Its name at the brokers.
    name: String,
    standing: Standing,
    blocker: Option<Problem>,
    enforces_auth: bool,
    broker_names: Vec<String>,
}

impl<K: Declared> Pass<'_, K> {
    /// Brings the brokers in line with the resource.
    async fn keep(&self) -> Result<Action, PassError> {
        let is_gone = self.blocker.as_ref().is_some_and(Problem::has_no_cluster);
        let is_younger = matches!(self.standing, Standing::Younger(_));
        let deletes = self.resource.deletion_policy() == DeletionPolicy::Delete;
        // The finalizer must be set before anything is created that it protects.
        if self
            .shared
            .set_finalizer(self.resource, deletes && !is_younger && !is_gone)
            .await?
        {
            return Ok(Action::await_change());
        }
        let outcome = match (&self.standing, &self.blocker) {
            (Standing::Younger(other), _) => {
                Outcome::Blocked(Problem::conflict(&self.shared.kind, other, &self.name))
            }
            (_, Some(problem)) => Outcome::Blocked(problem.clone()),
            _ => Outcome::Asked(self.compare().await),
        };
        self.report(&outcome).await
    }

    /// Reads the configuration from every broker name and writes what is missing. Returns whether each one is now as
    /// specified.
    async fn compare(&self) -> BTreeMap<String, Result<(), Problem>> {
        let mut found: Found<K::Config> = BTreeMap::new();
        for broker_name in &self.broker_names {
            let asked = async { K::get(&self.leader(broker_name)?, &self.name).await };
            let asked = asked.await.map_err(|error| problem(broker_name, error));
            found.insert(broker_name.clone(), asked);
        }
        let before = self.resource.status().cloned().unwrap_or_default();
        let wanted = self.resource.wanted();
        let found = without_guesses(&wanted, found);
        let puts = puts(&wanted, self.generation(), &before, &found);
        let present = found.values().find_map(|found| found.clone().ok()?);
        let config = wanted.or(present.unwrap_or_default());
        let found = found.into_iter();
        let mut results: BTreeMap<_, _> = found
            .map(|(broker_name, found)| (broker_name, found.map(drop)))
            .collect();
        for put in puts {
            let result = self.put(&put).await;
            results.insert(put.broker_name, result);
        }
        if let Some(first) = results
            .iter()
            .find(|(_, result)| result.is_ok())
            .map(|(name, _)| name.clone())
        {
            let asked = async { K::waits(&self.leader(&first)?, &self.name, &config).await };
            match asked.await {
                Ok(None) => {}
                Ok(Some(waits)) => results.values_mut().for_each(|result| {
                    *result = result.clone().and(Err(Problem::resizing(&waits)))
                }),
                Err(error) => drop(results.insert(first.clone(), Err(problem(&first, error)))),
            }
        }
        results
    }

    async fn put(&self, put: &Put<K::Config>) -> Result<(), Problem> {
        let broker_name = &put.broker_name;
        if put.why == Why::Missing {
            self.check_users(broker_name).await?;
        }
        let done = async {
            let leader = self.leader(broker_name)?;
            K::put(&leader, &self.name, put.config.clone()).await
        };
        done.await.map_err(|error| problem(broker_name, error))?;
        let what = self.what();
        tracing::info!(what, broker_name, why = ?put.why, config = ?put.config, "put");
        let context = &self.shared.context;
        if put.why.is_drift() {
            context.metrics.drift_repaired(&self.shared.kind);
        }
        if let Some(notice) = notice(&what, put) {
            context.events.publish(self.resource, &notice).await;
        }
        Ok(())
    }

    /// Fails while a new broker name lacks users. Clients go there as soon as it has their topic, and would be refused.
    async fn check_users(&self, broker_name: &str) -> Result<(), Problem> {
        let status = self.resource.status();
        if !self.enforces_auth || status.is_none_or(|status| status.brokers.is_empty()) {
            return Ok(());
        }
        let client = self.shared.context.topics.client.clone();
        let api: Api<RaftUser> = Api::namespaced(client, &self.namespace);
        let users = match answered("RaftUser", "", api.list(&ListParams::default())).await {
            Ok(users) => users,
            // An installation without the definition has no users to wait for.
            Err(ApplyError::Api { source, .. }) if matches!(&*source, kube::Error::Api(status) if [403, 404].contains(&status.code)) =>
            {
                return Ok(());
            }
            Err(error) => {
                return Err(Problem::away(format!(
                    "RaftUsers cannot be listed: {error}"
                )));
            }
        };
        let late = users.iter().find(|user| {
            user.cluster() == self.resource.cluster() && is_expected_at(user, broker_name)
        });
        match late.map(|user| user.name_any()) {
            Some(user) => Err(Problem::away(format!(
                "{broker_name} gets it after RaftUser {user}"
            ))),
            None => Ok(()),
        }
    }

    /// Writes the status if it has changed.
    async fn report(&self, outcome: &Outcome) -> Result<Action, PassError> {
        let before = self.resource.status().cloned().unwrap_or_default();
        let was_well = before.is_ready() && before.observed_generation == Some(self.generation());
        let problems = outcome.problems();
        if was_well {
            self.shared.outwait_election(self.resource, outcome)?;
        }
        if was_well && problems.iter().any(|problem| problem.is_pause()) {
            return Ok(Action::await_change());
        }
        let now = Timestamp::now();
        let after = status(&self.name, self.generation(), &before, outcome, now);
        if after != before {
            let context = &self.shared.context;
            let applier = &context.applier;
            applier
                .write_status(self.resource, &after, &context.metrics)
                .await?;
        }
        let again = again(&after, outcome, now);
        let again = again.unwrap_or_else(|| self.shared.resync());
        Ok(Action::requeue(again))
    }

    /// Removes our finalizer from a resource that is being deleted, once everything else is done.
    async fn finalize(&self, deleted_at: Timestamp) -> Result<Action, PassError> {
        if finalizers_with(self.resource.finalizers(), false).is_none() {
            return Ok(Action::await_change());
        }
        let policy = self.resource.deletion_policy();
        let blocker = self.blocker.as_ref();
        let mut next = deletion(
            policy,
            &self.standing,
            blocker,
            deleted_at,
            Timestamp::now(),
        );
        if next == Deletion::AtBrokers {
            let problems = self.delete().await;
            let problems: Vec<&Problem> = problems.iter().collect();
            next = match problems.is_empty() {
                true => Deletion::Release(None),
                false => after_failure(&problems, deleted_at, Timestamp::now()),
            };
        }
        let Deletion::Release(why) = next else {
            return Ok(Action::requeue(DELETION_AGAIN));
        };
        if let Some(why) = why {
            let what = self.what();
            tracing::warn!(what, why, "kept on the brokers");
            let notice = Notice {
                warning: true,
                reason: "LeftAtBrokers".to_owned(),
                note: format!("{what} is kept on the brokers: {why}"),
            };
            let events = &self.shared.context.events;
            events.publish(self.resource, &notice).await;
        }
        self.shared.set_finalizer(self.resource, false).await?;
        Ok(Action::await_change())
    }

    /// Deletes it at every broker name. Returns the problems.
    async fn delete(&self) -> Vec<Problem> {
        let mut problems = Vec::new();
        for broker_name in &self.broker_names {
            let deleted = async { K::delete(&self.leader(broker_name)?, &self.name).await };
            match deleted.await {
                Ok(()) => tracing::info!(what = self.what(), broker_name, "deleted"),
                Err(error) => problems.push(problem(broker_name, error)),
            }
        }
        problems
    }

    fn leader(&self, broker_name: &str) -> Result<Leader, BrokerError> {
        self.shared.leader(self.resource, broker_name)
    }

    fn generation(&self) -> i64 {
        self.resource.meta().generation.unwrap_or_default()
    }

    fn what(&self) -> String {
        format!("{} {}", K::NOUN, self.name)
    }
}

/// Returns the finalizers with or without ours; `None` if nothing has to change.
pub(super) fn finalizers_with(present: &[String], wanted: bool) -> Option<Vec<String>> {
    let has_ours = present.iter().any(|one| one == FINALIZER);
    if has_ours == wanted {
        return None;
    }
    let others = present.iter().filter(|one| *one != FINALIZER).cloned();
    let ours = wanted.then(|| FINALIZER.to_owned());
    Some(others.chain(ours).collect())
}

/// Returns what a failed call means for the status.
pub(crate) fn problem(broker_name: &str, error: BrokerError) -> Problem {
    match error {
        BrokerError::NoLeader => Problem::away(format!("{broker_name} has no reachable leader")),
        BrokerError::Unreachable { message, .. } | BrokerError::Otherwise { message, .. } => {
            Problem::away(format!("{broker_name}: {message}"))
        }
        BrokerError::Refused { message, .. } => Problem::refused(broker_name, &message),
        BrokerError::TooOld { .. } => Problem::too_old(broker_name),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_our_finalizer_comes_and_goes() {
        let other = ["somebody.else/keeps".to_owned()];
        assert_eq!(finalizers_with(&other, false), None);
        let both = finalizers_with(&other, true).unwrap();
        assert_eq!(both, ["somebody.else/keeps", FINALIZER]);
        assert_eq!(finalizers_with(&both, true), None);
        assert_eq!(finalizers_with(&both, false).unwrap(), other);
    }
}
