//! Tests of a whole broker with a single node.

mod access;
mod cancellation;
mod console;
mod delivery;
mod http_port;
