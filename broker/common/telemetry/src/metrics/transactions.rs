//! Metrics of transactions.

use prometheus::{IntCounter, IntCounterVec, IntGauge, Registry};

use super::{counter, counter_by, gauge};

/// Half messages and their outcomes.
#[derive(Debug)]
pub struct TransactionMetrics {
    /// Half messages that are pending in the state of this node; set when metrics are read.
    pub(super) pending: IntGauge,
    /// Checks that this node has sent to producers.
    pub checks_total: IntCounter,
    /// Half messages that this node has ended as leader, by result.
    pub ended_total: IntCounterVec,
}

impl TransactionMetrics {
    pub(super) fn register(registry: &Registry) -> Self {
        Self {
            pending: gauge(
                registry,
                "transactions_pending",
                "Half messages that are neither committed nor rolled back.",
            ),
            checks_total: counter(
                registry,
                "transaction_checks_total",
                "Checks of open transactions sent to producers.",
            ),
            ended_total: counter_by(
                registry,
                "transactions_ended_total",
                "Half messages ended, by result: committed, rolled_back, given_up; again: had already ended.",
                "result",
                &["committed", "rolled_back", "given_up", "again"],
            ),
        }
    }
}
