//! Report about opening a log.

use crate::record::LogId;

/// What was found and done when a log was opened.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecoveryReport {
    /// Segments of the log.
    pub segments: usize,
    /// Number of entries verified, including their payloads.
    pub scanned_entries: u64,
    /// Size of the verified entries, in bytes.
    pub scanned_bytes: u64,
    /// Address where the log ends.
    pub end_physical: u64,
    /// The last entry.
    pub last_id: Option<LogId>,
    /// The torn end that was cut, if any.
    pub cut: Option<TornEnd>,
}

/// An unfinished write at the end of the log, which was never acknowledged.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TornEnd {
    /// Address of the first entry that is not whole.
    pub physical_offset: u64,
    /// What is wrong with it.
    pub reason: String,
}
