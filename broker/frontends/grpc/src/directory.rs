//! Which broker names have a topic, and where their members are. Nothing is looked up unless a call needs it.
//!
//! A group of messages stays in order only while the route of its topic stays the same, and a name server that has just
//! started knows only a part of it. So all name servers are asked, and a broker name that vanishes is kept for a while.

use std::{collections::BTreeMap, ops::Bound, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::{FutureExt as _, StreamExt as _, stream::FuturesUnordered};
use parking_lot::{Mutex, MutexGuard};
use raftmq_config::name_servers;
use raftmq_peers::broker::Broker;
use raftmq_remoting::{
    RemotingCommand, RequestCode, ResponseCode,
    body::{self, ClusterInfo, PERM_WRITE, QueueData, TopicRouteData},
    request,
};
use tokio::{
    sync::{Mutex as AsyncMutex, Semaphore},
    time::{Instant, timeout, timeout_at},
};

use crate::outages::Outages;

/// Age up to which an answer is as good as a new one.
const CURRENT: Duration = Duration::from_secs(1);
/// Age from which an answer is renewed in the background, at the latest.
const STALE: Duration = Duration::from_secs(5);
/// Each topic is renewed up to this much earlier. A client asks for all its topics when it starts, and without jitter
/// their renewals would come in one burst for ever after. Unit: ms.
const JITTER_MS: u32 = 2_000;
/// Age from which calls wait for a new answer.
const EXPIRED: Duration = Duration::from_secs(30);
/// How long a vanished broker name is kept. Brokers register every 30 s.
const MISSED_MAX: Duration = Duration::from_secs(60);
/// How long a lookup waits for its turn, and then for its answers.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);
/// How long the other name servers may take after the first has answered.
const STRAGGLER_TIMEOUT: Duration = Duration::from_millis(200);
/// Each lookup occupies a connection to every name server.
const LOOKUPS_MAX: usize = 32;
/// Most routes in the cache. Beyond this, each new one replaces one other.
const TOPICS_MAX: usize = 16_384;
/// Most queues of a topic on one broker name. Whoever registers a broker can claim billions.
const QUEUES_MAX: u32 = 1 << 14;

#[derive(Clone, Copy, Debug)]
pub(crate) enum Freshness {
    /// For calls that should not wait for name servers.
    Cached,
    Current,
}

/// What the name servers have said on one subject, by broker name.
#[derive(Debug, Default)]
struct Cache<T> {
    known: Mutex<Known<T>>,
    /// Held during a lookup, so that all who wait share it.
    lookup: Arc<AsyncMutex<()>>,
    /// How long before [`STALE`] it is renewed.
    jitter: Duration,
}

impl Cache<Listed> {
    fn of_topic(topic: &str) -> Self {
        let jitter_ms = crc32c::crc32c(topic.as_bytes()) % JITTER_MS;
        Self {
            jitter: Duration::from_millis(jitter_ms.into()),
            ..Self::default()
        }
    }
}

#[derive(Debug, Default)]
struct Known<T> {
    asked: Option<Instant>,
    /// Whether any lookup has had an answer.
    is_answered: bool,
    /// With the time since which an entry has been missing from the answers.
    names: BTreeMap<String, (Option<Instant>, T)>,
}

impl<T: Send + 'static> Cache<T> {
    fn known(&self) -> MutexGuard<'_, Known<T>> {
        self.known.lock()
    }

    fn age(&self) -> Duration {
        self.known()
            .asked
            .map_or(Duration::MAX, |asked| asked.elapsed())
    }

    async fn refresh<F>(self: &Arc<Self>, freshness: Freshness, look_up: impl FnOnce() -> F)
    where
        F: Future<Output = Option<Vec<(String, T)>>> + Send + 'static,
    {
        let age_max = match freshness {
            Freshness::Cached => EXPIRED,
            Freshness::Current => CURRENT,
        };
        let age = self.age();
        if age > age_max {
            let _turn = self.lookup.lock().await;
            if self.age() > age_max {
                self.merge(Box::pin(look_up()).await);
            }
        } else if age + self.jitter > STALE
            && let Ok(turn) = Arc::clone(&self.lookup).try_lock_owned()
        {
            let (cache, found) = (Arc::clone(self), look_up());
            tokio::spawn(async move {
                cache.merge(found.await);
                drop(turn);
            });
        }
    }

    fn merge(&self, found: Option<Vec<(String, T)>>) {
        let (mut known, now) = (self.known(), Instant::now());
        known.asked = Some(now);
        known.is_answered |= found.is_some();
        let found = found.unwrap_or_default();
        // While no name server knows anything, the old answer is the best.
        if !found.is_empty() {
            known
                .names
                .retain(|_, (missed, _)| now - *missed.get_or_insert(now) < MISSED_MAX);
        }
        known
            .names
            .extend(found.into_iter().map(|(name, value)| (name, (None, value))));
    }
}

/// The queues of a topic on one broker name.
#[derive(Clone, Debug, Default)]
struct Listed {
    queues: QueueData,
    /// Whether `orderTopicConf` has set the writable ones.
    is_fixed: bool,
}

#[derive(Debug)]
pub(crate) struct Directory {
    broker: Arc<Broker>,
    topics: Mutex<BTreeMap<String, Arc<Cache<Listed>>>>,
    addresses: Arc<Cache<Vec<String>>>,
    lookups: Semaphore,
    /// As routes show them.
    pub(crate) outages: Outages,
}

impl Directory {
    pub(crate) fn new(broker: Arc<Broker>) -> Self {
        Self {
            broker,
            topics: Mutex::default(),
            addresses: Arc::default(),
            lookups: Semaphore::new(LOOKUPS_MAX),
            outages: Outages::default(),
        }
    }

    /// Returns the queues of a topic, sorted by broker name. Those of the own name come from the replicated state.
    pub(crate) async fn route(
        self: &Arc<Self>,
        topic: &str,
        freshness: Freshness,
    ) -> Vec<QueueData> {
        let cache = self.cache_of(topic);
        cache
            .refresh(freshness, || {
                Arc::clone(self).look_up_topic(topic.to_owned())
            })
            .await;
        let (mut route, fixed): (Vec<_>, Vec<_>) = cache
            .known()
            .names
            .values()
            .map(|(_, listed)| (listed.queues.clone(), listed.is_fixed))
            .unzip();
        if let Some(own) = self.own_queues(topic) {
            match route.binary_search_by(|queues| queues.broker_name.cmp(&own.broker_name)) {
                Ok(at) if fixed[at] => route[at].read_queue_nums = own.read_queue_nums,
                // `mqadmin wipeWritePerm` tells only the name servers to send producers elsewhere.
                Ok(at) if route.len() > 1 => {
                    route[at] = QueueData {
                        perm: own.perm & route[at].perm,
                        ..own
                    }
                }
                Ok(at) => route[at] = own,
                Err(at) => route.insert(at, own),
            }
        }
        if route.is_empty() {
            self.forget(topic);
        }
        route
    }

    /// Whether a name server has ever answered for this topic. Until then, its route has only the own broker name.
    pub(crate) async fn is_answered(self: &Arc<Self>, topic: &str) -> bool {
        let cache = self.cache_of(topic);
        let is_answered = || cache.known().is_answered;
        if !is_answered() {
            Box::pin(self.route(topic, Freshness::Current)).await;
        }
        is_answered()
    }

    /// Drops what is known of a topic that does not exist.
    pub(crate) fn forget(&self, topic: &str) {
        self.topics.lock().remove(topic);
    }

    /// Returns the client addresses of a broker name, its leader's first.
    pub(crate) async fn addresses(
        self: &Arc<Self>,
        broker_name: &str,
        freshness: Freshness,
    ) -> Option<Vec<String>> {
        self.addresses
            .refresh(freshness, || Arc::clone(self).look_up_brokers())
            .await;
        self.addresses
            .known()
            .names
            .get(broker_name)
            .map(|(_, addresses)| addresses.clone())
    }

    /// Whether this is the own broker name, and the name servers know no other. One lookup answers that for all topics.
    pub(crate) async fn is_only_name(self: &Arc<Self>, broker_name: &str) -> bool {
        if self.broker.config().broker_name != broker_name {
            return false;
        }
        self.addresses
            .refresh(Freshness::Cached, || Arc::clone(self).look_up_brokers())
            .await;
        let known = self.addresses.known();
        known.names.keys().all(|name| name == broker_name)
    }

    fn own_queues(&self, topic: &str) -> Option<QueueData> {
        let allowed = self.broker.services.metadata.registered_perm();
        self.broker.node.topic(topic, |config| QueueData {
            broker_name: self.broker.config().broker_name.clone(),
            perm: config.perm & allowed,
            read_queue_nums: config.read_queue_nums,
            write_queue_nums: config.write_queue_nums,
            topic_sys_flag: config.topic_sys_flag,
        })
    }

    fn cache_of(&self, topic: &str) -> Arc<Cache<Listed>> {
        let mut topics = self.topics.lock();
        if let Some(cache) = topics.get(topic) {
            return Arc::clone(cache);
        }
        if topics.len() >= TOPICS_MAX {
            evict_neighbour(&mut topics, topic);
        }
        let cache = Arc::new(Cache::of_topic(topic));
        topics.insert(topic.to_owned(), Arc::clone(&cache));
        cache
    }

    async fn look_up_topic(self: Arc<Self>, topic: String) -> Option<Vec<(String, Listed)>> {
        let request = request::route(&topic);
        let (mut found, mut layout) = (BTreeMap::new(), BTreeMap::new());
        for answer in self.ask(request).await? {
            let route: TopicRouteData = body::decode(&answer).unwrap_or_default();
            layout.extend(layout_in(
                route.order_topic_conf.as_deref().unwrap_or_default(),
            ));
            for queues in route.queue_datas {
                let broker = route
                    .broker_datas
                    .iter()
                    .find(|broker| broker.broker_name == queues.broker_name);
                if let Some(broker) = broker.filter(|broker| !broker.is_send_only())
                    && queues.read_queue_nums.max(queues.write_queue_nums) <= QUEUES_MAX
                {
                    self.outages
                        .note(&broker.broker_name, broker.broker_addrs.contains_key(&0));
                    // A new broker name must be reachable as soon as it is in a route.
                    let addresses = (None, broker.broker_addrs.values().cloned().collect());
                    self.addresses
                        .known()
                        .names
                        .insert(broker.broker_name.clone(), addresses);
                    found.insert(queues.broker_name.clone(), queues);
                }
            }
        }
        for name in layout.keys().filter(|name| !found.contains_key(*name)) {
            self.outages.note(name, false);
        }
        Some(with_layout(found, &layout))
    }

    async fn look_up_brokers(self: Arc<Self>) -> Option<Vec<(String, Vec<String>)>> {
        let request = RemotingCommand::request(RequestCode::GET_BROKER_CLUSTER_INFO);
        let mut found = Vec::new();
        for answer in self.ask(request).await? {
            let cluster: ClusterInfo = body::decode(&answer).unwrap_or_default();
            let brokers = cluster.broker_addr_table.into_iter();
            for (name, broker) in brokers.filter(|(_, broker)| !broker.is_send_only()) {
                found.push((name, broker.broker_addrs.into_values().collect()));
            }
        }
        Some(found)
    }

    /// Returns the bodies of the name servers' successful answers, or `None` if all are silent or fail.
    async fn ask(&self, request: RemotingCommand) -> Option<Vec<Bytes>> {
        let request = request.with_ext("acceptStandardJsonOnly", "true");
        let _turn = timeout(LOOKUP_TIMEOUT, self.lookups.acquire()).await.ok()?;
        // Counted from here, because a lookup that is given up costs its connections.
        let (mut bodies, mut deadline) = (Vec::new(), Instant::now() + LOOKUP_TIMEOUT);
        let servers = name_servers(&self.broker.config());
        let mut answers = FuturesUnordered::new();
        for address in &servers {
            let call = self
                .broker
                .routes
                .call(address, request.clone(), LOOKUP_TIMEOUT);
            answers.push(call.map(Result::ok));
        }
        let mut is_answered = servers.is_empty();
        while let Ok(Some(answer)) = timeout_at(deadline, answers.next()).await {
            let verdicts = [ResponseCode::SUCCESS.0, ResponseCode::TOPIC_NOT_EXIST.0];
            is_answered |= answer
                .as_ref()
                .is_some_and(|answer| verdicts.contains(&answer.code));
            if let Some(answer) = answer.filter(|answer| answer.code == ResponseCode::SUCCESS.0) {
                bodies.push(answer.body);
                deadline = deadline.min(Instant::now() + STRAGGLER_TIMEOUT);
            }
        }
        is_answered.then_some(bodies)
    }
}

/// Parses `orderTopicConf`, such as `a:8;b:8`: the writable queues of an ordered topic, whichever names are up.
fn layout_in(text: &str) -> impl Iterator<Item = (String, u32)> {
    text.split(';').filter_map(|part| {
        let (name, count) = part.split_once(':')?;
        let count = count.parse().ok().filter(|count| *count <= QUEUES_MAX)?;
        Some((name.to_owned(), count))
    })
}

fn with_layout(
    mut found: BTreeMap<String, QueueData>,
    layout: &BTreeMap<String, u32>,
) -> Vec<(String, Listed)> {
    let is_fixed = !layout.is_empty();
    for queues in found.values_mut().filter(|_| is_fixed) {
        queues.perm &= !PERM_WRITE;
    }
    for (name, count) in layout {
        let queues = found.entry(name.clone()).or_default();
        queues.broker_name.clone_from(name);
        queues.perm |= PERM_WRITE;
        queues.write_queue_nums = *count;
    }
    let listed = |(name, queues)| (name, Listed { queues, is_fixed });
    found.into_iter().map(listed).collect()
}

/// Removes the entry before `topic`, or else the last one. The oldest would be the next that is needed, if a client
/// goes through more topics than the cache holds.
fn evict_neighbour<T>(topics: &mut BTreeMap<String, T>, topic: &str) {
    let mut before = topics.range::<str, _>((Bound::Unbounded, Bound::Excluded(topic)));
    let evicted = before.next_back().or_else(|| topics.last_key_value());
    if let Some(name) = evicted.map(|(name, _)| name.clone()) {
        topics.remove(&name);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn routes_that_were_looked_up_together_are_renewed_apart_and_in_time() {
        const STEP: Duration = Duration::from_millis(100);
        let topics = (0..200).map(|number| Arc::new(Cache::of_topic(&format!("events-{number}"))));
        let caches = Vec::from_iter(topics);
        for step in 0..300 {
            let mut lookups = 0;
            for cache in &caches {
                let look_up = || {
                    lookups += 1;
                    std::future::ready(Some(Vec::new()))
                };
                cache.refresh(Freshness::Cached, look_up).await;
                assert!(cache.age() <= STALE + STEP);
            }
            assert!(step == 0 || lookups <= 30, "{lookups} in step {step}");
            tokio::time::sleep(STEP).await;
        }
    }

    #[test]
    fn a_few_topics_too_many_cost_a_few_lookups() {
        let (mut cache, mut lookups) = (BTreeMap::new(), 0);
        for topic in (0..110)
            .cycle()
            .take(10 * 110)
            .map(|number| format!("T{number:03}"))
        {
            if !cache.contains_key(&topic) {
                if cache.len() >= 100 {
                    evict_neighbour(&mut cache, &topic);
                }
                cache.insert(topic, ());
                lookups += 1;
            }
        }
        assert_eq!(cache.len(), 100);
        assert!(lookups <= 110 + 9 * 2 * 10, "{lookups}");
    }
}
