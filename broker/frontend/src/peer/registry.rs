//! The name servers, as services see them.

use std::sync::Arc;

use futures::future::BoxFuture;
use raftmq_host::limits::NAMESRV_CONFIRM_TIMEOUT;
use raftmq_namesrv::{Routes, Told};
use raftmq_remoting::body::QueueData;
use raftmq_service::{catalog::Registry, node::Node};
use tokio::time::timeout;

#[derive(Debug)]
pub(crate) struct NameServers {
    pub node: Arc<Node>,
    pub routes: Arc<Routes>,
    /// Topic changes that the name servers have confirmed.
    pub told: Arc<Told>,
}

impl Registry for NameServers {
    fn await_routes(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let newest = self.node.newest_topic_change();
            let told = timeout(NAMESRV_CONFIRM_TIMEOUT, self.told.until(newest)).await;
            if told.is_err() {
                tracing::debug!("a name server has not confirmed a topic in time");
            }
        })
    }

    fn queues<'a>(&'a self, topic: &'a str) -> BoxFuture<'a, Option<Arc<[QueueData]>>> {
        Box::pin(self.routes.queues(topic))
    }

    fn forget_route<'a>(&'a self, topic: &'a str) -> BoxFuture<'a, Option<bool>> {
        Box::pin(async move {
            let config = Arc::clone(&self.node.config());
            let own = (config.cluster_name.as_str(), config.broker_name.as_str());
            self.routes.forget(topic, own).await
        })
    }
}
