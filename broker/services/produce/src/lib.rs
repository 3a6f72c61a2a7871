//! How messages get into the log: sends with their deduplication, transactions, and delayed delivery.
//!
//! Hidden items are for the crates of this repository alone, and may change in any release.

#[doc(hidden)]
pub mod arrivals;
#[doc(hidden)]
pub mod dead_letters;
#[doc(hidden)]
pub mod dedup;
pub mod produce;
pub mod timers;
pub mod transactions;
