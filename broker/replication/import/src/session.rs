//! The steps of an import in their order. Nothing is written before all of RocketMQ's log has been read and accepted.

use std::{
    collections::BTreeMap,
    path::PathBuf,
    time::{Duration, Instant},
};

use bytes::Bytes;
use raftmq_replica::restore::{Restorer, Vacancy};
use raftmq_state::EntryPosition;
use raftmq_store::{Boundary, Restoring, StoreError};
use serde::{Deserialize, Serialize};

use crate::{
    catalog::{Catalog, Report},
    copier::Copier,
    draft::Draft,
    error::ImportError,
    finale::{Finale, HeldLocks},
    inventory::Inventory,
    java::{
        group::{majority, stopped_members},
        member::Member,
        tables::Settings,
    },
    origin::{Look, Origin, Snapshot},
    records::Cursor,
    remote::Broker,
    seal::{self, Head},
    survey::Survey,
    target::Target,
    writer::{Writer, first_state},
};

/// Time between two comparisons of all queues while a broker is followed.
const COMPARISON_PAUSE: Duration = Duration::from_secs(30);
/// How often one round begins the copy again because a queue differs.
const ATTEMPTS: usize = 3;

/// What to import.
#[derive(Debug, Clone)]
pub struct Options {
    /// `storePathRootDir` of a master, or of members of a DLedger group. The first is the one that is followed.
    pub folders: Vec<PathBuf>,
    /// Number of members of that group.
    pub group_size: usize,
    /// Topics that are left out.
    pub without: Vec<String>,
    /// `messageDelayLevel` of the old brokers. Unit: ms.
    pub delays_ms: Vec<u64>,
    /// Whether a log may end before its consume queues do, as that of a master can after a power failure.
    pub accepts_loss: bool,
}

/// What the old leader has said just before it was stopped. The default is nothing.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[expect(missing_debug_implementations, reason = "it has the secrets of users")]
pub struct LeaderState {
    /// The users of ACL 2.0 by name, as the log stores them.
    pub users: Option<BTreeMap<String, String>>,
    /// Its consumer offsets, by `topic@group` and queue id. Its files are seconds behind.
    pub offsets: Option<BTreeMap<String, BTreeMap<u32, i64>>>,
    /// How far its log was committed after that. Unit: physical offset.
    pub log_end: u64,
    /// The queue locks that its consumers have reported.
    pub locks: Vec<HeldLocks>,
}

/// What an import is doing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    Read,
    Copy,
    Verify,
    /// To a [`Receiver`](crate::Receiver).
    Send,
}

/// Is told the step, and how many of its bytes are done, of how many. It is called often.
pub(crate) type Progress<'a> = &'a mut dyn FnMut(Step, u64, u64);

/// An import, which has locked its data folder.
#[derive(Debug)]
pub struct Import {
    options: Options,
    target: Target,
    origin: Origin,
    survey: Survey,
    /// Present until the copy begins.
    vacancy: Option<Vacancy>,
    /// With the generation of the survey that it follows.
    copier: Option<(Copier, u64)>,
    /// When all queues were last found equal.
    compared: Option<Instant>,
    notices: Vec<String>,
}

fn finale<'a>(
    (snapshot, catalog): (&'a Snapshot, &'a Catalog),
    survey: &Survey,
    told: &'a LeaderState,
) -> Result<Finale<'a>, ImportError> {
    let mut finale = Finale::of(catalog, snapshot, &survey.pending)?;
    finale.users = told.users.as_ref();
    finale.locks = &told.locks;
    Ok(finale)
}

impl Options {
    /// Says what an import would do, and writes nothing. If the first broker runs, it is read as far as it is committed.
    ///
    /// # Errors
    /// When the import would fail because of RocketMQ's folders.
    pub fn examine(&self, progress: Progress<'_>) -> Result<Report, ImportError> {
        Ok(self
            .rehearse(None, &LeaderState::default(), progress)?
            .report)
    }

    /// Like [`Self::examine`], by topic and group. With a `broker` it reads that, and no folders.
    ///
    /// # Errors
    /// When the import would fail because of what RocketMQ has.
    pub fn rehearse(
        &self,
        broker: Option<Broker>,
        told: &LeaderState,
        progress: Progress<'_>,
    ) -> Result<Inventory, ImportError> {
        let (mut origin, look) = match broker {
            Some(broker) => (Origin::of(broker), Look::Running),
            None if self.first()?.is_running()? => (Origin::Folders(None), Look::Running),
            None => (Origin::Folders(None), Look::Last),
        };
        let mut survey = Survey::default();
        let snapshot = origin.read((self, look), &mut survey, progress)?;
        let catalog = self.catalog(&survey, &snapshot)?;
        let finale = finale((&snapshot, &catalog), &survey, told)?;
        let at = EntryPosition {
            index: 2,
            payload_physical_offset: 1 << 40,
        };
        let state = (first_state(&catalog, |run| run.next)?, at);
        let sink = &mut |_, _| Ok(());
        finale.write(
            Draft::new(state, survey.newest_ms, sink),
            &self.delays_ms,
            None,
        )?;
        Ok(finale.inventory())
    }

    fn catalog(&self, survey: &Survey, snapshot: &Snapshot) -> Result<Catalog, ImportError> {
        Catalog::of(
            survey,
            &snapshot.tables.settings,
            &snapshot.queues,
            &self.without,
        )
    }

    /// Checks that the brokers are stopped, and enough to have everything.
    ///
    /// # Errors
    /// When they are not.
    pub fn check_stopped(&self) -> Result<(), ImportError> {
        stopped_members(&self.folders, self.group_size).map(drop)
    }

    /// Checks that the folders are enough to have everything.
    ///
    /// # Errors
    /// When they are not.
    pub fn check_enough(&self) -> Result<(), ImportError> {
        majority(&self.folders, self.group_size).map(drop)
    }

    pub(crate) fn first(&self) -> Result<Member, ImportError> {
        Member::open(
            self.folders
                .first()
                .ok_or_else(|| ImportError::Refused("name a folder".to_owned()))?,
        )
    }
}

impl Import {
    /// Locks the data folder.
    ///
    /// # Errors
    /// When it has data, is in use, or is inside of RocketMQ's.
    pub fn begin(options: Options, target: Target) -> Result<Self, ImportError> {
        for own in [
            &target.destination.place.root,
            &target.destination.place.log.dir,
        ] {
            // It may not exist yet.
            let real = own
                .ancestors()
                .find_map(|folder| folder.canonicalize().ok())
                .unwrap_or_default();
            let old = options
                .folders
                .iter()
                .flat_map(|root| [root.clone(), root.join("commitlog")]);
            if old
                .filter_map(|folder| folder.canonicalize().ok())
                .any(|old| real.starts_with(old))
            {
                let text = "this is RocketMQ's; set storePathRootDir and storePathCommitLog to new folders";
                return Err(ImportError::file(own, text));
            }
        }
        options.first()?;
        Self::claim(options, target, Origin::Folders(None))
    }

    /// Locks the data folder for an import from a running broker. The folders and the group size do not count.
    ///
    /// # Errors
    /// When it has data, or is in use.
    pub fn begin_from(
        broker: Broker,
        options: Options,
        target: Target,
    ) -> Result<Self, ImportError> {
        Self::claim(options, target, Origin::of(broker))
    }

    fn claim(options: Options, target: Target, origin: Origin) -> Result<Self, ImportError> {
        let vacancy = target.claim()?;
        Restoring::forget_promotion(&*target.disk, &target.destination.place.root)?;
        Ok(Self {
            options,
            target,
            origin,
            survey: Survey::default(),
            vacancy: Some(vacancy),
            copier: None,
            compared: None,
            notices: Vec::new(),
        })
    }

    /// Returns why the copy has begun again since the last call.
    pub fn take_notices(&mut self) -> Vec<String> {
        std::mem::take(&mut self.notices)
    }

    /// Makes an import from folders take the settings of the leader, whose files may be old.
    pub fn use_settings(&mut self, settings: Settings) {
        if let Origin::Folders(told) = &mut self.origin {
            *told = Some(settings);
        }
    }

    /// Copies what the first broker, which may be running, has committed since the last call. Returns the store time up to
    /// which everything is copied. After a failure to read, the next call goes on.
    ///
    /// # Errors
    /// When the log cannot be read, or is damaged.
    pub fn follow(&mut self, progress: Progress<'_>) -> Result<u64, ImportError> {
        let is_due = (self.compared).is_none_or(|at| at.elapsed() >= COMPARISON_PAUSE);
        self.round(if is_due { Look::Running } else { Look::Log }, progress)?;
        Ok(self.survey.newest_ms)
    }

    /// Catches up with the running broker, and makes every check of the end without writing that.
    ///
    /// # Errors
    /// When the import would fail now.
    pub fn rehearse(
        &mut self,
        told: &LeaderState,
        progress: Progress<'_>,
    ) -> Result<Inventory, ImportError> {
        let snapshot = self.round(Look::Running, progress)?;
        let copier = self.copier()?;
        let finale = finale((&snapshot, &copier.catalog), &self.survey, told)?;
        let sink = &mut |_, _| Ok(());
        let draft = Draft::new(copier.writer.state(), self.survey.newest_ms, sink);
        finale.write(draft, &self.options.delays_ms, self.target.store_host)?;
        Ok(finale.inventory())
    }

    /// Reads the rest from a running broker that takes no more writes, and verifies each queue. After that,
    /// [`Self::complete`] does not need it, also in another process. Until then, following can go on instead.
    ///
    /// # Errors
    /// When the broker cannot be read, or its data cannot be imported.
    pub fn seal(
        &mut self,
        told: &LeaderState,
        progress: Progress<'_>,
    ) -> Result<Inventory, ImportError> {
        let broker = self.origin.broker().ok_or(StoreError::Closed)?;
        broker.hurry(|| {
            let snapshot = self.round(Look::Last, progress)?;
            if snapshot.end < told.log_end {
                return Err(broker.failed("another member has more of the log than the master"));
            }
            let copier = self.copier()?;
            let finale = finale((&snapshot, &copier.catalog), &self.survey, told)?;
            let (inventory, state) = (finale.inventory(), copier.writer.state());
            let head = Head {
                index: copier.writer.next_index(),
                old_end: snapshot.end,
                report: inventory.report.clone(),
            };
            seal::write(&self.target.destination.place.root, &head, |sink| {
                let draft = Draft::new(state, self.survey.newest_ms, sink);
                finale.write(draft, &self.options.delays_ms, self.target.store_host)
            })?;
            Ok(inventory)
        })
    }

    /// Copies the rest from the stopped brokers and verifies each queue, or else appends what [`Self::seal`] has made.
    ///
    /// # Errors
    /// When a broker runs, its data cannot be imported, or the disk fails.
    pub fn complete(
        &mut self,
        told: &LeaderState,
        progress: Progress<'_>,
    ) -> Result<Report, ImportError> {
        if self.origin.broker().is_some() {
            return self.append_sealed();
        }
        let mut snapshot = self.round(Look::Last, progress)?;
        if let Some(offsets) = &told.offsets {
            snapshot.tables.offsets.clone_from(offsets);
        }
        let end = snapshot.end;
        if end < told.log_end {
            let text = format!(
                "these folders end at physical offset {end}, and the old leader had {}",
                told.log_end
            );
            if !self.options.accepts_loss {
                return Err(ImportError::Refused(format!(
                    "{text}. If they are copies, copy them again; --accept-loss imports what they have"
                )));
            }
            snapshot
                .warnings
                .push(format!("{text}, so acknowledged messages are missing"));
        }
        let (
            Copier {
                writer, catalog, ..
            },
            _,
        ) = self.copier.as_mut().ok_or(StoreError::Closed)?;
        let finale = finale((&snapshot, catalog), &self.survey, told)?;
        if writer.restorer.note().successor.is_none() {
            writer.restorer.note_imported(end)?;
            let state = writer.state();
            let sink = &mut |count, payload| writer.append(count, payload);
            let draft = Draft::new(state, self.survey.newest_ms, sink);
            finale.write(draft, &self.options.delays_ms, self.target.store_host)?;
            writer.flush()?;
        }
        Ok(finale.inventory().report)
    }

    fn append_sealed(&mut self) -> Result<Report, ImportError> {
        let (head, mut entries) = seal::Reader::open(&self.target.destination.place.root)?;
        if self.copier.is_none() {
            self.open(&Catalog::default(), Cursor::default(), 0)?;
        }
        let (Copier { writer, .. }, _) = self.copier.as_mut().ok_or(StoreError::Closed)?;
        let next = writer.next_index();
        if next != head.index && writer.restorer.note().imported_end != Some(head.old_end) {
            let text =
                "the copy has changed since the cut-over verified it; go back, and cut over again";
            return Err(ImportError::Refused(text.to_owned()));
        }
        writer.restorer.note_imported(head.old_end)?;
        for index in head.index.. {
            match entries.next()? {
                Some((count, payload)) if index >= next => writer.append(count, payload)?,
                Some(_) => {}
                None => break,
            }
        }
        writer.flush().map(|()| head.report)
    }

    /// After [`Self::complete`], makes the broker the only member of a new group. `fresh` returns random names.
    ///
    /// # Errors
    /// When the disk fails.
    pub fn form_group(self, fresh: impl Fn() -> String) -> Result<(), ImportError> {
        let mut restorer = self.copier.ok_or(StoreError::Closed)?.0.writer.restorer;
        Ok(restorer.finish(&self.target.destination.address, fresh)?)
    }

    pub(crate) fn restorer(&self) -> Result<&Restorer, StoreError> {
        Ok(&self.copier()?.writer.restorer)
    }

    fn copier(&self) -> Result<&Copier, StoreError> {
        Ok(&self.copier.as_ref().ok_or(StoreError::Closed)?.0)
    }

    /// Returns the address at which the new log begins, and its end; `None` until the copy has begun.
    ///
    /// # Errors
    /// When the disk has failed.
    pub fn extent(&self) -> Result<Option<(u64, Boundary)>, ImportError> {
        let Ok(restorer) = self.restorer() else {
            return Ok(None);
        };
        Ok(restorer
            .end()?
            .map(|end| (restorer.log().min_physical(), end)))
    }

    /// Returns the encoded checkpoint after which the new log begins.
    ///
    /// # Errors
    /// When the copy has not begun, or the checkpoint is damaged.
    pub fn first_checkpoint(&self) -> Result<Bytes, ImportError> {
        Ok(self.restorer()?.first_checkpoint()?.encode())
    }

    /// Returns about this many bytes of entries of the new log; `None` if `from` is no point of it.
    ///
    /// # Errors
    /// When the copy has not begun, or the disk fails.
    pub fn slice(&self, from: Boundary, bytes: u64) -> Result<Option<Vec<u8>>, ImportError> {
        let (log, mut slice) = (self.restorer()?.log(), Vec::new());
        let last = log.last_id().map_or(0, |last| last.index);
        if !(log.first_index()..=last + 1).contains(&from.next_index)
            || log.boundary_before(from.next_index)? != from
        {
            return Ok(None);
        }
        log.read_slice(from, (u64::MAX, bytes), &mut slice, |_| {})?;
        Ok(Some(slice))
    }

    /// Reads RocketMQ, and brings the new log as far. Unless it looks only at the log, all queues are equal then.
    fn round(&mut self, mut look: Look, progress: Progress<'_>) -> Result<Snapshot, ImportError> {
        let mut attempts = 1;
        loop {
            let snapshot = (self.origin).read((&self.options, look), &mut self.survey, progress)?;
            if let Some(why) = self.misfit(look, &snapshot)? {
                self.discard(why)?;
            }
            if self.copier.is_none() && look == Look::Log {
                look = Look::Running;
                continue;
            }
            if self.copier.is_none() && !self.survey.expire(snapshot.log.start().address) {
                self.origin.forget(&mut self.survey);
                continue;
            }
            match self.copy(look, &snapshot, progress) {
                Ok(None) => return Ok(snapshot),
                Ok(Some(topic)) => {
                    let why = format!(
                        "the copy of {} differs from RocketMQ's",
                        topic.escape_debug()
                    );
                    if attempts == ATTEMPTS {
                        return Err(ImportError::Refused(why));
                    }
                    attempts += 1;
                    self.discard(&why)?;
                }
                Err(_) if self.origin.has_expired(&self.options, look, &*snapshot.log) => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Returns why the new log cannot be continued with this snapshot.
    fn misfit(&self, look: Look, snapshot: &Snapshot) -> Result<Option<&'static str>, ImportError> {
        let note = match (&self.copier, &self.vacancy) {
            (Some((copier, _)), _) => Some(copier.writer.restorer.note()),
            (None, vacancy) => vacancy.as_ref().and_then(Vacancy::note),
        };
        let is_same_end =
            |end| look == Look::Last && self.origin.broker().is_none() && end == snapshot.end;
        if let Some(note) =
            note.filter(|note| note.imported_end.is_some_and(|end| !is_same_end(end)))
        {
            if note.successor.is_some() {
                let text = "this import was about to finish. If RocketMQ has run since, empty the new data folder; else run it without --follow";
                return Err(ImportError::Refused(text.to_owned()));
            }
            return Ok(Some(
                "RocketMQ has run since this import was about to finish",
            ));
        }
        Ok(self.copier.as_ref().and_then(|(copier, generation)| {
            if copier.needs() < snapshot.log.start().address {
                Some("RocketMQ has deleted files that were not copied yet")
            } else {
                (*generation != self.survey.generation)
                    .then_some("RocketMQ's log is no longer the one that was copied")
            }
        }))
    }

    /// Deletes the new log.
    fn discard(&mut self, why: &str) -> Result<(), ImportError> {
        self.notices
            .push(format!("{why}, so the copy begins again"));
        self.target.discard()?;
        (self.copier, self.vacancy, self.compared) = (None, None, None);
        self.vacancy = Some(self.target.claim()?);
        Ok(())
    }

    /// Returns a topic whose copy differs for good.
    fn copy(
        &mut self,
        look: Look,
        snapshot: &Snapshot,
        progress: Progress<'_>,
    ) -> Result<Option<String>, ImportError> {
        let log = &*snapshot.log;
        let stretch = (log, self.survey.at.unwrap_or(log.start()).address);
        let catalog = (look != Look::Log).then(|| self.options.catalog(&self.survey, snapshot));
        let catalog = catalog.transpose()?;
        if let (None, Some(catalog)) = (&self.copier, &catalog) {
            self.open(catalog, log.start(), snapshot.end)?;
        }
        let (copier, _) = self.copier.as_mut().ok_or(StoreError::Closed)?;
        let Some(catalog) = catalog else {
            let is_wanted = |topic: &str| !self.options.without.iter().any(|one| one == topic);
            return copier.copy(stretch, &is_wanted, progress).map(|()| None);
        };
        (copier.catalog, self.compared) = (catalog, None);
        // Its log ends with the new group already.
        if copier.writer.restorer.note().successor.is_some() {
            return Ok(None);
        }
        let differing = copier.match_catalog(stretch, progress)?;
        self.compared = Some(Instant::now());
        Ok(differing)
    }

    /// Begins or continues the new log, if the disk has room for it. `start` and `old_end` are those of RocketMQ's.
    fn open(&mut self, catalog: &Catalog, start: Cursor, old_end: u64) -> Result<(), ImportError> {
        if self
            .vacancy
            .as_ref()
            .is_some_and(|one| one.note().is_none())
        {
            self.target.check_room(catalog.report().bytes)?;
        }
        let restorer = Target::open(self.vacancy.take().ok_or(StoreError::Closed)?)?;
        let writer = Writer::open(restorer, self.target.store_host, catalog, old_end)?;
        self.copier = Some((Copier::new(writer, start), self.survey.generation));
        Ok(())
    }
}
