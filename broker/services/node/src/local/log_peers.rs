//! What members ask each other about their logs and disks.

use std::fmt::Debug;

use bytes::Bytes;
use futures::future::BoxFuture;
use raftmq_replica::{disk_guard::room, raft::ForwardError};
use raftmq_telemetry::problem::{Problem, Reason};
use tokio::time::Instant;

use super::Node;
use crate::{
    access::{Action, Operation, Permission},
    error::Error,
};

/// What a leader asks other members about their logs.
pub trait LogPeers: Debug + Send + Sync {
    /// Returns the first offset of a queue in a member's log; `None` if its disk is too busy to tell.
    fn min_offset<'a>(
        &'a self,
        member: u64,
        topic: &'a str,
        queue_id: u32,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<Option<u64>, ForwardError>>;

    /// Returns the address at which a member's log begins, if it tells.
    fn log_start(&self, member: u64, deadline: Instant) -> BoxFuture<'_, Option<u64>>;

    /// Returns how full a member's disk is, if it tells.
    fn disk(&self, member: u64, deadline: Instant) -> BoxFuture<'_, Option<DiskReport>>;

    /// Returns what a member's log can still take, if it tells.
    fn room(&self, member: u64, deadline: Instant) -> BoxFuture<'_, Option<RoomReport>>;

    /// Returns what decides how well a member would lead, if it tells.
    fn standing(&self, member: u64, deadline: Instant) -> BoxFuture<'_, Option<Standing>>;

    /// Has the leader give back the messages of an encoded take. Returns whether it has.
    fn give_back(&self, leader: u64, take: Bytes, deadline: Instant) -> BoxFuture<'_, bool>;

    /// Has the leader store a pack. Returns how many entries must be applied to have it.
    fn store_pack<'a>(
        &'a self,
        leader: u64,
        pack: &'a StorePack,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<u64, Error>>;
}

/// What a member tells about its disk.
#[derive(Clone, Copy, Debug)]
pub struct DiskReport {
    /// Whether it would refuse messages as the leader.
    pub is_full: bool,
    pub free_bytes: u64,
    /// The size of the volume; 0 if it is unknown.
    pub volume_bytes: u64,
}

impl DiskReport {
    pub fn new(is_full: bool, free_bytes: u64) -> Self {
        Self {
            is_full,
            free_bytes,
            volume_bytes: 0,
        }
    }
}

/// What a member tells about its log when packs are made.
#[derive(Clone, Copy, Debug)]
pub struct RoomReport {
    /// The address at which it begins.
    pub log_start: u64,
    /// How long it could get at most, in the last 30 to 60 s.
    pub capacity_bytes: u64,
    /// By how much it can grow, preallocated space included.
    pub room_bytes: u64,
    /// Whether the member would refuse messages as the leader.
    pub is_full: bool,
}

impl RoomReport {
    pub fn new(log_start: u64, capacity_bytes: u64, room_bytes: u64, is_full: bool) -> Self {
        Self {
            log_start,
            capacity_bytes,
            room_bytes,
            is_full,
        }
    }

    /// Returns this node's report. It does not wait for the disk.
    pub fn of(node: &Node) -> Self {
        let (log, is_full) = (node.machine.log(), !node.has_room_for_message(0));
        let peak = node.peak_capacity.with(super::capacity::capacity(log));
        Self::new(log.min_physical(), peak, room(log), is_full)
    }
}

/// A member's request to store a pack.
#[derive(Debug)]
pub struct StorePack {
    /// The encoded command.
    pub command: Bytes,
    /// It is not needed if its messages below this offset are in packs from `location` on.
    pub needed_end: u64,
    pub location: u64,
}

impl StorePack {
    pub fn new(command: Bytes, needed_end: u64, location: u64) -> Self {
        Self {
            command,
            needed_end,
            location,
        }
    }
}

impl Operation for StorePack {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        [Permission::cluster(Action::Replicate)]
    }
}

/// What a member tells about itself. The default is that of a silent one.
#[derive(Clone, Copy, Debug, Default)]
pub struct Standing {
    pub is_ready: bool,
    /// Whether its log or its consume queue cannot be trusted.
    pub is_damaged: bool,
    /// Whether its disk takes no messages.
    pub is_full: bool,
    pub has_wrong_clock: bool,
    pub free_bytes: u64,
    /// The address at which its log begins. Early releases do not tell.
    pub log_start: Option<u64>,
    /// The length of its log.
    pub log_bytes: u64,
}

impl Standing {
    /// Returns the standing of a member with these problems, of which nothing else is known yet.
    pub fn with(problems: &[Problem]) -> Self {
        let has = |reason: Reason| problems.iter().any(|one| one.reason == reason.name());
        Self {
            is_damaged: has(Reason::LogDiffers) || has(Reason::LogGap) || has(Reason::IndexDamaged),
            is_full: has(Reason::DiskFull),
            has_wrong_clock: has(Reason::ClockSkew),
            ..Self::default()
        }
    }

    /// Whether it could accept messages as the leader.
    pub fn has_room(&self) -> bool {
        self.is_ready && !self.is_full
    }

    /// Whether nothing is wrong with it.
    pub fn is_sound(&self) -> bool {
        self.has_room() && !self.is_damaged && !self.has_wrong_clock
    }
}
