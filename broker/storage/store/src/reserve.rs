//! The reserve: a file that occupies disk space, so that a checkpoint can still be written when the disk is full. The
//! rest of the store does not need it: votes, marks and hints overwrite a file that was allocated when it was created,
//! and the log is preallocated.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};

use crate::disk::Disk;
use crate::error::StoreError;
use crate::extend::extend;

/// Name of the file in its folder.
const FILE_NAME: &str = "reserve";

/// Disk space held in reserve in a folder.
#[derive(Debug)]
pub struct Reserve {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    /// Size of the file; locked while the file changes.
    held: Mutex<u64>,
}

impl Reserve {
    /// Looks for the reserve in a folder, which must exist. Does not create it: that takes time, and may not be
    /// possible now.
    pub fn open(disk: Arc<dyn Disk>, dir: &Path) -> Result<Self, StoreError> {
        let path = dir.join(FILE_NAME);
        let io = |source| StoreError::io("open", &path, source);
        let held = if disk.exists(&path).map_err(io)? {
            disk.open(&path).and_then(|file| file.len()).map_err(io)?
        } else {
            0
        };
        Ok(Self {
            disk,
            path,
            held: Mutex::new(held),
        })
    }

    /// Bytes held in reserve now.
    pub fn held_bytes(&self) -> u64 {
        *self.held()
    }

    /// Reserves `bytes` bytes, or as many as the disk has. Fails only if the file cannot be created or written; a full
    /// disk is not an error.
    pub fn hold(&self, bytes: u64) -> Result<(), StoreError> {
        let mut held = self.held();
        if *held >= bytes {
            return Ok(());
        }
        let io = |source| StoreError::io("write", &self.path, source);
        let file = if *held > 0 {
            self.disk.open(&self.path).map_err(io)?
        } else {
            self.disk.create(&self.path).map_err(io)?
        };
        while *held < bytes {
            // Synced step by step, because a file system with delayed allocation reports a full disk only then.
            let extended = extend(file.as_ref(), *held, bytes - *held)
                .and_then(|step| file.sync_data().map(|()| step.bytes));
            match extended.map_err(io) {
                Ok(step) => *held += step,
                Err(error) if error.is_out_of_space() => return Ok(()),
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Returns the space to the file system; false if none was held.
    pub fn release(&self) -> Result<bool, StoreError> {
        let mut held = self.held();
        if *held == 0 {
            return Ok(false);
        }
        self.disk
            .remove(&self.path)
            .map_err(|source| StoreError::io("remove", &self.path, source))?;
        *held = 0;
        Ok(true)
    }

    /// Runs `work`. If it runs out of space, releases the reserve and runs it once more.
    pub fn retry_on_full<T>(
        &self,
        mut work: impl FnMut() -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        match work() {
            Err(error) if error.is_out_of_space() && self.release()? => work(),
            done => done,
        }
    }

    fn held(&self) -> MutexGuard<'_, u64> {
        self.held.lock().expect("a panic ends the process")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_disk::MemoryDisk;

    const MIB: u64 = 1024 * 1024;

    fn open(disk: &MemoryDisk) -> Reserve {
        Reserve::open(Arc::new(disk.clone()), Path::new("/data")).unwrap()
    }

    fn write(disk: &MemoryDisk, bytes: u64) -> Result<(), StoreError> {
        let path = Path::new("/data/work");
        let write = || disk.create(path)?.write_all_at(&vec![7; bytes as usize], 0);
        write().map_err(|source| StoreError::io("write", path, source))
    }

    #[test]
    fn a_full_disk_takes_what_the_reserve_held_back() {
        let disk = MemoryDisk::default();
        let reserve = open(&disk);
        reserve.hold(3 * MIB).unwrap();
        disk.set_available(0);
        assert!(write(&disk, MIB).unwrap_err().is_out_of_space());
        reserve.retry_on_full(|| write(&disk, MIB)).unwrap();
        assert_eq!(reserve.held_bytes(), 0);
        // The remaining space is reserved again, though it is less than requested.
        reserve.hold(3 * MIB).unwrap();
        assert_eq!(reserve.held_bytes(), 2 * MIB);
        assert_eq!(open(&disk).held_bytes(), 2 * MIB);
    }

    #[test]
    fn a_reserve_that_is_too_small_does_not_hide_the_full_disk() {
        let disk = MemoryDisk::default();
        let reserve = open(&disk);
        reserve.hold(MIB).unwrap();
        disk.set_available(0);
        let error = reserve.retry_on_full(|| write(&disk, 2 * MIB)).unwrap_err();
        assert!(error.is_out_of_space());
        assert!(!reserve.release().unwrap());
    }

    #[test]
    fn other_errors_leave_the_reserve_alone() {
        let disk = MemoryDisk::default();
        let reserve = open(&disk);
        reserve.hold(MIB).unwrap();
        disk.stop_after(Some(0));
        assert!(reserve.retry_on_full(|| write(&disk, 1)).is_err());
        assert_eq!(reserve.held_bytes(), MIB);
    }
}
