//! How messages get into the log: sends with their deduplication, transactions, and delayed delivery.
//!
//! Use it through `raftmq_service`. Hidden items are for the other services alone, and may change in any release.

#[doc(hidden)]
pub mod dedup;
pub mod produce;
pub mod timers;
pub mod transactions;
