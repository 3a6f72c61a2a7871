//! What a process reports about itself: metrics, the audit log, and the status of a node.

pub mod audit;
pub mod metrics;
pub mod problem;
pub mod status;
