//! The server of RocketMQ's remoting protocol: its ports and connections, and the requests of producers and consumers.
//!
//! Hidden items are for the crates of this repository alone, and may change in any release.

mod handler;
pub mod port_keeper;
pub mod server;
