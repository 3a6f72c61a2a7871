//! What the front ends share: the [`broker::Broker`] with its services, the encoding of refusals, and requests between
//! brokers.

mod answer_counters;
pub mod broker;
pub mod forwarding;
pub mod grpc_relay;
mod namesrv_gate;
mod namesrv_witness;
pub mod peer;
pub mod proxy_protocol;
pub mod refusal;
pub mod relay;
pub mod report;
pub mod request;
pub mod sign_in_throttle;
