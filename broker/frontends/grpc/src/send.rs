//! SendMessage. The entry chooses the queue, whichever one the client has named, and all messages of a call go there.

use std::{sync::Arc, time::Duration};

use raftmq_host::{
    budget::{Holder, NoRoom, Permit},
    process::random_number,
};
use raftmq_node::{
    access::{Action, Permission},
    error::{Cause, Error},
    leadership::router::Repeat,
};
use raftmq_produce::sending::{Preparation, ProduceService, SendMessage, Sent, Stored};
use raftmq_proto::v2::{
    Code, Message, MessageType, SendMessageRequest, SendMessageResponse, SendResultEntry,
};
use raftmq_remoting::{
    body::QueueData,
    name,
    properties::{PROPERTY_DEDUP_KEY, find_property},
    tags::java_string_hash,
};
use tokio::{
    sync::oneshot,
    time::{Instant, sleep},
};

use crate::{
    call::Call,
    gateway::Gateway,
    message::{
        accepted_types,
        incoming::{self, Incoming, order_key},
    },
    relay::{LeaderCall, wire::BODY_BYTES_MAX},
    route::writable,
    status::{self, Failure, Outcome},
    transaction::TransactionId,
    validation::{self, ensure},
};

const BATCH_MAX: usize = 4_096;
/// The status with which a leader tells the entry that nothing was stored, because the layout is changing.
const RESIZING: Code = Code::PreconditionFailed;
/// Interval at which the entry tries again then.
const RESIZE_POLL: Duration = Duration::from_millis(25);

fn refusal(error: Error) -> Failure {
    match error.cause {
        Cause::ChangeInProgress => Failure::new(RESIZING, error.text),
        _ => error.into(),
    }
}

/// Stores messages in one queue, in their order.
#[derive(prost::Message)]
pub(crate) struct Store {
    #[prost(string, tag = "1")]
    topic: String,
    /// `None` lets the owner choose.
    #[prost(uint32, optional, tag = "2")]
    queue_id: Option<u32>,
    #[prost(message, repeated, tag = "3")]
    messages: Vec<Incoming>,
    /// The number of the layout by which the queue was chosen.
    #[prost(uint64, optional, tag = "4")]
    layout: Option<u64>,
}

pub(crate) async fn send(
    gateway: &Arc<Gateway>,
    call: &Call,
    request: SendMessageRequest,
) -> Result<SendMessageResponse, Failure> {
    let (mut store, _memory) = convert(gateway, call, &request.messages)?;
    let key = request
        .messages
        .first()
        .and_then(order_key)
        .map(java_string_hash);
    // Each broker name knows only its own keys, so a repeat must go to the same one.
    let dedup_key = store
        .messages
        .iter()
        .find_map(|message| find_property(&message.properties, PROPERTY_DEDUP_KEY));
    let key = key.or(dedup_key.map(java_string_hash));
    // Cheaper now than when the processor has forgotten it.
    drop(request);
    if key.is_some() && !gateway.directory.is_answered(&store.topic).await {
        let text =
            "no name server answers, so the queue of this message group or DEDUP_KEY is unknown";
        return Err(Failure::new(Code::InternalServerError, text));
    }
    loop {
        match deliver(gateway, call, &mut store, key).await {
            Err(failure) if failure.code == RESIZING => {
                if Instant::now() + 4 * RESIZE_POLL >= call.deadline {
                    return Err(Failure::new(Code::TooManyRequests, failure.text));
                }
                sleep(RESIZE_POLL).await;
            }
            result => return result,
        }
    }
}

/// Chooses a queue by the present route, and has the messages stored there.
async fn deliver(
    gateway: &Arc<Gateway>,
    call: &Call,
    store: &mut Store,
    key: Option<i32>,
) -> Result<SendMessageResponse, Failure> {
    let mut route = gateway.route(&store.topic).await;
    store.layout = route
        .as_mut()
        .ok()
        .and_then(|route| gateway.broker.node.lay_out(&store.topic, route));
    let count: u64 = route
        .iter()
        .flatten()
        .map(|queues| u64::from(writable(queues)))
        .sum();
    if count == 0 {
        // No owner will check this, and strangers must not learn which topics exist.
        call.caller
            .require(Permission::topic(Action::Publish, &store.topic))?;
        return Err(route
            .err()
            .unwrap_or_else(|| Failure::new(Code::Forbidden, "no writable queue")));
    }
    let mut route = route?;
    route.retain(|queues| writable(queues) > 0);
    let (mut at, queue_id) = locate(
        &route,
        key.map_or_else(|| random_number() % count, |key| jump_hash(key, count)),
    );
    store.queue_id = key.map(|_| queue_id);
    let store = &*store;
    if key.is_none() && route.len() > 1 {
        // Any broker name will do, so none is waited for before all were tried.
        for next in (at..route.len()).chain(0..at) {
            match gateway
                .at_leader_if_any(&route[next].broker_name, call, store)
                .await
            {
                Err(failure) if failure.outcome == Outcome::NoLeader => at = next,
                Err(failure) if may_succeed_elsewhere(&failure) => {}
                result => return result,
            }
        }
    }
    gateway.at_leader(&route[at].broker_name, call, store).await
}

/// Whether a broker name has refused for a reason of its own, such as a drain or a full disk.
fn may_succeed_elsewhere(failure: &Failure) -> bool {
    let codes = [
        Code::Forbidden,
        Code::TopicNotFound,
        Code::Unsupported,
        Code::InternalServerError,
        Code::HaNotAvailable,
    ];
    failure.outcome == Outcome::Refused && codes.contains(&failure.code)
}

/// Also returns the memory of the bodies that were decompressed.
fn convert(
    gateway: &Gateway,
    call: &Call,
    messages: &[Message],
) -> Result<(Store, Vec<Permit>), Failure> {
    let first = messages
        .first()
        .ok_or_else(|| Failure::new(Code::MessageCorrupted, "no message to send"))?;
    let topic = validation::topic(&first.topic)?;
    ensure(
        messages.len() <= BATCH_MAX,
        Code::PayloadTooLarge,
        format_args!("a batch has at most {BATCH_MAX} messages"),
    )?;
    let (config, now_ms) = (
        gateway.broker.config(),
        gateway.broker.node.clock.now_ms().cast_signed(),
    );
    let mut store = Store {
        topic: topic.to_owned(),
        queue_id: None,
        layout: None,
        messages: Vec::with_capacity(messages.len()),
    };
    let (mut bytes, mut memory) = (0, Vec::new());
    for (at, message) in messages.iter().enumerate() {
        ensure(
            at == 0 || message.topic == first.topic,
            Code::MessageCorrupted,
            "the messages of a batch must have one topic",
        )?;
        let converted = incoming::convert(&config, now_ms, topic, message)?;
        let is_alike = order_key(message) == order_key(first);
        ensure(
            is_alike,
            Code::IllegalMessageGroup,
            "the messages of a batch must have one group or lite topic",
        )?;
        bytes += converted.body.len();
        ensure(
            bytes <= BODY_BYTES_MAX,
            Code::PayloadTooLarge,
            "a batch cannot exceed 16 MiB",
        )?;
        if converted.body.len() > message.body.len() {
            let taken = call
                .account
                .try_take(Holder::Received, 2 * converted.body.len());
            memory.push(taken.ok_or_else(|| Error::from(NoRoom::Busy))?);
        }
        store.messages.push(converted);
    }
    Ok((store, memory))
}

/// Returns the place in the route and the id of the writable queue with this index.
fn locate(route: &[QueueData], mut index: u64) -> (usize, u32) {
    let mut at = 0;
    while let Some(rest) = index.checked_sub(writable(&route[at]).into()) {
        (at, index) = (at + 1, rest);
    }
    (at, index as u32)
}

/// Lamping and Veach's consistent hash, with the arithmetic of RocketMQ's proxy, so that both choose the same queue.
fn jump_hash(key: i32, count: u64) -> u64 {
    let (mut state, mut index) = (i64::from(key).cast_unsigned(), 0);
    loop {
        state = state
            .wrapping_mul(2_862_933_555_777_941_757)
            .wrapping_add(1);
        let chance = f64::from(((state >> 33) as i32).wrapping_add(1)) / f64::from(1_u32 << 31);
        let next = (index + 1) as f64 / chance;
        if !(0.0..count as f64).contains(&next) {
            return index;
        }
        index = next as u64;
    }
}

impl LeaderCall for Store {
    type Response = SendMessageResponse;
    const METHOD: &'static str = "SendMessage";
    const REPEAT: Repeat = Repeat::ByToken;
    const MAY_BUNDLE: bool = true;
    /// The name stems from a route, which has lost it since.
    const UNKNOWN_NAME: Code = Code::InternalServerError;

    async fn serve(
        &self,
        gateway: &Arc<Gateway>,
        call: &Call,
    ) -> Result<SendMessageResponse, Failure> {
        let mut results = Vec::with_capacity(self.messages.len());
        for result in self.submit(gateway, call).await? {
            results.push(
                result
                    .await
                    .map_err(|_| Failure::leader_gone())?
                    .map_err(refusal),
            );
        }
        if let Some(Err(failure)) = results.first()
            && results
                .iter()
                .all(|result| result.as_ref().err() == Some(failure))
        {
            return Err(failure.clone());
        }
        let mut failures = results.iter().filter_map(|result| result.as_ref().err());
        if call.attempt.is_some() && failures.any(|failure| failure.outcome != Outcome::Refused) {
            // The entry repeats the call, which stores the rest.
            return Err(Failure::leader_gone());
        }
        let entries = self
            .messages
            .iter()
            .zip(results)
            .map(|(message, result)| match result {
                Ok(sent) => entry(&gateway.name, message, sent),
                Err(failure) => SendResultEntry {
                    status: Some(failure.status()),
                    ..SendResultEntry::default()
                },
            });
        let entries: Vec<_> = entries.collect();
        Ok(SendMessageResponse {
            status: Some(status::common(entries.iter().map(|entry| &entry.status))),
            entries,
        })
    }
}

type Submitted = oneshot::Receiver<Result<Sent, Error>>;

impl Store {
    /// Hands all messages to the proposer, or none.
    async fn submit(&self, gateway: &Gateway, call: &Call) -> Result<Vec<Submitted>, Failure> {
        let (broker, started) = (&gateway.broker, Instant::now());
        let found = broker.node.topic(&self.topic, |config| {
            (
                accepted_types(config, gateway.checks_types),
                config.write_queue_nums,
            )
        });
        let queue_id = self
            .queue_id
            .or_else(|| (random_number() as u32).checked_rem(found?.1));
        let mut prepared = Vec::with_capacity(self.messages.len());
        for message in &self.messages {
            let request = call.caller.authorize(SendMessage {
                topic: &self.topic,
                queue_id,
                default_topic: "",
                default_topic_queue_nums: 0,
                unit_mode: false,
                sys_flag: message.sys_flag,
                flag: 0,
                born_timestamp_ms: message.born_ms,
                properties: &message.properties,
                body: &message.body,
                is_batch: false,
                // Quotas count all messages, but refuse only the first. Otherwise a large batch could never pass.
                is_one_way: !prepared.is_empty(),
                reconsume_times: 0,
                max_reconsume_times: None,
            })?;
            if prepared.is_empty() {
                broker
                    .node
                    .check_layout(&self.topic, queue_id, self.layout)
                    .map_err(refusal)?;
            }
            if let Some((types, _)) = found {
                check_type(&self.topic, types, message.kind())?;
            }
            match broker.services.produce.prepare(request)? {
                Preparation::Ready(ready) => prepared.push(ready),
                Preparation::MissingTopic(topic) => {
                    return Err(Error::topic_not_found(&topic).into());
                }
            }
        }
        let (mut messages, mut submitted) = (Vec::new(), Vec::new());
        for ready in prepared {
            let (done, result) = oneshot::channel();
            messages.push((ready, move |_: &Arc<_>, result| drop(done.send(result))));
            submitted.push(result);
        }
        ProduceService::submit_together(broker, messages, call.attempt, started).await;
        Ok(submitted)
    }
}

pub(crate) fn check_type(
    topic: &str,
    accepted: &[MessageType],
    kind: MessageType,
) -> Result<(), Failure> {
    ensure(
        accepted.contains(&kind) || name::is_retry_topic(topic) || name::is_dlq_topic(topic),
        Code::MessagePropertyConflictWithType,
        format_args!(
            "the attribute message.type of topic {topic} does not allow {} messages",
            kind.as_str_name()
        ),
    )
}

fn entry(broker_name: &str, message: &Incoming, sent: Sent) -> SendResultEntry {
    let (offset, physical_offset) = match sent.stored {
        Stored::Message {
            queue_offset,
            physical_offset,
        } => (queue_offset, physical_offset),
        Stored::Batch { .. } | Stored::Nothing => (0, 0),
    };
    let status = match sent.slaves_timed_out {
        true => Failure::new(
            Code::SlavePersistenceTimeout,
            "stored, but not enough slaves confirmed it in time",
        )
        .status(),
        false => status::ok(),
    };
    let message_id = sent.unique_key.unwrap_or_default();
    SendResultEntry {
        status: Some(status),
        transaction_id: match message.kind() {
            MessageType::Transaction => TransactionId {
                broker_name,
                half_offset: offset,
                physical_offset,
            }
            .to_string(),
            _ => message_id.clone(),
        },
        message_id,
        offset: offset.cast_signed(),
        recall_handle: sent.recall_handle.unwrap_or_default(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_moves_only_to_a_queue_that_is_new() {
        let keys = (0..900).map(|number| java_string_hash(&format!("order-{number}")));
        let moved: Vec<_> = keys
            .filter(|key| jump_hash(*key, 8) != jump_hash(*key, 9))
            .collect();
        assert!(moved.iter().all(|key| jump_hash(*key, 9) == 8));
        assert!((50..150).contains(&moved.len()), "{}", moved.len());
    }
}
