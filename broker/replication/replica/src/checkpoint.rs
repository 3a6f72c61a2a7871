//! Checkpoints of this node: taken by the apply task, written by a task of their own.
//!
//! Two kinds share one file format. A *local* checkpoint (with the index manifest) bounds the work
//! of a restart. A *roll* checkpoint stands at the end of a segment; retention turns one into the
//! Raft snapshot before it purges the log up to that point. A checkpoint never covers an entry that
//! is not flushed on this node, since Raft may apply an entry before the local flush.

mod choose;
mod jobs;
mod prune;
mod writer;

use std::{
    collections::BTreeMap,
    path::Path,
    sync::{
        self, Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use raftmq_state::{DecodeError, State};
use raftmq_store::{
    CommitLog, Disk, DiskSpace, LogId, LogPosition, Reserve, StoreError,
    checkpoint::{Checkpoint, CheckpointDir},
    index::{FrozenIndex, QueueIndex},
};

pub(crate) use self::choose::reset_index;
pub use self::writer::CheckpointWriter;

/// Section tags of a checkpoint file. Stable: they are on disk.
mod section {
    /// The state machine.
    pub(super) const STATE: u32 = 1;
    /// Where the log continues.
    pub(super) const POSITION: u32 = 2;
    /// Log id (term, index; little endian) and JSON of the membership in force.
    pub(super) const MEMBERSHIP: u32 = 3;
    /// Names of the index runs; only in local checkpoints.
    pub(super) const INDEX: u32 = 4;
    /// Store timestamp of the newest message, 8 bytes little endian, ms since 1970.
    pub(super) const TIMESTAMP: u32 = 5;
    /// Present when the checkpoint stands at the end of a segment.
    pub(super) const ROLL: u32 = 6;
    /// Present when it came from another node: the local log may end before it, see `install`.
    pub(super) const INSTALLED: u32 = 7;
}

/// Sections from which a roll point is read.
const ROLL_SECTIONS: [u32; 3] = [section::POSITION, section::TIMESTAMP, section::ROLL];

/// Local checkpoints kept, so that a damaged newest one does not cost a full scan.
const LOCAL_KEPT: usize = 2;
/// Minimum space reserved for the next checkpoint. Unit: bytes. A state of 100k queues takes about
/// 10 MB.
const RESERVE_BYTES: u64 = 16 << 20;
/// Space reserved, as a multiple of the newest checkpoint: the new one is written before the one it
/// replaces is removed.
const RESERVE_FACTOR: u64 = 2;
/// At most this fraction of the disk is reserved (1/16), so that the reserve does not fill a small disk.
const RESERVE_PART: u64 = 16;

/// Membership and the id of the entry that set it (`None`: never set).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MembershipRecord {
    /// Term and index of the membership entry.
    pub id: Option<(u64, u64)>,
    /// The membership's JSON; empty when never set.
    pub json: Bytes,
}

/// The decoded content of a checkpoint.
#[derive(Debug)]
pub struct Restored {
    /// Log id of the last entry in it.
    pub id: LogId,
    /// The state machine after that entry.
    pub state: State,
    /// Where the log continues.
    pub position: LogPosition,
    /// Membership in force.
    pub membership: MembershipRecord,
    /// Index manifest; present in local checkpoints.
    pub index_manifest: Option<Bytes>,
    /// Store timestamp of the newest message in it. Unit: ms since 1970; 0 = no message yet.
    pub last_store_timestamp_ms: u64,
    /// Whether it came from another node as a snapshot; the log may not have been moved there yet.
    pub installed: bool,
}

/// A checkpoint to be written.
#[derive(Debug)]
pub struct Job {
    /// Log id of the last entry in it.
    pub id: LogId,
    /// The encoded state.
    pub state: Vec<u8>,
    /// The membership in force there.
    pub membership: MembershipRecord,
    /// The consume queue.
    pub index: FrozenIndex,
    /// Store timestamp of the newest entry in it. Unit: ms since 1970.
    pub last_store_timestamp_ms: u64,
    /// Whether it stands at the end of a segment.
    pub roll: bool,
}

/// A point up to which the log may be purged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RollPoint {
    /// Last log id before the point.
    pub id: LogId,
    /// First address after it: the base of a segment.
    pub physical_offset: u64,
    /// Store timestamp of the newest message before it. Unit: ms since 1970.
    pub last_store_timestamp_ms: u64,
}

/// What is kept in memory about a checkpoint file.
#[derive(Clone, Debug)]
struct Known {
    /// The index manifest, if a restart can begin here.
    manifest: Option<Bytes>,
    /// The point up to which the log can be purged, if this is a roll checkpoint.
    roll: Option<RollPoint>,
    /// Size of the file.
    bytes: u64,
}

/// The checkpoint folder and its content. Shared by the writer, Raft and retention.
#[derive(Debug)]
pub struct Checkpoints {
    dir: CheckpointDir,
    /// By Raft log index; without damaged ones.
    known: Mutex<BTreeMap<u64, Known>>,
    reserve: Reserve,
    /// Size of the newest checkpoint. Unit: bytes.
    newest_bytes: AtomicU64,
    /// Whether one was found damaged and none has been taken since.
    wanted: AtomicBool,
    /// Index of the checkpoint that was verified for the last purge.
    chosen: AtomicU64,
}

fn damaged(section: &str) -> StoreError {
    StoreError::decode(
        "the checkpoint",
        format!("section {section} is missing or damaged"),
    )
}

pub(crate) fn membership_section(record: &MembershipRecord) -> Bytes {
    let mut bytes = Vec::with_capacity(17 + record.json.len());
    let (term, index) = record.id.unwrap_or_default();
    bytes.push(u8::from(record.id.is_some()));
    bytes.extend_from_slice(&term.to_le_bytes());
    bytes.extend_from_slice(&index.to_le_bytes());
    bytes.extend_from_slice(&record.json);
    Bytes::from(bytes)
}

fn decode_membership_section(bytes: &Bytes) -> Option<MembershipRecord> {
    let (flag, rest) = bytes.split_first()?;
    let (term, rest) = rest.split_first_chunk::<8>()?;
    let (index, json) = rest.split_first_chunk::<8>()?;
    let id = (*flag != 0).then(|| (u64::from_le_bytes(*term), u64::from_le_bytes(*index)));
    Some(MembershipRecord {
        id,
        json: Bytes::copy_from_slice(json),
    })
}

/// Builds a checkpoint from an encoded state, its membership and its newest store timestamp.
pub fn checkpoint_at(
    position: &LogPosition,
    (state, membership, last_store_timestamp_ms): (Vec<u8>, &MembershipRecord, u64),
) -> Checkpoint {
    let timestamp = last_store_timestamp_ms.to_le_bytes();
    let sections = [
        (section::STATE, Bytes::from(state)),
        (section::POSITION, Bytes::from(position.encode())),
        (section::MEMBERSHIP, membership_section(membership)),
        (section::TIMESTAMP, Bytes::copy_from_slice(&timestamp)),
    ];
    Checkpoint {
        id: position.id,
        sections: BTreeMap::from(sections),
    }
}

/// Marks a checkpoint as one at which a segment begins, so that it is kept for as long as the log begins there.
pub(crate) fn mark_as_roll(checkpoint: &mut Checkpoint) {
    checkpoint.sections.insert(section::ROLL, Bytes::new());
}

/// Decodes all sections of `checkpoint`.
///
/// # Errors
/// When a section is missing or damaged, or a later release has written the state.
pub fn restore(checkpoint: &Checkpoint) -> Result<Restored, StoreError> {
    let section = |tag, name| checkpoint.sections.get(&tag).ok_or_else(|| damaged(name));
    let state = State::decode(section(section::STATE, "state")?).map_err(undecoded)?;
    let position = position_of(checkpoint)?;
    let membership = membership_of(checkpoint)?;
    let index_manifest = checkpoint.sections.get(&section::INDEX).cloned();
    let timestamp = section(section::TIMESTAMP, "timestamp")?.first_chunk::<8>();
    let timestamp = timestamp.ok_or_else(|| damaged("timestamp"))?;
    Ok(Restored {
        id: position.id,
        state,
        position,
        membership,
        index_manifest,
        last_store_timestamp_ms: u64::from_le_bytes(*timestamp),
        installed: checkpoint.sections.contains_key(&section::INSTALLED),
    })
}

/// Tells a damaged state from one that a later release has written.
fn undecoded(error: DecodeError) -> StoreError {
    const WHAT: &str = "the state in a checkpoint";
    let reason = error.to_string();
    match error {
        DecodeError::NeedsLevel { .. } => StoreError::LaterRelease { what: WHAT, reason },
        _ => StoreError::decode(WHAT, reason),
    }
}

/// Returns the membership in force at `checkpoint`.
///
/// # Errors
/// When the section is missing or damaged.
pub(crate) fn membership_of(checkpoint: &Checkpoint) -> Result<MembershipRecord, StoreError> {
    let section = checkpoint.sections.get(&section::MEMBERSHIP);
    section
        .and_then(decode_membership_section)
        .ok_or_else(|| damaged("membership"))
}

fn position_of(checkpoint: &Checkpoint) -> Result<LogPosition, StoreError> {
    let section = checkpoint.sections.get(&section::POSITION);
    LogPosition::decode(section.ok_or_else(|| damaged("position"))?)
}

fn roll_point(checkpoint: &Checkpoint) -> Option<RollPoint> {
    checkpoint.sections.get(&section::ROLL)?;
    let position = position_of(checkpoint).ok()?;
    let timestamp = checkpoint
        .sections
        .get(&section::TIMESTAMP)?
        .first_chunk::<8>()?;
    Some(RollPoint {
        id: position.id,
        physical_offset: position.end_physical,
        last_store_timestamp_ms: u64::from_le_bytes(*timestamp),
    })
}

impl Known {
    fn of(checkpoint: &Checkpoint, bytes: u64) -> Self {
        Self {
            // Copied: a section is a slice that would keep the whole checkpoint in memory.
            manifest: (checkpoint.sections.get(&section::INDEX))
                .map(|manifest| Bytes::copy_from_slice(manifest)),
            roll: roll_point(checkpoint),
            bytes,
        }
    }
}

impl Checkpoints {
    /// Opens the folder and reads what each checkpoint in it can be used for.
    ///
    /// # Errors
    /// When the folder cannot be read.
    pub fn open(disk: Arc<dyn Disk>, dir: &Path) -> Result<Self, StoreError> {
        let reserve_dir = dir;
        let dir = CheckpointDir::open(Arc::clone(&disk), dir)?;
        let mut known = BTreeMap::new();
        let mut newest_bytes = 0;
        let mut locals = 0;
        for index in dir.list()?.into_iter().rev() {
            // A restart begins from one of the newest. Of the others, which may be as many as there
            // are segments, only the roll point is needed; they are verified before a purge.
            let found = if locals < LOCAL_KEPT {
                dir.read(index)
            } else {
                dir.peek(index, &ROLL_SECTIONS)
            };
            let found = found.and_then(|found| Ok((found, dir.read_part(index, 0, 0)?.1)));
            match found {
                Ok((checkpoint, bytes)) => {
                    newest_bytes = newest_bytes.max(checkpoint.encoded_bytes() as u64);
                    let one = Known::of(&checkpoint, bytes);
                    locals += usize::from(one.manifest.is_some());
                    known.insert(index, one);
                }
                Err(error) if error.is_shortage() => return Err(error),
                Err(error) => tracing::warn!(index, %error, "skipping a damaged checkpoint"),
            }
        }
        Ok(Self {
            dir,
            known: Mutex::new(known),
            reserve: Reserve::open(disk, reserve_dir)?,
            newest_bytes: AtomicU64::new(newest_bytes),
            wanted: AtomicBool::new(false),
            chosen: AtomicU64::new(0),
        })
    }

    /// Returns the space of the file system that holds the folder.
    ///
    /// # Errors
    /// When the file system does not say.
    pub fn space(&self) -> Result<DiskSpace, StoreError> {
        self.dir.space()
    }

    /// Whether the file system that holds the folder takes no new files.
    pub fn is_out_of_inodes(&self) -> bool {
        self.dir.is_out_of_inodes()
    }

    /// Returns how many bytes to reserve on a disk with this space. The reserve is released for a
    /// checkpoint and taken again afterwards.
    pub fn reserve_bytes(&self, space: &DiskSpace) -> u64 {
        let newest = self.newest_bytes.load(Ordering::Relaxed);
        let wanted = RESERVE_BYTES.max(newest.saturating_mul(RESERVE_FACTOR));
        wanted.min(space.total_bytes() / RESERVE_PART)
    }

    /// Reserves space for the next checkpoint, as far as the disk has it. Blocks for a write of
    /// some MiB when the reserve was spent.
    pub fn hold_reserve(&self) {
        let held = self
            .space()
            .and_then(|space| self.reserve.hold(self.reserve_bytes(&space)));
        if let Err(error) = held {
            tracing::warn!(%error, "failed to reserve space for checkpoints");
        }
    }

    fn known(&self) -> MutexGuard<'_, BTreeMap<u64, Known>> {
        self.known.lock()
    }

    /// Returns the newest intact checkpoint from which a restart can begin.
    ///
    /// # Errors
    /// When a later release has written it. A start from an older one would delete the consume queue of
    /// that release, and still fail where the log needs that release.
    pub fn newest(&self) -> Result<Option<Restored>, StoreError> {
        let locals = newest_locals(&self.known());
        for index in locals {
            match self.dir.read(index).and_then(|read| restore(&read)) {
                Ok(restored) => return Ok(Some(restored)),
                Err(error @ StoreError::LaterRelease { .. }) => return Err(error),
                Err(error) => tracing::warn!(index, %error, "skipping a damaged checkpoint"),
            }
        }
        Ok(None)
    }

    /// Returns the position from which the log must be verified when a restart begins from
    /// `restored`. The log may end before an installed checkpoint: then this is the position of the
    /// checkpoint before it, if that can be read.
    #[must_use]
    pub fn verified_position(&self, restored: &Restored) -> Option<LogPosition> {
        if !restored.installed {
            return Some(restored.position.clone());
        }
        let locals = newest_locals(&self.known());
        let older = locals
            .into_iter()
            .filter(|index| *index < restored.id.index);
        older
            .filter_map(|index| self.dir.read(index).ok())
            .find(|before| !before.sections.contains_key(&section::INSTALLED))
            .and_then(|before| position_of(&before).ok())
    }

    /// Returns the points up to which the log may be purged, oldest first.
    #[must_use]
    pub fn rolls(&self) -> Vec<RollPoint> {
        self.known()
            .values()
            .filter_map(|known| known.roll)
            .collect()
    }

    /// Verifies that the checkpoint at `index` can be the snapshot that replaces purged entries; a
    /// damaged one is no longer a roll point. The checkpoint is then kept until another one is verified
    /// or the log begins after it.
    ///
    /// # Errors
    /// When it does not exist or is damaged.
    pub fn verify(&self, index: u64) -> Result<(), StoreError> {
        self.chosen.store(index, Ordering::SeqCst);
        let verified = self.dir.read(index).and_then(|read| restore(&read));
        verified
            .map(|_| ())
            .inspect_err(|error| self.found_damaged(index, error))
    }

    /// Reads the checkpoint at `index`.
    ///
    /// # Errors
    /// When it does not exist or is damaged.
    #[cfg(any(test, feature = "testing"))]
    pub fn read(&self, index: u64) -> Result<Checkpoint, StoreError> {
        self.dir.read(index)
    }

    /// Stores a checkpoint that came from another node as a snapshot, with the manifest of the
    /// index that now begins there. Raft moves the log there only afterwards: a restart in between
    /// finds a log that ends before its newest checkpoint, and moves it then.
    pub fn install(&self, mut checkpoint: Checkpoint, manifest: Vec<u8>) -> Result<(), StoreError> {
        let sections = &mut checkpoint.sections;
        sections.insert(section::INDEX, Bytes::from(manifest));
        sections.insert(section::INSTALLED, Bytes::new());
        self.store(&checkpoint)
    }

    fn store(&self, checkpoint: &Checkpoint) -> Result<(), StoreError> {
        self.reserve.retry_on_full(|| self.dir.write(checkpoint))?;
        let bytes = checkpoint.encoded_bytes() as u64;
        self.newest_bytes.store(bytes, Ordering::Relaxed);
        self.known()
            .insert(checkpoint.id.index, Known::of(checkpoint, bytes));
        Ok(())
    }

    /// Writes a checkpoint. The log must be flushed up to its index.
    pub fn write(&self, job: Job, log: &CommitLog, index: &QueueIndex) -> Result<(), StoreError> {
        if !is_flushed(log, job.id.index) {
            let what = format!("entry {} of a checkpoint is not flushed", job.id.index);
            return Err(StoreError::Failed(what));
        }
        let position = log.position_at(job.id.index)?;
        let written = self
            .reserve
            .retry_on_full(|| index.write_frozen(&job.index));
        let manifest = match written {
            Ok(manifest) => manifest,
            // Without its index, a restart cannot begin from it, but the log can be purged up to
            // it, which is what a full disk needs.
            Err(error) if job.roll => {
                tracing::error!(index = job.id.index, %error, "failed to write the index of a checkpoint");
                None
            }
            Err(error) => return Err(error),
        };
        if manifest.is_none() && !job.roll {
            return Ok(());
        }
        let content = (job.state, &job.membership, job.last_store_timestamp_ms);
        let mut checkpoint = checkpoint_at(&position, content);
        let sections = &mut checkpoint.sections;
        if let Some(manifest) = manifest {
            sections.insert(section::INDEX, Bytes::from(manifest));
        }
        if job.roll {
            sections.insert(section::ROLL, Bytes::new());
        }
        self.store(&checkpoint)?;
        self.prune(log.purged_id().map(|id| id.index))?;
        self.retire_runs(index)
    }

    /// Lets the index delete run files that are named by no checkpoint from which a restart may begin.
    fn retire_runs(&self, index: &QueueIndex) -> Result<(), StoreError> {
        let manifests: Vec<Bytes> = {
            let known = self.known();
            let locals = newest_locals(&known).into_iter();
            locals
                .filter_map(|index| known.get(&index)?.manifest.clone())
                .collect()
        };
        index.retire(&manifests).map(|_| ())
    }
}

/// Returns the newest checkpoints from which a restart can begin, newest first. Older ones may name
/// run files that were deleted.
fn newest_locals(known: &BTreeMap<u64, Known>) -> Vec<u64> {
    known
        .iter()
        .rev()
        .filter(|(_, known)| known.manifest.is_some())
        .map(|(index, _)| *index)
        .take(LOCAL_KEPT)
        .collect()
}

/// Returns whether the entry at `index` would survive a crash.
fn is_flushed(log: &CommitLog, index: u64) -> bool {
    log.flushed_index().is_some_and(|flushed| flushed >= index)
}

#[cfg(test)]
#[path = "checkpoint_test.rs"]
mod tests;
