//! The HTTP port of the operator: `/metrics`, `/livez`, `/readyz`.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use axum::routing::get;
use prometheus::TEXT_FORMAT;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::metrics::Metrics;

/// The loop of the lease runs every two seconds, whether or not the API server answers. If it has not run for this
/// long, the process hangs and a restart helps.
const STUCK_AFTER: Duration = Duration::from_secs(60);

/// State behind the probes and `/metrics`.
#[derive(Debug, Clone)]
pub(crate) struct Health {
    /// Whether the clusters and pods of any watched namespace have been listed.
    pub(crate) ready: watch::Receiver<bool>,
    /// When the operator last tried to renew or take the lease.
    pub(crate) tried: watch::Receiver<Instant>,
    /// Metrics.
    pub(crate) metrics: Arc<Metrics>,
}

/// Serves until `stop` turns true.
///
/// # Errors
/// Fails when the port cannot be bound or its listener breaks.
pub(crate) async fn serve(
    address: SocketAddr,
    health: Health,
    mut stop: watch::Receiver<bool>,
) -> std::io::Result<()> {
    let listener = match TcpListener::bind(address).await {
        // A kernel without IPv6.
        Err(error)
            if address.ip() == Ipv6Addr::UNSPECIFIED
                && error.kind() != std::io::ErrorKind::AddrInUse =>
        {
            TcpListener::bind((Ipv4Addr::UNSPECIFIED, address.port())).await?
        }
        bound => bound?,
    };
    tracing::info!(address = %listener.local_addr()?, "serving /metrics, /livez and /readyz");
    let router = Router::new()
        .route("/metrics", get(metrics))
        .route("/livez", get(live))
        .route("/readyz", get(ready))
        .with_state(health);
    axum::serve(listener, router)
        .with_graceful_shutdown(async move {
            // An error means that the sender is gone, so the process is stopping too.
            let _ = stop.wait_for(|stop| *stop).await;
        })
        .await
}

async fn metrics(State(health): State<Health>) -> Response {
    match health.metrics.scrape() {
        Ok(text) => ([(header::CONTENT_TYPE, TEXT_FORMAT)], text).into_response(),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response(),
    }
}

async fn live(State(health): State<Health>) -> Response {
    let age = health.tried.borrow().elapsed();
    if age < STUCK_AFTER {
        return (StatusCode::OK, "ok\n").into_response();
    }
    let text = format!("no progress for {} s\n", age.as_secs());
    (StatusCode::SERVICE_UNAVAILABLE, text).into_response()
}

async fn ready(State(health): State<Health>) -> Response {
    if *health.ready.borrow() {
        return (StatusCode::OK, "ok\n").into_response();
    }
    let text = "RaftClusters and pods have not been listed in any watched namespace\n";
    (StatusCode::SERVICE_UNAVAILABLE, text).into_response()
}
