//! Consumer groups: their connected clients, their offsets, and their locks on queues.
//!
//! Hidden items are for the crates of this repository alone, and may change in any release.

pub mod clients;
pub mod locks;
#[doc(hidden)]
pub mod modes;
pub mod offsets;
