//! Copies a RocketMQ broker name into an empty data folder of RaftMQ. It never writes to RocketMQ's.
//! `docs/internals/import.md` has the reasons for this design.
//!
//! ```text
//!  java/   ─┬─► origin ────────► survey ────────► catalog ────────► copier ────────► finale
//!  folders  │   log, tables      queues and       what the new      `writer`, then   the rest, tried
//!  remote/ ─┘                    pending/ work    group gets        `verify`         on a `draft`
//! ```
//! `session` drives these steps, once for stopped brokers and round by round for running ones. A `receiver` takes
//! the new log from another machine.

mod catalog;
mod copier;
mod draft;
mod error;
mod finale;
mod inventory;
mod java;
mod origin;
mod pending;
mod receiver;
mod records;
mod remote;
mod seal;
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
    inventory::Inventory,
    java::tables::Settings,
    receiver::Receiver,
    remote::{Broker, Link},
    session::{Import, LeaderState, Options, Step},
    target::Target,
};
