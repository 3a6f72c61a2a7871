//! The console: web pages about a cluster, served by each of its brokers at `/` of the HTTP port.
//!
//! ```text
//!   browser ──► page/ ──► read/      the replicated state and the log of this broker
//!      ▲         │ ├────► overview   reports of all members, gathered once a second
//!      │         ├──────► surveys    the vitals of all brokers of the cluster, likewise
//!      │         └──────► requests   changes, and what only the leader knows, as client requests
//!      └─ live ◄─ the same templates, again every two seconds
//! ```
//! Pages are rendered on the server and work without JavaScript, which only refreshes the parts
//! that change. This crate itself only reads. Changes are either RocketMQ requests, validated like
//! those of any client, or membership changes, which the leader makes.

mod access;
mod authenticator;
mod chart;
mod client;
mod guard;
mod members;
mod overview;
mod page;
mod read;
mod relay;
mod sessions;
mod surveys;
mod text;

pub use authenticator::SignInError;
pub use client::{Client, address_of};
pub use page::router;
