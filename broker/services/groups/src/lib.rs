//! Consumer groups: their connected clients, their offsets, and their locks on queues.

pub mod clients;
pub mod filter;
pub mod locks;
pub mod modes;
pub mod offsets;
pub mod skips;
