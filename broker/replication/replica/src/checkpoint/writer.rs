//! Writes the checkpoints that the apply task takes, in a task of its own.

use std::{sync::Arc, time::Duration};

use raftmq_store::{CommitLog, DiskSpace, index::QueueIndex};
use tokio::time::sleep;

use super::{
    Checkpoints, Job, is_flushed,
    jobs::{Jobs, jobs},
};
use crate::{disk_guard::room, host::blocking};

/// Disk usage up to which runs of the index are merged: a merge needs as much space as its runs
/// take. Unit: percent.
const MERGE_USED_MAX: u8 = 90;
/// A merge writes at most this part of the volume. Its inputs stay while a checkpoint names them, and its purged units until
/// all are purged. A larger one could take the disk above the watermark, where unread messages may be deleted.
const MERGE_VOLUME_PART: u64 = 50;
/// Pause between checks whether an entry is flushed.
const FLUSH_WAIT: Duration = Duration::from_millis(2);
/// Number of checks before giving up.
const FLUSH_WAITS_MAX: u32 = 5_000;

/// Hands checkpoints to the task that writes them.
#[derive(Clone, Debug)]
pub struct CheckpointWriter {
    jobs: Jobs<Job>,
}

#[derive(Clone)]
struct Files {
    checkpoints: Arc<Checkpoints>,
    log: Arc<CommitLog>,
    index: Arc<QueueIndex>,
}

impl CheckpointWriter {
    /// Starts the writer; it ends when the last handle is dropped.
    pub fn start(
        checkpoints: Arc<Checkpoints>,
        log: Arc<CommitLog>,
        index: Arc<QueueIndex>,
    ) -> Self {
        let files = Files {
            checkpoints,
            log,
            index,
        };
        let (jobs, mut inbox) = jobs::<Job>();
        tokio::spawn(async move {
            files.run(|files| files.checkpoints.hold_reserve()).await;
            while let Some((job, pending)) = inbox.next().await {
                let at = job.id.index;
                if files.until_flushed(at).await {
                    files.run(move |files| files.write(job)).await;
                } else {
                    tracing::error!(
                        index = at,
                        "the entry of a checkpoint was not flushed within 10 s"
                    );
                }
                drop(pending);
                files.run(Files::tidy).await;
            }
        });
        Self { jobs }
    }

    /// Returns whether nothing is queued or being written.
    pub fn is_idle(&self) -> bool {
        self.jobs.is_idle()
    }

    /// Returns whether [`submit`](Self::submit) accepts a job. There is one submitter, the apply task.
    pub fn has_room(&self) -> bool {
        self.jobs.has_room()
    }

    /// Queues `job`. The caller must have checked [`has_room`](Self::has_room), so that no frozen
    /// index memory is dropped unwritten.
    pub(crate) fn submit(&self, job: Job) {
        if self.jobs.submit(job).is_err() {
            tracing::error!(
                "the checkpoint writer has stopped; a restart will begin from an older checkpoint"
            );
        }
    }
}

impl Files {
    /// Runs file work away from tasks that must not wait for the disk.
    async fn run(&self, work: impl FnOnce(&Self) + Send + 'static) {
        let files = self.clone();
        if let Err(error) = blocking(move || work(&files)).await {
            tracing::error!(%error, "failed to write checkpoints");
        }
    }

    /// Waits until the entry at `index` is flushed; returns false when that takes too long.
    async fn until_flushed(&self, index: u64) -> bool {
        for _ in 0..FLUSH_WAITS_MAX {
            if is_flushed(&self.log, index) {
                return true;
            }
            sleep(FLUSH_WAIT).await;
        }
        false
    }

    fn write(&self, job: Job) {
        let index = job.id.index;
        match self.checkpoints.write(job, &self.log, &self.index) {
            Ok(()) => tracing::debug!(index, "wrote checkpoint"),
            // Not fatal: a restart begins from an older checkpoint.
            Err(error) => tracing::error!(index, %error, "failed to write a checkpoint"),
        }
    }

    fn merge_bytes_max(&self, space: DiskSpace) -> u64 {
        let share = match space.total_bytes() {
            0 => u64::MAX,
            volume => volume / MERGE_VOLUME_PART,
        };
        match self.log.space().headroom() {
            0 => share,
            headroom => share.min(room(&self.log).saturating_sub(headroom)),
        }
    }

    fn tidy(&self) {
        let space = self.checkpoints.space().unwrap_or_default();
        if space.used_percent() <= MERGE_USED_MAX
            && let Err(error) = self.index.merge_step_within(self.merge_bytes_max(space))
        {
            tracing::error!(%error, "failed to merge index runs");
        }
        self.checkpoints.hold_reserve();
    }
}
