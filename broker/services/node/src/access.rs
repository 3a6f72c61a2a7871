//! The authorization point. Services take only [`Authorized`] requests, and only [`Caller::authorize`] makes them. So
//! no front end can reach an operation without a caller, and no operation compiles without naming its permissions.

use std::{
    any::type_name,
    fmt::{self, Debug},
    future::pending,
    net::SocketAddr,
    ops::Deref,
    sync::Arc,
};

use raftmq_auth::Credentials;
pub use raftmq_auth::{Action, Permission, Resource};
use tokio::sync::watch;

use crate::error::{Cause, Error};

/// Who makes a call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Identity {
    /// A client that has not said who it is.
    Anonymous,
    /// A client that has proven these credentials. Each check asks whether they are still valid.
    User(Arc<Credentials>),
    /// A broker of this group, this one included, on its own behalf.
    Member,
}

/// Where a call has entered the group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Listener {
    /// A client port in the brokers' own network.
    Remoting,
    /// The external listener of this name.
    External(Arc<str>),
    /// The admin service, probes and metrics.
    Admin,
    Console,
    /// The port between brokers.
    Raft,
    /// The embedded name server, on whichever port.
    NameServer,
    /// The port for RocketMQ 5's gRPC protocol.
    Grpc,
}

impl Listener {
    pub fn is_remoting(&self) -> bool {
        matches!(self, Self::Remoting | Self::External(_))
    }

    pub fn name(&self) -> &str {
        match self {
            Self::Remoting => "remoting",
            Self::External(name) => name,
            Self::Admin => "admin",
            Self::Console => "console",
            Self::Raft => "raft",
            Self::NameServer => "namesrv",
            Self::Grpc => "grpc",
        }
    }
}

/// A request to a service.
pub trait Operation {
    /// Whether neither audit mode nor a whitelist lets a caller pass. Otherwise a stranger could leave a user behind.
    const IS_STRICT: bool = false;

    /// Whether the service calls [`Authorized::record_change`], because it can say more than the permissions do.
    const AUDITS_ITSELF: bool = false;

    /// Returns what the caller must be allowed to do. An operation that learns of a resource only later, such as the
    /// topic of a message that is named by its physical offset, then calls [`Caller::require`].
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>>;
}

/// The name of a request's type is its name in the audit log.
fn name_of<O>() -> &'static str {
    let path = type_name::<O>().split('<').next().unwrap_or_default();
    path.rsplit("::").next().unwrap_or(path)
}

/// What a caller lacks.
#[derive(Clone, Copy, Debug)]
pub enum Missing<'a> {
    Admission,
    Permission(Permission<'a>),
    SuperUser,
}

impl fmt::Display for Missing<'_> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Admission => formatter.write_str("any call"),
            Self::Permission(permission) => write!(formatter, "{permission}"),
            Self::SuperUser => formatter.write_str("a change that needs a super user"),
        }
    }
}

/// A failed check.
#[derive(Clone, Copy, Debug)]
pub struct Denial<'a> {
    pub missing: Missing<'a>,
    /// Empty for a check in the course of an operation.
    pub operation: &'a str,
    /// False if the call is served all the same.
    pub(crate) is_enforced: bool,
}

/// Decides what callers may do. It is asked on the path of every send, so it must not wait.
pub trait Authorizer: Debug + Send + Sync {
    /// Whether the caller may make any call at all, even one that names no resource.
    fn admits(&self, caller: &Caller) -> bool;

    fn allows(&self, caller: &Caller, permission: Permission<'_>) -> bool;

    fn is_super(&self, caller: &Caller) -> bool {
        self.allows(caller, Permission::cluster(Action::Update))
    }

    /// False in audit mode, where denials are only reported.
    fn is_enforcing(&self) -> bool {
        true
    }

    /// Reports a denial, and returns what the caller is told.
    fn refuse(&self, _: &Caller, denial: Denial<'_>) -> Error {
        match denial.missing {
            Missing::Admission => Error::new(Cause::PermissionDenied, "access denied"),
            missing => Error::new(Cause::PermissionDenied, format!("access denied: {missing}")),
        }
    }

    /// Reports an administrative change that is about to be made.
    fn record_change(&self, caller: &Caller, operation: &str, detail: &str);

    /// Returns a receiver that fires when the rules change, if they can.
    fn changes(&self) -> Option<watch::Receiver<()>>;
}

/// The rules of a broker without access control: clients may do everything except speak as a member.
#[derive(Debug)]
pub struct OpenAccess;

impl Authorizer for OpenAccess {
    fn admits(&self, _: &Caller) -> bool {
        true
    }

    fn allows(&self, caller: &Caller, permission: Permission<'_>) -> bool {
        permission.action != Action::Replicate || caller.identity == Identity::Member
    }

    fn record_change(&self, _: &Caller, _operation: &str, _detail: &str) {}

    fn changes(&self) -> Option<watch::Receiver<()>> {
        None
    }
}

/// The checks that the configuration waives for one call.
#[derive(Clone, Copy, Debug, Default)]
pub struct Exemptions {
    /// By `authenticationWhitelist`.
    pub from_authentication: bool,
    /// By `authorizationWhitelist`.
    pub from_authorization: bool,
    /// `plain_acl.yml` trusts the address, for all but administrative changes.
    pub(crate) by_address: bool,
}

impl Exemptions {
    pub fn need_no_user(self) -> bool {
        self.from_authentication || self.by_address
    }
}

/// The origin of a call. It stays the same when a follower forwards the call to the leader.
#[derive(Clone, Debug)]
pub struct Caller {
    pub identity: Identity,
    pub address: SocketAddr,
    pub listener: Listener,
    pub exemptions: Exemptions,
    /// Audit mode has let it pass without a user, and has said so.
    is_tolerated: bool,
    authorizer: Arc<dyn Authorizer>,
}

impl Caller {
    pub fn new(
        authorizer: Arc<dyn Authorizer>,
        identity: Identity,
        address: SocketAddr,
        listener: Listener,
    ) -> Self {
        Self {
            identity,
            address,
            listener,
            exemptions: Exemptions::default(),
            is_tolerated: false,
            authorizer,
        }
    }

    /// Returns the name of the user, if the caller has proven one.
    pub fn user(&self) -> Option<&str> {
        match &self.identity {
            Identity::User(credentials) => Some(&credentials.access_key),
            Identity::Anonymous | Identity::Member => None,
        }
    }

    /// Returns this caller without what is waived only for its present request.
    #[must_use]
    pub fn for_any_request(&self) -> Self {
        let exemptions = Exemptions {
            by_address: self.exemptions.by_address,
            ..Exemptions::default()
        };
        Self {
            exemptions,
            ..self.clone()
        }
    }

    /// Checks every permission of an operation.
    pub fn authorize<O: Operation>(&self, operation: O) -> Result<Authorized<'_, O>, Error> {
        let unexempted = O::IS_STRICT.then(|| Self {
            exemptions: Exemptions::default(),
            ..self.clone()
        });
        if let Some(missing) = unexempted
            .as_ref()
            .unwrap_or(self)
            .lacks(operation.permissions())
        {
            self.deny(missing, name_of::<O>(), O::IS_STRICT)?;
        }
        for permission in operation.permissions() {
            if !O::AUDITS_ITSELF && permission.action.is_change() {
                self.authorizer
                    .record_change(self, name_of::<O>(), &permission.to_string());
            }
        }
        Ok(Authorized {
            caller: self,
            operation,
        })
    }

    /// Checks one more permission.
    pub fn require(&self, permission: Permission<'_>) -> Result<(), Error> {
        self.lacks([permission])
            .map_or(Ok(()), |missing| self.deny(missing, "", false))
    }

    /// Like [`Self::require`], but nothing is reported. For what a caller has not asked for by name.
    pub fn may(&self, permission: Permission<'_>) -> bool {
        self.lacks([permission])
            .is_none_or(|missing| !self.is_binding(missing))
    }

    /// Whether the caller may still make calls.
    pub fn is_admitted(&self) -> bool {
        self.authorizer.admits(self) || !self.is_enforced()
    }

    /// Waits until the caller has lost its admission, or one of these permissions.
    pub async fn until_revoked(&self, permissions: &[Permission<'_>]) {
        self.until_rules(|| self.revocation(permissions).is_some())
            .await;
    }

    /// Waits until a condition on the rules holds. Never ends at a broker without access control.
    pub async fn until_rules(&self, condition: impl Fn() -> bool) {
        // Boxed, so that waiting calls carry its size only where there are rules.
        if let Some(mut changes) = self.authorizer.changes()
            && Box::pin(changes.wait_for(|()| condition())).await.is_ok()
        {
            return;
        }
        pending().await
    }

    /// Runs a call that waits, and ends it when the caller loses one of these permissions.
    pub async fn while_permitted<T>(
        &self,
        permissions: &[Permission<'_>],
        mut call: impl Future<Output = Result<T, Error>> + Unpin,
    ) -> Result<T, Error> {
        loop {
            let result = tokio::select! {
                biased;
                result = &mut call => Some(result),
                () = self.until_revoked(permissions) => None,
            };
            // Also with a result: a message that follows the revocation in the log may wake the call first.
            if let Some(missing) = self.revocation(permissions) {
                self.deny(missing, "", true)?;
            }
            if let Some(result) = result {
                return result;
            }
        }
    }

    pub(crate) fn is_enforced(&self) -> bool {
        self.authorizer.is_enforcing()
    }

    /// Fails with an error of authentication, except in audit mode.
    pub(crate) fn tolerating(self, error: Error) -> Result<Self, Error> {
        if self.is_enforced() {
            return Err(error);
        }
        Ok(Self {
            is_tolerated: true,
            ..self
        })
    }

    fn revocation<'p>(&self, permissions: &[Permission<'p>]) -> Option<Missing<'p>> {
        self.lacks(permissions.iter().copied())
            .filter(|missing| self.is_binding(*missing))
    }

    fn lacks<'p>(
        &self,
        permissions: impl IntoIterator<Item = Permission<'p>>,
    ) -> Option<Missing<'p>> {
        match permissions
            .into_iter()
            .find(|permission| !self.authorizer.allows(self, *permission))
        {
            Some(denied) if denied.action == Action::Replicate => Some(Missing::Permission(denied)),
            _ if !self.authorizer.admits(self) => Some(Missing::Admission),
            denied => denied.map(Missing::Permission),
        }
    }

    /// Audit mode does not make members of clients.
    fn is_binding(&self, missing: Missing<'_>) -> bool {
        self.is_enforced()
            || matches!(missing, Missing::Permission(denied) if denied.action == Action::Replicate)
    }

    fn deny(&self, missing: Missing<'_>, operation: &str, is_strict: bool) -> Result<(), Error> {
        let is_enforced = is_strict || self.is_binding(missing);
        let denial = Denial {
            missing,
            operation,
            is_enforced,
        };
        if is_enforced {
            return Err(self.authorizer.refuse(self, denial));
        }
        if !self.is_tolerated {
            self.authorizer.refuse(self, denial);
        }
        Ok(())
    }
}

/// An operation that its caller may carry out. It cannot be changed after the check.
#[derive(Debug)]
pub struct Authorized<'c, O> {
    caller: &'c Caller,
    operation: O,
}

impl<'c, O> Authorized<'c, O> {
    pub fn caller(&self) -> &'c Caller {
        self.caller
    }

    /// Fails unless the caller is a super user, also in audit mode.
    pub fn require_super(&self) -> Result<(), Error> {
        if self.caller.authorizer.is_super(self.caller) {
            return Ok(());
        }
        self.caller.deny(Missing::SuperUser, name_of::<O>(), true)
    }

    /// Like [`Self::require_super`], but audit mode only reports a denial.
    pub fn require_super_unless_auditing(&self) -> Result<(), Error> {
        if self.caller.authorizer.is_super(self.caller) {
            return Ok(());
        }
        self.caller.deny(Missing::SuperUser, name_of::<O>(), false)
    }

    /// Writes a line to the audit log.
    pub fn record_change(&self, detail: &str) {
        self.caller
            .authorizer
            .record_change(self.caller, name_of::<O>(), detail);
    }

    pub fn into_inner(self) -> O {
        self.operation
    }
}

impl<O> Deref for Authorized<'_, O> {
    type Target = O;

    fn deref(&self) -> &O {
        &self.operation
    }
}

/// Looks at the broker as a whole: its health, and the names and counters of all topics and groups, but no messages.
#[derive(Debug)]
pub struct ViewCluster;

impl Operation for ViewCluster {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        [Permission::cluster(Action::Get)]
    }
}
