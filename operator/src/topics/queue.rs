//! Triggers passes: when a resource has changed, when another one that declares the same name has changed, and when a
//! cluster has changed in a way that its resources have waited for.

use std::collections::HashMap;
use std::convert::Infallible;
use std::sync::Arc;

use futures::stream::{self, BoxStream, Stream, StreamExt as _};
use kube::core::DeserializeGuard;
use kube::runtime::reflector::{ObjectRef, Store};
use kube::{Resource, ResourceExt as _};
use tokio::sync::{broadcast, mpsc};

use super::Shared;
use super::claims::Key;
use super::kinds::Reconciled;
use crate::plan::declared::{ClusterFacts, wakes};
use crate::streams::{Change, Signal, Source};

/// A resource that is due.
pub(super) type Due<K> = Result<ObjectRef<DeserializeGuard<K>>, Infallible>;

/// Collects the resources that are due. Owns one watch, and is the only writer of the claims of its namespaces.
pub(super) struct Queue<K: Reconciled> {
    /// The namespace of the watch; `None` for all.
    pub(super) namespace: Option<String>,
    /// Its resources that a change in another watch affects, and the way to those of the others.
    pub(super) woken: mpsc::UnboundedReceiver<Key>,
    pub(super) others: Arc<HashMap<Option<String>, mpsc::UnboundedSender<Key>>>,
    pub(super) shared: Arc<Shared>,
    pub(super) store: Store<DeserializeGuard<K>>,
    pub(super) events: BoxStream<'static, Change<DeserializeGuard<K>>>,
    pub(super) signals: broadcast::Receiver<Signal>,
    /// Clusters as they were when their resources were last woken, by namespace and name.
    pub(super) clusters: HashMap<(String, String), ClusterFacts>,
}

impl<K: Reconciled> Queue<K> {
    /// Returns an endless stream of due resources.
    pub(super) fn into_stream(self) -> impl Stream<Item = Due<K>> + Send {
        let batches = stream::unfold(self, |mut queue| async move {
            let due = queue.next().await?;
            Some((stream::iter(due.into_iter().map(Ok)), queue))
        });
        batches.flatten()
    }

    fn covers(&self, namespace: &str) -> bool {
        self.namespace.as_ref().is_none_or(|own| own == namespace)
    }

    async fn next(&mut self) -> Option<Vec<ObjectRef<DeserializeGuard<K>>>> {
        let concerned = tokio::select! {
            biased;
            signal = self.signals.recv() => match signal {
                // The ConfigMap with the CA is a child without a group.
                Ok(Signal::One { source: Source::Cluster, namespace, cluster, .. }
                    | Signal::One { source: Source::Child, namespace, cluster, group: None }) => {
                    // Every watch gets the signal.
                    let mut concerned = self.see_cluster(&namespace, &cluster);
                    concerned.retain(|(namespace, _)| self.covers(namespace));
                    concerned
                }
                Ok(Signal::All(Source::Cluster | Source::Child)) | Err(broadcast::error::RecvError::Lagged(_)) => {
                    let before = std::mem::replace(&mut self.clusters, self.shared.clusters());
                    if before == self.clusters { Vec::new() } else { self.all() }
                }
                Ok(_) => return Some(Vec::new()),
                Err(broadcast::error::RecvError::Closed) => return None,
            },
            event = self.events.next() => match event? {
                Change::Applied(resource) => self.see(&resource),
                Change::Deleted(resource) => self.shared.claims().forget(&key(&resource)),
                Change::Listed => self.begin_anew(),
                // Passes that have found the cache stale are repeated by themselves.
                Change::State => return Some(Vec::new()),
            },
            woken = self.woken.recv() => vec![woken?],
        };
        self.shared.count();
        let mut due = Vec::new();
        for (namespace, name) in concerned {
            if self.covers(&namespace) {
                due.push(ObjectRef::new(&name).within(&namespace));
            } else if let Some(other) = self.others.get(&Some(namespace.clone())) {
                // An error means that the operator is stopping.
                let _ = other.send((namespace, name));
            }
        }
        Some(due)
    }

    fn see(&self, resource: &DeserializeGuard<K>) -> Vec<Key> {
        let mut claims = self.shared.claims();
        match &resource.0 {
            Ok(resource) => claims.note(resource),
            // What it declares is unknown now, which a pass reports.
            Err(_) => [claims.forget(&key(resource)), vec![key(resource)]].concat(),
        }
    }

    /// Returns the resources of a cluster if it has changed in a way that matters to them.
    fn see_cluster(&mut self, namespace: &str, cluster: &str) -> Vec<Key> {
        let key = (namespace.to_owned(), cluster.to_owned());
        let now = self.shared.cluster(namespace, cluster);
        let before = match &now {
            Some(now) => self.clusters.insert(key, now.clone()),
            None => {
                self.shared.leaders.forget(namespace, cluster);
                self.clusters.remove(&key)
            }
        };
        if !wakes(before.as_ref(), now.as_ref()) {
            return Vec::new();
        }
        self.shared.claims().of_cluster(namespace, cluster)
    }

    /// Rebuilds the index after a new list, which does not report deletions one by one.
    fn begin_anew(&mut self) -> Vec<Key> {
        self.clusters = self.shared.clusters();
        let mut claims = self.shared.claims();
        let mut concerned = claims.forget_all(|namespace| self.covers(namespace));
        for resource in self.store.state() {
            if let Ok(resource) = &resource.0 {
                concerned.extend(claims.note(resource));
            }
        }
        concerned.retain(|(namespace, _)| !self.covers(namespace));
        [concerned, self.all()].concat()
    }

    fn all(&self) -> Vec<Key> {
        self.store
            .state()
            .iter()
            .map(|resource| key(&**resource))
            .collect()
    }
}

fn key(resource: &impl Resource) -> Key {
    (
        resource.namespace().unwrap_or_default(),
        resource.name_any(),
    )
}
