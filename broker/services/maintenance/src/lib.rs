//! What keeps a Raft group running: its members and their roles, retention and disk space, and the archive.

pub mod archive;
pub mod membership;
pub mod retention;
