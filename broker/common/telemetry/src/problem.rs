//! What is wrong at a node and needs an administrator. The broker judges this once, and its status, its metrics, the
//! console, `raftmq doctor` and the operator show the result.

use serde::{Deserialize, Serialize};

/// The causes that this release knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reason {
    ClockSkew,
    DiskFull,
    FilesRemoved,
    IndexDamaged,
    LogGap,
    ReadForbidden,
    WriteForbidden,
    LogDiffers,
    ArchiveDamaged,
    NameTaken,
    VotersMissing,
    UnreadAtRisk,
    ArchiveHasMore,
    BacklogMissing,
    RaftPortOpen,
}

impl Reason {
    pub(crate) const ALL: [Self; 15] = [
        Self::ArchiveDamaged,
        Self::ArchiveHasMore,
        Self::BacklogMissing,
        Self::ClockSkew,
        Self::DiskFull,
        Self::FilesRemoved,
        Self::IndexDamaged,
        Self::LogDiffers,
        Self::LogGap,
        Self::NameTaken,
        Self::RaftPortOpen,
        Self::ReadForbidden,
        Self::UnreadAtRisk,
        Self::VotersMissing,
        Self::WriteForbidden,
    ];

    /// Name in JSON, protobuf and metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::ArchiveDamaged => "ArchiveDamaged",
            Self::ArchiveHasMore => "ArchiveHasMore",
            Self::BacklogMissing => "BacklogMissing",
            Self::ClockSkew => "ClockSkew",
            Self::DiskFull => "DiskFull",
            Self::FilesRemoved => "FilesRemoved",
            Self::IndexDamaged => "IndexDamaged",
            Self::LogDiffers => "LogDiffers",
            Self::LogGap => "LogGap",
            Self::NameTaken => "NameTaken",
            Self::RaftPortOpen => "RaftPortOpen",
            Self::ReadForbidden => "ReadForbidden",
            Self::UnreadAtRisk => "UnreadAtRisk",
            Self::VotersMissing => "VotersMissing",
            Self::WriteForbidden => "WriteForbidden",
        }
    }
}

/// One problem. The JSON names are part of the `/status` interface.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Problem {
    /// The name of a [`Reason`], which may be one of a later release.
    pub reason: String,
    /// What is wrong; then, after `; `, what to do. Without numbers that change while the problem lasts.
    pub message: String,
    /// The node accepts no new messages.
    pub refuses_sends: bool,
    /// The node withholds stored messages from consumers.
    pub stops_deliveries: bool,
}

impl Problem {
    pub fn new(reason: Reason, message: &str) -> Self {
        use Reason::{DiskFull, IndexDamaged, LogGap, ReadForbidden, WriteForbidden};
        Self {
            reason: reason.name().to_owned(),
            message: message.to_owned(),
            refuses_sends: matches!(reason, DiskFull | WriteForbidden | Reason::NameTaken),
            stops_deliveries: matches!(reason, IndexDamaged | LogGap | ReadForbidden),
        }
    }
}
