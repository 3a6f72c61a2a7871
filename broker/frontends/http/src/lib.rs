//! The protocols by which a broker is reached. They decode a request, name its caller, call a service, and encode the
//! result.
//!
//! - [`http`]: the admin service, probes and metrics. [`console`]: the web pages on the same port.
//! - [`server`]: RocketMQ's remoting protocol. [`peer`]: requests between brokers. They are in the crates beside this one,
//!   and are re-exported here for callers outside of this repository.

pub mod console;
pub mod http;
mod sign_in;
