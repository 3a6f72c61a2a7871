//! RocketMQ's access control: who has signed a request, and what a user may do. Nothing here does I/O.

mod accounts;
mod credentials;
pub mod fuzzing;
pub mod mqv2;
mod permission;
pub mod plain_acl;
mod policy;
pub mod signature;
mod user;
pub mod wire;

pub use self::{
    accounts::Accounts,
    credentials::{Credentials, Secret},
    permission::{Action, Permission, Resource},
    policy::{Decision, Entry, Network, Pattern, PolicyType},
    user::{ENTRIES_MAX, NAME_BYTES_MAX, User},
};

/// Why a user, a policy or a file cannot be used. The text contains no secret.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Invalid(pub String);

impl Invalid {
    fn new(text: impl Into<String>) -> Self {
        Self(text.into())
    }

    /// For a word that is none of the `expected` ones.
    fn word(what: &str, found: &str, expected: &str) -> Self {
        Self(format!("{what} must be {expected}, not '{found:.80}'"))
    }
}
