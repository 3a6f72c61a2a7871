//! Metrics of the memory that clients hold.

use prometheus::{IntGauge, IntGaugeVec, Registry};

use super::{gauge, labelled_gauge};

/// The memory that clients hold, by what it is held for.
#[derive(Debug)]
pub struct MemoryMetrics {
    /// Bytes held now, by purpose (`holder`).
    pub held_bytes: IntGaugeVec,
    /// Maximum that all connections together may hold beyond their shares.
    pub budget_bytes: IntGauge,
}

impl MemoryMetrics {
    pub(super) fn register(registry: &Registry) -> Self {
        Self {
            held_bytes: labelled_gauge(
                registry,
                "memory_held_bytes",
                "Memory held for clients, by purpose.",
                &["holder"],
            ),
            budget_bytes: gauge(
                registry,
                "memory_budget_bytes",
                "Maximum memory held for all clients together, beyond the share of each connection.",
            ),
        }
    }
}
