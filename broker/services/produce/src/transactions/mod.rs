//! Ends the transactions of producers. A transaction begins with the send of a half message ([`crate::sending`]).
//!
//! A half message waits in queue 0 of `RMQ_SYS_TRANS_HALF_TOPIC`, and the replicated state records it as pending. A
//! single command ends it: it removes the pending record and stores the message. So it is committed or rolled back
//! exactly once, however often and at whichever leader that is requested.

mod ages;
mod checks;
mod decide;
mod end;
mod for_leader;
mod hanging;
mod list;
mod records;
mod resume;
mod undecided;

use std::sync::Arc;

use futures::future::BoxFuture;
use raftmq_groups::clients::session::Sessions;
use raftmq_node::{Node, in_sync::InSync, stats::Stats};

pub use self::{
    decide::DecideTransaction,
    end::{EndTransaction, PreparedEnd, Resolution},
    for_leader::{CheckForLeader, CheckResult, TransactionPeers},
    hanging::{HangWatch, Hanging},
    list::ListTransactions,
    resume::ResumeCheck,
    undecided::first_copy,
};
use crate::dedup::Dedup;

/// Commits and rolls back half messages, and asks producers about those that stay pending.
#[derive(Debug)]
pub struct TransactionService {
    node: Arc<Node>,
    stats: Arc<Stats>,
    in_sync: Arc<InSync>,
    sessions: Arc<Sessions>,
    dedup: Arc<Dedup>,
    peers: Arc<dyn TransactionPeers>,
}

impl TransactionService {
    pub fn new(
        node: Arc<Node>,
        stats: Arc<Stats>,
        in_sync: Arc<InSync>,
        sessions: Arc<Sessions>,
        dedup: Arc<Dedup>,
        peers: Arc<dyn TransactionPeers>,
    ) -> Self {
        Self {
            node,
            stats,
            in_sync,
            sessions,
            dedup,
            peers,
        }
    }

    /// Returns the background tasks.
    pub fn tasks(self: &Arc<Self>) -> Vec<BoxFuture<'static, ()>> {
        vec![Box::pin(Arc::clone(self).run())]
    }
}
