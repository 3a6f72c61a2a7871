//! The members of the group, and who leads them.

pub mod formation;
pub mod levels;
