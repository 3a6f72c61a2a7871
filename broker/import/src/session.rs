//! The steps of an import in their order. Nothing is written before all of RocketMQ's log has been read and accepted.

use std::{collections::BTreeMap, path::PathBuf};

use bytes::Bytes;
use raftmq_replica::restore::{Restorer, Vacancy};
use raftmq_store::{Boundary, Restoring, StoreError};
use serde::{Deserialize, Serialize};

use crate::{
    catalog::{Catalog, Report},
    error::ImportError,
    finale::{Finale, HeldLocks},
    java::{
        batch::each_message,
        group::{Source, majority, stopped_members},
        log::Cursor,
        member::Member,
        queues::Queues,
        tables::Tables,
    },
    survey::{Survey, is_message},
    target::Target,
    verify::Verifier,
    writer::Writer,
};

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
type Progress<'a> = &'a mut dyn FnMut(Step, u64, u64);

/// An import, which has locked its data folder.
#[derive(Debug)]
pub struct Import {
    options: Options,
    target: Target,
    vacancy: Option<Vacancy>,
    writer: Option<Writer>,
    survey: Survey,
    /// How far the log was copied by this process.
    copied: Option<Cursor>,
    verifier: Verifier,
    /// The topics when the copy began.
    catalog: Catalog,
}

/// What the brokers have at one moment.
struct Snapshot {
    source: Source,
    tables: Tables,
    catalog: Catalog,
}

impl Snapshot {
    /// Reads what the first broker has committed.
    fn of_running(
        options: &Options,
        survey: &mut Survey,
        progress: Progress<'_>,
    ) -> Result<Self, ImportError> {
        let first = options.first()?;
        let (tables, queues) = (Tables::read(&first.root)?, Queues::read(&first.root)?);
        let source = Source::running(first, None, queues.indexed)?;
        read(survey, &source, progress)?;
        let catalog = Catalog::of(survey, &tables, &queues, &options.without)?;
        Ok(Self {
            source,
            tables,
            catalog,
        })
    }

    fn of_stopped(
        options: &Options,
        survey: &mut Survey,
        progress: Progress<'_>,
    ) -> Result<Self, ImportError> {
        let source = Source::stopped(&options.folders, options.group_size, survey.at)?;
        let tables = Tables::read(&source.keeper.root)?;
        let queues = Queues::read(&source.keeper.root)?;
        read(survey, &source, progress)?;
        let mut catalog = Catalog::of(survey, &tables, &queues, &options.without)?;
        if queues.indexed > source.end {
            let end = survey.at.unwrap_or(source.log.start());
            let why = source
                .log
                .read(end, u64::MAX, |_, _| Ok(()))
                .err()
                .map(|error| error.to_string());
            let text = format!(
                "{}. The consume queues reach to {}",
                why.unwrap_or_default(),
                queues.indexed
            );
            if !options.accepts_loss {
                return Err(ImportError::Refused(format!(
                    "{text}; --accept-loss imports what is before the damage"
                )));
            }
            catalog.warnings.push(text);
        }
        if !source.has_led {
            let text = "the folder of the last leader is not among these, so consumers may repeat more messages";
            catalog.warnings.push(text.to_owned());
        }
        Ok(Self {
            source,
            tables,
            catalog,
        })
    }

    fn finale<'a>(
        &'a self,
        survey: &Survey,
        told: &'a LeaderState,
    ) -> Result<(Finale<'a>, Report), ImportError> {
        let mut finale = Finale::of(
            &self.catalog,
            &self.tables,
            &survey.pending,
            &self.source.log,
        )?;
        finale.users = told.users.as_ref();
        finale.locks = &told.locks;
        let report = Report {
            log_folder: self.source.owner.root.display().to_string(),
            tables_folder: self.source.keeper.root.display().to_string(),
            ..finale.report()
        };
        Ok((finale, report))
    }
}

fn read(survey: &mut Survey, source: &Source, progress: Progress<'_>) -> Result<(), ImportError> {
    let from = survey.at.unwrap_or(source.log.start()).address;
    survey.advance(&source.log, source.end, &mut |at| {
        progress(Step::Read, at - from, source.end - from)
    })
}

impl Options {
    /// Says what an import would do, and writes nothing. If the first broker runs, it is read as far as it is committed.
    ///
    /// # Errors
    /// When the import would fail because of RocketMQ's folders.
    pub fn examine(&self, progress: Progress<'_>) -> Result<Report, ImportError> {
        let mut survey = Survey::default();
        let snapshot = match self.first()?.is_running()? {
            true => Snapshot::of_running(self, &mut survey, progress)?,
            false => Snapshot::of_stopped(self, &mut survey, progress)?,
        };
        Ok(snapshot.finale(&survey, &LeaderState::default())?.1)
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

    fn first(&self) -> Result<Member, ImportError> {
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
        let vacancy = target.claim()?;
        Restoring::forget_promotion(&*target.disk, &target.destination.place.root)?;
        Ok(Self {
            options,
            target,
            vacancy: Some(vacancy),
            writer: None,
            survey: Survey::default(),
            copied: None,
            verifier: Verifier::default(),
            catalog: Catalog::default(),
        })
    }

    /// Copies what the first broker, which may be running, has committed since the last call. Returns the store time up to
    /// which everything is copied.
    ///
    /// # Errors
    /// When the log is damaged, or its retention has overtaken the import.
    pub fn follow(&mut self, progress: Progress<'_>) -> Result<u64, ImportError> {
        let (source, mut writer) = match self.writer.take() {
            Some(writer) => {
                let source = Source::running(self.options.first()?, self.survey.at, 0)?;
                read(&mut self.survey, &source, progress)?;
                (source, writer)
            }
            None => {
                let Snapshot {
                    source, catalog, ..
                } = Snapshot::of_running(&self.options, &mut self.survey, progress)?;
                let writer = self.open(catalog, source.end)?;
                (source, writer)
            }
        };
        if writer.restorer.note().imported_end.is_some() {
            let text = "this import was about to finish. If RocketMQ has run since, empty the new data folder; else run it without --follow";
            return Err(ImportError::Refused(text.to_owned()));
        }
        self.copy(&mut writer, &source, progress)?;
        self.writer = Some(writer);
        Ok(self.survey.newest_ms)
    }

    /// Copies the rest from the stopped brokers, and verifies each queue.
    ///
    /// # Errors
    /// When a broker runs, its data cannot be imported, or the disk fails.
    pub fn complete(
        &mut self,
        told: &LeaderState,
        progress: Progress<'_>,
    ) -> Result<Report, ImportError> {
        let mut stopped = Snapshot::of_stopped(&self.options, &mut self.survey, progress)?;
        if let Some(offsets) = &told.offsets {
            stopped.tables.offsets.clone_from(offsets);
        }
        let ((finale, report), end) = (stopped.finale(&self.survey, told)?, stopped.source.end);
        if end < told.log_end && !self.options.accepts_loss {
            return Err(ImportError::Refused(format!(
                "these folders end at physical offset {end}, and the old leader had {}. If they are copies, copy them \
                 again; --accept-loss imports what they have",
                told.log_end
            )));
        }
        let mut writer = match self.writer.take() {
            Some(writer) => writer,
            None => self.open(stopped.catalog.clone(), end)?,
        };
        let note = writer.restorer.note();
        if note.imported_end.is_some_and(|imported| imported != end) {
            return Err(ImportError::diverged("RocketMQ has run again"));
        }
        if note.successor.is_none() {
            self.copy(&mut writer, &stopped.source, progress)?;
            writer.restorer.note_imported(end)?;
            finale.write(&mut writer, &self.options.delays_ms, self.survey.newest_ms)?;
            self.verifier
                .compare(writer.restorer.machine(), &stopped.catalog)?;
        }
        self.writer = Some(writer);
        Ok(report)
    }

    /// After [`Self::complete`], makes the broker the only member of a new group. `fresh` returns random names.
    ///
    /// # Errors
    /// When the disk fails.
    pub fn form_group(self, fresh: impl Fn() -> String) -> Result<(), ImportError> {
        let mut restorer = self.writer.ok_or(StoreError::Closed)?.restorer;
        Ok(restorer.finish(&self.target.destination.address, fresh)?)
    }

    fn restorer(&self) -> Result<&Restorer, StoreError> {
        Ok(&self.writer.as_ref().ok_or(StoreError::Closed)?.restorer)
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

    /// Begins or continues the new log, if the disk has room for it.
    fn open(&mut self, catalog: Catalog, old_end: u64) -> Result<Writer, ImportError> {
        let vacancy = self.vacancy.take().ok_or(StoreError::Closed)?;
        if vacancy.note().is_none() {
            self.target.check_room(catalog.report().bytes)?;
        }
        self.catalog = catalog;
        Writer::open(
            Target::open(vacancy)?,
            self.target.store_host,
            &self.catalog,
            old_end,
        )
    }

    /// Copies the messages that were surveyed, except those of topics that were deleted when the catalog was made.
    /// Reads them back.
    fn copy(
        &mut self,
        writer: &mut Writer,
        source: &Source,
        progress: Progress<'_>,
    ) -> Result<(), ImportError> {
        let (from, is_first) = (
            self.copied.unwrap_or(source.log.start()),
            self.copied.is_none(),
        );
        let surveyed = self.survey.at.unwrap_or(from);
        let (catalog, without) = (&self.catalog, &self.options.without);
        let at = source.log.read(from, surveyed.address, |address, record| {
            progress(
                Step::Copy,
                address - from.address,
                surveyed.address - from.address,
            );
            // Said at once, because at the cut-over it would cost a pause.
            if !is_first
                && self.survey.begins_again_at(address, &record)
                && writer.next_offset(record.topic(), record.queue_id()) > Some(0)
            {
                let topic = record.topic().escape_debug();
                return Err(ImportError::diverged(format_args!(
                    "{topic} was deleted and created again"
                )));
            }
            let is_wanted = match catalog
                .topics
                .get(record.topic())
                .and_then(|topic| topic.runs.get(&record.queue_id()))
            {
                Some(run) => address >= run.first_address,
                None => !is_first && !without.iter().any(|topic| topic == record.topic()),
            };
            match is_wanted && is_message(&record) {
                true => each_message(record, |message| writer.copy(&message)),
                false => Ok(()),
            }
        })?;
        self.copied = Some(at);
        writer.flush()?;
        let machine = writer.restorer.machine();
        let (start, end) = (machine.log().min_physical(), machine.log().max_physical());
        self.verifier.advance(machine, &self.catalog, &mut |at| {
            progress(Step::Verify, at - start, end - start)
        })
    }
}
