//! Authenticates admin calls, `/status` and `/metrics`, before their bodies are read. A handler has no other way to
//! the broker than the operations that it finds in its request.

use std::sync::Arc;

use axum::{
    body::Body,
    extract::{Request, State},
    http::{StatusCode, header},
    response::{IntoResponse as _, Response},
};
use raftmq_api::admin::{NodeAddresses, NodeStatus};
use raftmq_config::Port;
use raftmq_console::SignInError;
use tonic::{Code, Status};

use super::Admin;

type Ops = Arc<Admin>;

/// Tells who this broker is. A new one knows no users until its group has added it, and that needs these facts.
fn introduce(ops: &Admin, refusal: &mut Status) {
    let status = Arc::clone(&ops.status().borrow());
    let identity = NodeStatus {
        cluster: status.cluster.clone(),
        group: status.group.clone(),
        node_id: status.node_id,
        incarnation: status.incarnation.clone(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        addresses: Some(NodeAddresses {
            raft: status.addresses.raft.clone(),
            ..NodeAddresses::default()
        }),
        ..NodeStatus::default()
    };
    raftmq_api::attach_identity(refusal, &identity);
}

pub(super) async fn for_call(
    State(ops): State<Ops>,
    mut request: Request,
) -> Result<Request, Response> {
    let ops = ops.authenticate(&request, Port::Http).map_err(|error| {
        let code = match error {
            SignInError::TooFar(_) => Code::PermissionDenied,
            SignInError::Throttled => Code::ResourceExhausted,
            SignInError::Unavailable(_) => Code::Unavailable,
            _ => Code::Unauthenticated,
        };
        let mut status = Status::new(code, error.to_string());
        if code == Code::Unavailable {
            introduce(&ops, &mut status);
        }
        status.into_http::<Body>()
    })?;
    request.extensions_mut().insert(ops);
    Ok(request)
}

/// Whether a scrape may name users and clients.
#[derive(Clone, Copy, Debug)]
pub(super) struct NamesClients(pub(super) bool);

fn refusal(error: &SignInError) -> Response {
    let challenge = [(header::WWW_AUTHENTICATE, SignInError::CHALLENGE)];
    (error.status(), challenge, format!("{error}\n")).into_response()
}

/// Returns the operations for a caller that may view this node.
fn viewer(ops: &Admin, request: &Request, port: Port) -> Result<Ops, Response> {
    let ops = (ops.authenticate(request, port)).map_err(|error| refusal(&error))?;
    ops.authorize_status()
        .map_err(|error| (StatusCode::FORBIDDEN, format!("{error}\n")).into_response())?;
    Ok(ops)
}

pub(super) async fn for_status(
    State(ops): State<Ops>,
    mut request: Request,
) -> Result<Request, Response> {
    let ops = viewer(&ops, &request, Port::Http)?;
    request.extensions_mut().insert(ops);
    Ok(request)
}

pub(super) async fn for_metrics(
    State(ops): State<Ops>,
    mut request: Request,
) -> Result<Request, Response> {
    let (ops, names_clients) = match ops.has_open_metrics() {
        true => (ops.for_open_metrics(&request)).map_err(|error| refusal(&error))?,
        false => (viewer(&ops, &request, Port::Metrics)?, true),
    };
    request.extensions_mut().insert(ops);
    request.extensions_mut().insert(NamesClients(names_clients));
    Ok(request)
}
