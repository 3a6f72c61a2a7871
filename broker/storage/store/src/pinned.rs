//! Keeps a process to the folders that it has opened. Paths may come to lead elsewhere: a folder is deleted, replaced,
//! unmounted or mounted over. Open files still take writes then, but the next start does not find them.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use crate::disk::{Disk, DiskFile, DiskLock, DiskSpace, FileId};
use crate::error::StoreError;
use crate::identity::{IDENTITY_NAME, LOCK_NAME};
use crate::vote;

/// A disk that refuses to open or change files once the folders of a broker are no longer at their paths.
#[derive(Debug)]
pub struct PinnedDisk {
    disk: Arc<dyn Disk>,
    /// Files that stay the same for as long as a broker runs. They are held open, so no other file gets their ids.
    pins: OnceLock<Vec<(PathBuf, Arc<dyn DiskFile>)>>,
    /// The first of them that was missed.
    lost: OnceLock<PathBuf>,
}

impl PinnedDisk {
    /// Behaves like `disk` until [`Self::pin`].
    pub fn new(disk: Arc<dyn Disk>) -> Self {
        Self {
            disk,
            pins: OnceLock::new(),
            lost: OnceLock::new(),
        }
    }

    /// Pins the data folder `root` and the folder `log`, once both are open.
    pub fn pin(&self, root: &Path, log: &Path) -> Result<(), StoreError> {
        let mut pins = Vec::new();
        let paths = [
            root.join(IDENTITY_NAME),
            log.join(vote::FILE_NAME),
            log.join(LOCK_NAME),
        ];
        for path in paths {
            let io = |source| StoreError::io("open", &path, source);
            if self.disk.file_id(&path).map_err(io)?.is_some() {
                let file = self.disk.open(&path).map_err(io)?;
                pins.push((path, file));
            }
        }
        self.pins.get_or_init(|| pins);
        Ok(())
    }

    /// Fails, from then on, once a pinned folder is found not to be at its path.
    pub fn check(&self) -> io::Result<()> {
        let mut pins = self.pins.get().into_iter().flatten();
        if let Some((path, _)) = pins.find(|(path, file)| is_displaced(&*self.disk, path, &**file))
        {
            self.lost.get_or_init(|| path.clone());
        }
        self.lost.get().map_or(Ok(()), |path| Err(displaced(path)))
    }
}

/// Whether an open file is known not to be at its path any more.
pub(crate) fn is_displaced(disk: &dyn Disk, path: &Path, file: &dyn DiskFile) -> bool {
    use io::ErrorKind::{NotADirectory, NotFound, StaleNetworkFileHandle};
    match disk.file_id(path).and_then(|named| Ok((named, file.id()?))) {
        Ok((named, open)) => named != open,
        Err(error) => matches!(
            error.kind(),
            NotFound | NotADirectory | StaleNetworkFileHandle
        ),
    }
}

pub(crate) fn displaced(path: &Path) -> io::Error {
    io::Error::other(format!(
        "{} was deleted, replaced, unmounted or mounted over while the broker was using it",
        path.display()
    ))
}

impl Disk for PinnedDisk {
    /// A subfolder that somebody has deleted is made again: what the broker keeps in those, it can write anew.
    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        self.check()?;
        let has_pins = self.pins.get().is_some_and(|pins| !pins.is_empty());
        match (self.disk.create(path), path.parent()) {
            (Err(error), Some(dir)) if has_pins && error.kind() == io::ErrorKind::NotFound => {
                self.create_dir_all(dir)?;
                self.disk.create(path)
            }
            (created, _) => created,
        }
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        self.check()?;
        self.disk.open(path)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.disk.exists(path)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.disk.list(dir)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.check()?;
        self.disk.remove(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.check()?;
        self.disk.rename(from, to)
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        self.check()?;
        self.disk.create_dir_all(dir)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.disk.sync_dir(dir)
    }

    fn space(&self, path: &Path) -> io::Result<DiskSpace> {
        self.disk.space(path)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn DiskLock>> {
        self.check()?;
        self.disk.lock(path)
    }

    fn is_out_of_inodes(&self, path: &Path) -> io::Result<bool> {
        self.disk.is_out_of_inodes(path)
    }

    fn file_id(&self, path: &Path) -> io::Result<Option<FileId>> {
        self.disk.file_id(path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::RealDisk;

    fn fill(root: &Path) {
        std::fs::create_dir_all(root.join("log")).unwrap();
        for name in ["identity", "log/vote", "log/lock"] {
            std::fs::write(root.join(name), "").unwrap();
        }
    }

    fn pinned(root: &Path) -> PinnedDisk {
        fill(root);
        let disk = PinnedDisk::new(Arc::new(RealDisk));
        disk.pin(root, &root.join("log")).unwrap();
        disk.check().unwrap();
        disk
    }

    #[test]
    fn nothing_is_written_into_another_folder_at_the_same_path() {
        for is_replaced in [false, true] {
            let dir = tempfile::tempdir().unwrap();
            let root = dir.path().join("store");
            let disk = pinned(&root);
            std::fs::remove_dir_all(&root).unwrap();
            if is_replaced {
                fill(&root);
            }
            assert!(disk.create_dir_all(&root.join("checkpoint")).is_err());
            assert!(disk.create(&root.join("log/spare")).is_err());
            assert!(disk.remove(&root.join("identity")).is_err());
            assert!(!root.join("checkpoint").exists() && !root.join("log/spare").exists());
            assert_eq!(root.join("identity").exists(), is_replaced);
        }
    }

    #[test]
    fn a_folder_that_was_away_is_not_used_again() {
        let dir = tempfile::tempdir().unwrap();
        let disk = pinned(dir.path());
        let (log, aside) = (dir.path().join("log"), dir.path().join("aside"));
        std::fs::rename(&log, &aside).unwrap();
        let error = disk.check().unwrap_err().to_string();
        assert!(error.contains("log/vote was deleted"), "{error}");
        std::fs::rename(&aside, &log).unwrap();
        assert!(disk.check().is_err());
    }

    #[test]
    fn a_deleted_subfolder_is_made_again() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("checkpoint/new");
        pinned(dir.path()).create(&path).unwrap();
        assert!(path.exists());
    }
}
