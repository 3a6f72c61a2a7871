//! The requests about users and their policies.

use raftmq_auth::{Entry, Pattern, PolicyType, User, wire::UserInfo};
use raftmq_node::access::{Action, Operation, Permission};

/// Adds a user. If it exists exactly so, that is no error: tools repeat the request at each member.
#[derive(Debug)]
pub struct CreateUser(pub UserInfo);

/// Changes what is given.
#[derive(Debug)]
pub struct UpdateUser(pub UserInfo);

/// Creates or replaces a user with its policies. With an owner, it replaces only a user of that owner.
#[derive(Debug)]
pub struct PutUser {
    pub user: User,
    /// The secrets in `user` do not count, and a missing user is not created.
    pub keeps_secrets: bool,
}

/// Deletes a user, if it exists.
#[derive(Debug)]
pub struct DeleteUser<'a> {
    pub name: &'a str,
    /// Unless it is empty, the user must have this owner.
    pub owner: &'a str,
}

/// Adds policy entries. They replace those with the same policy type and resource.
#[derive(Debug)]
pub struct PutAcl<'a> {
    pub user: &'a str,
    pub entries: Vec<Entry>,
}

/// Deletes the entries for one resource, or all.
#[derive(Debug)]
pub struct DeleteAcl<'a> {
    pub user: &'a str,
    pub only: Option<(PolicyType, Pattern)>,
}

/// Lists the users whose names contain `filter`.
#[derive(Debug)]
pub struct ListUsers<'a> {
    pub filter: &'a str,
}

impl Operation for ListUsers<'_> {
    const IS_STRICT: bool = true;

    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        [Permission::cluster(Action::Get)]
    }
}

macro_rules! changes {
    ($($request:ty),*) => {$(
        impl Operation for $request {
            const IS_STRICT: bool = true;
            const AUDITS_ITSELF: bool = true;

            fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
                [Permission::cluster(Action::Update)]
            }
        }
    )*};
}

changes!(
    CreateUser,
    UpdateUser,
    PutUser,
    DeleteUser<'_>,
    PutAcl<'_>,
    DeleteAcl<'_>
);
