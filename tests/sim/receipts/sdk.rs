//! The calls of a gRPC consumer, over HTTP/2 on the simulated network.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use h2::client::SendRequest;
use prost::Message;
use raftmq_proto::v2::{self, Code, receive_message_response::Content};
use tokio::sync::Mutex;
use tokio::time::timeout;

use crate::sim::names::world::{NAMES, World};
use crate::sim::node::CLIENT_PORT;
use crate::sim::random::Random;

/// Source of both: the SDK for Java.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
const BATCH: i32 = 16;
pub(super) const POLL: Duration = Duration::from_secs(10);
/// The shortest that brokers allow.
const INVISIBLE: Duration = Duration::from_secs(10);

/// With its broker's address for remoting clients.
type Connection = (String, SendRequest<Bytes>);

/// One process of a consumer. It has one connection at a time, to any broker, as behind a load balancer.
pub(in crate::sim) struct Sdk {
    world: Arc<World>,
    group: String,
    topic: String,
    is_push: bool,
    client_id: String,
    connection: Mutex<(Option<Connection>, Random)>,
}

/// The outcome of a receive.
pub(in crate::sim) struct Received {
    /// The address for remoting clients of the broker that was called.
    pub broker: String,
    /// `None` without an answer.
    pub code: Option<Code>,
    pub messages: Vec<v2::Message>,
}

fn resource(name: &str) -> Option<v2::Resource> {
    Some(v2::Resource {
        name: name.to_owned(),
        ..v2::Resource::default()
    })
}

fn handle_of(message: &v2::Message) -> String {
    let system = message.system_properties.as_ref();
    system.map_or("", |one| one.receipt_handle()).to_owned()
}

impl Sdk {
    pub(in crate::sim) fn new(
        world: Arc<World>,
        (group, topic): (&str, &str),
        is_push: bool,
        random: Random,
    ) -> Self {
        Self {
            client_id: format!("client{}", world.number()),
            connection: Mutex::new((None, random)),
            world,
            group: group.to_owned(),
            topic: topic.to_owned(),
            is_push,
        }
    }

    async fn connect(&self) -> Option<Connection> {
        let (known, random) = &mut *self.connection.lock().await;
        if let Some((broker, sender)) = known.take()
            && let Ok(sender) = sender.ready().await
        {
            return Some(known.insert((broker, sender)).clone());
        }
        let others = self.world.facts().leaders[1..].to_vec();
        let all = [self.world.replicas.clone(), others].concat();
        let broker = all[random.below(all.len() as u64) as usize].clone();
        let address = broker.replace(&CLIENT_PORT.to_string(), "8081");
        let connecting = timeout(REQUEST_TIMEOUT, self.world.net.connect(&address));
        let stream = connecting.await.ok()?.ok()?;
        let (sender, connection) = h2::client::handshake(stream).await.ok()?;
        tokio::spawn(connection);
        Some(known.insert((broker, sender)).clone())
    }

    /// Returns `None` without an answer.
    async fn exchange<A: Message + Default>(
        &self,
        mut sender: SendRequest<Bytes>,
        (method, limit): (&str, Duration),
        request: impl Message,
    ) -> Option<Vec<A>> {
        let head = http::Request::post(format!(
            "http://broker/apache.rocketmq.v2.MessagingService/{method}"
        ))
        .header("content-type", "application/grpc")
        .header("grpc-timeout", format!("{}m", limit.as_millis()))
        .header("x-mq-client-id", &self.client_id)
        .header("x-mq-language", "JAVA");
        let mut frame = BytesMut::from(&[0][..]);
        frame.put_u32(request.encoded_len() as u32);
        request.encode(&mut frame).ok()?;
        let (response, mut stream) = sender.send_request(head.body(()).ok()?, false).ok()?;
        stream.send_data(frame.freeze(), true).ok()?;
        let reading = async {
            let (mut body, mut bytes) = (response.await.ok()?.into_body(), BytesMut::new());
            while let Some(data) = body.data().await {
                let data = data.ok()?;
                body.flow_control().release_capacity(data.len()).ok()?;
                bytes.extend_from_slice(&data);
            }
            Some(bytes.freeze())
        };
        let Ok(read) = timeout(limit, reading).await else {
            // The broker's machine may be gone, which nothing else would tell.
            self.connection.lock().await.0 = None;
            return None;
        };
        let (mut bytes, mut answers) = (read?, Vec::new());
        while bytes.has_remaining() {
            bytes.advance(1);
            let length = bytes.get_u32() as usize;
            answers.push(A::decode(bytes.split_to(length)).ok()?);
        }
        Some(answers)
    }

    /// Returns the status of a call with one answer.
    async fn call(&self, method: &str, request: impl Message) -> Option<Code> {
        let (_, sender) = self.connect().await?;
        // The status is the first field of every answer.
        let answers: Vec<v2::HeartbeatResponse> = self
            .exchange(sender, (method, REQUEST_TIMEOUT), request)
            .await?;
        Some(answers.first()?.status.as_ref()?.code())
    }

    /// Returns `None` if no broker was reached.
    pub(in crate::sim) async fn receive(&self, name: usize, attempt_id: u64) -> Option<Received> {
        let (broker, sender) = self.connect().await?;
        let request = v2::ReceiveMessageRequest {
            group: resource(&self.group),
            message_queue: Some(v2::MessageQueue {
                topic: resource(&self.topic),
                id: -1,
                broker: Some(v2::Broker {
                    name: NAMES[name].to_owned(),
                    ..v2::Broker::default()
                }),
                ..v2::MessageQueue::default()
            }),
            batch_size: BATCH,
            auto_renew: self.is_push,
            invisible_duration: INVISIBLE.try_into().ok().filter(|_| !self.is_push),
            long_polling_timeout: POLL.try_into().ok(),
            attempt_id: self.is_push.then(|| attempt_id.to_string()),
            ..v2::ReceiveMessageRequest::default()
        };
        let method = ("ReceiveMessage", POLL + REQUEST_TIMEOUT);
        let answers: Option<Vec<v2::ReceiveMessageResponse>> =
            self.exchange(sender, method, request).await;
        let mut received = Received {
            broker,
            code: None,
            messages: Vec::new(),
        };
        for content in answers.into_iter().flatten().filter_map(|one| one.content) {
            match content {
                Content::Status(status) => received.code = Some(status.code()),
                Content::Message(message) => received.messages.push(message),
                Content::DeliveryTimestamp(_) => {}
            }
        }
        Some(received)
    }

    pub(in crate::sim) async fn ack(&self, message: &v2::Message) -> Option<Code> {
        let request = v2::AckMessageRequest {
            group: resource(&self.group),
            topic: resource(&self.topic),
            entries: vec![v2::AckMessageEntry {
                receipt_handle: handle_of(message),
                ..v2::AckMessageEntry::default()
            }],
        };
        self.call("AckMessage", request).await
    }

    /// Has the message delivered again after a second.
    pub(in crate::sim) async fn nack(&self, message: &v2::Message) -> Option<Code> {
        let request = v2::ChangeInvisibleDurationRequest {
            group: resource(&self.group),
            topic: resource(&self.topic),
            receipt_handle: handle_of(message),
            invisible_duration: Duration::from_secs(1).try_into().ok(),
            ..v2::ChangeInvisibleDurationRequest::default()
        };
        self.call("ChangeInvisibleDuration", request).await
    }

    pub(super) async fn give_up(&self, message: &v2::Message) -> Option<Code> {
        let request = v2::ForwardMessageToDeadLetterQueueRequest {
            group: resource(&self.group),
            topic: resource(&self.topic),
            receipt_handle: handle_of(message),
            ..v2::ForwardMessageToDeadLetterQueueRequest::default()
        };
        self.call("ForwardMessageToDeadLetterQueue", request).await
    }
}
