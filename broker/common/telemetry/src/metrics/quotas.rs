//! Metrics of quotas.

use prometheus::{IntCounter, IntCounterVec, Registry};

use super::{counter, labelled_counter};

/// Clients that were held back.
#[derive(Debug)]
pub struct QuotaMetrics {
    exceeded_total: IntCounterVec,
    /// Unauthenticated connections closed to make room for others.
    pub evicted_total: IntCounter,
}

impl QuotaMetrics {
    pub(super) fn register(registry: &Registry) -> Self {
        Self {
            exceeded_total: labelled_counter(
                registry,
                "quota_exceeded_total",
                "Requests and connections over a quota, by its key and by result: refused, delayed.",
                &["quota", "result"],
            ),
            evicted_total: counter(
                registry,
                "connections_evicted_total",
                "Unauthenticated connections to client ports that were closed to make room for others.",
            ),
        }
    }

    /// Counts a request or a connection that the quota with this key has `refused` or `delayed`.
    pub fn exceeded(&self, key: &str, result: &str) {
        self.exceeded_total.with_label_values(&[key, result]).inc();
    }
}
