//! What keeps a Raft group running: its members and their roles, retention and disk space, and the archive.
//!
//! Hidden items are for the crates of this repository alone, and may change in any release.

pub mod archive;
pub mod membership;
pub mod retention;
