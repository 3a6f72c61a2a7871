//! The store of a RaftMQ broker: the Raft log that is the commit log, votes, checkpoints and the
//! consume queue index. Synchronous; every file goes through [`disk::Disk`]; it starts no threads.
//!
//! The log: [`CommitLog`] appends and reads entries; [`Flusher`] and [`Preallocator`] are driven by
//! one thread each. Reading order for newcomers: `record.rs` (the bytes), `append.rs`, `flush.rs`
//! (group commit), `recover.rs` (what a restart trusts and why).
//!
//! Invariants:
//! - S1: entries whose completion got `Ok` under [`FlushPolicy::Sync`] survive a crash.
//! - S2: replicas with the same header CRC at an address hold the same bytes up to there.
//! - S3: recovery cuts only bytes that were never synced. Any other damage is refused, and repaired
//!   from peers ([`Survey`], [`Mender`]) or, if that is impossible, given up under S5.
//! - S4: after a failed write or sync, nothing more is acknowledged.
//! - S5: before a synced end is given up, it is durably recorded that the node must not vote.

pub mod checkpoint;
pub mod discard;
pub mod disk;
pub mod error;
pub mod index;
pub mod keys;
pub mod timer;

mod append;
mod behind;
mod blocks;
mod cached;
mod clock_step;
mod commit_log;
mod config;
mod cut;
mod dump;
mod extend;
mod flush;
mod flush_queue;
mod gap;
mod identity;
mod live_damage;
mod log_state;
mod mender;
mod noted_damage;
mod offline;
mod open_segments;
mod page_sums;
mod part;
mod pinned;
mod position;
mod prealloc;
mod range;
mod read;
mod record;
mod recover;
mod removed;
mod reserve;
mod restoring;
mod rival;
mod scrub;
mod segment;
mod segment_files;
mod set_aside;
mod shrink;
mod slice;
mod space;
mod sparse;
mod survey;
#[cfg(test)]
mod survey_tests;
mod survivor;
mod sync;
mod tail;
mod truncated;
mod varint;
mod verified;
mod vote;
mod zero_fill;

#[cfg(test)]
mod test_disk;

#[cfg(feature = "interleavings")]
#[cfg(test)]
mod interleavings_tests;

#[cfg(test)]
mod log_tests;

#[cfg(test)]
mod recover_tests;

#[cfg(test)]
mod repair_tests;

pub use cached::CachedReader;
pub use clock_step::ClockStep;
pub use commit_log::{CommitLog, Completion};
pub use config::{FlushPolicy, LogConfig};
pub use cut::PurgedSegments;
pub use discard::{begin_to_discard_log, discard_log};
pub use disk::{Disk, DiskFile, DiskLock, DiskSpace, FileId, ReadOnlyDisk, RealDisk};
pub use dump::{dump, synced_watermark};
pub use error::StoreError;
pub use flush::{FlushOutcome, Flusher};
pub use identity::{
    FORMAT_VERSION, Identity, check_log_present, forget_formation, lock_folder, note_log,
    read_formation, read_secret_agreed, write_formation, write_secret_agreed,
};
pub use live_damage::LiveDamage;
pub use mender::{Damage, Mender, Taken};
pub use noted_damage::NotedDamage;
pub use offline::{DamagedRange, EntryView, OfflineLog, ReadOn};
pub use part::SavedRole;
pub use pinned::PinnedDisk;
pub use position::LogPosition;
pub use prealloc::{PreallocOutcome, Preallocator};
pub use range::{RangeAnswer, RangeRequest, RangeSource};
pub use record::{EntryKind, HEADER_BYTES, LogId, NewEntry, PAYLOAD_BYTES_MAX, StoredEntry};
pub use recover::{RecoveryReport, TornEnd};
pub use removed::{Removal, SegmentWatch};
pub use reserve::Reserve;
pub use restoring::{Promotion, Restoring, check_restored, has_data};
pub use rival::{note_rival, noted_rival};
pub use scrub::{Scrub, Scrubbed};
pub use set_aside::{begin_to_set_aside, is_setting_aside, set_aside};
pub use slice::{Boundary, decode_slice};
pub use space::Space;
pub use survey::{Found, Survey};
pub use survivor::{LogEnd, Recovery, check_recovered};
pub use vote::{VOTE_BYTES_MAX, end_guard, has_log};
