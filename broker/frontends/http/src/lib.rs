//! The HTTP port of the process (`httpPort`, 5557): `/metrics`, `/livez`, `/readyz`, `/leader`, `/status`, the
//! console and the admin gRPC service, over HTTP/1.1 and HTTP/2 with prior knowledge on one listener.
//!
//! Its handlers only read and translate. Data and operations come from [`Admin`].

mod admin;
mod archive;
mod authentication;
mod browsers;
mod catalog;
mod change;
mod drain;
mod error;
mod import;
mod lanes;
mod listener;
mod promotion;
mod security;
mod service;
mod startup;
mod tls;
mod topics;
mod users;

use std::{future::pending, io, sync::Arc, time::Duration};

use axum::{
    Router,
    extract::{Extension, State},
    http::{StatusCode, header},
    middleware::{from_fn, map_request_with_state},
    response::{IntoResponse, Response},
    routing::{MethodRouter, get, post_service},
};
use futures::future::OptionFuture;
use prometheus::TEXT_FORMAT;
use raftmq_api::admin::{
    admin_server::{AdminServer, SERVICE_NAME},
    catalog_server::{self, CatalogServer},
    lanes_server::{self, LanesServer},
};
use raftmq_host::{log_output, net::Listener, process::blocking, usage};
use raftmq_telemetry::{
    health::{BacklogTrouble, Finding, GroupTrouble},
    metrics::{Metrics, ProcessReading},
    problem::Problem,
    status::{ArchiveStatus, RaftRole, RaftStatus},
};
use serde::Serialize;
use tokio::sync::{oneshot, watch};

pub(crate) use self::change::MetadataChange;
pub use self::{
    admin::Admin, error::AdminError, import::Reception, startup::StartupServer, tls::HttpTls,
};
use self::{authentication::NamesClients, listener::HttpListener, service::AdminService};

/// How long open requests may take once the process stops. A scrape or probe takes milliseconds, and status
/// streams end by themselves; anything else is cut off.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(3);

/// Largest gRPC request. A user with the most policy entries needs this much. Unit: bytes.
const GRPC_REQUEST_BYTES_MAX: usize = 1 << 20;

/// Serves the HTTP port until `shutdown` turns true or its sender is dropped. `pages` are served in addition. Fails if the
/// listener breaks.
pub async fn serve(
    listener: Box<dyn Listener>,
    tls: HttpTls,
    admin: Arc<Admin>,
    pages: Router,
    metrics: Arc<Metrics>,
    shutdown: watch::Receiver<bool>,
) -> io::Result<()> {
    let (listener, broken) = HttpListener::new(listener, Arc::clone(&metrics));
    let router = router(admin, metrics, &shutdown).merge(pages);
    let mut stopping = shutdown.clone();
    let stop = async move { stopped(&mut stopping).await };
    tokio::select! {
        biased;
        result = tls.serve(listener, router, stop) => result,
        error = broken_listener(broken) => Err(error),
        () = drained(shutdown) => Ok(()),
    }
}

/// State shared by the handlers.
#[derive(Clone)]
struct Shared {
    admin: Arc<Admin>,
    metrics: Arc<Metrics>,
}

fn router(admin: Arc<Admin>, metrics: Arc<Metrics>, shutdown: &watch::Receiver<bool>) -> Router {
    let ops = &admin;
    let service = AdminService::new(shutdown.clone());
    let service = AdminServer::new(service).max_decoding_message_size(GRPC_REQUEST_BYTES_MAX);
    let catalog =
        CatalogServer::new(catalog::CatalogCalls).max_decoding_message_size(GRPC_REQUEST_BYTES_MAX);
    let lanes =
        LanesServer::new(lanes::LaneCalls).max_decoding_message_size(GRPC_REQUEST_BYTES_MAX);
    let guarded = |calls: MethodRouter<Shared>| {
        let sign_in = map_request_with_state(Arc::clone(ops), authentication::for_call);
        calls.route_layer(sign_in).layer(from_fn(browsers::refuse))
    };
    let status = get(show_status).route_layer(map_request_with_state(
        Arc::clone(ops),
        authentication::for_status,
    ));
    let scrape = get(show_metrics).route_layer(map_request_with_state(
        Arc::clone(ops),
        authentication::for_metrics,
    ));
    Router::new()
        .route("/livez", get(probe_live))
        .route("/readyz", get(probe_ready))
        .route("/status", status)
        .route("/leader", get(probe_leader))
        .merge(import::refusal())
        .route(
            &format!("/{SERVICE_NAME}/{{method}}"),
            guarded(post_service(service)),
        )
        .route(
            &format!("/{}/{{method}}", catalog_server::SERVICE_NAME),
            guarded(post_service(catalog)),
        )
        .route(
            &format!("/{}/{{method}}", lanes_server::SERVICE_NAME),
            guarded(post_service(lanes)),
        )
        .route("/metrics", scrape)
        .with_state(Shared { admin, metrics })
}

async fn show_metrics(
    State(shared): State<Shared>,
    Extension(admin): Extension<Arc<Admin>>,
    Extension(NamesClients(names_clients)): Extension<NamesClients>,
) -> Response {
    let names = admin.names().await;
    let aliases = OptionFuture::from(
        admin
            .exports_rocketmq_names()
            .then(|| admin.rocketmq_metrics()),
    )
    .await;
    let metrics = Arc::clone(&shared.metrics);
    // Writing thousands of names or open files takes milliseconds, which would delay clients on this thread.
    let written = blocking(move || {
        metrics.names.text(&names) + &aliases.unwrap_or_default() + &process_text()
    });
    let written = written.await.unwrap_or_else(|error| {
        tracing::error!(%error, "failed to write the metrics of topics, groups and the process");
        String::new()
    });
    shared
        .metrics
        .set_log_lines_dropped(log_output::dropped_lines());
    shared.metrics.set_problems(&admin.problems());
    let vitals = admin.vitals();
    for (key, digest) in &vitals.settings {
        shared.metrics.health.set_setting_digest(key, digest);
    }
    for (key, digest) in &vitals.settings_in_force {
        shared.metrics.health.set_in_force_digest(key, digest);
    }
    let status = Arc::clone(&admin.status().borrow());
    let status = service::with_readiness(&status, &admin);
    match shared
        .metrics
        .scrape(Some((&status, admin.log())), names_clients)
    {
        Ok(text) => ([(header::CONTENT_TYPE, TEXT_FORMAT)], text + &written).into_response(),
        Err(error) => {
            tracing::error!(%error, "failed to encode metrics");
            (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response()
        }
    }
}

/// Returns the resource usage of the process, or an empty text where the kernel does not report it.
fn process_text() -> String {
    let text = usage::of_this_process().map(|usage| {
        let reading = ProcessReading {
            cpu_seconds: usage.cpu_seconds,
            resident_bytes: usage.resident_bytes,
            start_time_seconds: usage.start_time_seconds,
            open_fds: usage.open_fds,
            max_fds: usage.max_fds,
        };
        reading.text()
    });
    text.unwrap_or_default()
}

async fn probe_live(State(shared): State<Shared>) -> Response {
    probe(shared.admin.live())
}

async fn probe_ready(State(shared): State<Shared>) -> Response {
    probe(shared.admin.ready())
}

/// Succeeds only at a ready leader with a quorum, for load balancers and virtual addresses.
async fn probe_leader(State(shared): State<Shared>) -> Response {
    let status = Arc::clone(&shared.admin.status().borrow());
    probe(match status.role == RaftRole::Leader && status.has_quorum {
        true => shared.admin.ready(),
        false => Err("this broker does not lead".to_owned()),
    })
}

/// Responds with 200, or with 503 and the reason, which `kubectl describe` then shows.
fn probe(result: Result<(), String>) -> Response {
    match result {
        Ok(()) => (StatusCode::OK, "ok\n".to_owned()).into_response(),
        Err(reason) => (StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n")).into_response(),
    }
}

/// The response of `/status`: this node's view of its group, and what an administrator asks next. `kubectl
/// raft status` reads it too.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct StatusAnswer<'a> {
    #[serde(flatten)]
    status: &'a RaftStatus,
    /// Release of this process.
    version: &'static str,
    /// Usage of the broker's fullest file system. Unit: percent.
    disk_used_percent: u8,
    /// Whether messages are refused because the disk is full.
    disk_full: bool,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    problems: Vec<Problem>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    findings: Vec<Finding>,
    #[serde(skip_serializing_if = "Option::is_none")]
    group_troubles: Option<Vec<GroupTrouble>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    group_notes: Vec<GroupTrouble>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    backlog_troubles: Vec<BacklogTrouble>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    has_master: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    security: Option<serde_json::Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    archive: Option<ArchiveStatus>,
}

async fn show_status(Extension(admin): Extension<Arc<Admin>>) -> Response {
    let status = Arc::clone(&admin.status().borrow());
    let (log, vitals) = (admin.log(), admin.vitals());
    let answer = StatusAnswer {
        status: &service::with_readiness(&status, &admin),
        version: env!("CARGO_PKG_VERSION"),
        disk_used_percent: log.disk_used_percent,
        disk_full: log.disk_full,
        problems: admin.problems(),
        findings: vitals.findings,
        group_troubles: vitals.group_troubles,
        group_notes: vitals.group_notes,
        backlog_troubles: vitals.backlog_troubles,
        has_master: vitals.has_master,
        security: admin.security().as_ref().map(security::to_json),
        archive: admin.archive(),
    };
    match serde_json::to_vec(&answer) {
        Ok(json) => ([(header::CONTENT_TYPE, "application/json")], json).into_response(),
        Err(error) => {
            tracing::error!(%error, "failed to encode status");
            (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response()
        }
    }
}

/// Returns once `stopping` is true or its sender is dropped.
async fn stopped(stopping: &mut watch::Receiver<bool>) {
    // An error means that the sender was dropped, which also ends the process.
    let _ = stopping.wait_for(|stop| *stop).await;
}

/// Returns when the time for open requests is over after a stop.
async fn drained(mut shutdown: watch::Receiver<bool>) {
    stopped(&mut shutdown).await;
    tokio::time::sleep(DRAIN_TIMEOUT).await;
}

/// Returns the error that broke the listener, or never if the listener was dropped without one.
async fn broken_listener(broken: oneshot::Receiver<io::Error>) -> io::Error {
    match broken.await {
        Ok(error) => error,
        Err(_) => pending().await,
    }
}
