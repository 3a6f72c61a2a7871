//! Consumption with acknowledgements of single messages.

pub mod waits;
