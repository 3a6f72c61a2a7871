//! A disk in memory that records every change, and fails on demand.
//!
//! The recorded changes ([`Change`]) are the input for simulated crashes, see `image.rs`. Faults without a crash are in
//! `faults.rs`. Copies of a disk share file contents until one of them writes: machines restart often, and most of a
//! disk stays unchanged.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Bound;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};

use raftmq_store::{Disk, DiskFile, DiskLock, DiskSpace};

use super::cost;
use super::faults::{Faults, Operation, Rule};

/// Number of a file, independent of its current name.
pub type FileId = usize;

/// A change that the disk was asked to make.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    /// Creates a name for a new, empty file.
    Create(PathBuf, FileId),
    /// Writes bytes at an offset.
    Write(FileId, u64, Arc<[u8]>),
    /// Sets the length.
    SetLen(FileId, u64),
    /// Allocates space: extends a shorter file with zeros to this length.
    Allocate(FileId, u64),
    /// Syncs the content of a file.
    Sync(FileId),
    /// A failed sync. Unsynced content will never become durable, though it can be read until the machine crashes:
    /// Linux marks the pages as clean.
    SyncFailed(FileId),
    /// Flips a bit of the stored content.
    Flip(FileId, u64, u8),
    /// Removes a name.
    Remove(PathBuf),
    /// Renames a file, or a folder with its content.
    Rename(PathBuf, PathBuf),
    /// Syncs the names of a folder.
    SyncDir(PathBuf),
}

/// Content of a file.
pub type Content = Arc<Vec<u8>>;

/// Size of a disk without a quota, which never fills up. Unit: bytes.
const SPACE_BYTES: u64 = 1 << 40;

/// A simulated disk; clones share it.
#[derive(Debug, Clone, Default)]
pub struct SimDisk {
    inner: Arc<Mutex<Inner>>,
}

#[derive(Debug, Default)]
struct Inner {
    names: BTreeMap<PathBuf, FileId>,
    contents: Vec<Content>,
    /// The last name of each file.
    paths: Vec<PathBuf>,
    /// Total size of all files that have a name.
    used_bytes: u64,
    locks: BTreeSet<PathBuf>,
    changes: Option<Vec<Change>>,
    faults: Faults,
}

impl Inner {
    fn note(&mut self, change: impl FnOnce() -> Change) {
        if let Some(changes) = &mut self.changes {
            changes.push(change());
        }
    }

    /// Returns an error if a fault applies to this operation.
    fn attempt(&mut self, operation: Operation, id: FileId) -> io::Result<()> {
        self.faults.attempt(operation, &self.paths[id])
    }

    /// Sets the files, by their numbers.
    fn fill(&mut self, names: BTreeMap<PathBuf, FileId>, contents: Vec<Content>) {
        self.paths = vec![PathBuf::new(); contents.len()];
        for (path, id) in &names {
            self.paths[*id].clone_from(path);
        }
        let lengths = names.values().map(|id| contents[*id].len() as u64);
        self.used_bytes = lengths.sum();
        self.names = names;
        self.contents = contents;
    }

    /// Changes the content of a file.
    fn change(&mut self, id: FileId, change: impl FnOnce(&mut Vec<u8>)) {
        let before = self.contents[id].len() as u64;
        change(Arc::make_mut(&mut self.contents[id]));
        // An open file may have been removed.
        if self.names.get(&self.paths[id]) == Some(&id) {
            self.used_bytes += self.contents[id].len() as u64;
            self.used_bytes -= before;
        }
    }

    /// Accounts for a file that has lost its name.
    fn unlinked(&mut self, id: FileId) {
        self.used_bytes -= self.contents[id].len() as u64;
    }

    fn available_bytes(&self) -> u64 {
        let quota = self.faults.quota_bytes.unwrap_or(SPACE_BYTES);
        quota.saturating_sub(self.used_bytes)
    }

    /// Returns the files below a folder.
    fn in_folder(&self, dir: &Path) -> impl Iterator<Item = (&PathBuf, FileId)> {
        let below = at_or_below(&self.names, dir);
        below.filter(move |(path, _)| path.parent() == Some(dir))
    }

    /// Returns how far a file can grow towards `end` within the quota.
    fn end_that_fits(&self, id: FileId, end: u64) -> u64 {
        let now = self.contents[id].len() as u64;
        if end <= now || self.faults.quota_bytes.is_none() {
            return end;
        }
        end.min(now + self.available_bytes())
    }
}

impl SimDisk {
    /// Creates an empty disk that records its changes.
    pub fn recording() -> Self {
        let disk = Self::default();
        disk.lock_inner().changes = Some(Vec::new());
        disk
    }

    /// Creates a disk with these files, all of them durable.
    pub fn of_files(files: impl IntoIterator<Item = (PathBuf, Vec<u8>)>) -> Self {
        let (mut names, mut contents) = (BTreeMap::new(), Vec::new());
        for (path, content) in files {
            names.insert(path, contents.len());
            contents.push(Arc::new(content));
        }
        let disk = Self::default();
        disk.lock_inner().fill(names, contents);
        disk
    }

    /// Creates a recording disk with these names and contents, by file number.
    pub(super) fn resumed(names: BTreeMap<PathBuf, FileId>, contents: Vec<Content>) -> Self {
        let disk = Self::recording();
        disk.lock_inner().fill(names, contents);
        disk
    }

    /// Returns an independent copy of the disk.
    pub fn copy(&self) -> Self {
        let disk = Self::default();
        let inner = self.lock_inner();
        disk.lock_inner()
            .fill(inner.names.clone(), inner.contents.clone());
        drop(inner);
        disk
    }

    /// Returns the number of changes so far.
    pub fn changes_count(&self) -> usize {
        self.lock_inner().changes.as_ref().map_or(0, Vec::len)
    }

    /// Returns all changes so far.
    pub fn changes(&self) -> Vec<Change> {
        self.lock_inner().changes.clone().unwrap_or_default()
    }

    /// Returns the changes since the last call.
    pub fn take_changes(&self) -> Vec<Change> {
        let mut inner = self.lock_inner();
        inner
            .changes
            .as_mut()
            .map(std::mem::take)
            .unwrap_or_default()
    }

    /// Returns every file by name, as programs see it.
    pub fn files(&self) -> Vec<(PathBuf, Vec<u8>)> {
        let inner = self.lock_inner();
        let named = inner.names.iter();
        named
            .map(|(path, id)| (path.clone(), inner.contents[*id].to_vec()))
            .collect()
    }

    /// Returns the content of a file, as programs see it.
    pub fn content(&self, path: &Path) -> Option<Content> {
        let inner = self.lock_inner();
        let id = inner.names.get(path)?;
        Some(Arc::clone(&inner.contents[*id]))
    }

    /// Returns the contents of all files below a folder, by name.
    pub fn folder(&self, dir: &Path) -> Vec<(PathBuf, Content)> {
        let inner = self.lock_inner();
        let files = inner.in_folder(dir);
        let files = files.map(|(path, id)| (path.clone(), Arc::clone(&inner.contents[id])));
        files.collect()
    }

    /// Returns the total size of all files that have a name.
    pub fn used_bytes(&self) -> u64 {
        self.lock_inner().used_bytes
    }

    /// Adds a rule that makes operations fail; rules count independently.
    pub fn fail(&self, rule: Rule) {
        self.lock_inner().faults.add(rule);
    }

    /// Ends all faults, and removes the quota.
    pub fn clear_faults(&self) {
        self.lock_inner().faults.clear();
    }

    /// Returns how many operations have failed, by a rule or for lack of space.
    pub fn failures(&self) -> u64 {
        self.lock_inner().faults.failures()
    }

    /// Limits the total size of all files; `None` removes the limit.
    pub fn set_quota(&self, bytes: Option<u64>) {
        self.lock_inner().faults.quota_bytes = bytes;
    }

    /// Makes syncs of files whose path contains `path` silently do nothing, until the machine restarts.
    pub fn lie(&self, path: &str) {
        self.lock_inner().faults.lies = Some(path.to_owned());
    }

    /// Silently redirects the next write to a path that contains `path` to this offset of its file.
    pub fn misdirect_next_write(&self, path: &str, offset: u64) {
        self.lock_inner().faults.misdirect(path, offset);
    }

    /// Flips a bit of the stored content; returns false when the file has no such byte.
    pub fn flip_bit(&self, path: &Path, offset: u64, bit: u8) -> bool {
        let mut inner = self.lock_inner();
        let Some(id) = inner.names.get(path).copied() else {
            return false;
        };
        let at = usize::try_from(offset).unwrap_or(usize::MAX);
        let mask = 1 << (bit % 8);
        if at >= inner.contents[id].len() {
            return false;
        }
        inner.change(id, |content| content[at] ^= mask);
        inner.note(|| Change::Flip(id, offset, mask));
        true
    }

    fn lock_inner(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().expect("a panic ends the test")
    }

    fn file(&self, id: FileId) -> Arc<dyn DiskFile> {
        Arc::new(SimFile {
            disk: self.clone(),
            id,
        })
    }
}

fn missing() -> io::Error {
    io::ErrorKind::NotFound.into()
}

impl Disk for SimDisk {
    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        let _cost = cost::disk(Operation::Write, path);
        let mut inner = self.lock_inner();
        inner.faults.attempt(Operation::Write, path)?;
        if let Some(id) = inner.names.get(path).copied() {
            // The file keeps its identity and loses its content.
            inner.change(id, Vec::clear);
            inner.note(|| Change::SetLen(id, 0));
            drop(inner);
            return Ok(self.file(id));
        }
        let id = inner.contents.len();
        inner.contents.push(Content::default());
        inner.paths.push(path.to_owned());
        inner.names.insert(path.to_owned(), id);
        inner.note(|| Change::Create(path.to_owned(), id));
        drop(inner);
        Ok(self.file(id))
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        let _cost = cost::disk(Operation::Read, path);
        let mut inner = self.lock_inner();
        inner.faults.attempt(Operation::Read, path)?;
        let id = *inner.names.get(path).ok_or_else(missing)?;
        drop(inner);
        Ok(self.file(id))
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        // A folder exists if there is something in it.
        Ok(at_or_below(&self.lock_inner().names, path).next().is_some())
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let _cost = cost::disk(Operation::Read, dir);
        let mut inner = self.lock_inner();
        inner.faults.attempt(Operation::Read, dir)?;
        let inside = inner.in_folder(dir);
        let names = inside.filter_map(|(path, _)| path.file_name()?.to_str());
        Ok(names.map(str::to_owned).collect())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let _cost = cost::disk(Operation::Write, path);
        let mut inner = self.lock_inner();
        inner.faults.attempt(Operation::Write, path)?;
        let id = inner.names.remove(path).ok_or_else(missing)?;
        inner.unlinked(id);
        inner.note(|| Change::Remove(path.to_owned()));
        Ok(())
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let _cost = cost::disk(Operation::Write, to);
        let mut inner = self.lock_inner();
        inner.faults.attempt(Operation::Write, to)?;
        let replaced = inner.names.get(to).copied().filter(|_| from != to);
        let moved = move_names(&mut inner.names, from, to);
        if moved.is_empty() {
            return Err(missing());
        }
        if let Some(replaced) = replaced {
            inner.unlinked(replaced);
        }
        for (path, id) in moved {
            inner.paths[id] = path;
        }
        inner.note(|| Change::Rename(from.to_owned(), to.to_owned()));
        Ok(())
    }

    fn create_dir_all(&self, _dir: &Path) -> io::Result<()> {
        // Folders always exist here: the store creates them once, before it puts anything into them.
        Ok(())
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        let _cost = cost::disk(Operation::Sync, dir);
        let mut inner = self.lock_inner();
        inner.faults.attempt(Operation::Sync, dir)?;
        inner.note(|| Change::SyncDir(dir.to_owned()));
        Ok(())
    }

    fn space(&self, _path: &Path) -> io::Result<DiskSpace> {
        let inner = self.lock_inner();
        Ok(DiskSpace {
            used_bytes: inner.used_bytes,
            available_bytes: inner.available_bytes(),
        })
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn DiskLock>> {
        if !self.lock_inner().locks.insert(path.to_owned()) {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        Ok(Box::new(SimLock {
            disk: self.clone(),
            path: path.to_owned(),
        }))
    }

    fn is_out_of_inodes(&self, _path: &Path) -> io::Result<bool> {
        Ok(false)
    }

    fn file_id(&self, _path: &Path) -> io::Result<Option<raftmq_store::FileId>> {
        Ok(None)
    }
}

#[derive(Debug)]
struct SimFile {
    disk: SimDisk,
    id: FileId,
}

impl SimFile {
    /// Returns the last name of the file.
    fn path(&self) -> PathBuf {
        self.disk.lock_inner().paths[self.id].clone()
    }
}

impl DiskFile for SimFile {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        let _cost = cost::disk(Operation::Read, &self.path());
        let mut inner = self.disk.lock_inner();
        inner.attempt(Operation::Read, self.id)?;
        let content = &inner.contents[self.id];
        let from = usize::try_from(offset)
            .unwrap_or(usize::MAX)
            .min(content.len());
        let read = buf.len().min(content.len() - from);
        buf[..read].copy_from_slice(&content[from..from + read]);
        Ok(read)
    }

    fn read_cached_at(&self, buf: &mut [u8], offset: u64) -> bool {
        let inner = self.disk.lock_inner();
        let from = usize::try_from(offset).unwrap_or(usize::MAX);
        let rest = inner.contents[self.id].get(from..).unwrap_or_default();
        // Two of three reads hit the page cache, and so neither wait nor fail.
        let is_cached = !(from + buf.len()).is_multiple_of(3);
        let bytes = rest.get(..buf.len()).filter(|_| is_cached);
        bytes.map(|bytes| buf.copy_from_slice(bytes)).is_some()
    }

    fn write_all_at(&self, buf: &[u8], offset: u64) -> io::Result<()> {
        let _cost = cost::disk(Operation::Write, &self.path());
        let mut inner = self.disk.lock_inner();
        // A failed write may have written a part.
        let (bytes, result) = match inner.attempt(Operation::Write, self.id) {
            Err(error) => (buf.len() / 2, Err(error)),
            Ok(()) => {
                let end = inner.end_that_fits(self.id, offset + buf.len() as u64);
                let bytes = usize::try_from(end.saturating_sub(offset)).unwrap_or(buf.len());
                let fits = (bytes == buf.len()).then_some(());
                (bytes, fits.ok_or_else(|| inner.faults.out_of_space()))
            }
        };
        if bytes > 0 || result.is_ok() {
            let Inner { faults, paths, .. } = &mut *inner;
            let offset = faults.place(&paths[self.id], offset);
            inner.change(self.id, |content| put(content, offset, &buf[..bytes]));
            inner.note(|| Change::Write(self.id, offset, buf[..bytes].into()));
        }
        result
    }

    fn sync_data(&self) -> io::Result<()> {
        let _cost = cost::disk(Operation::Sync, &self.path());
        let mut inner = self.disk.lock_inner();
        if inner.faults.lies_about(&inner.paths[self.id]) {
            return Ok(());
        }
        let result = inner.attempt(Operation::Sync, self.id);
        inner.note(|| match result {
            Ok(()) => Change::Sync(self.id),
            Err(_) => Change::SyncFailed(self.id),
        });
        result
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.disk.lock_inner().contents[self.id].len() as u64)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        let _cost = cost::disk(Operation::Write, &self.path());
        let mut inner = self.disk.lock_inner();
        inner.attempt(Operation::Write, self.id)?;
        if inner.end_that_fits(self.id, len) < len {
            return Err(inner.faults.out_of_space());
        }
        inner.change(self.id, |content| set_len(content, len));
        inner.note(|| Change::SetLen(self.id, len));
        Ok(())
    }

    fn allocate(&self, offset: u64, len: u64) -> io::Result<()> {
        let _cost = cost::disk(Operation::Write, &self.path());
        let mut inner = self.disk.lock_inner();
        inner.attempt(Operation::Write, self.id)?;
        // Like ext4, it keeps the part that fits.
        let end = inner.end_that_fits(self.id, offset + len);
        inner.change(self.id, |content| put(content, end, &[]));
        inner.note(|| Change::Allocate(self.id, end));
        if end < offset + len {
            return Err(inner.faults.out_of_space());
        }
        Ok(())
    }

    fn is_unlinked(&self) -> bool {
        let inner = self.disk.lock_inner();
        inner.names.get(&inner.paths[self.id]) != Some(&self.id)
    }

    fn id(&self) -> io::Result<Option<raftmq_store::FileId>> {
        Ok(None)
    }
}

/// Returns the file with this name, or all files below the folder with this name. Paths are sorted by component, so
/// they are adjacent.
fn at_or_below<'a>(
    names: &'a BTreeMap<PathBuf, FileId>,
    path: &Path,
) -> impl Iterator<Item = (&'a PathBuf, FileId)> {
    let from = (Bound::Included(path), Bound::Unbounded);
    let names = names.range::<Path, _>(from);
    let found = names.take_while(move |(name, _)| name.starts_with(path));
    found.map(|(name, id)| (name, *id))
}

/// Returns the new path of something that is `from`, or lies below it, after `from` was renamed to `to`.
pub(super) fn moved(path: &Path, from: &Path, to: &Path) -> Option<PathBuf> {
    let within = path.strip_prefix(from).ok()?;
    // Joining an empty path would append a slash.
    Some(match within.as_os_str().is_empty() {
        true => to.to_owned(),
        false => to.join(within),
    })
}

/// Renames a file, or a folder with its content; returns the new names.
pub(super) fn move_names(
    names: &mut BTreeMap<PathBuf, FileId>,
    from: &Path,
    to: &Path,
) -> Vec<(PathBuf, FileId)> {
    let found = at_or_below(names, from);
    let found = found.filter_map(|(path, id)| Some((path.clone(), moved(path, from, to)?, id)));
    let found: Vec<(PathBuf, PathBuf, FileId)> = found.collect();
    for (path, ..) in &found {
        names.remove(path);
    }
    let renamed = found.into_iter().map(|(_, path, id)| (path, id));
    let renamed: Vec<(PathBuf, FileId)> = renamed.collect();
    names.extend(renamed.iter().cloned());
    renamed
}

/// Writes into a content, extending it if necessary.
pub(super) fn put(content: &mut Vec<u8>, offset: u64, bytes: &[u8]) {
    let from = usize::try_from(offset).expect("files here are small");
    let end = from + bytes.len();
    if content.len() < end {
        content.resize(end, 0);
    }
    content[from..end].copy_from_slice(bytes);
}

/// Truncates a content, or extends it with zeros.
pub(super) fn set_len(content: &mut Vec<u8>, len: u64) {
    content.resize(usize::try_from(len).expect("files here are small"), 0);
}

#[derive(Debug)]
struct SimLock {
    disk: SimDisk,
    path: PathBuf,
}

impl DiskLock for SimLock {}

impl Drop for SimLock {
    fn drop(&mut self) {
        self.disk.lock_inner().locks.remove(&self.path);
    }
}

#[cfg(test)]
mod tests;
