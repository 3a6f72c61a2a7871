//! Runs the four steps for one resource at a time: observe, validate, plan, apply. Only the operator that holds the
//! lease does this; anything that must not happen twice has its own guard.

use std::{
    collections::HashMap,
    convert::Infallible,
    sync::Arc,
    time::{Duration, Instant},
};

use futures::{
    FutureExt as _, StreamExt as _,
    future::BoxFuture,
    stream::{self, BoxStream},
};
use k8s_openapi::jiff::Timestamp;
use kube::{
    ResourceExt as _,
    runtime::{
        controller::{self, Action, Error as ControllerError},
        reflector::{ObjectRef, Store},
    },
};
use parking_lot::Mutex;
use thiserror::Error;
use tokio::sync::{broadcast, watch};

use crate::{
    apply::{Applier, ApplyError, Written},
    brokers::Keyring,
    calm::LeaderTenures,
    crd::{RaftCluster, RaftClusterStatus, WhenScaled},
    endpoints::{Views, awaits_first_reports},
    events::Events,
    forget,
    metrics::Metrics,
    observe::{World, diagnose},
    owner::Owner,
    plan::{Failure, Input, Notice, Plan, Step, fill_modes, plan, plan_invalid},
    refusals::Refusals,
    restores::Restores,
    secrets::SecretStore,
    stranded,
    streams::{Caches, Guarded, Signal, Signals},
    tenants::{self, Tenants},
    topics::Topics,
    validate::{Defaults, Invalid, ValidCluster, validate},
};

/// Number of resources that are reconciled concurrently. A pass takes milliseconds; the limit only matters when brokers
/// are slow to answer, for example while forming a group.
pub(crate) const CONCURRENCY: u16 = 16;

/// Signals about one resource within this time lead to a single pass: a StatefulSet alone causes a dozen. The endpoint
/// fast path is not debounced.
const DEBOUNCE: Duration = Duration::from_millis(100);

/// Back-off after a first failure, doubled up to [`RETRY_MAX`].
const RETRY_MIN: Duration = Duration::from_millis(500);
/// Longest back-off after a failure.
const RETRY_MAX: Duration = Duration::from_mins(5);
/// Longest back-off after the API server has refused something. Passes that are triggered by changes count as attempts
/// too, and a person who has fixed the cause is waiting for the next one.
const REFUSED_MAX: Duration = Duration::from_secs(30);
/// Back-off after the first conflict with another writer of the resource, whose change is about to arrive here. It is
/// doubled as well, so that a lagging watch or a very active writer does not cause ten writes a second.
const CONFLICT_AGAIN: Duration = Duration::from_millis(100);

/// Number of consecutive failures before an Event reports that a group cannot be changed. A few are normal.
const EVENT_AFTER_FAILURES: u32 = 5;

/// Interval between passes over a resource that another installation of the operator manages.
const OTHERS_AGAIN: Duration = Duration::from_secs(30);

/// Interval between looks at a cluster of which too little is known. A watch that recovers wakes it earlier.
const UNKNOWN_AGAIN: Duration = Duration::from_secs(2);

/// Why a pass has failed.
#[derive(Debug, Error)]
pub(crate) enum ReconcileError {
    /// An object could not be serialized to JSON.
    #[error("write an object as JSON: {0}")]
    Json(#[from] serde_json::Error),
    /// A part of the plan could not be applied.
    #[error(transparent)]
    Apply(#[from] ApplyError),
}

impl ReconcileError {
    fn reason(&self) -> &'static str {
        match self {
            Self::Json(_) => "Json",
            Self::Apply(error) => error.reason(),
        }
    }
}

/// State shared by all passes.
#[derive(Debug)]
pub struct Context {
    /// Finds out why pods cannot be created.
    pub(crate) refusals: Refusals,
    /// Finds out what archives have for new groups.
    pub(crate) restores: Restores,
    /// Keeps tenants within their rights.
    pub(crate) tenants: Tenants,
    /// The watched objects.
    pub(crate) caches: Caches,
    /// The groups as seen by the fast path.
    pub(crate) views: Views,
    /// Writes objects and statuses.
    pub(crate) applier: Applier,
    /// Lets the operator into secured brokers.
    pub(crate) keyring: Keyring,
    pub(crate) secrets: SecretStore,
    pub(crate) events: Events,
    /// Recognizes resources of other installations.
    pub(crate) owner: Owner,
    /// Metrics.
    pub(crate) metrics: Arc<Metrics>,
    /// Values for fields that resources leave open.
    pub(crate) defaults: Defaults,
    /// Settings for topics and consumer groups.
    pub(crate) topics: Topics,
    /// Consecutive failures by namespace and name, which kube's error policy does not count. Entries of deleted
    /// resources are removed.
    pub(crate) failures: Mutex<HashMap<(String, String), u32>>,
    /// The last valid specification, by namespace and name. It stays in effect while the current one is invalid.
    pub(crate) buildable: Mutex<HashMap<(String, String), ValidCluster>>,
    /// Failed steps that are still due, by namespace and name.
    pub(crate) failed_steps: Mutex<HashMap<(String, String), Vec<Failure>>>,
    /// How long leaders have been stable.
    pub(crate) calm: LeaderTenures,
}

impl Context {
    fn failures(&self) -> parking_lot::MutexGuard<'_, HashMap<(String, String), u32>> {
        self.failures.lock()
    }

    fn buildable(&self) -> parking_lot::MutexGuard<'_, HashMap<(String, String), ValidCluster>> {
        self.buildable.lock()
    }

    fn failed_steps(&self) -> parking_lot::MutexGuard<'_, HashMap<(String, String), Vec<Failure>>> {
        self.failed_steps.lock()
    }

    /// Takes the step of a plan, if there is one. A refusal becomes part of the next status.
    async fn take(
        &self,
        cluster: &ValidCluster,
        plan: &Plan,
        key: &(String, String),
    ) -> Result<(), ApplyError> {
        if let Some(Step::BalanceLeaders { group, .. }) = &plan.step {
            self.calm.moved(group);
        }
        let taken = match &plan.step {
            Some(step) => {
                self.applier
                    .take_if_admitted(cluster, step, &self.metrics)
                    .await
            }
            None => Ok(()),
        };
        let failures = failures_after(plan, &taken);
        if failures.is_empty() {
            self.failed_steps().remove(key);
        } else {
            self.failed_steps().insert(key.clone(), failures);
        }
        taken
    }

    /// Drops the state of a deleted resource. With several watched namespaces, the queue of each one is also told of
    /// resources in the others, and does not find them.
    fn forget(&self, namespace: &str, name: &str) {
        if self.caches.clusters.get(namespace, name).is_some() {
            return;
        }
        let key = (namespace.to_owned(), name.to_owned());
        self.failures().remove(&key);
        self.buildable().remove(&key);
        self.failed_steps().remove(&key);
        self.secrets.forget(&key);
        self.restores.forget(&key);
        self.tenants.forget(&key);
        self.applier.forget(namespace, name);
        self.calm.forget(namespace, name);
        self.metrics.cluster(namespace, name, None);
    }
}

/// Returns the failed steps after that of a plan was tried, the most recent one last.
fn failures_after(plan: &Plan, taken: &Result<(), ApplyError>) -> Vec<Failure> {
    let mut failures = plan.failures.clone();
    let Some(step) = &plan.step else {
        return failures;
    };
    let (group, name) = (&step.group().group, step.name());
    failures.retain(|failure| failure.group != *group || failure.step != name);
    if let Err(error) = taken {
        let is_refusal = matches!(error, ApplyError::Api { .. });
        failures.push(Failure {
            group: group.clone(),
            step: name,
            refused: is_refusal.then(|| error.to_string()),
        });
    }
    failures
}

/// Reconciles the resources that signals name until `stop` turns true, then finishes the passes in progress.
pub async fn run(context: Arc<Context>, signals: Signals, stop: watch::Receiver<bool>) {
    // Since this operator last held the lease, another one may have applied newer specifications, and pods that were
    // down may have been up.
    context.buildable().clear();
    context.calm.clear();
    context.secrets.clear();
    context.restores.clear();
    context.tenants.clear();
    let config = controller::Config::default()
        .concurrency(CONCURRENCY)
        .debounce(DEBOUNCE);
    let runs = context.caches.clusters.parts().iter().map(|part| {
        let mut stop = stop.clone();
        let stopped = async move {
            // An error means that the sender is gone, so the process is stopping too.
            let _ = stop.wait_for(|stop| *stop).await;
        };
        let stopped = stopped.boxed().shared();
        // kube would wait for the first list even after a stop.
        let listed = stream::once(part.listed()).take_until(stopped.clone());
        let (context, signals, config) = (&context, &signals, &config);
        let passes = listed.flat_map(move |_| {
            controller::applier(
                |cluster, context| reconcile(cluster, context).boxed(),
                after_error,
                Arc::clone(context),
                part.store.clone(),
                queue(part.store.clone(), signals).take_until(stopped.clone()),
                config.clone(),
            )
        });
        passes.boxed()
    });
    let mut results = stream::select_all(runs);
    while let Some(result) = results.next().await {
        match result {
            // Failures are logged where they are retried.
            Ok(_) | Err(ControllerError::ReconcilerFailed(..)) => {}
            // The resource has no finalizer, so no pass sees its deletion; it is noticed here.
            Err(ControllerError::ObjectNotFound(gone)) => {
                context.forget(gone.namespace.as_deref().unwrap_or_default(), &gone.name);
            }
            Err(error) => tracing::warn!(%error, "reconcile"),
        }
    }
}

type Request = Result<ObjectRef<Guarded>, Infallible>;

/// Returns the resources to reconcile: all of them at first, then those that signals name.
fn queue(store: Store<Guarded>, signals: &Signals) -> BoxStream<'static, Request> {
    let signals = signals.listen();
    let first = stream::iter(all(&store));
    let later = stream::unfold((store, signals), |(store, mut signals)| async move {
        let requests = match signals.recv().await {
            Ok(Signal::One {
                namespace, cluster, ..
            }) => vec![Ok(ObjectRef::new(&cluster).within(&namespace))],
            Ok(Signal::All(_)) | Err(broadcast::error::RecvError::Lagged(_)) => all(&store),
            Err(broadcast::error::RecvError::Closed) => return None,
        };
        Some((stream::iter(requests), (store, signals)))
    });
    first.chain(later.flatten()).boxed()
}

fn all(store: &Store<Guarded>) -> Vec<Request> {
    let objects = store.state();
    objects
        .iter()
        .map(|object| Ok(ObjectRef::from_obj(&**object)))
        .collect()
}

fn reconcile(
    cluster: Arc<Guarded>,
    context: Arc<Context>,
) -> BoxFuture<'static, Result<Action, ReconcileError>> {
    async move {
        let started = Instant::now();
        let result = match &cluster.0 {
            Ok(resource) => Box::pin(pass(&cluster, resource, &context)).await,
            Err(invalid) => {
                // The definition is newer or older than this operator, or the resource is malformed; only its author
                // can help.
                let notice = Notice {
                    warning: true,
                    reason: "Unreadable".to_owned(),
                    note: format!("this operator cannot read the resource: {}", invalid.error),
                };
                context.events.publish(&*cluster, &notice).await;
                Ok(Action::await_change())
            }
        };
        let failure = result.as_ref().err().map(ReconcileError::reason);
        context.metrics.reconciled(started.elapsed(), failure);
        let failures = context.failures().get(&key(&cluster)).copied();
        match &result {
            Ok(_) => {
                context.failures().remove(&key(&cluster));
            }
            Err(error) if !is_told(error, failures.unwrap_or_default()) => {}
            Err(error) => {
                let notice = Notice {
                    warning: true,
                    reason: error.reason().to_owned(),
                    note: error.to_string(),
                };
                context.events.publish(&*cluster, &notice).await;
            }
        }
        show(&cluster, &context);
        result
    }
    .boxed()
}

/// One pass.
async fn pass(
    guarded: &Guarded,
    cluster: &RaftCluster,
    context: &Context,
) -> Result<Action, ReconcileError> {
    if cluster.metadata.deletion_timestamp.is_some() {
        // Children are garbage-collected with their owner. Writing them now would only delay that.
        return Ok(Action::await_change());
    }
    let blank = RaftClusterStatus::default();
    let before = cluster.status.as_ref().unwrap_or(&blank);
    let owner = before.operator.as_deref();
    if !context.owner.may_manage(owner).await {
        let notice = managed_by(owner, context.owner.me(), cluster);
        context.events.publish(guarded, &notice).await;
        return Ok(Action::requeue(OTHERS_AGAIN));
    }
    let now = Timestamp::now();
    let (valid, invalid) = match validate(cluster, &context.defaults) {
        Ok(valid) => {
            context.buildable().insert(key(guarded), valid.clone());
            (valid, None)
        }
        Err(invalid) => {
            // Objects are kept as the last valid specification describes them.
            let last = context.buildable().get(&key(guarded)).cloned();
            // An earlier resource may have had the same name.
            let uid = cluster.metadata.uid.as_ref();
            let Some(last) = last.filter(|last| Some(&last.owner.uid) == uid) else {
                refuse(guarded, cluster, before, &invalid, context).await?;
                return Ok(Action::await_change());
            };
            (overruled(last, cluster), Some(invalid))
        }
    };
    let (caches, views) = (&context.caches, &context.views);
    let is_early = awaits_first_reports(caches, views, &valid.namespace, &valid.name);
    let mut world = diagnose(&valid, caches, views)?;
    // If that lasts, `stale` writes the status.
    if is_early || world.diagnostics.holds() {
        return Ok(Action::requeue(UNKNOWN_AGAIN));
    }
    let valid = match fill_modes(valid, before, &world) {
        Ok(valid) => valid,
        Err(invalid) => {
            refuse(guarded, cluster, before, &invalid, context).await?;
            return Ok(Action::await_change());
        }
    };
    stranded::note(&context.topics.client, &context.caches, &valid, &mut world).await;
    context.calm.note(&valid, &mut world);
    let diagnostics = world.diagnostics.clone();
    context.refusals.note(&valid, &mut world).await;
    context.secrets.note(&valid, before, &mut world).await;
    tenants::note(context, &valid, before, &mut world).await;
    // An invalid specification may be meant to name another archive.
    if invalid.is_none() {
        let (restores, keyring) = (&context.restores, &context.keyring);
        restores.note(keyring, &valid, before, &mut world).await;
    }
    let invalid = invalid.as_ref();
    let (mut plan, refused) =
        Box::pin(plan_and_apply(&valid, invalid, before, world, now, context)).await?;
    context
        .restores
        .note_left_out(&valid, before, &mut plan.status);
    plan.status.operator = Some(context.owner.me().to_owned());
    report(guarded, cluster, before, &plan, context).await?;
    if invalid.is_none() {
        forget::absent_names(context, (cluster, &valid), &diagnostics).await;
    }
    context.take(&valid, &plan, &key(guarded)).await?;
    match refused {
        // The status reports it, and retries back off.
        Some(error) => Err(error.into()),
        None => Ok(Action::requeue(plan.again)),
    }
}

/// Returns the last valid specification, with the parts of an invalid one that count all the same.
fn overruled(mut last: ValidCluster, newest: &RaftCluster) -> ValidCluster {
    // A mistake elsewhere must not keep a person from pausing, or from keeping the volumes. Nor may it release what a
    // pause has held back.
    last.spec.paused |= newest.spec.paused;
    if newest.spec.storage.when_deleted == WhenScaled::Retain {
        last.spec.storage.when_deleted = WhenScaled::Retain;
    }
    // The resources of tenants go by the newest list.
    last.spec.tenants.clone_from(&newest.spec.tenants);
    last.generation = newest.metadata.generation;
    last
}

/// Reports a specification from which no objects can be built.
async fn refuse(
    guarded: &Guarded,
    cluster: &RaftCluster,
    before: &RaftClusterStatus,
    invalid: &Invalid,
    context: &Context,
) -> Result<(), ReconcileError> {
    let generation = cluster.metadata.generation;
    let mut plan = plan_invalid(invalid, before, generation, Timestamp::now());
    plan.status.operator = Some(context.owner.me().to_owned());
    report(guarded, cluster, before, &plan, context).await
}

/// The Event about a resource of another installation. An operator that may only read its own namespaces cannot see
/// whether that installation is gone.
fn managed_by(owner: Option<&str>, me: &str, cluster: &RaftCluster) -> Notice {
    let (name, namespace) = (cluster.name_any(), cluster.namespace().unwrap_or_default());
    Notice {
        warning: true,
        reason: "OtherOperator".to_owned(),
        note: format!(
            "the operator of {} manages this resource, and that of {me} leaves it alone: let each watch \
             namespaces of its own, or remove one. If the first one is gone and nothing happens within two \
             minutes: `kubectl patch raft {name} --subresource=status --type=merge -p \
             '{{\"status\":{{\"operator\":null}}}}' -n {namespace}`",
            owner.unwrap_or_default()
        ),
    }
}

/// Plans a pass and writes its objects. An object that turns out to block a needed name is added to the world, and the
/// plan is repeated so that it reports this. The loop is bounded because each round finds another name. Errors of the
/// API server become part of the plan's status; the first one is also returned.
async fn plan_and_apply(
    cluster: &ValidCluster,
    invalid: Option<&Invalid>,
    status: &RaftClusterStatus,
    mut world: World,
    now: Timestamp,
    context: &Context,
) -> Result<(Plan, Option<ApplyError>), ReconcileError> {
    let key = (cluster.namespace.clone(), cluster.name.clone());
    let failures = context.failed_steps().get(&key).cloned();
    let failures = failures.unwrap_or_default();
    loop {
        let input = Input {
            cluster,
            invalid,
            status,
            world: &world,
            refused: &[],
            failures: &failures,
            now,
        };
        let plan_now = plan(input)?;
        let written = context
            .applier
            .apply_all(cluster, &plan_now.apply, &world, &context.metrics)
            .await?;
        let Written { taken, mut refused } = written;
        if let Some((key, found)) = taken {
            world.children.insert(key, found);
            continue;
        }
        for (group, uid) in &plan_now.remove {
            let applier = &context.applier;
            match applier.remove_policy(group, uid, &context.metrics).await {
                Ok(()) => {}
                Err(error) if error.is_of_server() => refused.push(error),
                Err(error) => return Err(error.into()),
            }
        }
        for write in &plan_now.secrets {
            match context.secrets.write(cluster, write, &world).await {
                Ok(()) => context.metrics.written("Secret"),
                Err(error) if error.is_of_server() => {
                    refused.push(error);
                    break;
                }
                Err(error) => return Err(error.into()),
            }
        }
        if refused.is_empty() {
            return Ok((plan_now, None));
        }
        let texts: Vec<String> = refused.iter().map(ToString::to_string).collect();
        let input = Input {
            refused: &texts,
            ..input
        };
        let told = plan(input)?;
        return Ok((told, refused.into_iter().next()));
    }
}

/// Writes the status if it has changed, and publishes Events.
pub(crate) async fn report(
    guarded: &Guarded,
    cluster: &RaftCluster,
    before: &RaftClusterStatus,
    plan: &Plan,
    context: &Context,
) -> Result<(), ReconcileError> {
    if *before == plan.status {
        return Ok(());
    }
    context
        .applier
        .write_status(cluster, &plan.status, &context.metrics)
        .await?;
    for notice in &plan.notices {
        context.events.publish(guarded, notice).await;
    }
    Ok(())
}

/// Updates the metrics with the conditions and the groups of a cluster.
fn show(cluster: &Guarded, context: &Context) {
    let (namespace, name) = key(cluster);
    // The status may have been written in the meantime. A deleted cluster is removed from the metrics.
    let newest = context.caches.clusters.get(&namespace, &name);
    let conditions = newest.as_ref().map(|newest| {
        let status = newest.0.as_ref().ok();
        let status = status.and_then(|cluster| cluster.status.as_ref());
        status.map_or(&[][..], |status| &status.conditions)
    });
    context.metrics.cluster(&namespace, &name, conditions);
    if let Some(Ok(newest)) = newest.as_ref().map(|newest| &newest.0) {
        let should_run = !newest.spec.hibernate && newest.metadata.deletion_timestamp.is_none();
        let groups = newest.spec.groups.iter().filter(|_| should_run);
        let groups: Vec<&str> = groups.map(|group| group.name.as_str()).collect();
        context.metrics.expect_groups(&namespace, &name, &groups);
        let groups = newest.status.iter().flat_map(|status| &status.groups);
        let claims = groups.flat_map(|group| group.deleted_claims.clone());
        context
            .metrics
            .deleted_claims(&namespace, &name, claims.collect());
    }
}

/// Whether an Event should report a failure, given the number of consecutive failures.
fn is_told(error: &ReconcileError, failures: u32) -> bool {
    match error {
        ReconcileError::Apply(ApplyError::Conflict) => false,
        ReconcileError::Apply(ApplyError::Declined(_)) => failures >= EVENT_AFTER_FAILURES,
        ReconcileError::Apply(_) | ReconcileError::Json(_) => true,
    }
}

fn after_error(cluster: Arc<Guarded>, error: &ReconcileError, context: Arc<Context>) -> Action {
    let object = ObjectRef::from_obj(&*cluster);
    let mut failures = context.failures();
    let count = failures.entry(key(&cluster)).or_default();
    *count = count.saturating_add(1);
    let is_conflict = matches!(error, ReconcileError::Apply(error) if error.is_conflict());
    let is_refusal = matches!(error, ReconcileError::Apply(error) if error.is_of_server());
    let longest = if is_refusal { REFUSED_MAX } else { RETRY_MAX };
    let wait = wait_after(is_conflict, *count).min(longest);
    if is_conflict {
        tracing::debug!(%object, %error, failures = *count, "reconcile: looking again");
    } else {
        tracing::warn!(%object, %error, failures = *count, "reconcile: trying again");
    }
    Action::requeue(wait)
}

/// Returns the back-off after this many consecutive failures, 1 or more.
pub(crate) fn wait_after(is_conflict: bool, failures: u32) -> Duration {
    let first = if is_conflict {
        CONFLICT_AGAIN
    } else {
        RETRY_MIN
    };
    let doubled = 2_u32.saturating_pow(failures.saturating_sub(1));
    first.saturating_mul(doubled).min(RETRY_MAX)
}

fn key(cluster: &Guarded) -> (String, String) {
    (cluster.namespace().unwrap_or_default(), cluster.name_any())
}

#[cfg(test)]
#[path = "reconcile_test.rs"]
mod tests;
