//! The file `vote`: the Raft vote, the durable marks of the log (what was purged, where it begins) and
//! the hints (committed, synced). Each has two slots, written in turn:
//!
//! ```text
//!   block 0, 1   vote        block 2, 3   hints        block 4, 5   marks     (4 KiB blocks)
//!   slot: magic u32 | length u32 | sequence u64 | content (at most 488) | crc32c u32  = 512 B
//! ```
//! Each slot has a block of its own, so a torn block damages only one of the two. A durable save writes
//! and syncs one slot, then the other, so that the newest value survives damage to either: falling back
//! to an older vote could mean a second vote in the same term. Unsynced hints all go into one slot until
//! it is synced, and then into the other, so that a crash cannot tear both.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::behind::is_bad_sector;
use crate::disk::{Disk, DiskFile};
use crate::error::StoreError;
use crate::identity::lock_folder;
use crate::record::{LogId, u32_at, u64_at};

/// Largest vote, in bytes.
pub const VOTE_BYTES_MAX: usize = 64;

pub(crate) const FILE_NAME: &str = "vote";
const BLOCK_BYTES: u64 = 4096;
/// Three pairs of slots, each slot in a block of its own.
const FILE_BYTES: u64 = 6 * BLOCK_BYTES;
const SLOT_BYTES: usize = 512;
const HEAD_BYTES: usize = 16;
const MAGIC_VERSION: [u8; 4] = *b"RMV\x01";

/// Facts about the log that must not be lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Marks {
    /// The last purged entry.
    pub(crate) purged: Option<LogId>,
    /// Address where the log begins: base of its first segment.
    pub(crate) start_physical: u64,
    /// CRC of the header before that address.
    pub(crate) start_crc: u32,
    /// A reset has begun: all segments found belong to the log before it.
    pub(crate) resetting: bool,
    /// Entries that this node may have acknowledged are lost: it must not vote until it has them again (S5).
    pub(crate) guarded: bool,
}

/// Facts that help at a restart, but may be outdated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Hints {
    /// The last entry known to be committed.
    pub(crate) committed: Option<LogId>,
    /// Everything below this address was synced, so damage there is corruption and not a torn end.
    pub(crate) synced_physical: u64,
    /// Most bytes after the synced part that were ever written without a sync.
    pub(crate) unsynced_bytes_max: u64,
}

/// The open vote file, and its content.
#[derive(Debug)]
pub(crate) struct VoteFile {
    path: PathBuf,
    file: Arc<dyn DiskFile>,
    vote: Option<Vec<u8>>,
    marks: Marks,
    hints: Hints,
    sequences: [u64; 3],
    /// The hints slot whose last write may not be synced yet; the other slot is durable.
    lazy_slot: u64,
    /// Offsets of slots whose block could not be read. Such a block must be rewritten as a whole.
    unreadable: Vec<u64>,
}

#[derive(Debug, Clone, Copy)]
enum Pair {
    Vote = 0,
    Hints = 1,
    Marks = 2,
}

/// Whether a log was ever opened in `dir`. The vote file is the first file that is created.
pub fn has_log(disk: &dyn Disk, dir: &Path) -> Result<bool, StoreError> {
    let path = dir.join(FILE_NAME);
    disk.exists(&path)
        .map_err(|source| StoreError::io("look for", &path, source))
}

/// Lets the node of a stopped broker vote again although its log lacks entries that it may have acknowledged (S5), on
/// the decision of an operator. Returns false if it was allowed to vote anyway.
///
/// # Errors
/// When the folder is in use or holds no log.
pub fn end_guard(disk: &dyn Disk, dir: &Path) -> Result<bool, StoreError> {
    let _lock = lock_folder(disk, dir)?;
    let mut vote = VoteFile::open(disk, dir, false)?;
    let was_guarded = vote.marks().guarded;
    if was_guarded {
        vote.set_guarded(false)?;
    }
    Ok(was_guarded)
}

impl VoteFile {
    /// Opens the file. Creates it only with `may_create`, that is in a folder without segments.
    pub(crate) fn open(disk: &dyn Disk, dir: &Path, may_create: bool) -> Result<Self, StoreError> {
        let path = dir.join(FILE_NAME);
        let io = |source| StoreError::io("open", &path, source);
        let found = if disk.exists(&path).map_err(io)? {
            let file = disk.open(&path).map_err(io)?;
            (file.len().map_err(io)? >= FILE_BYTES).then_some(file)
        } else {
            None
        };
        let was_found = found.is_some();
        let file = match found {
            Some(file) => file,
            // A file that is too short was being created when the process ended.
            None if may_create => {
                let file = disk.create(&path).map_err(io)?;
                initialise(disk, dir, file.as_ref()).map_err(io)?;
                file
            }
            None => {
                return Err(corrupt(
                    "the file is missing or cut short, though a log exists",
                ));
            }
        };
        let mut opened = Self {
            path: path.clone(),
            file,
            vote: None,
            marks: Marks::default(),
            hints: Hints::default(),
            sequences: [0; 3],
            lazy_slot: 0,
            unreadable: Vec::new(),
        };
        opened.vote = opened.load(Pair::Vote)?.content;
        let hints = opened.load(Pair::Hints)?;
        opened.lazy_slot = hints.may_be_under_way;
        if let Some(bytes) = hints.content {
            opened.hints = Hints::decode(&bytes)?;
        }
        if let Some(bytes) = opened.load(Pair::Marks)?.content {
            opened.marks = Marks::decode(&bytes)?;
        }
        // A file that was never used may exist only in the page cache: its creation was interrupted, or its sync failed.
        let is_unused = opened.sequences == [0; 3] && opened.unreadable.is_empty();
        if may_create && was_found && is_unused {
            initialise(disk, dir, opened.file.as_ref()).map_err(io)?;
        }
        Ok(opened)
    }

    /// The saved vote.
    pub(crate) fn vote(&self) -> Option<&[u8]> {
        self.vote.as_deref()
    }

    /// The saved marks.
    pub(crate) fn marks(&self) -> Marks {
        self.marks
    }

    /// The most recent hints.
    pub(crate) fn hints(&self) -> Hints {
        self.hints
    }

    /// Saves a vote; durable on return.
    pub(crate) fn save_vote(&mut self, vote: &[u8]) -> Result<(), StoreError> {
        if vote.len() > VOTE_BYTES_MAX {
            return Err(StoreError::TooLarge {
                what: "vote",
                size: vote.len() as u64,
                max: VOTE_BYTES_MAX as u64,
            });
        }
        self.save_durably(Pair::Vote, vote)?;
        self.vote = Some(vote.to_vec());
        Ok(())
    }

    /// Saves the marks; durable on return.
    pub(crate) fn save_marks(&mut self, marks: Marks) -> Result<(), StoreError> {
        self.save_durably(Pair::Marks, &marks.encode())?;
        self.marks = marks;
        Ok(())
    }

    /// Saves whether the node may not vote; durable on return.
    pub(crate) fn set_guarded(&mut self, guarded: bool) -> Result<(), StoreError> {
        self.save_marks(Marks {
            guarded,
            ..self.marks
        })
    }

    /// Saves where the log begins. Keeps the saved `guarded`, which is not the caller's to change.
    pub(crate) fn save_start(&mut self, marks: Marks) -> Result<(), StoreError> {
        self.save_marks(Marks {
            guarded: self.marks.guarded,
            ..marks
        })
    }

    /// Saves the vote and marks that were found once more. After a process was killed, or a sync failed, they may exist
    /// only in the page cache. If the node acted on them and a power cut then removed them, it could vote twice in the
    /// same term.
    pub(crate) fn save_again(&mut self) -> Result<(), StoreError> {
        if let Some(vote) = self.vote.clone() {
            self.save_durably(Pair::Vote, &vote)?;
        }
        if self.sequences[Pair::Marks as usize] > 0 {
            self.save_durably(Pair::Marks, &self.marks.encode())?;
        }
        Ok(())
    }

    /// Writes the hints without a sync.
    pub(crate) fn write_hints(&mut self, hints: Hints) -> Result<(), StoreError> {
        self.sequences[Pair::Hints as usize] += 1;
        self.write_slot(Pair::Hints, self.lazy_slot, &hints.encode())?;
        self.hints = hints;
        Ok(())
    }

    /// Saves the hints with one sync; durable on return. If that copy is damaged later, older hints are found.
    pub(crate) fn sync_hints(&mut self, hints: Hints) -> Result<(), StoreError> {
        self.write_hints(hints)?;
        self.sync()?;
        self.lazy_slot = 1 - self.lazy_slot;
        Ok(())
    }

    /// Saves the hints in both copies; durable on return.
    pub(crate) fn save_hints(&mut self, hints: Hints) -> Result<(), StoreError> {
        self.save_durably(Pair::Hints, &hints.encode())?;
        self.hints = hints;
        Ok(())
    }

    fn save_durably(&mut self, pair: Pair, content: &[u8]) -> Result<(), StoreError> {
        self.sequences[pair as usize] += 1;
        let first = match pair {
            // The last content of this slot may not be synced yet.
            Pair::Hints => self.lazy_slot,
            Pair::Vote | Pair::Marks => self.sequences[pair as usize] % 2,
        };
        for slot in [first, 1 - first] {
            self.write_slot(pair, slot, content)?;
            self.sync()?;
        }
        Ok(())
    }

    fn sync(&self) -> Result<(), StoreError> {
        self.file
            .sync_data()
            .map_err(|source| StoreError::io("fdatasync", &self.path, source))
    }

    fn write_slot(&self, pair: Pair, slot: u64, content: &[u8]) -> Result<(), StoreError> {
        let mut bytes = vec![0; SLOT_BYTES];
        bytes[0..4].copy_from_slice(&MAGIC_VERSION);
        bytes[4..8].copy_from_slice(&(content.len() as u32).to_le_bytes());
        bytes[8..16].copy_from_slice(&self.sequences[pair as usize].to_le_bytes());
        bytes[HEAD_BYTES..HEAD_BYTES + content.len()].copy_from_slice(content);
        let crc = crc32c::crc32c(&bytes[..SLOT_BYTES - 4]);
        bytes[SLOT_BYTES - 4..].copy_from_slice(&crc.to_le_bytes());
        let at = slot_at(pair, slot);
        if self.unreadable.contains(&at) {
            bytes.resize(BLOCK_BYTES as usize, 0);
        }
        self.file
            .write_all_at(&bytes, at)
            .map_err(|source| StoreError::io("write", &self.path, source))
    }

    /// Reads the newest intact value of a pair.
    fn load(&mut self, pair: Pair) -> Result<Loaded, StoreError> {
        let mut newest: Option<(u64, Vec<u8>, u64)> = None;
        let mut damaged = Vec::new();
        for slot in 0..2 {
            let (mut bytes, at) = ([0; SLOT_BYTES], slot_at(pair, slot));
            // Read twice, because an error may be temporary.
            let read = self.file.read_exact_at(&mut bytes, at);
            match read.or_else(|_| self.file.read_exact_at(&mut bytes, at)) {
                Err(error) if is_bad_sector(&error) => {
                    self.unreadable.push(at);
                    damaged.push(slot);
                    continue;
                }
                read => read.map_err(|source| StoreError::io("read", &self.path, source))?,
            }
            if bytes.iter().all(|byte| *byte == 0) {
                continue;
            }
            let Some((sequence, content)) = parse_slot(&bytes) else {
                damaged.push(slot);
                continue;
            };
            if newest.as_ref().is_none_or(|(best, ..)| sequence > *best) {
                newest = Some((sequence, content.to_vec(), slot));
            }
        }
        let may_be_under_way = (damaged.first().copied())
            .or(newest.as_ref().map(|(.., slot)| *slot))
            .unwrap_or(0);
        if newest.is_none() && damaged.len() == 2 {
            return Err(corrupt(match pair {
                Pair::Vote => "both copies of the vote are damaged; give this node a new id",
                Pair::Hints => "both copies of the hints are damaged",
                Pair::Marks => "both copies of the marks are damaged",
            }));
        }
        // One damaged slot and one empty one: the very first save was torn, and so was never acknowledged.
        let content = newest.map(|(sequence, content, _)| {
            // The next save begins with the slot that may be torn, so that the other one stays intact.
            let is_its_turn = (sequence + 1) % 2 == may_be_under_way;
            self.sequences[pair as usize] = sequence + u64::from(!is_its_turn);
            content
        });
        Ok(Loaded {
            content,
            may_be_under_way,
        })
    }
}

/// Fills the file with empty slots; its content, length and name are durable on return.
fn initialise(disk: &dyn Disk, dir: &Path, file: &dyn DiskFile) -> std::io::Result<()> {
    file.write_all_at(&vec![0; FILE_BYTES as usize], 0)?;
    file.sync_data()?;
    disk.sync_dir(dir)
}

/// Content of a pair of slots.
struct Loaded {
    content: Option<Vec<u8>>,
    /// The slot that a killed process may have left only in the page cache: a torn one, or else the newest one. The
    /// other one is durable.
    may_be_under_way: u64,
}

impl Marks {
    fn encode(&self) -> Vec<u8> {
        let mut bytes = encode_id(self.purged);
        bytes.extend_from_slice(&self.start_physical.to_le_bytes());
        bytes.extend_from_slice(&self.start_crc.to_le_bytes());
        bytes.extend_from_slice(&u32::from(self.resetting).to_le_bytes());
        if self.guarded {
            // A longer form, so that versions that do not know the guard refuse the file.
            bytes.extend_from_slice(&1_u32.to_le_bytes());
        }
        bytes
    }

    fn decode(bytes: &[u8]) -> Result<Self, StoreError> {
        if bytes.len() != 48 && bytes.len() != 52 {
            return Err(StoreError::decode(
                "marks of the log",
                "the length does not match",
            ));
        }
        Ok(Self {
            purged: decode_id(bytes),
            start_physical: u64_at(bytes, 32),
            start_crc: u32_at(bytes, 40),
            resetting: u32_at(bytes, 44) != 0,
            guarded: bytes.len() == 52 && u32_at(bytes, 48) != 0,
        })
    }
}

impl Hints {
    fn encode(&self) -> Vec<u8> {
        let mut bytes = encode_id(self.committed);
        bytes.extend_from_slice(&self.synced_physical.to_le_bytes());
        bytes.extend_from_slice(&self.unsynced_bytes_max.to_le_bytes());
        bytes
    }

    fn decode(bytes: &[u8]) -> Result<Self, StoreError> {
        if bytes.len() != 48 {
            return Err(StoreError::decode(
                "hints of the log",
                "the length does not match",
            ));
        }
        Ok(Self {
            committed: decode_id(bytes),
            synced_physical: u64_at(bytes, 32),
            unsynced_bytes_max: u64_at(bytes, 40),
        })
    }
}

fn parse_slot(bytes: &[u8; SLOT_BYTES]) -> Option<(u64, &[u8])> {
    if bytes[..4] != MAGIC_VERSION
        || crc32c::crc32c(&bytes[..SLOT_BYTES - 4]) != u32_at(bytes, SLOT_BYTES - 4)
    {
        return None;
    }
    let content = bytes[HEAD_BYTES..SLOT_BYTES - 4].get(..u32_at(bytes, 4) as usize)?;
    Some((u64_at(bytes, 8), content))
}

fn slot_at(pair: Pair, slot: u64) -> u64 {
    (pair as u64 * 2 + slot) * BLOCK_BYTES
}

fn encode_id(id: Option<LogId>) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(48);
    bytes.extend_from_slice(&u64::from(id.is_some()).to_le_bytes());
    let id = id.unwrap_or_default();
    for number in [id.term, id.node, id.index] {
        bytes.extend_from_slice(&number.to_le_bytes());
    }
    bytes
}

fn decode_id(bytes: &[u8]) -> Option<LogId> {
    (u64_at(bytes, 0) != 0).then(|| LogId {
        term: u64_at(bytes, 8),
        node: u64_at(bytes, 16),
        index: u64_at(bytes, 24),
    })
}

fn corrupt(reason: &str) -> StoreError {
    StoreError::Corrupt {
        segment: FILE_NAME.to_owned(),
        physical_offset: 0,
        reason: reason.to_owned(),
    }
}

#[cfg(test)]
#[path = "vote_test.rs"]
mod tests;
