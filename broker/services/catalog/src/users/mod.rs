//! Manages users and their policies.

mod requests;
mod store;

use std::sync::Arc;

use raftmq_auth::{Entry, Secret, User};
use raftmq_node::{
    Node,
    access::Authorized,
    auth::AuthService,
    error::{Cause, Error},
};
use tokio::sync::Mutex;

pub use self::requests::{
    CreateUser, DeleteAcl, DeleteUser, ListUsers, PutAcl, PutUser, UpdateUser,
};
use crate::cluster::CatalogService;

/// Only the leader makes changes. Each method that does returns whether anything has changed.
#[derive(Debug)]
pub struct UserService {
    node: Arc<Node>,
    auth: Arc<AuthService>,
    catalog: Arc<CatalogService>,
    /// Held during a change, so that changes of one leader do not conflict.
    changing: Mutex<()>,
}

impl UserService {
    pub fn new(node: Arc<Node>, auth: Arc<AuthService>, catalog: Arc<CatalogService>) -> Self {
        Self {
            node,
            auth,
            catalog,
            changing: Mutex::default(),
        }
    }

    /// Returns users, also those of the configuration, with their secrets emptied.
    pub fn list(&self, request: Authorized<'_, ListUsers<'_>>) -> Vec<User> {
        let directory = self.auth.directory();
        let users = directory.users.values().map(|known| &known.user);
        let without_secrets = |user: &User| User {
            secret: Secret::default(),
            old_secret: user.old_secret.as_ref().map(|_| Secret::default()),
            ..user.clone()
        };
        users
            .filter(|user| user.name.contains(request.filter))
            .map(without_secrets)
            .collect()
    }

    pub async fn create(&self, request: Authorized<'_, CreateUser>) -> Result<bool, Error> {
        let info = &request.0;
        let mut new = User::new(&info.username, info.password.clone().unwrap_or_default());
        info.apply_to(&mut new)?;
        let facts = |user: &User| (user.secret.clone(), user.is_super, user.is_disabled);
        self.change(&request, &info.username, |present| match present {
            Some(user) if facts(&user) != facts(&new) => {
                Err(Error::new(Cause::Conflict, "The user is existed"))
            }
            present => Ok(present.or(Some(new))),
        })
        .await
    }

    pub async fn update(&self, request: Authorized<'_, UpdateUser>) -> Result<bool, Error> {
        self.change(&request, &request.0.username, |present| {
            let mut user = existing(present)?;
            request.0.apply_to(&mut user)?;
            Ok(Some(user))
        })
        .await
    }

    pub async fn put(&self, request: Authorized<'_, PutUser>) -> Result<bool, Error> {
        let user = &request.user;
        self.change(&request, &user.name, |present| {
            check_owner(present.clone(), &user.owner)?;
            Ok(match request.keeps_secrets {
                false => Some(user.clone()),
                true => present.map(|present| User {
                    secret: present.secret,
                    old_secret: present.old_secret,
                    ..user.clone()
                }),
            })
        })
        .await
    }

    pub async fn delete(&self, request: Authorized<'_, DeleteUser<'_>>) -> Result<bool, Error> {
        self.change(&request, request.name, |present| {
            check_owner(present, request.owner).map(|()| None)
        })
        .await
    }

    pub async fn put_acl(&self, request: Authorized<'_, PutAcl<'_>>) -> Result<bool, Error> {
        if request.entries.is_empty() {
            return Err(Error::new(
                Cause::InvalidArgument,
                "The policy entries is empty.",
            ));
        }
        let is_replaced = |old: &Entry| {
            request
                .entries
                .iter()
                .any(|new| (new.policy, &new.resource) == (old.policy, &old.resource))
        };
        self.change(&request, request.user, |present| {
            let mut user = existing(present)?;
            let place = user
                .entries
                .iter()
                .position(is_replaced)
                .unwrap_or(user.entries.len());
            user.entries.retain(|old| !is_replaced(old));
            user.entries
                .splice(place..place, request.entries.iter().cloned());
            Ok(Some(user))
        })
        .await
    }

    pub async fn delete_acl(&self, request: Authorized<'_, DeleteAcl<'_>>) -> Result<bool, Error> {
        let stays = |entry: &Entry| {
            request.only.as_ref().is_some_and(|(policy, resource)| {
                (*policy, resource) != (entry.policy, &entry.resource)
            })
        };
        self.change(&request, request.user, |present| {
            let mut user = existing(present)?;
            user.entries.retain(stays);
            Ok(Some(user))
        })
        .await
    }
}

fn existing(user: Option<User>) -> Result<User, Error> {
    user.ok_or_else(|| Error::new(Cause::UserNotFound, "The user is not exist"))
}

fn check_owner(present: Option<User>, owner: &str) -> Result<(), Error> {
    if !owner.is_empty() && present.is_some_and(|user| user.owner != owner) {
        return Err(Error::new(
            Cause::Conflict,
            "the user exists, and has another owner or none",
        ));
    }
    Ok(())
}
