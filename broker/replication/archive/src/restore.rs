//! Restores the archive into the data folder of a stopped broker. `replica/src/restore.rs` has the steps on the disk.

use std::{sync::Arc, time::Duration};

use futures::future::try_join;
use parking_lot::Mutex;
use raftmq_config::BrokerConfig;
use raftmq_host::process::random_id;
use raftmq_replica::restore::{Destination, Restorer, Vacancy};
use raftmq_store::{Boundary, Disk, Restoring, StoreError};
use tokio::time::{Instant, sleep};

use crate::{
    disk_limits::DiskLimits,
    error::ArchiveError,
    object::{Base, SLICE_BYTES_MAX},
    plan::{End, Plan, Source},
    reader::Reader,
    task::blocking,
};

/// Pause after a failure of the bucket.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_secs(2);

/// The broker that gets the log.
#[derive(Debug, Clone)]
pub struct Target {
    pub disk: Arc<dyn Disk>,
    pub destination: Destination,
}

/// What a restore is doing.
#[derive(Debug)]
pub enum Progress<'a> {
    /// It has found its goal, and has `done` of `all` bytes.
    Planned {
        plan: &'a Plan,
        done: u64,
        all: u64,
    },
    Copied {
        done: u64,
        all: u64,
    },
    /// It tries again.
    Failed(&'a ArchiveError),
    /// A standby has everything up to this moment. Unit: ms since 1970.
    Reached(u64),
}

/// The result of a restore.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Restored {
    pub timeline: String,
    /// The restored part of the log. Unit: physical offsets.
    pub start: u64,
    pub end: u64,
    /// The moment whose state it has. Unit: ms since 1970; 0 if unknown.
    pub time_ms: u64,
}

impl Target {
    /// Returns the broker with this configuration.
    #[must_use]
    pub fn of(config: &BrokerConfig, disk: Arc<dyn Disk>) -> Self {
        let destination = Destination::of(config);
        Self { disk, destination }
    }

    /// Returns how many more bytes fit until this share of the disk is used.
    pub(crate) fn room(&self, percent: u64) -> Result<u64, StoreError> {
        let dir = &self.destination.place.log.dir;
        let space = self
            .disk
            .space(dir)
            .map_err(|error| StoreError::io("stat", dir, error))?;
        Ok((space.total_bytes() / 100 * percent).saturating_sub(space.used_bytes))
    }
}

/// Restores a source, or continues to. While the bucket fails, it tries again for `patience` after the last progress;
/// a first attempt that fails is reported at once, unless `patience` is `None`, which never gives up.
///
/// # Errors
/// When the folder has data, or the archive cannot be restored. What was copied stays for the next attempt.
pub async fn restore(
    source: &Source,
    target: Target,
    limits: DiskLimits,
    patience: Option<Duration>,
    mut report: impl FnMut(Progress<'_>),
) -> Result<Restored, ArchiveError> {
    let mut folder = Folder::claim(target, limits, false).await?;
    if folder.note.is_standby {
        let text = "this data folder is a standby; use --follow or --promote";
        return Err(ArchiveError::Refused(text.to_owned()));
    }
    let source = folder.pinned(source);
    let mut progressed = None;
    while folder.note.successor.is_none() {
        let attempt = async {
            let plan = source.plan().await?;
            let mut tell = |progress: Progress<'_>| {
                if progressed.is_none() || matches!(progress, Progress::Copied { .. }) {
                    progressed = Some(Instant::now());
                }
                report(progress);
            };
            folder.copy(&source, &plan, &mut tell).await
        };
        let error = match attempt.await {
            Ok(()) => break,
            Err(error) => error,
        };
        let is_patient =
            patience.is_none_or(|most| progressed.is_some_and(|at| at.elapsed() < most));
        if !error.is_transient() || !is_patient {
            return Err(error);
        }
        report(Progress::Failed(&error));
        sleep(RETRY_PAUSE).await;
    }
    folder.finish().await
}

/// A data folder during a restore. Nothing is written to an empty one before there is a plan that fits.
#[derive(Debug)]
pub(crate) struct Folder {
    pub(crate) target: Target,
    pub(crate) note: Restoring,
    limits: DiskLimits,
    /// When entries were last appended.
    copied: Option<Instant>,
    vacancy: Option<Vacancy>,
    restorer: Arc<Mutex<Option<Restorer>>>,
}

impl Folder {
    pub(crate) async fn claim(
        target: Target,
        limits: DiskLimits,
        is_standby: bool,
    ) -> Result<Self, ArchiveError> {
        let Target { disk, destination } = target.clone();
        let vacancy = blocking(move || Ok(Vacancy::claim(disk, destination)?)).await?;
        let begun = vacancy.note().cloned();
        if begun.as_ref().is_some_and(|note| note.is_import) {
            let text =
                "this data folder has an unfinished import; finish that, or empty the folder";
            return Err(ArchiveError::Refused(text.to_owned()));
        }
        let mut folder = Self {
            target,
            note: begun.clone().unwrap_or_default(),
            limits,
            copied: None,
            vacancy: Some(vacancy),
            restorer: Arc::default(),
        };
        folder.note.is_standby |= is_standby;
        if begun.is_some() {
            folder.open().await?;
        }
        Ok(folder)
    }

    /// Returns for how long since a moment nothing was appended.
    pub(crate) fn idle_since(&self, at: Instant) -> Duration {
        self.copied.map_or(at, |copied| copied.max(at)).elapsed()
    }

    /// Returns the source, with the timeline of an earlier attempt unless it names one.
    pub(crate) fn pinned(&self, source: &Source) -> Source {
        let begun = Some(self.note.timeline.clone()).filter(|id| !id.is_empty());
        Source {
            timeline: source.timeline.clone().or(begun),
            ..source.clone()
        }
    }

    async fn open(&mut self) -> Result<(), ArchiveError> {
        if let Some(vacancy) = self.vacancy.take() {
            let note = self.note.clone();
            let restorer = blocking(move || Ok(vacancy.open(note)?)).await?;
            *self.restorer.lock() = Some(restorer);
        }
        Ok(())
    }

    /// Works on the folder, which must be open.
    pub(crate) async fn with<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Restorer) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, ArchiveError> {
        let restorer = Arc::clone(&self.restorer);
        blocking(move || {
            let mut restorer = restorer.lock();
            Ok(work(restorer.as_mut().ok_or(StoreError::Closed)?)?)
        })
        .await
    }

    /// Returns the address at which the log begins, and its end; `None` while it is empty.
    pub(crate) async fn extent(&self) -> Result<Option<(u64, Boundary)>, ArchiveError> {
        if self.vacancy.is_some() {
            return Ok(None);
        }
        self.with(|restorer| {
            Ok(restorer
                .end()?
                .map(|end| (restorer.log().min_physical(), end)))
        })
        .await
    }

    /// Returns the base for a plan, if the `held` bytes of the log make room for it.
    pub(crate) fn base_for(
        &self,
        source: &Source,
        plan: &Plan,
        held: u64,
    ) -> Result<Base, ArchiveError> {
        let base = source.base_for(plan, self.target.room(self.limits.optional)? + held);
        base.ok_or_else(|| ArchiveError::Refused("no base leads to that point".to_owned()))
    }

    /// Brings the log to the end of a plan.
    pub(crate) async fn copy(
        &mut self,
        source: &Source,
        plan: &Plan,
        report: &mut impl FnMut(Progress<'_>),
    ) -> Result<(), ArchiveError> {
        let (id, end) = (&plan.outline.timeline.id, plan.end.at);
        let (start, from, base) = match self.extent().await? {
            Some((start, from)) => (start, from, None),
            None => {
                let base = self.base_for(source, plan, 0)?;
                (base.at.physical, base.at, Some(base))
            }
        };
        self.check_fits(from, end)?;
        let mut reader = Reader::open(&source.archive, id, from, end.physical).await?;
        let checkpoint = match base {
            Some(base) => source.archive.read_base(id, base).await?,
            None => None,
        };
        let all = end.physical - start;
        report(Progress::Planned {
            plan,
            done: from.physical - start,
            all,
        });
        id.clone_into(&mut self.note.timeline);
        self.open().await?;
        if let Some(checkpoint) = checkpoint {
            self.with(|restorer| restorer.begin_at(checkpoint)).await?;
        }
        let log = self.with(|restorer| Ok(Arc::clone(restorer.log()))).await?;
        let (mut flushed, mut appended) = (from.physical, from.physical);
        while let Some(entries) = reader.next().await? {
            let (at, log) = (reader.at().physical, Arc::clone(&log));
            let is_due = appended - flushed >= SLICE_BYTES_MAX / 2;
            (flushed, appended) = (if is_due { appended } else { flushed }, at);
            // The disk writes the slice before, while this one is applied.
            let flush = blocking(move || Ok(if is_due { log.flush() } else { Ok(()) }?));
            let apply = self.with(move |restorer| {
                restorer.append(&entries)?;
                restorer.apply(&entries)
            });
            try_join(flush, apply).await?;
            self.copied = Some(Instant::now());
            report(Progress::Copied {
                done: at - start,
                all,
            });
        }
        if reader.at() != end {
            return Err(self.mismatch("has another log than the archive"));
        }
        let (End { time_ms, .. }, id) = (plan.end, id.clone());
        self.note.reached_ms = time_ms;
        self.with(move |restorer| restorer.note_reached(&id, time_ms))
            .await
    }

    fn check_fits(&self, from: Boundary, end: Boundary) -> Result<(), ArchiveError> {
        let Some(needed) = end.physical.checked_sub(from.physical) else {
            return Err(self.mismatch("has been restored beyond that point"));
        };
        let percent = self.limits.needed;
        let room = self.target.room(percent)?;
        if needed > room {
            let (dir, mib) = (
                self.target.destination.place.log.dir.display(),
                |bytes: u64| bytes.div_ceil(1 << 20),
            );
            return Err(ArchiveError::Refused(format!(
                "the log needs {} MiB, and the disk of {dir} has {} MiB until it is {percent} % full",
                mib(needed),
                mib(room)
            )));
        }
        Ok(())
    }

    fn mismatch(&self, what: &str) -> ArchiveError {
        let root = self.target.destination.place.root.display();
        ArchiveError::Refused(format!(
            "the data folder {root} {what}; empty it, and begin again"
        ))
    }

    /// Makes the broker the only member of a new group with the log as it is.
    pub(crate) async fn finish(self) -> Result<Restored, ArchiveError> {
        let Some((start, end)) = self.extent().await? else {
            return Err(ArchiveError::Refused(
                "nothing has been restored yet".to_owned(),
            ));
        };
        let address = self.target.destination.address.clone();
        self.with(move |restorer| restorer.finish(&address, random_id))
            .await?;
        Ok(Restored {
            timeline: self.note.timeline,
            start,
            end: end.physical,
            time_ms: self.note.reached_ms,
        })
    }
}
