//! Why an import fails.

use std::{
    fmt::Display,
    io,
    path::{Path, PathBuf},
};

use raftmq_store::StoreError;

/// Why an import fails. What was copied stays for the next attempt.
#[derive(Debug, thiserror::Error)]
pub enum ImportError {
    /// A file of RocketMQ, or a running broker, cannot be read, or is damaged.
    #[error("{}: {reason}", path.display())]
    File { path: PathBuf, reason: String },
    /// The folders are intact, but cannot be imported as asked.
    #[error("{0}")]
    Refused(String),
    /// What a [`Receiver`](crate::Receiver) was given cannot be decoded.
    #[error("{0}")]
    Damaged(String),
    /// The new data folder has data, or its disk has failed.
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl ImportError {
    pub(crate) fn file(path: &Path, reason: impl Display) -> Self {
        Self::File {
            path: path.to_owned(),
            reason: reason.to_string(),
        }
    }
}

/// Adds the path to the error of a call to the file system.
pub(crate) trait At<T> {
    fn at(self, path: &Path) -> Result<T, ImportError>;
}

impl<T> At<T> for io::Result<T> {
    fn at(self, path: &Path) -> Result<T, ImportError> {
        self.map_err(|error| ImportError::file(path, error))
    }
}
