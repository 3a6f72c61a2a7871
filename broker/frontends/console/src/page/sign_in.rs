//! Signing in and out, and what strangers get instead of a page.

use std::{mem::take, sync::Arc, time::Duration};

use askama::Template;
use axum::{
    Router,
    body::to_bytes,
    extract::{Query, Request, State},
    http::{Method, StatusCode, header},
    middleware,
    response::{IntoResponse as _, Redirect, Response},
    routing::{get, post},
};
use raftmq_auth::{Credentials, Secret};
use serde::{Deserialize, de::DeserializeOwned};
use tokio::time::timeout;

use super::{Frame, Problem, render};
use crate::{
    authenticator::{Authenticator, SignInError},
    guard,
    text::encoded,
};

/// Limits of these forms, which anyone may send. The size fits the longest name, secret and `next`. Unit: bytes.
const FORM_BYTES_MAX: usize = 8 << 10;
const FORM_TIMEOUT: Duration = Duration::from_secs(10);
/// Longest address to continue at. Unit: bytes.
const NEXT_BYTES_MAX: usize = 1 << 10;

type Shared = State<Arc<Authenticator>>;

pub(super) fn routes(authenticator: Arc<Authenticator>) -> Router {
    Router::new()
        .route("/sign-in", get(show).post(sign_in))
        .route("/sign-out", post(sign_out))
        .route_layer(middleware::map_request_with_state(
            Arc::clone(&authenticator),
            check,
        ))
        .route_layer(middleware::map_response(guard::fence))
        .with_state(authenticator)
}

async fn check(State(authenticator): Shared, request: Request) -> Result<Request, Problem> {
    guard::check_host(&request, &authenticator.settings().hosts)?;
    if authenticator.is_on() {
        return Ok(request);
    }
    let text = "Authentication is off at this broker: all pages are open.";
    Err(Problem::new(
        StatusCode::NOT_FOUND,
        "There is no need to sign in",
        text,
    ))
}

/// Sends a browser to the form, and asks a script for credentials.
pub(super) fn turn_away(request: &Request, error: &SignInError) -> Response {
    let accepted = request
        .headers()
        .get(header::ACCEPT)
        .and_then(|kinds| kinds.to_str().ok());
    let accepts = |kind| accepted.is_some_and(|kinds| kinds.contains(kind));
    let needs_user = error.status() == StatusCode::UNAUTHORIZED;
    if needs_user && accepts("text/html") {
        let page = request
            .uri()
            .path_and_query()
            .filter(|_| request.method() == Method::GET);
        let next = local_path(page.map_or("/", |page| page.as_str()));
        return Redirect::to(&format!("/sign-in?next={}", encoded(next))).into_response();
    }
    let mut response = (error.status(), format!("{error}\n")).into_response();
    // A browser would open a dialog of its own for a stream or an icon.
    if needs_user && !accepts("text/event-stream") && !accepts("image/") {
        response
            .headers_mut()
            .insert(header::WWW_AUTHENTICATE, SignInError::CHALLENGE);
    }
    response
}

/// Returns `next` if it cannot lead to another site, else the first page. Browsers read `\` as `/`, and skip tabs.
fn local_path(next: &str) -> &str {
    let is_plain = next.len() <= NEXT_BYTES_MAX
        && next
            .bytes()
            .all(|byte| byte.is_ascii_graphic() && byte != b'\\');
    if is_plain && next.starts_with('/') && !next.starts_with("//") {
        next
    } else {
        "/"
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Options {
    next: String,
    done: Option<String>,
}

#[derive(Template)]
#[template(path = "sign_in.html")]
struct SignInPage<'a> {
    frame: Frame,
    next: &'a str,
    user: &'a str,
    error: Option<SignInError>,
}

fn frame(authenticator: &Authenticator, request: &Request) -> Frame {
    let mut frame = Frame::bare("Sign in".to_owned());
    frame.visitor.is_tls = authenticator.is_tls(request);
    (frame.token, frame.cookie) = guard::token(request.headers(), frame.visitor.is_tls);
    frame
}

async fn show(
    State(authenticator): Shared,
    Query(options): Query<Options>,
    request: Request,
) -> Result<Response, Problem> {
    let page = SignInPage {
        frame: frame(&authenticator, &request).with_notice(options.done.as_deref()),
        next: local_path(&options.next),
        user: "",
        error: None,
    };
    render(&page.frame, &page)
}

#[derive(Debug, Deserialize)]
struct SignIn {
    user: String,
    secret: Secret,
    #[serde(default)]
    next: String,
}

async fn sign_in(State(authenticator): Shared, mut request: Request) -> Result<Response, Problem> {
    let form: SignIn = read_form(&mut request).await?;
    let (user, next) = (form.user.trim(), local_path(&form.next));
    let credentials = Credentials {
        access_key: user.to_owned(),
        secret_key: form.secret,
    };
    match authenticator.sign_in(&request, credentials) {
        Ok(cookie) => Ok(([(header::SET_COOKIE, cookie)], Redirect::to(next)).into_response()),
        Err(error) => {
            let status = error.status();
            let page = SignInPage {
                frame: frame(&authenticator, &request),
                next,
                user,
                error: Some(error),
            };
            Ok((status, render(&page.frame, &page)?).into_response())
        }
    }
}

async fn sign_out(State(authenticator): Shared, mut request: Request) -> Result<Response, Problem> {
    read_form::<Options>(&mut request).await?;
    let cookie = [(header::SET_COOKIE, authenticator.sign_out(&request))];
    Ok((cookie, Redirect::to("/sign-in?done=signed-out")).into_response())
}

async fn read_form<T: DeserializeOwned>(request: &mut Request) -> Result<T, Problem> {
    let body = timeout(
        FORM_TIMEOUT,
        to_bytes(take(request.body_mut()), FORM_BYTES_MAX),
    )
    .await;
    let Ok(Ok(body)) = body else {
        return Err(Problem::bad(
            "The form is too large, or did not arrive in time.",
        ));
    };
    guard::own_form(request.headers(), &body)
}
