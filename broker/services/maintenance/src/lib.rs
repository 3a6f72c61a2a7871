//! What keeps a Raft group running: its members and their roles, retention and disk space, and the archive.
//!
//! Use it through `raftmq_service`. Hidden items are for the other services alone, and may change in any release.

pub mod archive;
pub mod membership;
pub mod retention;
