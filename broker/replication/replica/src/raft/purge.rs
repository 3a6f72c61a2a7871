//! Purges the log of this node up to a checkpoint. Raft's core waits for its storage, so files are
//! unlinked in the background, both those of a purge and all that lie before a snapshot of the leader.
//! Raft keeps entries that a follower still reads, so a follower that is far behind gets a snapshot.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use openraft::{Raft, async_runtime::watch::WatchReceiver, raft::AppendEntriesRequest};
use raftmq_store::{CommitLog, PurgedSegments};
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};

use super::{
    error::ChangeError,
    machine::{RaftMachine, SnapshotTarget},
    repair_peers,
    types::TypeConfig,
};
use crate::{checkpoint::Checkpoints, host};

/// Pause between checks whether Raft has taken a snapshot or purged.
const POLL: Duration = Duration::from_millis(1);
/// Longest wait for Raft to turn a checkpoint into its snapshot, and then to purge the log.
const STEP_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a purge waits for followers that read the entries to be purged.
const READERS_PATIENCE: Duration = Duration::from_secs(5);

/// Purges the log up to a checkpoint.
#[derive(Debug)]
pub(super) struct Purger {
    raft: Raft<TypeConfig, RaftMachine>,
    pub checkpoints: Arc<Checkpoints>,
    snapshot_target: SnapshotTarget,
    purge_point: PurgePoint,
    /// The highest index that Raft was asked to purge.
    scheduled: AtomicU64,
    pub(crate) removals: Removals,
}

impl Purger {
    /// `purge_point` is shared with the streams to followers, `removals` with Raft's log.
    pub(super) fn new(
        raft: &Raft<TypeConfig, RaftMachine>,
        checkpoints: Arc<Checkpoints>,
        snapshot_target: SnapshotTarget,
        (purge_point, removals): (PurgePoint, Removals),
    ) -> Self {
        Self {
            raft: raft.clone(),
            checkpoints,
            snapshot_target,
            purge_point,
            scheduled: AtomicU64::default(),
            removals,
        }
    }

    /// See [`super::Consensus::begin_purge`].
    pub(super) async fn purge(&self, index: u64) -> Result<(), ChangeError> {
        let fatal =
            |error: openraft::errors::Fatal<TypeConfig>| ChangeError::Raft(error.to_string());
        let checkpoints = Arc::clone(&self.checkpoints);
        let verified = host::blocking(move || checkpoints.verify(index)).await;
        let invalid = |error: String| ChangeError::Invalid(format!("checkpoint {index}: {error}"));
        verified
            .map_err(|error| invalid(error.to_string()))?
            .map_err(|error| invalid(error.to_string()))?;
        // If a snapshot from the leader has come meanwhile, this purge has been done.
        self.snapshot_target.raise(index);
        self.raft.trigger().snapshot().await.map_err(fatal)?;
        self.await_metrics("snapshot", STEP_TIMEOUT, |metrics| {
            metrics.snapshot.is_some_and(|id| id.index() >= index)
        })
        .await?;
        self.raft.trigger().purge_log(index).await.map_err(fatal)?;
        let scheduled = self
            .scheduled
            .fetch_max(index, Ordering::Relaxed)
            .max(index);
        let is_purged = |metrics: &openraft::RaftMetrics<TypeConfig>| {
            metrics.purged.is_some_and(|id| id.index() >= index)
        };
        let purged = self.await_metrics("purge", READERS_PATIENCE, is_purged);
        if purged.await.is_err() {
            self.purge_point.raise(index);
            // Raft forgets a purge that waits for a follower when it stops leading, and ignores a request for the same
            // index. It takes one for a later index, and limits that to its snapshot.
            let snapshot = self.raft.metrics().borrow_watched().snapshot;
            if snapshot.is_some_and(|id| id.index() == scheduled) {
                self.raft
                    .trigger()
                    .purge_log(scheduled + 1)
                    .await
                    .map_err(fatal)?;
            }
            self.await_metrics("purge", STEP_TIMEOUT, is_purged).await?;
        }
        Ok(())
    }

    async fn await_metrics(
        &self,
        what: &'static str,
        limit: Duration,
        reached: impl Fn(&openraft::RaftMetrics<TypeConfig>) -> bool,
    ) -> Result<(), ChangeError> {
        let deadline = Instant::now() + limit;
        let metrics = self.raft.metrics();
        while !reached(&metrics.borrow_watched()) {
            if Instant::now() >= deadline {
                return Err(ChangeError::Timeout(what, limit));
            }
            sleep(POLL).await;
        }
        Ok(())
    }
}

/// Index of the first entry that followers may still read from the log. A stream that is further behind
/// ends: otherwise a slow follower would keep the log from being purged until the disk is full.
#[derive(Clone, Debug, Default)]
pub(super) struct PurgePoint(Arc<AtomicU64>);

impl PurgePoint {
    /// Records that the log is purged, or about to be, up to `purged`.
    pub(super) fn raise(&self, purged: u64) {
        self.0.fetch_max(purged + 1, Ordering::Relaxed);
    }

    /// Returns an error if the request has entries before the purge point.
    pub(super) fn check(
        &self,
        request: &AppendEntriesRequest<TypeConfig>,
    ) -> Result<(), io::Error> {
        let first = request.entries.first().map(|entry| entry.log_id.index());
        if first.is_some_and(|first| first < self.0.load(Ordering::Relaxed)) {
            let reason = "the log is purged at this index; the follower gets a snapshot";
            return Err(io::Error::other(reason));
        }
        Ok(())
    }
}

/// Removals of purged segments in progress.
#[derive(Clone, Debug, Default)]
pub(super) struct Removals(watch::Sender<usize>);

/// One removal in progress; it ends when this is dropped.
struct Removal(watch::Sender<usize>);

impl Removals {
    /// Removes files in the background.
    pub(super) fn begin(&self, log: Arc<CommitLog>, purged: PurgedSegments) {
        self.0.send_modify(|count| *count += 1);
        let removal = Removal(self.0.clone());
        tokio::spawn(async move {
            let removed = repair_peers::blocking(move || purged.remove_files(&log)).await;
            if let Err(error) = removed {
                tracing::warn!(%error, "failed to remove purged segments; the next start tries again");
            }
            drop(removal);
        });
    }

    pub(super) async fn done(&self) {
        let mut count = self.0.subscribe();
        // Cannot fail, since `self` has a sender.
        let _ = count.wait_for(|count| *count == 0).await;
    }
}

impl Drop for Removal {
    fn drop(&mut self) {
        self.0.send_modify(|count| *count -= 1);
    }
}

#[cfg(test)]
mod tests {
    use openraft::storage::RaftLogStorage;
    use raftmq_store::{
        EntryKind, LogConfig, LogId as StoreLogId, LogPosition, NewEntry, RealDisk,
    };

    use super::*;
    use crate::raft::{
        log_store::{LogStore, SnapshotBoundary},
        types::LogId,
    };

    fn id(index: u64) -> StoreLogId {
        StoreLogId {
            term: 0,
            node: 0,
            index,
        }
    }

    /// Purges a log of four entries up to `index`, where `snapshot` ends if there is one.
    async fn purge(index: u64, snapshot: Option<LogPosition>) {
        let dir = tempfile::tempdir().unwrap();
        let config = LogConfig {
            segment_bytes: 4096,
            ..LogConfig::new(dir.path())
        };
        let (log, ..) = CommitLog::open(Arc::new(RealDisk), config, None).unwrap();
        let entry = |index| NewEntry {
            id: id(index),
            kind: EntryKind::Normal,
            count: 1,
            payload: vec![1; 3000].into(),
        };
        log.append((0..4).map(entry).collect(), Box::new(|_| {}))
            .unwrap();
        log.flush().unwrap();
        let first = dir.path().join(format!("{:020}", 0));
        assert!(first.exists());
        let boundary = SnapshotBoundary::default();
        if let Some(position) = snapshot {
            boundary.note(position);
        }
        let mut store = LogStore::new(Arc::clone(&log), boundary, 1);
        store.purge(LogId::new_term_index(0, index)).await.unwrap();
        assert_eq!(log.purged_id(), Some(id(index)));
        // The removal task has not begun: this thread runs both.
        assert!(first.exists());
        store.removals.done().await;
        assert!(!first.exists());
    }

    #[tokio::test]
    async fn raft_does_not_wait_until_the_files_of_purged_segments_are_unlinked() {
        purge(2, None).await;
    }

    /// A follower that was away for long has many such files, and it votes and hears its leader only
    /// when Raft responds again.
    #[tokio::test]
    async fn raft_does_not_wait_until_the_log_before_a_snapshot_is_unlinked() {
        let position = LogPosition {
            id: id(90),
            end_physical: 1 << 20,
            crc: 7,
            term_starts: vec![id(0)],
        };
        purge(90, Some(position)).await;
    }
}
