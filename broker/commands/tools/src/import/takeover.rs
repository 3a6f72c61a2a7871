//! The file `takeover` of the new data folder: what the runs of one import tell each other, and the broker's first start.

use std::{
    collections::{BTreeMap, BTreeSet},
    error::Error,
    fs::{self, File, OpenOptions},
    io::{self, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    path::Path,
};

use raftmq_config::BrokerConfig;
use raftmq_import::{Inventory, LeaderState, Settings};
use raftmq_store::{Disk as _, RealDisk, Restoring};
use serde::{Deserialize, Serialize};

use super::{claim, error::CommandError, rocketmq::OldBrokers, tables::Tables};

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

/// How far a cut-over over the network has come.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Seal {
    /// The old brokers may take writes.
    #[default]
    Open,
    /// They are being fenced and read. Following rests from here on.
    Begun,
    /// Everything is read and verified, so they may be stopped.
    Done,
}

/// What a cut-over asks of the run that follows.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(super) enum Task {
    Rehearse,
    Seal,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct Takeover {
    pub(super) phase: Phase,
    /// Whether the folder only holds a copy for `--to`.
    pub(super) is_sent: bool,
    /// Addresses of the old brokers that may refuse sends.
    pub(super) fenced: BTreeSet<String>,
    /// The `brokerPermission` that they had before.
    pub(super) permissions: BTreeMap<String, String>,
    /// The machines of all old members.
    pub(super) hosts: BTreeSet<String>,
    pub(super) told: LeaderState,
    pub(super) settings: Option<Settings>,
    pub(super) seal: Seal,
    /// With a seal, the master's tables, and the versions of the members' configurations.
    pub(super) tables: Tables,
    pub(super) versions: BTreeMap<String, String>,
    pub(super) broker_name: String,
    /// The addresses of `--to`.
    pub(super) receivers: Vec<String>,
    /// From `Imported` on, the Raft addresses of several of them by node id, and the random name of their group.
    pub(super) group: (BTreeMap<u64, String>, String),
    /// Each with a random id.
    pub(super) request: Option<(String, Task)>,
    pub(super) answer: Option<(String, Result<Inventory, String>)>,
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
    pub(super) fn change<T>(
        root: &Path,
        change: impl FnOnce(&mut Self) -> T,
    ) -> Result<T, CommandError> {
        let failed = |error| CommandError::File(root.join(NAME), error);
        let folder = RealDisk
            .create_dir_all(root)
            .and_then(|()| File::open(root))
            .map_err(failed)?;
        // Two processes may do this at once.
        folder.lock().map_err(failed)?;
        let mut takeover = Self::read(root)?.unwrap_or_default();
        let outcome = change(&mut takeover);
        let saved = takeover.save(root).and_then(|()| folder.sync_all());
        saved.map(|()| outcome).map_err(failed)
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

/// Lets a broker start for the first time after an import, from when on there is no going back. An empty one waits
/// for the member that has the import. Does nothing later.
///
/// # Errors
/// When an old broker serves, or has served since the import.
pub async fn check_first_start(config: &BrokerConfig) -> Result<(), Box<dyn Error + Send + Sync>> {
    let root = &config.store_root;
    claim::await_importer(config).await;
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
