//! Whether a cluster is healthy. `raftmq health`, `top`, `cluster list`, the console and `kubectl raft status` all show
//! this one judgement.
//!
//! ```text
//!  brokers ──► Vitals ──► Survey ──► judge ──► View: a verdict, findings, and the members of each broker name
//! ```
//! Everything here is plain data, and [`judge`] is a pure function. It needs no leader and no catalog.

mod backlogs;
mod entrances;
mod finding;
mod groups;
mod members;
mod quotas;
mod settings;
mod transactions;
mod view;
mod vitals;

use std::borrow::Borrow;

pub use self::{
    backlogs::{BacklogKind, BacklogTrouble},
    entrances::Entrance,
    finding::{Cause, Finding, Scope, Verdict},
    groups::GroupTrouble,
    members::{MemberView, NameView},
    quotas::QuotaTrouble,
    transactions::TransactionTrouble,
    view::{Contact, Listing, NameSurvey, Survey, View, judge},
    vitals::{Load, Peer, Seat, Vitals, Waiting},
};
use crate::human::{counted, span};

/// Returns the name of a broker within its group, as in `dLegerSelfId`: node 1 is `n0`.
#[must_use]
pub fn node_name(id: impl Borrow<u64>) -> String {
    format!("n{}", id.borrow().saturating_sub(1))
}

/// Returns the names of several brokers, separated by commas.
pub fn node_names(ids: impl IntoIterator<Item = impl Borrow<u64>>) -> String {
    Vec::from_iter(ids.into_iter().map(node_name)).join(", ")
}

#[cfg(test)]
mod tests;
