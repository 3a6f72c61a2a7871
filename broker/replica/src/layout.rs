//! The folders below `storePathRootDir`.

use std::path::{Path, PathBuf};

/// Returns the folder of the checkpoints.
#[must_use]
pub fn checkpoint_folder(root: &Path) -> PathBuf {
    root.join("checkpoint")
}

/// Returns the folder of the consume queue.
#[must_use]
pub fn index_folder(root: &Path) -> PathBuf {
    root.join("consumequeue")
}
