//! Authenticates requests to the HTTP port. They present the secret itself, where those of remoting have a signature.

use std::{net::SocketAddr, sync::Arc};

use axum::{
    extract::{ConnectInfo, Request},
    http::header,
};
use raftmq_auth::Credentials;
use raftmq_config::{AuthMode, Port};
use raftmq_host::lobby::Pass;
use raftmq_node::{
    access::{Caller, Identity, Listener},
    error::{Cause, Error},
};
use raftmq_peers::broker::Broker;

use crate::SignInError;

/// A generated secret of this length needs no protection from guessing. Unit: bytes.
const STRONG_SECRET_BYTES: usize = 32;

/// The sender of one request.
#[derive(Debug)]
pub struct Client<'a> {
    broker: &'a Broker,
    request: &'a Request,
    anonymous: Caller,
}

impl<'a> Client<'a> {
    pub fn new(
        broker: &'a Broker,
        request: &'a Request,
        listener: Listener,
    ) -> Result<Self, SignInError> {
        let anonymous = broker.caller(Identity::Anonymous, address_of(request)?, listener);
        Ok(Self {
            broker,
            request,
            anonymous,
        })
    }

    /// Returns the user of the `authorization` header, or an anonymous caller where no user is needed.
    pub fn by_header(&self, port: Port) -> Result<Caller, SignInError> {
        self.if_near(self.of_header()?, port)
    }

    /// Returns a caller that has a user, or needs none at its address.
    pub fn if_near(&self, caller: Caller, port: Port) -> Result<Caller, SignInError> {
        let checked = self.broker.services.auth.check_near(&caller, port);
        checked.map_err(|error| SignInError::TooFar(error.text))?;
        Ok(caller)
    }

    /// Returns the sender without its user.
    pub fn anonymous(&self) -> Caller {
        self.anonymous.clone()
    }

    fn of_header(&self) -> Result<Caller, SignInError> {
        let auth = &self.broker.services.auth;
        let header = self
            .request
            .headers()
            .get(header::AUTHORIZATION)
            .filter(|_| auth.is_on());
        if let Some(credentials) =
            header.and_then(|header| Credentials::from_basic(header.to_str().ok()?))
        {
            match self.attempt(&credentials) {
                Err(SignInError::Throttled)
                    if self.broker.config().auth.mode() == AuthMode::Audit => {}
                outcome => return outcome,
            }
        }
        let tolerated = auth.authenticate(self.anonymous.clone(), "SignIn", None, |_| false);
        tolerated.map_err(|_| SignInError::NoCredentials)
    }

    /// Checks credentials that may be a guess. In audit mode, wrong ones give an anonymous caller.
    pub(crate) fn attempt(&self, credentials: &Credentials) -> Result<Caller, SignInError> {
        let (throttle, address) = (&self.broker.sign_in_throttle, self.anonymous.address.ip());
        if !throttle.allows(address) && !self.is_exempt(credentials) {
            return Err(SignInError::Throttled);
        }
        let outcome = self.check(credentials);
        let has_failed = match &outcome {
            Ok(caller) => caller.user().is_none(),
            Err(error) => *error == SignInError::WrongCredentials,
        };
        if has_failed {
            throttle.note_failure(address, credentials);
        }
        outcome
    }

    /// The operator signs in as the inner user, and the failures of a neighbour at its address must not stop it.
    fn is_exempt(&self, credentials: &Credentials) -> bool {
        let Credentials {
            access_key,
            secret_key,
        } = credentials;
        let accounts = self.broker.config().auth.accounts();
        let inner = accounts
            .inner
            .as_ref()
            .filter(|inner| inner.name == *access_key);
        secret_key.expose().len() >= STRONG_SECRET_BYTES
            && inner.is_some_and(|inner| inner.secrets().any(|secret| secret == secret_key))
    }

    /// Like [`Self::attempt`], for the credentials of a session, which are no guess.
    pub(crate) fn check(&self, credentials: &Credentials) -> Result<Caller, SignInError> {
        let signed_in = self
            .broker
            .services
            .auth
            .sign_in(&self.anonymous, credentials);
        let caller = signed_in.map_err(|Error { cause, text }| match cause {
            Cause::Unauthenticated => SignInError::WrongCredentials,
            _ => SignInError::Unavailable(text),
        })?;
        if caller.user().is_some()
            && let Some(pass) = self.request.extensions().get::<Arc<Pass>>()
        {
            pass.sign_in();
        }
        Ok(caller)
    }
}

/// Returns the address from which a request has come.
pub fn address_of(request: &Request) -> Result<SocketAddr, SignInError> {
    let peer = request
        .extensions()
        .get::<ConnectInfo<SocketAddr>>()
        .map(|peer| peer.0);
    peer.ok_or_else(|| SignInError::Unavailable("the client's address is unknown".to_owned()))
}
