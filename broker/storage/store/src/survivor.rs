//! Files for a stopped broker that continues alone after its group has lost its quorum for good: the end of its log, a
//! copy of everything that is changed, and a record of the recovery in progress.
//!
//! ```text
//!   before-recovery-N/   copies of identity, formation, vote and the last segments; N = last entry
//!   recovery             JSON, exists during the recovery and keeps the broker from starting
//! ```

use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::cut::remove_if_there;
use crate::disk::Disk;
use crate::error::StoreError;
use crate::identity::{FORMATION_NAME, IDENTITY_NAME, read_small_file, replace_file};
use crate::record::{LogId, StoredEntry};
use crate::segment::{SCAN_BYTES, file_name};
use crate::survey::Survey;
use crate::vote;

const NOTE_NAME: &str = "recovery";

/// A recovery in progress. Its values are chosen once, so that an interrupted recovery can be completed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Recovery {
    /// The new incarnation of the folder.
    pub incarnation: String,
    /// The new formation id, which distinguishes the log from that of the former group.
    pub formation: String,
    /// Name of the folder with the copies, beside the other files.
    pub saved: String,
}

impl Recovery {
    /// Reads the recovery in progress in a data folder, if there is one.
    pub fn read(disk: &dyn Disk, root: &Path) -> Result<Option<Self>, StoreError> {
        let Some(bytes) = read_small_file(disk, root, NOTE_NAME)? else {
            return Ok(None);
        };
        let read = serde_json::from_slice(&bytes);
        read.map(Some)
            .map_err(|error| StoreError::decode("the recovery note", error.to_string()))
    }

    /// Records that the recovery has begun; durable on return.
    pub fn begin(&self, disk: &dyn Disk, root: &Path) -> Result<(), StoreError> {
        let text = serde_json::to_vec_pretty(self)
            .map_err(|error| StoreError::decode("the recovery note", error.to_string()))?;
        replace_file(disk, root, NOTE_NAME, &text)
    }

    /// Records that the recovery is complete; durable on return.
    pub fn end(&self, disk: &dyn Disk, root: &Path) -> Result<(), StoreError> {
        remove_if_there(disk, &root.join(NOTE_NAME))?;
        disk.sync_dir(root)
            .map_err(|source| StoreError::io("sync", root, source))
    }
}

/// Refuses a folder whose recovery is incomplete: it belongs neither to the old group nor to the new one.
pub fn check_recovered(disk: &dyn Disk, root: &Path) -> Result<(), StoreError> {
    match Recovery::read(disk, root)? {
        None => Ok(()),
        Some(_) => Err(StoreError::Identity(format!(
            "a recovery of the data folder {} was interrupted; finish it with `raftmq recover \
             --only-survivor`",
            root.display()
        ))),
    }
}

/// The end of a log, and the content of its vote file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogEnd {
    /// The last entry; `None` if the log is empty.
    pub last: Option<LogId>,
    /// Address after the last entry.
    pub physical: u64,
    /// CRC of the last entry's header.
    pub crc: u32,
    /// The last entry known to be committed; the group may have committed more.
    pub committed: Option<LogId>,
    /// The saved vote.
    pub vote: Option<Vec<u8>>,
    /// Entries that this node may have acknowledged are lost (S5).
    pub is_guarded: bool,
}

impl Survey {
    /// The end of the log, once [`Survey::next_damage`] has reached it.
    pub fn end(&self) -> LogEnd {
        let marks = self.vote.marks();
        LogEnd {
            last: self.cursor.last.or(marks.purged),
            physical: self.cursor.physical,
            crc: self.cursor.crc,
            committed: self.vote.hints().committed,
            vote: self.vote.vote().map(<[u8]>::to_vec),
            is_guarded: marks.guarded,
        }
    }

    /// Calls `visit` with the entries from the newest checkpoint up to the position of the survey.
    pub fn visit_entries(&self, visit: impl FnMut(StoredEntry)) -> Result<(), StoreError> {
        let from = self.checkpoint.map_or(0, |anchor| anchor.physical);
        self.files.visit(from, self.cursor.physical, visit)
    }

    /// Whether this log has all entries of another log that ends at `other`. Purged entries count as present.
    pub fn has_all_of(&self, other: &LogEnd) -> Result<bool, StoreError> {
        let physical = other.physical;
        if physical >= self.cursor.physical {
            return Ok(physical == self.cursor.physical && other.crc == self.cursor.crc);
        }
        let Some(file) = self.files.holding(physical) else {
            return Ok(true);
        };
        let header = self.files.header_at(&file, physical)?;
        Ok(header.is_some_and(|header| header.previous_crc == other.crc))
    }

    /// Copies everything that a recovery changes into a folder `name` beside the data; durable on return. A recovery
    /// only appends entries, so older segments need no copy.
    pub fn save_beside(&self, root: &Path, name: &str) -> Result<(), StoreError> {
        let (disk, dir) = (self.files.disk(), root.join(name));
        disk.create_dir_all(&dir)
            .map_err(|source| StoreError::io("create", &dir, source))?;
        for small in [IDENTITY_NAME, FORMATION_NAME] {
            if let Some(bytes) = read_small_file(disk, root, small)? {
                replace_file(disk, &dir, small, &bytes)?;
            }
        }
        copy(disk, &self.config.dir, &dir, vote::FILE_NAME)?;
        for file in self.files.iter() {
            if file.end >= self.cursor.physical {
                copy(disk, &self.config.dir, &dir, &file_name(file.base))?;
            }
        }
        disk.sync_dir(&dir)
            .map_err(|source| StoreError::io("sync", &dir, source))
    }
}

/// Copies a file. Zeros take no space in the copy.
fn copy(disk: &dyn Disk, from: &Path, to: &Path, name: &str) -> Result<(), StoreError> {
    let (from, to) = (from.join(name), to.join(name));
    let source = |source| StoreError::io("copy", &from, source);
    let target = |source| StoreError::io("copy to", &to, source);
    let file = disk.open(&from).map_err(source)?;
    let len = file.len().map_err(source)?;
    let made = disk.create(&to).map_err(target)?;
    made.set_len(len).map_err(target)?;
    let mut buffer = vec![0; SCAN_BYTES];
    let mut at = 0;
    while at < len {
        let step = (len - at).min(SCAN_BYTES as u64) as usize;
        file.read_exact_at(&mut buffer[..step], at)
            .map_err(source)?;
        if buffer[..step].iter().any(|byte| *byte != 0) {
            made.write_all_at(&buffer[..step], at).map_err(target)?;
        }
        at += step as u64;
    }
    made.sync_data().map_err(target)
}
