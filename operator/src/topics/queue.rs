//! Triggers passes: when a resource has changed, when another one that declares the same name has changed, and when a
//! cluster has changed in a way that its resources have waited for.

use std::collections::HashMap;
use std::convert::Infallible;
use std::sync::Arc;

use futures::stream::{self, BoxStream, Stream, StreamExt as _};
use kube::ResourceExt as _;
use kube::core::DeserializeGuard;
use kube::runtime::reflector::{ObjectRef, Store};
use tokio::sync::broadcast;

use super::Shared;
use super::claims::Claims;
use super::kinds::Reconciled;
use crate::plan::declared::{ClusterFacts, wakes};
use crate::streams::{Change, Signal, Source};

/// A resource that is due.
pub(super) type Due<K> = Result<ObjectRef<DeserializeGuard<K>>, Infallible>;

/// Collects the resources that are due. Owns the watch, and is the only writer of the claims.
pub(super) struct Queue<K: Reconciled> {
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

    async fn next(&mut self) -> Option<Vec<ObjectRef<DeserializeGuard<K>>>> {
        let (namespace, names) = tokio::select! {
            biased;
            signal = self.signals.recv() => match signal {
                // The ConfigMap with the CA is a child without a group.
                Ok(Signal::One { source: Source::Cluster, namespace, cluster, .. }
                    | Signal::One { source: Source::Child, namespace, cluster, group: None }) => {
                    let names = self.see_cluster(&namespace, &cluster);
                    (namespace, names)
                }
                Ok(Signal::All(Source::Cluster | Source::Child)) | Err(broadcast::error::RecvError::Lagged(_)) => {
                    let before = std::mem::replace(&mut self.clusters, self.shared.clusters());
                    return Some(if before == self.clusters { Vec::new() } else { self.all() });
                }
                Ok(_) => return Some(Vec::new()),
                Err(broadcast::error::RecvError::Closed) => return None,
            },
            event = self.events.next() => match event? {
                Change::Applied(resource) => {
                    (resource.namespace().unwrap_or_default(), self.see(&resource))
                }
                Change::Deleted(resource) => {
                    let (namespace, name) =
                        (resource.namespace().unwrap_or_default(), resource.name_any());
                    let names = self.shared.claims().forget(&namespace, &name);
                    (namespace, names)
                }
                Change::Listed => return Some(self.begin_anew()),
                // Passes that have found the cache stale are repeated by themselves.
                Change::State => return Some(Vec::new()),
            },
        };
        self.shared.count();
        let due = names.into_iter();
        Some(
            due.map(|name| ObjectRef::new(&name).within(&namespace))
                .collect(),
        )
    }

    fn see(&self, resource: &DeserializeGuard<K>) -> Vec<String> {
        let mut claims = self.shared.claims();
        match &resource.0 {
            Ok(resource) => claims.note(resource),
            // What it declares is unknown now, which a pass reports.
            Err(_) => {
                let namespace = resource.namespace().unwrap_or_default();
                let mut concerned = claims.forget(&namespace, &resource.name_any());
                concerned.push(resource.name_any());
                concerned
            }
        }
    }

    /// Returns the resources of a cluster if it has changed in a way that matters to them.
    fn see_cluster(&mut self, namespace: &str, cluster: &str) -> Vec<String> {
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
    fn begin_anew(&mut self) -> Vec<ObjectRef<DeserializeGuard<K>>> {
        let mut claims = Claims::default();
        for resource in self.store.state() {
            if let Ok(resource) = &resource.0 {
                claims.note(resource);
            }
        }
        *self.shared.claims() = claims;
        self.shared.count();
        self.clusters = self.shared.clusters();
        self.all()
    }

    fn all(&self) -> Vec<ObjectRef<DeserializeGuard<K>>> {
        let resources = self.store.state();
        let resources = resources.iter();
        resources
            .map(|resource| ObjectRef::from_obj(&**resource))
            .collect()
    }
}
