//! A client for RocketMQ's remoting protocol that reports the outcome of every request.

mod pop;
mod transaction;

use std::{collections::BTreeMap, io, sync::Arc, time::Duration};

use bytes::{Bytes, BytesMut};
use raftmq_host::net::{Net, Stream};
use raftmq_remoting::{
    RemotingCommand, RequestCode, ResponseCode,
    body::{self, LockBatchRequest, MessageQueue, TopicRouteData},
    frame,
    message::views,
    message_id::decode,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

pub use self::pop::Popped;
use super::history::{MessageId, Outcome};

/// Timeout of a request: that of a send in RocketMQ's clients.
pub const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
/// Bytes of a message besides its id.
const PADDING_BYTES: usize = 100;
/// `sysFlag` bit of a pull that carries its own subscription.
const WITH_SUBSCRIPTION: u32 = 4;
/// `sysFlag` bit of a pull that waits for messages.
const SUSPEND: u32 = 2;
/// Remark of a slave that has taken a commit without its master, which may adopt it later, or never.
const HELD_BY_SLAVE: &str = "held by this slave until it has a master";
/// Remark of a master that stores nothing because too few of its slaves are in sync.
const TOO_FEW_IN_SYNC: &str = "in-sync replicas not enough";
/// The topic that all clients use.
pub const TOPIC: &str = "simulated";
/// Name of the broker group.
pub const BROKER_NAME: &str = "RaftNode00";

/// Connections of one client to all brokers, with one request in flight at a time.
#[derive(Debug)]
pub struct Client {
    net: Arc<dyn Net>,
    connections: BTreeMap<String, Connection>,
    opaque: i32,
    /// Timeout of the next answer; the connection is closed after it.
    pub patience: Duration,
}

struct Connection {
    stream: Stream,
    input: BytesMut,
}

impl std::fmt::Debug for Connection {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("Connection")
    }
}

/// Why there is no answer.
#[derive(Debug)]
pub enum NoAnswer {
    /// The request was never sent.
    NotSent(io::Error),
    /// The request may have been carried out.
    Unknown,
}

/// Where a message was stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Place {
    pub queue_offset: u64,
    /// Physical offset in the log.
    pub physical_offset: u64,
}

/// A message received from a broker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Message {
    pub id: MessageId,
    /// Where it is stored.
    pub place: Place,
}

/// The result of a pull.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Pulled {
    /// Messages.
    Found(Vec<Message>),
    /// The broker says to continue at this offset.
    Moved(u64),
    /// No messages, or no answer.
    Nothing,
}

impl Client {
    /// A client without connections.
    pub fn new(net: Arc<dyn Net>) -> Self {
        Self {
            net,
            connections: BTreeMap::new(),
            opaque: 0,
            patience: ANSWER_TIMEOUT,
        }
    }

    /// Sends a request to a broker and waits for its answer.
    pub async fn call(
        &mut self,
        broker: &str,
        request: RemotingCommand,
    ) -> Result<RemotingCommand, NoAnswer> {
        self.opaque += 1;
        let request = request.with_opaque(self.opaque);
        let mut connection = self.connect(broker).await.map_err(NoAnswer::NotSent)?;
        let patience = std::mem::replace(&mut self.patience, ANSWER_TIMEOUT);
        let answer = tokio::time::timeout(patience, connection.exchange(&request)).await;
        let Ok(Ok(answer)) = answer else {
            // An answer that arrives later would be taken for that of another request: close the connection.
            return Err(NoAnswer::Unknown);
        };
        self.connections.insert(broker.to_owned(), connection);
        Ok(answer)
    }

    /// Sends a request without waiting for an answer. It may be lost.
    pub async fn tell(&mut self, broker: &str, request: RemotingCommand) {
        let mut output = BytesMut::new();
        frame::encode(&request, &mut output);
        if let Ok(mut connection) = self.connect(broker).await
            && connection.stream.write_all(&output).await.is_ok()
        {
            self.connections.insert(broker.to_owned(), connection);
        }
    }

    /// Takes the connection to a broker out of the table, or opens one.
    async fn connect(&mut self, broker: &str) -> io::Result<Connection> {
        if let Some(connection) = self.connections.remove(broker) {
            return Ok(connection);
        }
        Ok(Connection {
            stream: self.net.connect(broker).await?,
            input: BytesMut::new(),
        })
    }

    /// Requests a change and returns its outcome.
    async fn change(&mut self, broker: &str, request: RemotingCommand) -> Outcome<()> {
        match self.call(broker, request).await {
            Err(NoAnswer::NotSent(_)) => Outcome::Refused,
            Err(NoAnswer::Unknown) => Outcome::Unknown,
            Ok(answer) if answer.remark.as_deref() == Some(HELD_BY_SLAVE) => Outcome::Unknown,
            Ok(answer) => outcome(&answer, |_| Some(())),
        }
    }

    /// Sends a message to a queue; returns its queue offset.
    pub async fn send(&mut self, broker: &str, queue: u32, id: MessageId) -> Outcome<u64> {
        let sent = self.store(broker, queue, id).await;
        sent.map(|place| place.queue_offset)
    }

    /// Sends a message to a queue; returns where it was stored.
    pub async fn store(&mut self, broker: &str, queue: u32, id: MessageId) -> Outcome<Place> {
        self.send_as(broker, queue, id, "").await
    }

    /// Sends a message that is delivered after a delay in ms.
    pub async fn send_later(
        &mut self,
        broker: &str,
        queue: u32,
        id: MessageId,
        ms: u64,
    ) -> Outcome<()> {
        let properties = format!("TIMER_DELAY_MS\u{1}{ms}\u{2}");
        let sent = self.send_as(broker, queue, id, &properties).await;
        sent.map(|_| ())
    }

    /// Sends a message with additional properties; returns where it was stored.
    pub async fn send_as(
        &mut self,
        broker: &str,
        queue: u32,
        id: MessageId,
        more: &str,
    ) -> Outcome<Place> {
        let mut body = Vec::with_capacity(8 + PADDING_BYTES);
        body.extend_from_slice(&id.to_be_bytes());
        body.resize(8 + PADDING_BYTES, b'.');
        let queue = queue.to_string();
        let properties = format!("UNIQ_KEY\u{1}{id:032X}\u{2}WAIT\u{1}true\u{2}{more}");
        let mut request = RemotingCommand::request(RequestCode::SEND_MESSAGE_V2);
        for (key, value) in [
            ("a", "producers"),
            ("b", TOPIC),
            ("c", "TBW102"),
            ("d", "4"),
            ("e", queue.as_str()),
            ("f", "0"),
            ("g", "1700000000000"),
            ("h", "0"),
            ("i", properties.as_str()),
            ("j", "0"),
            ("k", "false"),
            ("m", "false"),
            ("n", BROKER_NAME),
        ] {
            request = request.with_ext(key, value);
        }
        match self.call(broker, request.with_body(body)).await {
            Err(NoAnswer::NotSent(_)) => Outcome::Refused,
            Err(NoAnswer::Unknown) => Outcome::Unknown,
            Ok(answer) => outcome(&answer, |answer| {
                let queue_offset = answer.ext_fields.get("queueOffset")?.parse().ok()?;
                let (_, physical_offset) = decode(answer.ext_fields.get("msgId")?).ok()?;
                Some(Place {
                    queue_offset,
                    physical_offset,
                })
            }),
        }
    }

    /// Pulls from a queue for a group. With `wait`, the broker holds the pull for up to a second if there are no
    /// messages.
    pub async fn pull(
        &mut self,
        broker: &str,
        (group, queue): (u32, u32),
        from: u64,
        wait: bool,
    ) -> Pulled {
        let Ok(answer) = self.ask_for(broker, (group, queue), from, wait).await else {
            return Pulled::Nothing;
        };
        match ResponseCode(answer.code) {
            ResponseCode::SUCCESS => Pulled::Found(messages(&answer.body)),
            ResponseCode::PULL_OFFSET_MOVED => {
                let next = answer.ext_fields.get("nextBeginOffset");
                let next = next.and_then(|next| next.parse().ok());
                next.map_or(Pulled::Nothing, Pulled::Moved)
            }
            _ => Pulled::Nothing,
        }
    }

    /// Queries the messages with the key of `id`; returns their queue offsets and ids, or `None` without an answer.
    pub async fn find(&mut self, broker: &str, id: MessageId) -> Option<Vec<(u64, MessageId)>> {
        let request = RemotingCommand::request(RequestCode::QUERY_MESSAGE)
            .with_ext("topic", TOPIC)
            .with_ext("key", format!("{id:032X}"))
            .with_ext("maxNum", 32)
            .with_ext("beginTimestamp", 0)
            .with_ext("endTimestamp", i64::MAX);
        let answer = self.call(broker, request).await.ok()?;
        match ResponseCode(answer.code) {
            ResponseCode::SUCCESS => {
                let found = messages(&answer.body).into_iter();
                let found = found.map(|message| (message.place.queue_offset, message.id));
                Some(found.collect())
            }
            ResponseCode::QUERY_NOT_FOUND => Some(Vec::new()),
            _ => None,
        }
    }

    /// Returns the first offset that a broker itself has. A pull from before it is answered by the leader.
    pub async fn begin_of_own(&mut self, broker: &str, queue: u32) -> Option<u64> {
        self.offset(broker, RequestCode::GET_MIN_OFFSET, queue)
            .await
    }

    /// Returns the end of a queue on the broker itself, for a group.
    pub async fn end_of_own(&mut self, broker: &str, place: (u32, u32)) -> Option<u64> {
        let begin = self.begin_of_own(broker, place.1).await?;
        let answer = self.ask_for(broker, place, begin, false).await.ok()?;
        answer.ext_fields.get("maxOffset")?.parse().ok()
    }

    /// Returns the end of a queue according to the leader.
    pub async fn end(&mut self, broker: &str, queue: u32) -> Option<u64> {
        self.offset(broker, RequestCode::GET_MAX_OFFSET, queue)
            .await
    }

    async fn offset(&mut self, broker: &str, code: RequestCode, queue: u32) -> Option<u64> {
        let request = RemotingCommand::request(code)
            .with_ext("topic", TOPIC)
            .with_ext("queueId", queue);
        let answer = self.call(broker, request).await.ok()?;
        let is_answered = ResponseCode(answer.code) == ResponseCode::SUCCESS;
        let offset = answer.ext_fields.get("offset").filter(|_| is_answered)?;
        offset.parse().ok()
    }

    async fn ask_for(
        &mut self,
        broker: &str,
        (group, queue): (u32, u32),
        from: u64,
        wait: bool,
    ) -> Result<RemotingCommand, NoAnswer> {
        let flag = WITH_SUBSCRIPTION | if wait { SUSPEND } else { 0 };
        let request = RemotingCommand::request(RequestCode::PULL_MESSAGE)
            .with_ext("consumerGroup", group_name(group))
            .with_ext("topic", TOPIC)
            .with_ext("queueId", queue)
            .with_ext("queueOffset", from)
            .with_ext("maxMsgNums", 32)
            .with_ext("sysFlag", flag)
            .with_ext("commitOffset", 0)
            .with_ext("suspendTimeoutMillis", 1_000)
            .with_ext("subscription", "*")
            .with_ext("expressionType", "TAG")
            .with_ext("subVersion", 0);
        self.call(broker, request).await
    }

    /// Creates the topic with this many queues, or extends it; returns false if the outcome is uncertain.
    pub async fn create_topic(&mut self, broker: &str, queues: u32) -> bool {
        let request = RemotingCommand::request(RequestCode::UPDATE_AND_CREATE_TOPIC)
            .with_ext("topic", TOPIC)
            .with_ext("defaultTopic", "TBW102")
            .with_ext("readQueueNums", queues)
            .with_ext("writeQueueNums", queues)
            .with_ext("perm", 6)
            .with_ext("topicFilterType", "SINGLE_TAG")
            .with_ext("topicSysFlag", 0)
            .with_ext("order", false);
        let answer = self.call(broker, request).await;
        answer.is_ok_and(|answer| ResponseCode(answer.code) == ResponseCode::SUCCESS)
    }

    /// Whether a broker answers a question for the leader at all, even with an error.
    pub async fn is_answered(&mut self, broker: &str) -> bool {
        let request = RemotingCommand::request(RequestCode::GET_MAX_OFFSET)
            .with_ext("topic", TOPIC)
            .with_ext("queueId", 0);
        self.call(broker, request).await.is_ok()
    }

    /// Locks a queue for a client in a group of its own. The queue is named `times` times, to make request and answer
    /// large. Returns false without an answer, or if the leader has not locked it.
    pub async fn lock(&mut self, broker: &str, client: u32, times: usize) -> bool {
        let queue = MessageQueue {
            broker_name: BROKER_NAME.to_owned(),
            queue_id: 0,
            topic: TOPIC.to_owned(),
        };
        let asked = LockBatchRequest {
            client_id: format!("client{client}"),
            consumer_group: format!("crowd{client}"),
            mq_set: vec![queue; times],
            only_this_broker: true,
        };
        let asked = body::encode(&asked);
        let request = RemotingCommand::request(RequestCode::LOCK_BATCH_MQ).with_body(asked);
        let answer = self.call(broker, request).await;
        answer.is_ok_and(|answer| ResponseCode(answer.code) == ResponseCode::SUCCESS)
    }

    /// Returns the master that a name server has for the topic.
    pub async fn master(&mut self, name_server: &str) -> Option<String> {
        let request = RemotingCommand::request(RequestCode::GET_ROUTEINFO_BY_TOPIC)
            .with_ext("topic", TOPIC)
            .with_ext("acceptStandardJsonOnly", true);
        let answer = self.call(name_server, request).await.ok()?;
        let route: TopicRouteData = body::decode(&answer.body).ok()?;
        route.broker_datas.first()?.broker_addrs.get(&0).cloned()
    }

    /// Asks one broker to delete expired segments, regardless of the hour.
    pub async fn delete_expired(&mut self, broker: &str) {
        let request = RemotingCommand::request(RequestCode::DELETE_EXPIRED_COMMITLOG);
        // The next call tries again.
        let _ = self.call(broker, request).await;
    }

    /// Resets a group to a time. Returns whether that is confirmed.
    pub async fn reset(&mut self, broker: &str, group: u32, time_ms: u64) -> bool {
        let request = RemotingCommand::request(RequestCode::INVOKE_BROKER_TO_RESET_OFFSET)
            .with_ext("topic", TOPIC)
            .with_ext("group", group_name(group))
            .with_ext("timestamp", time_ms)
            .with_ext("isForce", true);
        matches!(self.change(broker, request).await, Outcome::Done(()))
    }

    /// Commits the offset of a group in a queue.
    pub async fn commit(
        &mut self,
        broker: &str,
        (group, queue): (u32, u32),
        offset: u64,
    ) -> Outcome<()> {
        let request = RemotingCommand::request(RequestCode::UPDATE_CONSUMER_OFFSET)
            .with_ext("consumerGroup", group_name(group))
            .with_ext("topic", TOPIC)
            .with_ext("queueId", queue)
            .with_ext("commitOffset", offset);
        self.change(broker, request).await
    }

    /// Returns the committed offset of a group in a queue: `Err` without an answer, `None` if there is none.
    pub async fn committed(
        &mut self,
        broker: &str,
        (group, queue): (u32, u32),
    ) -> Result<Option<u64>, ()> {
        let request = RemotingCommand::request(RequestCode::QUERY_CONSUMER_OFFSET)
            .with_ext("consumerGroup", group_name(group))
            .with_ext("topic", TOPIC)
            .with_ext("queueId", queue)
            .with_ext("setZeroIfNotFound", false);
        let answer = self.call(broker, request).await.map_err(|_| ())?;
        match ResponseCode(answer.code) {
            ResponseCode::SUCCESS => {
                let offset = answer.ext_fields.get("offset").ok_or(())?;
                offset.parse().map(Some).map_err(|_| ())
            }
            ResponseCode::QUERY_NOT_FOUND => Ok(None),
            _ => Err(()),
        }
    }
}

impl Connection {
    async fn exchange(&mut self, request: &RemotingCommand) -> io::Result<RemotingCommand> {
        let mut output = BytesMut::new();
        frame::encode(request, &mut output);
        self.stream.write_all(&output).await?;
        loop {
            let decoded = frame::decode(&mut self.input).map_err(io::Error::other)?;
            match decoded {
                Some(answer) if answer.is_response() && answer.opaque == request.opaque => {
                    return Ok(answer);
                }
                // A notification from the broker, which this client ignores.
                Some(_) => {}
                None if self.stream.read_buf(&mut self.input).await? == 0 => {
                    return Err(io::ErrorKind::UnexpectedEof.into());
                }
                None => {}
            }
        }
    }
}

/// Returns the name of a consumer group.
pub fn group_name(group: u32) -> String {
    format!("group{group}")
}

/// Interprets the answer to a change. Only these codes guarantee that nothing was done.
fn outcome<T>(
    answer: &RemotingCommand,
    done: impl FnOnce(&RemotingCommand) -> Option<T>,
) -> Outcome<T> {
    match ResponseCode(answer.code) {
        ResponseCode::SUCCESS => done(answer).map_or(Outcome::Unknown, Outcome::Done),
        ResponseCode::SYSTEM_BUSY
        | ResponseCode::SERVICE_NOT_AVAILABLE
        | ResponseCode::TOPIC_NOT_EXIST
        | ResponseCode::SUBSCRIPTION_GROUP_NOT_EXIST => Outcome::Refused,
        _ if answer.remark.as_deref() == Some(TOO_FEW_IN_SYNC) => Outcome::Refused,
        _ => Outcome::Unknown,
    }
}

/// Decodes the messages in a body. A damaged message gets an id that no client sent.
fn messages(body: &Bytes) -> Vec<Message> {
    let views = views(body);
    let read = views.map(|view| {
        let Ok(view) = view else {
            return Message {
                id: MessageId::MAX,
                place: Place {
                    queue_offset: u64::MAX,
                    physical_offset: u64::MAX,
                },
            };
        };
        let intact = view.body_is_intact() && view.topic() == TOPIC;
        let id = view.body().first_chunk().copied().filter(|_| intact);
        Message {
            id: id.map_or(MessageId::MAX, MessageId::from_be_bytes),
            place: Place {
                queue_offset: view.queue_offset(),
                physical_offset: view.physical_offset(),
            },
        }
    });
    read.collect()
}
