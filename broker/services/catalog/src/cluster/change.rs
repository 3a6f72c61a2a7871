//! Changes the shared catalog: any broker name drafts a change, and one of them, the *owner*, puts changes in order.
//!
//! Each broker name is a Raft group of its own, with its own copy of the catalog, and copies are merged by keeping the
//! highest version of each record. If every broker name assigned versions itself, two concurrent edits of a record
//! would both succeed, and the merge would silently discard one. So a change is a compare-and-set at the owner:
//!
//! 1. The leader that got the request pulls from the owner, and runs the edit on its own copy. The result is a *draft*:
//!    the new records, each with the version that it replaces.
//! 2. The owner writes the records to its log with new versions, unless one of them, or the owner, has changed since.
//!    After such a conflict the edit runs again on a fresh copy, up to 16 times in all (`ATTEMPTS`).
//! 3. The leader merges the new records, applies them to its own tables (`apply.rs`), and pushes them to the other
//!    broker names (`exchange.rs`). A broker name that misses the push pulls the records later.
//!
//! An edit must be idempotent: if the owner's response is lost, the edit may run again on a copy that already has the
//! change. Even an edit that changes nothing needs the owner and a confirmed leadership, because the local copy may be
//! stale. If the new records exceed a limit of this broker name, a second change rolls the first one back.
//!
//! While the owner is unreachable, changes fail, and clients are still served from the local tables. If the owner stops
//! answering during step 2, the error says that the outcome is unknown. Locking a user out does not wait for the owner
//! (`users.rs`).
//!
//! The owner's own copy may be behind the others, so the owner tries to pull from all broker names once per term before
//! it assigns versions. An owner whose log was wiped or restored must first take the catalog over again (`members.rs`).

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use raftmq_node::{
    error::{Cause, Error},
    names::registry::exchange::{Exchange, Standing},
};
use raftmq_state::{
    Command,
    catalog::{CatalogChange, Kind, Record, Version},
    level::LEVEL_SKIPS,
};
use tokio::time::{Instant, sleep};

use super::{
    CatalogService,
    records::{self, Draft},
};

/// Objects in one change. Longer lists take several.
pub(super) const OBJECTS_MAX: usize = 256;
/// How often a change is drafted before it fails because of concurrent changes.
const ATTEMPTS: usize = 16;
/// How long a change waits for this name to join, and the interval at which it looks.
const JOIN_TIMEOUT: Duration = Duration::from_secs(1);
const JOIN_POLL: Duration = Duration::from_millis(20);

/// Makes a change in a draft. It is called again for each attempt, and must change nothing that is already as wanted.
pub(super) trait Edit: Fn(&mut Draft<'_>) -> Result<(), Error> + Send + Sync {}

impl<F: Fn(&mut Draft<'_>) -> Result<(), Error> + Send + Sync> Edit for F {}

/// The records that a change has written, each with the value that it had before.
type Replaced = Vec<Record>;

pub(super) const HAS_OTHER_LOG: &str =
    "it has another log now, and has not heard all other names yet";
pub(super) const UNCHANGED: &str = "nothing was changed, because ";

fn owner_away(name: &str, why: &str) -> Error {
    let text = format!(
        "{UNCHANGED}broker name {name} owns the catalog, and {why}; `raftmq cluster catalog` shows more"
    );
    Error::new(Cause::Consensus, text)
}

impl CatalogService {
    /// Makes a change, applies it here, and pushes it. Returns the other names that have applied it; `None` if everything
    /// was as wanted already.
    pub(super) async fn change(&self, edit: &dyn Edit) -> Result<Option<BTreeSet<String>>, Error> {
        self.await_joined().await?;
        self.publish(edit).await
    }

    /// Returns the attributes that a topic has in the catalog, which this name may lack; `None` if a change would create it.
    pub(crate) async fn shared_attributes(
        &self,
        topic: &str,
    ) -> Result<Option<BTreeMap<String, String>>, Error> {
        if !super::is_shared_topic(topic) || self.bypass().await.is_some() {
            return Ok(None);
        }
        self.await_joined().await?;
        self.list_drained_names().await;
        let (listed, state) = (self.last_listed(), self.node.machine.state());
        Ok(super::topics::attributes(
            &Draft::new(&state, &self.name, listed),
            topic,
        ))
    }

    /// A draft has to know whether the drained names still run.
    async fn list_drained_names(&self) {
        if self.names_in_service() != self.member_names() {
            self.names_with(&[]).await;
        }
    }

    async fn await_joined(&self) -> Result<(), Error> {
        let since = Instant::now();
        while !records::has_ever_joined(&self.node.machine.state(), &self.name) {
            if since.elapsed() > JOIN_TIMEOUT {
                let trouble = self.known().trouble.clone();
                let why = trouble.map(|why| format!(": {why}")).unwrap_or_default();
                let text = format!("{} has not joined the catalog yet{why}", self.name);
                return Err(Error::new(Cause::Consensus, text));
            }
            sleep(JOIN_POLL).await;
        }
        Ok(())
    }

    /// Like [`Self::change`], also for a name that is only joining.
    pub(super) async fn publish(&self, edit: &dyn Edit) -> Result<Option<BTreeSet<String>>, Error> {
        self.list_drained_names().await;
        let replaced = self.commit(edit).await?;
        let keys = Vec::from_iter(replaced.iter().map(|one| (one.kind, one.name.clone())));
        if keys.is_empty() {
            self.apply().await?;
            return Ok(None);
        }
        let records = match self.apply_here(&keys).await {
            Err(error) if error.cause == Cause::LimitReached => {
                self.roll_back(&replaced).await;
                return Err(error);
            }
            applied => applied.map(|()| self.records_of(&keys))?,
        };
        let (reached, ()) = futures::future::join(self.push(records), self.announce(&keys)).await;
        Ok(Some(reached))
    }

    pub(super) fn records_of(&self, keys: &[(Kind, String)]) -> Vec<Record> {
        let catalog = &self.node.machine.state().catalog;
        let records = keys
            .iter()
            .filter_map(|(kind, name)| catalog.get(*kind, name));
        records.cloned().collect()
    }

    /// Returns the names in service that are neither this one nor among these.
    pub(super) fn missed(&self, reached: Option<&BTreeSet<String>>) -> Vec<String> {
        let is_missed =
            |name: &String| *name != self.name && reached.is_some_and(|all| !all.contains(name));
        self.names_in_service()
            .into_iter()
            .filter(is_missed)
            .collect()
    }

    /// Undoes a change that exceeds a limit of this broker name. If undoing fails, the change stays in the catalog, and
    /// is applied once the limit allows.
    async fn roll_back(&self, replaced: &Replaced) {
        let undo = |draft: &mut Draft<'_>| {
            for record in replaced {
                draft.set_text(record.kind, &record.name, record.value.clone());
            }
            Ok(())
        };
        if let Err(error) = self.commit(&undo).await {
            tracing::warn!(%error, "failed to take back a change of the catalog");
        }
    }

    /// Has the owner assign versions to a change, and merges the result into the local copy. Pushes nothing.
    pub(super) async fn commit(&self, edit: &dyn Edit) -> Result<Replaced, Error> {
        if !self.node.is_serving() {
            return Err(raftmq_replica::raft::ChangeError::NotLeader.into());
        }
        let mut replaced: Replaced = Vec::new();
        for _ in 0..ATTEMPTS {
            let owner = self.reach_owner().await;
            let (writes, bases) = self.draft(edit)?;
            if writes.is_empty() {
                if replaced.is_empty() {
                    // A deposed leader may not know of a change, nor a name that does not hear the owner.
                    owner?;
                    self.node.confirm_leader().await?;
                }
                return Ok(replaced);
            }
            if !self.node.accepts_metadata() {
                return Err(Error::disk_full());
            }
            let (version, owner) = owner?;
            // Kept after a conflict, which may be with this very write, if its first answer was lost.
            replaced.clone_from(&bases);
            let is_written = match owner == self.name {
                true => self.assign_versions(version, writes).await?,
                false => self.write_at(&owner, version, (writes, bases)).await?,
            };
            if is_written {
                return Ok(replaced);
            }
        }
        let text = "other changes of the catalog keep coming between";
        Err(Error::new(Cause::ChangeInProgress, text))
    }

    /// Returns the records to write, and those that they replace.
    pub(super) fn draft(&self, edit: &dyn Edit) -> Result<(Vec<Record>, Replaced), Error> {
        let (listed, state) = (self.last_listed(), self.node.machine.state());
        let mut draft = Draft::new(&state, &self.name, listed);
        draft.time_ms = (state.level() >= LEVEL_SKIPS).then(|| self.node.clock.now_ms());
        edit(&mut draft)?;
        let writes = draft.finish();
        let base = |write: &Record| {
            let value = state
                .catalog
                .value(write.kind, &write.name)
                .unwrap_or_default();
            Record::new(write.kind, &write.name, write.version, value.to_owned())
        };
        let bases = writes.iter().map(base).collect();
        Ok((writes, bases))
    }

    async fn write_at(
        &self,
        owner: &str,
        version: Version,
        (writes, mut bases): (Vec<Record>, Replaced),
    ) -> Result<bool, Error> {
        // An owner that runs on an old copy of its data may lack them.
        bases.retain(|base| base.version != Version::default());
        let asked = Exchange {
            owner: version,
            records: bases,
            writes,
            ..Exchange::default()
        };
        match self.pull(owner, asked).await {
            Ok(answer) => Ok(answer.is_written),
            Err(error) if error.cause == Cause::Consensus => Err(owner_away(owner, &error.text)),
            Err(error) => {
                let text =
                    format!("outcome unknown: broker name {owner} owns the catalog, and {error}");
                Err(Error::new(Cause::OutcomeUnknown, text))
            }
        }
    }

    /// Brings this copy up to date. Returns the version and the name of the owner.
    pub(super) async fn reach_owner(&self) -> Result<(Version, String), Error> {
        let now = || records::owner(&self.node.machine.state());
        loop {
            let no_catalog =
                || Error::new(Cause::FeatureDisabled, "this broker name has no catalog");
            let (version, owner) = now().ok_or_else(no_catalog)?;
            if owner.name == self.name {
                self.catch_up_as_owner(version).await;
            } else {
                let answer = self.pull(&owner.name, Exchange::default()).await;
                let answer = answer.map_err(|error| match error.cause {
                    Cause::NotLeader | Cause::ShuttingDown | Cause::DiskFull => error,
                    _ => owner_away(&owner.name, &error.text),
                })?;
                if answer.standing != Standing::On {
                    return Err(owner_away(&owner.name, "it has lost its copy"));
                }
            }
            if now().is_some_and(|(later, _)| later != version) {
                continue;
            }
            if owner.name == self.name && !self.is_owner() {
                return Err(owner_away(&owner.name, HAS_OTHER_LOG));
            }
            return Ok((version, owner.name));
        }
    }

    /// Whether the owner record names this broker name but another log, as after a wipe or a restore. Such a broker
    /// name must take the catalog over again before it assigns versions.
    pub(super) fn is_owner_with_other_log(&self) -> bool {
        let owner = records::owner(&self.node.machine.state());
        owner.is_some_and(|(_, owner)| owner.name == self.name) && !self.is_owner()
    }

    pub(super) fn is_owner(&self) -> bool {
        let state = self.node.machine.state();
        records::owner(&state).is_some_and(|(_, owner)| {
            owner.name == self.name && owner.formation == records::formation(&state)
        })
    }

    /// Pulls from all other broker names once per term and owner version, because the owner's copy may be behind.
    async fn catch_up_as_owner(&self, version: Version) {
        let now = self.node.serving_term().map(|term| (term, version));
        let mut caught_up = self.caught_up.lock().await;
        if *caught_up != now
            && records::members(&self.node.machine.state())
                .keys()
                .any(|name| *name != self.name)
        {
            Box::pin(self.pull_all()).await;
        }
        *caught_up = now;
    }

    /// As the owner, writes records with new versions. Returns false if the records were drafted from a stale copy.
    pub(super) async fn assign_versions(
        &self,
        owner: Version,
        records: Vec<Record>,
    ) -> Result<bool, Error> {
        let own = records::owner(&self.node.machine.state());
        if own.is_none_or(|(version, _)| version != owner) {
            return Ok(false);
        }
        self.catch_up_as_owner(owner).await;
        if !self.is_owner() {
            return Err(Error::new(Cause::Consensus, HAS_OTHER_LOG));
        }
        let write = Command::Catalog(CatalogChange::Write { owner, records });
        match self.node.propose(write).await {
            Err(error) if error.cause == Cause::Conflict => Ok(false),
            written => written.map(|_| true),
        }
    }
}
