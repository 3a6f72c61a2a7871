//! Who may ask a name server for what. Inside a broker, that broker decides. Otherwise, and while that broker starts,
//! the accounts of the configuration do.

mod requirement;

use std::{
    future::pending,
    net::SocketAddr,
    sync::{
        OnceLock, Weak,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use raftmq_auth::{Accounts, Permission, User, signature};
use raftmq_config::{AuthConfig, AuthMode, ConfigError, Port};
use raftmq_host::{lobby::Pass, process::blocking};
use raftmq_remoting::{RemotingCommand, RequestCode, ResponseCode};
use raftmq_telemetry::audit::{AuditLog, Event, Verdict};
use tokio::time::{Instant, sleep};

pub use self::requirement::{Requirement, describe_change};

/// Interval between checks of the files of accounts.
const RELOAD_INTERVAL: Duration = Duration::from_secs(1);

/// The same whatever is wrong with the credentials, so that strangers learn no names.
const UNAUTHENTICATED: &str = "check signature failed. This request needs an account from the configuration of this \
                               name server, which does not know the users that brokers store";

/// A request that is to be checked.
#[derive(Clone, Copy, Debug)]
pub struct Attempt<'a> {
    pub command: &'a RemotingCommand,
    pub client: SocketAddr,
    /// That of the connection. It is signed in when the request proves a user.
    pub pass: Option<&'a Pass>,
}

/// The access rules of the broker that a name server is part of.
pub trait Gate: Send + Sync {
    fn is_enforcing(&self) -> bool;

    /// Writes the audit lines of a request, and returns its response if it is refused.
    fn refusal(&self, attempt: Attempt<'_>, requirement: Requirement) -> Option<RemotingCommand>;
}

#[derive(Debug)]
pub(super) struct Access {
    /// As at the start. Its accounts are current.
    auth: AuthConfig,
    is_audit_only: AtomicBool,
    is_embedded: bool,
    pub(super) gate: OnceLock<Weak<dyn Gate>>,
    audit: AuditLog,
    started: Instant,
}

impl Access {
    pub(super) fn new(auth: &AuthConfig, is_embedded: bool) -> Result<Self, ConfigError> {
        if !is_embedded && auth.mode() != AuthMode::Open {
            auth.reload()?;
            if auth.credentials().is_none() {
                let problem = "authentication is on, but there is no super user, so no broker could register: set \
                               innerClientAuthenticationCredentials as in the brokers' files";
                return Err(ConfigError {
                    problems: vec![problem.to_owned()],
                });
            }
        }
        Ok(Self {
            auth: auth.clone(),
            is_audit_only: AtomicBool::new(auth.audit_only),
            is_embedded,
            gate: OnceLock::new(),
            audit: AuditLog::default(),
            started: Instant::now(),
        })
    }

    pub(super) fn is_on(&self) -> bool {
        self.auth.mode() != AuthMode::Open
    }

    pub(super) fn is_audit_only(&self) -> bool {
        match self.gate.get().and_then(Weak::upgrade) {
            Some(gate) => !gate.is_enforcing(),
            None => self.is_audit_only.load(Ordering::Relaxed),
        }
    }

    pub(super) fn set_audit_only(&self, is_audit_only: bool) {
        self.is_audit_only.store(is_audit_only, Ordering::Relaxed);
    }

    /// Returns the response to a request that is refused. `is_certified` says that the client has shown a certificate.
    pub(super) fn refusal(
        &self,
        attempt: Attempt<'_>,
        is_certified: bool,
    ) -> Option<RemotingCommand> {
        let requirement = Requirement::of(RequestCode(attempt.command.code))?;
        let gate = self.gate.get().filter(|_| self.is_on());
        if let Some(gate) = gate.and_then(Weak::upgrade) {
            return gate.refusal(attempt, requirement);
        }
        let has_user = match self.is_on() {
            true => self.check_accounts(attempt, requirement),
            false => Ok(false),
        };
        let remark = match has_user {
            Ok(has_user) if has_user || is_certified => return None,
            Ok(_) => (self.auth.nearness).refusal(Port::NameServer, attempt.client.ip())?,
            Err(remark) => remark.to_owned(),
        };
        Some(
            RemotingCommand::response_to(attempt.command, ResponseCode::NO_PERMISSION)
                .with_remark(remark),
        )
    }

    /// Returns whether the request has proved a user.
    fn check_accounts(
        &self,
        attempt: Attempt<'_>,
        requirement: Requirement,
    ) -> Result<bool, &'static str> {
        let Attempt {
            command,
            client,
            pass,
        } = attempt;
        let (accounts, name) = (self.auth.accounts(), signature::access_key(command));
        let known = name.and_then(|name| self.find(&accounts, name));
        let proven = known.filter(|user| {
            user.secrets()
                .any(|secret| signature::verify(command, secret))
        });
        if let (Some(_), Some(pass)) = (proven, pass) {
            pass.sign_in();
        }
        let is_allowed = |user: &User| match requirement {
            Requirement::Cluster(action) => user.may(Permission::cluster(action), "", client.ip()),
            Requirement::Broker | Requirement::SuperUser => user.is_super,
        };
        let failure = match proven {
            Some(user) if is_allowed(user) => None,
            Some(_) => Some((
                "no_permission",
                "access denied: this request needs an administrator",
            )),
            None if known.is_some() => Some(("wrong_secret", UNAUTHENTICATED)),
            None if name.is_some() => Some(("unknown_user", UNAUTHENTICATED)),
            None => Some(("no_credentials", UNAUTHENTICATED)),
        };
        let record = |verdict, detail: &str| {
            let event = Event {
                verdict,
                user: known.map_or("", |user| &user.name),
                client,
                listener: "namesrv",
                operation: RequestCode(command.code).name().unwrap_or("UNKNOWN"),
                detail,
            };
            self.audit
                .record(self.started.elapsed().as_secs() * 1_000, &event);
        };
        if let Some((reason, remark)) = failure {
            if requirement == Requirement::SuperUser || !self.is_audit_only() {
                record(Verdict::Refused, reason);
                return Err(remark);
            }
            record(Verdict::WouldRefuse, reason);
        } else if requirement.is_change() {
            record(Verdict::Allowed, &describe_change(command));
        }
        Ok(proven.is_some())
    }

    /// A broker's log may have a newer secret of the initial user, so there it counts only if brokers sign with it.
    fn find<'a>(&self, accounts: &'a Accounts, name: &str) -> Option<&'a User> {
        let is_own = || {
            accounts
                .own_credentials()
                .is_some_and(|own| own.access_key == name)
        };
        match self.is_embedded && !is_own() {
            true => accounts.fixed().find(|user| user.name == name),
            false => accounts.get(name),
        }
    }

    /// Reloads the files of accounts, unless a broker does. Never ends.
    pub(super) async fn follow_files(&self) {
        let mut told = None;
        while self.is_on() && self.auth.has_files() && self.gate.get().is_none() {
            sleep(RELOAD_INTERVAL).await;
            let auth = self.auth.clone();
            let Ok(reloaded) = blocking(move || auth.reload()).await else {
                break;
            };
            if reloaded == Ok(true) {
                tracing::info!(target: "audit", "accounts reloaded from their files");
            }
            let problem = reloaded.err().map(|error| error.to_string());
            if let Some(problem) = problem.as_ref().filter(|_| problem != told) {
                tracing::warn!(problem, "the accounts stay as they are");
            }
            told = problem;
        }
        pending().await
    }
}
