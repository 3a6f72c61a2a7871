//! Locates and reads the files of a stopped broker.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use raftmq_replica::{
    checkpoint::{Restored, restore},
    layout::{checkpoint_folder, index_folder},
};
use raftmq_store::{
    Identity, LogPosition, OfflineLog, ReadOnlyDisk, StoreError,
    checkpoint::CheckpointDir,
    has_log,
    index::{IndexSummary, check_index},
};

use super::LogError;

/// The folders of a broker.
#[derive(Debug)]
pub(super) struct DataFolder {
    /// `storePathCommitLog`.
    pub(super) log: PathBuf,
    /// `storePathRootDir`; `None` if it is somewhere else.
    root: Option<PathBuf>,
}

impl DataFolder {
    /// Finds the folders, given either of them.
    pub(super) fn find(named: &Path) -> Result<Self, LogError> {
        let named = std::path::absolute(named).unwrap_or_else(|_| named.to_owned());
        let inner = named.join("commitlog");
        if has_log(&ReadOnlyDisk, &named)? {
            let parent = named.parent();
            // An unreadable identity file still marks the folder.
            let is_root = |dir: &&Path| !matches!(Identity::read(&ReadOnlyDisk, dir), Ok(None));
            let root = parent.filter(is_root).map(Path::to_owned);
            Ok(Self { log: named, root })
        } else if has_log(&ReadOnlyDisk, &inner)? {
            Ok(Self {
                log: inner,
                root: Some(named),
            })
        } else {
            Err(LogError::NoLog(named))
        }
    }

    /// Opens the log at its beginning. Until it is closed, no broker can start on the folder.
    pub(super) fn open(&self) -> Result<OfflineLog, LogError> {
        OfflineLog::open(&self.log).map_err(|error| match error {
            StoreError::Locked(folder) => LogError::InUse(folder),
            error => error.into(),
        })
    }

    /// Returns the identity of the broker, if known.
    pub(super) fn identity(&self) -> Result<Option<Identity>, StoreError> {
        match &self.root {
            Some(root) => Identity::read(&ReadOnlyDisk, root),
            None => Ok(None),
        }
    }

    /// Returns the indexes of the checkpoints, in ascending order.
    pub(super) fn checkpoints(&self) -> Result<Vec<u64>, StoreError> {
        match self.checkpoint_dir() {
            Some(dir) => dir.list(),
            None => Ok(Vec::new()),
        }
    }

    /// Reads the checkpoint at an index, checking its integrity.
    pub(super) fn checkpoint(&self, index: u64) -> Result<Restored, StoreError> {
        let Some(dir) = self.checkpoint_dir() else {
            return Err(StoreError::decode("the checkpoint", "it is gone"));
        };
        restore(&dir.read(index)?)
    }

    /// Verifies the consume queue that a checkpoint refers to.
    pub(super) fn check_index(&self, manifest: &[u8]) -> Result<IndexSummary, StoreError> {
        let root = self.root.as_deref().unwrap_or(&self.log);
        check_index(&ReadOnlyDisk, &index_folder(root), manifest)
    }

    fn checkpoint_dir(&self) -> Option<CheckpointDir> {
        let dir = checkpoint_folder(self.root.as_deref()?);
        let is_there = dir.is_dir();
        is_there.then(|| CheckpointDir::of_existing(Arc::new(ReadOnlyDisk), &dir))
    }
}

/// The parts of a checkpoint to keep when its state is no longer needed.
#[derive(Debug)]
pub(super) struct Point {
    /// Position in the log at which it was taken.
    pub(super) position: LogPosition,
    /// Lists the files of the consume queue.
    pub(super) manifest: Option<bytes::Bytes>,
    /// Whether it was received from another broker: the log may end before it.
    pub(super) is_installed: bool,
}

impl From<Restored> for Point {
    fn from(restored: Restored) -> Self {
        Self {
            position: restored.position,
            manifest: restored.index_manifest,
            is_installed: restored.installed,
        }
    }
}
