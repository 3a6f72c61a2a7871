//! Users in the catalog.
//!
//! Locking a user out must not wait for the owner, nor be undone by one that has missed it. So each time leaves a revocation
//! of its own, which any name may write. It overrides the user's record until a change is made that knows of it.

use raftmq_auth::User;
use raftmq_host::process::random_number;
use raftmq_node::error::{Cause, Error};
use raftmq_state::{
    Command, SetUser, State, UserRecord,
    catalog::{Kind, Record, Version},
};

use super::{CatalogService, change::UNCHANGED, records::Draft};

const DELETED: &str = "deleted";
const DISABLED: &str = "disabled";

/// The state of the catalog from which a change of a user is made.
#[derive(Debug)]
pub(crate) struct UserBasis {
    /// The version of the user's record, and its revocations.
    seen: (Version, Vec<Record>),
    /// Why the owner was not reached.
    away: Option<Error>,
}

/// Names a revocation: the user, a colon, and a random number.
fn new_revocation(user: &str) -> String {
    format!("{user}:{:x}", random_number())
}

pub(super) fn user_of(revocation: &str) -> &str {
    revocation
        .rsplit_once(':')
        .map_or(revocation, |(user, _)| user)
}

fn revocations(state: &State, user: &str) -> Vec<Record> {
    let prefix = format!("{user}:");
    let all = state.catalog.with_prefix(Kind::Revocation, &prefix);
    Vec::from_iter(all.filter(|record| user_of(&record.name) == user).cloned())
}

fn seen(state: &State, user: &str) -> (Version, Vec<Record>) {
    (
        state.catalog.version(Kind::User, user),
        revocations(state, user),
    )
}

fn text_of(record: &[u8]) -> String {
    String::from_utf8_lossy(record).into_owned()
}

impl CatalogService {
    /// Brings the stored user up to date, as far as that is possible.
    pub(crate) async fn prepare_user(&self, name: &str) -> Result<UserBasis, Error> {
        let away = self.reach_owner().await.err();
        let seen = seen(&self.node.machine.state(), name);
        self.apply().await?;
        Ok(UserBasis { seen, away })
    }

    /// Replaces or deletes a user. It may be that already, in a copy that could not be brought up to date.
    pub(crate) async fn set_user(
        &self,
        name: &str,
        basis: UserBasis,
        (present, next): (Option<&User>, Option<&User>),
    ) -> Result<(), Error> {
        if let Some(away) = basis.away {
            return self.lock_out(name, (present, next), away).await;
        }
        if next == present {
            return Ok(());
        }
        let value = next
            .map(|user| text_of(&user.to_record()))
            .unwrap_or_default();
        let is_disabled = |user: Option<&User>| user.is_some_and(|user| user.is_disabled);
        let lock = match next {
            None => Some(DELETED),
            Some(_) => (is_disabled(next) && !is_disabled(present)).then_some(DISABLED),
        };
        let lock = lock.map(|how| (new_revocation(name), how));
        let stays = |record: &&Record| record.value == DISABLED && is_disabled(next);
        let lifted = Vec::from_iter(basis.seen.1.iter().filter(|record| !stays(record)));
        let edit = |draft: &mut Draft<'_>| {
            let catalog = &draft.state.catalog;
            let is_gone =
                |record: &&Record| catalog.value(Kind::Revocation, &record.name).is_none();
            let is_done = catalog
                .get(Kind::User, name)
                .is_some_and(|record| record.value == value)
                && lifted.iter().all(is_gone);
            if !is_done && seen(draft.state, name) != basis.seen {
                return Err(Error::new(
                    Cause::ChangeInProgress,
                    "the user was changed meanwhile",
                ));
            }
            draft.set_text(Kind::User, name, value.clone());
            for record in &lifted {
                draft.remove(Kind::Revocation, &record.name);
            }
            if let Some((key, how)) = &lock {
                draft.set_text(Kind::Revocation, key, (*how).to_owned());
            }
            Ok(())
        };
        self.change(&edit).await?;
        // The catalog may have said so before, of a user that the configuration has added here since.
        let command = command(&self.node.machine.state(), name);
        self.node.propose_all(Vec::from_iter(command)).await
    }

    /// Carries out the part of a change that needs no owner, and fails with `away` if there is more to it.
    async fn lock_out(
        &self,
        name: &str,
        (present, next): (Option<&User>, Option<&User>),
        away: Error,
    ) -> Result<(), Error> {
        let Some(next) = next else {
            return self.revoke(name, DELETED).await;
        };
        let Some(present) = present.filter(|_| next.is_disabled) else {
            let text = format!("{away}. Users can still be disabled and deleted");
            return Err(Error::new(away.cause, text));
        };
        self.revoke(name, DISABLED).await?;
        let disabled = User {
            is_disabled: true,
            ..present.clone()
        };
        if disabled == *next {
            return Ok(());
        }
        let why = away.text.trim_start_matches(UNCHANGED);
        let text = format!("the user is disabled, but its other changes were not made: {why}");
        Err(Error::new(away.cause, text))
    }

    /// Writes a new revocation, because the owner may have lifted those that are known here. It replaces them, so that a
    /// caller who repeats the request for hours does not fill the catalog.
    async fn revoke(&self, name: &str, how: &str) -> Result<(), Error> {
        let records = {
            let state = self.node.machine.state();
            let owner = state.catalog.version(Kind::Owner, "");
            let version = Version::from([owner.lineage, owner.epoch, state.catalog.number() + 1]);
            let record =
                |key: &str, value: &str| Record::new(Kind::Revocation, key, version, value.into());
            let older = revocations(&state, name).into_iter();
            let replaced = older.filter(|old| old.value == how);
            // Copies take records in this order, so none is ever without a revocation.
            let mut records = vec![record(&new_revocation(name), how)];
            records.extend(replaced.map(|old| record(&old.name, "")));
            records
        };
        self.merge(records.clone()).await?;
        self.apply().await?;
        self.push(records).await;
        Ok(())
    }
}

/// Records a user as it is stored here, unless the catalog has ever had it.
pub(super) fn publish(draft: &mut Draft<'_>, name: &str) {
    if let Some((_, record)) = draft.state.users.get(name)
        && draft.state.catalog.get(Kind::User, name).is_none()
    {
        draft.set_text(Kind::User, name, text_of(&record.0));
    }
}

/// Returns the command that makes this name's user what the catalog says, if it is not.
pub(super) fn command(state: &State, name: &str) -> Option<Command> {
    let stored = state.users.get(name);
    let present = stored.map(|(_, record)| &*record.0);
    let listed = match state.catalog.get(Kind::User, name) {
        Some(_) => state.catalog.value(Kind::User, name).map(str::as_bytes),
        None => present,
    };
    let revocations = revocations(state, name);
    let strongest = revocations
        .iter()
        .map(|record| &*record.value)
        .max_by_key(|how| *how == DELETED);
    let wanted = match strongest {
        None => listed.map(<[u8]>::to_vec),
        Some(DISABLED) => listed.and_then(User::from_record).map(|mut user| {
            user.is_disabled = true;
            user.to_record()
        }),
        Some(_) => None,
    };
    (wanted.as_deref() != present).then(|| {
        Command::SetUser(SetUser {
            name: name.to_owned(),
            expected: stored.map_or(0, |(revision, _)| *revision),
            record: wanted.map(|record| UserRecord(record.into())),
        })
    })
}
