//! How messages get into the log: sends with their deduplication, transactions, and delayed delivery.

pub mod arrivals;
pub mod dead_letters;
pub mod dedup;
pub mod sending;
pub mod timers;
pub mod transactions;
