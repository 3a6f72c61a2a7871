//! Keeps the archive up to date. The leader uploads; the other members only look how far it has come, because their
//! retention waits for that. The bucket is the only record of the progress, so nothing about it is in the log.

mod attach;
mod backups;
mod expire;
mod flush;
mod scrub;
mod stream;
mod upkeep;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::future::join;
use parking_lot::{Mutex, MutexGuard};
use raftmq_config::BrokerConfig;
use raftmq_host::clock::Clock;
use raftmq_replica::{machine::Machine, raft::Consensus};
use raftmq_store::Boundary;
use raftmq_telemetry::{metrics::Metrics, status::ArchiveStatus};
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};

use crate::{
    compression::Compression, error::ArchiveError, object::SLICE_BYTES_MAX, outline::Outline,
    repository::Archive,
};

/// Pause after a failure.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// Time between two marks, and between two looks of a member that does not lead. Unit: `archiveIntervalMillis`.
const MARK_INTERVALS: u32 = 6;

/// How long it is reported that a timeline was deleted or had to be replaced.
const LOSS_REPORTED: Duration = Duration::from_secs(86_400);

/// How the archive has lost something that the log here cannot replace.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Fault {
    Missing,
    Unreadable,
    /// A timeline was deleted or had to be replaced, with its backups.
    Timeline,
}

/// The archive of a running broker.
#[derive(Debug)]
pub struct Archiver {
    archive: Archive,
    machine: Arc<Machine>,
    consensus: Arc<Consensus>,
    clock: Arc<dyn Clock>,
    metrics: Arc<Metrics>,
    url: String,
    label: String,
    interval: Duration,
    retention_ms: u64,
    slice_bytes: u64,
    compresses: bool,
    /// Whether uploads would show the secrets of users, without the consent of the owner.
    exposes_secrets: bool,
    known: watch::Sender<Known>,
    /// A backup waits for the entries before this index.
    wanted: watch::Sender<u64>,
    /// A timeline that has lost objects, and is to be replaced.
    broken: Mutex<Option<String>>,
    /// When each was last found.
    faults: Mutex<BTreeMap<Fault, Instant>>,
    /// Held while a backup is created, so that a name is given once.
    creating: tokio::sync::Mutex<()>,
}

/// What this node knows about the bucket.
#[derive(Debug, Default)]
struct Known {
    /// The timeline of this group.
    outline: Option<Outline>,
    /// The term in which this node uploads to it.
    term: Option<u64>,
    /// The latest moment of which it is known to have everything. Unit: ms since 1970.
    current_ms: u64,
    problem: Option<String>,
}

impl Archiver {
    /// Returns `None` if no archive is configured. Makes no call yet.
    ///
    /// # Errors
    /// When the URL is not valid.
    pub fn new(
        config: &BrokerConfig,
        (machine, consensus): (Arc<Machine>, Arc<Consensus>),
        clock: Arc<dyn Clock>,
        metrics: Arc<Metrics>,
    ) -> Result<Option<Self>, ArchiveError> {
        let settings = &config.archive;
        if settings.location.url.is_none() {
            return Ok(None);
        }
        Ok(Some(Self {
            archive: Archive::open(
                &settings.location,
                &config.cluster_name,
                &config.broker_name,
            )?,
            url: settings.location.place().to_owned(),
            label: settings.label.clone().unwrap_or_default(),
            interval: Duration::from_millis(settings.interval_ms),
            retention_ms: settings.retention.ms,
            slice_bytes: SLICE_BYTES_MAX.min(machine.log().config().segment_bytes),
            compresses: config.archive_compression_enable,
            exposes_secrets: config.archive_exposes_secrets(),
            known: watch::Sender::new(Known {
                current_ms: clock.now_ms(),
                ..Known::default()
            }),
            wanted: watch::Sender::new(0),
            broken: Mutex::default(),
            faults: Mutex::default(),
            creating: tokio::sync::Mutex::default(),
            machine,
            consensus,
            clock,
            metrics,
        }))
    }

    /// Runs until Raft stops.
    pub async fn run(&self) {
        let mut roles = self.consensus.role();
        loop {
            let term = roles.borrow_and_update().serving_term();
            let work = async {
                match term {
                    Some(term) => join(self.upload(term), self.keep_up()).await.0,
                    None => self.watch().await,
                }
            };
            let changed = async {
                roles
                    .wait_for(|role| role.serving_term() != term)
                    .await
                    .is_ok()
            };
            tokio::select! {
                biased;
                goes_on = changed => if !goes_on { return },
                // Never ends.
                () = Box::pin(work) => {}
            }
        }
    }

    /// Returns this group's timeline and its end, as this node has last seen them.
    pub fn last_end(&self) -> Option<(String, Boundary)> {
        let known = self.known.borrow();
        let outline = known.outline.as_ref()?;
        Some((outline.timeline.id.clone(), outline.last_boundary()?))
    }

    async fn upload(&self, term: u64) {
        loop {
            let ended = match self.attach(term).await {
                Ok(outline) => self.stream(term, outline).await,
                Err(error) => Err(error),
            };
            self.known.send_modify(|known| known.term = None);
            match ended {
                Ok(()) | Err(ArchiveError::NotLeader) => {}
                Err(error) => self.failed("upload", &error),
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    async fn watch(&self) {
        loop {
            match self.look().await {
                Ok(outline) => self.known.send_modify(|known| {
                    known.current_ms = known
                        .current_ms
                        .max(outline.as_ref().map_or(0, |outline| outline.end().1));
                    (known.outline, known.term, known.problem) = (outline, None, None);
                }),
                Err(error) => self.failed("list", &error),
            }
            let is_known = self.known.borrow().outline.is_some();
            sleep(self.interval * if is_known { MARK_INTERVALS } else { 1 }).await;
        }
    }

    /// Counts a failure, and reports the first of a series.
    fn failed(&self, operation: &str, error: &ArchiveError) {
        self.count_failure(operation);
        self.known.send_modify(|known| {
            if known.problem.replace(error.to_string()).is_none() {
                tracing::warn!(%error, "the archive is not being updated; trying again");
            }
        });
    }

    fn count_failure(&self, operation: &str) {
        let failures = &self.metrics.archive.failures_total;
        failures.with_label_values(&[operation]).inc();
    }

    fn broken(&self) -> MutexGuard<'_, Option<String>> {
        self.broken.lock()
    }

    fn faults(&self) -> MutexGuard<'_, BTreeMap<Fault, Instant>> {
        self.faults.lock()
    }

    fn note_fault(&self, fault: Fault, is_there: bool) {
        match is_there {
            true => self.faults().insert(fault, Instant::now()),
            false => self.faults().remove(&fault),
        };
    }

    /// Whether this node has found, as the leader, that the archive has lost something for good.
    #[must_use]
    pub fn is_damaged(&self) -> bool {
        let lasts = |(fault, at): (&Fault, &Instant)| {
            *fault != Fault::Timeline || at.elapsed() < LOSS_REPORTED
        };
        self.faults().iter().any(lasts)
    }

    /// Has the log uploaded to a new timeline, because this one has lost its beginning.
    fn replace_timeline(&self, id: &str) {
        tracing::error!(
            timeline = id,
            "the archive has lost objects; uploading the log to a new timeline"
        );
        self.note_fault(Fault::Timeline, true);
        *self.broken() = Some(id.to_owned());
    }

    /// Whether a quorum confirms that this node leads in this term.
    async fn confirm(&self, term: u64) -> Result<(), ArchiveError> {
        match self.consensus.confirm_leadership().await {
            Some(confirmed) if confirmed == term => Ok(()),
            _ => Err(ArchiveError::NotLeader),
        }
    }

    /// Returns the number of entries that are committed.
    fn applied(&self) -> u64 {
        self.machine.state().applied_index()
    }

    /// Returns the number of entries that may be uploaded, and about where they end. Besides being committed (A1), they
    /// are synced here: with `ASYNC_FLUSH`, a power cut would otherwise leave the archive ahead of a master.
    fn uploadable(&self) -> (u64, u64) {
        let log = self.machine.log();
        let entries = self
            .applied()
            .min(log.flushed_index().map_or(0, |index| index + 1));
        let end = entries.checked_sub(1).and_then(|last| log.end_near(last));
        (entries, end.unwrap_or(0))
    }

    /// Returns the index of the first entry that may be compressed (A5).
    fn compressible_from(&self) -> u64 {
        let first = self.machine.state().compressible_from();
        first.filter(|_| self.compresses).unwrap_or(u64::MAX)
    }

    /// Returns how to store a slice that begins before the entry with this index, or a base that stands there.
    fn compression_at(&self, next_index: u64) -> Compression {
        match next_index >= self.compressible_from() {
            true => Compression::IfWorthwhile,
            false => Compression::Off,
        }
    }

    /// Returns the address up to which the log is known to be in the bucket.
    #[must_use]
    pub fn archived_until(&self) -> u64 {
        let known = self.known.borrow();
        known.outline.as_ref().map_or(0, |outline| outline.end().0)
    }

    /// Returns what this node knows about the archive.
    #[must_use]
    pub fn status(&self) -> ArchiveStatus {
        let (entries, end) = self.uploadable();
        let known = self.known.borrow();
        let mut status = ArchiveStatus {
            url: self.url.clone(),
            problem: known.problem.clone().unwrap_or_default(),
            ..ArchiveStatus::default()
        };
        let head = known.outline.as_ref().and_then(|outline| outline.head);
        let head = head.unwrap_or_default().at;
        if self.consensus.role_now().serving && head.next_index < entries {
            status.lag_ms = self.clock.now_ms().saturating_sub(known.current_ms);
            status.lag_bytes = end.saturating_sub(head.physical);
        }
        if let Some(outline) = &known.outline {
            status.timeline.clone_from(&outline.timeline.id);
            status.exposes_secrets = self.exposes_secrets;
            status.gaps = u32::try_from(outline.gaps.len()).unwrap_or(u32::MAX);
            if let Some(window) = outline.windows().last() {
                (status.restorable_from_ms, status.restorable_until_ms) =
                    (window.from_ms, window.until_ms);
            }
        }
        status
    }
}
