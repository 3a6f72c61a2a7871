//! The gauge of claims that were deleted while brokers run on them.

use std::collections::HashMap;

use parking_lot::Mutex;
use prometheus::{IntGaugeVec, Registry};

use super::gauges;

#[derive(Debug)]
pub(super) struct ClaimMetrics {
    deleted: IntGaugeVec,
    /// The claims that have a series, by namespace and name of their cluster.
    shown: Mutex<HashMap<(String, String), Vec<String>>>,
}

impl ClaimMetrics {
    pub(super) fn register(registry: &Registry) -> Self {
        Self {
            deleted: gauges(
                registry,
                "claim_deleted",
                "1 for each claim that was deleted while a broker runs on it. Set by the holder of the lease.",
                &["namespace", "raftmq_cluster", "claim"],
            ),
            shown: Mutex::default(),
        }
    }

    pub(super) fn show(&self, namespace: &str, cluster: &str, claims: Vec<String>) {
        let (key, mut shown) = (
            (namespace.to_owned(), cluster.to_owned()),
            self.shown.lock(),
        );
        let before = shown.remove(&key).unwrap_or_default();
        for claim in before.iter().filter(|claim| !claims.contains(claim)) {
            // An error only means that there is nothing to remove.
            let _ = self
                .deleted
                .remove_label_values(&[namespace, cluster, claim]);
        }
        for claim in &claims {
            self.deleted
                .with_label_values(&[namespace, cluster, claim])
                .set(1);
        }
        if !claims.is_empty() {
            shown.insert(key, claims);
        }
    }

    pub(super) fn clear(&self) {
        self.shown.lock().clear();
        self.deleted.reset();
    }
}
