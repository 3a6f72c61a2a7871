//! A simple consumer. While it acknowledges the messages of one receive, each with a call of its own as stock clients
//! do, the next receive is in flight. It does so for each of its topics.

use std::time::Duration;

use futures::future::{join, join_all};
use futures::{TryStreamExt as _, stream::FuturesUnordered};
use raftmq_proto::v2::{self, receive_message_response::Content, settings::PubSub};

use super::channel::Channel;
use super::client::{Client, TIMEOUT, resource};
use crate::args::PopArgs;
use crate::message_log::MessageLog;
use crate::pop::{INVISIBLE_MS, LAST_POLL_MS, POLL_MS};
use crate::run::TICK;
use crate::stats::Failure;
use crate::topics::Topics;

const ROUTE: &str = "/apache.rocketmq.v2.MessagingService/QueryRoute";
const RECEIVE: &str = "/apache.rocketmq.v2.MessagingService/ReceiveMessage";
const ACK: &str = "/apache.rocketmq.v2.MessagingService/AckMessage";
const BUSY: Failure = Failure::MessagingCode(v2::Code::TooManyRequests as i32);

/// What the connections of a run receive.
#[derive(Clone)]
pub(super) struct Receiver {
    topics: Topics,
    message_log: Option<MessageLog>,
    /// Lacks the queue.
    request: v2::ReceiveMessageRequest,
    timeout: Duration,
    until_empty: bool,
    /// Messages of the whole run.
    messages: u64,
}

impl Receiver {
    pub(super) fn new(args: &PopArgs, message_log: Option<MessageLog>) -> Self {
        let (kind, expression) = match &args.sql {
            Some(expression) => (v2::FilterType::Sql, expression.as_str()),
            None => (v2::FilterType::Tag, "*"),
        };
        let poll = Duration::from_millis(if args.until_empty {
            LAST_POLL_MS
        } else {
            POLL_MS
        });
        Self {
            topics: args.common.topics(),
            message_log,
            request: v2::ReceiveMessageRequest {
                group: Some(resource(&args.group)),
                filter_expression: Some(v2::FilterExpression {
                    r#type: kind.into(),
                    expression: expression.to_owned(),
                }),
                batch_size: args.batch.cast_signed(),
                invisible_duration: Duration::from_millis(INVISIBLE_MS).try_into().ok(),
                long_polling_timeout: poll.try_into().ok(),
                ..Default::default()
            },
            timeout: poll + TIMEOUT,
            until_empty: args.until_empty,
            messages: args.common.messages.unwrap_or(u64::MAX),
        }
    }

    pub(super) async fn drive(self, client: Client) {
        // The members of a group must have equal subscriptions.
        let subscriptions = self.topics.all().iter().map(|topic| v2::SubscriptionEntry {
            topic: Some(resource(topic)),
            expression: self.request.filter_expression.clone(),
        });
        let role = PubSub::Subscription(v2::Subscription {
            group: self.request.group.clone(),
            subscriptions: subscriptions.collect(),
            ..Default::default()
        });
        let work = async |channel: &Channel| {
            let topics = client.topics.iter();
            let lanes = topics.map(|topic| self.consume(&client, channel, &topic.name));
            // `try_join_all` of many lanes reports an error only after all earlier lanes have ended.
            FuturesUnordered::from_iter(lanes).try_collect().await
        };
        client.drive(role, work).await;
    }

    async fn consume(
        &self,
        client: &Client,
        channel: &Channel,
        topic: &str,
    ) -> Result<(), Failure> {
        let request = v2::ReceiveMessageRequest {
            message_queue: Some(self.queue(client, channel, topic).await?),
            ..self.request.clone()
        };
        let mut held = Vec::new();
        loop {
            let acks = join_all(
                held.into_iter()
                    .map(|message| self.ack(client, channel, message)),
            );
            let next = async {
                tokio::select! { biased;
                    () = end_of_run(client) => Ok(Vec::new()),
                    received = self.receive(client, channel, &request) => received,
                }
            };
            held = match join(acks, next).await.1 {
                Ok(none) if none.is_empty() && (self.until_empty || client.is_over()) => {
                    return Ok(());
                }
                // A new session would leave the messages of the other lanes unacknowledged.
                Err(BUSY) => {
                    client.fail(BUSY).await;
                    Vec::new()
                }
                received => received?,
            };
        }
    }

    /// Returns what stands for all queues of the connection's broker name.
    async fn queue(
        &self,
        client: &Client,
        channel: &Channel,
        topic: &str,
    ) -> Result<v2::MessageQueue, Failure> {
        let addresses = client.endpoints.iter().map(|endpoint| v2::Address {
            host: endpoint.host().to_owned(),
            port: endpoint.port_u16().unwrap_or_default().into(),
        });
        let request = v2::QueryRouteRequest {
            topic: Some(resource(topic)),
            endpoints: Some(v2::Endpoints {
                scheme: v2::AddressScheme::DomainName.into(),
                addresses: addresses.take(1).collect(),
            }),
        };
        let call = channel.call::<v2::QueryRouteResponse>(ROUTE, &request, TIMEOUT);
        let route = call.await?.pop().unwrap_or_default();
        client.check(route.status)?;
        let mut queues = route.message_queues;
        queues.retain(|queue| queue.broker.as_ref().is_some_and(|broker| broker.id == 0));
        let name = client.run.broker_name(client.index);
        if !name.is_empty() {
            queues.retain(|queue| queue.broker.as_ref().is_some_and(|own| own.name == name));
        }
        queues.dedup_by(|one, other| one.broker == other.broker);
        let own = client.index.checked_rem(queues.len());
        Ok(v2::MessageQueue {
            id: -1,
            ..queues.swap_remove(own.ok_or(Failure::NoLeader)?)
        })
    }

    async fn receive(
        &self,
        client: &Client,
        channel: &Channel,
        request: &v2::ReceiveMessageRequest,
    ) -> Result<Vec<v2::Message>, Failure> {
        let call = channel.call::<v2::ReceiveMessageResponse>(RECEIVE, request, self.timeout);
        let parts = call.await?;
        let mut messages = Vec::with_capacity(parts.len());
        for part in parts {
            match part.content {
                Some(Content::Message(message)) => {
                    self.note(client, &message);
                    messages.push(message);
                }
                Some(Content::Status(status)) if status.code() != v2::Code::MessageNotFound => {
                    client.check(Some(status))?;
                }
                _ => {}
            }
        }
        if messages.is_empty() {
            client.tally.borrow_mut().empty += 1;
        } else if client.run.now_ns() >= client.run.measured_from_ns {
            client.tally.borrow_mut().succeeded += 1;
        }
        Ok(messages)
    }

    fn note(&self, client: &Client, message: &v2::Message) {
        client
            .run
            .note_arrival(&message.body, &mut client.tally.borrow_mut());
        if let (Some(log), Some(system)) = (&self.message_log, &message.system_properties) {
            log.line(&system.message_id, system.queue_id, system.queue_offset());
        }
    }

    async fn ack(&self, client: &Client, channel: &Channel, message: v2::Message) {
        let system = message.system_properties.unwrap_or_default();
        let request = v2::AckMessageRequest {
            group: self.request.group.clone(),
            topic: message.topic,
            entries: vec![v2::AckMessageEntry {
                message_id: system.message_id,
                receipt_handle: system.receipt_handle.unwrap_or_default(),
                lite_topic: None,
            }],
        };
        let started_ns = client.run.now_ns();
        let answers = channel
            .call::<v2::AckMessageResponse>(ACK, &request, TIMEOUT)
            .await;
        match answers.and_then(|mut all| client.check(all.pop().and_then(|one| one.status))) {
            Ok(()) => client.succeed(started_ns, message.body.len()),
            Err(failure) => client.fail(failure).await,
        }
        if client.run.live.counts().0 >= self.messages {
            client.run.stop();
        }
    }
}

async fn end_of_run(client: &Client) {
    while !client.is_over() {
        // The pause grows with the number of connections, so that idle ones cost little.
        tokio::time::sleep(client.run.retry_pause.max(TICK)).await;
    }
}
