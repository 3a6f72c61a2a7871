//! What administrators define: topics, consumer groups, users and settings, and the catalog through which broker names
//! share them.

pub mod cluster;
pub mod metadata;
pub mod settings;
pub mod users;
