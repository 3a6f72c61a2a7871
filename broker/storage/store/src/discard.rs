//! Discards the log of a member whose copy differs from the right one, with all that was derived from it. The member
//! keeps its identity and its vote, and votes again once the leader has sent the log.
//!
//! The file `discard-log` in the data folder orders it, and stays until it is done.

use std::path::Path;

use crate::cut::{remove_if_there, remove_segments_from};
use crate::disk::Disk;
use crate::error::StoreError;
use crate::identity::{lock_folder, read_small_file, replace_file};
use crate::vote::{Hints, Marks, VoteFile, has_log};

const NOTE_NAME: &str = "discard-log";
/// The folders with what is derived from the log.
const DERIVED: [&str; 4] = ["checkpoint", "consumequeue", "timer", "keys"];

/// Orders that the next start discards the log; a broker may still run in the folder. Durable on return.
pub fn begin_to_discard_log(disk: &dyn Disk, root: &Path, reason: &str) -> Result<(), StoreError> {
    replace_file(disk, root, NOTE_NAME, reason.as_bytes())
}

/// Discards the log in `log` if that was ordered in `root`, and returns whether it was. Durable on return.
pub fn discard_log(disk: &dyn Disk, root: &Path, log: &Path) -> Result<bool, StoreError> {
    if read_small_file(disk, root, NOTE_NAME)?.is_none() {
        return Ok(false);
    }
    let _lock = lock_folder(disk, log)?;
    if has_log(disk, log)? {
        let mut vote = VoteFile::open(disk, log, false)?;
        vote.save_marks(Marks {
            guarded: true,
            ..Marks::default()
        })?;
        vote.save_hints(Hints::default())?;
    }
    remove_segments_from(0, disk, log)?;
    for name in DERIVED {
        empty(disk, &root.join(name))?;
    }
    remove_if_there(disk, &root.join(NOTE_NAME))?;
    disk.sync_dir(root)
        .map_err(|source| StoreError::io("sync", root, source))?;
    Ok(true)
}

fn empty(disk: &dyn Disk, dir: &Path) -> Result<(), StoreError> {
    let io = |source| StoreError::io("empty", dir, source);
    if !disk.exists(dir).map_err(io)? {
        return Ok(());
    }
    for name in disk.list(dir).map_err(io)? {
        remove_if_there(disk, &dir.join(name))?;
    }
    disk.sync_dir(dir).map_err(io)
}
