//! Conditions that one background task establishes, and that requests and reports read without a lock.

use std::sync::atomic::{AtomicU16, Ordering};

#[derive(Clone, Copy, Debug)]
pub enum Finding {
    /// Another member has other bytes in its log, and these are not known to be the right ones.
    LogDiffers,
    /// The archive has lost something that this log cannot replace.
    ArchiveDamaged,
    /// Another group has this broker name at the name servers.
    NameTaken,
    /// This node leads, and a backlog has used half of the time until sends are refused for it.
    UnreadAtRisk,
    /// Another voter has messages that consumers wait for, and this node does not.
    BacklogMissing,
    /// This node leads, and has no quorum without voters whose disks take no messages.
    QuorumFull,
    /// The same for voters that have no more than their reserve.
    QuorumAtReserve,
    /// This node leads, and refuses the sends to some topics for their backlogs.
    TopicsRefused,
    /// This node leads, and a broker without a secret or a certificate could join, although clients need one.
    RaftPortOpen,
}

/// The findings that hold at present.
#[derive(Debug, Default)]
pub struct Findings(AtomicU16);

impl Findings {
    pub fn has(&self, finding: Finding) -> bool {
        self.0.load(Ordering::Relaxed) & finding.bit() != 0
    }

    /// Records whether `finding` holds, and returns whether it did before.
    pub fn set(&self, finding: Finding, holds: bool) -> bool {
        let before = match holds {
            true => self.0.fetch_or(finding.bit(), Ordering::Relaxed),
            false => self.0.fetch_and(!finding.bit(), Ordering::Relaxed),
        };
        before & finding.bit() != 0
    }
}

impl Finding {
    const fn bit(self) -> u16 {
        1 << self as u8
    }
}
