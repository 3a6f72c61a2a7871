//! Why a broker cannot take or keep a role.

use std::{io, path::PathBuf};

use raftmq_store::StoreError;

/// Prevents a start or a promotion, or ends the process.
#[derive(Debug, thiserror::Error)]
pub enum RoleError {
    /// The data folder cannot be used.
    #[error("open data folder {}: {source}", path.display())]
    Store { path: PathBuf, source: StoreError },
    /// The role is not available, or does not match the log.
    #[error("brokerRole: {0}")]
    Refused(String),
    /// The broker has to restart in another role.
    #[error("{0}")]
    Restart(String),
    /// The thread that writes the data folder has failed.
    #[error("serve: {0}")]
    Thread(#[from] io::Error),
}
