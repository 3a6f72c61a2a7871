//! Connected producers and consumers, and their groups.

pub mod session;
