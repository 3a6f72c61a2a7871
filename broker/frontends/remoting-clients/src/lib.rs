//! The server of RocketMQ's remoting protocol: its ports and connections, and the requests of producers and consumers.
//!
//! Use it through `raftmq_frontend`. Hidden items are for the other front ends alone, and may change in any release.

mod handler;
pub mod port_keeper;
pub mod server;
