//! What a broker does, whatever protocol asks for it.
//!
//! Each subject has a service, which owns its volatile state and its background tasks, and is built from the
//! `Node` and the few other parts that it needs. An operation is a method that takes an `Authorized`
//! request, and returns a typed result or an `Error`.
//!
//! The services are in the crates beside this one, which puts them together.
//!
//! No service knows frames, response codes or sockets. They reach clients through `ClientChannel`, and
//! other members through a small trait for each subject. Of `raftmq_remoting` they use only what the log stores or
//! clients describe: messages, names, subscriptions, and the settings of topics and groups.

mod services;

pub use services::{Peers, ServiceParts, Services};
