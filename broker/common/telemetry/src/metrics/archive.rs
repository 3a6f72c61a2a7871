//! Metrics of the archive.

use prometheus::{Gauge, IntCounter, IntCounterVec, IntGauge, Registry};

use super::{counter, counter_by, float_gauge, gauge, gauge_value};
use crate::status::ArchiveStatus;

/// The archive in object storage. Only the leader sets the gauges, so that a broker name has one value.
#[derive(Debug)]
pub struct ArchiveMetrics {
    lag_seconds: Gauge,
    lag_bytes: IntGauge,
    restorable_from: IntGauge,
    restorable_until: IntGauge,
    gaps: IntGauge,
    /// Bytes written to the bucket.
    pub uploaded_bytes_total: IntCounter,
    /// Failed attempts, by `operation`.
    pub failures_total: IntCounterVec,
}

impl ArchiveMetrics {
    pub(super) fn register(registry: &Registry) -> Self {
        Self {
            lag_seconds: float_gauge(
                registry,
                "archive_lag_seconds",
                "How long the oldest committed entry has waited for its upload; 0 except at the leader.",
            ),
            lag_bytes: gauge(
                registry,
                "archive_lag_bytes",
                "Committed log that is not in the archive yet; 0 except at the leader.",
            ),
            restorable_from: gauge(
                registry,
                "archive_restorable_from_timestamp_seconds",
                "Earliest time to which a restore can go; 0 except at the leader.",
            ),
            restorable_until: gauge(
                registry,
                "archive_restorable_until_timestamp_seconds",
                "Latest time to which a restore can go; 0 except at the leader.",
            ),
            gaps: gauge(
                registry,
                "archive_gaps",
                "Parts of the log that were deleted before their upload; 0 except at the leader.",
            ),
            uploaded_bytes_total: counter(
                registry,
                "archive_uploaded_bytes_total",
                "Log and checkpoints that this node has written to the archive.",
            ),
            failures_total: counter_by(
                registry,
                "archive_failures_total",
                "Failed attempts to use the archive, by operation: upload, list, delete.",
                "operation",
                &["upload", "list", "delete"],
            ),
        }
    }

    /// Sets the gauges.
    pub fn show(&self, status: &ArchiveStatus) {
        self.lag_seconds.set(status.lag_ms as f64 / 1000.0);
        self.lag_bytes.set(gauge_value(status.lag_bytes));
        self.restorable_from
            .set(gauge_value(status.restorable_from_ms / 1000));
        self.restorable_until
            .set(gauge_value(status.restorable_until_ms / 1000));
        self.gaps.set(status.gaps.into());
    }
}
