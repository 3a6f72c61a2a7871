//! How the console learns who is asking. The broker keeps the users and the sessions.

use std::sync::Arc;

use axum::{
    extract::Request,
    http::{HeaderValue, StatusCode},
};
use raftmq_auth::Credentials;

use crate::access::{Access, Settings};

/// Signs users in and out.
pub trait Authenticator: Send + Sync {
    /// Returns the current configuration.
    fn settings(&self) -> Settings;

    /// Whether this broker checks users, if only for its audit log.
    fn is_on(&self) -> bool;

    /// Whether a request has come over TLS.
    fn is_tls(&self, request: &Request) -> bool;

    /// Returns the access on behalf of the sender of a request.
    fn authenticate(&self, request: &Request) -> Result<Arc<dyn Access>, SignInError>;

    /// Begins a session, and returns the cookie to set.
    fn sign_in(
        &self,
        request: &Request,
        credentials: Credentials,
    ) -> Result<HeaderValue, SignInError>;

    /// Ends the session of a request, and returns what removes its cookie.
    fn sign_out(&self, request: &Request) -> HeaderValue;
}

/// Why a request was not accepted as that of a user.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SignInError {
    #[error("this broker needs an access key and a secret key")]
    NoCredentials,
    #[error("the user is unknown or disabled, or the secret key is wrong")]
    WrongCredentials,
    #[error("too many attempts from this address have failed; try again in a few seconds")]
    Throttled,
    /// The broker cannot check users now.
    #[error("{0}")]
    Unavailable(String),
}

impl SignInError {
    /// The `WWW-Authenticate` header of a 401.
    pub const CHALLENGE: HeaderValue =
        HeaderValue::from_static("Basic realm=\"RaftMQ\", charset=\"UTF-8\"");

    #[must_use]
    pub fn status(&self) -> StatusCode {
        match self {
            Self::NoCredentials | Self::WrongCredentials => StatusCode::UNAUTHORIZED,
            Self::Throttled => StatusCode::TOO_MANY_REQUESTS,
            Self::Unavailable(_) => StatusCode::SERVICE_UNAVAILABLE,
        }
    }
}

/// Who is looking at a page.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Visitor {
    /// `None` for an anonymous visitor.
    pub user: Option<String>,
    /// False for a user who sends the secret with each request, and so cannot sign out.
    pub has_session: bool,
    pub is_tls: bool,
}
