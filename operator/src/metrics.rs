//! All metrics of the operator, served at `/metrics`. The rest of the crate only calls methods. A test compares them
//! with `broker/docs/metrics.md`.

mod claims;
mod groups;
mod process;
mod resources;

use std::{collections::HashMap, sync::Weak, time::Duration};

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use parking_lot::Mutex;
use prometheus::{
    HistogramOpts, HistogramVec, IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Opts, Registry,
    TextEncoder, core::Collector,
};

pub(crate) use self::resources::{ClusterResource, ResourceSource};
use self::{
    claims::ClaimMetrics, groups::GroupMetrics, process::ProcessMetrics, resources::ResourceMetrics,
};
use crate::{endpoints::GroupView, names::GroupId};

/// Prefix of all names.
const NAMESPACE: &str = "raftmq_operator";

/// Bounds of the histogram of endpoint switches. Unit: seconds. A write takes about 5 ms, an
/// election a few hundred.
const SWITCH_BUCKETS: [f64; 14] = [
    0.001, 0.0025, 0.005, 0.01, 0.02, 0.035, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0,
];

/// Bounds of the histogram of reconciles. Unit: seconds.
const RECONCILE_BUCKETS: [f64; 8] = [0.001, 0.005, 0.02, 0.1, 0.5, 2.0, 5.0, 10.0];

/// The measured part of an endpoint switch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SwitchPhase {
    /// One write: from the decision to the API server's answer.
    Write,
    /// From the break of the published replica's stream to the stand-in being published.
    StandIn,
    /// From a new leader's first report to that leader being published.
    Leader,
    /// From the break of the old leader's stream to the new leader being published.
    Gap,
}

impl SwitchPhase {
    const ALL: [Self; 4] = [Self::Write, Self::StandIn, Self::Leader, Self::Gap];

    fn name(self) -> &'static str {
        match self {
            Self::Write => "write",
            Self::StandIn => "stand_in",
            Self::Leader => "leader",
            Self::Gap => "gap",
        }
    }
}

#[derive(Debug)]
pub struct Metrics {
    registry: Registry,
    /// The clusters as shown by their gauges, by namespace and name. Locked while the gauges change, so that a scrape
    /// sees a consistent state of each cluster.
    shown: Mutex<HashMap<(String, String), Vec<Shown>>>,
    endpoints: EndpointMetrics,
    claims: ClaimMetrics,
    groups: GroupMetrics,
    resources: ResourceMetrics,
    reconcile_seconds: HistogramVec,
    reconcile_failures_total: IntCounterVec,
    writes_total: IntCounterVec,
    steps_total: IntCounterVec,
    process: ProcessMetrics,
    clusters: IntGaugeVec,
    conditions: IntGaugeVec,
    declared: IntGaugeVec,
    drift_repaired_total: IntCounterVec,
    lease_held: IntGauge,
    lease_changes_total: IntCounter,
}

/// Type, status and reason of a condition.
type Shown = [String; 3];

/// Returns the value of the label `ready` for a cluster with these conditions.
fn readiness(conditions: &[Shown]) -> &'static str {
    let is_ready = |[kind, status, _]: &Shown| kind == "Ready" && status == "True";
    match conditions.iter().any(is_ready) {
        true => "true",
        false => "false",
    }
}

/// Metrics of the endpoint fast path.
#[derive(Debug)]
struct EndpointMetrics {
    switch_seconds: HistogramVec,
    failures_total: IntCounterVec,
}

impl EndpointMetrics {
    fn register(registry: &Registry) -> Self {
        let switch = "Duration of an endpoint switch; phase: write, stand_in, leader, gap.";
        let metrics = Self {
            switch_seconds: seconds(
                registry,
                "endpoint_switch_seconds",
                switch,
                "phase",
                &SWITCH_BUCKETS,
            ),
            failures_total: counters(
                registry,
                "endpoint_failures_total",
                "Slices not written; reason: conflict (another operator was faster), error.",
                "reason",
            ),
        };
        // A phase that has not happened yet must be 0, not absent.
        for phase in SwitchPhase::ALL {
            metrics.switch_seconds.with_label_values(&[phase.name()]);
        }
        metrics
    }
}

impl Default for Metrics {
    fn default() -> Self {
        Self::new()
    }
}

impl Metrics {
    /// Registers all metrics.
    #[must_use]
    pub fn new() -> Self {
        let registry = Registry::new();
        let counters = |name, help, label| counters(&registry, name, help, label);
        let held = options("lease_held", "1 while this operator reconciles.");
        let changes = "Times this operator began or ceased to reconcile.";
        let changes = options("lease_changes_total", changes);
        let build = "Version of the operator; always 1.";
        gauges(&registry, "build_info", build, &["version"])
            .with_label_values(&[env!("CARGO_PKG_VERSION")])
            .set(1);
        Self {
            endpoints: EndpointMetrics::register(&registry),
            claims: ClaimMetrics::register(&registry),
            groups: GroupMetrics::register(&registry),
            resources: ResourceMetrics::register(&registry),
            reconcile_seconds: seconds(
                &registry,
                "reconcile_seconds",
                "Duration of a reconcile; result: ok, error.",
                "result",
                &RECONCILE_BUCKETS,
            ),
            reconcile_failures_total: counters(
                "reconcile_failures_total",
                "Failed reconciles by reason.",
                "reason",
            ),
            writes_total: counters(
                "api_writes_total",
                "Writes to the API server by kind; lease and Events are not counted.",
                "kind",
            ),
            steps_total: counters("steps_total", "Steps taken on Raft groups.", "step"),
            clusters: gauges(
                &registry,
                "clusters",
                "RaftClusters; ready: true, false. Set by the operator that holds the lease.",
                &["ready"],
            ),
            conditions: gauges(
                &registry,
                "cluster_condition",
                "Conditions of RaftClusters with status and reason; always 1. Set by the operator that holds the lease.",
                &[
                    "namespace",
                    "cluster",
                    "raftmq_cluster",
                    "condition",
                    "status",
                    "reason",
                ],
            ),
            declared: gauges(
                &registry,
                "declared",
                "RaftTopics, RaftGroups and RaftUsers by kind; ready: true, false. Set by the holder of the lease.",
                &["kind", "ready"],
            ),
            drift_repaired_total: counters(
                "drift_repaired_total",
                "Changes by others that the operator undid at the brokers, by kind of the resource.",
                "kind",
            ),
            lease_held: register(&registry, IntGauge::with_opts(held)),
            lease_changes_total: register(&registry, IntCounter::with_opts(changes)),
            process: ProcessMetrics::register(&registry),
            shown: Mutex::default(),
            registry,
        }
    }

    /// Returns the text of a scrape.
    ///
    /// # Errors
    /// Fails when a metric cannot be encoded, which no registered one does.
    pub(crate) fn scrape(&self) -> Result<String, prometheus::Error> {
        let families = {
            let _whole = self.shown();
            self.resources.refresh();
            self.process.refresh();
            self.registry.gather()
        };
        TextEncoder::new().encode_to_string(&families)
    }

    /// Records the duration of an endpoint switch or of a part of it.
    pub(crate) fn endpoint_switch(&self, phase: SwitchPhase, took: Duration) {
        self.endpoints
            .switch_seconds
            .with_label_values(&[phase.name()])
            .observe(took.as_secs_f64());
        if phase == SwitchPhase::Write {
            self.written("EndpointSlice");
        }
    }

    /// Counts a write that lost against another operator.
    pub(crate) fn endpoint_conflict(&self) {
        self.endpoints
            .failures_total
            .with_label_values(&["conflict"])
            .inc();
    }

    /// Counts a failed write of a slice.
    pub(crate) fn endpoint_write_failed(&self) {
        self.endpoints
            .failures_total
            .with_label_values(&["error"])
            .inc();
    }

    /// Updates the gauges of a group.
    pub(crate) fn group_shown(&self, group: &GroupId, view: &GroupView) {
        self.groups.show(group, view);
    }

    /// Removes the gauges of a group that has no pods left, or sets them to 0 if its cluster should have it.
    pub(crate) fn forget_group(&self, group: &GroupId) {
        self.groups.lost_pods(group);
    }

    /// Sets the groups that a cluster should be running. They have gauges even without pods.
    pub(crate) fn expect_groups(&self, namespace: &str, cluster: &str, groups: &[&str]) {
        let groups = groups.iter().map(|group| GroupId {
            namespace: namespace.to_owned(),
            cluster: cluster.to_owned(),
            group: (*group).to_owned(),
        });
        let is_own = |group: &GroupId| group.namespace == namespace && group.cluster == cluster;
        self.groups.expect(is_own, &groups.collect::<Vec<_>>());
    }

    /// Sets the claims of a cluster that were deleted while brokers run on them.
    pub(crate) fn deleted_claims(&self, namespace: &str, cluster: &str, claims: Vec<String>) {
        self.claims.show(namespace, cluster, claims);
    }

    /// Records a reconcile; `failure` is the reason if it failed.
    pub(crate) fn reconciled(&self, took: Duration, failure: Option<&str>) {
        let result = if failure.is_some() { "error" } else { "ok" };
        self.reconcile_seconds
            .with_label_values(&[result])
            .observe(took.as_secs_f64());
        if let Some(reason) = failure {
            self.reconcile_failures_total
                .with_label_values(&[reason])
                .inc();
        }
    }

    /// Counts a written object.
    pub fn written(&self, kind: &str) {
        self.writes_total.with_label_values(&[kind]).inc();
    }

    /// Counts a step.
    pub(crate) fn step(&self, step: &str) {
        self.steps_total.with_label_values(&[step]).inc();
    }

    /// Updates the conditions of a cluster; `None` if it was deleted.
    pub(crate) fn cluster(&self, namespace: &str, cluster: &str, conditions: Option<&[Condition]>) {
        if conditions.is_none() {
            self.expect_groups(namespace, cluster, &[]);
            self.deleted_claims(namespace, cluster, Vec::new());
        }
        let mut shown = self.shown();
        let key = (namespace.to_owned(), cluster.to_owned());
        let now = conditions.map(|conditions| {
            let now = conditions
                .iter()
                .map(|one| [&one.type_, &one.status, &one.reason].map(String::clone));
            now.collect::<Vec<Shown>>()
        });
        if shown.get(&key) == now.as_ref() {
            return;
        }
        if let Some(before) = shown.remove(&key) {
            self.clusters.with_label_values(&[readiness(&before)]).dec();
            for [kind, status, reason] in &before {
                let labels = [namespace, cluster, cluster, kind, status, reason];
                // An error only means that there is nothing to remove.
                let _ = self.conditions.remove_label_values(&labels);
            }
        }
        let Some(now) = now else { return };
        self.clusters.with_label_values(&[readiness(&now)]).inc();
        for [kind, status, reason] in &now {
            let labels = [namespace, cluster, cluster, kind, status, reason];
            self.conditions.with_label_values(&labels).set(1);
        }
        shown.insert(key, now);
    }

    /// Changes the number of ready, or of unready, resources of a kind.
    pub(crate) fn declared(&self, kind: &str, is_ready: bool, change: i64) {
        let ready = if is_ready { "true" } else { "false" };
        self.declared.with_label_values(&[kind, ready]).add(change);
    }

    /// Shows the resources of a source for as long as it exists.
    pub(crate) fn show_resources(&self, source: Weak<impl ResourceSource + 'static>) {
        self.resources.add(source);
    }

    /// Counts a topic or consumer group whose external change was undone.
    pub(crate) fn drift_repaired(&self, kind: &str) {
        self.drift_repaired_total.with_label_values(&[kind]).inc();
    }

    /// Records whether this operator holds the lease, and resets the gauges of clusters: an operator that no longer
    /// reconciles would keep outdated values.
    pub(crate) fn lease(&self, held: bool) {
        self.lease_held.set(i64::from(held));
        self.lease_changes_total.inc();
        let mut shown = self.shown();
        shown.clear();
        self.claims.clear();
        self.clusters.reset();
        self.conditions.reset();
        self.groups.expect(|_| true, &[]);
        if held {
            // Both values exist from the start, even without a cluster.
            for ready in ["false", "true"] {
                self.clusters.with_label_values(&[ready]).set(0);
            }
        } else {
            self.declared.reset();
        }
    }

    fn shown(&self) -> parking_lot::MutexGuard<'_, HashMap<(String, String), Vec<Shown>>> {
        self.shown.lock()
    }
}

fn counters(registry: &Registry, name: &str, help: &str, label: &str) -> IntCounterVec {
    register(registry, IntCounterVec::new(options(name, help), &[label]))
}

fn gauges(registry: &Registry, name: &str, help: &str, labels: &[&str]) -> IntGaugeVec {
    register(registry, IntGaugeVec::new(options(name, help), labels))
}

fn seconds(
    registry: &Registry,
    name: &str,
    help: &str,
    label: &str,
    buckets: &[f64],
) -> HistogramVec {
    let options = HistogramOpts::from(options(name, help)).buckets(buckets.to_vec());
    register(registry, HistogramVec::new(options, &[label]))
}

fn options(name: &str, help: &str) -> Opts {
    Opts::new(name, help).namespace(NAMESPACE)
}

/// Converts a value for a Prometheus gauge, which is signed.
fn gauge_value(value: u64) -> i64 {
    i64::try_from(value).unwrap_or(i64::MAX)
}

/// Both steps fail only for a malformed or duplicate name. All names are constants in this file, and a test registers
/// every one of them.
fn register<M: Collector + Clone + 'static>(
    registry: &Registry,
    metric: Result<M, prometheus::Error>,
) -> M {
    let metric = metric.expect("metric names and labels are constants that a test registers");
    #[cfg(test)]
    documents::note(&metric);
    registry
        .register(Box::new(metric.clone()))
        .expect("metric names are constants that a test registers");
    metric
}

#[cfg(test)]
mod documents;

#[cfg(test)]
mod tests;
