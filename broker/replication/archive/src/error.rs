//! The error type of the archive. Variants are named after how the caller must react.

use std::{fmt, io};

use raftmq_host::clock::utc;
use raftmq_store::StoreError;

/// Why an archive cannot be written or restored.
#[derive(Debug, thiserror::Error)]
pub enum ArchiveError {
    /// The URL, the credentials or the keys must be corrected.
    #[error("{0}")]
    Settings(String),
    /// The bucket has failed, and may work later. Nothing is known about what it has.
    #[error("{operation} {object}: {source}")]
    Bucket {
        operation: &'static str,
        object: String,
        source: io::Error,
    },
    /// The bucket answers, and has nothing of this broker name.
    #[error(
        "there is no archive in {0}; check the URL, and the names of the cluster and the broker"
    )]
    Empty(String),
    /// Something else must be asked for.
    #[error("{0}")]
    Refused(String),
    /// An object is missing, damaged, or of another log.
    #[error("{object}: {reason}; {}", Advice(*last))]
    Damaged {
        object: String,
        reason: String,
        /// How far a restore can still go.
        last: Option<LastPoint>,
    },
    /// This node has lost its leadership.
    #[error("this node is not the leader")]
    NotLeader,
    /// The local disk or log has failed.
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// The end of the intact part of a log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LastPoint {
    pub physical: u64,
    /// Time of the last entry before it. Unit: ms since 1970; 0 if unknown.
    pub time_ms: u64,
}

struct Advice(Option<LastPoint>);

impl fmt::Display for Advice {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(LastPoint { physical, time_ms }) = self.0 else {
            return formatter.write_str("nothing before it can be restored");
        };
        write!(
            formatter,
            "the last point that can be restored is physical offset {physical}"
        )?;
        match time_ms {
            0 => Ok(()),
            _ => write!(formatter, ", at {}", utc(time_ms)),
        }
    }
}

impl ArchiveError {
    pub(crate) fn damaged(object: String, reason: impl fmt::Display) -> Self {
        Self::Damaged {
            object,
            reason: reason.to_string(),
            last: None,
        }
    }

    /// The error for an intact object that a later release has written.
    pub(crate) fn newer(object: &str, reason: impl fmt::Display) -> Self {
        Self::Refused(format!("{object} is newer than this program: {reason}"))
    }

    /// Adds to damage where the intact log ends.
    pub(crate) fn after(mut self, point: Option<LastPoint>) -> Self {
        if let Self::Damaged { last, .. } = &mut self {
            *last = point;
        }
        self
    }

    /// Whether the bucket may be gone: no server has answered.
    #[must_use]
    pub fn is_unreachable(&self) -> bool {
        let answers = [io::ErrorKind::PermissionDenied, io::ErrorKind::ResourceBusy];
        matches!(self, Self::Bucket { source, .. } if !answers.contains(&source.kind()))
    }

    /// Whether the bucket has refused the call itself, as it does for keys that lack a right.
    #[must_use]
    pub fn is_refused(&self) -> bool {
        matches!(self, Self::Bucket { source, .. } if source.kind() == io::ErrorKind::PermissionDenied)
    }

    /// Whether the same call may succeed later.
    #[must_use]
    pub(crate) fn is_transient(&self) -> bool {
        matches!(self, Self::Bucket { .. })
    }
}
