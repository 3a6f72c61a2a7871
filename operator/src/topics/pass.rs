//! A pass over one resource: reads its state from the brokers, lets `plan::declared` decide, and carries that out.

mod groups;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::join_all;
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
use crate::cache::Cache;
use crate::crd::{DeletionPolicy, RaftUser};
use crate::names::FINALIZER;
use crate::plan::declared::{
    Access, DELETION_PATIENCE, Deletion, Outcome, Problem, Standing, Why, after_failure, again,
    deletion, elapsed, notice, puts, status, without_guesses,
};
use crate::plan::lanes::{self, LanePlan, Record};
use crate::plan::users::is_expected_at;
use crate::plan::writes::{Survey, Write, heading_for, is_creation, verdict, writes};
use crate::plan::{Notice, WATCH_FAILING, expiry};

/// Interval between attempts to delete something at the brokers.
const DELETION_AGAIN: Duration = Duration::from_secs(2);

/// Interval between looks at a resource of which too little is known.
const UNKNOWN_AGAIN: Duration = Duration::from_secs(1);

/// Time until the pass that acts on what the status has recorded of a lane. A change of the status triggers none.
const RECORDED_AGAIN: Duration = Duration::from_millis(200);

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
    own: Arc<Cache<DeserializeGuard<K>>>,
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
    let (access, name) = (shared.access(resource), resource.name_at_brokers());
    let tenant = access.tenant.as_ref();
    let foreign = tenant.filter(|tenant| !K::is_name_of(tenant, &name));
    let pass = Pass {
        standing: shared.standing(resource, &access.cluster),
        is_foreign: foreign.is_some(),
        refusal: (access.refusal.clone())
            .or_else(|| foreign.map(|tenant| tenant.foreign(K::NOUN, &name)))
            .or_else(|| resource.foreign_reference(tenant?)),
        access,
        name,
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
    access: Access,
    /// Its name at the brokers.
    name: String,
    standing: Standing,
    /// Why its tenant may not declare it, and whether that is so because of its name.
    refusal: Option<Problem>,
    is_foreign: bool,
}

impl<K: Declared> Pass<'_, K> {
    /// Brings the brokers in line with the resource.
    async fn keep(&self) -> Result<Action, PassError> {
        let is_gone = self.access.has_no_cluster();
        let is_younger = matches!(self.standing, Standing::Younger(_));
        let has_duties = self.deletion_policy() == DeletionPolicy::Delete || self.has_lane();
        // The finalizer must be set before anything is created that it protects.
        if self
            .shared
            .set_finalizer(self.resource, has_duties && !is_younger && !is_gone)
            .await?
        {
            return Ok(Action::await_change());
        }
        let (mut record, mut is_exempt) = (self.lane_record(), true);
        let outcome = match (
            &self.standing,
            self.refusal.as_ref().or(self.access.blocker.as_ref()),
        ) {
            (Standing::Younger(other), _) if self.refusal.is_none() && !is_gone => {
                Outcome::Blocked(Problem::conflict(&self.shared.kind, other, &self.name))
            }
            (_, Some(problem)) => Outcome::Blocked(problem.clone()),
            _ => {
                let lane = self.keep_lane().await;
                let (mut results, lacking) = self.compare(&lane).await;
                is_exempt = self.exempt(&lacking).await;
                for (broker_name, problem) in lane.problems {
                    results.insert(broker_name, Err(problem));
                }
                record = lane.record;
                Outcome::Asked(results)
            }
        };
        self.report(&outcome, record, is_exempt).await
    }

    /// Reads the configuration from every broker name and writes what is missing. Returns whether each one is now as
    /// specified, and those that are to exempt it from expiry.
    async fn compare(
        &self,
        lane: &LanePlan,
    ) -> (BTreeMap<String, Result<(), Problem>>, Vec<String>) {
        let before = self.resource.status().cloned().unwrap_or_default();
        let is_lane = self.resource.lane().is_some();
        let may_resume =
            is_lane && lane.problems.is_empty() && lanes::may_resume(&before, self.generation());
        let wanted_now = |survey: &Survey<K::Config>| match may_resume {
            true => (self.resource.wanted(), None),
            false => self.resource.wanted_now(survey),
        };
        let mut survey = self.survey().await;
        let (wanted, _) = wanted_now(&survey);
        let found = without_guesses(&wanted, heading_for(&survey));
        let (mut puts, members) = (
            puts(&wanted, self.generation(), &before, &found),
            self.members(),
        );
        // Only its opening creates the group of a lane: as an ordinary one, it would get every message.
        puts.retain(|put| !is_lane || !is_creation(put));
        let writes = writes(puts, &found, &members);
        let found = found.into_iter();
        let mut problems =
            BTreeMap::from_iter(found.filter_map(|(name, found)| Some((name, found.err()?))));
        let mut is_changed = false;
        for write in &writes {
            let Err(problem) = self.write(write, members.contains(&write.at)).await else {
                is_changed = true;
                continue;
            };
            let names = write.puts.iter().map(|put| put.broker_name.clone());
            problems.extend(names.map(|name| (name, problem.clone())));
        }
        if is_changed {
            survey = self.survey().await;
        }
        let mut present = survey.values().flatten().flat_map(|seen| &seen.present);
        let block = present.find_map(|config| self.resource.unspecified_block(config));
        if let Some(block) = block.filter(|_| before.observed_generation != Some(self.generation()))
        {
            let notice = Notice {
                warning: true,
                reason: "StaysClosed".to_owned(),
                note: format!("{} {block}", self.what()),
            };
            self.shared
                .context
                .events
                .publish(self.resource, &notice)
                .await;
        }
        let waits = wanted_now(&survey).1;
        let mut all = survey.values().flatten();
        let resizing = all.find_map(|seen| seen.resizing.as_deref());
        let judge = |(name, seen): (&String, &Result<_, Problem>)| {
            let result = match (problems.get(name), seen) {
                (Some(problem), _) | (None, Err(problem)) => Err(problem.clone()),
                (None, Ok(seen)) => {
                    verdict(&wanted, (name, seen), resizing).and(waits.clone().map_or(Ok(()), Err))
                }
            };
            (name.clone(), result)
        };
        let results = survey.iter().map(judge).collect();
        (results, K::to_exempt(&survey, &members))
    }

    async fn survey(&self) -> Survey<K::Config> {
        let asked = self.broker_names().iter().map(|broker_name| async move {
            let seen = async { K::get(&self.leader(broker_name)?, &self.name).await };
            let seen = seen.await.map_err(|error| problem(broker_name, error));
            (broker_name.clone(), seen)
        });
        join_all(asked).await.into_iter().collect()
    }

    /// Returns the broker names that take a change together, through their catalog.
    fn members(&self) -> BTreeSet<String> {
        match K::is_shared(&self.name) {
            true => self.shared.in_catalog(self.resource, self.broker_names()),
            false => BTreeSet::new(),
        }
    }

    async fn write(&self, write: &Write<K::Config>, is_in_catalog: bool) -> Result<(), Problem> {
        let broker_name = &write.at;
        // A name gets the users of a catalog when it joins.
        if !is_in_catalog && write.puts.iter().any(|put| put.why == Why::Missing) {
            self.check_users(broker_name).await?;
        }
        let put = async |config| K::put(&self.leader(broker_name)?, &self.name, config).await;
        let mut done = put(write.config.clone()).await;
        if matches!(done, Err(BrokerError::Refused { .. })) {
            let mut results = Vec::new();
            for part in write.parts() {
                results.push(put(part).await);
            }
            if !results.is_empty() {
                done = results.into_iter().collect();
            }
        }
        done.map_err(|error| problem(broker_name, error))?;
        let (what, context) = (self.what(), &self.shared.context);
        for put in &write.puts {
            tracing::info!(what, put.broker_name, is_drift = put.why.is_drift(), "put");
            if put.why.is_drift() {
                context.metrics.drift_repaired(&self.shared.kind);
            }
            // A lane begins with the settings of its base.
            let is_inherited = put.why == Why::Adopted && self.resource.lane().is_some();
            if let Some(notice) = notice(&what, put).filter(|_| !is_inherited) {
                context.events.publish(self.resource, &notice).await;
            }
        }
        Ok(())
    }

    /// Fails while a new broker name lacks users. Clients go there as soon as it has their topic, and would be refused.
    async fn check_users(&self, broker_name: &str) -> Result<(), Problem> {
        let status = self.resource.status();
        if !self.access.cluster.enforces_auth
            || status.is_none_or(|status| status.brokers.is_empty())
        {
            return Ok(());
        }
        let client = self.shared.context.topics.client.clone();
        let api: Api<RaftUser> =
            Api::namespaced(client, &self.resource.namespace().unwrap_or_default());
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
            (user.home(), user.cluster()) == (self.resource.home(), self.resource.cluster())
                && is_expected_at(user, broker_name)
        });
        match late.map(|user| user.name_any()) {
            Some(user) => Err(Problem::away(format!(
                "{broker_name} gets it after RaftUser {user}"
            ))),
            None => Ok(()),
        }
    }

    /// Writes the status if it has changed.
    async fn report(
        &self,
        outcome: &Outcome,
        record: Option<Record>,
        is_exempt: bool,
    ) -> Result<Action, PassError> {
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
        let mut after = status(&self.name, self.generation(), &before, outcome, now);
        lanes::store(&mut after, record, now);
        let has_seen_all =
            matches!(outcome, Outcome::Asked(_)) && !problems.iter().any(|one| one.is_away());
        let data_id = self.access.cluster.data_id.clone().filter(|_| has_seen_all);
        after.data_id = data_id.or(after.data_id).filter(|_| record.is_some());
        if after != before {
            let context = &self.shared.context;
            let applier = &context.applier;
            applier
                .write_status(self.resource, &after, &context.metrics)
                .await?;
        }
        if record != self.lane_record() {
            return Ok(Action::requeue(RECORDED_AGAIN));
        }
        let again = again(&after, outcome, now);
        let again = again.unwrap_or_else(|| self.shared.resync());
        Ok(Action::requeue(match is_exempt {
            true => again,
            false => again.min(expiry::again(&after, now)),
        }))
    }

    /// Removes our finalizer from a resource that is being deleted, once everything else is done.
    async fn finalize(&self, deleted_at: Timestamp) -> Result<Action, PassError> {
        if finalizers_with(self.resource.finalizers(), false).is_none() {
            return Ok(Action::await_change());
        }
        let (policy, blocker) = (self.deletion_policy(), self.access.blocker.as_ref());
        let is_recent = elapsed(deleted_at, Timestamp::now()) < DELETION_PATIENCE;
        let is_tenant = self.access.tenant.is_some();
        // The end of a lane may have taken days, so the deletion must not give up at the first election.
        let has_waited = self.resource.status().is_some_and(lanes::has_held_deletion);
        let awaits_brokers = is_recent || is_tenant || has_waited;
        let mut next = match self.close_lane().await {
            Some(next) => next,
            None => deletion(policy, &self.standing, blocker, awaits_brokers),
        };
        if next == Deletion::AtBrokers {
            let problems = match self.lane_in_the_way().await {
                // The namespace of a tenant takes the consumers with it, without which no lane ends.
                Some(problem) if is_tenant && !is_recent => vec![problem],
                Some(problem) => {
                    let outcome = Outcome::Blocked(problem);
                    return self.report(&outcome, self.lane_record(), true).await;
                }
                None => self.delete().await,
            };
            let problems: Vec<&Problem> = problems.iter().collect();
            // A refusal may last for ever, as that of a lane whose canary has come back.
            let is_away = problems.iter().any(|problem| problem.is_away());
            next = match problems.is_empty() {
                true => Deletion::Release(None),
                false => after_failure(&problems, is_recent || is_away && awaits_brokers),
            };
        }
        let why = match next {
            Deletion::Release(why) => why,
            Deletion::AtBrokers => return Ok(Action::requeue(DELETION_AGAIN)),
            Deletion::Retry(why) => {
                let reason = if has_waited {
                    lanes::NOT_ENDED
                } else {
                    "DeletionWaits"
                };
                let outcome = Outcome::Blocked(Problem::new(reason, why));
                self.report(&outcome, self.lane_record(), true).await?;
                return Ok(Action::requeue(DELETION_AGAIN));
            }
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

    /// Closes the lane of a resource that is being deleted. Returns what to do if it may still be open.
    async fn close_lane(&self) -> Option<Deletion> {
        // An opening is recorded before it is made.
        let may_be_open = self.has_lane() && self.lane_record().is_some();
        if !may_be_open || matches!(self.standing, Standing::Younger(_)) {
            return None;
        }
        let problems: Vec<Problem> = match &self.access.blocker {
            Some(problem) => vec![problem.clone()],
            None => self.withdraw_lane().await.problems.into_values().collect(),
        };
        lanes::after_closing(&problems)
    }

    /// Deletes it in the catalog, which also reaches the names that are down or were removed, and then whatever that leaves
    /// at single broker names. Returns the problems.
    async fn delete(&self) -> Vec<Problem> {
        let mut reached = BTreeSet::new();
        if let Some(entry) = self.members().first() {
            let deleted = async { K::delete_everywhere(&self.leader(entry)?, &self.name).await };
            match deleted.await {
                Ok(names) => reached = names,
                Err(BrokerError::TooOld { .. }) => {}
                Err(error) => return vec![problem(entry, error)],
            }
        }
        let mut problems = Vec::new();
        for broker_name in self.broker_names() {
            let is_reached = reached.contains(
                self.access
                    .cluster
                    .aliases
                    .get(broker_name)
                    .unwrap_or(broker_name),
            );
            let own_part = K::OWN_PART.filter(|_| is_reached);
            let deleted = async { K::delete(&self.leader(broker_name)?, &self.name).await };
            if (own_part.is_some() || !is_reached)
                && let Err(error) = deleted.await
            {
                let mut problem = problem(broker_name, error);
                if let Some(part) = own_part {
                    problem.message = format!("only {part}, because {}", problem.message);
                }
                problems.push(problem);
                continue;
            }
            tracing::info!(what = self.what(), broker_name, "deleted");
        }
        problems
    }

    fn leader(&self, broker_name: &str) -> Result<Leader, BrokerError> {
        self.shared.leader(self.resource, broker_name)
    }

    fn broker_names(&self) -> &[String] {
        &self.access.cluster.broker_names
    }

    /// A resource that is refused deletes nothing.
    fn deletion_policy(&self) -> DeletionPolicy {
        match self.refusal {
            Some(_) => DeletionPolicy::Retain,
            None => self.resource.deletion_policy(),
        }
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
