//! The front end for RocketMQ 5's gRPC clients: `apache.rocketmq.v2.MessagingService`.
//!
//! A call has an *entry*, the member that the client has reached, and an *owner*, the leader of the broker name that it
//! concerns. The entry checks its form and finds the owner. The owner authorizes it and calls the services. Each
//! subject has both halves in one file, `service` lists the first halves, and `relayed` the second.

mod call;
mod directory;
pub mod fuzzing;
mod gateway;
mod lite;
mod message;
mod metadata;
mod outages;
mod port;
mod recall;
mod receipt;
mod receive;
mod relay;
mod relayed;
mod route;
mod send;
mod service;
mod session;
mod status;
mod time;
mod transaction;
mod validation;

pub use self::{gateway::Gateway, port::serve, relayed::start};
