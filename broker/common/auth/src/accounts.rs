//! The users that a process knows from its configuration, without a log.

use serde_json::Value;

use crate::{Credentials, Invalid, User, plain_acl::PlainAcl};

/// Users from the configuration and the files that it names.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Accounts {
    /// The super user as which brokers call name servers and each other.
    pub inner: Option<User>,
    /// The field `revision` of its file, by which others can tell which file is in force.
    pub inner_revision: String,
    /// The first super user. A broker copies it into the log, where it can be changed.
    pub initial: Option<User>,
    /// The accounts of `aclEnable`.
    pub plain: PlainAcl,
    /// The accounts that `migrateAuthFromV1Enabled` copies into the log.
    pub migrating: Vec<User>,
}

impl Accounts {
    /// Takes the inner user from the text of its file.
    pub fn read_inner(&mut self, text: &str) -> Result<(), Invalid> {
        self.inner = Some(User::super_user_from_json(text)?);
        let file: Value = raftmq_text::parse_json(text).unwrap_or_default();
        self.inner_revision = file["revision"].as_str().unwrap_or_default().to_owned();
        Ok(())
    }

    /// Returns the users that only an edit of the files changes. They hide stored users with the same names.
    pub fn fixed(&self) -> impl DoubleEndedIterator<Item = &User> {
        self.inner.iter().chain(&self.plain.users)
    }

    /// Finds a user, for a process that has no log.
    pub fn get(&self, name: &str) -> Option<&User> {
        self.fixed()
            .chain(&self.initial)
            .find(|user| user.name == name)
    }

    /// Returns what this process signs its own requests with.
    pub fn own_credentials(&self) -> Option<Credentials> {
        let own = self
            .inner
            .as_ref()
            .or_else(|| self.plain.admin())
            .or(self.initial.as_ref());
        own.map(User::credentials)
    }
}
