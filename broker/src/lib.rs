//! RaftMQ's broker process: a RocketMQ-compatible broker whose Raft log is the commit log.
//!
//! `broker/README.md` gives an overview of the architecture; `broker/docs/internals` has the details.

pub mod cli;
pub mod fuzzing;
pub mod host;
mod run;
#[cfg(test)]
mod tests;

pub use raftmq_config as config;
pub use raftmq_frontend::http;
pub use raftmq_host::{clock, limits, net};
pub use raftmq_namesrv as namesrv;
pub(crate) use raftmq_replica::raft::RAFT_LOG_FILTER;
pub use raftmq_replica::survivor;
pub(crate) use raftmq_replica::{checkpoint, disk_guard, long_poll, machine, raft};
pub use raftmq_telemetry::{metrics, status};
pub use run::{
    RunError, open_other_survivor, open_survivor, run_broker, run_broker_on, run_namesrv,
};
