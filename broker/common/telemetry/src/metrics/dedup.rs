//! Metrics of deduplication.

use std::collections::BTreeSet;

use parking_lot::Mutex;
use prometheus::{IntCounterVec, IntGauge, IntGaugeVec, Registry};

use super::{counter_by, gauge, gauge_value, labelled_gauge};

/// Sends that were not stored again, and the keys that are remembered.
#[derive(Debug)]
pub struct DedupMetrics {
    repeats_total: IntCounterVec,
    keys: IntGauge,
    window_seconds: IntGaugeVec,
    /// The topics that have a value in it.
    topics: Mutex<BTreeSet<String>>,
}

impl DedupMetrics {
    pub(super) fn register(registry: &Registry) -> Self {
        Self {
            repeats_total: counter_by(
                registry,
                "dedup_repeats_total",
                "Repeated sends that were not stored again: a producer's by its key, a member's by its token.",
                "by",
                &["key", "token"],
            ),
            keys: gauge(
                registry,
                "dedup_keys",
                "Values of DEDUP_KEY that this broker remembers.",
            ),
            window_seconds: labelled_gauge(
                registry,
                "dedup_window_seconds",
                "Time for which this broker remembers all keys of a topic; at most its dedup.window.",
                &["topic"],
            ),
            topics: Mutex::default(),
        }
    }

    /// Counts a repeat that was recognised `by` its `key` or `token`.
    pub fn repeated(&self, by: &str) {
        self.repeats_total.with_label_values(&[by]).inc();
    }

    /// Takes each topic with a window, its number of keys, and the time that these cover. Unit: ms.
    pub fn set_coverage<'a>(&self, coverage: impl Iterator<Item = (&'a str, usize, u64)>) {
        let (mut all_keys, mut topics) = (0, BTreeSet::new());
        for (topic, keys, covered_ms) in coverage {
            self.window_seconds
                .with_label_values(&[topic])
                .set(gauge_value(covered_ms / 1_000));
            all_keys += keys as u64;
            topics.insert(topic.to_owned());
        }
        self.keys.set(gauge_value(all_keys));
        let mut shown = self.topics.lock();
        for gone in shown.difference(&topics) {
            // It was set, so it is there.
            let _ = self.window_seconds.remove_label_values(&[gone]);
        }
        *shown = topics;
    }
}
