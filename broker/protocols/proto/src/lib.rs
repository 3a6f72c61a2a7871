//! The gRPC protocol of RocketMQ 5's clients, generated from `proto/` at build time. This crate holds no logic.

mod codec;

pub use prost_types::{Duration, Timestamp};

/// The messages, client and server of `apache.rocketmq.v2`.
#[allow(
    unreachable_pub,
    unused_qualifications,
    missing_debug_implementations,
    clippy::all,
    clippy::pedantic,
    clippy::restriction,
    clippy::nursery,
    reason = "generated code; the lints are for code written by hand"
)]
pub mod v2 {
    tonic::include_proto!("apache.rocketmq.v2");
}
