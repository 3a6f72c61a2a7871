//! The protocols by which a broker is reached. They decode a request, name its caller, call a service of
//! `raftmq_service`, and encode the result.
//!
//! - [`server`] and `handler`: RocketMQ's remoting protocol.
//! - [`http`]: the admin service, probes and metrics. [`console`]: the web pages on the same port.
//! - [`peer`]: requests between brokers.

mod answer_counters;
pub mod broker;
pub mod console;
mod forwarding;
pub mod grpc_relay;
mod handler;
pub mod http;
mod namesrv_gate;
mod namesrv_witness;
pub mod peer;
pub mod port_keeper;
pub mod proxy_protocol;
mod refusal;
mod relay;
pub mod server;
mod sign_in;
mod sign_in_throttle;
