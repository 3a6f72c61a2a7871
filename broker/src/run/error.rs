//! Errors that end a server process.

use std::{io, net::SocketAddr, path::PathBuf};

use raftmq_maintenance::membership::ha::RoleError;
use raftmq_namesrv::NamesrvError;
use raftmq_store::StoreError;

/// Why a server process ended.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    /// The data folder cannot be used.
    #[error("open data folder {}: {source}", path.display())]
    Store {
        path: PathBuf,
        /// What is wrong with it.
        source: StoreError,
    },
    /// A port is taken, or the address does not belong to this machine.
    #[error("listen on {address} ({purpose}): {source}")]
    Bind {
        address: SocketAddr,
        /// Configuration key of the port.
        purpose: &'static str,
        /// The operating system's error.
        source: io::Error,
    },
    /// `brokerIP1` or `leaderServiceAddress` is not an address clients can dial.
    #[error("{key}={value}, which clients dial, cannot be resolved to an address: {source}")]
    Address {
        key: &'static str,
        /// Configured value.
        value: String,
        /// The resolver's error.
        source: io::Error,
    },
    /// The role configured by `brokerRole` is not available, or does not match the log.
    #[error("brokerRole: {0}")]
    Role(String),
    /// The broker has to restart in another role of master-slave mode, or to replace its log. `raftmq broker` does that
    /// by itself.
    #[error("{0}")]
    Restart(String),
    /// `raftFeatureLevelMax` holds the data below the lowest level at which this release serves.
    #[error("{0}")]
    Level(String),
    /// A file of users cannot be used.
    #[error("read accounts: {0}")]
    Accounts(raftmq_config::ConfigError),
    /// A certificate, a key or a TLS setting cannot be used.
    #[error("set up TLS: {0}")]
    Tls(#[from] raftmq_tls::TlsError),
    /// The archive is not configured correctly, or cannot be restored.
    #[error("archive: {0}")]
    Archive(#[from] raftmq_archive::ArchiveError),
    /// The log of `raftmq import --to` cannot be stored, or the old brokers of an import still serve.
    #[error("import: {0}")]
    Import(String),
    /// Raft could not be started.
    #[error("start raft: {0}")]
    Raft(io::Error),
    /// A server ended.
    #[error("serve: {0}")]
    Serve(#[from] io::Error),
    /// The name server ended.
    #[error(transparent)]
    Namesrv(#[from] NamesrvError),
}

impl From<RoleError> for RunError {
    fn from(error: RoleError) -> Self {
        match error {
            RoleError::Store { path, source } => Self::Store { path, source },
            RoleError::Refused(reason) => Self::Role(reason),
            RoleError::Restart(reason) => Self::Restart(reason),
            RoleError::Thread(error) => Self::Serve(error),
        }
    }
}
