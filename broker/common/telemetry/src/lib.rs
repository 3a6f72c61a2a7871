//! What a process reports about itself: metrics, the audit log, the status of a node, and the health of a cluster.

pub mod advice;
pub mod audit;
pub mod health;
pub mod human;
pub mod metrics;
pub mod problem;
pub mod status;
