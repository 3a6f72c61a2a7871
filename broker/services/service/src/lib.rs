//! What a broker does, whatever protocol asks for it.
//!
//! Each subject has a service, which owns its volatile state and its background tasks, and is built from the
//! [`node::Node`] and the few other parts that it needs. An operation is a method that takes an [`access::Authorized`]
//! request, and returns a typed result or an [`error::Error`].
//!
//! This crate knows no frames, response codes or sockets. It reaches clients through [`channel::ClientChannel`], and
//! other members through a small trait for each subject. Of `raftmq_remoting` it uses only what the log stores or
//! clients describe: messages, names, subscriptions, and the settings of topics and groups.

pub mod access;
pub mod archive;
mod arrivals;
pub mod auth;
pub mod catalog;
pub mod channel;
pub mod clients;
pub mod cluster;
pub mod context;
mod dead_letters;
mod dedup;
pub mod error;
mod filter;
pub mod leader;
pub mod locks;
mod lookup;
pub mod membership;
pub mod messages;
pub mod metadata;
pub mod monitoring;
pub mod node;
pub mod offsets;
pub mod pop;
pub mod produce;
mod proposals;
pub mod pull;
pub mod quotas;
mod records;
pub mod replication;
mod services;
pub mod settings;
pub mod stats;
pub mod storage;
#[cfg(test)]
mod testing;
pub mod timers;
pub mod transactions;
mod unread_lite;
pub mod users;

pub use services::{Peers, ServiceParts, Services};
