//! The server of RocketMQ's remoting protocol: its ports and connections, and the requests of producers and consumers.

mod handler;
pub mod port_keeper;
pub mod server;
