//! The users that a process knows from its configuration, without a log.

use hmac::{Hmac, Mac as _};
use serde_json::Value;
use sha2::Sha256;

use crate::{Credentials, Invalid, Secret, User, plain_acl::PlainAcl};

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
        self.own().map(User::credentials)
    }

    /// Returns a signature of `text` for each valid secret of the user that this process signs as. None of them can pass
    /// for the signature of a request.
    pub fn peer_signatures(&self, text: &[u8]) -> Vec<String> {
        let secrets = self.own().into_iter().flat_map(User::secrets);
        let sign = |secret: &Secret| {
            let mac = Hmac::<Sha256>::new_from_slice(secret.expose().as_bytes())
                .expect("HMAC takes a key of any length");
            hex::encode(mac.chain_update(text).finalize().into_bytes())
        };
        secrets.map(sign).collect()
    }

    fn own(&self) -> Option<&User> {
        (self.inner.as_ref())
            .or_else(|| self.plain.admin())
            .or(self.initial.as_ref())
    }
}
