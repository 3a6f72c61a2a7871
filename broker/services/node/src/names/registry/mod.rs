//! What services ask of the name servers, and of other broker names.

pub mod exchange;
pub mod start_list;

use std::{collections::BTreeMap, fmt::Debug, sync::Arc};

use futures::future::BoxFuture;
use raftmq_remoting::body::QueueData;

use self::exchange::NamePeers;
pub use self::start_list::{ListStarts, StartList, Untold};

/// The name servers with which this broker registers, and also the way to call other broker names.
pub trait Registry: NamePeers + Debug + Send + Sync {
    /// Waits, for a limited time, until the name servers know the newest topic: clients in some languages fail to
    /// start without a route, and RocketMQ responds only then, too.
    fn await_routes(&self) -> BoxFuture<'_, ()>;

    /// Returns the queues of a topic on all brokers, sorted by broker name; none if no name server knows the topic.
    /// `None` means that no name server answers.
    fn queues<'a>(&'a self, topic: &'a str) -> BoxFuture<'a, Option<Arc<[QueueData]>>>;

    /// Makes the name servers forget a topic that was deleted here, unless it exists under other broker names.
    /// Returns whether it was forgotten; `None` if the other brokers could not be asked, and nothing was done.
    fn forget_route<'a>(&'a self, topic: &'a str) -> BoxFuture<'a, Option<bool>>;

    /// Returns the other broker names of the cluster, with the addresses of their members, the leader's first. `None`
    /// means that no name server answers.
    fn other_names(&self) -> BoxFuture<'_, Option<BTreeMap<String, Vec<String>>>>;

    /// Like [`Self::other_names`], for those that have a topic, in any cluster.
    fn other_names_with<'a>(
        &'a self,
        topic: &'a str,
    ) -> BoxFuture<'a, BTreeMap<String, Vec<String>>>;

    /// Returns the addresses of the name servers that exist, and hold no registration of this broker.
    fn missing_name_servers(&self) -> BoxFuture<'_, Vec<String>>;

    /// Asks a broker of another name.
    fn list_starts<'a>(
        &'a self,
        address: &'a str,
        asked: &'a ListStarts,
    ) -> BoxFuture<'a, Result<StartList, Untold>>;
}
