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

/// Returns the folder of the key index.
#[must_use]
pub fn key_folder(root: &Path) -> PathBuf {
    root.join("keys")
}

/// Returns the folder of the timer index.
#[must_use]
pub fn timer_folder(root: &Path) -> PathBuf {
    root.join("timer")
}
