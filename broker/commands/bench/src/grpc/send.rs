//! A producer that keeps a number of sends in flight, each with one message.

use std::cell::Cell;
use std::fmt::Write as _;
use std::time::{Duration, UNIX_EPOCH};

use futures::future::join_all;
use raftmq_host::clock::Clock as _;
use raftmq_proto::v2::{self, settings::PubSub};

use super::channel::Channel;
use super::client::Client;
use crate::args::ProduceArgs;
use crate::bodies::Bodies;
use crate::stats::Failure;

const SEND: &str = "/apache.rocketmq.v2.MessagingService/SendMessage";

/// What the connections of a run send.
#[derive(Clone)]
pub(super) struct Sender {
    /// Lacks the topic and the body.
    message: v2::Message,
    bodies: Bodies,
    in_flight: u32,
    timeout: Duration,
    /// Messages of the whole run.
    messages: u64,
    connections: u32,
}

impl Sender {
    pub(super) fn new(args: &ProduceArgs, bodies: Bodies) -> Self {
        let system = v2::SystemProperties {
            keys: args.keys.split_whitespace().map(String::from).collect(),
            message_type: v2::MessageType::Normal.into(),
            body_encoding: v2::Encoding::Identity.into(),
            born_host: "raftmq-bench".to_owned(),
            ..Default::default()
        };
        Self {
            message: v2::Message {
                user_properties: args.property.iter().cloned().collect(),
                system_properties: Some(system),
                ..Default::default()
            },
            bodies,
            in_flight: args.in_flight(),
            timeout: args.timeout(),
            messages: args.common.messages.unwrap_or(u64::MAX),
            connections: args.common.connections,
        }
    }

    pub(super) async fn drive(self, client: Client) {
        let role = PubSub::Publishing(v2::Publishing {
            topics: client.topics.clone(),
            ..Default::default()
        });
        // Message `n` of the run belongs to connection `n % connections`.
        let next = Cell::new(client.index as u64);
        let work = async |channel: &Channel| {
            let lanes = (0..self.in_flight).map(|_| self.send_all(&client, channel, &next));
            let ends = join_all(lanes).await;
            let mut failures = ends.into_iter().filter_map(Result::err);
            // The client counts the first one.
            let first = failures.next();
            join_all(failures.map(|failure| client.fail(failure))).await;
            first.map_or(Ok(()), Err)
        };
        client.drive(role, work).await;
    }

    /// Sends one message after another.
    async fn send_all(
        &self,
        client: &Client,
        channel: &Channel,
        next: &Cell<u64>,
    ) -> Result<(), Failure> {
        let mut request = v2::SendMessageRequest {
            messages: vec![self.message.clone()],
        };
        while next.get() < self.messages && !client.is_over() {
            let number = next.replace(next.get() + u64::from(self.connections));
            let own = number / u64::from(self.connections);
            let topic = request.messages[0].topic.get_or_insert_default();
            topic
                .name
                .clone_from(&client.topics[own as usize % client.topics.len()].name);
            request.messages[0].body = self.bodies.at(number).clone();
            let (started_ns, now_ms) = (client.run.now_ns(), client.run.clock.now_ms());
            let system = request.messages[0]
                .system_properties
                .get_or_insert_default();
            system.born_timestamp = Some((UNIX_EPOCH + Duration::from_millis(now_ms)).into());
            system.message_id.clear();
            let _ = write!(system.message_id, "01{now_ms:016X}{number:016X}");
            let call = channel.call::<v2::SendMessageResponse>(SEND, &request, self.timeout);
            let sent = call
                .await
                .and_then(|mut all| client.check(all.pop().and_then(|one| one.status)));
            match sent {
                Ok(()) => client.succeed(started_ns, self.bodies.at(number).len()),
                Err(Failure::ConnectionLost) => return sent,
                Err(failure) => client.fail(failure).await,
            }
        }
        Ok(())
    }
}
