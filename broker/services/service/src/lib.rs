//! What a broker does, whatever protocol asks for it.
//!
//! Each subject has a service, which owns its volatile state and its background tasks, and is built from the
//! [`node::Node`] and the few other parts that it needs. An operation is a method that takes an [`access::Authorized`]
//! request, and returns a typed result or an [`error::Error`].
//!
//! The services are in the crates beside this one, which puts them together. It re-exports them under the names of
//! release 0.4.0, for callers outside of this repository. Our own code imports the crates themselves.
//!
//! No service knows frames, response codes or sockets. They reach clients through [`channel::ClientChannel`], and
//! other members through a small trait for each subject. Of `raftmq_remoting` they use only what the log stores or
//! clients describe: messages, names, subscriptions, and the settings of topics and groups.

mod services;

pub use raftmq_catalog::{catalog as cluster, metadata, settings, users};
pub use raftmq_consume::{messages, pop, pull};
pub use raftmq_groups::{clients, locks, offsets};
pub use raftmq_maintenance::{archive, membership, retention as storage};
pub use raftmq_monitoring::monitoring;
pub use raftmq_node::{
    access, auth, channel, context, error, in_sync as replication, leader, node, quotas, stats,
};
pub use raftmq_produce::{produce, timers, transactions};
pub use services::{Peers, ServiceParts, Services};

/// The rules for topics that clients create, and what services ask of the name servers. The catalog that broker names
/// share is in [`cluster`].
pub mod catalog {
    pub use raftmq_node::{
        autocreate::{
            MESSAGE_TYPE, PERM_READ_WRITE, PRIORITY, check_lite_name, has_priorities, unit_flag,
        },
        registry::{ListStarts, Registry, StartList, Untold},
    };
}
