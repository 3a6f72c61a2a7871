//! What a process uses of its machine, with limits: network, wall clock, memory, threads, random
//! numbers and its own exit. A simulation replaces all of them. The terminal is for interactive
//! commands.

pub mod bucket;
pub mod budget;
#[cfg(any(test, feature = "testing"))]
pub mod cancellation;
pub mod clock;
pub mod framing;
pub mod limits;
pub mod lobby;
pub mod log_output;
mod memory;
pub mod net;
pub mod process;
pub mod terminal;
pub mod unique_keys;
pub mod usage;
pub mod when_woken;
