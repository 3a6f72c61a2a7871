//! Caches of API server objects, kept up to date on every replica of the operator. There is one watch per kind (and
//! namespace), and none waits for another.

mod watch;

use std::sync::Arc;

use futures::{Stream, StreamExt as _, pin_mut};
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{
    ConfigMap, PersistentVolumeClaim, Pod, PodSpec, Service, ServiceAccount,
};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1::NetworkPolicy;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kube::core::DeserializeGuard;
use kube::{Client, Resource, ResourceExt as _};
use tokio::sync::broadcast;
use tokio::task::JoinSet;

pub(crate) use self::watch::{Change, RETRY_MAX, follow};

use self::watch::{Selection, Watched};
use crate::cache::{Cache, Gap};
use crate::crd::RaftCluster;
use crate::metrics::Metrics;
use crate::names::{
    ANNOTATION_HOSTS, LABEL_CLUSTER, LABEL_GROUP, MANAGED_SELECTOR, POD_ANNOTATIONS,
};

/// Number of signals that a slow receiver may fall behind before it has to look at everything.
const SIGNALS_MAX: usize = 4096;

/// A resource that may fail to deserialize without affecting the others.
pub(crate) type Guarded = DeserializeGuard<RaftCluster>;

/// The watched namespaces.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Scope {
    /// All of them.
    All,
    /// Only these.
    Namespaces(Vec<String>),
}

impl Scope {
    /// Returns the scope for these namespaces; all of them if the list is empty.
    #[must_use]
    pub(crate) fn of(namespaces: &[String]) -> Self {
        match namespaces {
            [] => Self::All,
            names => Self::Namespaces(names.to_vec()),
        }
    }

    pub(crate) fn covers(&self, namespace: &str) -> bool {
        match self {
            Self::All => true,
            Self::Namespaces(names) => names.iter().any(|name| name == namespace),
        }
    }

    /// Returns an entry for each watch: `None` for all namespaces, or a single namespace.
    pub(crate) fn parts(&self) -> Vec<Option<String>> {
        match self {
            Self::All => vec![None],
            Self::Namespaces(names) => names.iter().cloned().map(Some).collect(),
        }
    }
}

/// The source of a signal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Source {
    /// A `RaftCluster`.
    Cluster,
    Pod,
    /// The slice of a leader Service.
    Slice,
    /// Any other child.
    Child,
    /// The report of a broker.
    Broker,
}

/// A notification that something has changed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Signal {
    /// Look at everything from this source, because its list was read again, or its watch has failed or recovered.
    All(Source),
    /// Look at this cluster, or this group of it.
    One {
        /// What has changed.
        source: Source,
        /// Namespace of the cluster.
        namespace: String,
        cluster: String,
        /// Name of the group, if the change concerns a single one.
        group: Option<String>,
    },
}

/// Broadcasts signals.
#[derive(Debug, Clone)]
pub struct Signals(broadcast::Sender<Signal>);

impl Default for Signals {
    fn default() -> Self {
        Self(broadcast::channel(SIGNALS_MAX).0)
    }
}

impl Signals {
    /// Sends a signal to all current receivers, if there are any.
    pub(crate) fn send(&self, signal: Signal) {
        // An error only means that there are no receivers.
        let _ = self.0.send(signal);
    }

    /// Returns a receiver of all signals sent from now on.
    #[must_use]
    pub(crate) fn listen(&self) -> broadcast::Receiver<Signal> {
        self.0.subscribe()
    }
}

/// All watched objects.
#[derive(Debug, Clone)]
pub struct Caches {
    /// `RaftCluster`s.
    pub(crate) clusters: Cache<Guarded>,
    /// Broker pods, trimmed to the fields that are read.
    pub(crate) pods: Cache<Pod>,
    /// Slices of leader Services.
    pub(crate) slices: Cache<EndpointSlice>,
    pub(crate) services: Cache<Service>,
    pub(crate) config_maps: Cache<ConfigMap>,
    pub(crate) stateful_sets: Cache<StatefulSet>,
    pub(crate) budgets: Cache<PodDisruptionBudget>,
    /// Claims of the brokers' volumes.
    pub(crate) claims: Cache<PersistentVolumeClaim>,
    pub(crate) accounts: Cache<ServiceAccount>,
    /// NetworkPolicies, which few clusters have.
    pub(crate) policies: Cache<NetworkPolicy>,
}

impl Caches {
    /// Returns the kinds of which the objects of a cluster are unknown.
    pub(crate) fn gaps(&self, namespace: &str, cluster: &str) -> Vec<Gap> {
        let reachable_for = self.clusters.current_for(namespace).unwrap_or_default();
        let gaps = [
            self.clusters.gap(namespace, cluster, reachable_for),
            self.pods.gap(namespace, cluster, reachable_for),
            self.slices.gap(namespace, cluster, reachable_for),
            self.services.gap(namespace, cluster, reachable_for),
            self.config_maps.gap(namespace, cluster, reachable_for),
            self.stateful_sets.gap(namespace, cluster, reachable_for),
            self.budgets.gap(namespace, cluster, reachable_for),
            self.claims.gap(namespace, cluster, reachable_for),
            self.accounts.gap(namespace, cluster, reachable_for),
            self.policies.gap(namespace, cluster, reachable_for),
        ];
        gaps.into_iter().flatten().collect()
    }

    /// Returns the `RaftCluster` with this name as an owner. While that kind is not followed, the slice that it owns
    /// still names it, so that leaders are published.
    pub(crate) fn owner(&self, namespace: &str, cluster: &str) -> Option<OwnerReference> {
        if let Some(found) = self.clusters.get(namespace, cluster) {
            return found.controller_owner_ref(&());
        }
        if self.clusters.current_for(namespace).is_some() {
            return None;
        }
        let slices = self.slices.of_cluster(namespace, cluster);
        let mut owners = slices.iter().flat_map(|slice| slice.owner_references());
        let owner = owners.find(|one| one.kind == Guarded::kind(&()) && one.name == cluster);
        owner.cloned()
    }
}

/// Starts all watches in `tasks`.
#[must_use]
pub fn start(
    client: &Client,
    scope: &Scope,
    signals: &Signals,
    metrics: &Arc<Metrics>,
    tasks: &mut JoinSet<&'static str>,
) -> Caches {
    let mut starter = Starter {
        client,
        scope,
        signals,
        metrics,
        tasks,
    };
    Caches {
        clusters: starter.watch(Source::Cluster, declared),
        pods: starter.watch(Source::Pod, || Selection {
            trim: trim_pod,
            ..managed()
        }),
        slices: starter.watch(Source::Slice, managed),
        services: starter.watch(Source::Child, managed),
        config_maps: starter.watch(Source::Child, managed),
        stateful_sets: starter.watch(Source::Child, managed),
        budgets: starter.watch(Source::Child, managed),
        claims: starter.watch(Source::Child, managed),
        accounts: starter.watch(Source::Child, managed),
        policies: starter.watch(Source::Child, managed),
    }
}

/// Selects all resources of a kind that users declare.
pub(crate) fn declared<K>() -> Selection<DeserializeGuard<K>> {
    Selection {
        labels: None,
        trim: |_| {},
        salvage: |invalid| Some(DeserializeGuard(Err(invalid))),
    }
}

/// Selects the objects that the operator manages.
fn managed<K>() -> Selection<K> {
    Selection {
        labels: Some(MANAGED_SELECTOR),
        trim: |_| {},
        salvage: |_| None,
    }
}

struct Starter<'a> {
    client: &'a Client,
    scope: &'a Scope,
    signals: &'a Signals,
    metrics: &'a Arc<Metrics>,
    tasks: &'a mut JoinSet<&'static str>,
}

impl Starter<'_> {
    fn watch<K: Watched>(&mut self, source: Source, selection: fn() -> Selection<K>) -> Cache<K> {
        let parts = self.scope.parts().into_iter().map(|namespace| {
            let (client, metrics) = (self.client.clone(), Arc::clone(self.metrics));
            let (part, changes) = follow(client, namespace, selection(), metrics);
            self.tasks
                .spawn(relay(source, changes, self.signals.clone()));
            part
        });
        Cache::new(parts.collect())
    }
}

/// Turns the changes of a watch into signals, until the process ends.
async fn relay<K: Watched>(
    source: Source,
    changes: impl Stream<Item = Change<K>>,
    signals: Signals,
) -> &'static str {
    pin_mut!(changes);
    while let Some(change) = changes.next().await {
        let signal = match change {
            Change::Applied(object) | Change::Deleted(object) => signal(source, &object),
            Change::Listed | Change::State => Some(Signal::All(source)),
        };
        if let Some(signal) = signal {
            signals.send(signal);
        }
    }
    "a watch"
}

fn signal<K: Resource>(source: Source, object: &K) -> Option<Signal> {
    let cluster = match source {
        Source::Cluster => object.meta().name.clone(),
        _ => label(object, LABEL_CLUSTER).map(str::to_owned),
    };
    Some(Signal::One {
        source,
        namespace: object.namespace()?,
        cluster: cluster?,
        group: label(object, LABEL_GROUP).map(str::to_owned),
    })
}

/// Returns the value of a label.
pub(crate) fn label<'a, K: Resource>(object: &'a K, key: &str) -> Option<&'a str> {
    object.meta().labels.as_ref()?.get(key).map(String::as_str)
}

/// Trims a pod to the fields that are read. Pods are the most numerous and largest objects, and only the node is read
/// from their specification.
pub(crate) fn trim_pod(pod: &mut Pod) {
    if let Some(spec) = &mut pod.spec {
        *spec = PodSpec {
            node_name: spec.node_name.take(),
            ..PodSpec::default()
        };
    }
    if let Some(annotations) = &mut pod.metadata.annotations {
        annotations
            .retain(|name, _| name == ANNOTATION_HOSTS || POD_ANNOTATIONS.contains(&name.as_str()));
    }
}
