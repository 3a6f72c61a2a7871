//! Why `raftmq import` fails or refuses.

use std::{io, path::PathBuf};

use raftmq_client::ClientError;
use raftmq_config::ConfigError;
use raftmq_import::{ImportError, LEVEL};
use raftmq_store::StoreError;

use crate::admin_client::AdminClientError;

#[derive(Debug, thiserror::Error)]
pub(crate) enum CommandError {
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error(transparent)]
    Import(#[from] ImportError),
    #[error(transparent)]
    Store(#[from] StoreError),
    /// A call to the broker of `--to`.
    #[error(transparent)]
    Admin(#[from] AdminClientError),
    /// A call to RocketMQ.
    #[error("{0}: {1}")]
    Call(&'static str, ClientError),
    #[error("{}: {}", .0.display(), .1)]
    File(PathBuf, io::Error),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(
        "give with -c the configuration of the new broker; `raftmq config convert` makes it from an old one"
    )]
    NoConfig,
    #[error("an import needs raftFeatureLevelMax={LEVEL} or more")]
    Level,
    #[error(
        "the name servers have a broker of {0} at {1}, and it takes connections; stop all old members first"
    )]
    StillServes(String, String),
    #[error("{0}")]
    Refused(String),
}

impl CommandError {
    /// Says which broker name has failed, unless the text begins with that.
    pub(super) fn of_name(self, broker_name: &str) -> Self {
        let prefix = format!("{}: ", broker_name.escape_debug());
        match self.to_string() {
            text if text.starts_with(&prefix) => self,
            text => Self::Refused(prefix + &text),
        }
    }

    pub(super) fn refused(text: &str) -> Self {
        Self::Refused(text.to_owned())
    }
}
