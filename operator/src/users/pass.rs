//! A pass over one user: hands its keys to the brokers and the application, advances a rotation, or revokes it.

use std::collections::BTreeMap;

use futures::future::join_all;
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt as _;
use kube::runtime::controller::Action;

use super::secrets::{Secrets, random_key};
use crate::brokers::BrokerError;
use crate::crd::{KeyRotationPhase, RaftUser, RaftUserStatus, Tenant};
use crate::names::FINALIZER;
use crate::plan::Notice;
use crate::plan::declared::{Access, ClusterFacts, Found, Outcome, Problem, joined};
use crate::plan::tenancy::confined;
use crate::plan::user_keys::UserKeys;
use crate::plan::users::{Progress, again, fallbacks, owner, refusal, status, wanted, writable};
use crate::topics::{PassError, Shared, problem};

pub(super) async fn reconcile(user: &RaftUser, shared: &Shared) -> Result<Action, PassError> {
    let access = shared.access(user);
    let has_cluster = !access.has_no_cluster();
    let Access {
        cluster,
        tenant,
        blocker,
        refusal: unfit,
    } = access;
    let pass = Pass {
        user,
        shared,
        cluster,
        tenant,
        before: user.status.clone().unwrap_or_default(),
    };
    if user.metadata.deletion_timestamp.is_some() {
        return pass.finalize(blocker).await;
    }
    // The finalizer must be set before the user is created.
    if shared.set_finalizer(user, has_cluster).await? {
        return Ok(Action::await_change());
    }
    // The CA can rotate during a hibernation, and applications need the new one when it ends.
    if pass.cluster.hibernates
        && !pass.cluster.is_paused
        && pass.before.secret_name.is_some()
        && let Err(problem) = Box::pin(pass.publish_ca()).await
    {
        return pass.report(&Progress::blocked(problem)).await;
    }
    let progress = match unfit.or_else(|| pass.refused_whole()).or(blocker) {
        Some(problem) if problem.is_pause() && pass.was_settled() => {
            return Ok(Action::await_change());
        }
        Some(problem) => Progress::blocked(problem),
        None => Box::pin(pass.keep())
            .await
            .unwrap_or_else(Progress::blocked),
    };
    if pass.was_settled() {
        shared.outwait_election(user, &progress.brokers)?;
    }
    pass.report(&progress).await
}

/// A user with its context.
struct Pass<'a> {
    user: &'a RaftUser,
    shared: &'a Shared,
    cluster: ClusterFacts,
    tenant: Option<Tenant>,
    before: RaftUserStatus,
}

impl Pass<'_> {
    /// Returns why nothing is done for the user of a tenant. One that applications may use keeps the rights that are allowed.
    fn refused_whole(&self) -> Option<Problem> {
        let (tenant, name) = (self.tenant.as_ref()?, self.user.username());
        if !tenant.owns(&name) {
            return Some(tenant.foreign("user", &name));
        }
        refusal(self.user, tenant).filter(|_| self.before.secret_name.is_none())
    }

    async fn publish_ca(&self) -> Result<bool, Problem> {
        let (secrets, keyring) = Secrets::open(&self.shared.context, self.user).await?;
        secrets
            .publish(&keyring.current, self.cluster.ca.as_deref(), false)
            .await
    }

    /// Applies the keyring, and advances it as far as is possible now.
    async fn keep(&self) -> Result<Progress, Problem> {
        let opened = Secrets::open(&self.shared.context, self.user).await;
        if opened.is_err() && self.user.spec.disabled {
            // Without its keys, a user can be revoked only by deleting it. The pass is repeated, and reports the Secret.
            self.delete_everywhere().await;
        }
        let (mut secrets, mut keyring) = opened?;
        // Without its Secret, the user keeps the key that it has, and still gets its permissions.
        let chosen = secrets.chosen().await;
        loop {
            let brokers = Outcome::Asked(self.put_everywhere(&keyring).await);
            // An application starts when its Secret appears, so the first key must work by then.
            let may_create = brokers.problems().is_empty() || self.before.secret_name.is_some();
            let ca = self.cluster.ca.as_deref();
            let published = secrets.publish(&keyring.current, ca, may_create).await;
            let progress = Progress {
                brokers,
                keyring: Some(keyring.clone()),
                refusal: self
                    .tenant
                    .as_ref()
                    .and_then(|tenant| refusal(self.user, tenant)),
                has_newer_key: matches!(&chosen, Ok(Some(key)) if key != keyring.valid().0),
                secret: (chosen.clone().and(published))
                    .map(|exists| exists.then_some(()))
                    .transpose(),
            };
            let (rotation, now) = (&self.user.spec.rotation, Timestamp::now());
            let (begun, fresh) = match &chosen {
                Ok(Some(key)) => (keyring.towards(key, rotation), key.clone()),
                Ok(None) => (None, random_key()?),
                Err(_) => (None, keyring.current.clone()),
            };
            match begun.or_else(|| keyring.next(rotation, progress.is_applied(), fresh, now)) {
                Some(next) => keyring = next,
                None => return Ok(progress),
            }
            secrets.store(&keyring).await?;
        }
    }

    /// Writes the user to all broker names at once. With a catalog, the first write changes it for all. The others confirm
    /// that each name has the key, and bring a revocation to the names that are cut off from the rest.
    async fn put_everywhere(&self, keyring: &UserKeys) -> BTreeMap<String, Result<(), Problem>> {
        let owners = self.cluster.broker_names.iter().map(|name| async move {
            let found = self.owner_at(name).await;
            (name.clone(), found.map_err(|error| problem(name, error)))
        });
        let owners: Found<String> = join_all(owners).await.into_iter().collect();
        let writable = writable(
            self.user,
            &self.shared.standing(self.user, &self.cluster),
            &owners,
        );
        let puts = writable.into_iter().map(|(name, mut result)| async move {
            if result.is_ok() {
                let put = self.put(&name, keyring).await;
                result = put.map_err(|error| problem(&name, error));
            }
            (name, result)
        });
        join_all(puts).await.into_iter().collect()
    }

    async fn owner_at(&self, broker_name: &str) -> Result<Option<String>, BrokerError> {
        let leader = self.shared.leader(self.user, broker_name)?;
        leader.owner_of_user(&self.user.username()).await
    }

    /// Brokers never reveal a key, so only a write can tell whether they have the right one.
    async fn put(&self, broker_name: &str, keyring: &UserKeys) -> Result<(), BrokerError> {
        let leader = self.shared.leader(self.user, broker_name)?;
        let confine = |user| match &self.tenant {
            Some(tenant) => confined(user, Some(tenant)),
            None => user,
        };
        let (user, wanted) = (self.user.username(), confine(wanted(self.user, keyring)));
        let is_changed = leader.put_user(wanted.clone()).await;
        if matches!(is_changed, Err(BrokerError::Refused { .. }))
            && let Ok(Some(present)) = leader.user(&user).await
        {
            for fallback in fallbacks(&wanted, keyring, &present) {
                let result = leader.put_user(confine(fallback)).await;
                if !matches!(result, Err(BrokerError::Refused { .. })) {
                    break;
                }
            }
        }
        if !is_changed? {
            return Ok(());
        }
        tracing::info!(user, broker_name, "put");
        let mut applied = self.before.declared.brokers.iter();
        if self.was_settled() && applied.any(|one| one.name == broker_name) {
            self.shared.context.metrics.drift_repaired("RaftUser");
            let note = format!("user {user} was changed or deleted on {broker_name}; restored");
            self.warn("DriftRepaired", note).await;
        }
        Ok(())
    }

    /// Removes our finalizer once no broker name has the user. There is no time limit, unlike for a topic: a resource
    /// that is gone must mean that its key no longer works.
    async fn finalize(&self, blocker: Option<Problem>) -> Result<Action, PassError> {
        if !self.user.finalizers().iter().any(|one| one == FINALIZER) {
            return Ok(Action::await_change());
        }
        let problems = match blocker {
            Some(problem) => vec![problem],
            None => self.delete_everywhere().await,
        };
        let why = joined(&problems.iter().collect::<Vec<_>>());
        if problems.iter().any(Problem::has_no_cluster) {
            let user = self.user.username();
            let note = format!("user {user} stays on volumes that are kept: {why}");
            self.warn("LeftAtBrokers", note).await;
        } else if !problems.is_empty() {
            let problem = Problem::new("NotRevoked", format!("its key may still work: {why}"));
            return self.report(&Progress::blocked(problem)).await;
        }
        self.shared.set_finalizer(self.user, false).await?;
        Ok(Action::await_change())
    }

    async fn delete_everywhere(&self) -> Vec<Problem> {
        let deletions = self.cluster.broker_names.iter().map(|name| async move {
            match self.delete(name).await {
                // A release that does not know the call has no users.
                Ok(()) | Err(BrokerError::TooOld { .. }) => None,
                Err(error) => Some(problem(name, error)),
            }
        });
        join_all(deletions).await.into_iter().flatten().collect()
    }

    async fn delete(&self, broker_name: &str) -> Result<(), BrokerError> {
        let (user, owner) = (self.user.username(), owner(self.user));
        // A user that seems to be missing is deleted too, since that answer may come from a former leader.
        if self
            .owner_at(broker_name)
            .await?
            .is_none_or(|found| found == owner)
        {
            let leader = self.shared.leader(self.user, broker_name)?;
            leader.delete_user(&user, &owner).await?;
            tracing::info!(user, broker_name, "deleted");
        }
        Ok(())
    }

    /// Writes the status if it has changed.
    async fn report(&self, progress: &Progress) -> Result<Action, PassError> {
        let (context, now) = (&self.shared.context, Timestamp::now());
        let after = status(self.user, progress, self.cluster.enforces_auth, now);
        if after != self.before {
            let applier = &context.applier;
            applier
                .write_status(self.user, &after, &context.metrics)
                .await?;
        }
        let resync = self.shared.resync();
        Ok(Action::requeue(again(
            self.user, progress, &after, resync, now,
        )))
    }

    /// Whether the last pass left nothing to do.
    fn was_settled(&self) -> bool {
        let (declared, rotation) = (&self.before.declared, self.before.rotation.as_ref());
        declared.is_ready()
            && declared.observed_generation == self.user.metadata.generation
            && rotation.is_none_or(|rotation| rotation.phase == KeyRotationPhase::Done)
    }

    async fn warn(&self, reason: &str, note: String) {
        let notice = Notice {
            warning: true,
            reason: reason.to_owned(),
            note,
        };
        self.shared.context.events.publish(self.user, &notice).await;
    }
}
