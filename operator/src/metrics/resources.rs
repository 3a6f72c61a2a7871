//! The gauges of the resources that belong to a cluster, such as topics and backups. They are read at each scrape, so
//! they end with the watch that knows the resources.

use std::sync::Weak;

use k8s_openapi::jiff::Timestamp;
use parking_lot::Mutex;
use prometheus::{IntGaugeVec, Registry};

use super::gauges;

/// A resource that refers to a `RaftCluster`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ClusterResource<'a> {
    pub(crate) kind: &'a str,
    pub(crate) namespace: &'a str,
    pub(crate) cluster: &'a str,
    pub(crate) is_ready: bool,
    /// When the newest backup that it lists was made.
    pub(crate) last_backup: Option<Timestamp>,
}

/// Knows some of the resources; no two sources know the same one.
pub(crate) trait ResourceSource: Send + Sync {
    /// Calls `visit` with each resource.
    fn resources(&self, visit: &mut dyn FnMut(ClusterResource<'_>));
}

#[derive(Debug)]
pub(super) struct ResourceMetrics {
    counts: IntGaugeVec,
    last_backup: IntGaugeVec,
    sources: Mutex<Vec<Weak<dyn ResourceSource>>>,
}

impl ResourceMetrics {
    pub(super) fn register(registry: &Registry) -> Self {
        Self {
            counts: gauges(
                registry,
                "cluster_resources",
                "RaftTopics, RaftGroups, RaftUsers and RaftBackups of a cluster; ready: true, false. Set by the holder of the lease.",
                &["namespace", "raftmq_cluster", "kind", "ready"],
            ),
            last_backup: gauges(
                registry,
                "last_backup_timestamp_seconds",
                "Time of the newest backup that a RaftBackup of the cluster lists, since 1970. Set by the holder of the lease.",
                &["namespace", "raftmq_cluster"],
            ),
            sources: Mutex::default(),
        }
    }

    pub(super) fn add(&self, source: Weak<dyn ResourceSource>) {
        let mut sources = self.sources.lock();
        sources.retain(|source| source.strong_count() > 0);
        sources.push(source);
    }

    /// Sets the gauges from the sources that still exist.
    pub(super) fn refresh(&self) {
        let sources = self.sources.lock();
        self.counts.reset();
        self.last_backup.reset();
        for source in sources.iter().filter_map(Weak::upgrade) {
            source.resources(&mut |resource| self.count(resource));
        }
    }

    fn count(&self, resource: ClusterResource<'_>) {
        let (namespace, cluster) = (resource.namespace, resource.cluster);
        for (ready, is_ready) in [("true", true), ("false", false)] {
            self.counts
                .with_label_values(&[namespace, cluster, resource.kind, ready])
                .add(i64::from(resource.is_ready == is_ready));
        }
        if let Some(time) = resource.last_backup {
            let gauge = self.last_backup.with_label_values(&[namespace, cluster]);
            gauge.set(gauge.get().max(time.as_second()));
        }
    }
}
