//! Metrics of TLS on the Raft port.

use prometheus::{IntCounter, IntGaugeVec, Registry};

use super::{counter, labelled_gauge};

/// Connections between members, at a broker that has a certificate for them.
#[derive(Debug)]
pub struct PeerTlsMetrics {
    /// Open connections in both directions, by `transport`.
    pub connections: IntGaugeVec,
    /// Connections that one side has refused.
    pub refusals_total: IntCounter,
}

impl PeerTlsMetrics {
    pub(super) fn register(registry: &Registry) -> Self {
        Self {
            connections: labelled_gauge(
                registry,
                "raft_peer_connections",
                "Open connections to and from members, by transport: plain, tls.",
                &["transport"],
            ),
            refusals_total: counter(
                registry,
                "raft_tls_refusals_total",
                "Connections of Raft ports refused for a certificate or for lack of TLS.",
            ),
        }
    }
}
