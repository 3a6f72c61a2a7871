//! The archive of a broker name: its committed log in object storage, from which a new group can be restored as of any
//! moment. `docs/internals/archive.md` has the reasons for this design.
//!
//! ```text
//!  upload/ ──────────► repository ◄────── plan ──► reader ──► restore, standby, replay
//!  leader: slices,     objects of one     timeline, base
//!  bases, upkeep       broker name        and end
//!                          │
//!                      envelope, cloud    compression and encryption; S3, GCS, Azure or a folder
//! ```
//!
//! Invariants:
//! - A1: only committed entries are uploaded, so whoever uploads a range of a timeline uploads the same entries.
//! - A2: the log is complete in the bucket up to every mark and backup, from the base before it.
//! - A3: a slice is deleted only below the floor and outside of all backups, or inside a larger slice.
//! - A4: a group writes and deletes only in a timeline whose end is in its own log, as far as it can compare them.
//! - A5: no object with an entry from before feature level 21 is compressed, so earlier releases can restore their logs.

mod chain;
mod choice;
mod cloud;
mod compression;
mod disk_limits;
mod envelope;
mod error;
mod object;
mod outline;
mod plan;
mod reader;
mod replay;
mod repository;
mod restore;
mod standby;
mod store_options;
mod task;
mod timeline;
mod upload;
mod verify;

pub use self::repository::check_keys;
pub use self::{
    disk_limits::DiskLimits,
    error::{ArchiveError, LastPoint},
    object::{Backup, Base, BranchPoint, Gap, check_backup_name},
    outline::{Outline, Window},
    plan::{End, Goal, Plan, Source},
    replay::{Replay, Replayed},
    repository::Archive,
    restore::{Progress, Restored, Target, restore},
    standby::follow,
    timeline::Timeline,
    upload::Archiver,
    verify::Stretch,
};
