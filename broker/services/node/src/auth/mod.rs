//! Authentication, and the rules that the authorization point applies.
//!
//! Nothing is cached per connection: each call is checked against the users as this member has applied them.

pub mod directory;
mod follow;
mod rules;

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use arc_swap::{ArcSwap, Guard};
use parking_lot::Mutex;
use raftmq_auth::{Credentials, Secret};
use raftmq_config::{AuthMode, Nearness, Port};
use raftmq_telemetry::audit::{AuditLog, Event, Verdict};
use tokio::sync::watch;

use self::directory::Directory;
use crate::{
    Node,
    access::{Caller, Identity},
    error::{Cause, Error},
};

/// Begins with RocketMQ's words.
const NO_CREDENTIALS: &str =
    "username cannot be null. This broker needs an access key and a secret key";

/// The same for a user that does not exist, so that strangers learn no names.
const WRONG_CREDENTIALS: &str =
    "check signature failed. The user is unknown or disabled, or the secret key is wrong";

/// The reason of a refusal by [`AuthService::check_near`].
const TOO_FAR: &str = "untrusted_address";

/// Knows the users, and decides what they may do.
#[derive(Debug)]
pub struct AuthService {
    node: Arc<Node>,
    /// Whether anything is checked. That cannot change while the broker runs.
    is_on: bool,
    /// That cannot change either.
    nearness: Nearness,
    directory: ArcSwap<Directory>,
    /// Keeps an older directory from replacing a newer one.
    updating: Mutex<()>,
    has_caught_up: AtomicBool,
    /// Fires when a caller may have lost a right.
    changed: watch::Sender<()>,
    audit: AuditLog,
}

impl AuthService {
    pub fn new(node: Arc<Node>) -> Self {
        let service = Self {
            is_on: node.config().auth.mode() != AuthMode::Open,
            nearness: node.config().auth.nearness.clone(),
            node,
            directory: ArcSwap::default(),
            updating: Mutex::default(),
            has_caught_up: AtomicBool::new(false),
            changed: watch::Sender::new(()),
            audit: AuditLog::default(),
        };
        service.update_directory();
        service
    }

    /// Whether calls are checked, if only for the audit log.
    pub fn is_on(&self) -> bool {
        self.is_on
    }

    /// Returns the caller as the user whose secret it has presented.
    pub fn sign_in(&self, caller: &Caller, credentials: &Credentials) -> Result<Caller, Error> {
        let proves = |secret: &Secret| *secret == credentials.secret_key;
        self.authenticate(
            caller.clone(),
            "SignIn",
            Some(&credentials.access_key),
            proves,
        )
    }

    /// Returns the caller as the user `name`, if its call `proves` that it has one of that user's secrets. Otherwise it
    /// stays anonymous where that is tolerated.
    pub fn authenticate(
        &self,
        mut caller: Caller,
        operation: &str,
        name: Option<&str>,
        proves: impl Fn(&Secret) -> bool,
    ) -> Result<Caller, Error> {
        if !self.is_on {
            return Ok(caller);
        }
        let directory = self.directory();
        caller.exemptions.by_address = caller.listener.is_remoting()
            && directory.accounts.plain.trusts(name, caller.address.ip());
        // Two names that start together ask each other.
        let is_own = || {
            name == directory
                .accounts
                .own_credentials()
                .as_ref()
                .map(|own| &*own.access_key)
        };
        let is_exempt = || self.node.awaits_catalog() && is_own();
        if let Err(error) = self.check_ready()
            && !is_exempt()
            && name.is_some_and(|name| {
                !directory.is_from_files(name) && !self.is_needed_by_brokers(name)
            })
        {
            return caller.tolerating(error);
        }
        let known = name.and_then(|name| directory.users.get(name));
        let proven = known.and_then(|known| {
            known
                .credentials
                .iter()
                .find(|valid| proves(&valid.secret_key))
        });
        let (reason, text) = match (known, proven) {
            (Some(known), Some(_)) if known.user.is_disabled => {
                ("disabled_user", WRONG_CREDENTIALS)
            }
            (_, Some(credentials)) => {
                caller.identity = Identity::User(Arc::clone(credentials));
                return Ok(caller);
            }
            (Some(_), None) => ("wrong_secret", WRONG_CREDENTIALS),
            (None, _) if name.is_some() => ("unknown_user", WRONG_CREDENTIALS),
            (None, _) => ("no_credentials", NO_CREDENTIALS),
        };
        if caller.exemptions.need_no_user() {
            return Ok(caller);
        }
        let user = known.map_or("", |known| &known.user.name);
        let event = Event {
            user,
            ..event(&caller, refusal(caller.is_enforced()), operation, reason)
        };
        self.report(reason, &event);
        caller.tolerating(Error::new(Cause::Unauthenticated, text))
    }

    /// Fails if a caller has no user, and is too far away to do without. The broker at which a call enters checks that.
    pub fn check_near(&self, caller: &Caller, port: Port) -> Result<(), Error> {
        if caller.identity != Identity::Anonymous || caller.exemptions.need_no_user() {
            return Ok(());
        }
        let refusal = self.nearness.refusal(port, caller.address.ip());
        // `/metrics` also answers in plain text.
        let is_certified =
            || port != Port::Metrics && self.node.config().tls.requires_certificates();
        let Some(text) = refusal.filter(|_| !is_certified()) else {
            return Ok(());
        };
        self.report(TOO_FAR, &event(caller, Verdict::Refused, "Connect", &text));
        Err(Error::new(Cause::PermissionDenied, text))
    }

    /// Whether brokers sign as this user at an embedded name server, or as master and slaves. They do so before they
    /// have caught up, and so its secret cannot be revoked.
    pub fn is_needed_by_brokers(&self, name: &str) -> bool {
        let config = self.node.config();
        let is_checked = config.namesrv_port.is_some() || !config.enable_dledger_commit_log;
        self.is_on
            && is_checked
            && config
                .auth
                .credentials()
                .is_some_and(|own| own.access_key == name)
    }

    /// Fails while this member may not know of a revocation.
    pub fn check_ready(&self) -> Result<(), Error> {
        if !self.has_caught_up() || self.node.awaits_catalog() {
            let status = Arc::clone(&self.node.consensus.status().borrow());
            let why = match (&status.not_ready_reason, status.leader_id) {
                // Waiting may not help.
                (Some(reason), _) if self.node.machine.is_below_floor() => format!("; {reason}"),
                (_, Some(_)) => String::new(),
                (_, None) => "; it waits for its peers, or to be added to the group".to_owned(),
            };
            let text = format!(
                "this broker cannot check users until it has caught up with its group{why}"
            );
            return Err(Error::new(Cause::NotReady, text));
        }
        Ok(())
    }

    /// Whether this member has been up to date at some time since its start.
    fn has_caught_up(&self) -> bool {
        if self.has_caught_up.load(Ordering::Acquire) {
            return true;
        }
        let is_current = self.node.is_serving() || self.node.consensus.status().borrow().ready;
        self.has_caught_up.fetch_or(is_current, Ordering::Release);
        is_current
    }

    pub fn directory(&self) -> Guard<Arc<Directory>> {
        let directory = self.directory.load();
        if directory.revision == self.node.machine.user_revision() {
            return directory;
        }
        self.update_directory();
        self.directory.load()
    }

    fn update_directory(&self) {
        let _one = self.updating.lock();
        let table = self.node.machine.users().borrow().clone();
        let (present, accounts) = (self.directory.load(), self.node.config().auth.accounts());
        if present.revision != table.revision() || !Arc::ptr_eq(&present.accounts, &accounts) {
            self.directory
                .store(Arc::new(present.updated(&table, accounts)));
        }
    }

    fn report(&self, reason: &str, event: &Event<'_>) {
        let is_enforced = event.verdict == Verdict::Refused;
        self.node
            .metrics
            .auth
            .refused(event.user, event.client.ip(), reason, is_enforced);
        self.audit.record(self.node.uptime_ms(), event);
    }
}

fn refusal(is_enforced: bool) -> Verdict {
    if is_enforced {
        Verdict::Refused
    } else {
        Verdict::WouldRefuse
    }
}

fn event<'a>(
    caller: &'a Caller,
    verdict: Verdict,
    operation: &'a str,
    detail: &'a str,
) -> Event<'a> {
    let (user, listener) = (caller.user().unwrap_or_default(), caller.listener.name());
    Event {
        verdict,
        user,
        client: caller.address,
        listener,
        operation,
        detail,
    }
}
