//! The users of a connection. Each request is signed by itself, so there can be several. The connection, and with it
//! every session on it, lasts only as long as their rights.

use parking_lot::{Mutex, MutexGuard};
use raftmq_node::{
    access::{Action, Caller, Permission, Resource},
    error::Error,
    quotas::{QuotaService, Seat},
};

/// Users that a connection remembers. A client has one; a proxy may pass on the signatures of many.
const LOGINS_MAX: usize = 64;

/// Groups and topics that it remembers for each. A session that loses another one expires with its heartbeat.
const SUBSCRIPTIONS_MAX: usize = 256;

#[derive(Debug, Default)]
pub(super) struct Logins(Mutex<Vec<Login>>);

#[derive(Debug)]
struct Login {
    caller: Caller,
    /// `None` while the quota of the user has no room for this connection.
    seat: Option<Seat<String>>,
    /// What its last heartbeat has subscribed to.
    groups: Vec<String>,
    topics: Vec<String>,
}

impl Login {
    fn is_valid(&self) -> bool {
        let groups = self
            .groups
            .iter()
            .map(|group| Permission::group(Action::Subscribe, group));
        let topics = self
            .topics
            .iter()
            .map(|topic| Permission::topic(Action::Subscribe, topic));
        self.caller.is_admitted()
            && groups
                .chain(topics)
                .all(|permission| self.caller.may(permission))
    }
}

impl Logins {
    /// Notes the user that has signed a request, with the secret that it now uses.
    ///
    /// # Errors
    /// When the user has too many other connections.
    pub(super) fn note(&self, caller: &Caller, quotas: &QuotaService) -> Result<(), Error> {
        if let Some(user) = caller.user() {
            let mut logins = self.lock();
            // A heartbeat that audit mode tolerated must not end the connection of a client that has a user by now.
            logins.retain(|login| login.caller.user().is_some());
            let login = login_of(&mut logins, caller);
            if login.seat.is_none() {
                login.seat = Some(quotas.sign_in(user)?);
            }
        }
        Ok(())
    }

    /// Notes what the sessions of a caller need.
    pub(super) fn note_session(&self, caller: &Caller, permissions: &[Permission<'_>]) {
        let mut logins = self.lock();
        let login = login_of(&mut logins, caller);
        *login = Login {
            seat: login.seat.take(),
            caller: caller.clone(),
            groups: Vec::new(),
            topics: Vec::new(),
        };
        for permission in permissions.iter().take(SUBSCRIPTIONS_MAX) {
            match permission.resource {
                Resource::Group(group) => login.groups.push(format!("{group:.255}")),
                Resource::Topic(topic) => login.topics.push(format!("{topic:.255}")),
                Resource::Cluster => {}
            }
        }
    }

    pub(super) fn first_user(&self) -> Option<String> {
        self.lock()
            .iter()
            .find_map(|login| login.caller.user().map(str::to_owned))
    }

    /// Whether one of the users has this permission.
    pub(super) fn may(&self, permission: Permission<'_>) -> bool {
        self.lock()
            .iter()
            .any(|login| login.caller.for_any_request().may(permission))
    }

    pub(super) fn are_valid(&self) -> bool {
        self.lock().iter().all(Login::is_valid)
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Login>> {
        self.0.lock()
    }
}

fn login_of<'a>(logins: &'a mut Vec<Login>, caller: &Caller) -> &'a mut Login {
    let at = logins
        .iter()
        .position(|login| login.caller.user() == caller.user())
        .unwrap_or_else(|| {
            logins.truncate(LOGINS_MAX - 1);
            logins.push(Login {
                seat: None,
                caller: caller.clone(),
                groups: Vec::new(),
                topics: Vec::new(),
            });
            logins.len() - 1
        });
    let login = &mut logins[at];
    if login.caller.identity != caller.identity {
        login.caller.identity = caller.identity.clone();
    }
    login
}
