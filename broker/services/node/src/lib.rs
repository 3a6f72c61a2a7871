//! What all services share: the [`Node`] with its state and log, access control, errors and quotas, and the ways
//! to the leader, to clients and to the name servers.

pub mod access;
pub mod auth;
pub mod autocreate;
pub mod channel;
pub mod context;
pub mod error;
pub mod in_sync;
pub mod leadership;
pub mod local;
pub mod lookup;
pub mod names;
mod proposals;
pub mod quotas;
pub mod records;
pub mod shared_lag;
pub mod stats;
#[cfg(any(test, feature = "testing"))]
pub mod testing;

pub use local::Node;
