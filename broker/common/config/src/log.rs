//! Settings of the log: how it is written, and how long it keeps messages.

use super::Report;
use super::unread_retention::UnreadRetention;

/// When a send is acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FlushDiskType {
    /// After a quorum has synced it to disk. The default here, unlike in RocketMQ.
    SyncFlush,
    /// After a quorum has written it; a power failure of all nodes may lose it.
    AsyncFlush,
}

/// How the log is written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommitLogConfig {
    /// `flushDiskType`.
    pub flush: FlushDiskType,
    /// `flushIntervalCommitLog`: time between syncs with `ASYNC_FLUSH`. Unit: ms.
    pub flush_interval_ms: u64,
    /// `mappedFileSizeCommitLog`: size at which a segment file is closed. Unit: bytes.
    pub segment_bytes: u64,
    /// `commitLogPreallocateBytes` (own key): space that is allocated ahead of the writes. Unit: bytes.
    pub preallocate_bytes: u64,
    /// `commitLogTailBytes` (own key): newest part of the log kept in memory. Unit: bytes.
    pub tail_bytes: u64,
}

impl Default for CommitLogConfig {
    fn default() -> Self {
        Self {
            flush: FlushDiskType::SyncFlush,
            flush_interval_ms: 500,
            segment_bytes: 1 << 30,
            preallocate_bytes: 64 << 20,
            tail_bytes: 32 << 20,
        }
    }
}

impl CommitLogConfig {
    /// Replaces values that cannot be used by the nearest ones that can.
    pub(super) fn adapt(&mut self, report: &mut Report<'_>) {
        let segment = &mut self.segment_bytes;
        report.clamp("mappedFileSizeCommitLog", segment, 1 << 20..=1 << 40);
        let flush = &mut self.flush_interval_ms;
        report.clamp("flushIntervalCommitLog", flush, 1..=60_000);
    }

    pub(super) fn check(&self, report: &mut Report<'_>) {
        let (ahead, tail) = (self.preallocate_bytes, self.tail_bytes);
        report.check_range("commitLogPreallocateBytes", ahead, 0..=4 << 30);
        report.check_range("commitLogTailBytes", tail, 1 << 20..=64 << 30);
    }
}

/// When segments of the log are deleted and messages refused, depending on their age and the free disk space.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RetentionConfig {
    /// `deleteWhen`: hours of the day in which expired segments are deleted.
    pub delete_when_hours: Vec<u8>,
    /// `fileReservedTime`: age at which a segment expires. Unit: hours; 0 = as soon as it is full.
    pub(crate) file_reserved_hours: u64,
    /// `diskMaxUsedSpaceRatio`: expired segments are deleted at any hour above it. Unit: %.
    pub max_used_ratio: u8,
    /// `diskSpaceCleanForciblyRatio`: unexpired segments are deleted too above it; at least the
    /// ratio above. Unit: %.
    pub clean_forcibly_ratio: u8,
    /// `diskSpaceWarningLevelRatio`: messages are refused above it; at least the ratio above. Unit: %.
    pub warning_ratio: u8,
    /// The two ratios above as configured, before a lower one raised them.
    ratios_given: (u8, u8),
    /// `cleanFileForciblyEnable`: whether consumed messages may be deleted before they expire.
    pub clean_forcibly: bool,
    /// `unreadRetention` (own key): the `retention.unread` of consumer groups that have none.
    pub unread: UnreadRetention,
}

impl Default for RetentionConfig {
    fn default() -> Self {
        let (clean_forcibly_ratio, warning_ratio) = (85, 90);
        Self {
            delete_when_hours: vec![4],
            file_reserved_hours: 72,
            max_used_ratio: 75,
            clean_forcibly_ratio,
            warning_ratio,
            ratios_given: (clean_forcibly_ratio, warning_ratio),
            clean_forcibly: true,
            unread: UnreadRetention::default(),
        }
    }
}

impl RetentionConfig {
    /// Returns the age at which a segment expires; 0 = as soon as it is full. Unit: ms.
    #[must_use]
    pub fn reserved_ms(&self) -> u64 {
        self.file_reserved_hours.saturating_mul(3_600_000)
    }

    /// Raises each ratio to at least the one before it.
    pub(super) fn order_ratios(&mut self, report: &mut Report<'_>) {
        self.ratios_given = (self.clean_forcibly_ratio, self.warning_ratio);
        let mut least = ("diskMaxUsedSpaceRatio", 10);
        for (key, ratio) in [
            ("diskMaxUsedSpaceRatio", &mut self.max_used_ratio),
            (
                "diskSpaceCleanForciblyRatio",
                &mut self.clean_forcibly_ratio,
            ),
            ("diskSpaceWarningLevelRatio", &mut self.warning_ratio),
        ] {
            report.clamp(key, ratio, 10..=99);
            let (below, value) = least;
            if *ratio < value {
                if report.properties.get(key).is_some() {
                    let text = format!("{key}={ratio} is below {below}={value}; {value} is used");
                    report.warn(key, text);
                }
                *ratio = value;
            }
            least = (key, *ratio);
        }
    }

    /// Restores ratios that a lower one has raised, because that one may change.
    pub(super) fn restore_ratios(&mut self) {
        (self.clean_forcibly_ratio, self.warning_ratio) = self.ratios_given;
    }
}
