//! Metrics of messages that are delivered later: timer messages, and those of delay levels.

use prometheus::{Histogram, IntCounter, IntGauge, Registry};

use super::{LATENCY_BUCKETS, counter, gauge, histogram};

/// Timer messages, and those of delay levels.
#[derive(Debug)]
pub struct TimerMetrics {
    /// Messages that wait in delay levels, in the state of this node; set when metrics are read.
    pub(super) delayed: IntGauge,
    /// Messages in the due index of this node.
    pub waiting: IntGauge,
    /// Bytes of the files of the due index.
    pub index_bytes: IntGauge,
    /// Messages this node has delivered as leader.
    pub delivered_total: IntCounter,
    /// Messages that were recalled when their time came.
    pub recalled_total: IntCounter,
    /// Messages that were no longer in the log when they were due.
    pub lost_total: IntCounter,
    /// Time from when a message was due to its delivery.
    pub late_seconds: Histogram,
}

impl TimerMetrics {
    pub(super) fn register(registry: &Registry) -> Self {
        Self {
            delayed: gauge(
                registry,
                "delayed_messages",
                "Messages waiting in delay levels, including retries.",
            ),
            waiting: gauge(
                registry,
                "timers_waiting",
                "Timer messages not yet delivered.",
            ),
            index_bytes: gauge(
                registry,
                "timer_index_bytes",
                "Size of the timer index files.",
            ),
            delivered_total: counter(
                registry,
                "timers_delivered_total",
                "Timer messages delivered by this node as leader.",
            ),
            recalled_total: counter(
                registry,
                "timers_recalled_total",
                "Timer messages not delivered because they were recalled.",
            ),
            lost_total: counter(
                registry,
                "timers_lost_total",
                "Timer and delayed messages that were no longer in the log when they were due.",
            ),
            late_seconds: histogram(
                registry,
                "timer_late_seconds",
                "Time between the due time of a timer message and its delivery.",
                &LATENCY_BUCKETS,
            ),
        }
    }
}
