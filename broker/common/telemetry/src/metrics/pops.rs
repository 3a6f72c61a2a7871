//! Metrics of pop consumption.

use prometheus::{IntCounter, IntGauge, Registry};

use super::{counter, gauge};

/// Popped messages and their outcomes. All but `in_flight` count what this node has done as leader.
#[derive(Debug)]
pub struct PopMetrics {
    /// Messages that are popped and not acknowledged, in the state of this node; set when metrics are read.
    pub(super) in_flight: IntGauge,
    /// Messages popped.
    pub popped_total: IntCounter,
    /// Messages acknowledged.
    pub acked_total: IntCounter,
    /// Messages that were not acknowledged in time, and are delivered again.
    pub retried_total: IntCounter,
    /// Messages that reached their last delivery and went to a dead-letter topic.
    pub dead_total: IntCounter,
    /// Messages that were due again, but no longer in the log.
    pub lost_total: IntCounter,
}

impl PopMetrics {
    pub(super) fn register(registry: &Registry) -> Self {
        Self {
            in_flight: gauge(
                registry,
                "pops_in_flight",
                "Messages popped but not yet acknowledged.",
            ),
            popped_total: counter(registry, "pops_total", "Messages popped."),
            acked_total: counter(
                registry,
                "pops_acked_total",
                "Popped messages acknowledged.",
            ),
            retried_total: counter(
                registry,
                "pops_retried_total",
                "Popped messages delivered again because they were not acknowledged in time.",
            ),
            dead_total: counter(
                registry,
                "pops_dead_total",
                "Popped messages moved to a dead-letter topic after the last retry.",
            ),
            lost_total: counter(
                registry,
                "pops_lost_total",
                "Popped messages due for another delivery that were no longer in the log.",
            ),
        }
    }
}
