//! Sends messages one at a time, as a stock producer does: to each queue in turn, and to another
//! broker or the next leader when one fails.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::net::{IpAddr, Ipv4Addr};
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use raftmq_host::clock::Clock;
use raftmq_host::net::{Net, local_ipv4};
use raftmq_host::process::random_number;
use raftmq_host::unique_keys::UniqueKeys;
use raftmq_remoting::properties::{PROPERTY_UNIQ_KEY, PROPERTY_WAIT_STORE_MSG_OK, Properties};
use raftmq_remoting::{RemotingCommand, RequestCode, ResponseCode};

use crate::{Answered, ClientError, Connection, Connector, Place, Router};

/// Timeout of one attempt. Source: the stock client's `sendMsgTimeout`, 3 s.
const SEND_TIMEOUT: Duration = Duration::from_secs(3);

/// Pause before a message is retried. Short compared with an election.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// How long a topic may still seem closed: name servers learn that it was opened after its broker.
const SETTLE_TIME: Duration = Duration::from_secs(1);

/// Number of SYSTEM_ERROR responses after which a send fails. Source: the stock client tries three
/// times.
const UNCLEAR_MAX: u32 = 3;

/// Pause after such a response: long enough for the election of the next leader.
const UNCLEAR_PAUSE: Duration = Duration::from_millis(500);

/// Header fields that differ between sends.
#[derive(Debug, Clone, Copy)]
pub struct SendHeader<'a> {
    pub producer_group: &'a str,
    pub topic: &'a str,
    /// Broker name that the message is sent to.
    pub broker_name: &'a str,
    /// Queue of the topic.
    pub queue_id: u32,
    /// Compression of the body, if any; see `raftmq_remoting::sys_flag`.
    pub sys_flag: i32,
    /// Encoded properties.
    pub properties: &'a str,
}

impl SendHeader<'_> {
    /// Creates a send request (310) without its body. `born_ms` is the creation time, in ms since 1970.
    #[must_use]
    pub fn request(&self, born_ms: impl Display) -> RemotingCommand {
        RemotingCommand::request(RequestCode::SEND_MESSAGE_V2)
            .with_ext("a", self.producer_group)
            .with_ext("b", self.topic)
            .with_ext("c", "TBW102")
            .with_ext("d", "4")
            .with_ext("e", self.queue_id)
            .with_ext("f", self.sys_flag)
            .with_ext("g", born_ms)
            .with_ext("h", "0")
            .with_ext("i", self.properties)
            .with_ext("j", "0")
            .with_ext("k", "false")
            .with_ext("m", "false")
            .with_ext("n", self.broker_name)
    }
}

/// A message to send.
#[derive(Debug, Clone, Default)]
pub struct Outgoing {
    /// User bytes.
    pub body: Bytes,
    /// Compression of the body, if any; see `raftmq_remoting::sys_flag`.
    pub sys_flag: i32,
    /// Its properties; a unique key is added unless there is one.
    pub properties: Properties,
    /// Restricts the send to this broker name.
    pub broker_name: Option<String>,
    /// Restricts the send to this queue.
    pub queue_id: Option<u32>,
}

/// Where a message was stored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sent {
    /// Unique key of the message.
    pub unique_key: String,
    /// Offset message id, made of the broker's address and the position in its log.
    pub message_id: String,
    /// Broker name that stored the message.
    pub broker_name: String,
    pub queue_id: u32,
    /// Queue offset. That of a delayed message is its offset in the queue where it waits.
    pub queue_offset: u64,
    /// Why it has fewer copies than the broker is set to make, if it has.
    pub warning: Option<String>,
}

/// Sends messages to one topic.
#[derive(Debug)]
pub struct Producer {
    connector: Connector,
    clock: Arc<dyn Clock>,
    router: Router,
    topic: String,
    producer_group: String,
    /// How long one message is retried.
    patience: Duration,
    connections: BTreeMap<String, Connection>,
    keys: UniqueKeys,
    /// Brokers that have the topic, as last returned by the router.
    places: Vec<Place>,
    /// Whether `places` may be out of date.
    is_stale: bool,
    /// Selects the broker and queue of the next attempt.
    turn: usize,
    opaque: i32,
}

impl Producer {
    /// Creates a producer for `topic`, whose brokers `router` finds. A message is retried for `patience`.
    #[must_use]
    pub fn new(
        (net, clock): (Arc<dyn Net>, Arc<dyn Clock>),
        router: Router,
        (topic, producer_group): (&str, &str),
        patience: Duration,
    ) -> Self {
        let ip = local_ipv4().unwrap_or(Ipv4Addr::LOCALHOST);
        Self {
            connector: Connector::new(net),
            clock,
            router,
            topic: topic.to_owned(),
            producer_group: producer_group.to_owned(),
            patience,
            connections: BTreeMap::new(),
            keys: UniqueKeys::new(IpAddr::V4(ip)),
            places: Vec::new(),
            is_stale: false,
            // Many short-lived producers must not all start with the same queue.
            turn: usize::from(random_number().to_le_bytes()[0]),
            opaque: 0,
        }
    }

    /// Reaches brokers with the TLS and the credentials of a connector.
    #[must_use]
    pub fn via(mut self, connector: Connector) -> Self {
        self.connector = connector;
        self
    }

    /// Sends a message and waits until it is acknowledged. If a response is lost, the message is
    /// sent again with the same unique key, and may then be stored twice.
    ///
    /// # Errors
    /// The last error, when all attempts have failed; the message may still have been stored.
    pub async fn send(&mut self, message: &Outgoing) -> Result<Sent, ClientError> {
        self.send_with_flag(message, 0).await
    }

    /// Like [`Self::send`], with the flag that an application may set.
    ///
    /// # Errors
    /// The same.
    pub async fn send_with_flag(
        &mut self,
        message: &Outgoing,
        flag: i32,
    ) -> Result<Sent, ClientError> {
        let mut properties = message.properties.clone();
        let given = properties.get(PROPERTY_UNIQ_KEY).map(str::to_owned);
        let unique_key = given.unwrap_or_else(|| self.keys.make(self.clock.as_ref()));
        properties.set(PROPERTY_UNIQ_KEY, &unique_key);
        properties.set(PROPERTY_WAIT_STORE_MSG_OK, "true");
        let born_ms = self.clock.now_ms();
        let begun = Instant::now();
        let mut unclear = 0;
        loop {
            let error = match self
                .try_once(message, properties.as_str(), (born_ms, flag))
                .await
            {
                Ok(sent) => return Ok(Sent { unique_key, ..sent }),
                Err(error) => error,
            };
            let may_open =
                matches!(error, ClientError::Closed { .. }) && begun.elapsed() < SETTLE_TIME;
            let mut pause = RETRY_PAUSE;
            // Both a broker that was just deposed and one that will never accept the message answer like this.
            if error.code() == Some(ResponseCode::SYSTEM_ERROR) {
                unclear += 1;
                pause = UNCLEAR_PAUSE;
            } else if !error.is_transient() && !may_open {
                return Err(error);
            }
            if unclear >= UNCLEAR_MAX || begun.elapsed() >= self.patience {
                return Err(error);
            }
            self.is_stale = true;
            tokio::time::sleep(pause).await;
        }
    }

    async fn try_once(
        &mut self,
        message: &Outgoing,
        properties: &str,
        (born_ms, flag): (u64, i32),
    ) -> Result<Sent, ClientError> {
        let (place, queue_id) = self.place(message).await?;
        let header = SendHeader {
            producer_group: &self.producer_group,
            topic: &self.topic,
            broker_name: &place.broker_name,
            queue_id,
            sys_flag: message.sys_flag,
            properties,
        };
        let request = header
            .request(born_ms)
            .with_ext("h", flag)
            .with_body(message.body.clone());
        let answered = self.attempt(&place.address, request).await?;
        if !is_stored(answered.code()) {
            return Err(answered.refusal());
        }
        let queue_id = answered.number("queueId")?;
        Ok(Sent {
            unique_key: String::new(),
            message_id: answered.command.ext_fields.text("msgId").to_owned(),
            broker_name: place.broker_name,
            queue_id: u32::try_from(queue_id).unwrap_or(u32::MAX),
            queue_offset: answered.number("queueOffset")?,
            warning: (answered.code() != ResponseCode::SUCCESS)
                .then(|| answered.refusal().to_string()),
        })
    }

    /// Selects the broker and queue of the next attempt, both in turn.
    async fn place(&mut self, message: &Outgoing) -> Result<(Place, u32), ClientError> {
        if self.is_stale || self.places.is_empty() {
            match self.router.places(self.turn).await {
                Ok(places) => {
                    self.places = places;
                    self.is_stale = false;
                }
                Err(error) if self.places.is_empty() => return Err(error),
                // The brokers may be reachable although the name servers are not.
                Err(_) => {}
            }
        }
        let is_meant = |place: &&Place| {
            let only = message.broker_name.as_ref();
            only.is_none_or(|only| *only == place.broker_name)
        };
        let places: Vec<&Place> = self.places.iter().filter(is_meant).collect();
        let Some(brokers) = NonZeroUsize::new(places.len()) else {
            return Err(ClientError::NoLeader(self.topic.clone()));
        };
        let place = places[self.turn % brokers].clone();
        let turn = u32::try_from(self.turn / brokers).unwrap_or(0);
        self.turn = self.turn.wrapping_add(1);
        let queue_id = message.queue_id.unwrap_or(turn % place.queues.max(1));
        Ok((place, queue_id))
    }

    async fn attempt(
        &mut self,
        address: &str,
        mut request: RemotingCommand,
    ) -> Result<Answered, ClientError> {
        self.opaque = self.opaque.wrapping_add(1);
        request.opaque = self.opaque;
        let mut connection = match self.connections.remove(address) {
            Some(kept) => kept,
            None => self.connector.open(address).await?,
        };
        let answered = connection.call(&request, SEND_TIMEOUT).await?;
        self.connections.insert(address.to_owned(), connection);
        Ok(answered)
    }
}

/// Returns whether the message is stored. Codes 10, 11 and 12 report slow flushing or replication.
#[must_use]
pub fn is_stored(code: ResponseCode) -> bool {
    matches!(
        code,
        ResponseCode::SUCCESS
            | ResponseCode::FLUSH_DISK_TIMEOUT
            | ResponseCode::SLAVE_NOT_AVAILABLE
            | ResponseCode::FLUSH_SLAVE_TIMEOUT
    )
}
