//! RaftMQ's broker process: a RocketMQ-compatible broker whose Raft log is the commit log.
//!
//! `broker/README.md` gives an overview of the architecture; `broker/docs/internals` has the details.

pub mod cli;
pub mod host;
mod run;
#[cfg(test)]
mod tests;

pub(crate) use run::run_namesrv;
pub use run::{RunError, run_broker};
