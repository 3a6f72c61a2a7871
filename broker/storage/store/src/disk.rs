//! The boundary to the file system: the [`Disk`] trait, through which the store accesses every file, so that a
//! simulated disk can replace it, and [`RealDisk`], the only user of `std::fs`.

use std::fmt::Debug;
use std::fs::{self, DirBuilder, File, OpenOptions, TryLockError};
use std::io::{self, IoSlice};
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt, fchown, lchown};
use std::path::Path;
use std::sync::Arc;

/// Flag for creating files. A symbolic link in place of the file might lead anywhere, and a file created by root is
/// given to the owner of the folder.
const NO_LINK: i32 = rustix::fs::OFlags::NOFOLLOW.bits() as i32;

/// Permissions of new folders: all for the owner, and reading for the group, for example that of a backup program.
const FOLDER_MODE: u32 = 0o750;

/// The same for new files, whose folder somebody else may have made. They hold messages and the secrets of users.
const FILE_MODE: u32 = 0o640;
/// With fewer free inodes, a file system counts as full: a new segment and a checkpoint take several.
const INODES_MIN: u64 = 16;

/// Tells a file from every other one that exists at the same time, whatever their names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FileId {
    device: u64,
    inode: u64,
}

impl FileId {
    fn of(file: &fs::Metadata) -> Self {
        Self {
            device: file.dev(),
            inode: file.ino(),
        }
    }
}

/// Space of a file system, counted as `df` and RocketMQ do: blocks reserved for root are neither used nor available.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct DiskSpace {
    /// Bytes used by files.
    pub used_bytes: u64,
    /// Bytes that an ordinary user can still use.
    pub available_bytes: u64,
}

impl DiskSpace {
    /// Used and available bytes together.
    pub fn total_bytes(self) -> u64 {
        self.used_bytes.saturating_add(self.available_bytes)
    }

    /// Used share, rounded up as in RocketMQ. Unit: percent, 0-100; 0 for an unknown size.
    pub fn used_percent(self) -> u8 {
        let total = u128::from(self.total_bytes());
        let used = u128::from(self.used_bytes) * 100;
        match used.div_ceil(total.max(1)) {
            percent if percent < 100 => percent as u8,
            _ => 100,
        }
    }
}

/// A file system, or something that behaves like one. Paths are used as given.
pub trait Disk: Send + Sync + Debug {
    /// Creates an empty file for reading and writing, and truncates an existing one. The name is durable only after
    /// [`Disk::sync_dir`] of its folder.
    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>>;

    /// Opens an existing file for reading and writing.
    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>>;

    /// Whether a file or folder of this name exists.
    fn exists(&self, path: &Path) -> io::Result<bool>;

    /// Names (without the folder) of the files in a folder, sorted; subfolders are left out.
    fn list(&self, dir: &Path) -> io::Result<Vec<String>>;

    /// Unlinks a file. Open handles can still read it.
    fn remove(&self, path: &Path) -> io::Result<()>;

    /// Renames atomically; an existing target is replaced.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Creates a folder and its parents, durably; does nothing if it exists.
    fn create_dir_all(&self, dir: &Path) -> io::Result<()>;

    /// Makes names created, renamed or removed in this folder durable.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;

    /// Space of the file system that holds `path`.
    fn space(&self, path: &Path) -> io::Result<DiskSpace>;

    /// Takes the exclusive lock file at `path`, created if missing, until the returned value is dropped or the process
    /// ends. Fails with `WouldBlock` if the lock is held elsewhere.
    fn lock(&self, path: &Path) -> io::Result<Box<dyn DiskLock>>;

    /// Whether the file system that holds `path` can take next to no new files, however many bytes are free.
    fn is_out_of_inodes(&self, path: &Path) -> io::Result<bool>;

    /// The file to which a path leads now; `None` where the system cannot tell.
    fn file_id(&self, path: &Path) -> io::Result<Option<FileId>>;
}

/// An open file. All calls carry their position, so that threads can share a handle.
pub trait DiskFile: Send + Sync + Debug {
    /// Reads up to `buf.len()` bytes at `offset`; fewer, or none, only at the end of the file.
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize>;

    /// Fills `buf` from `offset` on if that needs no wait for the device, and returns whether it did. Always false
    /// where the system cannot tell. A miss may start a read of the device in the background.
    fn read_cached_at(&self, _buf: &mut [u8], _offset: u64) -> bool {
        false
    }

    /// Writes the whole buffer at `offset`; the file grows when needed.
    fn write_all_at(&self, buf: &[u8], offset: u64) -> io::Result<()>;

    /// Writes the parts one after the other from `offset` on, in one write if possible.
    fn write_parts_at(&self, parts: &[&[u8]], offset: u64) -> io::Result<()> {
        self.write_all_at(&parts.concat(), offset)
    }

    /// Makes the content durable, and the length as far as it is needed to read the content.
    fn sync_data(&self) -> io::Result<()>;

    /// Length in bytes.
    fn len(&self) -> io::Result<u64>;

    /// Whether the file holds no bytes.
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }

    /// Truncates the file or extends it with zeros. Atomic with regard to a crash.
    fn set_len(&self, len: u64) -> io::Result<()>;

    /// Takes disk space for `len` bytes at `offset` without writing them. The file grows when needed, by bytes that
    /// read as zeros; it may also have grown after a failure. Not every file system can do this.
    fn allocate(&self, _offset: u64, _len: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Whether the file is known to have no name left, in any folder.
    fn is_unlinked(&self) -> bool;

    /// See [`Disk::file_id`].
    fn id(&self) -> io::Result<Option<FileId>>;

    /// Reads exactly `buf.len()` bytes at `offset`; fails with `UnexpectedEof` if the file ends before.
    fn read_exact_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        if self.read_at(buf, offset)? == buf.len() {
            return Ok(());
        }
        Err(io::Error::new(
            io::ErrorKind::UnexpectedEof,
            "the file ends before the wanted bytes",
        ))
    }
}

/// A held lock, released when dropped.
pub trait DiskLock: Send + Sync + Debug {}

/// The file system of the operating system.
#[derive(Debug, Clone, Copy, Default)]
pub struct RealDisk;

impl Disk for RealDisk {
    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(true)
            .mode(FILE_MODE)
            .custom_flags(NO_LINK)
            .open(path)?;
        give_to_owner(&file, path);
        Ok(Arc::new(RealFile(file)))
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(RealFile(
            OpenOptions::new().read(true).write(true).open(path)?,
        )))
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        fs::exists(path)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(dir)? {
            let entry = entry?;
            if entry.file_type()?.is_dir() {
                continue;
            }
            // The store creates only ASCII names, so other files are not its own.
            if let Ok(name) = entry.file_name().into_string() {
                names.push(name);
            }
        }
        names.sort();
        Ok(names)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        let mut made: Vec<&Path> = Vec::new();
        for folder in dir.ancestors() {
            if folder.as_os_str().is_empty() || fs::exists(folder)? {
                break;
            }
            made.push(folder);
        }
        // The files hold messages, which other users of the machine must not read.
        let mut builder = DirBuilder::new();
        builder.recursive(true).mode(FOLDER_MODE).create(dir)?;
        for folder in made.iter().rev() {
            if let Some((user, group)) = owner_for(&fs::symlink_metadata(folder)?, folder) {
                // See `give_to_owner`.
                let _ = lchown(folder, Some(user), Some(group));
            }
        }
        // A file is lost if the name of its folder is not durable, even if the file itself was synced.
        for folder in &made {
            sync_parent(folder)?;
        }
        if !made.is_empty() {
            return Ok(());
        }
        // The folder exists, but its name may not be durable, if a process was killed just after creating it. A parent
        // that cannot be read or synced belongs to somebody else, who also created the folder: a mount point on a
        // read-only root, for example.
        sync_parent(dir).or_else(|error| match error.kind() {
            io::ErrorKind::PermissionDenied
            | io::ErrorKind::ReadOnlyFilesystem
            | io::ErrorKind::InvalidInput
            | io::ErrorKind::Unsupported => Ok(()),
            _ => Err(error),
        })
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        File::open(dir)?.sync_all()
    }

    fn space(&self, path: &Path) -> io::Result<DiskSpace> {
        let stat = rustix::fs::statvfs(path)?;
        let bytes = |blocks: u64| blocks.saturating_mul(stat.f_frsize);
        Ok(DiskSpace {
            used_bytes: bytes(stat.f_blocks.saturating_sub(stat.f_bfree)),
            available_bytes: bytes(stat.f_bavail),
        })
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn DiskLock>> {
        // The content is kept: it may name the present holder.
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .custom_flags(NO_LINK)
            .open(path)?;
        give_to_owner(&file, path);
        match file.try_lock() {
            Ok(()) => Ok(Box::new(RealLock { _file: file })),
            Err(TryLockError::WouldBlock) => Err(io::ErrorKind::WouldBlock.into()),
            Err(TryLockError::Error(error)) => Err(error),
        }
    }

    fn is_out_of_inodes(&self, path: &Path) -> io::Result<bool> {
        let stat = rustix::fs::statvfs(path)?;
        // File systems without a limit report none at all.
        Ok(stat.f_files > 0 && stat.f_ffree < INODES_MIN)
    }

    fn file_id(&self, path: &Path) -> io::Result<Option<FileId>> {
        Ok(Some(FileId::of(&fs::metadata(path)?)))
    }
}

/// Gives a file created by root to the owner of its folder. A broker runs as a user of its own, and could not start on
/// files left by a repair or a trial run as root.
fn give_to_owner(file: &File, path: &Path) {
    let made = file.metadata().ok();
    if let Some((user, group)) = made.and_then(|made| owner_for(&made, path)) {
        // A network file system may refuse this, which does no further harm.
        let _ = fchown(file, Some(user), Some(group));
    }
}

/// User and group of the folder of `path`, if `made` belongs to root and that folder does not.
fn owner_for(made: &fs::Metadata, path: &Path) -> Option<(u32, u32)> {
    if made.uid() != 0 {
        return None;
    }
    let parent = path.parent()?;
    let parent = match parent.as_os_str().is_empty() {
        true => Path::new("."),
        false => parent,
    };
    let folder = fs::metadata(parent).ok()?;
    (folder.uid() != 0).then(|| (folder.uid(), folder.gid()))
}

/// Makes the name of a folder durable. The root of a file system has no name.
fn sync_parent(folder: &Path) -> io::Result<()> {
    match folder.parent() {
        Some(parent) if parent.as_os_str().is_empty() => File::open(".")?.sync_all(),
        Some(parent) => File::open(parent)?.sync_all(),
        None => Ok(()),
    }
}

/// [`RealDisk`] for tools that only read: creates, changes and removes nothing, and can read files of another user. Its
/// locks are shared: several tools can read at a time, while no broker can start.
#[derive(Debug, Clone, Copy, Default)]
pub struct ReadOnlyDisk;

impl ReadOnlyDisk {
    fn refuse<T>() -> io::Result<T> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }
}

impl Disk for ReadOnlyDisk {
    fn create(&self, _path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        Self::refuse()
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(RealFile(File::open(path)?)))
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        RealDisk.exists(path)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        RealDisk.list(dir)
    }

    fn remove(&self, _path: &Path) -> io::Result<()> {
        Self::refuse()
    }

    fn rename(&self, _from: &Path, _to: &Path) -> io::Result<()> {
        Self::refuse()
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        fs::metadata(dir).map(|_| ())
    }

    fn sync_dir(&self, _dir: &Path) -> io::Result<()> {
        Self::refuse()
    }

    fn space(&self, path: &Path) -> io::Result<DiskSpace> {
        RealDisk.space(path)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn DiskLock>> {
        let file = match File::open(path) {
            Ok(file) => file,
            // A copy of a folder may lack the file, and no broker runs on a copy.
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Box::new(NoLock)),
            Err(error) => return Err(error),
        };
        match file.try_lock_shared() {
            Ok(()) => Ok(Box::new(RealLock { _file: file })),
            Err(TryLockError::WouldBlock) => Err(io::ErrorKind::WouldBlock.into()),
            Err(TryLockError::Error(error)) => Err(error),
        }
    }

    fn is_out_of_inodes(&self, _path: &Path) -> io::Result<bool> {
        Ok(false)
    }

    fn file_id(&self, _path: &Path) -> io::Result<Option<FileId>> {
        Ok(None)
    }
}

#[derive(Debug)]
struct NoLock;

impl DiskLock for NoLock {}

#[derive(Debug)]
struct RealFile(File);

impl DiskFile for RealFile {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        let mut filled = 0;
        while filled < buf.len() {
            match self.0.read_at(&mut buf[filled..], offset + filled as u64) {
                Ok(0) => break,
                Ok(read) => filled += read,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(filled)
    }

    #[cfg(target_os = "linux")]
    fn read_cached_at(&self, buf: &mut [u8], offset: u64) -> bool {
        use rustix::io::{ReadWriteFlags, preadv2};
        let len = buf.len();
        let parts = &mut [io::IoSliceMut::new(buf)];
        // A file system without support for this flag gives an error, like a page that is not cached.
        preadv2(&self.0, parts, offset, ReadWriteFlags::NOWAIT) == Ok(len)
    }

    fn write_all_at(&self, buf: &[u8], offset: u64) -> io::Result<()> {
        self.0.write_all_at(buf, offset)
    }

    fn write_parts_at(&self, parts: &[&[u8]], offset: u64) -> io::Result<()> {
        /// Most parts that the kernel takes in one call (`IOV_MAX` of Linux).
        const PARTS_MAX: usize = 1024;
        let mut slices: Vec<IoSlice<'_>> = parts.iter().map(|part| IoSlice::new(part)).collect();
        let mut rest = slices.as_mut_slice();
        // Skips leading empty parts, which would look like a write that makes no progress.
        IoSlice::advance_slices(&mut rest, 0);
        let mut position = offset;
        while !rest.is_empty() {
            let now = rest.len().min(PARTS_MAX);
            match rustix::io::pwritev(&self.0, &rest[..now], position) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(written) => {
                    position += written as u64;
                    IoSlice::advance_slices(&mut rest, written);
                }
                Err(rustix::io::Errno::INTR) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        self.0.sync_data()
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.0.set_len(len)
    }

    #[cfg(target_os = "linux")]
    fn allocate(&self, offset: u64, len: u64) -> io::Result<()> {
        use rustix::fs::{FallocateFlags, fallocate};
        Ok(fallocate(&self.0, FallocateFlags::empty(), offset, len)?)
    }

    fn is_unlinked(&self) -> bool {
        self.0.metadata().is_ok_and(|found| found.nlink() == 0)
    }

    fn id(&self) -> io::Result<Option<FileId>> {
        Ok(Some(FileId::of(&self.0.metadata()?)))
    }
}

#[derive(Debug)]
struct RealLock {
    _file: File,
}

impl DiskLock for RealLock {}

#[cfg(test)]
#[path = "disk_test.rs"]
mod tests;
