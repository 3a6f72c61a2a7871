//! Metrics of the gRPC port. Its connections are counted with those of the other ports.

use prometheus::{IntCounter, IntCounterVec, IntGaugeVec, Registry};

use super::{counter, labelled_counter, labelled_gauge};

/// The clients of RocketMQ 5's gRPC protocol, and their calls.
#[derive(Debug)]
pub struct GrpcMetrics {
    /// By `method` and `code`.
    pub calls_total: IntCounterVec,
    /// By `type` and `language`.
    pub clients: IntGaugeVec,
    pub renewals_total: IntCounter,
}

impl GrpcMetrics {
    pub(super) fn register(registry: &Registry) -> Self {
        Self {
            calls_total: labelled_counter(
                registry,
                "grpc_calls_total",
                "Calls answered at the gRPC port, by method and by the status code of the answer.",
                &["method", "code"],
            ),
            clients: labelled_gauge(
                registry,
                "grpc_clients",
                "gRPC clients whose telemetry stream ends at this broker, by type and language.",
                &["type", "language"],
            ),
            renewals_total: counter(
                registry,
                "grpc_renewals_total",
                "Times that a message got more invisible time, because a push consumer still had it.",
            ),
        }
    }
}
