//! Metrics of what keeps the operator itself from working: its watches and its log.

use prometheus::{IntCounter, IntCounterVec, IntGaugeVec, Registry};

use super::{Metrics, counters, gauges, options, register};
use crate::logging;

#[derive(Debug)]
pub(super) struct ProcessMetrics {
    watch_events_total: IntCounterVec,
    watch_failures_total: IntCounterVec,
    watch_failing: IntGaugeVec,
    log_lines_dropped_total: IntCounter,
}

impl ProcessMetrics {
    pub(super) fn register(registry: &Registry) -> Self {
        let failing =
            "1 while a watch cannot be listed or followed; namespace is empty for a watch of all.";
        let dropped = "Log lines dropped because standard error did not take them in time.";
        let dropped = options("log_lines_dropped_total", dropped);
        let counters = |name, help| counters(registry, name, help, "kind");
        Self {
            watch_events_total: counters("watch_events_total", "Changes seen by kind."),
            watch_failures_total: counters(
                "watch_failures_total",
                "Failed watches by kind; each is retried.",
            ),
            watch_failing: gauges(
                registry,
                "watch_failing",
                failing,
                &["namespace", "resource"],
            ),
            log_lines_dropped_total: register(registry, IntCounter::with_opts(dropped)),
        }
    }

    /// Copies what is counted elsewhere. Two calls must not overlap.
    pub(super) fn refresh(&self) {
        let counter = &self.log_lines_dropped_total;
        counter.inc_by(logging::dropped().saturating_sub(counter.get()));
    }
}

impl Metrics {
    /// Counts a change seen by a watch.
    pub(crate) fn watch_event(&self, kind: &str) {
        self.process
            .watch_events_total
            .with_label_values(&[kind])
            .inc();
    }

    /// Counts a failure of a watch.
    pub(crate) fn watch_failed(&self, kind: &str) {
        self.process
            .watch_failures_total
            .with_label_values(&[kind])
            .inc();
    }

    /// Shows whether a watch fails; `None` once it has ended.
    pub(crate) fn watch_failing(&self, namespace: &str, resource: &str, is_failing: Option<bool>) {
        let (gauges, labels) = (&self.process.watch_failing, [namespace, resource]);
        match is_failing {
            Some(is_failing) => gauges.with_label_values(&labels).set(is_failing.into()),
            // An error only means that there is nothing to remove.
            None => drop(gauges.remove_label_values(&labels)),
        }
    }
}
