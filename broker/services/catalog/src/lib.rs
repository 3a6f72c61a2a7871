//! What administrators define: topics, consumer groups, users and settings, and the catalog through which broker names
//! share them.
//!
//! Hidden items are for the crates of this repository alone, and may change in any release.

pub mod catalog;
pub mod metadata;
pub mod settings;
pub mod users;
