//! What a broker reports about itself and its consumer groups.
//!
//! Hidden items are for the crates of this repository alone, and may change in any release.

pub mod monitoring;
