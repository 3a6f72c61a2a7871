//! The operator of `RaftCluster`s: observes, validates, plans and applies, and separately publishes the leader of every
//! group as fast as it can. `operator/README.md` describes the architecture.

pub mod apply;
pub mod backups;
pub mod brokers;
pub mod build;
pub mod cache;
pub mod calm;
pub mod check;
pub mod cli;
pub mod crd;
pub mod drift;
pub mod endpoints;
pub mod events;
pub mod http;
pub mod kubectl;
pub mod lease;
pub mod logging;
pub mod metrics;
pub mod names;
pub mod observe;
pub mod owner;
mod pki;
pub mod plan;
pub mod reconcile;
pub mod refusals;
pub mod restores;
pub mod run;
pub mod secrets;
mod stale;
mod standby;
pub mod steps;
mod stranded;
pub mod streams;
pub mod topics;
pub mod users;
pub mod validate;
