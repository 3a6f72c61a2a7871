//! Who should lead, and how a request reaches the leader.

pub mod purged;
pub mod ranking;
pub mod router;
