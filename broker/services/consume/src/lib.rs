//! How messages are read: pulls, pops with their acknowledgements, and the queries and traces of tools.
//!
//! Hidden items are for the crates of this repository alone, and may change in any release.

mod carried;
#[doc(hidden)]
pub mod lanes;
pub mod messages;
pub mod pop;
pub mod pull;
