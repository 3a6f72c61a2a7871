//! What services ask of the name servers.

use std::{fmt::Debug, sync::Arc};

use futures::future::BoxFuture;
use raftmq_remoting::body::QueueData;

/// The name servers with which this broker registers.
pub trait Registry: Debug + Send + Sync {
    /// Waits, for a limited time, until the name servers know the newest topic: clients in some languages fail to
    /// start without a route, and RocketMQ responds only then, too.
    fn await_routes(&self) -> BoxFuture<'_, ()>;

    /// Returns the queues of a topic on all brokers, sorted by broker name; none if no name server knows the topic.
    /// `None` means that no name server answers.
    fn queues<'a>(&'a self, topic: &'a str) -> BoxFuture<'a, Option<Arc<[QueueData]>>>;

    /// Makes the name servers forget a topic that was deleted here, unless it exists under other broker names.
    /// Returns whether it was forgotten; `None` if the other brokers could not be asked, and nothing was done.
    fn forget_route<'a>(&'a self, topic: &'a str) -> BoxFuture<'a, Option<bool>>;
}
