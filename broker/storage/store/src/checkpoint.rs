//! Checkpoints: the state of the node at one log id, as named sections that are opaque to this module. The same bytes
//! are the payload of a Raft snapshot.
//!
//! ```text
//! magic "RMQC" @0, version u32 @4, total length u64 @8, term u64 @16, node u64 @24, index u64 @32,
//! number of sections u32 @40, then per section tag u32, length u64, bytes (tags ascending),
//! at the end crc32c u32 of everything before; little endian
//! ```

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::{Buf, Bytes};

use crate::disk::{Disk, DiskSpace};
use crate::error::StoreError;
use crate::extend::SYNC_BYTES;
use crate::record::LogId;

const MAGIC: &[u8; 4] = b"RMQC";
const VERSION: u32 = 1;
const HEAD_BYTES: usize = 44;
const SECTION_HEAD_BYTES: usize = 12;
const CRC_BYTES: usize = 4;

const PREFIX: &str = "checkpoint-";
const TMP_SUFFIX: &str = ".tmp";

/// The state of a node just after it applied the entry `id`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Checkpoint {
    /// The last entry that the sections contain.
    pub id: LogId,
    /// Sections by tag. The module that adds a section chooses its tag and defines its format.
    pub sections: BTreeMap<u32, Bytes>,
}

impl Checkpoint {
    /// Size of the encoded checkpoint, in bytes.
    pub fn encoded_bytes(&self) -> usize {
        let content: usize = self
            .sections
            .values()
            .map(|section| SECTION_HEAD_BYTES + section.len())
            .sum();
        HEAD_BYTES + content + CRC_BYTES
    }

    /// Encodes the checkpoint for its file or for a snapshot payload.
    pub fn encode(&self) -> Bytes {
        let length = self.encoded_bytes();
        let mut bytes = Vec::with_capacity(length);
        bytes.extend_from_slice(MAGIC);
        bytes.extend_from_slice(&VERSION.to_le_bytes());
        for number in [length as u64, self.id.term, self.id.node, self.id.index] {
            bytes.extend_from_slice(&number.to_le_bytes());
        }
        bytes.extend_from_slice(&(self.sections.len() as u32).to_le_bytes());
        for (tag, section) in &self.sections {
            bytes.extend_from_slice(&tag.to_le_bytes());
            bytes.extend_from_slice(&(section.len() as u64).to_le_bytes());
            bytes.extend_from_slice(section);
        }
        let crc = crc32c::crc32c(&bytes);
        bytes.extend_from_slice(&crc.to_le_bytes());
        Bytes::from(bytes)
    }

    /// Decodes what [`Checkpoint::encode`] wrote; the sections are slices of `bytes`, not copies.
    pub fn decode(bytes: Bytes) -> Result<Self, StoreError> {
        parse(bytes).map_err(|reason| StoreError::decode("the checkpoint", reason))
    }
}

fn parse(mut bytes: Bytes) -> Result<Checkpoint, &'static str> {
    let length = bytes.len();
    if length < HEAD_BYTES + CRC_BYTES {
        return Err("the head is cut off");
    }
    let mut crc = bytes.split_off(length - CRC_BYTES);
    if bytes[..4] != *MAGIC {
        return Err("this is not a checkpoint file");
    }
    bytes.advance(4);
    let mut head = bytes.clone();
    if head.get_u32_le() != VERSION {
        return Err("the version is unknown");
    }
    if head.get_u64_le() != length as u64 {
        return Err("the length does not match the header");
    }
    let checked = crc32c::crc32c_append(crc32c::crc32c(MAGIC), &bytes);
    if crc.get_u32_le() != checked {
        return Err("the checksum is wrong");
    }
    let id = LogId {
        term: head.get_u64_le(),
        node: head.get_u64_le(),
        index: head.get_u64_le(),
    };
    let count = head.get_u32_le();
    let mut sections = BTreeMap::new();
    for _ in 0..count {
        if head.len() < SECTION_HEAD_BYTES {
            return Err("a section head is cut off");
        }
        let (tag, length) = (head.get_u32_le(), head.get_u64_le());
        if length > head.len() as u64 {
            return Err("a section is cut off");
        }
        if sections
            .last_key_value()
            .is_some_and(|(before, _)| *before >= tag)
        {
            return Err("the sections are out of order");
        }
        sections.insert(tag, head.split_to(length as usize));
    }
    if !head.is_empty() {
        return Err("bytes follow the last section");
    }
    Ok(Checkpoint { id, sections })
}

/// A checkpoint file that could not be used.
#[derive(Debug)]
pub struct SkippedCheckpoint {
    /// Raft log index in the file's name.
    pub index: u64,
    /// Why it was skipped.
    pub error: StoreError,
}

/// Result of [`CheckpointDir::newest_valid`].
#[derive(Debug, Default)]
pub struct NewestCheckpoint {
    /// The newest intact checkpoint; none on a new node.
    pub checkpoint: Option<Checkpoint>,
    /// Newer ones that are damaged. Each deserves a warning, and should be removed.
    pub skipped: Vec<SkippedCheckpoint>,
}

/// The folder that holds a node's checkpoints, one file each, named by their Raft log index.
#[derive(Debug)]
pub struct CheckpointDir {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
}

impl CheckpointDir {
    /// Opens the folder, creates it if missing, and removes files whose writing a crash interrupted. The checkpoints in
    /// it are durable on return.
    pub fn open(disk: Arc<dyn Disk>, dir: &Path) -> Result<Self, StoreError> {
        disk.create_dir_all(dir)
            .map_err(|error| StoreError::io("create", dir, error))?;
        for name in disk
            .list(dir)
            .map_err(|error| StoreError::io("list", dir, error))?
        {
            if name.strip_suffix(TMP_SUFFIX).and_then(index_of).is_some() {
                let path = dir.join(name);
                disk.remove(&path)
                    .map_err(|error| StoreError::io("remove", &path, error))?;
            }
        }
        // A process may have died between naming a checkpoint and syncing the folder. The log is about to be purged or
        // reset on the strength of that checkpoint.
        disk.sync_dir(dir)
            .map_err(|error| StoreError::io("sync", dir, error))?;
        Ok(Self::of_existing(disk, dir))
    }

    /// Opens an existing folder without changing anything, for tools that only read it.
    pub fn of_existing(disk: Arc<dyn Disk>, dir: &Path) -> Self {
        Self {
            disk,
            dir: dir.to_path_buf(),
        }
    }

    /// Returns the newest intact checkpoint. Damaged files are left in place and reported. An I/O error is returned,
    /// because falling back to an older checkpoint would hide a failing disk.
    pub fn newest_valid(&self) -> Result<NewestCheckpoint, StoreError> {
        let mut skipped = Vec::new();
        for index in self.list()?.into_iter().rev() {
            match self.read(index) {
                Ok(checkpoint) => {
                    return Ok(NewestCheckpoint {
                        checkpoint: Some(checkpoint),
                        skipped,
                    });
                }
                Err(error @ StoreError::Io { .. }) => return Err(error),
                Err(error) => skipped.push(SkippedCheckpoint { index, error }),
            }
        }
        Ok(NewestCheckpoint {
            checkpoint: None,
            skipped,
        })
    }

    /// Raft log indexes of the stored checkpoints, ascending, damaged ones included.
    pub fn list(&self) -> Result<Vec<u64>, StoreError> {
        let names = self.disk.list(&self.dir);
        let names = names.map_err(|error| StoreError::io("list", &self.dir, error))?;
        let mut indexes: Vec<u64> = names.iter().filter_map(|name| index_of(name)).collect();
        indexes.sort_unstable();
        Ok(indexes)
    }

    /// Whether the file system of the folder takes no new files.
    pub fn is_out_of_inodes(&self) -> bool {
        self.disk.is_out_of_inodes(&self.dir).unwrap_or(false)
    }

    /// Reads and verifies one checkpoint.
    pub fn read(&self, index: u64) -> Result<Checkpoint, StoreError> {
        let path = self.path(index);
        let read = || {
            let file = self.disk.open(&path)?;
            let mut bytes = vec![0; file.len()? as usize];
            file.read_exact_at(&mut bytes, 0)?;
            Ok(bytes)
        };
        let bytes = read().map_err(|error| StoreError::io("read", &path, error))?;
        let checkpoint = Checkpoint::decode(Bytes::from(bytes))?;
        if checkpoint.id.index != index {
            let reason = format!(
                "its index is {}, but its file name says {index}",
                checkpoint.id.index
            );
            return Err(StoreError::decode("the checkpoint", reason));
        }
        Ok(checkpoint)
    }

    /// Returns up to `bytes_max` bytes of a checkpoint's file from `offset` on, and the length of the file. Nothing is
    /// verified; the receiver decodes the whole.
    pub fn read_part(
        &self,
        index: u64,
        offset: u64,
        bytes_max: usize,
    ) -> Result<(Bytes, u64), StoreError> {
        let path = self.path(index);
        let io = |error| StoreError::io("read", &path, error);
        let file = self.disk.open(&path).map_err(io)?;
        let length = file.len().map_err(io)?;
        let left = length.saturating_sub(offset).min(bytes_max as u64);
        let mut bytes = vec![0; left as usize];
        file.read_exact_at(&mut bytes, offset).map_err(io)?;
        Ok((Bytes::from(bytes), length))
    }

    /// Reads some sections of a checkpoint and skips the others, which is cheap even for a large one. Verifies only the
    /// structure; damage is found when the checkpoint is read as a whole.
    pub fn peek(&self, index: u64, tags: &[u32]) -> Result<Checkpoint, StoreError> {
        let path = self.path(index);
        let io = |error| StoreError::io("read", &path, error);
        let fail = |reason: &str| StoreError::decode("the checkpoint", reason.to_owned());
        let file = self.disk.open(&path).map_err(io)?;
        let length = file.len().map_err(io)?;
        let read = |at: u64, bytes: u64| {
            let end = at.checked_add(bytes).filter(|end| *end <= length);
            end.ok_or_else(|| fail("it is cut off"))?;
            let mut buffer = vec![0; bytes as usize];
            file.read_exact_at(&mut buffer, at).map_err(io)?;
            Ok::<_, StoreError>(Bytes::from(buffer))
        };
        let mut head = read(0, HEAD_BYTES as u64)?;
        let is_ours = head.starts_with(MAGIC);
        head.advance(MAGIC.len());
        if !is_ours || head.get_u32_le() != VERSION || head.get_u64_le() != length {
            return Err(fail("magic, version or length is wrong"));
        }
        let id = LogId {
            term: head.get_u64_le(),
            node: head.get_u64_le(),
            index: head.get_u64_le(),
        };
        let mut at = HEAD_BYTES as u64;
        let mut sections = BTreeMap::new();
        for _ in 0..head.get_u32_le() {
            let mut section = read(at, SECTION_HEAD_BYTES as u64)?;
            let (tag, bytes) = (section.get_u32_le(), section.get_u64_le());
            at += SECTION_HEAD_BYTES as u64;
            if tags.contains(&tag) {
                sections.insert(tag, read(at, bytes)?);
            }
            at = at.saturating_add(bytes);
        }
        Ok(Checkpoint { id, sections })
    }

    /// Space of the file system that holds the folder.
    pub fn space(&self) -> Result<DiskSpace, StoreError> {
        let space = self.disk.space(&self.dir);
        space.map_err(|error| StoreError::io("stat", &self.dir, error))
    }

    /// Stores a checkpoint, replacing one of the same index; durable on return. A crash or a failure leaves either the
    /// whole checkpoint or none.
    pub fn write(&self, checkpoint: &Checkpoint) -> Result<(), StoreError> {
        let path = self.path(checkpoint.id.index);
        let tmp = self
            .dir
            .join(format!("{}{TMP_SUFFIX}", name_of(checkpoint.id.index)));
        let write = || {
            let file = self.disk.create(&tmp)?;
            let bytes = checkpoint.encode();
            for (number, part) in (0..).zip(bytes.chunks(SYNC_BYTES as usize)) {
                file.write_all_at(part, number * SYNC_BYTES)?;
                file.sync_data()?;
            }
            self.disk.rename(&tmp, &path)?;
            self.disk.sync_dir(&self.dir)
        };
        write().map_err(|error| {
            // A partial file would only waste space; if this fails, the next open removes it.
            let _ = self.disk.remove(&tmp);
            StoreError::io("write", &path, error)
        })
    }

    /// Deletes a checkpoint. The caller ensures that a newer intact one is stored.
    pub fn remove(&self, index: u64) -> Result<(), StoreError> {
        let path = self.path(index);
        let remove = || {
            self.disk.remove(&path)?;
            self.disk.sync_dir(&self.dir)
        };
        remove().map_err(|error| StoreError::io("remove", &path, error))
    }

    fn path(&self, index: u64) -> PathBuf {
        self.dir.join(name_of(index))
    }
}

fn name_of(index: u64) -> String {
    format!("{PREFIX}{index:020}")
}

fn index_of(name: &str) -> Option<u64> {
    let digits = name.strip_prefix(PREFIX)?;
    if digits.len() != 20 || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    digits.parse().ok()
}

#[cfg(test)]
#[path = "checkpoint_test.rs"]
mod tests;
