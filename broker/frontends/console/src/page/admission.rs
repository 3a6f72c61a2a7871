//! What each request passes before its page: the host name, the user, and the permission to look at the cluster.

use std::sync::Arc;

use axum::{
    extract::{Request, State},
    middleware::Next,
    response::{IntoResponse as _, Response},
};
use raftmq_auth::{Action, Permission};

use super::{Console, Frame, Parts, Problem, download, sign_in};
use crate::guard;

/// Like [`admit`], for what needs no user.
pub(super) async fn admit_anyone(
    State(shared): State<Arc<Parts>>,
    request: Request,
) -> Result<Request, Problem> {
    guard::check_host(&request, &shared.authenticator.settings().hosts)?;
    Ok(request)
}

/// Gives a request its [`Console`], or refuses it.
pub(super) async fn admit(
    State(shared): State<Arc<Parts>>,
    mut request: Request,
    next: Next,
) -> Result<Response, Problem> {
    // First, so that another site cannot try secrets through a browser.
    guard::check_host(&request, &shared.authenticator.settings().hosts)?;
    let access = match shared.authenticator.authenticate(&request) {
        Ok(access) => access,
        Err(error) => return Ok(sign_in::turn_away(&request, &error)),
    };
    let console = Console { access, shared };
    let frame = Frame::default().with_visitor(&console, request.headers());
    let mut response = match console.require(Permission::cluster(Action::Get)) {
        Ok(()) => {
            let is_change = !request.method().is_safe();
            request.extensions_mut().insert(console.clone());
            let page = next.run(request).await;
            match is_change {
                // Its outcome must be told.
                true => page,
                false => download::charge_page(&console, page).await.into_response(),
            }
        }
        Err(problem) => problem.into_response(),
    };
    // An error page too says who is signed in, and offers to sign out.
    Ok(match response.extensions_mut().remove::<Problem>() {
        Some(problem) if frame.visitor.user.is_some() => problem.page(frame),
        _ => response,
    })
}
