//! Stores what clients send: messages and batches, replies, and messages that consumers return.

mod batch;
pub(crate) mod checks;
pub(crate) mod half;
mod lite;
mod prepared;
mod priority;
mod redrive;
mod reply;
mod request;
mod retry;
mod returned;
mod send;
mod send_back;
mod single;

use std::sync::Arc;

use futures::future::BoxFuture;
use raftmq_groups::{clients::session::Sessions, locks::LockService};
use raftmq_host::unique_keys::UniqueKeys;
use raftmq_node::{Node, in_sync::InSync, quotas::QuotaService, stats::Stats};

pub use self::{
    prepared::{Preparation, Prepared},
    redrive::RedriveDeadLetters,
    reply::{PushReply, ReplyPeers, SendReply},
    request::{SendMessage, Sent, Stored},
    retry::{Redelivery, dead_letter, fitted, moved},
    send_back::SendBack,
};
use crate::{arrivals::Arrivals, dedup::Dedup};

/// Checks messages, writes them to the log, and counts them.
#[derive(Debug)]
pub struct ProduceService {
    node: Arc<Node>,
    stats: Arc<Stats>,
    in_sync: Arc<InSync>,
    locks: Arc<LockService>,
    quotas: Arc<QuotaService>,
    sessions: Arc<Sessions>,
    peers: Arc<dyn ReplyPeers>,
    dedup: Arc<Dedup>,
    arrivals: Arc<Arrivals>,
    /// Generates unique keys for messages that have none.
    unique_keys: UniqueKeys,
}

impl ProduceService {
    pub fn new(
        node: Arc<Node>,
        stats: Arc<Stats>,
        in_sync: Arc<InSync>,
        locks: Arc<LockService>,
        quotas: Arc<QuotaService>,
        sessions: Arc<Sessions>,
        peers: Arc<dyn ReplyPeers>,
    ) -> Self {
        Self {
            unique_keys: UniqueKeys::new(node.store_host.ip()),
            dedup: Arc::new(Dedup::new(Arc::clone(&node))),
            arrivals: Arc::default(),
            node,
            stats,
            in_sync,
            locks,
            quotas,
            sessions,
            peers,
        }
    }

    pub fn dedup(&self) -> &Arc<Dedup> {
        &self.dedup
    }

    pub fn arrivals(&self) -> &Arc<Arrivals> {
        &self.arrivals
    }

    /// Returns the background tasks.
    pub fn tasks(self: &Arc<Self>) -> Vec<BoxFuture<'static, ()>> {
        vec![Box::pin(Arc::clone(&self.dedup).run())]
    }
}
