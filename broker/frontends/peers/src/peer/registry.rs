//! The name servers and the other broker names, as services see them.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    sync::Arc,
};

use futures::future::{BoxFuture, join_all};
use parking_lot::{Mutex, MutexGuard};
use raftmq_host::limits::NAMESRV_CONFIRM_TIMEOUT;
use raftmq_namesrv::{Routes, Told};
use raftmq_node::{
    Node,
    names::registry::{ListStarts, Registry, StartList, Untold},
};
use raftmq_remoting::{
    RemotingCommand, RequestCode, ResponseCode,
    body::{self, ClusterInfo, ConsumerOffsetSerializeWrapper, QueueData, TopicRouteData},
    message::body_crc,
};
use tokio::time::timeout;

/// Header field of the answer with the CRC of its body.
pub const BODY_CRC: &str = "bodyCrc";

#[derive(Debug)]
pub(crate) struct NameServers {
    pub node: Arc<Node>,
    pub routes: Arc<Routes>,
    /// Topic changes that the name servers have confirmed.
    pub told: Arc<Told>,
    /// The addresses of the name servers that have ever answered this process.
    pub seen: Mutex<BTreeSet<String>>,
    /// Those that have not, and were found to have no address.
    pub absent: Mutex<BTreeSet<String>>,
}

impl NameServers {
    pub(super) fn seen(&self) -> MutexGuard<'_, BTreeSet<String>> {
        self.seen.lock()
    }

    /// Whether a name server that holds no registration should.
    async fn exists(&self, address: &str) -> bool {
        let absent = || self.absent.lock();
        let was_seen = self.seen().contains(address);
        if address.parse::<SocketAddr>().is_ok() {
            return true;
        }
        if !was_seen && absent().contains(address) {
            return false;
        }
        // While DNS fails, the name of a removed pod still resolves to its last address.
        if raftmq_host::net::is_unlisted_host(address).await {
            return false;
        }
        let is_absent = super::names::has_no_address(address, was_seen).await;
        if is_absent {
            absent().insert(address.to_owned());
        }
        !is_absent
    }

    async fn ask(
        &self,
        address: &str,
        request: RemotingCommand,
    ) -> Result<RemotingCommand, Untold> {
        let answer = self
            .routes
            .ask_at(address, request)
            .await
            .ok_or(Untold::Silent)?;
        match ResponseCode(answer.code) {
            ResponseCode::SUCCESS | ResponseCode::REQUEST_CODE_NOT_SUPPORTED => Ok(answer),
            ResponseCode::NO_PERMISSION => Err(Untold::Refused),
            _ => Err(Untold::Silent),
        }
    }

    /// Asks a RocketMQ broker, or one of an earlier release, for its consumer offsets.
    async fn starts_by_offsets(&self, address: &str) -> Result<StartList, Untold> {
        let request = RemotingCommand::request(RequestCode::GET_ALL_CONSUMER_OFFSET);
        let table = body::decode(&self.ask(address, request).await?.body);
        let table: ConsumerOffsetSerializeWrapper = table.map_err(|_| Untold::Silent)?;
        let pairs = table
            .offset_table
            .keys()
            .filter_map(|key| key.split_once('@'));
        Ok(StartList::without_ages(pairs.map(|(topic, group)| {
            (group.to_owned(), topic.to_owned())
        })))
    }
}

impl Registry for NameServers {
    fn missing_name_servers(&self) -> BoxFuture<'_, Vec<String>> {
        Box::pin(async move {
            let addresses = raftmq_config::name_servers(&self.node.config());
            let servers = addresses.into_iter().filter_map(|address| {
                let is_registered = self.told.is_registered_at(&address)?;
                Some((address, is_registered))
            });
            let missing = servers.map(|(address, is_registered)| async move {
                if is_registered {
                    self.seen().insert(address);
                    return None;
                }
                self.exists(&address).await.then_some(address)
            });
            join_all(missing).await.into_iter().flatten().collect()
        })
    }

    fn other_names(&self) -> BoxFuture<'_, Option<BTreeMap<String, Vec<String>>>> {
        Box::pin(async move {
            let config = Arc::clone(&self.node.config());
            let request = RemotingCommand::request(RequestCode::GET_BROKER_CLUSTER_INFO);
            let answers = self.routes.ask_all(&request).await;
            let mut names = answers.is_empty().then(BTreeMap::new);
            let answering = answers.iter().filter(|(_, answer)| answer.is_some());
            self.seen()
                .extend(answering.map(|(address, _)| address.clone()));
            let answers = answers.into_iter().filter_map(|(_, answer)| answer);
            let (mut counts, mut all) = (Vec::new(), BTreeSet::new());
            for known in answers.filter_map(|answer| body::decode::<ClusterInfo>(&answer.body).ok())
            {
                let mut listed = known.broker_addr_table;
                listed.retain(|_, broker| {
                    broker.cluster == config.cluster_name && !broker.is_send_only()
                });
                let led = || {
                    listed
                        .iter()
                        .filter(|(_, broker)| broker.broker_addrs.contains_key(&0))
                };
                counts.push(led().count());
                all.extend(led().map(|(name, _)| name.clone()));
                let others = listed
                    .into_iter()
                    .filter(|(name, _)| *name != config.broker_name);
                let others = others.map(|(name, broker)| {
                    (name, Vec::from_iter(broker.broker_addrs.into_values()))
                });
                names.get_or_insert_default().extend(others);
            }
            let lacking = counts.iter().filter(|count| **count < all.len()).count();
            self.node
                .metrics
                .health
                .routes_missing
                .set(i64::try_from(lacking).unwrap_or(i64::MAX));
            names
        })
    }

    fn other_names_with<'a>(
        &'a self,
        topic: &'a str,
    ) -> BoxFuture<'a, BTreeMap<String, Vec<String>>> {
        Box::pin(async move {
            let own = self.node.config().broker_name.clone();
            let request = RemotingCommand::request(RequestCode::GET_ROUTEINFO_BY_TOPIC)
                .with_ext("topic", topic);
            let answers = self.routes.ask_all(&request).await.into_iter();
            let routes = answers
                .filter_map(|(_, answer)| body::decode::<TopicRouteData>(&answer?.body).ok());
            let others = routes
                .flat_map(|route| route.broker_datas)
                .filter(|broker| broker.broker_name != own && !broker.is_send_only());
            others
                .map(|broker| {
                    (
                        broker.broker_name,
                        broker.broker_addrs.into_values().collect(),
                    )
                })
                .collect()
        })
    }

    fn list_starts<'a>(
        &'a self,
        address: &'a str,
        asked: &'a ListStarts,
    ) -> BoxFuture<'a, Result<StartList, Untold>> {
        Box::pin(async move {
            let request = RemotingCommand::request(RequestCode::RAFTMQ_LIST_STARTS)
                .with_body(body::encode(asked));
            let answer = self.ask(address, request).await?;
            if answer.code != ResponseCode::SUCCESS.0 {
                return match asked.is_for_all() {
                    true => self.starts_by_offsets(address).await,
                    false => Ok(StartList::default()),
                };
            }
            if answer.ext_fields.get(BODY_CRC) != Some(&body_crc(&answer.body).to_string()) {
                self.node.metrics.raft.checksum_mismatches_total.inc();
                return Err(Untold::Silent);
            }
            body::decode(&answer.body).map_err(|_| Untold::Silent)
        })
    }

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
