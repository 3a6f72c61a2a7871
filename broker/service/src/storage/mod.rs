//! Upkeep of the data folder.

pub mod disk_space;
pub mod scrub;
