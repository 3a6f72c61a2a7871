//! Consumption with acknowledgements of single messages.

mod modes;
pub mod waits;

pub use modes::forget_request_modes;
