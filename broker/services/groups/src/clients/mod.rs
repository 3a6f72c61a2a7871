//! Connected producers and consumers, and their groups.

pub mod activity;
pub mod differences;
pub mod elsewhere;
pub mod filters;
mod heartbeat;
mod inspect;
mod join;
mod members;
mod notices;
pub mod session;
pub mod subscriptions;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
pub mod usage;

use std::{sync::Arc, time::Duration};

use futures::future::BoxFuture;
use raftmq_node::{Node, names::registry::Registry};
use raftmq_replica::long_poll::LongPoll;
use tokio::{
    sync::Mutex,
    time::{Instant, sleep},
};

use self::{
    activity::ConsumerActivity,
    elsewhere::{EXCHANGE_INTERVAL, OtherBrokers},
    notices::Notices,
    session::{Changed, Sessions},
};
pub use self::{
    heartbeat::{CheckSubscription, Heartbeat, UnregisterClient},
    inspect::{
        ConsumeDirectly, DescribeConsumers, DescribeProducers, GetPositions, GetRunningInfo,
        ListProducers,
    },
    members::{ClientPeers, ListConsumers, ListLocalConsumers},
};
use crate::filter::FilterParser;

/// Interval between checks for silent clients.
const SESSION_SCAN_INTERVAL: Duration = Duration::from_secs(10);

/// Keeps the sessions of the clients that are connected to this node.
#[derive(Debug)]
pub struct ClientService {
    node: Arc<Node>,
    sessions: Arc<Sessions>,
    notices: Notices,
    filters: Arc<FilterParser>,
    long_poll: Arc<LongPoll>,
    registry: Arc<dyn Registry>,
    peers: Arc<dyn ClientPeers>,
    /// Locked while they are asked.
    other_brokers: Mutex<OtherBrokers>,
    /// Tells the filters of this process from those of an earlier one. Unit: ms since 1970.
    started_ms: u64,
}

impl ClientService {
    pub fn new(
        node: Arc<Node>,
        sessions: Arc<Sessions>,
        filters: Arc<FilterParser>,
        long_poll: Arc<LongPoll>,
        registry: Arc<dyn Registry>,
        peers: Arc<dyn ClientPeers>,
    ) -> Self {
        Self {
            other_brokers: Mutex::default(),
            started_ms: node.clock.now_ms(),
            node,
            sessions,
            notices: Notices::default(),
            filters,
            long_poll,
            registry,
            peers,
        }
    }

    /// Returns how consumer groups currently read from this broker.
    pub fn activity(&self) -> &ConsumerActivity {
        &self.sessions.activity
    }

    pub fn sessions(&self) -> &Sessions {
        &self.sessions
    }

    /// Has the pulls that wait in topics with a new filter check whether theirs still holds.
    fn wake_refiltered(&self) {
        for topic in self.sessions.take_refiltered() {
            let state = self.node.machine.state();
            let queues = state.topic(&topic).into_iter().flat_map(|one| &one.queues);
            let numbers = Vec::from_iter(queues.map(|queue| queue.number));
            drop(state);
            for number in numbers {
                self.long_poll.wake_queue(number);
            }
        }
    }

    /// Whether a reply to this client id would find a connection.
    pub fn has_producer(&self, client_id: &str) -> bool {
        self.sessions.producer(client_id).is_some()
    }

    /// Drops silent clients, learns the filters at other brokers and sends deferred notices, for as long as the process runs.
    pub(crate) async fn run(self: Arc<Self>) {
        let expire = async {
            loop {
                sleep(SESSION_SCAN_INTERVAL).await;
                self.notify_changed(self.sessions.expire(Instant::now()));
                self.notices.expire(Instant::now());
                self.end_broadcasts().await;
            }
        };
        let exchange = async {
            loop {
                self.exchange_filters().await;
                self.forget_departed_filters().await;
                sleep(self.node.until_tick(EXCHANGE_INTERVAL)).await;
            }
        };
        tokio::join!(biased; expire, exchange, self.notices.run(&self.sessions));
    }

    /// Drops the clients of the channel with this id.
    pub fn channel_closed(&self, channel: u64) {
        self.notify_changed(self.sessions.connection_closed(channel));
    }

    /// Tells the members of changed groups to rebalance.
    fn notify_changed(&self, changed: Changed) {
        if !self.node.config().notify_consumer_ids_changed_enable {
            return;
        }
        for group in &changed.groups {
            let config = self.node.machine.state().group(group).cloned();
            let is_wanted = config.is_none_or(|config| config.notify_consumer_ids_changed_enable);
            if is_wanted {
                self.notices.tell(&self.sessions, group);
            }
        }
    }

    /// Returns the background tasks.
    pub fn tasks(self: &Arc<Self>) -> Vec<BoxFuture<'static, ()>> {
        vec![Box::pin(Arc::clone(self).run())]
    }
}
