//! Topics and consumer groups declared by `RaftTopic` and `RaftGroup` resources. Every broker name of their cluster
//! gets them, and changes made elsewhere are undone.
//!
//! Only the operator that holds the lease watches these resources. `plan::declared` and `plan::writes` decide; this module
//! gathers the input and carries them out. A limited number of resources is processed concurrently, over one connection
//! to each leader.

mod claims;
mod kinds;
mod pass;
mod queue;

use std::{
    collections::{BTreeSet, HashMap},
    hash::{BuildHasher as _, RandomState},
    sync::Arc,
    time::Duration,
};

use futures::{FutureExt as _, StreamExt as _, future};
use kube::{
    Client, ResourceExt as _,
    core::DeserializeGuard,
    runtime::{
        controller::{self, Action, Error as ControllerError},
        reflector::Store,
    },
};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{mpsc, watch};

use self::{
    claims::Claims,
    pass::{finalizers_with, pass},
    queue::Queue,
};
pub(crate) use self::{
    kinds::Reconciled,
    pass::{PassError, problem},
};
use crate::{
    apply::{ApplyError, Custom},
    brokers::{
        BrokerError,
        topics::{Leader, Leaders},
    },
    cache::{Cache, Gap},
    crd::{RaftGroup, RaftTopic},
    endpoints::awaits_first_reports,
    metrics::{ClusterResource, ResourceSource},
    names::{self, GroupId},
    plan::declared::{Access, ClusterFacts, Outcome, Standing},
    reconcile::{Context, wait_after},
    streams::{Scope, Signals, declared, follow},
};

/// Number of resources of one kind that are processed concurrently. A pass takes a few milliseconds. A hanging leader
/// delays it by seconds, until the status stream reports the leader as lost.
const CONCURRENCY: u16 = 16;

/// Changes of one resource within this time lead to a single pass.
const DEBOUNCE: Duration = Duration::from_millis(50);

/// Longest back-off after a failure. A resource that is being deleted delays the deletion of its namespace.
const RETRY_MAX: Duration = Duration::from_secs(30);

/// Number of attempts before the status reports unreachable brokers for something that was ready. An election is over
/// sooner, and need not be reported.
const TRIES_BEFORE_REPORT: u32 = 3;

/// Settings: what is watched, and how often it is compared with the brokers.
#[derive(Clone)]
pub(crate) struct Topics {
    /// The API server.
    pub(crate) client: Client,
    /// The watched namespaces.
    pub(crate) scope: Scope,
    /// Interval between comparisons of a resource that is as specified.
    pub(crate) resync: Duration,
}

impl std::fmt::Debug for Topics {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "Topics every {:?}", self.resync)
    }
}

/// State shared by all passes over one kind. Its locks are held briefly, and never together.
pub(crate) struct Shared {
    pub(crate) context: Arc<Context>,
    leaders: Arc<Leaders>,
    kind: String,
    resync: Duration,
    claims: Mutex<Claims>,
    /// Consecutive failures, by namespace and name.
    failures: Mutex<HashMap<(String, String), u32>>,
    /// Number of ready and of other resources, as last added to the metrics.
    counted: Mutex<(usize, usize)>,
}

impl Shared {
    fn claims(&self) -> MutexGuard<'_, Claims> {
        self.claims.lock()
    }

    fn failures(&self) -> MutexGuard<'_, HashMap<(String, String), u32>> {
        self.failures.lock()
    }

    /// Returns the current facts about a cluster.
    pub(crate) fn cluster(&self, namespace: &str, name: &str) -> Option<ClusterFacts> {
        let cluster = self.context.caches.clusters.get(namespace, name)?;
        let mut facts = ClusterFacts::of(cluster.0.as_ref().ok());
        let maps = &self.context.caches.config_maps;
        let ca = maps.current_for(namespace);
        let ca = ca.and_then(|_| maps.get(namespace, &names::ca(name)));
        facts.ca = ca.and_then(|ca| ca.data.as_ref()?.get("ca.crt").cloned());
        Some(facts)
    }

    /// Returns the facts about all clusters, by namespace and name.
    fn clusters(&self) -> HashMap<(String, String), ClusterFacts> {
        let clusters = self.context.caches.clusters.all();
        let clusters = clusters.iter().filter_map(|cluster| {
            let key = (cluster.namespace().unwrap_or_default(), cluster.name_any());
            self.cluster(&key.0, &key.1).map(|facts| (key, facts))
        });
        clusters.collect()
    }

    /// Returns the cluster of a resource, as far as its namespace may use it.
    pub(crate) fn access(&self, resource: &impl Reconciled) -> Access {
        let (home, name) = (resource.home(), resource.cluster());
        let namespace = resource.namespace().unwrap_or_default();
        Access::of(&namespace, (&home, name), self.cluster(&home, name))
    }

    /// Returns what a pass over a resource needs and does not know. Without its cluster, for example, it would let go of a
    /// resource that is being deleted.
    fn gap<K: Reconciled>(&self, resource: &K, own: &Cache<DeserializeGuard<K>>) -> Option<Gap> {
        let (namespace, cluster) = (resource.home(), resource.cluster());
        if !self.context.topics.scope.covers(&namespace) {
            return Some(Gap {
                kind: "RaftCluster".to_owned(),
                message: format!(
                    "the operator does not watch namespace {namespace}: add it to watchNamespaces of the operator's chart"
                ),
                is_lasting: true,
            });
        }
        let caches = &self.context.caches;
        let reachable_for = caches.clusters.current_for(&namespace).unwrap_or_default();
        let pods = caches.pods.gap(&namespace, cluster, reachable_for);
        let maps = caches.config_maps.gap(&namespace, cluster, reachable_for);
        own.gap(
            &resource.namespace().unwrap_or_default(),
            cluster,
            reachable_for,
        )
        // The owner of the cluster may declare the same name.
        .or_else(|| own.gap(&namespace, cluster, reachable_for))
        .or_else(|| caches.clusters.gap(&namespace, cluster, reachable_for))
        // Brokers are reached at the last known addresses, and users keep the CA that they have.
        .or(pods.filter(|_| !caches.pods.is_listed(&namespace)))
        .or(maps.filter(|gap| !gap.is_lasting))
    }

    /// Whether the leaders of the cluster of a resource are about to be known.
    fn is_early(&self, resource: &impl Reconciled) -> bool {
        let Context { caches, views, .. } = &*self.context;
        awaits_first_reports(caches, views, &resource.home(), resource.cluster())
    }

    /// Whether this installation is in charge of a resource, which is so if it is in charge of its cluster.
    async fn may_manage(&self, resource: &impl Reconciled) -> bool {
        let cluster = self.cluster(&resource.home(), resource.cluster());
        let operator = cluster.and_then(|cluster| cluster.operator);
        self.context.owner.may_manage(operator.as_deref()).await
    }

    /// Returns the rank of a resource among those that declare the same name.
    pub(crate) fn standing<K: Reconciled>(&self, resource: &K, cluster: &ClusterFacts) -> Standing {
        let (home, name) = (resource.home(), resource.name_at_brokers());
        self.claims().standing(resource, |namespace| {
            let tenant = cluster.tenant(namespace);
            namespace == home || tenant.is_some_and(|tenant| K::is_name_of(tenant, &name))
        })
    }

    /// Returns the time until a resource that is as specified is compared again.
    pub(crate) fn resync(&self) -> Duration {
        jittered(self.resync)
    }

    /// Returns the leader of a broker name in the cluster of a resource.
    pub(crate) fn leader(
        &self,
        resource: &impl Reconciled,
        broker_name: &str,
    ) -> Result<Leader, BrokerError> {
        let group = group_of(resource, broker_name);
        let leader = self.context.views.get(&group).leader();
        self.leaders
            .at(&group, leader.ok_or(BrokerError::NoLeader)?)
    }

    /// Returns those of the broker names whose leaders report that they have joined the catalog. Earlier releases do not.
    fn in_catalog(&self, resource: &impl Reconciled, broker_names: &[String]) -> BTreeSet<String> {
        let has_joined = |name: &&String| {
            let diagnoses = self.context.views.diagnoses(&group_of(resource, name));
            let mut reports = diagnoses.values().filter_map(|one| one.catalog.as_ref());
            reports.any(|catalog| catalog.has_joined)
        };
        broker_names.iter().filter(has_joined).cloned().collect()
    }

    /// Fails for the first few passes that find brokers unreachable, so that they are repeated instead of reported.
    pub(crate) fn outwait_election(
        &self,
        resource: &impl Reconciled,
        outcome: &Outcome,
    ) -> Result<(), PassError> {
        let key = (
            resource.namespace().unwrap_or_default(),
            resource.name_any(),
        );
        let tries = self.failures().get(&key).copied().unwrap_or(0);
        match outcome.problems().iter().find(|problem| problem.is_away()) {
            Some(away) if tries < TRIES_BEFORE_REPORT => Err(PassError::Away(away.message.clone())),
            _ => Ok(()),
        }
    }

    /// Adds or removes our finalizer. Returns whether that was a change, which triggers another pass.
    pub(crate) async fn set_finalizer(
        &self,
        resource: &impl Custom,
        wanted: bool,
    ) -> Result<bool, ApplyError> {
        let Some(finalizers) = finalizers_with(resource.finalizers(), wanted) else {
            return Ok(false);
        };
        let Context {
            applier, metrics, ..
        } = &*self.context;
        applier
            .set_finalizers(resource, &finalizers, metrics)
            .await?;
        Ok(true)
    }

    /// Updates the metrics with the number of ready resources.
    fn count(&self) {
        let now = self.claims().counts();
        let mut counted = self.counted.lock();
        let before = std::mem::replace(&mut *counted, now);
        for (is_ready, before, now) in [(true, before.0, now.0), (false, before.1, now.1)] {
            let change = i64::try_from(now).unwrap_or(0) - i64::try_from(before).unwrap_or(0);
            self.context.metrics.declared(&self.kind, is_ready, change);
        }
    }
}

fn group_of(resource: &impl Reconciled, broker_name: &str) -> GroupId {
    GroupId {
        namespace: resource.home(),
        cluster: resource.cluster().to_owned(),
        group: broker_name.to_owned(),
    }
}

impl ResourceSource for Shared {
    fn resources(&self, visit: &mut dyn FnMut(ClusterResource<'_>)) {
        self.claims().resources(&self.kind).for_each(visit);
    }
}

/// Manages all topics and consumer groups until `stop` turns true, then finishes the passes in progress.
pub async fn run(context: Arc<Context>, signals: Signals, stop: watch::Receiver<bool>) {
    let leaders = Arc::new(Leaders::new(context.keyring.clone()));
    future::join(
        attend::<RaftTopic>(&context, &leaders, &signals, &stop),
        attend::<RaftGroup>(&context, &leaders, &signals, &stop),
    )
    .await;
}

/// Like [`attend`], with connections of its own.
pub(crate) async fn attend_apart<K: Reconciled>(
    context: &Arc<Context>,
    signals: &Signals,
    stop: &watch::Receiver<bool>,
) {
    let leaders = Arc::new(Leaders::new(context.keyring.clone()));
    attend::<K>(context, &leaders, signals, stop).await;
}

/// Manages the resources of one kind until `stop` turns true.
async fn attend<K: Reconciled>(
    context: &Arc<Context>,
    leaders: &Arc<Leaders>,
    signals: &Signals,
    stop: &watch::Receiver<bool>,
) {
    let Topics {
        client,
        scope,
        resync,
    } = &context.topics;
    let config = controller::Config::default()
        .concurrency(CONCURRENCY)
        .debounce(DEBOUNCE);
    let shared = Arc::new(Shared {
        context: Arc::clone(context),
        leaders: Arc::clone(leaders),
        kind: K::kind(&()).into_owned(),
        resync: *resync,
        claims: Mutex::default(),
        failures: Mutex::default(),
        counted: Mutex::default(),
    });
    context.metrics.show_resources(Arc::downgrade(&shared));
    let (mut parts, mut watches, mut senders) = (Vec::new(), Vec::new(), HashMap::new());
    for namespace in scope.parts() {
        let (metrics, (sender, woken)) = (Arc::clone(&context.metrics), mpsc::unbounded_channel());
        let (part, events) = follow(client.clone(), namespace.clone(), declared::<K>(), metrics);
        senders.insert(namespace.clone(), sender);
        watches.push((namespace, part.store.clone(), events, woken));
        parts.push(part);
    }
    let (cache, senders) = (Arc::new(Cache::new(parts)), Arc::new(senders));
    let runs = watches
        .into_iter()
        .map(|(namespace, store, events, woken)| {
            let (shared, cache) = (Arc::clone(&shared), Arc::clone(&cache));
            let queue = Queue {
                namespace,
                woken,
                others: Arc::clone(&senders),
                shared: Arc::clone(&shared),
                store: store.clone(),
                events: events.boxed(),
                signals: signals.listen(),
                clusters: HashMap::new(),
            };
            let stopped = stopped(stop.clone()).boxed();
            let passes = controller::applier(
                move |resource, shared| pass(resource, Arc::clone(&cache), shared).boxed(),
                after_error,
                Arc::clone(&shared),
                store.clone(),
                queue.into_stream().take_until(stopped),
                config.clone(),
            );
            let passes = passes.for_each(move |result| {
                // Failures are logged where they are retried.
                if let Err(ControllerError::ObjectNotFound(gone)) = result {
                    let key = (gone.namespace.unwrap_or_default(), gone.name);
                    shared.failures().remove(&key);
                }
                future::ready(())
            });
            future::select(passes.boxed(), unheard(stop.clone(), store).boxed())
        });
    future::join_all(runs).await;
}

async fn stopped(mut stop: watch::Receiver<bool>) {
    // An error means that the sender is gone, so the process is stopping too.
    let _ = stop.wait_for(|stop| *stop).await;
}

/// Returns on a stop before the initial list is complete, for example because the definitions are not installed. No
/// pass has begun then, but kube would wait for the list forever.
async fn unheard<K: Reconciled>(stop: watch::Receiver<bool>, store: Store<DeserializeGuard<K>>) {
    stopped(stop).await;
    if store.wait_until_ready().now_or_never().is_some() {
        future::pending::<()>().await;
    }
}

fn after_error<K: Reconciled>(
    resource: Arc<DeserializeGuard<K>>,
    error: &PassError,
    shared: Arc<Shared>,
) -> Action {
    let key = (
        resource.namespace().unwrap_or_default(),
        resource.name_any(),
    );
    let mut failures = shared.failures();
    let count = failures.entry(key).or_default();
    *count = count.saturating_add(1);
    let wait = wait_after(error.is_conflict(), *count).min(RETRY_MAX);
    let (kind, name) = (&shared.kind, resource.name_any());
    if error.is_usual() {
        tracing::debug!(kind, name, %error, failures = *count, "reconcile: trying again");
    } else {
        tracing::warn!(kind, name, %error, failures = *count, "reconcile: trying again");
    }
    Action::requeue(wait)
}

/// Returns `resync`, varied by up to a quarter, so that resources that started together spread out.
fn jittered(resync: Duration) -> Duration {
    let random = RandomState::new().hash_one(0) % 501;
    resync.saturating_mul(750 + u32::try_from(random).unwrap_or(0)) / 1_000
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_spread_around_the_one_that_was_asked_for() {
        let resync = Duration::from_secs(120);
        let times: Vec<Duration> = (0..100).map(|_| jittered(resync)).collect();
        let bounds = Duration::from_secs(90)..=Duration::from_secs(150);
        assert!(times.iter().all(|time| bounds.contains(time)), "{times:?}");
        assert!(times.iter().any(|time| *time != times[0]));
    }
}
