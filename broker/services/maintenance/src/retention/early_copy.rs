//! Remembers over a restart that an early copy has not led to its purge yet. Its messages are on the disk twice, which must not
//! be taken for a full disk.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use raftmq_host::process::blocking;
use raftmq_store::Disk;

/// An empty file in the data folder.
const FILE_NAME: &str = "early-copy";

#[derive(Debug)]
pub(super) struct EarlyCopy {
    disk: Arc<dyn Disk>,
    root: PathBuf,
    is_unfinished: bool,
}

impl EarlyCopy {
    pub(super) async fn recall(disk: Arc<dyn Disk>, root: &Path) -> Self {
        let (reader, path) = (Arc::clone(&disk), root.join(FILE_NAME));
        let exists = blocking(move || reader.exists(&path)).await;
        Self {
            disk,
            root: root.to_owned(),
            is_unfinished: !matches!(exists, Ok(Ok(false))),
        }
    }

    pub(super) fn is_unfinished(&self) -> bool {
        self.is_unfinished
    }

    pub(super) async fn set_unfinished(&mut self, is_unfinished: bool) {
        if std::mem::replace(&mut self.is_unfinished, is_unfinished) == is_unfinished {
            return;
        }
        let (disk, root) = (Arc::clone(&self.disk), self.root.clone());
        let saved = blocking(move || {
            let path = root.join(FILE_NAME);
            match is_unfinished {
                true => drop(disk.create(&path)?),
                false => disk.remove(&path)?,
            }
            disk.sync_dir(&root)
        });
        if let Ok(Err(error)) = saved.await {
            tracing::warn!(%error, "failed to save whether an early copy is unfinished");
        }
    }
}
