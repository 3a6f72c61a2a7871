//! The simulated disk of the unit tests: files in memory, each with the content that a crash would leave, and faults on
//! demand.
//!
//! Tests of all other crates use the disk of `raftmq-simulated-disk`. It cannot be used here, because it implements the
//! trait of this crate as a dependency, which is another crate to the compiler than the one under test. Also, the locks
//! here are shuttle's in the tests of `interleavings`.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use crate::{
    FileId,
    disk::{Disk, DiskFile, DiskLock, DiskSpace},
    sync::{
        Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

#[derive(Debug, Default)]
struct Content {
    now: Vec<u8>,
    synced: Vec<u8>,
}

/// Most bytes in all files together, unless a test sets another limit.
const BYTES_MAX: u64 = 1 << 40;

/// Files in memory, shared by clones. Names are durable at once, content only when synced.
#[derive(Debug, Default, Clone)]
pub(crate) struct MemoryDisk {
    files: Arc<Mutex<BTreeMap<PathBuf, Arc<MemoryFile>>>>,
    locks: Arc<Mutex<BTreeSet<PathBuf>>>,
    faults: Arc<Faults>,
}

#[derive(Debug)]
struct Faults {
    /// Free space in bytes.
    available: AtomicU64,
    sync: AtomicBool,
    write: AtomicBool,
    allocate: AtomicBool,
    written_bytes: AtomicU64,
    syncs: AtomicU64,
    reads: AtomicU64,
    page_cache: AtomicBool,
    /// Number of changes that still succeed before the power fails.
    changes_left: Mutex<Option<u64>>,
}

impl Default for Faults {
    fn default() -> Self {
        Self {
            available: AtomicU64::new(BYTES_MAX),
            sync: AtomicBool::new(false),
            write: AtomicBool::new(false),
            allocate: AtomicBool::new(false),
            written_bytes: AtomicU64::new(0),
            syncs: AtomicU64::new(0),
            reads: AtomicU64::new(0),
            page_cache: AtomicBool::new(true),
            changes_left: Mutex::new(None),
        }
    }
}

impl Faults {
    /// Takes space for a file that grows from `old` to `new` bytes, or returns it if the file shrinks.
    fn resize(&self, old: usize, new: usize) -> io::Result<()> {
        let (grown, shrunk) = (new.saturating_sub(old), old.saturating_sub(new));
        let take = |available: u64| available.checked_sub(grown as u64);
        self.available
            .fetch_update(Ordering::Relaxed, Ordering::Relaxed, take)
            .map_err(|_| io::ErrorKind::StorageFull)?;
        self.available.fetch_add(shrunk as u64, Ordering::Relaxed);
        Ok(())
    }

    fn change(&self) -> io::Result<()> {
        match self.changes_left.lock().unwrap().as_mut() {
            Some(0) => Err(io::Error::other("simulated power loss")),
            Some(left) => {
                *left -= 1;
                Ok(())
            }
            None => Ok(()),
        }
    }
}

#[derive(Debug)]
struct MemoryFile {
    content: Mutex<Content>,
    /// Sectors that cannot be read until they are written as a whole.
    bad_sectors: Mutex<BTreeSet<u64>>,
    faults: Arc<Faults>,
}

impl MemoryDisk {
    /// Cuts the power: everything that was not synced is lost.
    pub(crate) fn crash(&self) {
        for file in self.files.lock().unwrap().values() {
            let mut content = file.content.lock().unwrap();
            content.now = content.synced.clone();
        }
    }

    /// Makes every later sync fail.
    pub(crate) fn fail_syncs(&self) {
        self.faults.sync.store(true, Ordering::Relaxed);
    }

    /// Sets how many more bytes the files may take.
    pub(crate) fn set_available(&self, bytes: u64) {
        self.faults.available.store(bytes, Ordering::Relaxed);
    }

    /// From now on (or no longer) every write fails, as on a disk of which copies are written.
    pub(crate) fn fail_writes(&self, fail: bool) {
        self.faults.write.store(fail, Ordering::Relaxed);
    }

    /// Lets only this many more changes (writes, cuts, syncs, names) reach the disk.
    pub(crate) fn stop_after(&self, changes: Option<u64>) {
        *self.faults.changes_left.lock().unwrap() = changes;
    }

    /// From now on, this is a file system that cannot allocate space without writing.
    pub(crate) fn refuse_allocations(&self) {
        self.faults.allocate.store(true, Ordering::Relaxed);
    }

    /// Bytes written so far.
    pub(crate) fn written_bytes(&self) -> u64 {
        self.faults.written_bytes.load(Ordering::Relaxed)
    }

    /// Number of file syncs so far.
    pub(crate) fn syncs(&self) -> u64 {
        self.faults.syncs.load(Ordering::Relaxed)
    }

    /// Number of reads of files so far.
    pub(crate) fn reads(&self) -> u64 {
        self.faults.reads.load(Ordering::Relaxed)
    }

    /// Whether the files are in the page cache, as they are at first.
    pub(crate) fn set_page_cache(&self, is_cached: bool) {
        self.faults.page_cache.store(is_cached, Ordering::Relaxed);
    }

    /// Changes the bytes of a file durably, unnoticed by the store.
    pub(crate) fn edit(&self, path: &Path, change: impl FnOnce(&mut Vec<u8>)) {
        let file = self.files.lock().unwrap()[path].clone();
        let mut content = file.content.lock().unwrap();
        change(&mut content.now);
        content.synced = content.now.clone();
    }

    /// Makes a sector of 4096 bytes unreadable.
    pub(crate) fn lose_sector(&self, path: &Path, sector: u64) {
        let file = self.files.lock().unwrap()[path].clone();
        file.bad_sectors.lock().unwrap().insert(sector);
    }

    /// The bytes of a file.
    pub(crate) fn content(&self, path: &Path) -> Vec<u8> {
        self.files.lock().unwrap()[path]
            .content
            .lock()
            .unwrap()
            .now
            .clone()
    }

    /// Returns the space of a file that no longer has a name.
    fn give_back(&self, gone: Option<Arc<MemoryFile>>) -> io::Result<()> {
        let bytes = gone.map_or(0, |file| file.content.lock().unwrap().now.len());
        self.faults.resize(bytes, 0)
    }

    /// An independent copy of all files, without locks or faults.
    pub(crate) fn fork(&self) -> Self {
        let copy = Self::default();
        for (path, file) in self.files.lock().unwrap().iter() {
            let content = file.content.lock().unwrap();
            let content = Content {
                now: content.now.clone(),
                synced: content.synced.clone(),
            };
            let file = MemoryFile {
                content: Mutex::new(content),
                bad_sectors: Mutex::new(file.bad_sectors.lock().unwrap().clone()),
                faults: copy.faults.clone(),
            };
            copy.files
                .lock()
                .unwrap()
                .insert(path.clone(), Arc::new(file));
        }
        copy
    }
}

fn missing() -> io::Error {
    io::ErrorKind::NotFound.into()
}

impl Disk for MemoryDisk {
    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        self.faults.change()?;
        let file = Arc::new(MemoryFile {
            content: Mutex::new(Content::default()),
            bad_sectors: Mutex::default(),
            faults: self.faults.clone(),
        });
        let old = self
            .files
            .lock()
            .unwrap()
            .insert(path.to_owned(), file.clone());
        self.give_back(old)?;
        Ok(file)
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        let file = self
            .files
            .lock()
            .unwrap()
            .get(path)
            .cloned()
            .ok_or_else(missing)?;
        Ok(file)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        Ok(self.files.lock().unwrap().contains_key(path))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let files = self.files.lock().unwrap();
        let inside = files.keys().filter(|path| path.parent() == Some(dir));
        Ok(inside
            .map(|path| path.file_name().unwrap().to_str().unwrap().to_owned())
            .collect())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.faults.change()?;
        let file = self.files.lock().unwrap().remove(path);
        self.give_back(Some(file.ok_or_else(missing)?))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.faults.change()?;
        let mut files = self.files.lock().unwrap();
        let file = files.remove(from).ok_or_else(missing)?;
        let replaced = files.insert(to.to_owned(), file);
        self.give_back(replaced)
    }

    fn create_dir_all(&self, _dir: &Path) -> io::Result<()> {
        Ok(())
    }

    fn sync_dir(&self, _dir: &Path) -> io::Result<()> {
        Ok(())
    }

    fn space(&self, _path: &Path) -> io::Result<DiskSpace> {
        let available_bytes = self.faults.available.load(Ordering::Relaxed);
        Ok(DiskSpace {
            used_bytes: BYTES_MAX.saturating_sub(available_bytes),
            available_bytes,
        })
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn DiskLock>> {
        if !self.locks.lock().unwrap().insert(path.to_owned()) {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        Ok(Box::new(MemoryLock {
            locks: self.locks.clone(),
            path: path.to_owned(),
        }))
    }

    fn is_out_of_inodes(&self, _path: &Path) -> io::Result<bool> {
        Ok(false)
    }

    fn file_id(&self, _path: &Path) -> io::Result<Option<FileId>> {
        Ok(None)
    }
}

impl DiskFile for MemoryFile {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        self.faults.reads.fetch_add(1, Ordering::Relaxed);
        let sectors = offset / 4096..(offset + buf.len() as u64).div_ceil(4096);
        if self
            .bad_sectors
            .lock()
            .unwrap()
            .range(sectors)
            .next()
            .is_some()
        {
            return Err(io::Error::from_raw_os_error(5));
        }
        let content = self.content.lock().unwrap();
        let from = (offset as usize).min(content.now.len());
        let read = buf.len().min(content.now.len() - from);
        buf[..read].copy_from_slice(&content.now[from..from + read]);
        Ok(read)
    }

    fn read_cached_at(&self, buf: &mut [u8], offset: u64) -> bool {
        let content = self.content.lock().unwrap();
        let wanted = offset as usize..offset as usize + buf.len();
        let is_cached = self.faults.page_cache.load(Ordering::Relaxed)
            && self.bad_sectors.lock().unwrap().is_empty();
        let bytes = content.now.get(wanted).filter(|_| is_cached);
        bytes.map(|bytes| buf.copy_from_slice(bytes)).is_some()
    }

    fn write_all_at(&self, buf: &[u8], offset: u64) -> io::Result<()> {
        self.faults.change()?;
        if self.faults.write.load(Ordering::Relaxed) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let written = &self.faults.written_bytes;
        written.fetch_add(buf.len() as u64, Ordering::Relaxed);
        let mut content = self.content.lock().unwrap();
        let end = offset as usize + buf.len();
        if content.now.len() < end {
            self.faults.resize(content.now.len(), end)?;
            content.now.resize(end, 0);
        }
        content.now[offset as usize..end].copy_from_slice(buf);
        // A sector at the end of the file has no more bytes than the file.
        let is_last = end == content.now.len();
        let mut bad = self.bad_sectors.lock().unwrap();
        for sector in offset / 4096..(end as u64).div_ceil(4096) {
            let whole = sector * 4096 >= offset && (is_last || (sector + 1) * 4096 <= end as u64);
            if !whole && bad.contains(&sector) {
                return Err(io::Error::from_raw_os_error(5));
            }
            bad.remove(&sector);
        }
        Ok(())
    }

    fn allocate(&self, offset: u64, len: u64) -> io::Result<()> {
        if self.faults.allocate.load(Ordering::Relaxed) {
            return Err(io::ErrorKind::Unsupported.into());
        }
        self.faults.change()?;
        if self.faults.write.load(Ordering::Relaxed) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let mut content = self.content.lock().unwrap();
        let end = content.now.len().max((offset + len) as usize);
        self.faults.resize(content.now.len(), end)?;
        content.now.resize(end, 0);
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        self.faults.change()?;
        if self.faults.sync.load(Ordering::Relaxed) {
            return Err(io::Error::other("simulated sync failure"));
        }
        self.faults.syncs.fetch_add(1, Ordering::Relaxed);
        let mut content = self.content.lock().unwrap();
        content.synced = content.now.clone();
        Ok(())
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.content.lock().unwrap().now.len() as u64)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.faults.change()?;
        let mut content = self.content.lock().unwrap();
        self.faults.resize(content.now.len(), len as usize)?;
        content.now.resize(len as usize, 0);
        let mut bad = self.bad_sectors.lock().unwrap();
        bad.retain(|sector| sector * 4096 < len);
        Ok(())
    }

    fn is_unlinked(&self) -> bool {
        false
    }

    fn id(&self) -> io::Result<Option<FileId>> {
        Ok(None)
    }
}

#[derive(Debug)]
struct MemoryLock {
    locks: Arc<Mutex<BTreeSet<PathBuf>>>,
    path: PathBuf,
}

impl DiskLock for MemoryLock {}

impl Drop for MemoryLock {
    fn drop(&mut self) {
        self.locks.lock().unwrap().remove(&self.path);
    }
}
