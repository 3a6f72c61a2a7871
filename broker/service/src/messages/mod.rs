//! Finds stored messages by their id or key.

pub mod keys;
