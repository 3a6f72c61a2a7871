//! What administrators define: topics, consumer groups, users and settings, and the catalog through which broker names
//! share them.
//!
//! Use it through `raftmq_service`. Hidden items are for the other services alone, and may change in any release.

pub mod catalog;
pub mod metadata;
pub mod settings;
pub mod users;
