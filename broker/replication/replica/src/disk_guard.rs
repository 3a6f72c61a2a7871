//! Which writes the broker still accepts as its disk fills up.
//!
//! A failed write to the log ends the process, so writes must stop before the disk is full. Two
//! things are checked: how full the file systems are, for RocketMQ's watermarks, and how many bytes
//! are free. Another process may take free bytes at any moment, but not the space preallocated
//! after the log's end (see `raftmq_store`). So
//!
//! - messages need free space: preallocated space alone is not enough. They also leave the headroom, in which retention
//!   copies what is still needed of old segments,
//! - the messages with which consumers make progress, such as retries and due timers, go on above the watermark. They leave
//!   the reserve, in which one segment can be copied,
//! - offsets and metadata may use preallocated space, down to a remainder, without which a node does not take over from
//!   a leader,
//! - a follower writes the leader's entries into it, down to a smaller remainder,
//! - Raft's own entries may use that remainder, and a node without it does not stand for election.
//!
//! The reserve for checkpoints counts as taken even while it is released: a checkpoint releases it
//! and takes it again right after, between two checks.

use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};

use raftmq_store::{CommitLog, DiskSpace};

use crate::config::BrokerConfig;

/// Free space that a message must leave, besides the commands already waiting. The size of the largest entry, 16 MiB.
const MESSAGE_SPACE: u64 = 16 << 20;
/// Room that offsets and metadata must leave: twice their largest entry.
const METADATA_ROOM: u64 = 2 << 20;
/// Room that a follower must leave.
const FOLLOWER_ROOM: u64 = 1 << 20;
/// Room for Raft's own entries, below which a node does not stand for election. A new leader writes
/// about 100 bytes.
const ELECTION_ROOM: u64 = 64 << 10;
/// The rest of each file system is reserve too, because the consume queue may be on another one than the log.
const RESERVE_USED_PERCENT: u8 = 98;
/// With small segments less is preallocated: a segment and its successor. The room required is at
/// most this fraction of a segment (1/2).
const SEGMENT_PART: u64 = 2;

/// How many bytes each kind of write must leave; see the module documentation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RoomLimits {
    message_space: u64,
    metadata_room: u64,
    /// Room that a follower must keep when it takes an entry.
    pub follower_room: u64,
    /// Room that a node needs to stand for election.
    pub(crate) election_room: u64,
}

impl RoomLimits {
    /// Returns the limits for segments of this size.
    pub fn of_segment(segment_bytes: u64) -> Self {
        let most = segment_bytes / SEGMENT_PART;
        let scaled = |limit: u64| limit.min(most / (MESSAGE_SPACE / limit));
        Self {
            message_space: scaled(MESSAGE_SPACE),
            metadata_room: scaled(METADATA_ROOM),
            follower_room: scaled(FOLLOWER_ROOM),
            election_room: scaled(ELECTION_ROOM),
        }
    }

    /// Returns whether a leader with this log could store offsets and metadata.
    pub(crate) fn allow_metadata(&self, log: &CommitLog) -> bool {
        room(log) >= self.metadata_room
    }
}

/// Returns how many bytes the log can still grow by: preallocated plus free space.
pub fn room(log: &CommitLog) -> u64 {
    let space = log.space();
    space
        .preallocated_bytes()
        .saturating_add(space.available_bytes())
}

/// What is known of the disk. Updated periodically, read for every send.
#[derive(Debug)]
pub struct DiskGuard {
    limits: RoomLimits,
    used_percent: AtomicU8,
    /// Whether the disk is above the watermark, by RocketMQ's rule.
    above: AtomicBool,
    /// The log's available bytes at the watermark. The log counts what it takes, so sends stop there without waiting for
    /// the next measurement. The space above the watermark is needed to copy unread messages.
    available_at_watermark: AtomicU64,
    free_bytes: AtomicU64,
}

impl DiskGuard {
    /// Creates the guard of a broker with this configuration.
    #[must_use]
    pub fn new(config: &BrokerConfig) -> Self {
        Self {
            limits: RoomLimits::of_segment(config.log.segment_bytes),
            used_percent: AtomicU8::new(0),
            above: AtomicBool::new(false),
            available_at_watermark: AtomicU64::new(0),
            free_bytes: AtomicU64::new(0),
        }
    }

    /// Returns how full the fullest file system is. Unit: percent.
    pub fn used_percent(&self) -> u8 {
        self.used_percent.load(Ordering::Relaxed)
    }

    /// Returns the free space of the log's file system, as members report it to each other.
    pub fn free_bytes(&self) -> u64 {
        self.free_bytes.load(Ordering::Relaxed)
    }

    /// Returns whether a message of `bytes` bytes may be proposed while `waiting` bytes are in flight.
    pub fn accepts_message(&self, log: &CommitLog, waiting: usize, bytes: usize) -> bool {
        let wanted = self.limits.message_space + waiting as u64 + bytes as u64;
        let at_watermark = self.available_at_watermark.load(Ordering::Relaxed);
        !self.above.load(Ordering::Relaxed)
            && log.space().available_bytes() >= wanted.max(at_watermark)
            && room(log) >= wanted + log.space().headroom()
    }

    /// Returns the free space that the messages of consumers leave above the watermark. Unit: bytes.
    pub fn reserve(&self, log: &CommitLog) -> u64 {
        self.limits.message_space + log.space().headroom().max(log.config().segment_bytes)
    }

    /// Returns whether `bytes` more would leave the reserve.
    pub fn is_above_reserve(&self, log: &CommitLog, bytes: usize) -> bool {
        self.used_percent() <= RESERVE_USED_PERCENT
            && log.space().available_bytes() >= self.reserve(log) + bytes as u64
    }

    /// Returns how many bytes of messages fit before a headroom of this size stops them.
    pub fn room_for_messages(&self, log: &CommitLog, headroom: u64) -> u64 {
        room(log).saturating_sub(self.limits.message_space + headroom)
    }

    /// Returns how many bytes the log may take before messages are refused for `diskSpaceWarningLevelRatio`.
    pub fn room_below_watermark(&self, log: &CommitLog) -> u64 {
        let at_watermark = self.available_at_watermark.load(Ordering::Relaxed);
        log.space().available_bytes().saturating_sub(at_watermark)
    }

    /// Returns whether offsets or metadata may be proposed.
    pub fn accepts_metadata(&self, log: &CommitLog) -> bool {
        self.limits.allow_metadata(log)
    }

    /// Returns whether a node with this log may stand for election.
    pub fn may_lead(&self, log: &CommitLog) -> bool {
        room(log) >= self.limits.election_room
    }

    /// Records where the watermark is on the log's file system, which has just been measured.
    pub fn note_log_space(&self, log: &CommitLog, space: DiskSpace, config: &BrokerConfig) {
        self.free_bytes
            .store(space.available_bytes, Ordering::Relaxed);
        let left = bytes_below(space, config.retention.warning_ratio);
        let at_watermark = log
            .space()
            .unclaimed(space.available_bytes.saturating_sub(left));
        self.available_at_watermark
            .store(at_watermark, Ordering::Relaxed);
    }

    /// Records how full the file systems are, and applies the watermarks configured now.
    pub fn note_used(&self, percent: u8, config: &BrokerConfig) {
        self.used_percent.store(percent, Ordering::Relaxed);
        let was = self.above.load(Ordering::Relaxed);
        let is = is_above(
            was,
            percent,
            config.retention.warning_ratio,
            config.retention.clean_forcibly_ratio,
        );
        if is != was {
            self.above.store(is, Ordering::Relaxed);
            tracing::warn!(
                refuse_messages = is,
                used_percent = percent,
                "disk watermark"
            );
        }
    }
}

/// RocketMQ's rule: messages are refused above `diskSpaceWarningLevelRatio` until the disk is no
/// longer above `diskSpaceCleanForciblyRatio`.
fn is_above(was: bool, used: u8, warning: u8, clean_forcibly: u8) -> bool {
    used > warning || (was && used > clean_forcibly)
}

/// Returns how many more bytes may be used before a file system is more than `percent` full.
fn bytes_below(space: DiskSpace, percent: u8) -> u64 {
    let allowed = u128::from(space.total_bytes()) * u128::from(percent) / 100;
    let allowed = u64::try_from(allowed).unwrap_or(u64::MAX);
    allowed.saturating_sub(space.used_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sends_stop_at_the_byte_at_which_a_measurement_would_stop_them() {
        let using = |used_bytes| DiskSpace {
            used_bytes,
            available_bytes: 12_345 - used_bytes,
        };
        let last = 1_000 + bytes_below(using(1_000), 90);
        let percents = [last, last + 1].map(|used| using(used).used_percent());
        assert_eq!(percents, [90, 91]);
        assert_eq!(bytes_below(using(last + 1), 90), 0);
    }

    #[test]
    fn messages_are_refused_above_the_watermark_until_cleaning_is_done() {
        let rows = [
            (false, 90, false),
            (false, 91, true),
            (true, 90, true),
            (true, 86, true),
            (true, 85, false),
            (false, 86, false),
        ];
        for (was, used, expected) in rows {
            assert_eq!(is_above(was, used, 90, 85), expected, "{was} {used}");
        }
    }

    #[test]
    fn the_rests_are_ordered_and_fit_into_one_segment() {
        for segment_bytes in [1 << 20, 4 << 20, 64 << 20, 1 << 30] {
            let limits = RoomLimits::of_segment(segment_bytes);
            let RoomLimits {
                message_space,
                metadata_room,
                follower_room,
                election_room,
            } = limits;
            assert!(message_space <= segment_bytes / 2);
            assert!(metadata_room < message_space && follower_room < metadata_room);
            assert!(election_room < follower_room && election_room >= 2048);
        }
        let whole = RoomLimits::of_segment(1 << 30);
        assert_eq!(whole.message_space, MESSAGE_SPACE);
        assert_eq!(whole.election_room, ELECTION_ROOM);
    }
}
