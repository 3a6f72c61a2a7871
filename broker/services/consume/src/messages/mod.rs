//! Finds, lists and traces stored messages, and shows consume queues.

mod consume_queue;
mod finder;
mod keys;
mod list;
mod query;
mod search;
mod snippet;
mod trace;
mod view;

use std::{sync::Arc, time::Duration};

use futures::future::BoxFuture;
use raftmq_groups::{clients::session::Sessions, filter::FilterParser};
use raftmq_node::{Node, local::disk_queue::DiskQueue};
use raftmq_store::Disk;

use self::keys::Keys;
pub use self::{
    consume_queue::{ConsumeQueuePart, ReadConsumeQueue},
    list::{ListMessages, listed},
    query::{KeyKind, QueryMessages, QueryOutcome},
    snippet::{still_compressed, text_of},
    trace::{AskSightings, Sightings, TraceMessages, TracePeers},
    view::ViewMessage,
};

/// Concurrent searches for messages by key, over all clients. Each keeps a thread and the disk busy for up to
/// half a second, and retention and checkpoints need the same threads.
const SEARCHES_MAX: usize = 2;
/// Timeout for a search, most of which may be spent waiting for earlier ones. `mqadmin` gives up after 5 s.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(4);

/// Reads single messages for tools, on any member.
#[derive(Debug)]
pub struct MessageService {
    node: Arc<Node>,
    sessions: Arc<Sessions>,
    filters: Arc<FilterParser>,
    peers: Arc<dyn TracePeers>,
    /// The index of messages by key.
    keys: Arc<Keys>,
    /// Searches by key that read the log instead of the index.
    searches: DiskQueue,
}

impl MessageService {
    pub fn new(
        node: Arc<Node>,
        sessions: Arc<Sessions>,
        filters: Arc<FilterParser>,
        peers: Arc<dyn TracePeers>,
    ) -> Self {
        Self {
            node,
            sessions,
            filters,
            peers,
            keys: Arc::default(),
            searches: DiskQueue::new(SEARCHES_MAX, SEARCH_TIMEOUT),
        }
    }

    /// Maintains the key index for as long as the process runs.
    pub(crate) async fn run(self: Arc<Self>, disk: Arc<dyn Disk>) {
        let (node, config) = (Arc::clone(&self.node), Arc::clone(&self.node.config()));
        Arc::clone(&self.keys).run(node, config, disk).await;
    }

    /// Returns the background tasks.
    pub fn tasks(self: &Arc<Self>, disk: &Arc<dyn Disk>) -> Vec<BoxFuture<'static, ()>> {
        vec![Box::pin(Arc::clone(self).run(Arc::clone(disk)))]
    }
}
