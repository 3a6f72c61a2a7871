//! Copies a RocketMQ broker name from its data folders into an empty one of RaftMQ. It never writes to RocketMQ's.
//! `docs/internals/import.md` has the reasons for this design.
//!
//! ```text
//!  java/ ────────► survey ────────► catalog ────────► writer ────────► verify
//!  members, log,   queues and       what the new      messages, then   the new log
//!  tables          pending/ work    group gets        `finale`         against the survey
//! ```
//! `session` drives these steps, once for stopped brokers and round by round for running ones. A `receiver` takes
//! the new log from another machine.

mod catalog;
mod error;
mod finale;
mod java;
mod pending;
mod receiver;
mod session;
mod survey;
mod target;
mod verify;
mod writer;

#[cfg(test)]
mod tests;

pub use self::{
    catalog::Report,
    error::ImportError,
    finale::HeldLocks,
    receiver::Receiver,
    session::{Import, LeaderState, Options, Step},
    target::Target,
    writer::LEVEL,
};
