//! What the gRPC calls of one broker share.

use std::{sync::Arc, time::Duration};

use raftmq_host::{budget::Account, net::Net};
use raftmq_node::error::Error;
use raftmq_peers::broker::Broker;
use raftmq_remoting::body::QueueData;
use tokio::sync::watch;

use crate::{
    directory::{Directory, Freshness},
    outages::Outages,
    relay::{Bundles, Links},
    session::{Linked, Streaming},
    status::Failure,
};

/// How long a broker name counts as down after it was last found so.
const DOWN_FOR: Duration = Duration::from_secs(6);

/// The gRPC front end. It serves relayed calls for as long as it lives, also at a broker without the port.
#[derive(Debug)]
pub struct Gateway {
    pub(crate) broker: Arc<Broker>,
    /// The own broker name.
    pub(crate) name: String,
    /// `enableTopicMessageTypeCheck`.
    pub(crate) checks_types: bool,
    pub(crate) stopping: watch::Receiver<bool>,
    pub(crate) directory: Arc<Directory>,
    pub(crate) links: Links,
    pub(crate) bundles: Bundles,
    pub(crate) linked: Linked,
    pub(crate) streaming: Streaming,
    /// As calls to leaders find them.
    pub(crate) outages: Outages,
    /// Pays for the long polls that other members relay, so that these leave room for their sends.
    pub(crate) relayed_polls: Arc<Account>,
}

impl Gateway {
    pub(crate) fn new(
        broker: Arc<Broker>,
        net: Arc<dyn Net>,
        stopping: watch::Receiver<bool>,
    ) -> Self {
        let name = broker.config().broker_name.clone();
        let checks_types = broker.config().proxy.checks_message_types;
        Self {
            name,
            checks_types,
            stopping,
            directory: Arc::new(Directory::new(Arc::clone(&broker))),
            links: Links::new(net),
            bundles: Bundles::default(),
            linked: Linked::default(),
            streaming: Streaming::default(),
            outages: Outages::default(),
            relayed_polls: broker.budget.account(),
            broker,
        }
    }

    pub(crate) fn is_stopping(&self) -> bool {
        *self.stopping.borrow()
    }

    /// Waits until clients are to leave this broker.
    pub(crate) async fn stopped(&self) {
        // Each idle consumer has three of these, and `wait_for` is larger.
        let mut stopping = self.stopping.clone();
        while !*stopping.borrow_and_update() {
            if stopping.changed().await.is_err() {
                return;
            }
        }
    }

    /// Whether a broker name has had no leader for longer than an election takes, as calls or name servers have found
    /// a moment ago.
    pub(crate) fn is_down(&self, broker_name: &str) -> bool {
        let found = [&self.outages, &self.directory.outages].map(|one| one.down_at(broker_name));
        found
            .into_iter()
            .flatten()
            .any(|at| at.elapsed() < DOWN_FOR)
    }

    /// Returns the queues of a topic on at least one broker name, sorted by that name.
    pub(crate) async fn route(&self, topic: &str) -> Result<Vec<QueueData>, Failure> {
        let route = self.directory.route(topic, Freshness::Cached).await;
        if route.is_empty() {
            return Err(Error::topic_not_found(topic).into());
        }
        Ok(route)
    }
}
