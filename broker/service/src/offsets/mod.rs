//! Offsets of queues and of consumer groups.

pub mod commits;
pub mod resets;
