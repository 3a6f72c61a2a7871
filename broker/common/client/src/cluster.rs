//! Requests to the brokers of a cluster. Those to a leader are retried through a failover.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::time::{Duration, Instant};

use raftmq_host::net::Net;
use raftmq_remoting::body::{ClusterInfo, TopicConfig};
use raftmq_remoting::{RemotingCommand, request};

use crate::{Answered, ClientError, Connection, Connector, MASTER_ID, NameServers, is_transient};

/// Timeout of one request. Source: the stock client's timeout for tools, 5 s; a replica without a
/// leader holds a request for up to 2.8 s.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// Pause before a request is retried. Short compared with an election.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The brokers of a cluster. Connections are kept between requests.
#[derive(Debug)]
pub struct Cluster {
    connector: Connector,
    name_servers: NameServers,
    /// How long a request is retried while there is no leader.
    patience: Duration,
    /// The brokers as last returned by the name servers.
    info: Option<ClusterInfo>,
    connections: BTreeMap<String, Connection>,
    opaque: i32,
}

impl Cluster {
    /// Creates a client of the brokers that these name servers know. A request is retried for
    /// `patience` while there is no leader.
    #[must_use]
    pub fn new(net: Arc<dyn Net>, name_servers: NameServers, patience: Duration) -> Self {
        Self {
            connector: Connector::new(net),
            name_servers,
            patience,
            info: None,
            connections: BTreeMap::new(),
            opaque: 0,
        }
    }

    /// Reaches brokers with the TLS and the credentials of a connector.
    #[must_use]
    pub fn via(mut self, connector: Connector) -> Self {
        self.connector = connector;
        self
    }

    /// Returns the name servers.
    #[must_use]
    pub fn name_servers(&self) -> &NameServers {
        &self.name_servers
    }

    /// Returns all brokers, as of the first request or the last change of a leader.
    ///
    /// # Errors
    /// [`ClientError::NoNameServer`].
    pub async fn info(&mut self) -> Result<&ClusterInfo, ClientError> {
        let known = match self.info.take() {
            Some(known) => known,
            None => self.name_servers.cluster().await?,
        };
        Ok(self.info.insert(known))
    }

    /// Forgets the known brokers, so that the next request asks the name servers again.
    pub fn refresh(&mut self) {
        self.info = None;
    }

    /// Sends a request to the leader of a broker name. Retries while there is none, or while it is
    /// stopping or too busy. The request must be safe to carry out twice.
    ///
    /// # Errors
    /// When there was no response, or only temporary refusals. Other refusals are returned as responses.
    pub async fn ask_leader(
        &mut self,
        broker_name: &str,
        request: &RemotingCommand,
    ) -> Result<Answered, ClientError> {
        let begun = Instant::now();
        let mut was_known = false;
        loop {
            let tried = self.ask_leader_once(broker_name, request, CALL_TIMEOUT);
            let error = match tried.await {
                Ok(answered) if !is_transient(answered.code()) => return Ok(answered),
                Ok(answered) => answered.refusal(),
                // The name server may have stopped with the broker, or may not know it until it registers again.
                Err(error) if error.is_transient() || (was_known && !error.is_denied()) => error,
                Err(error) => return Err(error),
            };
            was_known = true;
            if begun.elapsed() >= self.patience {
                return Err(error);
            }
            // Another replica may lead by now.
            self.info = None;
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    /// Like [`Self::ask_leader`], for a request that must not be carried out twice, or takes longer.
    ///
    /// # Errors
    /// When no response came within `timeout`; the request may still have been carried out.
    pub async fn ask_leader_once(
        &mut self,
        broker_name: &str,
        request: &RemotingCommand,
        timeout: Duration,
    ) -> Result<Answered, ClientError> {
        let brokers = &self.info().await?.broker_addr_table;
        let broker = brokers.get(broker_name);
        let broker = broker.ok_or_else(|| ClientError::UnknownBroker(broker_name.to_owned()))?;
        let address = broker.broker_addrs.get(&MASTER_ID).cloned();
        let address = address.ok_or_else(|| ClientError::Leaderless(broker_name.to_owned()))?;
        self.call(&address, request, timeout).await
    }

    /// Sends a request to one server, without retries.
    ///
    /// # Errors
    /// When there was no response.
    pub async fn ask(
        &mut self,
        address: &str,
        request: &RemotingCommand,
    ) -> Result<Answered, ClientError> {
        self.call(address, request, CALL_TIMEOUT).await
    }

    /// Like [`Self::ask`], with another limit for the response.
    ///
    /// # Errors
    /// When there was no response in time.
    pub async fn ask_within(
        &mut self,
        address: &str,
        request: &RemotingCommand,
        limit: Duration,
    ) -> Result<Answered, ClientError> {
        self.call(address, request, limit).await
    }

    /// Sends a request to several servers, one after the other. Returns the successful responses and the errors of
    /// the other servers, so that a server that is gone for good does not hide the rest.
    pub async fn ask_each(
        &mut self,
        addresses: &[String],
        request: &RemotingCommand,
    ) -> (Vec<Answered>, Vec<ClientError>) {
        let (mut answers, mut errors) = (Vec::new(), Vec::new());
        for address in addresses {
            let answered = self.ask(address, request).await;
            match answered.and_then(Answered::success) {
                Ok(answered) => answers.push(answered),
                Err(error) => errors.push(error),
            }
        }
        (answers, errors)
    }

    async fn call(
        &mut self,
        address: &str,
        request: &RemotingCommand,
        timeout: Duration,
    ) -> Result<Answered, ClientError> {
        let mut request = request.clone();
        // A late response must not be taken for that to the next request.
        self.opaque = self.opaque.wrapping_add(1);
        request.opaque = self.opaque;
        let connection = match self.connections.entry(address.to_owned()) {
            Entry::Occupied(kept) => kept.into_mut(),
            Entry::Vacant(place) => place.insert(self.connector.open(address).await?),
        };
        let answered = connection.call(&request, timeout).await;
        let is_over = match &answered {
            Ok(answered) => is_transient(answered.code()),
            Err(_) => true,
        };
        if is_over {
            self.connections.remove(address);
        }
        answered
    }
}

/// Creates a request that creates or changes a topic. Attributes that `config` does not name stay.
#[must_use]
pub fn put_topic(config: &TopicConfig) -> RemotingCommand {
    let changes = config.attributes.iter();
    let changes: Vec<String> = changes.map(|(name, value)| change(name, value)).collect();
    request::put_topic(config, &changes.join(","))
}

/// Returns `+name=value` to set an attribute, or `name` if it begins with the minus that removes one.
fn change(name: &str, value: &str) -> String {
    if name.starts_with('-') {
        return name.to_owned();
    }
    format!("+{name}={value}")
}

#[cfg(test)]
mod tests {
    use raftmq_remoting::RequestCode;

    use raftmq_host::net::memory::MemoryNet;
    use raftmq_remoting::ResponseCode;
    use raftmq_remoting::body;

    use super::*;
    use crate::fake_server_test::{serve, table};

    #[tokio::test]
    async fn a_request_goes_on_to_the_next_leader() {
        let net = MemoryNet::default();
        // The old leader, no leader, then the new one.
        let mut leaders = [Some("10.0.0.1:1"), None, Some("10.0.0.2:1")].into_iter();
        serve(&net, "10.0.0.9:9", move |request| {
            let info = table(leaders.next().unwrap());
            RemotingCommand::response_to(request, ResponseCode::SUCCESS)
                .with_body(body::encode(&info))
        })
        .await;
        serve(&net, "10.0.0.1:1", |request| {
            RemotingCommand::response_to(request, ResponseCode::SERVICE_NOT_AVAILABLE)
        })
        .await;
        serve(&net, "10.0.0.2:1", |request| {
            RemotingCommand::response_to(request, ResponseCode::TOPIC_NOT_EXIST)
        })
        .await;
        let net: Arc<dyn Net> = Arc::new(net);
        let name_servers =
            NameServers::new(Connector::new(net.clone()), vec!["10.0.0.9:9".to_owned()]);
        let mut cluster = Cluster::new(net, name_servers, Duration::from_secs(10));
        let request = RemotingCommand::request(RequestCode::GET_TOPIC_CONFIG);
        let answered = cluster.ask_leader("b", &request).await.unwrap();
        // A permanent refusal is returned as a response.
        assert_eq!(answered.code(), ResponseCode::TOPIC_NOT_EXIST);
        assert_eq!(answered.address, "10.0.0.2:1");
        let unknown = cluster.ask_leader("c", &request).await;
        assert!(matches!(unknown, Err(ClientError::UnknownBroker(_))));
    }

    #[tokio::test]
    async fn a_server_that_is_gone_keeps_nobody_from_being_asked() {
        let net = MemoryNet::default();
        serve(&net, "10.0.0.2:1", |request| {
            RemotingCommand::response_to(request, ResponseCode::NO_PERMISSION)
        })
        .await;
        serve(&net, "10.0.0.3:1", |request| {
            RemotingCommand::response_to(request, ResponseCode::SUCCESS)
        })
        .await;
        let net: Arc<dyn Net> = Arc::new(net);
        let name_servers = NameServers::new(Connector::new(net.clone()), Vec::new());
        let mut cluster = Cluster::new(net, name_servers, Duration::ZERO);
        let addresses = ["10.0.0.1:1", "10.0.0.2:1", "10.0.0.3:1"].map(str::to_owned);
        let request = RemotingCommand::request(RequestCode::GET_BROKER_CONFIG);
        let (answers, errors) = cluster.ask_each(&addresses, &request).await;
        assert_eq!(answers[0].address, "10.0.0.3:1");
        assert_eq!((answers.len(), errors.len()), (1, 2));
    }

    #[test]
    fn attributes_are_set_or_taken_away() {
        let mut config = TopicConfig::new("T", 4, 6);
        assert!(!put_topic(&config).ext_fields.contains("attributes"));
        for (name, value) in [("message.type", "FIFO"), ("-cleanup.policy", "")] {
            config.attributes.insert(name.to_owned(), value.to_owned());
        }
        let request = put_topic(&config);
        let expected = Some("-cleanup.policy,+message.type=FIFO");
        assert_eq!(request.ext_fields.get("attributes"), expected);
    }
}
