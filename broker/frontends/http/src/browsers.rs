//! Protects the admin service from web pages. Any page in an administrator's browser can send a POST to this
//! port, which also speaks HTTP/1.1, and tonic checks neither content type nor origin.

use axum::{
    extract::Request,
    http::{HeaderMap, StatusCode, header},
    middleware::Next,
    response::{IntoResponse as _, Response},
};

/// Accepts requests of gRPC clients only.
pub(super) async fn refuse(request: Request, next: Next) -> Response {
    match reason(request.headers()) {
        Some(refused) => refused.into_response(),
        None => next.run(request).await,
    }
}

/// Returns why a request is not from a gRPC client, if so. Without a preflight request, a page can send only
/// a few content types to other sites, and gRPC's is not among them. A page that reaches this port under its
/// own host name can send any content type, but browsers add `Origin` to every POST.
fn reason(headers: &HeaderMap) -> Option<(StatusCode, &'static str)> {
    let content_type = headers
        .get(header::CONTENT_TYPE)
        .map(|kind| kind.as_bytes());
    if !content_type.is_some_and(|kind| kind.starts_with(b"application/grpc")) {
        let text = "This service takes gRPC requests only.\n";
        return Some((StatusCode::UNSUPPORTED_MEDIA_TYPE, text));
    }
    let is_browser = headers.contains_key(header::ORIGIN) || headers.contains_key("sec-fetch-site");
    is_browser.then_some((
        StatusCode::FORBIDDEN,
        "This service takes no requests from browsers.\n",
    ))
}
