//! Single cases with the brokers of the simulation. They are one program, because each program links the whole broker.

#![allow(
    clippy::unwrap_used,
    clippy::panic,
    reason = "a test program: whatever is not as expected ends it"
)]

mod archive;
mod clocks;
mod hand_over;
#[path = "../sim/hash_keys.rs"]
mod hash_keys;
mod last_copies;
mod leaders;
mod lost_ends;
mod master_slave;
mod repeats;
mod unequal_disks;
mod waiting;
