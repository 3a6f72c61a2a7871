//! Consumer groups: their connected clients, their offsets, and their locks on queues.

pub mod clients;
pub mod locks;
pub mod modes;
pub mod offsets;
