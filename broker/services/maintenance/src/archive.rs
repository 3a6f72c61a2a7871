//! The archive of the log in object storage: its uploads, its backups, and what a restore from it would do.

use std::{sync::Arc, time::Duration};

use futures::future::{BoxFuture, join};
use raftmq_archive::{ArchiveError, Archiver, Backup, Source};
use raftmq_host::process::blocking;
use raftmq_node::{
    Node,
    access::{Action, Authorized, Operation, Permission, ViewCluster},
    error::{Cause, Error},
    local::{findings::Finding, time::StoreTime},
};
use raftmq_telemetry::status::ArchiveStatus;
use tokio::time::sleep;

/// Interval between updates of the metrics.
const METRICS_INTERVAL: Duration = Duration::from_secs(1);
/// A node compares its log with the archive once it has had no leader at this many updates. An election is over sooner.
const LEADERLESS_UPDATES: u32 = 5;

/// Names the present end of the log, unless the name exists.
#[derive(Debug)]
pub struct CreateBackup<'a> {
    pub name: &'a str,
    /// How long it is kept. Unit: ms; 0 until it is deleted.
    pub keep_ms: u64,
}

impl Operation for CreateBackup<'_> {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        [Permission::cluster(Action::Update)]
    }
}

/// Deletes a backup, if it exists.
#[derive(Debug)]
pub struct DeleteBackup<'a> {
    pub name: &'a str,
}

impl Operation for DeleteBackup<'_> {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        [Permission::cluster(Action::Update)]
    }
}

/// Asks what the `restore` keys of the configuration would restore. Not for mere viewers: it downloads from the bucket.
#[derive(Debug)]
pub struct PlanRestore;

impl Operation for PlanRestore {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        [Permission::cluster(Action::Update)]
    }
}

/// The result of [`CreateBackup`].
#[derive(Debug, Clone)]
pub struct CreatedBackup {
    pub timeline: String,
    pub backup: Backup,
    /// False if it existed.
    pub is_new: bool,
}

/// The result of [`PlanRestore`].
#[derive(Debug, Clone)]
pub struct RestorePlan {
    pub timeline: String,
    /// The moment whose state is restored. Unit: ms since 1970.
    pub time_ms: u64,
    /// Size of the log.
    pub bytes: u64,
}

/// Does nothing unless `archiveUrl` is set.
#[derive(Debug)]
pub struct ArchiveService {
    node: Arc<Node>,
    archiver: Result<Option<Archiver>, ArchiveError>,
}

impl ArchiveService {
    pub fn new(node: Arc<Node>) -> Self {
        let replica = (Arc::clone(&node.machine), Arc::clone(&node.consensus));
        let clock = Arc::new(StoreTime(Arc::clone(&node.time)));
        let archiver = Archiver::new(&node.config(), replica, clock, Arc::clone(&node.metrics));
        if let Err(error) = &archiver {
            tracing::error!(%error, "there is no archive");
        }
        Self { node, archiver }
    }

    pub(crate) async fn run(self: Arc<Self>) {
        let Ok(Some(archiver)) = &self.archiver else {
            return;
        };
        let show = async {
            let mut leaderless = 0_u32;
            loop {
                sleep(self.node.until_tick(METRICS_INTERVAL)).await;
                let status = self.node.is_serving().then(|| archiver.status());
                let is_damaged = status.is_some() && archiver.is_damaged();
                self.node.findings.set(Finding::ArchiveDamaged, is_damaged);
                self.node.metrics.archive.show(&status.unwrap_or_default());
                let is_led = self.node.is_serving() || self.node.consensus.hears_leader();
                leaderless = if is_led {
                    0
                } else {
                    leaderless.saturating_add(1)
                };
                let beyond_log = match leaderless >= LEADERLESS_UPDATES {
                    true => self.beyond_log(archiver).await,
                    false => None,
                };
                self.node.archive_beyond_log.send_replace(beyond_log);
            }
        };
        join(archiver.run(), show).await;
    }

    /// Describes what the archive has that this log lacks, for whoever decides to continue with this node alone.
    async fn beyond_log(&self, archiver: &Archiver) -> Option<String> {
        let ((timeline, end), log) = (archiver.last_end()?, Arc::clone(self.node.machine.log()));
        let amount = match end.physical.checked_sub(log.max_physical()) {
            _ if end.physical <= log.min_physical() => return None,
            Some(1..) => "more than this log",
            _ => {
                let own = blocking(move || log.boundary_before(end.next_index)).await;
                if own.ok()?.is_ok_and(|own| own == end) {
                    return None;
                }
                "entries that are not in this log"
            }
        };
        Some(format!(
            "this broker has no leader, and the archive has {amount}, up to physical offset {}; if the others are \
             lost, `raftmq restore --timeline {timeline} --append --topic TOPIC` brings those messages back",
            end.physical
        ))
    }

    /// Uploads the end of the log at once, if the bucket works. For a broker that stops.
    pub async fn flush(&self) {
        if let Ok(Some(archiver)) = &self.archiver {
            archiver.flush().await;
        }
    }

    /// Returns the address from which retention should keep the log for the archive; `None` without one.
    pub(crate) fn needed_from(&self) -> Option<u64> {
        self.archiver
            .as_ref()
            .ok()?
            .as_ref()
            .map(Archiver::archived_until)
    }

    /// Returns `None` if no archive is configured.
    pub fn status(&self, _: Authorized<'_, ViewCluster>) -> Option<ArchiveStatus> {
        self.present_status()
    }

    pub fn present_status(&self) -> Option<ArchiveStatus> {
        match &self.archiver {
            Ok(archiver) => archiver.as_ref().map(Archiver::status),
            Err(error) => Some(ArchiveStatus {
                problem: error.to_string(),
                ..ArchiveStatus::default()
            }),
        }
    }

    fn archiver(&self) -> Result<&Archiver, Error> {
        let text = match &self.archiver {
            Ok(Some(archiver)) => return Ok(archiver),
            Ok(None) => "this broker has no archive: set archiveUrl".to_owned(),
            Err(error) => error.to_string(),
        };
        Err(Error::new(Cause::InvalidArgument, text))
    }

    /// Returns when everything in the backup is in the bucket.
    pub async fn create_backup(
        &self,
        request: Authorized<'_, CreateBackup<'_>>,
    ) -> Result<CreatedBackup, Error> {
        let created = self
            .archiver()?
            .create_backup(request.name, request.keep_ms);
        let (timeline, backup, is_new) = created.await?;
        Ok(CreatedBackup {
            timeline,
            backup,
            is_new,
        })
    }

    /// Returns whether there was one.
    pub async fn delete_backup(
        &self,
        request: Authorized<'_, DeleteBackup<'_>>,
    ) -> Result<bool, Error> {
        Ok(self.archiver()?.delete_backup(request.name).await?)
    }

    /// Returns the broker names that a restore of the whole cluster has.
    pub async fn restorable_names(
        &self,
        _: Authorized<'_, PlanRestore>,
    ) -> Result<Vec<String>, Error> {
        let config = Arc::clone(&self.node.config());
        match Source::of(&config)?.broker_names(&config).await {
            // Keys may be limited to the folder of one broker name.
            Err(error) if error.is_refused() => {
                tracing::warn!(%error, "the bucket does not list the other broker names, so it is unknown whether the restore leaves one out");
                Ok(Vec::new())
            }
            names => Ok(names?),
        }
    }

    /// Returns `None` if the bucket certainly has no archive of this broker name.
    pub async fn plan_restore(
        &self,
        _: Authorized<'_, PlanRestore>,
    ) -> Result<Option<RestorePlan>, Error> {
        let source = Source::of(&self.node.config())?;
        let plan = match source.plan().await {
            Err(ArchiveError::Empty(_)) => return Ok(None),
            plan => plan?,
        };
        let start = source
            .base_for(&plan, u64::MAX)
            .map_or(0, |base| base.at.physical);
        Ok(Some(RestorePlan {
            timeline: plan.outline.timeline.id,
            time_ms: plan.end.time_ms,
            bytes: plan.end.at.physical - start,
        }))
    }

    /// Returns the background tasks.
    pub fn tasks(self: &Arc<Self>) -> Vec<BoxFuture<'static, ()>> {
        vec![Box::pin(Arc::clone(self).run())]
    }
}
