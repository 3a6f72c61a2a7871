//! What all services share: the [`node::Node`] with its state and log, access control, errors and quotas, and the ways
//! to the leader, to clients and to the name servers.
//!
//! Hidden items are for the crates of this repository alone, and may change in any release.

pub mod access;
pub mod auth;
pub mod autocreate;
#[doc(hidden)]
pub mod catalog_records;
pub mod channel;
pub mod context;
pub mod error;
#[doc(hidden)]
pub mod filter;
pub mod in_sync;
#[doc(hidden)]
pub mod layout;
pub mod leader;
#[doc(hidden)]
pub mod lookup;
pub mod node;
mod proposals;
pub mod quotas;
#[doc(hidden)]
pub mod records;
pub mod registry;
pub mod stats;
#[cfg(any(test, feature = "testing"))]
#[doc(hidden)]
pub mod testing;
