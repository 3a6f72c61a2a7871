//! One replica of the log: consensus over the commit log, the state machine that applies it, its
//! checkpoints, and the proposer that feeds it. The only crate that depends on openraft.

mod alarm;
pub mod branch;
#[cfg(feature = "checked-locks")]
mod checked_read;
pub mod checkpoint;
pub mod disk_guard;
pub mod fuzzing;
mod kept;
pub mod lag;
pub mod layout;
pub mod long_poll;
pub mod machine;
pub mod proposer;
pub mod raft;
pub mod restore;
pub mod survivor;

#[cfg(test)]
use raftmq_host::cancellation;
use raftmq_host::{clock, limits, net, process as host};
use raftmq_telemetry::{metrics, status};

use raftmq_config as config;
