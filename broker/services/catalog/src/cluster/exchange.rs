//! Spreads the records of the shared catalog between broker names. One call, `Exchange`, pushes and pulls them.
//!
//! Broker names share no log, and any of them may be down, new, or restored from an old backup. Pushing each change is
//! not enough, because a broker name can miss the push. Replacing one copy by another would let an empty or old copy
//! erase newer records. So the receiver *merges*: it keeps the highest version of each record, and a missing record
//! removes nothing. Records can therefore arrive twice, in any order and from any broker name. A merge goes through the
//! receiver's Raft log.
//!
//! - A push makes a change visible quickly. A call may take 1.5 s (`ASK_TIMEOUT`). After a timeout, pushes skip that
//!   broker name for 5 s (`SILENT_FOR`) or until it calls, so that one hanging broker name does not slow every change.
//! - Pulls repair what pushes have missed. Each leader pulls from the owner of the catalog every 5 s, and from all
//!   broker names every 30 s (`rounds.rs`).
//!
//! A pull carries the digest of the caller's copy, and returns no records if the digests are equal. Otherwise it
//! returns the records that changed after the caller's *cursor*, in pages of about 256 KiB (`PAGE_BYTES`). A sequence
//! number alone would not do as a cursor, because a restored broker name uses its sequence numbers again. So the cursor
//! also has a random id of the answering process (`incarnation`), and a cursor with another id starts at the first
//! record.
//!
//! The same call asks the owner to assign versions (`change.rs`), probes backlogs for a resize (`resize.rs`), and
//! asks about lanes (`lanes/mod.rs`) and idle groups (`expiry.rs`).
//!
//! Records contain the secrets of users, so with access control only the broker's inner user may call. Each call also
//! states the cluster and broker name that it is meant for, because another broker may have taken over the address.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures::future::join_all;
use raftmq_node::{
    access::Authorized,
    error::{Cause, Error},
    local::startup::Stage,
    names::{
        layout::{Absence, absence},
        registry::exchange::{Cursor, Exchange, Exchanged, ExpiryStep, Standing},
    },
};
use raftmq_state::{
    Command, State,
    catalog::{Catalog, CatalogChange, Intent, Kind, Record, Version},
    level::{LEVEL_FLOOR, LEVEL_LANES},
};
use tokio::time::{Instant, timeout};

use super::{CatalogService, records};

/// How long another name may take. A tool waits 3 s for the whole change.
const ASK_TIMEOUT: Duration = Duration::from_millis(1_500);
/// How long the list of broker names is kept.
const NAMES_KEPT: Duration = Duration::from_secs(10);
/// How long pushes skip a broker name whose call has timed out. That name pulls from the owner about this often.
const SILENT_FOR: Duration = Duration::from_secs(5);
/// Size from which an answer takes no more records. Unit: bytes.
const PAGE_BYTES: usize = 256 << 10;

/// The other broker names, each with the client addresses of its members.
pub(super) type Names = Arc<BTreeMap<String, Vec<String>>>;

impl CatalogService {
    /// Answers another broker name. Only its inner user may ask, because the records contain secrets.
    pub async fn exchange(&self, asked: Authorized<'_, Exchange>) -> Result<Exchanged, Error> {
        let config = Arc::clone(&self.node.config());
        let own = config.auth.credentials().map(|own| own.access_key);
        let is_open = config.auth.mode() == raftmq_config::AuthMode::Open;
        if !is_open && (own.is_none() || asked.caller().user() != own.as_deref()) {
            let text = "only the inner user of this broker may exchange the catalog";
            return Err(Error::new(Cause::PermissionDenied, text));
        }
        if (&asked.to.0, &asked.to.1) != (&config.cluster_name, &self.name) {
            return Err(Error::new(
                Cause::Conflict,
                "another broker name has its address",
            ));
        }
        if self.node.config().is_slave() {
            return Err(raftmq_replica::raft::ChangeError::NotLeader.into());
        }
        self.known().silent.remove(&asked.from);
        self.answer(asked.into_inner()).await
    }

    pub(super) fn standing(&self) -> Standing {
        let is_checked = self.known().is_checked;
        let state = self.node.machine.state();
        match self.node.startup.is_before(Stage::Named) {
            true => Standing::Undecided,
            false => standing_of(&state, || is_checked || !self.is_copy(&state)),
        }
    }

    async fn answer(&self, mut asked: Exchange) -> Result<Exchanged, Error> {
        let mut answer = Exchanged {
            standing: self.standing(),
            now_ms: self.node.clock.now_ms(),
            level: self.node.machine.level(),
            trouble: self.known().trouble.clone(),
            ..Exchanged::default()
        };
        if answer.trouble.is_none() && self.is_owner_with_other_log() {
            answer.trouble = Some(super::change::HAS_OTHER_LOG.to_owned());
        }
        let is_outside = matches!(answer.standing, Standing::Off | Standing::Undecided);
        if asked.must_join && is_outside {
            self.intend(Intent::Join).await?;
        }
        let owner = self.node.machine.state().catalog.version(Kind::Owner, "");
        if asked.owner != Version::default() && asked.owner != owner {
            self.wanted.notify_one();
        }
        if asked.wants_inventory {
            answer.inventory = self.inventory();
        }
        if answer.standing != Standing::On {
            return Ok(answer);
        }
        let keys = Vec::from_iter(asked.records.iter().map(|one| (one.kind, one.name.clone())));
        self.merge(std::mem::take(&mut asked.records)).await?;
        if !asked.writes.is_empty() {
            answer.is_written = self.assign_versions(asked.owner, asked.writes).await?;
        }
        if asked.applies {
            self.apply_for(&keys).await?;
        }
        if let Some(topic) = &asked.probe {
            answer.backlog = Some(self.backlog(topic).await?);
        }
        self.answer_about_groups((&asked.lane, &asked.expiry), &mut answer)
            .await?;
        if asked.wants_waits {
            answer.waits = self.known().waits.clone();
        }
        let catalog = &self.node.machine.state().catalog;
        add_records((catalog, self.incarnation), asked.pull, &mut answer);
        Ok(answer)
    }

    async fn answer_about_groups(
        &self,
        (lane, expiry): (&Option<(String, String)>, &Option<ExpiryStep>),
        answer: &mut Exchanged,
    ) -> Result<(), Error> {
        if let Some((base, lane)) = lane {
            answer.lane = Some(Box::pin(self.lane_standing((base, lane))).await?);
        }
        if let Some(step) = expiry {
            answer.expiry = Some(Box::pin(self.take_expiry_step(step)).await?);
        }
        Ok(())
    }

    /// Asks every member of the catalog about lanes or idle groups; without a catalog, only this broker name. Fails unless
    /// each answers with their feature level, or was drained. `what` begins the error.
    pub(super) async fn ask_all_names(
        &self,
        asked: Exchange,
        what: &str,
    ) -> Result<Vec<(String, Exchanged)>, Error> {
        if !self.is_on() {
            let mut answer = Exchanged::default();
            self.answer_about_groups((&asked.lane, &asked.expiry), &mut answer)
                .await?;
            return Ok(vec![(self.name.clone(), answer)]);
        }
        let (names, mut heard) = (self.member_names(), Vec::new());
        let answers = join_all(names.iter().map(|name| self.ask(name, asked.clone()))).await;
        for (name, answer) in names.into_iter().zip(answers) {
            let (cause, why) = match answer {
                Ok(answer) if answer.level >= LEVEL_LANES && answer.standing == Standing::On => {
                    heard.push((name, answer));
                    continue;
                }
                Ok(answer) if answer.level < LEVEL_LANES => {
                    (Cause::FeatureDisabled, "has a lower one".to_owned())
                }
                Ok(_) => (Cause::Consensus, "does not have the catalog yet".to_owned()),
                Err(_) if absence(&self.node.machine.state(), &name) == Absence::Drained => {
                    continue;
                }
                Err(error) => (Cause::Consensus, format!("cannot be asked: {error}")),
            };
            let text = format!(
                "{what} feature level {LEVEL_LANES} under all broker names, and {name} {why}"
            );
            return Err(Error::new(cause, text));
        }
        Ok(heard)
    }

    pub(super) async fn merge(&self, mut records: Vec<Record>) -> Result<(), Error> {
        {
            let state = self.node.machine.state();
            records.retain(|record| state.catalog.is_news(record));
        }
        if records.is_empty() {
            return Ok(());
        }
        let merge = Command::Catalog(CatalogChange::Merge(records));
        self.node.propose(merge).await.map(drop)
    }

    pub(super) async fn intend(&self, intent: Intent) -> Result<(), Error> {
        let intend = Command::Catalog(CatalogChange::Intend(intent));
        self.node.propose(intend).await?;
        self.wanted.notify_one();
        Ok(())
    }

    /// Asks the name servers for the other names. Returns `None` if none answers.
    pub(super) async fn list_names(&self) -> Option<Names> {
        let names = Arc::new(self.registry.other_names().await?);
        self.known().listed = Some((Instant::now(), Arc::clone(&names)));
        Some(names)
    }

    /// Returns what [`Self::list_names`] has last found.
    pub(super) fn last_listed(&self) -> Option<Names> {
        self.known().listed.clone().map(|(_, names)| names)
    }

    /// Like [`Self::list_names`], but a recent list will do if it has all of these.
    pub(super) async fn names_with(&self, wanted: &[&str]) -> Names {
        let kept = self.known().listed.clone();
        let is_enough = |(since, names): &&(Instant, Names)| {
            since.elapsed() < NAMES_KEPT && wanted.iter().all(|name| names.contains_key(*name))
        };
        if let Some((_, names)) = kept.as_ref().filter(is_enough) {
            return Arc::clone(names);
        }
        let names = self.list_names().await;
        names.or(kept.map(|(_, names)| names)).unwrap_or_default()
    }

    /// Calls the leader of a broker name, which may be this one.
    pub(super) async fn ask(&self, name: &str, asked: Exchange) -> Result<Exchanged, Error> {
        if name == self.name {
            return Box::pin(self.answer(asked)).await;
        }
        let names = self.names_with(&[name]).await;
        self.ask_among(&names, name, asked).await
    }

    async fn ask_among(
        &self,
        names: &Names,
        name: &str,
        mut asked: Exchange,
    ) -> Result<Exchanged, Error> {
        asked.to = (self.node.config().cluster_name.clone(), name.to_owned());
        asked.from.clone_from(&self.name);
        let owner = self.node.machine.state().catalog.version(Kind::Owner, "");
        asked.owner = if asked.writes.is_empty() {
            owner
        } else {
            asked.owner
        };
        let attempts = async {
            let mut answer = Err(Error::new(Cause::Consensus, "no name server lists it"));
            let Some(addresses) = names.get(name) else {
                return answer;
            };
            for address in addresses {
                answer = self.registry.exchange(address, &asked).await;
                if !matches!(&answer, Err(error) if error.cause == Cause::OutcomeUnknown) {
                    break;
                }
            }
            answer
        };
        let answer = timeout(ASK_TIMEOUT, attempts).await.unwrap_or_else(|_| {
            self.known().silent.insert(name.to_owned(), Instant::now());
            Err(Error::new(
                Cause::OutcomeUnknown,
                "it does not answer in time",
            ))
        });
        if answer.is_err()
            && let Some((since, _)) = &mut self.known().listed
        {
            // Its addresses may have changed.
            *since = since.checked_sub(NAMES_KEPT).unwrap_or(*since);
        }
        answer
    }

    /// Merges what a name has and this one lacks. The first call also has the parts of `first`, whose answer is returned.
    pub(super) async fn pull(&self, name: &str, first: Exchange) -> Result<Exchanged, Error> {
        let mut answer = self.pull_page(name, first).await?;
        while answer.has_more {
            answer.has_more = self.pull_page(name, Exchange::default()).await?.has_more;
        }
        Ok(answer)
    }

    async fn pull_page(&self, name: &str, mut asked: Exchange) -> Result<Exchanged, Error> {
        let cursor = self.known().cursors.get(name).copied().unwrap_or_default();
        asked.pull = Some((cursor, self.node.machine.state().catalog.digest()));
        let mut answer = self.ask(name, asked).await?;
        self.merge(std::mem::take(&mut answer.records)).await?;
        self.known().cursors.insert(name.to_owned(), answer.cursor);
        Ok(answer)
    }

    /// Pulls from all broker names that the name servers list. Returns for each whether it has a catalog; `None` if no
    /// name server answers.
    pub(super) async fn pull_all(&self) -> Option<BTreeMap<String, Result<Standing, Error>>> {
        let names = self.list_names().await?;
        let looks = names.keys().map(|name| async {
            (
                name.clone(),
                self.ask_among(&names, name, Exchange::default()).await,
            )
        });
        let mut standings = BTreeMap::new();
        // One after the other, because after the first most have nothing new.
        for (name, looked) in join_all(looks).await {
            let digest = self.node.machine.state().catalog.digest();
            let answer = match looked {
                Ok(answer) if answer.standing == Standing::On && answer.digest != digest => {
                    self.pull(&name, Exchange::default()).await
                }
                Ok(answer) if answer.standing == Standing::On => {
                    self.known().cursors.insert(name.clone(), answer.cursor);
                    Ok(answer)
                }
                other => other,
            };
            standings.insert(name, answer.map(|answer| answer.standing));
        }
        Some(standings)
    }

    /// Sends records to the other broker names of the catalog. Returns the broker names that have applied the records.
    pub(super) async fn push(&self, records: Vec<Record>) -> BTreeSet<String> {
        let mut others = records::members(&self.node.machine.state());
        others.remove(&self.name);
        if others.is_empty() {
            return BTreeSet::new();
        }
        let in_service = others.iter().filter(|(_, member)| !member.is_draining);
        let names = self
            .names_with(&Vec::from_iter(in_service.map(|(name, _)| &**name)))
            .await;
        // The semaphore is never closed.
        let _turn = self.pushes.acquire().await;
        let silent = self.known().silent.clone();
        let is_worth = |name: &&String| {
            let since = silent.get(*name);
            names.contains_key(*name) && since.is_none_or(|since| since.elapsed() > SILENT_FOR)
        };
        let pushes = others.keys().filter(is_worth).map(|name| async {
            let push = Exchange {
                records: records.clone(),
                applies: true,
                ..Exchange::default()
            };
            let answer = self.ask_among(&names, name, push).await.ok()?;
            (answer.standing == Standing::On).then(|| name.clone())
        });
        join_all(pushes).await.into_iter().flatten().collect()
    }
}

/// Returns whether a broker name has a catalog. `is_own` says that the catalog is not that of a cluster whose data was
/// copied.
fn standing_of(state: &State, is_own: impl Fn() -> bool) -> Standing {
    match (state.catalog.is_on(), state.catalog.intent()) {
        _ if state.level() < LEVEL_FLOOR => Standing::Undecided,
        (true, _) if is_own() => Standing::On,
        (false, Intent::None) => Standing::Off,
        _ => Standing::Undecided,
    }
}

/// Answers a pull with one page of the copy that the process `incarnation` holds.
fn add_records(
    (catalog, incarnation): (&Catalog, u64),
    pull: Option<(Cursor, u64)>,
    answer: &mut Exchanged,
) {
    (answer.digest, answer.number) = (catalog.digest(), catalog.number());
    answer.cursor = (incarnation, catalog.sequence());
    let Some(((known, after), _)) = pull.filter(|(_, digest)| *digest != answer.digest) else {
        return;
    };
    let mut bytes = 0;
    for (sequence, record) in catalog.since(if known == incarnation { after } else { 0 }) {
        answer.records.push(record.clone());
        bytes += record.bytes();
        if bytes >= PAGE_BYTES {
            (answer.cursor.1, answer.has_more) = (sequence, true);
            break;
        }
    }
}

#[cfg(test)]
#[path = "exchange_test.rs"]
mod tests;
