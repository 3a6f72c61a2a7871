//! Requests of a broker to the name servers, above all for the queues of a topic on all brokers of a cluster. A
//! broker that divides queues among consumers must know those of other broker names too.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    io,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use futures::future::join_all;
use parking_lot::Mutex;
use raftmq_config::{AuthConfig, BrokerConfig, name_servers};
use raftmq_host::net::Net;
use raftmq_remoting::{
    LanguageCode, RemotingCommand, RequestCode, ResponseCode,
    body::{self, ClusterInfo, QueueData, TopicRouteData},
};
use tokio::{
    sync::Semaphore,
    time::{Instant, timeout},
};

use crate::{
    link::{Link, LinkError},
    pool::Pool,
};

/// How long a route is cached. Source: RocketMQ's brokers ask every 30 s; a new broker is found sooner here.
const KEPT_FOR: Duration = Duration::from_secs(10);
/// Routes in the cache. Those of groups that pop are needed again and again; 1,000 take 200 KB.
const KEPT_MAX: usize = 1_000;
/// Timeout of one name server. A client waits 3 s for its own response.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// Lookups of queues at a time. Each occupies a connection, and clients cause them by asking for unknown topics.
const LOOKUPS_MAX: usize = 64;

/// Most read queues of a topic on all brokers together: a thousand on each of hundreds. Any client can register a
/// broker that claims to have billions, and dividing them among consumers would list them all.
const QUEUES_MAX: u32 = 1 << 18;

/// Queues of a topic, sorted by broker name.
pub type Queues = Arc<[QueueData]>;

/// Asks the name servers and caches the routes. The lock is held for map operations only.
#[derive(Debug)]
pub struct Routes {
    net: Arc<dyn Net>,
    addresses: Mutex<Arc<[String]>>,
    /// Index of the name server that answered last. It is asked first: one whose machine is gone costs a second.
    answering: AtomicUsize,
    kept: Mutex<HashMap<String, (Instant, Queues)>>,
    lookups: Semaphore,
    pool: Pool,
    /// Has the credentials that requests are signed with.
    auth: AuthConfig,
    /// The extra name servers, and the name of the cluster there.
    extra: Option<(Box<Self>, String)>,
}

impl Routes {
    /// Creates a client of the name servers at these addresses.
    #[must_use]
    pub fn new(net: Arc<dyn Net>, addresses: Vec<String>) -> Self {
        Self {
            net,
            addresses: Mutex::new(addresses.into()),
            answering: AtomicUsize::default(),
            kept: Mutex::default(),
            lookups: Semaphore::new(LOOKUPS_MAX),
            pool: Pool::default(),
            auth: AuthConfig::default(),
            extra: None,
        }
    }

    /// Creates a client of a broker's name servers, which signs its requests as that broker.
    #[must_use]
    pub fn of_broker(net: Arc<dyn Net>, config: &BrokerConfig) -> Self {
        Self {
            auth: config.auth.clone(),
            ..Self::new(net, name_servers(config))
        }
    }

    /// Asks the name servers at these addresses from now on.
    pub fn move_to(&self, addresses: &[String]) {
        *self.addresses.lock() = addresses.into();
    }

    fn addresses(&self) -> Arc<[String]> {
        Arc::clone(&self.addresses.lock())
    }

    /// Adds the broker's extra name servers, if it has any. `net` has no TLS.
    #[must_use]
    pub fn with_extra(mut self, net: Arc<dyn Net>, config: &BrokerConfig) -> Self {
        let extra = config.for_extra_namesrv();
        self.extra =
            extra.map(|config| (Box::new(Self::of_broker(net, &config)), config.cluster_name));
        self
    }

    /// Returns the queues of the topic on all brokers, none when no name server knows it. `None` means that no name
    /// server answers and nothing is cached, which is no reason to take queues away from consumers.
    pub async fn queues(&self, topic: &str) -> Option<Queues> {
        // They also know the brokers of the other installation, whose queues consumers must get too.
        if let Some((extra, _)) = &self.extra
            && let Some(queues) = extra
                .look_up(topic)
                .await
                .filter(|queues| !queues.is_empty())
        {
            return Some(queues);
        }
        self.look_up(topic).await
    }

    async fn look_up(&self, topic: &str) -> Option<Queues> {
        let now = Instant::now();
        let known = {
            let kept = self.kept.lock();
            kept.get(topic).cloned()
        };
        if let Some((asked, queues)) = &known
            && now.duration_since(*asked) < KEPT_FOR
        {
            return Some(Arc::clone(queues));
        }
        let request = RemotingCommand::request(RequestCode::GET_ROUTEINFO_BY_TOPIC)
            .with_ext("topic", topic)
            .with_ext("acceptStandardJsonOnly", "true");
        let answer = self.ask_in_turn(&request).await;
        if let Some(queues) = answer.as_ref().and_then(queues_in) {
            self.keep(topic, now, &queues);
            return Some(queues);
        }
        let is_told = self.addresses().is_empty()
            || answer.is_some_and(|answer| answer.code == ResponseCode::TOPIC_NOT_EXIST.0);
        // An old answer is better than none.
        let known = known.map(|(_, queues)| queues);
        known.or_else(|| is_told.then(Queues::default))
    }

    /// Asks one name server after the other, and returns the first success. Without one, it returns a refusal: that the
    /// topic does not exist, if any name server says so.
    pub(crate) async fn ask_in_turn(&self, request: &RemotingCommand) -> Option<RemotingCommand> {
        let (addresses, mut refusal) = (self.addresses(), None);
        let servers = addresses.iter().enumerate().cycle();
        let servers = servers.skip(self.answering.load(Ordering::Relaxed));
        for (place, address) in servers.take(addresses.len()) {
            let asked = async {
                // The semaphore is never closed.
                let _permit = self.lookups.acquire().await;
                self.ask(address, request.clone(), ANSWER_TIMEOUT).await
            };
            let Ok(Ok(answer)) = timeout(ANSWER_TIMEOUT, asked).await else {
                continue;
            };
            self.answering.store(place, Ordering::Relaxed);
            match ResponseCode(answer.code) {
                ResponseCode::SUCCESS => return Some(answer),
                ResponseCode::TOPIC_NOT_EXIST => refusal = Some(answer),
                _ => refusal = refusal.or(Some(answer)),
            }
        }
        refusal
    }

    fn keep(&self, topic: &str, now: Instant, queues: &Queues) {
        let mut kept = self.kept.lock();
        if kept.len() >= KEPT_MAX {
            kept.clear();
        }
        kept.insert(topic.to_owned(), (now, Arc::clone(queues)));
    }

    /// Sends a request to all name servers at once. Returns their addresses, with the responses that came in time.
    pub async fn ask_all(
        &self,
        request: &RemotingCommand,
    ) -> Vec<(String, Option<RemotingCommand>)> {
        self.ask_all_within(request, ANSWER_TIMEOUT).await
    }

    /// Like [`Self::ask_all`], with another timeout.
    pub async fn ask_all_within(
        &self,
        request: &RemotingCommand,
        limit: Duration,
    ) -> Vec<(String, Option<RemotingCommand>)> {
        let addresses = self.addresses();
        let asked = addresses.iter().map(|address| async move {
            let answer = self.ask_within(address, request.clone(), limit).await;
            (address.clone(), answer)
        });
        join_all(asked).await
    }

    /// Returns the addresses of the running RocketMQ brokers that are registered under this broker name; `None` when no
    /// name server answers. A broker that takes connections and stays silent may be one, and so is among them.
    pub async fn rocketmq_brokers(&self, broker_name: &str) -> Option<Vec<String>> {
        let request = &RemotingCommand::request(RequestCode::GET_BROKER_CLUSTER_INFO);
        let answers = self.ask_all(request).await.into_iter();
        let mut known = answers
            .filter_map(|(_, answer)| body::decode::<ClusterInfo>(&answer?.body).ok())
            .peekable();
        known.peek()?;
        let brokers = known.filter_map(|mut known| known.broker_addr_table.remove(broker_name));
        let addresses: BTreeSet<String> = brokers
            .flat_map(|broker| broker.broker_addrs.into_values())
            .collect();
        // No broker serves this request, but its refusal says what the broker is written in.
        let asked = addresses.into_iter().map(|address| async move {
            let answer = timeout(
                ANSWER_TIMEOUT,
                self.ask(&address, request.clone(), ANSWER_TIMEOUT),
            )
            .await;
            let is_rival = match answer {
                Ok(Ok(answer)) => answer.language == LanguageCode::JAVA,
                Ok(Err(error)) if !error.is_timeout() => false,
                _ => {
                    let connected = timeout(ANSWER_TIMEOUT, self.net.connect(&address)).await;
                    matches!(connected, Ok(Ok(_)))
                }
            };
            is_rival.then_some(address)
        });
        Some(join_all(asked).await.into_iter().flatten().collect())
    }

    /// Makes the name servers forget a topic that this broker name has deleted; otherwise they keep its route. `own`
    /// has the names of the cluster and of this broker. A name server forgets the topic for the whole cluster, and
    /// another broker name that has it would be without a route until it registers again, so the others are asked
    /// first. Returns whether none of them has the topic and it was forgotten; `None` when that could not be
    /// determined, or a name server has refused.
    pub async fn forget(&self, topic: &str, own: (&str, &str)) -> Option<bool> {
        // Brokers there may not answer this one, which must not make a deletion fail.
        if let Some((extra, cluster)) = &self.extra
            && Box::pin(extra.forget_here(topic, (cluster, own.1)))
                .await
                .is_none()
        {
            tracing::warn!(
                topic,
                "the extra name servers may keep the route of a deleted topic"
            );
        }
        self.forget_here(topic, own).await
    }

    async fn forget_here(&self, topic: &str, own: (&str, &str)) -> Option<bool> {
        if self.addresses().is_empty() {
            return Some(true);
        }
        let request = RemotingCommand::request(RequestCode::GET_ROUTEINFO_BY_TOPIC)
            .with_ext("topic", topic)
            .with_ext("acceptStandardJsonOnly", "true");
        let answers = self.ask_all(&request).await.into_iter();
        let answers = answers.filter_map(|(address, answer)| Some((address, answer?)));
        let (answering, answers): (Vec<String>, Vec<RemotingCommand>) = answers.unzip();
        let others = others(&answers, own)?;
        // A route may list brokers that have deleted the topic too. Brokers of every release answer this request.
        let request =
            RemotingCommand::request(RequestCode::GET_TOPIC_STATS_INFO).with_ext("topic", topic);
        let asked = others.values();
        let asked = asked.map(|address| self.ask_at(address, request.clone()));
        let is_gone = is_gone(&join_all(asked).await);
        if is_gone == Some(true) {
            let request = RemotingCommand::request(RequestCode::DELETE_TOPIC_IN_NAMESRV)
                .with_ext("topic", topic)
                .with_ext("clusterName", own.0);
            // A name server that did not answer before is not waited for again; it drops the topic with the broker.
            let told = answering.iter();
            let answers = join_all(told.map(|address| self.ask_at(address, request.clone()))).await;
            let mut codes = answers
                .iter()
                .flatten()
                .map(|answer| ResponseCode(answer.code));
            if codes.any(|code| code == ResponseCode::NO_PERMISSION) {
                tracing::warn!(
                    topic,
                    "a name server does not let this broker delete a route"
                );
                return None;
            }
        }
        is_gone
    }

    /// Sends a request to any server, such as a broker from a route. Returns `None` when there is
    /// no response in time.
    pub async fn ask_at(&self, address: &str, request: RemotingCommand) -> Option<RemotingCommand> {
        self.ask_within(address, request, ANSWER_TIMEOUT).await
    }

    /// Like [`Self::ask_at`], with another timeout.
    pub async fn ask_within(
        &self,
        address: &str,
        request: RemotingCommand,
        limit: Duration,
    ) -> Option<RemotingCommand> {
        // Includes the time to connect, because a person or a tool waits.
        let answer = timeout(limit, self.ask(address, request, limit)).await;
        answer.ok().and_then(Result::ok)
    }

    /// Sends a request that may be repeated to any server, over a connection that stays open.
    ///
    /// # Errors
    /// [`io::ErrorKind::TimedOut`] if the server may be there, but has not answered.
    pub async fn call(
        &self,
        address: &str,
        mut request: RemotingCommand,
        limit: Duration,
    ) -> io::Result<RemotingCommand> {
        self.sign(&mut request);
        match timeout(limit, self.pool.ask(&*self.net, address, request, limit)).await {
            Ok(Ok(answer)) => Ok(answer),
            Ok(Err(LinkError::Io(error))) if error.kind() != io::ErrorKind::HostUnreachable => {
                Err(error)
            }
            Ok(Err(error)) => Err(io::Error::new(io::ErrorKind::TimedOut, error.to_string())),
            Err(_) => Err(io::ErrorKind::TimedOut.into()),
        }
    }

    /// Like [`Self::ask_all`], with the errors of [`Self::call`].
    pub async fn call_all(
        &self,
        request: &RemotingCommand,
    ) -> Vec<(String, io::Result<RemotingCommand>)> {
        let addresses = self.addresses();
        let asked = addresses.iter().map(|address| async move {
            (
                address.clone(),
                self.call(address, request.clone(), ANSWER_TIMEOUT).await,
            )
        });
        join_all(asked).await
    }

    fn sign(&self, request: &mut RemotingCommand) {
        // The console signs some requests as its user.
        if raftmq_auth::signature::access_key(request).is_none()
            && let Some(credentials) = self.auth.credentials()
        {
            credentials.sign(request);
        }
    }

    async fn ask(
        &self,
        address: &str,
        mut request: RemotingCommand,
        limit: Duration,
    ) -> Result<RemotingCommand, LinkError> {
        self.sign(&mut request);
        if RequestCode(request.code) == RequestCode::GET_ROUTEINFO_BY_TOPIC {
            return self.pool.ask(&*self.net, address, request, limit).await;
        }
        let mut link = Link::new(self.net.connect(address).await?);
        link.call(request, limit).await
    }
}

fn queues_in(answer: &RemotingCommand) -> Option<Queues> {
    if answer.code != ResponseCode::SUCCESS.0 {
        return None;
    }
    let route: TopicRouteData = body::decode(&answer.body).ok()?;
    let mut queues = route.queue_datas;
    queues.sort_by(|one, other| one.broker_name.cmp(&other.broker_name));
    let mut room = QUEUES_MAX;
    queues.retain(|of_broker| {
        let left = room.checked_sub(of_broker.read_queue_nums);
        room = left.unwrap_or(room);
        left.is_some()
    });
    Some(queues.into())
}

/// Returns the other broker names of the cluster that have a topic according to the name servers,
/// each with an address; `None` when no name server has answered.
fn others(
    answers: &[RemotingCommand],
    (cluster, own): (&str, &str),
) -> Option<BTreeMap<String, String>> {
    let mut others = None;
    for answer in answers {
        let route = match ResponseCode(answer.code) {
            ResponseCode::SUCCESS => body::decode::<TopicRouteData>(&answer.body),
            ResponseCode::TOPIC_NOT_EXIST => Ok(TopicRouteData::default()),
            _ => continue,
        };
        let Ok(route) = route else {
            continue;
        };
        let known = others.get_or_insert_with(BTreeMap::new);
        for broker in route.broker_datas {
            if broker.cluster == cluster && broker.broker_name != own && !broker.is_send_only() {
                // The leader has the lowest id.
                let address = broker.broker_addrs.into_values().next();
                known.insert(broker.broker_name, address.unwrap_or_default());
            }
        }
    }
    others
}

/// Returns whether all these brokers answer that they have no such topic. `None` means that none
/// has it, but not all have answered.
fn is_gone(answers: &[Option<RemotingCommand>]) -> Option<bool> {
    let codes = answers.iter();
    let codes = codes.map(|answer| answer.as_ref().map(|answer| ResponseCode(answer.code)));
    let codes: Vec<Option<ResponseCode>> = codes.collect();
    if codes.contains(&Some(ResponseCode::SUCCESS)) {
        return Some(false);
    }
    let is_told = codes
        .iter()
        .all(|code| *code == Some(ResponseCode::TOPIC_NOT_EXIST));
    is_told.then_some(true)
}

#[cfg(test)]
mod tests {
    use std::slice::from_ref;

    use raftmq_host::{framing::frame_io, net::memory::MemoryNet};
    use raftmq_remoting::body::BrokerData;

    use super::*;

    fn answer(code: ResponseCode) -> RemotingCommand {
        RemotingCommand::request(code)
    }

    fn route(brokers: &[(&str, &str)]) -> RemotingCommand {
        let brokers = brokers.iter().map(|(cluster, name)| BrokerData {
            broker_addrs: [(2, format!("{name}:2")), (0, format!("{name}:0"))].into(),
            broker_name: (*name).to_owned(),
            cluster: (*cluster).to_owned(),
            ..BrokerData::default()
        });
        let route = TopicRouteData {
            broker_datas: brokers.collect(),
            ..TopicRouteData::default()
        };
        answer(ResponseCode::SUCCESS).with_body(body::encode(&route))
    }

    #[tokio::test(start_paused = true)]
    async fn a_flood_of_questions_opens_few_connections_to_a_name_server_that_is_silent() {
        let (net, address) = (MemoryNet::default(), "127.0.0.1:9876");
        let mut listener = net.bind(address.parse().unwrap()).await.unwrap();
        let routes = Routes::new(Arc::new(net), vec![address.to_owned()]);
        let mut open = Vec::new();
        let accept = timeout(ANSWER_TIMEOUT / 2, async {
            while let Ok(accepted) = listener.accept().await {
                open.push(accepted);
            }
        });
        let flood = join_all((0..10 * LOOKUPS_MAX).map(|_| routes.queues("unknown")));
        let (answers, _) = tokio::join!(flood, accept);
        assert_eq!(open.len(), LOOKUPS_MAX);
        assert!(answers.iter().all(Option::is_none));
    }

    const ADDRESS: &str = "127.0.0.1:9876";

    /// Returns the routes of a name server that answers `answers` requests on each connection, and then closes it or
    /// stays silent. Also returns the number of its connections.
    async fn served(answers: usize, closes: bool) -> (Routes, Arc<AtomicUsize>) {
        let (net, opened) = (MemoryNet::default(), Arc::<AtomicUsize>::default());
        let mut listener = net.bind(ADDRESS.parse().unwrap()).await.unwrap();
        let counted = Arc::clone(&opened);
        tokio::spawn(async move {
            while let Ok(accepted) = listener.accept().await {
                counted.fetch_add(1, Ordering::Relaxed);
                let (mut reader, mut writer) = frame_io::open(accepted.stream, 60 * ANSWER_TIMEOUT);
                tokio::spawn(async move {
                    for _ in 0..answers {
                        let Ok(Some(request)) = reader.next().await else {
                            return;
                        };
                        let answer =
                            RemotingCommand::response_to(&request, ResponseCode::TOPIC_NOT_EXIST);
                        writer.send(&answer).await.unwrap();
                    }
                    if !closes {
                        std::future::pending::<()>().await;
                    }
                });
            }
        });
        (Routes::new(Arc::new(net), vec![ADDRESS.to_owned()]), opened)
    }

    /// Looks up this many routes at once, and returns the number of responses.
    async fn answered(routes: &Routes, count: usize) -> usize {
        let request = RemotingCommand::request(RequestCode::GET_ROUTEINFO_BY_TOPIC);
        let asked = (0..count).map(|_| routes.ask_at(ADDRESS, request.clone()));
        join_all(asked).await.into_iter().flatten().count()
    }

    #[tokio::test(start_paused = true)]
    async fn lookups_share_their_connections() {
        let (routes, opened) = served(usize::MAX, true).await;
        for _ in 0..100 {
            assert_eq!(answered(&routes, 4).await, 4);
            tokio::time::advance(5 * ANSWER_TIMEOUT).await;
        }
        assert_eq!(opened.load(Ordering::Relaxed), 4);
    }

    #[tokio::test(start_paused = true)]
    async fn a_closed_connection_costs_no_lookup_and_silent_ones_cost_one() {
        let (routes, _) = served(1, true).await;
        for count in [4, 1, 1] {
            assert_eq!(answered(&routes, count).await, count);
        }
        let (routes, _) = served(1, false).await;
        for (count, expected) in [(4, 4), (1, 0), (1, 1)] {
            assert_eq!(answered(&routes, count).await, expected);
        }
    }

    #[test]
    fn other_broker_names_of_the_cluster_are_found_at_any_name_server() {
        let found = |answers: &[RemotingCommand]| {
            let others = others(answers, ("c", "a"))?;
            Some(others.into_values().collect::<Vec<_>>().join(" "))
        };
        let own = route(&[("c", "a"), ("c@followers", "a@n2"), ("d", "e")]);
        let more = route(&[("c", "a"), ("c", "b")]);
        let unknown = answer(ResponseCode::TOPIC_NOT_EXIST);
        let broken = answer(ResponseCode::SYSTEM_ERROR);
        assert_eq!(found(from_ref(&own)).as_deref(), Some(""));
        assert_eq!(found(&[own, more, broken.clone()]).as_deref(), Some("b:0"));
        assert_eq!(found(&[unknown]).as_deref(), Some(""));
        assert_eq!(found(&[broken]), None);
        assert_eq!(found(&[]), None);
    }

    #[test]
    fn a_broker_that_says_it_has_billions_of_queues_is_left_out() {
        let rows = [("a", u32::MAX), ("b", 8), ("c", QUEUES_MAX), ("d", 4)];
        let queues = rows.map(|(name, count)| QueueData {
            broker_name: name.to_owned(),
            read_queue_nums: count,
            ..QueueData::default()
        });
        let route = TopicRouteData {
            queue_datas: queues.into(),
            ..TopicRouteData::default()
        };
        let answer = answer(ResponseCode::SUCCESS).with_body(body::encode(&route));
        let found = queues_in(&answer).unwrap();
        let names: Vec<&str> = found.iter().map(|row| row.broker_name.as_str()).collect();
        assert_eq!(names, ["b", "d"]);
    }

    #[test]
    fn a_topic_is_gone_when_every_other_broker_says_so() {
        let here = || Some(answer(ResponseCode::SUCCESS));
        let gone = || Some(answer(ResponseCode::TOPIC_NOT_EXIST));
        assert_eq!(is_gone(&[]), Some(true));
        assert_eq!(is_gone(&[gone(), gone()]), Some(true));
        assert_eq!(is_gone(&[gone(), None]), None);
        assert_eq!(is_gone(&[here(), None]), Some(false));
        let old = Some(answer(ResponseCode::SYSTEM_ERROR));
        assert_eq!(is_gone(&[gone(), old]), None);
    }
}
