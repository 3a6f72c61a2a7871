//! Stores the messages of producers.

pub mod retry;

pub use self::retry::dead_letter;
