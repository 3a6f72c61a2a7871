//! The endpoint fast path: sends clients to the leader of every group. It runs on every replica of the operator, holds
//! no lease and does not wait for a reconcile. One actor per group owns the streams to its brokers and is the only
//! writer of its slice. Services for external listeners follow that slice (see `outside`).
//!
//! It works from pods rather than specifications, so a new leader is published even for a group whose resource is
//! unreadable or paused. It waits for no list but that of the pods in the group's own namespace.

mod actor;
pub(crate) mod decide;
mod due;
mod hosts;
mod legacy;
mod outside;
mod relabel;
mod seen;
mod silent;
mod slice;
mod write;

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    net::IpAddr,
    sync::Arc,
    time::Duration,
};

use k8s_openapi::{
    api::{
        core::v1::{Endpoints, Pod},
        discovery::v1::EndpointSlice,
    },
    apimachinery::pkg::apis::meta::v1::OwnerReference,
};
use kube::Client;
use parking_lot::RwLock;
use tokio::{
    sync::{broadcast, watch},
    task::JoinHandle,
};

use self::{decide::Kind, due::Writers};
use crate::{
    brokers::{Diagnosis, Keyring, NodeView, Role},
    crd::InheritedMetadata,
    metrics::Metrics,
    names::{ANNOTATION_LEADER_PORT, GroupId, LABEL_CLUSTER, LABEL_GROUP, LABEL_LISTENER},
    streams::{Caches, Signal, Signals, Source, label},
};

/// A pod that may be published.
#[derive(Debug, Clone, PartialEq, Eq)]
struct PodInfo {
    name: String,
    uid: String,
    ip: IpAddr,
    node: Option<String>,
    /// Port for clients that look for the leader, if the broker has a separate one.
    leader_port: Option<u16>,
    terminating: bool,
}

/// What the actor of a group needs from the API server.
#[derive(Debug, Clone, Default, PartialEq)]
struct Feed {
    pods: Vec<PodInfo>,
    slice: Option<Arc<EndpointSlice>>,
    /// Whether slices are followed. If not, a missing `slice` means nothing.
    is_slice_known: bool,
    /// The owning resource. While it is `None`, nothing is written.
    owner: Option<OwnerReference>,
    /// What the slice inherits from its Service.
    inherited: InheritedMetadata,
}

/// The state of a broker, as reported by its stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum BrokerState {
    /// Not known yet.
    Connecting,
    /// Its newest status.
    Live(Arc<NodeView>),
    /// The broker cannot be reached; holds the reason.
    Unreachable(String),
}

/// A broker as seen by the fast path.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct BrokerView {
    /// Address of its pod.
    pub(crate) ip: IpAddr,
    /// State of the broker.
    pub(crate) state: BrokerState,
}

/// What is published for a group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PublishedView {
    /// The address; `None` in an emptied slice.
    pub(crate) ip: Option<IpAddr>,
    /// Whether it is the address of the leader rather than of a stand-in.
    pub(crate) is_leader: bool,
    /// Newest term whose leader was published; 0 if there was none.
    pub(crate) term: u64,
    /// Node id of that leader; 0 if there was none.
    pub(crate) leader: u64,
}

/// A group as seen by the fast path.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct GroupView {
    /// Brokers by pod name.
    pub(crate) brokers: BTreeMap<String, BrokerView>,
    /// What is published; `None` before the first time.
    pub(crate) published: Option<PublishedView>,
    /// Why the API server refuses to publish what is due, in its words.
    pub(crate) refusal: Option<String>,
}

impl GroupView {
    /// Returns the address of the leader if it has a quorum.
    #[must_use]
    pub(crate) fn leader(&self) -> Option<IpAddr> {
        let brokers = self.brokers.values();
        let leaders = brokers.filter_map(|broker| match &broker.state {
            BrokerState::Live(view) if view.role == Role::Leader && view.has_quorum => {
                Some((view.term, broker.ip))
            }
            _ => None,
        });
        leaders.max().map(|(_, ip)| ip)
    }
}

/// What is wrong at the brokers of a group, by pod name.
pub(crate) type Diagnoses = BTreeMap<String, Diagnosis>;

/// What an actor shows of its group.
#[derive(Debug, Default)]
struct Shown {
    view: Arc<GroupView>,
    diagnoses: Diagnoses,
}

/// The groups as seen by the fast path, shared with the reconciler, which only reads them.
#[derive(Debug, Clone, Default)]
pub(crate) struct Views(Arc<RwLock<HashMap<GroupId, watch::Receiver<Shown>>>>);

impl Views {
    /// Returns the newest view of a group; empty if it has no pods.
    #[must_use]
    pub(crate) fn get(&self, group: &GroupId) -> Arc<GroupView> {
        let views = self.0.read();
        views
            .get(group)
            .map(|view| Arc::clone(&view.borrow().view))
            .unwrap_or_default()
    }

    pub(crate) fn diagnoses(&self, group: &GroupId) -> Diagnoses {
        let views = self.0.read();
        let shown = views
            .get(group)
            .map(|shown| shown.borrow().diagnoses.clone());
        shown.unwrap_or_default()
    }

    fn has_heard(&self, group: &GroupId) -> bool {
        let brokers = &self.get(group).brokers;
        let is_open = |broker: &BrokerView| broker.state == BrokerState::Connecting;
        !brokers.is_empty() && !brokers.values().any(is_open)
    }

    fn insert(&self, group: GroupId, view: watch::Receiver<Shown>) {
        let mut views = self.0.write();
        views.insert(group, view);
    }

    fn remove(&self, group: &GroupId) {
        let mut views = self.0.write();
        views.remove(group);
    }
}

/// Longest wait for the first reports of brokers. A stream opens within milliseconds.
const FIRST_REPORTS_TIMEOUT: Duration = Duration::from_secs(3);

/// Whether the pods of a cluster have just been listed, and some of their brokers would wrongly seem unreachable.
pub(crate) fn awaits_first_reports(
    caches: &Caches,
    views: &Views,
    namespace: &str,
    cluster: &str,
) -> bool {
    let time = caches.pods.current_for(namespace);
    if time.is_some_and(|time| time >= FIRST_REPORTS_TIMEOUT) {
        return false;
    }
    let pods = caches.pods.of_cluster(namespace, cluster);
    let with_address = pods.iter().filter(|pod| pod_info(pod).is_some());
    let mut groups = with_address.filter_map(|pod| group_of(pod));
    groups.any(|group| !views.has_heard(&group))
}

/// State shared by all actors.
#[derive(Clone)]
struct Shared {
    client: Client,
    signals: Signals,
    metrics: Arc<Metrics>,
    keyring: Keyring,
}

/// An actor and its feed. Dropping it ends the actor.
struct Running<F> {
    feed: watch::Sender<F>,
    task: JoinHandle<()>,
}

impl<F: PartialEq> Running<F> {
    fn tell(&self, feed: F) {
        self.feed.send_if_modified(|before| {
            let is_news = *before != feed;
            *before = feed;
            is_news
        });
    }
}

impl<F> Drop for Running<F> {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Starts the actors and feeds them.
pub(crate) struct Supervisor {
    shared: Shared,
    caches: Caches,
    views: Views,
    groups: BTreeMap<GroupId, Running<Feed>>,
    outside: Writers<EndpointSlice>,
    legacy: Writers<Endpoints>,
    labels: Writers<relabel::Relabel>,
    /// By the first group of each cluster.
    hosts: Writers<hosts::Hosts>,
}

impl std::fmt::Debug for Supervisor {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "Supervisor of {} groups", self.groups.len())
    }
}

impl Supervisor {
    /// Creates a supervisor over the objects in `caches`.
    #[must_use]
    pub(crate) fn new(
        client: Client,
        caches: Caches,
        signals: Signals,
        views: Views,
        metrics: Arc<Metrics>,
    ) -> Self {
        Self {
            shared: Shared {
                keyring: Keyring::new(client.clone(), caches.clone()),
                client,
                signals,
                metrics,
            },
            caches,
            views,
            groups: BTreeMap::new(),
            outside: Writers::new(),
            legacy: Writers::new(),
            labels: Writers::new(),
            hosts: Writers::new(),
        }
    }

    /// Returns the keys with which it reaches brokers.
    #[must_use]
    pub(crate) fn keyring(&self) -> Keyring {
        self.shared.keyring.clone()
    }

    /// Runs until the process ends.
    pub(crate) async fn run(mut self) -> &'static str {
        let mut signals = self.shared.signals.listen();
        self.look_at_all();
        loop {
            match signals.recv().await {
                Ok(Signal::One {
                    source: Source::Pod | Source::Slice | Source::Child,
                    namespace,
                    cluster,
                    group: Some(group),
                }) => self.look_at(GroupId {
                    namespace,
                    cluster,
                    group,
                }),
                Ok(Signal::One {
                    source: Source::Cluster | Source::Child,
                    namespace,
                    cluster,
                    ..
                }) => {
                    for group in self.groups_of(&namespace, &cluster) {
                        self.look_at(group);
                    }
                }
                Ok(Signal::All(Source::Broker) | Signal::One { .. }) => {}
                Ok(Signal::All(_)) | Err(broadcast::error::RecvError::Lagged(_)) => {
                    self.look_at_all();
                }
                Err(broadcast::error::RecvError::Closed) => return "the signals",
            }
        }
    }

    fn look_at_all(&mut self) {
        for group in self.known_groups() {
            self.look_at(group);
        }
    }

    /// Returns the groups that have pods or an actor.
    fn known_groups(&self) -> BTreeSet<GroupId> {
        let pods = self.caches.pods.all();
        let with_pods = pods.iter().filter_map(|pod| group_of(pod));
        let with_actor = self
            .groups
            .keys()
            .chain(self.outside.0.keys())
            .chain(self.hosts.0.keys());
        with_pods.chain(with_actor.cloned()).collect()
    }

    /// Like `known_groups`, for a single cluster.
    fn groups_of(&self, namespace: &str, cluster: &str) -> BTreeSet<GroupId> {
        let pods = self.caches.pods.of_cluster(namespace, cluster);
        let with_pods = pods.iter().filter_map(|pod| group_of(pod));
        let with_actor = of_cluster(&self.groups, namespace, cluster);
        let with_actor = with_actor.chain(of_cluster(&self.outside.0, namespace, cluster));
        let with_actor = with_actor.chain(of_cluster(&self.hosts.0, namespace, cluster));
        with_pods.chain(with_actor.cloned()).collect()
    }

    fn look_at(&mut self, group: GroupId) {
        let feed = self.feed(&group);
        self.look_outside(&group, feed.slice.as_deref());
        self.look_at_hosts(&group);
        if feed.pods.is_empty() {
            if self.groups.remove(&group).is_some() {
                self.views.remove(&group);
                self.shared.metrics.forget_group(&group);
            }
            return;
        }
        match self.groups.get(&group) {
            Some(running) => running.tell(feed),
            None => self.start(group, feed),
        }
    }

    /// Updates the Services for external listeners from `leader`, the slice of the leader Service, and from the pods.
    fn look_outside(&mut self, group: &GroupId, leader: Option<&EndpointSlice>) {
        let caches = &self.caches;
        let mut services = caches.services.of_cluster(&group.namespace, &group.cluster);
        let inside = Some(group.leader());
        services.retain(|service| {
            outside::is_shared(service)
                || label(&**service, LABEL_GROUP) == Some(&group.group)
                    && (label(&**service, LABEL_LISTENER).is_some()
                        || service.metadata.name == inside)
        });
        // The shared Service alone would keep the writers of a removed group running.
        if services.iter().all(|service| outside::is_shared(service))
            || !caches.slices.is_listed(&group.namespace)
        {
            self.outside.set(&self.shared, group, None);
            self.legacy.set(&self.shared, group, None);
            self.labels.set(&self.shared, group, None);
            return;
        }
        let pods = caches.pods.of_cluster(&group.namespace, &group.cluster);
        let aims = outside::aims(group, &pods, leader);
        let known = |name: &str| caches.slices.get(&group.namespace, name);
        let due = outside::due(group, &services, &aims, known);
        self.outside.set(&self.shared, group, Some(due));
        let mut slices = caches.slices.of_cluster(&group.namespace, &group.cluster);
        let legacy = services
            .iter()
            .filter_map(|service| legacy::wanted(service, &slices));
        self.legacy.set(&self.shared, group, Some(legacy.collect()));
        // A group would not hear that its patch for the slice of another is no longer due.
        slices.retain(|slice| label(&**slice, LABEL_GROUP) == Some(&group.group));
        let patches = relabel::due(&services, &slices);
        self.labels.set(&self.shared, group, Some(patches));
    }

    /// Updates the hosts files in the cluster of a group.
    fn look_at_hosts(&mut self, group: &GroupId) {
        let cluster = self.caches.clusters.get(&group.namespace, &group.cluster);
        let first = cluster
            .and_then(|cluster| Some(cluster.0.as_ref().ok()?.spec.groups.first()?.name.clone()));
        let Some(first) = first else {
            return self.hosts.set(&self.shared, group, None);
        };
        let first = GroupId {
            group: first,
            ..group.clone()
        };
        let pods = self
            .caches
            .pods
            .of_cluster(&group.namespace, &group.cluster);
        self.hosts
            .set(&self.shared, &first, Some(hosts::due(&first, &pods)));
    }

    fn start(&mut self, group: GroupId, feed: Feed) {
        let (feed, receiver) = watch::channel(feed);
        let (view, views) = watch::channel(Shown::default());
        let actor = actor::Actor::new(group.clone(), self.shared.clone(), receiver, view);
        let task = tokio::spawn(actor.run());
        self.views.insert(group.clone(), views);
        self.groups.insert(group, Running { feed, task });
    }

    fn feed(&self, group: &GroupId) -> Feed {
        let pods = self
            .caches
            .pods
            .of_cluster(&group.namespace, &group.cluster);
        let mut pods: Vec<PodInfo> = pods
            .iter()
            .filter(|pod| label(&***pod, LABEL_GROUP) == Some(&group.group))
            .filter_map(|pod| pod_info(pod))
            .collect();
        pods.sort_by(|left, right| left.name.cmp(&right.name));
        let is_slice_known = self.caches.slices.current_for(&group.namespace).is_some();
        let slice = pods.first().and_then(|pod| {
            let name = slice::name(group, pod.ip);
            self.caches.slices.get(&group.namespace, &name)
        });
        let service = self.caches.services.get(&group.namespace, &group.leader());
        let of_service = service.map(|service| InheritedMetadata::of(&service.metadata));
        let of_slice = || Some(InheritedMetadata::of(&slice.as_ref()?.metadata));
        Feed {
            inherited: of_service.or_else(of_slice).unwrap_or_default(),
            pods,
            slice,
            is_slice_known,
            owner: self.caches.owner(&group.namespace, &group.cluster),
        }
    }
}

/// Returns the groups of a map that belong to a cluster.
fn of_cluster<'a, V>(
    groups: &'a BTreeMap<GroupId, V>,
    namespace: &'a str,
    cluster: &'a str,
) -> impl Iterator<Item = &'a GroupId> {
    let first = GroupId {
        namespace: namespace.to_owned(),
        cluster: cluster.to_owned(),
        group: String::new(),
    };
    let groups = groups.range(first..).map(|(group, _)| group);
    groups.take_while(move |group| group.namespace == namespace && group.cluster == cluster)
}

fn group_of(pod: &Pod) -> Option<GroupId> {
    Some(GroupId {
        namespace: pod.metadata.namespace.clone()?,
        cluster: label(pod, LABEL_CLUSTER)?.to_owned(),
        group: label(pod, LABEL_GROUP)?.to_owned(),
    })
}

/// Returns the pod if it has an address and its containers may run. Readiness does not matter: a broker becomes ready
/// through what is done here.
fn pod_info(pod: &Pod) -> Option<PodInfo> {
    let status = pod.status.as_ref()?;
    if matches!(status.phase.as_deref(), Some("Succeeded" | "Failed")) {
        return None;
    }
    let annotations = pod.metadata.annotations.as_ref();
    let leader_port = annotations.and_then(|all| all.get(ANNOTATION_LEADER_PORT));
    Some(PodInfo {
        leader_port: leader_port.and_then(|port| port.parse().ok()),
        name: pod.metadata.name.clone()?,
        uid: pod.metadata.uid.clone()?,
        ip: status.pod_ip.as_ref()?.parse().ok()?,
        node: pod.spec.as_ref().and_then(|spec| spec.node_name.clone()),
        terminating: pod.metadata.deletion_timestamp.is_some(),
    })
}

impl PublishedView {
    fn of(published: &decide::Published) -> Self {
        Self {
            ip: published.ip,
            is_leader: published.kind == Kind::Leader,
            term: published.term,
            leader: published.leader,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_has_its_own_groups_and_not_those_of_names_beside_it() {
        let id = |namespace: &str, cluster: &str, group: &str| GroupId {
            namespace: namespace.to_owned(),
            cluster: cluster.to_owned(),
            group: group.to_owned(),
        };
        let groups = [
            id("mq", "order", "z"),
            id("mq", "orders", "a"),
            id("mq", "orders", "b"),
            id("mq", "orders-2", "a"),
            id("mq2", "orders", "a"),
        ];
        let groups: BTreeMap<GroupId, ()> = groups.into_iter().map(|group| (group, ())).collect();
        let found = of_cluster(&groups, "mq", "orders").map(|group| &*group.group);
        assert_eq!(found.collect::<Vec<_>>(), ["a", "b"]);
    }
}
