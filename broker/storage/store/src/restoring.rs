//! Files of a data folder that is being restored from an archive, or imported from RocketMQ.
//!
//! ```text
//!   restore    JSON; exists from before the first entry until the new group is formed, and keeps the broker from starting
//!   promote    one line; asks the process that follows the archive, or RocketMQ's log, to finish
//! ```

use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::cut::remove_if_there;
use crate::disk::Disk;
use crate::error::StoreError;
use crate::identity::{read_formation, read_small_file, replace_file};
use crate::segment::base_of;

const NOTE_NAME: &str = "restore";
const PROMOTE_NAME: &str = "promote";

/// A restore in progress.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Restoring {
    /// The timeline that is restored.
    pub timeline: String,
    /// Whether it follows the archive until it is promoted.
    pub is_standby: bool,
    /// Whether the entries are made from RocketMQ's log.
    #[serde(default)]
    pub is_import: bool,
    /// Where that log ended when the import began to write what was pending there. Unit: its physical offset.
    #[serde(default)]
    pub imported_end: Option<u64>,
    /// The moment up to which a standby has everything. Unit: ms since 1970; 0 until it has caught up once.
    pub reached_ms: u64,
    /// Incarnation and formation id of the new group, once the download is complete.
    pub successor: Option<(String, String)>,
}

impl Restoring {
    /// Reads the restore in progress in a data folder, if there is one.
    pub fn read(disk: &dyn Disk, root: &Path) -> Result<Option<Self>, StoreError> {
        let Some(bytes) = read_small_file(disk, root, NOTE_NAME)? else {
            return Ok(None);
        };
        let read = serde_json::from_slice(&bytes);
        read.map(Some)
            .map_err(|error| StoreError::decode("the restore note", error.to_string()))
    }

    /// Records the state of the restore; durable on return.
    pub fn save(&self, disk: &dyn Disk, root: &Path) -> Result<(), StoreError> {
        let text = serde_json::to_vec_pretty(self)
            .map_err(|error| StoreError::decode("the restore note", error.to_string()))?;
        disk.create_dir_all(root)
            .map_err(|source| StoreError::io("create", root, source))?;
        replace_file(disk, root, NOTE_NAME, &text)
    }

    /// Records that the restore is complete; durable on return.
    pub fn end(disk: &dyn Disk, root: &Path) -> Result<(), StoreError> {
        remove_if_there(disk, &root.join(NOTE_NAME))?;
        Self::forget_promotion(disk, root)
    }

    /// Asks for the promotion of a standby; durable on return.
    pub fn promote(disk: &dyn Disk, root: &Path) -> Result<(), StoreError> {
        Promotion::IfReachable.save(disk, root)
    }

    /// Whether [`Self::promote`] was called.
    pub fn is_promoted(disk: &dyn Disk, root: &Path) -> Result<bool, StoreError> {
        let found = Promotion::read(disk, root)?;
        Ok(found.is_some_and(|found| !matches!(found, Promotion::Refused(_))))
    }

    /// Undoes [`Self::promote`]; durable on return.
    pub fn forget_promotion(disk: &dyn Disk, root: &Path) -> Result<(), StoreError> {
        remove_if_there(disk, &root.join(PROMOTE_NAME))?;
        disk.sync_dir(root)
            .map_err(|source| StoreError::io("sync", root, source))
    }
}

/// What a standby is asked to do, or its answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Promotion {
    /// Take the rest of the archive first, unless the bucket does not answer at all.
    IfReachable,
    /// Take the rest of the archive first.
    Whole,
    /// Do without the rest.
    AsItIs,
    /// It could not, for this reason, and is still a standby.
    Refused(String),
}

impl Promotion {
    const WHOLE: &str = "whole";
    const AS_IT_IS: &str = "as it is";
    const REFUSED: &str = "refused: ";

    /// Reads the request in a data folder, if there is one.
    pub fn read(disk: &dyn Disk, root: &Path) -> Result<Option<Self>, StoreError> {
        let parse = |text: &str| match (text, text.strip_prefix(Self::REFUSED)) {
            (_, Some(reason)) => Self::Refused(reason.to_owned()),
            (Self::WHOLE, _) => Self::Whole,
            (Self::AS_IT_IS, _) => Self::AsItIs,
            _ => Self::IfReachable,
        };
        let found = read_small_file(disk, root, PROMOTE_NAME)?;
        Ok(found.map(|bytes| parse(&String::from_utf8_lossy(&bytes))))
    }

    /// Replaces the request; durable on return.
    pub fn save(&self, disk: &dyn Disk, root: &Path) -> Result<(), StoreError> {
        let text = match self {
            Self::IfReachable => String::new(),
            Self::Whole => Self::WHOLE.to_owned(),
            Self::AsItIs => Self::AS_IT_IS.to_owned(),
            Self::Refused(reason) => format!("{}{reason:.900}", Self::REFUSED),
        };
        replace_file(disk, root, PROMOTE_NAME, text.as_bytes())
    }
}

/// Refuses a folder whose restore is incomplete: its log still names the members of the original group.
pub fn check_restored(disk: &dyn Disk, root: &Path) -> Result<(), StoreError> {
    let advice = match Restoring::read(disk, root)? {
        None => return Ok(()),
        Some(note) if note.is_import => {
            "has an unfinished import; repeat `raftmq import` to finish it"
        }
        Some(note) if note.is_standby => "is a standby; promote it with `raftmq restore --promote`",
        Some(_) => "has an unfinished restore; repeat `raftmq restore` to finish it",
    };
    Err(StoreError::Identity(format!(
        "the data folder {} {advice}",
        root.display()
    )))
}

/// Whether a data folder has, or has had, entries. `log` and `checkpoints` are its folders for these.
pub fn has_data(
    disk: &dyn Disk,
    root: &Path,
    (log, checkpoints): (&Path, &Path),
) -> Result<bool, StoreError> {
    let has = |dir: &Path, is_data: fn(&str) -> bool| match disk.list(dir) {
        Ok(names) => Ok(names.iter().any(|name| is_data(name))),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(StoreError::io("list", dir, error)),
    };
    // RocketMQ has a file with the name of our folder of checkpoints.
    Ok(has(root, |name| name == "checkpoint")?
        || has(log, |name| base_of(name).is_some())?
        || has(checkpoints, |name| name.starts_with("checkpoint-"))?
        || read_formation(disk, root)?.is_some())
}
