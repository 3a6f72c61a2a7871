//! All users that a broker knows at one moment, decoded for the checks of each request.

use std::{collections::BTreeMap, sync::Arc};

use raftmq_auth::{Accounts, Credentials, User};
use raftmq_state::UserTable;

/// Where a user is defined.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    /// In the log, at this revision.
    Log(u64),
    Files,
    /// By `initAuthenticationUser`, until the leader has stored it.
    Initial,
}

#[derive(Debug)]
pub struct Known {
    pub user: User,
    pub source: Source,
    /// One for each valid secret. Callers share them.
    pub credentials: Vec<Arc<Credentials>>,
}

impl Known {
    fn new(user: User, source: Source) -> Arc<Self> {
        let credentials = user.secrets().map(|secret| {
            Arc::new(Credentials {
                access_key: user.name.clone(),
                secret_key: secret.clone(),
            })
        });
        Arc::new(Self {
            credentials: credentials.collect(),
            user,
            source,
        })
    }
}

#[derive(Debug, Default)]
pub struct Directory {
    /// That of the table of stored users.
    pub revision: u64,
    pub accounts: Arc<Accounts>,
    pub users: BTreeMap<Arc<str>, Arc<Known>>,
}

impl Directory {
    /// Returns the directory of these users. Decodes only the records that have changed.
    pub(super) fn updated(&self, table: &UserTable, accounts: Arc<Accounts>) -> Self {
        let stored = table.iter().filter_map(|(name, (revision, record))| {
            let source = Source::Log(*revision);
            let known = match self.users.get(name) {
                Some(known) if known.source == source => Arc::clone(known),
                _ => Known::new(User::from_record(&record.0)?, source),
            };
            Some((Arc::clone(name), known))
        });
        let mut users: BTreeMap<_, _> = stored.collect();
        // Not whenever it is missing: a deleted user must stay deleted.
        if let Some(initial) = &accounts.initial
            && !users.values().any(|known| known.user.is_super)
        {
            users
                .entry(initial.name.as_str().into())
                .or_insert_with(|| Known::new(initial.clone(), Source::Initial));
        }
        for user in accounts.fixed().rev() {
            users.insert(
                user.name.as_str().into(),
                Known::new(user.clone(), Source::Files),
            );
        }
        Self {
            revision: table.revision(),
            accounts,
            users,
        }
    }

    /// Returns the user for which these credentials are valid now.
    pub(super) fn holder(&self, credentials: &Credentials) -> Option<&User> {
        let user = &self.users.get(credentials.access_key.as_str())?.user;
        let is_valid = user
            .secrets()
            .any(|secret| *secret == credentials.secret_key);
        (is_valid && !user.is_disabled).then_some(user)
    }

    pub(super) fn is_from_files(&self, name: &str) -> bool {
        self.users
            .get(name)
            .is_some_and(|known| known.source == Source::Files)
    }
}
