//! Finds the brokers and queues of a topic: through the name servers, or at the brokers themselves
//! when they are named on the command line. Creates the topic when it does not exist.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use raftmq_host::net::Net;
use raftmq_remoting::body::{PERM_READ, PERM_WRITE, QueueData, TopicConfig, TopicRouteData};
use raftmq_remoting::{RemotingCommand, RequestCode, ResponseCode};
use tokio::sync::Mutex;

use crate::name_servers::CALL_TIMEOUT;
use crate::{Answered, ClientError, Connector, MASTER_ID, NameServers, put_topic};

/// Age up to which a route is reused. Hundreds of connections that lose their leader at once then
/// send one request.
const ROUTE_AGE_MAX: Duration = Duration::from_millis(50);

/// Longest wait for a topic to appear in the route after its creation. A Java broker registers a
/// new topic within a few milliseconds, a name server under load takes longer.
const CREATE_TIMEOUT: Duration = Duration::from_secs(10);

/// Pause between two checks of the route of a new topic.
const CREATE_POLL: Duration = Duration::from_millis(100);

/// Servers that know the route.
#[derive(Debug, Clone)]
pub enum Target {
    /// Name servers; each is asked until one answers.
    NameServers(NameServers),
    /// The replicas of one broker name, tried in turn.
    Brokers(Vec<String>),
}

/// A broker and its queues of the topic: 0 to `queues - 1`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Place {
    /// Broker name; empty for a broker that was named by its address.
    pub broker_name: String,
    /// Address of the replica that leads.
    pub address: String,
    /// Number of queues.
    pub queues: u32,
}

/// Finds the brokers of a topic.
#[derive(Debug)]
pub struct Router {
    connector: Connector,
    target: Target,
    topic: String,
    access: Access,
    /// Queues of a broker that was named on the command line; a route has its own number.
    queues: u32,
    cached: Mutex<Option<(Instant, Vec<Place>)>>,
}

/// Which queues of a topic are used.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// Those that consumers read.
    Read,
    /// Those that producers write.
    Write,
}

impl fmt::Display for Access {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::Read => "read",
            Self::Write => "write to",
        })
    }
}

impl Router {
    /// Creates a router for `topic`. `queues` is used when the topic is created; see [`Self::prepare`].
    #[must_use]
    pub fn new(
        net: Arc<dyn Net>,
        target: Target,
        topic: &str,
        access: Access,
        queues: u32,
    ) -> Self {
        Self {
            connector: Connector::new(net),
            target,
            topic: topic.to_owned(),
            access,
            queues,
            cached: Mutex::new(None),
        }
    }

    /// Reaches brokers with the TLS and the credentials of a connector.
    #[must_use]
    pub fn via(mut self, connector: Connector) -> Self {
        self.connector = connector;
        self
    }

    /// Creates the topic with `queues` queues on every master if it does not exist, and returns the
    /// places that have it.
    ///
    /// # Errors
    /// When it cannot be created, or no broker leads.
    pub async fn prepare(&mut self) -> Result<Vec<Place>, ClientError> {
        match self.target.clone() {
            Target::NameServers(name_servers) => self.prepare_route(&name_servers).await,
            Target::Brokers(addresses) => self.prepare_broker(&addresses).await,
        }
    }

    /// Returns the brokers that have the topic and a leader, sorted by name. Of replicas named on
    /// the command line, `attempt` selects one.
    ///
    /// # Errors
    /// When no leader is known now, or the topic is closed to this access.
    pub async fn places(&self, attempt: usize) -> Result<Vec<Place>, ClientError> {
        let name_servers = match &self.target {
            Target::NameServers(name_servers) => name_servers,
            Target::Brokers(addresses) => {
                return Ok(vec![Place {
                    broker_name: String::new(),
                    address: addresses[attempt % addresses.len()].clone(),
                    queues: self.queues,
                }]);
            }
        };
        let mut cached = self.cached.lock().await;
        if let Some((at, places)) = cached.as_ref()
            && at.elapsed() < ROUTE_AGE_MAX
        {
            return Ok(places.clone());
        }
        let route = name_servers.route(&self.topic).await?;
        let places = places(&route, self.access);
        if places.is_empty() {
            let (topic, access) = (self.topic.clone(), self.access);
            let on = &route.queue_datas;
            // If the topic is open anywhere, only the leader is missing.
            let is_open = on.is_empty() || on.iter().any(|data| open_queues(data, access) > 0);
            return Err(match is_open {
                true => ClientError::NoLeader(topic),
                false => ClientError::Closed { topic, access },
            });
        }
        *cached = Some((Instant::now(), places.clone()));
        Ok(places)
    }

    /// Returns the place for a connection that may use any broker: connections take the brokers in turn.
    ///
    /// # Errors
    /// When no leader is known now.
    pub async fn place(&self, connection: usize, attempt: usize) -> Result<Place, ClientError> {
        let places = self.places(attempt).await?;
        Ok(places[connection % places.len()].clone())
    }

    /// Returns the place for a connection that reads the queues of one broker name.
    ///
    /// # Errors
    /// When no leader is known now.
    pub async fn place_of(&self, broker_name: &str, attempt: usize) -> Result<Place, ClientError> {
        let places = self.places(attempt).await?;
        let place = places
            .into_iter()
            .find(|place| place.broker_name == broker_name);
        place.ok_or_else(|| ClientError::NoLeader(self.topic.clone()))
    }

    async fn prepare_route(&self, name_servers: &NameServers) -> Result<Vec<Place>, ClientError> {
        match self.places(0).await {
            Err(error) if error.code() == Some(ResponseCode::TOPIC_NOT_EXIST) => {}
            found => return found,
        }
        for master in self.masters(name_servers).await? {
            self.create_topic(&master).await?;
        }
        let start = Instant::now();
        loop {
            match self.places(0).await {
                Err(_) if start.elapsed() <= CREATE_TIMEOUT => {
                    tokio::time::sleep(CREATE_POLL).await;
                }
                found => return found,
            }
        }
    }

    /// Asks the replicas for the topic, and creates it on the first that accepts the request.
    async fn prepare_broker(&mut self, addresses: &[String]) -> Result<Vec<Place>, ClientError> {
        let mut last_error = None;
        for address in addresses {
            match self.topic_queues(address).await {
                Ok(Some(queues)) => self.queues = queues,
                Ok(None) => match self.create_topic(address).await {
                    Ok(()) => {}
                    Err(error) => {
                        last_error = Some(error);
                        continue;
                    }
                },
                Err(error) => {
                    last_error = Some(error);
                    continue;
                }
            }
            return self.places(0).await;
        }
        Err(last_error.unwrap_or_else(|| ClientError::NoLeader(self.topic.clone())))
    }

    /// Returns the number of queues of the topic on a broker, or `None` when it has no such topic
    /// or is too old for this request (code 351 came with RocketMQ 4.9.4).
    async fn topic_queues(&self, address: &str) -> Result<Option<u32>, ClientError> {
        let request = RemotingCommand::request(RequestCode::GET_TOPIC_CONFIG)
            .with_ext("topic", &self.topic)
            .with_ext("lo", "true");
        let answered = self.ask(address, &request).await?;
        if answered.code() == ResponseCode::NO_PERMISSION {
            return Err(answered.refusal());
        }
        if answered.code() != ResponseCode::SUCCESS {
            return Ok(None);
        }
        let config: TopicConfig = answered.body()?;
        Ok(Some(match self.access {
            Access::Read => config.read_queue_nums,
            Access::Write => config.write_queue_nums,
        }))
    }

    async fn create_topic(&self, address: &str) -> Result<(), ClientError> {
        let request = put_topic(&TopicConfig::new(&self.topic, self.queues, 6));
        self.ask(address, &request).await?.success().map(drop)
    }

    /// Returns the master of every broker name, from the cluster table (code 106).
    async fn masters(&self, name_servers: &NameServers) -> Result<Vec<String>, ClientError> {
        let brokers = name_servers.cluster().await?.broker_addr_table;
        let masters: Vec<String> = brokers
            .into_values()
            .filter_map(|mut broker| broker.broker_addrs.remove(&MASTER_ID))
            .collect();
        if masters.is_empty() {
            return Err(ClientError::NoLeader(self.topic.clone()));
        }
        Ok(masters)
    }

    async fn ask(&self, address: &str, request: &RemotingCommand) -> Result<Answered, ClientError> {
        let mut connection = self.connector.open(address).await?;
        connection.call(request, CALL_TIMEOUT).await
    }
}

/// Returns the number of queues that clients may use; 0 when the topic or the broker is closed to them.
fn open_queues(data: &QueueData, access: Access) -> u32 {
    let (queues, permission) = match access {
        Access::Read => (data.read_queue_nums, PERM_READ),
        Access::Write => (data.write_queue_nums, PERM_WRITE),
    };
    match data.perm & permission {
        0 => 0,
        _ => queues,
    }
}

/// Returns the masters in a route with their number of queues. Brokers without a master (during an
/// election) and those closed to `access` are left out.
fn places(route: &TopicRouteData, access: Access) -> Vec<Place> {
    let master_of = |name: &str| {
        let mut brokers = route.broker_datas.iter();
        let broker = brokers.find(|broker| broker.broker_name == name)?;
        broker.broker_addrs.get(&MASTER_ID)
    };
    let place = |data: &QueueData| {
        let queues = open_queues(data, access);
        let address = master_of(&data.broker_name).filter(|_| queues > 0)?;
        Some(Place {
            broker_name: data.broker_name.clone(),
            address: address.clone(),
            queues,
        })
    };
    let mut places: Vec<Place> = route.queue_datas.iter().filter_map(place).collect();
    places.sort_by(|one, two| one.broker_name.cmp(&two.broker_name));
    places
}

#[cfg(test)]
mod tests {
    use raftmq_host::net::memory::MemoryNet;
    use raftmq_remoting::body;

    use super::*;
    use crate::fake_server_test::serve;

    const ROUTE: &str = r#"{"brokerDatas":[
        {"brokerAddrs":{0:"127.0.0.1:1",1:"127.0.0.1:2"},"brokerName":"b1","cluster":"C"},
        {"brokerAddrs":{"0":"h:3"},"brokerName":"b0","cluster":"C"},
        {"brokerAddrs":{"2":"h:4"},"brokerName":"leaderless","cluster":"C"}],
        "filterServerTable":{},"queueDatas":[
        {"brokerName":"b1","perm":6,"readQueueNums":4,"topicSysFlag":0,"writeQueueNums":3},
        {"brokerName":"b0","perm":4,"readQueueNums":8,"topicSysFlag":0,"writeQueueNums":8},
        {"brokerName":"leaderless","perm":6,"readQueueNums":8,"writeQueueNums":8}]}"#;

    fn place(broker_name: &str, address: &str, queues: u32) -> Place {
        Place {
            broker_name: broker_name.to_owned(),
            address: address.to_owned(),
            queues,
        }
    }

    #[tokio::test]
    async fn a_topic_that_is_closed_lacks_no_leader() {
        let net = MemoryNet::default();
        let mut perms = [4, 6].into_iter();
        serve(&net, "10.0.0.9:9", move |request| {
            let mut route: TopicRouteData = body::decode(ROUTE.as_bytes()).unwrap();
            let perm = perms.next().unwrap();
            for data in &mut route.queue_datas {
                data.perm = perm;
            }
            for broker in &mut route.broker_datas {
                broker.broker_addrs.clear();
            }
            RemotingCommand::response_to(request, ResponseCode::SUCCESS)
                .with_body(body::encode(&route))
        })
        .await;
        let net: Arc<dyn Net> = Arc::new(net);
        let name_servers =
            NameServers::new(Connector::new(net.clone()), vec!["10.0.0.9:9".to_owned()]);
        let target = Target::NameServers(name_servers);
        let router = Router::new(net, target, "T", Access::Write, 0);
        let closed = router.places(0).await.unwrap_err();
        let text = "no broker allows clients to write to topic T";
        assert_eq!(
            (closed.to_string().as_str(), closed.is_transient()),
            (text, false)
        );
        let leaderless = router.places(0).await.unwrap_err();
        assert!(leaderless.is_transient(), "{leaderless}");
    }

    #[test]
    fn a_route_gives_the_masters_that_have_queues_sorted_by_name() {
        let route: TopicRouteData = body::decode(ROUTE.as_bytes()).unwrap();
        let write = places(&route, Access::Write);
        assert_eq!(write, vec![place("b1", "127.0.0.1:1", 3)]);
        let read = places(&route, Access::Read);
        assert_eq!(
            read,
            vec![place("b0", "h:3", 8), place("b1", "127.0.0.1:1", 4)]
        );
    }
}
