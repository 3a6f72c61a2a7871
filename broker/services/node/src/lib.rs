//! What all services share: the [`node::Node`] with its state and log, access control, errors and quotas, and the ways
//! to the leader, to clients and to the name servers.

pub mod access;
pub mod auth;
pub mod autocreate;
pub mod catalog_records;
pub mod channel;
pub mod context;
pub mod error;
pub mod filter;
pub mod in_sync;
pub mod layout;
pub mod leader;
pub mod lookup;
pub mod node;
mod proposals;
pub mod quotas;
pub mod records;
pub mod registry;
pub mod stats;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
