//! The authorization point. Services take only [`Authorized`] requests, and only [`Caller::authorize`] makes them. So
//! no front end can reach an operation without a caller, and no operation compiles without naming its permissions.

use std::{fmt::Debug, net::SocketAddr, ops::Deref, sync::Arc};

use crate::error::{Cause, Error};

/// Who makes a call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Identity {
    /// A client that has not said who it is.
    Anonymous,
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
}

/// What an operation does. Apart from the last, these are the actions of RocketMQ's access control.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    Publish,
    Subscribe,
    Create,
    Update,
    Delete,
    Get,
    List,
    /// What only the members of a group ask of each other.
    Replicate,
}

/// What an operation acts on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resource<'a> {
    Cluster,
    Topic(&'a str),
    /// A consumer group.
    Group(&'a str),
}

/// An action on a resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Permission<'a> {
    pub action: Action,
    pub resource: Resource<'a>,
}

impl<'a> Permission<'a> {
    pub fn cluster(action: Action) -> Self {
        let resource = Resource::Cluster;
        Self { action, resource }
    }

    pub fn topic(action: Action, topic: &'a str) -> Self {
        let resource = Resource::Topic(topic);
        Self { action, resource }
    }

    pub fn group(action: Action, group: &'a str) -> Self {
        let resource = Resource::Group(group);
        Self { action, resource }
    }

    /// What it takes to consume `topic` as a member of `group`.
    pub fn to_consume(group: &'a str, topic: &'a str) -> [Self; 2] {
        [
            Self::group(Action::Subscribe, group),
            Self::topic(Action::Subscribe, topic),
        ]
    }
}

/// A request to a service.
pub trait Operation {
    /// Returns what the caller must be allowed to do. An operation that learns of a resource only later, such as the
    /// topic of a message that is named by its physical offset, then calls [`Caller::require`].
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>>;
}

/// Decides what callers may do. It is asked on the path of every send, so it must not wait.
pub trait Authorizer: Debug + Send + Sync {
    /// Whether the caller may make any call at all, even one that names no resource.
    fn admits(&self, caller: &Caller) -> bool;

    fn allows(&self, caller: &Caller, permission: Permission<'_>) -> bool;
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
}

/// The origin of a call. It stays the same when a follower forwards the call to the leader.
#[derive(Clone, Debug)]
pub struct Caller {
    pub identity: Identity,
    pub address: SocketAddr,
    pub listener: Listener,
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
            authorizer,
        }
    }

    /// Checks every permission of an operation.
    pub fn authorize<O: Operation>(&self, operation: O) -> Result<Authorized<'_, O>, Error> {
        if !self.authorizer.admits(self) {
            return Err(Error::new(Cause::PermissionDenied, "access denied"));
        }
        for permission in operation.permissions() {
            self.require(permission)?;
        }
        Ok(Authorized {
            caller: self,
            operation,
        })
    }

    /// Checks one more permission.
    pub fn require(&self, permission: Permission<'_>) -> Result<(), Error> {
        if self.authorizer.allows(self, permission) {
            return Ok(());
        }
        let Permission { action, resource } = permission;
        let text = format!("access denied: {action:?} on {resource:?}");
        Err(Error::new(Cause::PermissionDenied, text))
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
