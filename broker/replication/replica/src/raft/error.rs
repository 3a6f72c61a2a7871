//! Errors of requests to Raft.

use std::time::Duration;

/// Why a proposed batch was not applied, named by what the caller may do about it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// The batch is not in the log: it may be sent to the leader.
    #[error("not the leader")]
    NotLeader,
    /// The batch may or may not be applied later.
    #[error("outcome unknown: {0}")]
    Unknown(&'static str),
    /// This node cannot go on.
    #[error("raft stopped: {0}")]
    Stopped(String),
}

/// Why a change of the group did not happen.
#[derive(Debug, thiserror::Error)]
pub enum ChangeError {
    /// Only the leader can do it.
    #[error("this node does not lead; ask the leader")]
    NotLeader,
    /// It did not finish in time.
    #[error("{0} did not finish in {1:?}")]
    Timeout(&'static str, Duration),
    /// The request makes no sense for this group.
    #[error("{0}")]
    Invalid(String),
    /// The node or group is not the one that the request is meant for.
    #[error("{0}")]
    Precondition(String),
    /// Another change is in progress. Nothing was done.
    #[error("{0} is in progress")]
    Busy(&'static str),
    /// Raft refused.
    #[error("raft: {0}")]
    Raft(String),
}
