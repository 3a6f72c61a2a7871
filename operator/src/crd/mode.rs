//! How the brokers of a group replicate.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// How the brokers of a group replicate.
#[derive(JsonSchema, Serialize, Deserialize, Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Mode {
    /// The brokers elect a leader.
    #[default]
    Raft,
    /// One broker is the master, without elections; the others are its slaves.
    MasterSlave,
}

/// When a master acknowledges a message.
#[derive(JsonSchema, Serialize, Deserialize, Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Replication {
    /// Once a slave has it too, unless the master has none: RocketMQ's `SYNC_MASTER`.
    Sync,
    /// Once the master has it: RocketMQ's `ASYNC_MASTER`.
    Async,
}
