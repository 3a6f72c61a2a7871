//! Failures of admin calls.

use thiserror::Error;

/// Why an operation failed. The variants differ in what the caller should do.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum AdminError {
    /// Ask the leader instead.
    #[error("this node is not the leader")]
    NotLeader {
        /// Node id of the leader; `None` while unknown.
        leader: Option<u64>,
    },
    /// Do not retry: the current state of the group does not allow it.
    #[error("{0}")]
    Invalid(String),
    /// Check the status first: this is not the intended node or group.
    #[error("{0}")]
    Precondition(String),
    /// Do not retry: the caller may not do this.
    #[error("{0}")]
    PermissionDenied(String),
    /// Retry later: another change of the group is in progress.
    #[error("{0}")]
    Busy(String),
    /// Retry later: nothing was done.
    #[error("{0}")]
    Unavailable(String),
    /// Check the status first: the operation may have succeeded.
    #[error("outcome unknown: {0}")]
    Unknown(String),
    /// This node is broken and about to exit.
    #[error("{0}")]
    Fatal(String),
}

impl AdminError {
    /// Returns a denial whose text begins with "access denied".
    pub(crate) fn permission_denied(reason: String) -> Self {
        const DENIED: &str = "access denied";
        Self::PermissionDenied(match reason.starts_with(DENIED) {
            true => reason,
            false => format!("{DENIED}: {reason}"),
        })
    }
}
