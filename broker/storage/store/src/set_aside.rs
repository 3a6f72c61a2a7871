//! Sets aside the data of a broker that continues with the log of another one. Files are moved, neither deleted nor
//! copied.
//!
//! ```text
//!   set-aside            the name below; exists while files are moved, so that the next start continues
//!   before-joining-N/    identity, formation, checkpoints, consume queue and indexes; N = 1, 2, ...
//!   LOG/before-joining-N/    segments and vote, in the folder of the log: it may be a disk of its own
//! ```

use std::path::{Path, PathBuf};

use crate::cut::remove_if_there;
use crate::disk::Disk;
use crate::error::StoreError;
use crate::identity::{
    FORMATION_NAME, IDENTITY_NAME, LOCK_NAME, lock_folder, read_small_file, replace_file,
};

const NOTE_NAME: &str = "set-aside";
/// What a broker keeps in its data folder besides its log, in the order in which it is moved. The identity is last:
/// without it, the rest would belong to no broker.
const NAMES: [&str; 6] = [
    "checkpoint",
    "consumequeue",
    "timer",
    "keys",
    FORMATION_NAME,
    IDENTITY_NAME,
];

/// Whether the data of this folder is to be set aside, or was being set aside when the process ended.
pub fn is_setting_aside(disk: &dyn Disk, root: &Path) -> Result<bool, StoreError> {
    Ok(read_small_file(disk, root, NOTE_NAME)?.is_some())
}

/// Records that the data of a folder is to be set aside at the next start; a broker may still run in it. Returns the
/// name of the subfolders of `root` and `log` that will hold it. Durable on return.
pub fn begin_to_set_aside(disk: &dyn Disk, root: &Path, log: &Path) -> Result<String, StoreError> {
    let noted = read_small_file(disk, root, NOTE_NAME)?;
    if let Some(name) = noted.and_then(|name| String::from_utf8(name).ok()) {
        return Ok(name);
    }
    let name = free_name(disk, "before-joining", &[root, log])?;
    replace_file(disk, root, NOTE_NAME, name.as_bytes())?;
    Ok(name)
}

/// Sets aside the data in the folder `root` of a broker whose log is in `log`, or completes that after an interruption.
/// Returns the folder that now holds what was in `root`. Durable on return. Fails while a broker runs in the folder.
pub fn set_aside(disk: &dyn Disk, root: &Path, log: &Path) -> Result<PathBuf, StoreError> {
    let _lock = lock_folder(disk, log)?;
    let name = begin_to_set_aside(disk, root, log)?;
    move_names(disk, root, &name, NAMES)?;
    let files = disk
        .list(log)
        .map_err(|source| StoreError::io("list", log, source))?;
    let files = files.iter().map(String::as_str);
    move_names(disk, log, &name, files.filter(|file| *file != LOCK_NAME))?;
    remove_if_there(disk, &root.join(NOTE_NAME))?;
    disk.sync_dir(root)
        .map_err(|source| StoreError::io("sync", root, source))?;
    Ok(root.join(name))
}

/// Returns a name that is free in all folders: an older one may have been deleted in only one of them.
pub(crate) fn free_name(
    disk: &dyn Disk,
    prefix: &str,
    folders: &[&Path],
) -> Result<String, StoreError> {
    let is_taken = |name: &str| -> Result<bool, StoreError> {
        for folder in folders {
            let path = folder.join(name);
            let exists = disk.exists(&path);
            if exists.map_err(|source| StoreError::io("look for", &path, source))? {
                return Ok(true);
            }
        }
        Ok(false)
    };
    let mut number = 1;
    loop {
        let name = format!("{prefix}-{number}");
        if !is_taken(&name)? {
            return Ok(name);
        }
        number += 1;
    }
}

/// Moves those of `names` that exist from a folder into its subfolder `to`.
pub(crate) fn move_names<'a>(
    disk: &dyn Disk,
    folder: &Path,
    to: &str,
    names: impl IntoIterator<Item = &'a str>,
) -> Result<(), StoreError> {
    let target = folder.join(to);
    disk.create_dir_all(&target)
        .map_err(|source| StoreError::io("create", &target, source))?;
    for name in names {
        let from = folder.join(name);
        let io = |source| StoreError::io("move", &from, source);
        if disk.exists(&from).map_err(io)? {
            disk.rename(&from, &target.join(name)).map_err(io)?;
        }
    }
    // The target is synced first: after a power cut a file may have both names, but not none.
    for dir in [&target, folder] {
        disk.sync_dir(dir)
            .map_err(|source| StoreError::io("sync", dir, source))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::RealDisk;
    use crate::vote::has_log;

    fn fill(root: &Path, log: &Path, text: &str) {
        for folder in [&root.join("checkpoint"), log] {
            std::fs::create_dir_all(folder).unwrap();
            std::fs::write(folder.join(crate::vote::FILE_NAME), text).unwrap();
        }
        std::fs::write(root.join(IDENTITY_NAME), text).unwrap();
        std::fs::write(root.join("somebody-elses"), text).unwrap();
    }

    fn read(path: PathBuf) -> String {
        std::fs::read_to_string(path).unwrap()
    }

    #[test]
    fn all_data_is_kept_and_a_broker_finds_none_of_it() {
        let dir = tempfile::tempdir().unwrap();
        let (root, log) = (dir.path().join("store"), dir.path().join("disk/log"));
        for number in 1..3 {
            let text = number.to_string();
            fill(&root, &log, &text);
            let kept = set_aside(&RealDisk, &root, &log).unwrap();
            assert_eq!(kept, root.join(format!("before-joining-{number}")));
            assert_eq!(read(kept.join(IDENTITY_NAME)), text);
            assert_eq!(
                read(kept.join("checkpoint").join(crate::vote::FILE_NAME)),
                text
            );
            let name = kept.file_name().unwrap();
            assert_eq!(read(log.join(name).join(crate::vote::FILE_NAME)), text);
            assert!(!has_log(&RealDisk, &log).unwrap() && !root.join(IDENTITY_NAME).exists());
            assert!(!is_setting_aside(&RealDisk, &root).unwrap());
            assert_eq!(read(root.join("somebody-elses")), text);
        }
    }

    #[test]
    fn a_log_that_was_kept_is_not_replaced_when_only_what_lay_beside_it_was_deleted() {
        let dir = tempfile::tempdir().unwrap();
        let (root, log) = (dir.path().join("store"), dir.path().join("disk/log"));
        fill(&root, &log, "first");
        let kept = set_aside(&RealDisk, &root, &log).unwrap();
        std::fs::remove_dir_all(kept).unwrap();
        fill(&root, &log, "second");
        set_aside(&RealDisk, &root, &log).unwrap();
        let kept = |number: u32| {
            let folder = log.join(format!("before-joining-{number}"));
            read(folder.join(crate::vote::FILE_NAME))
        };
        assert_eq!([kept(1), kept(2)], ["first", "second"]);
    }

    #[test]
    fn one_that_was_interrupted_is_finished_in_the_same_folder() {
        let dir = tempfile::tempdir().unwrap();
        let (root, log) = (dir.path().to_owned(), dir.path().join("commitlog"));
        fill(&root, &log, "x");
        replace_file(&RealDisk, &root, NOTE_NAME, b"before-joining-1").unwrap();
        let kept = root.join("before-joining-1");
        std::fs::create_dir(&kept).unwrap();
        std::fs::rename(root.join("checkpoint"), kept.join("checkpoint")).unwrap();
        assert!(is_setting_aside(&RealDisk, &root).unwrap());
        assert_eq!(set_aside(&RealDisk, &root, &log).unwrap(), kept);
        assert_eq!(read(kept.join(IDENTITY_NAME)), "x");
    }

    #[test]
    fn a_folder_in_use_is_left_alone() {
        let dir = tempfile::tempdir().unwrap();
        let log = dir.path().join("commitlog");
        fill(dir.path(), &log, "x");
        let _held = lock_folder(&RealDisk, &log).unwrap();
        assert!(set_aside(&RealDisk, dir.path(), &log).is_err());
        assert_eq!(read(dir.path().join(IDENTITY_NAME)), "x");
    }

    #[test]
    fn a_broker_that_runs_says_that_its_next_start_puts_its_data_aside() {
        let dir = tempfile::tempdir().unwrap();
        let log = dir.path().join("commitlog");
        fill(dir.path(), &log, "x");
        let held = lock_folder(&RealDisk, &log).unwrap();
        let name = begin_to_set_aside(&RealDisk, dir.path(), &log).unwrap();
        assert_eq!(read(dir.path().join(IDENTITY_NAME)), "x");
        assert!(is_setting_aside(&RealDisk, dir.path()).unwrap());
        drop(held);
        let kept = set_aside(&RealDisk, dir.path(), &log).unwrap();
        assert_eq!(kept, dir.path().join(name));
    }
}
