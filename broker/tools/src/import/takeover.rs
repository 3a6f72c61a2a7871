//! The file `takeover` of the new data folder: what the runs of one import tell each other, and the broker's first start.

use std::{
    collections::BTreeSet,
    error::Error,
    fs::{self, File, OpenOptions},
    io::{self, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    path::Path,
};

use raftmq_config::BrokerConfig;
use raftmq_import::LeaderState;
use raftmq_store::{Disk as _, RealDisk, Restoring};
use serde::{Deserialize, Serialize};

use super::{error::CommandError, rocketmq::OldBrokers};

const NAME: &str = "takeover";

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Phase {
    #[default]
    Copying,
    CaughtUp,
    /// The log is complete and verified, and the new broker may start.
    Imported,
    /// The old brokers have served again since then.
    Abandoned,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Takeover {
    pub(super) phase: Phase,
    /// Whether the folder only holds a copy for `--to`.
    pub(super) is_sent: bool,
    /// Addresses of the old brokers that may refuse sends.
    pub(super) fenced: BTreeSet<String>,
    pub(super) told: LeaderState,
}

impl Takeover {
    pub(super) fn read(root: &Path) -> Result<Option<Self>, CommandError> {
        let path = root.join(NAME);
        let read = fs::read(&path).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?));
        match read {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            read => read
                .map(Some)
                .map_err(|error| CommandError::File(path, error)),
        }
    }

    /// Creates or changes the file; durable on return.
    pub(super) fn change(root: &Path, change: impl FnOnce(&mut Self)) -> Result<(), CommandError> {
        let failed = |error| CommandError::File(root.join(NAME), error);
        let folder = RealDisk
            .create_dir_all(root)
            .and_then(|()| File::open(root))
            .map_err(failed)?;
        // Two processes may do this at once.
        folder.lock().map_err(failed)?;
        let mut takeover = Self::read(root)?.unwrap_or_default();
        change(&mut takeover);
        takeover
            .save(root)
            .and_then(|()| folder.sync_all())
            .map_err(failed)
    }

    fn save(&self, root: &Path) -> io::Result<()> {
        let temporary = root.join(NAME).with_extension("tmp");
        // It has the secrets of users.
        let mut file = OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(true)
            .mode(0o600)
            .open(&temporary)?;
        file.write_all(&serde_json::to_vec_pretty(self)?)?;
        file.sync_data()?;
        fs::rename(temporary, root.join(NAME))
    }
}

/// Lets a broker start for the first time after an import, from when on there is no going back. Does nothing later.
///
/// # Errors
/// When an old broker serves, or has served since the import.
pub async fn check_first_start(config: &BrokerConfig) -> Result<(), Box<dyn Error + Send + Sync>> {
    let root = &config.store_root;
    // A start refuses an unfinished import, and a folder that it cannot read.
    if !root.join(NAME).exists() || Restoring::read(&RealDisk, root)?.is_some() {
        return Ok(());
    }
    match Takeover::read(root)?.unwrap_or_default().phase {
        Phase::Abandoned => {
            let root = root.display();
            let text = format!(
                "the import into {root} was given up with --go-back; empty it, and import again"
            );
            return Err(text.into());
        }
        Phase::Imported => {
            let own = config.addresses.leader();
            OldBrokers::of(config)?
                .check_unregistered(Some(&own))
                .await?;
        }
        Phase::Copying | Phase::CaughtUp => {}
    }
    let removed = fs::remove_file(root.join(NAME)).and_then(|()| File::open(root)?.sync_all());
    Ok(removed.map_err(|error| CommandError::File(root.join(NAME), error))?)
}
