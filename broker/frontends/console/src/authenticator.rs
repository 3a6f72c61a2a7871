//! Tells the console who is asking, by a session cookie or the `authorization` header.

use std::sync::Arc;

use axum::{
    extract::Request,
    http::{HeaderValue, StatusCode},
};
use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use raftmq_auth::Credentials;
use raftmq_config::Port;
use raftmq_node::access::Listener;
use raftmq_peers::broker::{Broker, BrokerHandle};
use raftmq_tls::Transport;
use ring::{
    digest::{SHA256, digest},
    rand::{SecureRandom as _, SystemRandom},
};

use crate::{
    access::{Access, Settings, settings},
    client::Client,
    guard::cookies,
    sessions::{Key, Sessions},
};

/// Signs users in and out.
pub(crate) struct Authenticator {
    broker: BrokerHandle,
    sessions: Arc<Sessions>,
    /// Ends the name of the cookie. Browsers share cookies among the ports of a host, which may be several brokers.
    suffix: String,
}

impl Authenticator {
    pub(crate) fn new(broker: Arc<Broker>) -> Self {
        let status = Arc::clone(&broker.consensus().status().borrow());
        let node = digest(
            &SHA256,
            format!("{} {}", status.incarnation, status.addresses.http).as_bytes(),
        );
        Self {
            broker: broker.into(),
            sessions: Arc::default(),
            suffix: URL_SAFE_NO_PAD.encode(&node.as_ref()[..6]),
        }
    }

    fn cookie_name(&self, request: &Request) -> String {
        let prefix = if self.is_tls(request) { "__Host-" } else { "" };
        format!("{prefix}raftmq-session-{}", self.suffix)
    }

    /// Returns the header that sets the cookie, or that removes it if `id` is empty. `Lax` lets links from other sites
    /// work; they change nothing.
    fn cookie(&self, request: &Request, id: &str) -> HeaderValue {
        let name = self.cookie_name(request);
        let secure = if self.is_tls(request) { "; Secure" } else { "" };
        let removal = if id.is_empty() { "; Max-Age=0" } else { "" };
        let cookie = format!("{name}={id}; Path=/; HttpOnly; SameSite=Lax{secure}{removal}");
        HeaderValue::try_from(cookie).expect("the cookie is visible ASCII")
    }

    /// The name is part of the key, so an id that has travelled in plain text is worthless under TLS.
    fn key(&self, request: &Request, id: &str) -> Key {
        digest(&SHA256, (self.cookie_name(request) + id).as_bytes())
            .as_ref()
            .to_vec()
    }

    fn presented_key(&self, request: &Request) -> Option<Key> {
        let own = self.cookie_name(request);
        let (_, id) = cookies(request.headers()).find(|(name, _)| *name == own)?;
        Some(self.key(request, id))
    }

    fn end_session(&self, request: &Request) {
        if let Some(key) = self.presented_key(request) {
            self.sessions.end(&key);
        }
    }

    /// Returns the current configuration.
    pub fn settings(&self) -> Settings {
        settings(&self.broker)
    }

    /// Whether this broker checks users, if only for its audit log.
    pub fn is_on(&self) -> bool {
        self.broker.services.auth.is_on()
    }

    /// Whether a request has come over TLS.
    pub(crate) fn is_tls(&self, request: &Request) -> bool {
        request.extensions().get() == Some(&Transport::Tls)
    }

    /// Returns the access on behalf of the sender of a request.
    pub fn authenticate(&self, request: &Request) -> Result<Arc<Access>, SignInError> {
        let client = Client::new(&self.broker, request, Listener::Console)?;
        let session = self
            .presented_key(request)
            .and_then(|key| self.sessions.get(&key));
        let caller = match &session {
            Some(session) => client.if_near(client.check(&session.credentials())?, Port::Http)?,
            None => client.by_header(Port::Http)?,
        };
        Ok(Arc::new(Access {
            broker: self.broker.clone(),
            caller,
            session,
            is_tls: self.is_tls(request),
        }))
    }

    /// Begins a session, and returns the cookie to set.
    pub fn sign_in(
        &self,
        request: &Request,
        credentials: Credentials,
    ) -> Result<HeaderValue, SignInError> {
        let caller =
            Client::new(&self.broker, request, Listener::Console)?.attempt(&credentials)?;
        caller.user().ok_or(SignInError::WrongCredentials)?;
        let mut id = [0; 32];
        let filled = SystemRandom::new().fill(&mut id);
        filled.map_err(|_| {
            SignInError::Unavailable("the system gives no random numbers".to_owned())
        })?;
        let id = URL_SAFE_NO_PAD.encode(id);
        self.end_session(request);
        let revoked = async move { caller.until_revoked(&[]).await };
        self.sessions
            .begin(self.key(request, &id), credentials, revoked);
        Ok(self.cookie(request, &id))
    }

    /// Ends the session of a request, and returns what removes its cookie.
    pub(crate) fn sign_out(&self, request: &Request) -> HeaderValue {
        self.end_session(request);
        self.cookie(request, "")
    }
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
    /// The sender has no user, and its address is not trusted.
    #[error("{0}")]
    TooFar(String),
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
            Self::TooFar(_) => StatusCode::FORBIDDEN,
            Self::Throttled => StatusCode::TOO_MANY_REQUESTS,
            Self::Unavailable(_) => StatusCode::SERVICE_UNAVAILABLE,
        }
    }
}

/// Who is looking at a page.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Visitor {
    /// `None` for an anonymous visitor.
    pub(crate) user: Option<String>,
    /// False for a user who sends the secret with each request, and so cannot sign out.
    pub(crate) has_session: bool,
    pub(crate) is_tls: bool,
}
