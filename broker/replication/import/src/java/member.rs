//! The data folder of one broker.

use std::{
    fs::File,
    io,
    path::{Path, PathBuf},
};

use rustix::process::{Flock, FlockType, fcntl_getlk};

use super::{entries, log::Log, read_saved};
use crate::error::{At as _, ImportError};

/// A `storePathRootDir`.
#[derive(Debug, Clone)]
pub(crate) struct Member {
    pub(crate) root: PathBuf,
    /// Its `dLegerSelfId`; `None` for a master.
    pub(crate) id: Option<String>,
}

impl Member {
    pub(crate) fn open(root: &Path) -> Result<Self, ImportError> {
        root.read_dir().at(root)?;
        let names: Vec<String> = entries(root)?.into_iter().map(|(name, _)| name).collect();
        let has = |wanted: &str| names.iter().any(|name| name == wanted);
        if !has("config") || has("identity") {
            return Err(ImportError::file(
                root,
                "this is not the storePathRootDir of a RocketMQ broker",
            ));
        }
        let mut ids = names
            .iter()
            .filter_map(|name| name.strip_prefix("dledger-"));
        let id = ids.next().map(str::to_owned);
        if ids.next().is_some() {
            return Err(ImportError::file(
                root,
                "it has the DLedger folders of several members; move the unused ones away",
            ));
        }
        if id.is_none() && !has("commitlog") {
            let text = "it has no log. If storePathCommitLog is elsewhere, make `commitlog` here a link to it";
            return Err(ImportError::file(root, text));
        }
        Ok(Self {
            root: root.to_owned(),
            id,
        })
    }

    fn dledger(&self) -> Option<PathBuf> {
        Some(self.root.join(format!("dledger-{}", self.id.as_ref()?)))
    }

    /// Lists the log as it is now.
    pub(crate) fn log(&self) -> Result<Log, ImportError> {
        let mut log = Log::default();
        for (name, path) in entries(&self.root)? {
            let suffix = name.strip_prefix("commitlog");
            if suffix.is_some_and(|suffix| suffix.bytes().all(|byte| byte.is_ascii_digit())) {
                log.add(&path, false)?;
            }
        }
        if let Some(folder) = self.dledger() {
            log.add(&folder.join("data"), true)?;
        }
        Ok(log)
    }

    /// Whether a broker has locked the folder. Takes no lock, which would keep one from starting.
    pub(crate) fn is_running(&self) -> Result<bool, ImportError> {
        let path = self.root.join("lock");
        let file = match File::open(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
            file => file.at(&path)?,
        };
        let holder = fcntl_getlk(&file, &Flock::from(FlockType::WriteLock));
        Ok(holder.map_err(io::Error::from).at(&path)?.is_some())
    }

    /// Returns an index that is certainly committed. DLedger saves it every 3 s.
    pub(crate) fn committed(&self) -> Result<Option<u64>, ImportError> {
        Ok(self
            .property("checkpoint", "committedIndex")?
            .and_then(|text| text.parse().ok()))
    }

    /// Returns for whom this member has voted, if its present term is this one.
    pub(crate) fn vote_in(&self, term: i64) -> Result<Option<String>, ImportError> {
        let is_present = self.property("currterm", "currTerm")? == Some(term.to_string());
        let vote = self.property("currterm", "voteLeader")?;
        Ok(vote.filter(|id| is_present && !id.is_empty()))
    }

    /// Reads a line `KEY=VALUE` of one of DLedger's files. They are hints, so a torn one counts as none.
    fn property(&self, file: &str, key: &str) -> Result<Option<String>, ImportError> {
        let Some(folder) = self.dledger() else {
            return Ok(None);
        };
        let find = |bytes: &[u8]| {
            let text = String::from_utf8_lossy(bytes);
            let value = text
                .lines()
                .find_map(|line| line.strip_prefix(key)?.strip_prefix('='));
            Ok(value.map(|value| value.trim().to_owned()))
        };
        Ok(read_saved(&folder.join(file), find)?.flatten())
    }
}
