//! Stores the messages of producers.
