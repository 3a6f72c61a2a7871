//! What the front ends share: the [`broker::Broker`] with its services, the encoding of refusals, and requests between
//! brokers.
//!
//! Hidden items are for the crates of this repository alone, and may change in any release.

mod answer_counters;
pub mod broker;
#[doc(hidden)]
pub mod forwarding;
pub mod grpc_relay;
mod namesrv_gate;
mod namesrv_witness;
pub mod peer;
pub mod proxy_protocol;
#[doc(hidden)]
pub mod refusal;
#[doc(hidden)]
pub mod relay;
#[doc(hidden)]
pub mod report;
#[doc(hidden)]
pub mod request;
#[doc(hidden)]
pub mod sign_in_throttle;
