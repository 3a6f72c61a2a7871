//! Consumer groups: their connected clients, their offsets, and their locks on queues.
//!
//! Use it through `raftmq_service`. Hidden items are for the other services alone, and may change in any release.

pub mod clients;
pub mod locks;
pub mod offsets;
