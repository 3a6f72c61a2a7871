//! Shows at the HTTP port how far a standby is. Anybody may ask, so the reason of a failure is only in the output.

#![expect(clippy::disallowed_types, reason = "the simulation runs no commands")]

use std::net::SocketAddr;

use axum::{Router, http::header::CONTENT_TYPE, routing::get};
use prometheus::{IntGauge, Registry, TextEncoder};
use raftmq_archive::Progress;
use raftmq_config::BrokerConfig;
use raftmq_host::net::explain_bind_error;
use tokio::net::TcpListener;

use super::say;

#[derive(Clone, Debug)]
pub(super) struct StandbyStatus {
    reached_seconds: IntGauge,
    is_failing: IntGauge,
    registry: Registry,
}

impl StandbyStatus {
    pub(super) fn new() -> Self {
        let registry = Registry::new();
        let gauge = |name: &str, help: &str| {
            let gauge = IntGauge::new(name, help).expect("a valid name");
            registry
                .register(Box::new(gauge.clone()))
                .expect("a new name");
            gauge
        };
        Self {
            reached_seconds: gauge(
                "raftmq_standby_reached_timestamp_seconds",
                "Time up to which the standby has everything; 0 until it has caught up once.",
            ),
            is_failing: gauge(
                "raftmq_standby_failing",
                "1 if its last attempt to follow the archive has failed.",
            ),
            registry,
        }
    }

    pub(super) fn note(&self, progress: &Progress<'_>) {
        match progress {
            Progress::Failed(_) => self.is_failing.set(1),
            Progress::Reached(time_ms) => {
                self.reached_seconds.set((time_ms / 1_000).cast_signed());
                self.is_failing.set(0);
            }
            Progress::Planned { .. } | Progress::Copied { .. } => {}
        }
    }

    fn json(&self) -> String {
        let (reached_ms, is_failing) = (
            self.reached_seconds.get() * 1_000,
            self.is_failing.get() > 0,
        );
        serde_json::json!({"role": "STANDBY", "ready": false, "reachedMs": reached_ms, "failing": is_failing}).to_string()
    }

    /// Serves for as long as the process runs. A standby without its port still follows.
    pub(super) async fn serve(&self, config: &BrokerConfig) {
        let Some(port) = config.http_port else { return };
        let address = SocketAddr::new(config.http_bind_address, port);
        let listener = match TcpListener::bind(address).await {
            Ok(listener) => listener,
            Err(error) => {
                let error = explain_bind_error(address, error);
                return say(format_args!(
                    "warning: no status and metrics at {address}: {error}"
                ));
            }
        };
        let (status, registry) = (self.clone(), self.registry.clone());
        let metrics = async move || {
            TextEncoder::new()
                .encode_to_string(&registry.gather())
                .unwrap_or_default()
        };
        let router = Router::new()
            .route("/livez", get(async || "ok\n"))
            .route("/metrics", get(metrics))
            .route(
                "/status",
                get(async move || ([(CONTENT_TYPE, "application/json")], status.json())),
            );
        tokio::spawn(axum::serve(listener, router).into_future());
    }
}
