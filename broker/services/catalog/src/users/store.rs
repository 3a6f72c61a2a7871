//! Writes users to the log: the changes of administrators, and the users that the configuration asks for.

use std::{sync::Arc, time::Duration};

use raftmq_auth::{Entry, Secret, User, wire::EntryInfo};
use raftmq_node::{
    access::{Authorized, Operation},
    auth::directory::Source,
    error::{Cause, Error},
};
use raftmq_state::{Command, SetUser, UserRecord};
use tokio::time::{sleep, timeout};

use super::UserService;

/// How long a change waits for earlier ones. Tools give up after 3 s.
const TURN_TIMEOUT: Duration = Duration::from_secs(2);

/// Interval at which a leader looks for users of the configuration that are not stored yet.
const SEED_INTERVAL: Duration = Duration::from_secs(1);

impl UserService {
    /// Replaces a user by what `edit` makes of it. `None` stands for no user.
    pub(super) async fn change<O: Operation>(
        &self,
        request: &Authorized<'_, O>,
        name: &str,
        edit: impl FnOnce(Option<User>) -> Result<Option<User>, Error>,
    ) -> Result<bool, Error> {
        let busy = |_| {
            Error::new(
                Cause::ChangeInProgress,
                "other changes of users are in progress",
            )
        };
        let _one = timeout(TURN_TIMEOUT, self.changing.lock())
            .await
            .map_err(busy)?;
        // Without policies, every user has the permission.
        if !self.node.config().auth.checks_policies() {
            request.require_super()?;
        }
        // A deposed leader must not report that a user is revoked already.
        self.node.confirm_leader().await?;
        let bypass = self.catalog.bypass().await;
        self.seed().await?;
        let basis = match bypass {
            Some(_) => None,
            None => Some(self.catalog.prepare_user(name).await?),
        };
        let stored = self.node.machine.users().borrow().get(name).cloned();
        let present = stored
            .as_ref()
            .and_then(|(_, record)| User::from_record(&record.0));
        if self
            .auth
            .directory()
            .accounts
            .fixed()
            .any(|user| user.name == name)
        {
            let text = "the broker's files define this user, as its inner user or in plain_acl.yml; change it there";
            return Err(Error::new(Cause::Forbidden, text));
        }
        // First, so that the outcome of the edit tells nothing about the secret of a super user.
        if present.as_ref().is_some_and(|user| user.is_super) {
            request.require_super()?;
        }
        let next = edit(present.clone())?;
        if next == present {
            if let Some(basis) = basis {
                self.catalog
                    .set_user(name, basis, (present.as_ref(), next.as_ref()))
                    .await?;
            }
            return Ok(false);
        }
        if next.as_ref().is_some_and(|user| user.is_super) {
            request.require_super()?;
        }
        self.check_lasting(name, present.as_ref(), next.as_ref())?;
        next.as_ref().map_or(Ok(()), User::check)?;
        request.record_change(&format!(
            "User:{name} {}",
            difference(present.clone(), next.as_ref())
        ));
        let (expected, next) = (stored.map_or(0, |(revision, _)| revision), next.as_ref());
        match basis {
            Some(basis) => {
                self.catalog
                    .set_user(name, basis, (present.as_ref(), next))
                    .await?
            }
            None => self.set(name, expected, next).await?,
        }
        Ok(true)
    }

    /// Refuses a change that would lock out the brokers or all administrators, or that the configuration would undo.
    fn check_lasting(
        &self,
        name: &str,
        present: Option<&User>,
        next: Option<&User>,
    ) -> Result<(), Error> {
        let directory = self.auth.directory();
        let accounts = &directory.accounts;
        if next.is_none() && accounts.migrating.iter().any(|user| user.name == name) {
            let text = "migrateAuthFromV1Enabled would add this user again: disable it, or remove it from plain_acl.yml first";
            return Err(Error::new(Cause::Forbidden, text));
        }
        let is_alone =
            self.node.config().namesrv_port.is_none() && self.node.other_members().is_empty();
        let own = accounts.own_credentials().filter(|own| {
            let is_shared =
                self.auth.is_on() && own.access_key == name && self.node.shares_catalog();
            is_shared || !is_alone && self.auth.is_needed_by_brokers(name)
        });
        let stays_valid = |own: &Secret| {
            next.is_some_and(|user| {
                user.is_super && !user.is_disabled && user.secrets().any(|secret| secret == own)
            })
        };
        if own.is_some_and(|own| !stays_valid(&own.secret_key)) {
            let text = "the brokers sign their own requests as this user: give them innerClientCredentialsPath first";
            return Err(Error::new(Cause::Forbidden, text));
        }
        let is_admin = |user: &User| user.is_super && !user.is_disabled;
        // Without a stored super user, the initial one would come back.
        let is_initial_fixed =
            |initial: &User| accounts.fixed().any(|user| user.name == initial.name);
        let files_count = accounts.initial.as_ref().is_none_or(is_initial_fixed);
        let mut others = directory
            .users
            .values()
            .filter(|known| known.user.name != name && is_admin(&known.user));
        let is_last = !others.any(|known| files_count || known.source != Source::Files);
        if self.auth.is_on()
            && is_last
            && present.is_some_and(is_admin)
            && !next.is_some_and(is_admin)
        {
            return Err(Error::new(
                Cause::Forbidden,
                "this is the last super user: create another one first",
            ));
        }
        Ok(())
    }

    async fn set(&self, name: &str, expected: u64, user: Option<&User>) -> Result<(), Error> {
        let record = user.map(|user| UserRecord(user.to_record().into()));
        let set = SetUser {
            name: name.to_owned(),
            expected,
            record,
        };
        self.node.propose(Command::SetUser(set)).await.map(drop)
    }

    /// Stores the initial user, and the accounts that are to be migrated.
    async fn seed(&self) -> Result<(), Error> {
        let directory = Arc::clone(&self.auth.directory());
        let is_due = |user: &&User| {
            directory
                .users
                .get(user.name.as_str())
                .is_some_and(|known| known.source == Source::Initial)
        };
        for user in directory
            .accounts
            .initial
            .iter()
            .filter(is_due)
            .chain(&directory.accounts.migrating)
        {
            let is_missing = self.node.machine.users().borrow().get(&user.name).is_none();
            if is_missing {
                self.set(&user.name, 0, Some(user)).await?;
                tracing::info!(target: "audit", user = user.name, "user created from the configuration");
            }
        }
        Ok(())
    }

    /// Stores the users of the configuration while this node leads.
    pub async fn run(self: Arc<Self>) {
        let mut told = None;
        while self.auth.is_on() {
            self.node.until_serving().await;
            {
                let _one = self.changing.lock().await;
                let failure = self.seed().await.err();
                if let Some(error) = failure.as_ref().filter(|_| failure != told) {
                    tracing::warn!(%error, "failed to store a user of the configuration");
                }
                told = failure;
            }
            sleep(SEED_INTERVAL).await;
        }
    }
}

/// Says what has changed, without secrets.
fn difference(before: Option<User>, after: Option<&User>) -> String {
    let Some(after) = after else {
        return "deleted".to_owned();
    };
    let (is_new, before) = (before.is_none(), before.unwrap_or_default());
    let facts = [
        (is_new, "created"),
        (!is_new && before.secret != after.secret, "secret changed"),
        (
            before.old_secret != after.old_secret,
            if after.old_secret.is_some() {
                "second secret kept"
            } else {
                "second secret dropped"
            },
        ),
        (
            before.is_super != after.is_super,
            if after.is_super {
                "super"
            } else {
                "no longer super"
            },
        ),
        (
            before.is_disabled != after.is_disabled,
            if after.is_disabled {
                "disabled"
            } else {
                "enabled"
            },
        ),
    ];
    let mut words: Vec<String> = facts
        .iter()
        .filter(|(is_so, _)| *is_so)
        .map(|(_, word)| (*word).to_owned())
        .collect();
    for (sign, these, others) in [('-', &before, after), ('+', after, &before)] {
        let entries = these
            .entries
            .iter()
            .filter(|entry| !others.entries.contains(entry));
        words.extend(entries.map(|entry| format!("{sign}{}", in_words(entry))));
    }
    words.join("; ")
}

fn in_words(entry: &Entry) -> String {
    let EntryInfo {
        resource,
        actions,
        source_ips,
        decision,
    } = EntryInfo::of(entry);
    let from = if source_ips.is_empty() { "" } else { " from " };
    format!(
        "{decision} {} on {resource}{from}{}",
        actions.join(","),
        source_ips.join(",")
    )
}
