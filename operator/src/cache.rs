//! The objects of one kind as watches keep them, indexed by cluster: reconciling one cluster does not touch the objects
//! of others, however many there are.
//!
//! A cache that is not listed or not followed has a [`Gap`]: what it lacks is unknown, not absent.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    fmt::Debug,
    mem::{discriminant, take},
    sync::Arc,
    time::Duration,
};

use kube::{
    Resource,
    core::error_boundary::InvalidObject,
    runtime::reflector::{ObjectRef, Store},
};
use parking_lot::RwLock;
use tokio::{sync::watch, time::Instant};

use crate::{
    names::LABEL_CLUSTER,
    streams::{RETRY_MAX, label},
};

/// How long a watch must be refused before a status says so. An API server that starts refuses for a moment.
const REFUSAL_GRACE: Duration = Duration::from_secs(8);
/// The same for a list that is under way, or gets no answer.
const SILENCE_GRACE: Duration = Duration::from_secs(30);

const _: () = assert!(RETRY_MAX.as_secs() < REFUSAL_GRACE.as_secs());

/// What a watch is doing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Phase {
    Listing,
    /// It has a complete list and follows the changes.
    Current,
    /// The API server has answered with this error.
    Refused(String),
    /// There is no usable answer; holds the reason.
    Unanswered(String),
}

impl Phase {
    pub(crate) fn failure(&self) -> Option<&str> {
        match self {
            Self::Listing | Self::Current => None,
            Self::Refused(why) | Self::Unanswered(why) => Some(why),
        }
    }
}

/// How far the cache of a watch can be believed.
#[derive(Debug, Clone)]
pub(crate) struct WatchState {
    pub(crate) phase: Phase,
    /// When that phase began.
    pub(crate) since: Instant,
    /// Whether a list has ever been complete.
    pub(crate) is_listed: bool,
    /// Objects that the store lacks or has in an older version, by namespace and name.
    pub(crate) undecodable: BTreeMap<(String, String), InvalidObject>,
}

impl WatchState {
    pub(crate) fn new(phase: Phase) -> Self {
        Self {
            is_listed: phase == Phase::Current,
            phase,
            since: Instant::now(),
            undecodable: BTreeMap::new(),
        }
    }

    pub(crate) fn enter(&mut self, phase: Phase) {
        if discriminant(&phase) != discriminant(&self.phase) {
            self.since = Instant::now();
        }
        self.phase = phase;
    }
}

/// A kind of which the objects of a cluster are unknown.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Gap {
    pub(crate) kind: String,
    pub(crate) message: String,
    /// Whether it is more than the moment that a start or a new list takes.
    pub(crate) is_lasting: bool,
}

impl Gap {
    pub(crate) fn is_of<K: Resource<DynamicType = ()>>(&self) -> bool {
        self.kind == K::kind(&())
    }
}

/// The objects of one kind, over all watched namespaces.
#[derive(Clone)]
pub(crate) struct Cache<K: Resource<DynamicType = ()> + Clone + 'static> {
    parts: Vec<Part<K>>,
}

/// A single watch, over all namespaces or over one.
#[derive(Clone)]
pub(crate) struct Part<K: Resource<DynamicType = ()> + Clone + 'static> {
    pub(crate) namespace: Option<String>,
    pub(crate) store: Store<K>,
    pub(crate) members: Members,
    pub(crate) state: watch::Receiver<WatchState>,
}

impl<K: Resource<DynamicType = ()> + Clone + 'static> Part<K> {
    /// Waits until the initial list is complete. Returns false if the watch has ended.
    pub(crate) async fn listed(&self) -> bool {
        self.store.wait_until_ready().await.is_ok()
    }

    /// Returns why the objects of a cluster are unknown. `reachable_for` is how long the API server is known to work:
    /// after its outage, the watches come back one by one.
    pub(crate) fn gap(
        &self,
        namespace: &str,
        cluster: &str,
        reachable_for: Duration,
    ) -> Option<Gap> {
        let (state, kind, plural) = (self.state.borrow(), K::kind(&()), K::plural(&()));
        let age = state.since.elapsed();
        let is_silent = age.min(reachable_for) >= SILENCE_GRACE;
        let cannot = |why: &str| format!("the operator cannot watch {plural}: {why}");
        let (message, is_lasting) = match &state.phase {
            Phase::Listing => (cannot("their list does not arrive"), is_silent),
            Phase::Unanswered(why) => (cannot(why), is_silent),
            Phase::Refused(why) => (cannot(why), age >= REFUSAL_GRACE),
            Phase::Current => {
                let mut all = state.undecodable.iter();
                let ((_, name), invalid) = all.find(|((of, _), invalid)| {
                    let labels = invalid.metadata.labels.as_ref();
                    let label = labels.and_then(|labels| labels.get(LABEL_CLUSTER));
                    of == namespace && label.is_some_and(|label| label == cluster)
                })?;
                let error = &invalid.error;
                (
                    format!("the operator cannot read {kind} {name}: {error}"),
                    true,
                )
            }
        };
        Some(Gap {
            kind: kind.into_owned(),
            message,
            is_lasting,
        })
    }
}

impl<K: Resource<DynamicType = ()> + Clone + 'static> Debug for Cache<K> {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "Cache<{}>", K::kind(&()))
    }
}

impl<K: Resource<DynamicType = ()> + Clone + 'static> Cache<K> {
    pub(crate) fn new(parts: Vec<Part<K>>) -> Self {
        Self { parts }
    }

    fn part(&self, namespace: &str) -> Option<&Part<K>> {
        let covers = |scope: &Option<String>| scope.as_ref().is_none_or(|name| name == namespace);
        self.parts.iter().find(|part| covers(&part.namespace))
    }

    /// Returns the object with this name.
    #[must_use]
    pub(crate) fn get(&self, namespace: &str, name: &str) -> Option<Arc<K>> {
        let store = &self.part(namespace)?.store;
        store.get(&ObjectRef::new(name).within(namespace))
    }

    /// Returns the objects labelled with the cluster, by name.
    #[must_use]
    pub(crate) fn of_cluster(&self, namespace: &str, cluster: &str) -> Vec<Arc<K>> {
        let Some(part) = self.part(namespace) else {
            return Vec::new();
        };
        let names = part.members.of(namespace, cluster).into_iter();
        let objects =
            names.filter_map(|name| part.store.get(&ObjectRef::new(&name).within(namespace)));
        objects
            .filter(|object| label(&**object, LABEL_CLUSTER) == Some(cluster))
            .collect()
    }

    /// Returns every object. Not meant for reconciling a single cluster.
    #[must_use]
    pub(crate) fn all(&self) -> Vec<Arc<K>> {
        let parts = self.parts.iter();
        parts.flat_map(|part| part.store.state()).collect()
    }

    pub(crate) fn parts(&self) -> &[Part<K>] {
        &self.parts
    }

    /// Whether the objects of a namespace have ever been listed.
    pub(crate) fn is_listed(&self, namespace: &str) -> bool {
        let part = self.part(namespace);
        part.is_some_and(|part| part.state.borrow().is_listed)
    }

    /// Returns how long the objects of a namespace have been followed without a break; `None` if they are not.
    pub(crate) fn current_for(&self, namespace: &str) -> Option<Duration> {
        let state = self.part(namespace)?.state.borrow();
        (state.phase == Phase::Current).then(|| state.since.elapsed())
    }

    /// See [`Part::gap`].
    pub(crate) fn gap(
        &self,
        namespace: &str,
        cluster: &str,
        reachable_for: Duration,
    ) -> Option<Gap> {
        self.part(namespace)?.gap(namespace, cluster, reachable_for)
    }
}

/// Namespace and name of a cluster.
type Owner = (String, String);

/// The names of the objects of each cluster. Written by a watch and shared with its readers. May contain objects that
/// are already gone from the store.
#[derive(Debug, Clone, Default)]
pub(crate) struct Members(Arc<RwLock<HashMap<Owner, BTreeSet<String>>>>);

impl Members {
    fn of(&self, namespace: &str, cluster: &str) -> BTreeSet<String> {
        let members = self.0.read();
        let owner = (namespace.to_owned(), cluster.to_owned());
        members.get(&owner).cloned().unwrap_or_default()
    }

    fn write(&self) -> parking_lot::RwLockWriteGuard<'_, HashMap<Owner, BTreeSet<String>>> {
        self.0.write()
    }

    /// Adds an object. Ignores objects without a cluster label.
    pub(crate) fn add<K: Resource>(&self, object: &K) {
        if let Some((owner, name)) = place(object) {
            self.write().entry(owner).or_default().insert(name);
        }
    }

    /// Removes an object.
    pub(crate) fn remove<K: Resource>(&self, object: &K) {
        let Some((owner, name)) = place(object) else {
            return;
        };
        let mut members = self.write();
        if let Some(names) = members.get_mut(&owner) {
            names.remove(&name);
            if names.is_empty() {
                members.remove(&owner);
            }
        }
    }

    /// Replaces the index by `listed`, which was built from a new list, and leaves `listed` empty.
    pub(crate) fn begin_anew(&self, listed: &Self) {
        let listed = take(&mut *listed.write());
        *self.write() = listed;
    }
}

/// Returns the cluster that an object belongs to, and the object's name.
fn place<K: Resource>(object: &K) -> Option<(Owner, String)> {
    let (metadata, cluster) = (object.meta(), label(object, LABEL_CLUSTER)?);
    let owner = (metadata.namespace.clone()?, cluster.to_owned());
    Some((owner, metadata.name.clone()?))
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::ConfigMap;
    use kube::runtime::{reflector, watcher::Event};
    use serde_json::json;

    use super::*;

    fn object(namespace: &str, name: &str, cluster: &str) -> ConfigMap {
        let labels = json!({LABEL_CLUSTER: cluster});
        let metadata = json!({"namespace": namespace, "name": name, "labels": labels});
        serde_json::from_value(json!({"metadata": metadata})).unwrap()
    }

    #[test]
    fn a_cluster_has_its_own_objects_and_none_that_are_gone() {
        let (store, mut writer) = reflector::store::<ConfigMap>();
        let members = Members::default();
        let (_, state) = watch::channel(WatchState::new(Phase::Current));
        let cache = Cache::new(vec![Part {
            namespace: None,
            store,
            members: members.clone(),
            state,
        }]);
        let names = |namespace: &str, cluster: &str| {
            let found = cache.of_cluster(namespace, cluster);
            let names = found.iter().map(|one| one.metadata.name.clone().unwrap());
            names.collect::<Vec<_>>()
        };
        let listed = Members::default();
        writer.apply_watcher_event(&Event::Init);
        for (namespace, name) in [("mq", "b"), ("mq", "a"), ("other", "c")] {
            let object = object(namespace, name, "orders");
            listed.add(&object);
            writer.apply_watcher_event(&Event::InitApply(object));
        }
        writer.apply_watcher_event(&Event::InitDone);
        members.begin_anew(&listed);
        assert_eq!(names("mq", "orders"), ["a", "b"]);
        assert_eq!(names("other", "orders"), ["c"]);
        assert_eq!(cache.all().len(), 3);

        // Relabelled by hand for another cluster: the old one no longer has it.
        let moved = object("mq", "a", "bills");
        writer.apply_watcher_event(&Event::Apply(moved.clone()));
        members.add(&moved);
        assert_eq!(names("mq", "orders"), ["b"]);
        assert_eq!(names("mq", "bills"), ["a"]);
        writer.apply_watcher_event(&Event::Delete(moved.clone()));
        assert!(
            names("mq", "bills").is_empty(),
            "the store knows it already"
        );
        members.remove(&moved);
        assert_eq!(members.of("mq", "bills"), BTreeSet::new());
        members.begin_anew(&Members::default());
        assert!(names("mq", "orders").is_empty());
    }
}
