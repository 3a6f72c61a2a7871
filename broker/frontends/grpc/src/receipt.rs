//! What consumers do with a delivery: AckMessage, ChangeInvisibleDuration and ForwardMessageToDeadLetterQueue.
//!
//! A handle names the broker name and an entry of the replicated state, so it is good at any member, and after a
//! failover.

use std::{
    collections::BTreeMap,
    fmt::{self, Write as _},
    sync::Arc,
};

use futures::future::join_all;
use raftmq_consume::pop::{AckMessage, ChangeInvisibleTime, Receipt};
use raftmq_node::{
    access::Caller,
    error::{Cause, Error},
    leadership::router::Repeat,
};
use raftmq_peers::broker::Broker;
use raftmq_produce::sending::{Redelivery, SendBack};
use raftmq_proto::v2::{
    AckMessageEntry, AckMessageRequest, AckMessageResponse, AckMessageResultEntry,
    ChangeInvisibleDurationRequest, ChangeInvisibleDurationResponse, Code,
    ForwardMessageToDeadLetterQueueRequest, ForwardMessageToDeadLetterQueueResponse, Status,
};
use raftmq_remoting::pop::ReceiptHandle;
use raftmq_state::lite;

use crate::{
    call::Call,
    gateway::Gateway,
    relay::LeaderCall,
    status::{self, Failure, Outcome},
    validation::{self, ensure},
};

const ACKS_MAX: usize = 1_024;

/// The receipt handle of a pop, a space, and the physical offset, as in RocketMQ's proxy. A lite topic follows, so
/// that nothing depends on whether a client repeats it.
#[derive(Clone, Debug)]
pub(crate) struct Handle<'a> {
    pub pop: ReceiptHandle<'a>,
    pub physical_offset: i64,
    pub(crate) lite_topic: Option<&'a str>,
}

impl<'a> Handle<'a> {
    pub(crate) fn parse(text: &'a str) -> Result<Self, Failure> {
        let parse = || {
            let mut rest = text
                .as_bytes()
                .split(|byte| *byte == b' ')
                .skip(8)
                .flat_map(str::from_utf8);
            Some(Self {
                pop: ReceiptHandle::parse(text)?,
                physical_offset: rest.next()?.parse().ok()?,
                lite_topic: rest.next().filter(|name| lite::is_legal(name)),
            })
        };
        parse()
            .ok_or_else(|| Failure::new(Code::InvalidReceiptHandle, "receipt handle is malformed"))
    }

    /// Like `to_string`, which would grow its text four times.
    pub(crate) fn text(&self) -> String {
        let mut text = String::with_capacity(96);
        // Writing to a string cannot fail.
        let _ = write!(text, "{self}");
        text
    }

    /// Returns the topic that stores the message, which `group` has received from `topic`.
    pub(crate) fn topic(&self, topic: &str, group: &str) -> String {
        match self.lite_topic {
            Some(lite_topic) => lite::queue_name(topic, lite_topic),
            None => self.pop.source.topic(topic, group),
        }
    }
}

impl fmt::Display for Handle<'_> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} {}", self.pop, self.physical_offset)?;
        self.lite_topic
            .map_or(Ok(()), |name| write!(formatter, " {name}"))
    }
}

/// A message that a group has received, at its owner.
pub(crate) struct Delivery<'a> {
    broker: &'a Broker,
    caller: &'a Caller,
    group: &'a str,
    stored_topic: String,
    text: &'a str,
    handle: Handle<'a>,
}

impl<'a> Delivery<'a> {
    pub(crate) fn new(
        broker: &'a Broker,
        caller: &'a Caller,
        group: &'a str,
        topic: &str,
        text: &'a str,
    ) -> Result<Self, Failure> {
        let handle = Handle::parse(text)?;
        Ok(Self {
            broker,
            caller,
            group,
            stored_topic: handle.topic(topic, group),
            text,
            handle,
        })
    }

    pub(crate) async fn ack(&self) -> Result<(), Failure> {
        let ack = self.caller.authorize(AckMessage(self.receipt()))?;
        self.check_time()?;
        self.broker.services.pop.ack(ack).await.map_err(refusal)
    }

    /// Returns the new handle. With `keeps_count`, this delivery does not count as an attempt.
    pub(crate) async fn hide(
        &self,
        invisible_ms: u64,
        keeps_count: bool,
    ) -> Result<String, Failure> {
        let change = self.caller.authorize(ChangeInvisibleTime {
            receipt: self.receipt(),
            invisible_ms,
            keeps_count,
        })?;
        self.check_time()?;
        let renewed = self
            .broker
            .services
            .pop
            .change_invisible_time(change)
            .await
            .map_err(refusal)?;
        let mut handle = self.handle.clone();
        handle.pop.pop_time_ms = renewed.popped_ms.cast_signed();
        handle.pop.invisible_time_ms = renewed.invisible_ms.cast_signed();
        Ok(handle.text())
    }

    /// Stores the dead letter first, so that a failure in between loses nothing. A delivery that has ended is not
    /// stored again, and is no error: SDKs repeat this call until it succeeds.
    pub(crate) async fn dead_letter(&self) -> Result<(), Failure> {
        let ack = self.caller.authorize(AckMessage(self.receipt()))?;
        if self.due_ms().is_some() {
            let dead = self.caller.authorize(SendBack {
                group: self.group,
                physical_offset: self.handle.physical_offset,
                redelivery: Redelivery::Never,
                max_reconsume_times: None,
            })?;
            self.broker
                .services
                .produce
                .send_back(dead)
                .await
                .map_err(refusal)?;
        }
        self.broker.services.pop.ack(ack).await.map_err(refusal)
    }

    fn receipt(&self) -> Receipt<'_> {
        Receipt {
            group: self.group,
            topic: &self.stored_topic,
            queue_id: self.handle.pop.queue_id,
            queue_offset: self.handle.pop.queue_offset,
            handle: self.text,
        }
    }

    /// Returns when the message becomes visible again, unless this delivery has ended.
    fn due_ms(&self) -> Option<u64> {
        let pop = &self.handle.pop;
        let queue = (
            self.group,
            self.stored_topic.as_str(),
            pop.queue_id.cast_unsigned(),
        );
        self.broker.node.pop_due_ms(
            queue,
            pop.queue_offset.cast_unsigned(),
            pop.pop_time_ms.cast_unsigned(),
        )
    }

    /// A handle outlives its own time if the broker has renewed it.
    fn check_time(&self) -> Result<(), Failure> {
        let (pop, now_ms) = (&self.handle.pop, self.broker.node.clock.now_ms());
        let is_valid = now_ms.cast_signed() < pop.pop_time_ms.saturating_add(pop.invisible_time_ms)
            || self.due_ms().is_some_and(|due_ms| now_ms < due_ms);
        ensure(
            is_valid,
            Code::InvalidReceiptHandle,
            "receipt handle is expired",
        )
    }
}

/// SDKs repeat a call for ever, unless they are told that its handle is invalid.
fn refusal(error: Error) -> Failure {
    match error.cause {
        Cause::QueueNotFound | Cause::MessageNotFound => {
            Failure::new(Code::InvalidReceiptHandle, error.text)
        }
        _ => error.into(),
    }
}

pub(crate) async fn ack(
    gateway: &Arc<Gateway>,
    call: &Call,
    request: AckMessageRequest,
) -> Result<AckMessageResponse, Failure> {
    validation::topic(&request.topic)?;
    validation::group(&request.group)?;
    check_count(&request)?;
    let owner = owner_of(gateway, &request.entries[0]);
    if request.entries[1..]
        .iter()
        .any(|entry| owner_of(gateway, entry) != owner)
    {
        return Ok(Box::pin(ack_at_each(gateway, call, &request)).await);
    }
    Ok(ack_at(gateway, call, owner, &request).await)
}

/// Returns the broker name that judges a handle.
fn owner_of<'a>(gateway: &'a Gateway, entry: &'a AckMessageEntry) -> &'a str {
    Handle::parse(&entry.receipt_handle)
        .map_or(gateway.name.as_str(), |handle| handle.pop.broker_name)
}

async fn ack_at_each(
    gateway: &Arc<Gateway>,
    call: &Call,
    request: &AckMessageRequest,
) -> AckMessageResponse {
    let mut owners: BTreeMap<&str, Vec<usize>> = BTreeMap::new();
    for (at, entry) in request.entries.iter().enumerate() {
        owners.entry(owner_of(gateway, entry)).or_default().push(at);
    }
    let mut entries = vec![AckMessageResultEntry::default(); request.entries.len()];
    for (broker_name, places) in owners {
        let part = AckMessageRequest {
            group: request.group.clone(),
            topic: request.topic.clone(),
            entries: places
                .iter()
                .map(|at| request.entries[*at].clone())
                .collect(),
        };
        let response = ack_at(gateway, call, broker_name, &part).await;
        for (at, entry) in places.into_iter().zip(response.entries) {
            entries[at] = entry;
        }
    }
    ack_response(entries)
}

fn check_count(request: &AckMessageRequest) -> Result<(), Failure> {
    ensure(
        (1..=ACKS_MAX).contains(&request.entries.len()),
        Code::BadRequest,
        "a call acknowledges 1 to 1024 messages",
    )
}

async fn ack_at(
    gateway: &Arc<Gateway>,
    call: &Call,
    broker_name: &str,
    request: &AckMessageRequest,
) -> AckMessageResponse {
    gateway
        .at_leader(broker_name, call, request)
        .await
        .unwrap_or_else(|failure| AckMessageResponse {
            status: Some(failure.status()),
            entries: request
                .entries
                .iter()
                .map(|entry| ack_result(entry, failure.status()))
                .collect(),
        })
}

fn ack_result(entry: &AckMessageEntry, status: Status) -> AckMessageResultEntry {
    AckMessageResultEntry {
        message_id: entry.message_id.clone(),
        receipt_handle: entry.receipt_handle.clone(),
        status: Some(status),
    }
}

fn ack_response(entries: Vec<AckMessageResultEntry>) -> AckMessageResponse {
    AckMessageResponse {
        status: Some(status::common(entries.iter().map(|entry| &entry.status))),
        entries,
    }
}

impl LeaderCall for AckMessageRequest {
    type Response = AckMessageResponse;
    const METHOD: &'static str = "AckMessage";
    const MAY_BUNDLE: bool = true;
    const UNKNOWN_NAME: Code = Code::InvalidReceiptHandle;
    const REPEAT: Repeat = Repeat::Always;

    async fn serve(&self, gateway: &Arc<Gateway>, call: &Call) -> Result<Self::Response, Failure> {
        let (topic, group) = (
            validation::topic(&self.topic)?,
            validation::group(&self.group)?,
        );
        check_count(self)?;
        let acks = (0..self.entries.len()).map(|at| async move {
            let handle = &self.entries[at].receipt_handle;
            let delivery = Delivery::new(&gateway.broker, &call.caller, group, topic, handle)?;
            delivery.ack().await
        });
        let results = join_all(acks).await;
        let mut entries = Vec::with_capacity(results.len());
        for (entry, result) in self.entries.iter().zip(results) {
            let status = match result {
                Ok(()) => status::ok(),
                Err(failure)
                    if failure.outcome != Outcome::Refused
                        || failure.code == Code::Unauthorized =>
                {
                    return Err(failure);
                }
                Err(failure) => failure.status(),
            };
            entries.push(ack_result(entry, status));
        }
        let response = ack_response(entries);
        if response.status.as_ref().map(Status::code) != Some(Code::Ok) {
            gateway.confirm(call).await?;
        }
        Ok(response)
    }
}

pub(crate) async fn change_invisible_duration(
    gateway: &Arc<Gateway>,
    call: &Call,
    request: ChangeInvisibleDurationRequest,
) -> Result<ChangeInvisibleDurationResponse, Failure> {
    validation::topic(&request.topic)?;
    validation::group(&request.group)?;
    let handle = Handle::parse(&request.receipt_handle)?;
    let changed = gateway
        .at_leader(handle.pop.broker_name, call, &request)
        .await;
    // Python's SDK takes the handle from a refusal too.
    Ok(
        changed.unwrap_or_else(|failure| ChangeInvisibleDurationResponse {
            status: Some(failure.status()),
            receipt_handle: request.receipt_handle,
        }),
    )
}

impl LeaderCall for ChangeInvisibleDurationRequest {
    type Response = ChangeInvisibleDurationResponse;
    const METHOD: &'static str = "ChangeInvisibleDuration";
    const UNKNOWN_NAME: Code = Code::InvalidReceiptHandle;
    /// The first attempt may have replaced the handle.
    const REPEAT: Repeat = Repeat::Never;

    async fn serve(&self, gateway: &Arc<Gateway>, call: &Call) -> Result<Self::Response, Failure> {
        let (topic, group) = (
            validation::topic(&self.topic)?,
            validation::group(&self.group)?,
        );
        let invisible_ms = validation::invisible_ms(self.invisible_duration, 0)?;
        let delivery = Delivery::new(
            &gateway.broker,
            &call.caller,
            group,
            topic,
            &self.receipt_handle,
        )?;
        let receipt_handle = delivery.hide(invisible_ms, self.suspend()).await?;
        Ok(ChangeInvisibleDurationResponse {
            status: Some(status::ok()),
            receipt_handle,
        })
    }
}

pub(crate) async fn dead_letter(
    gateway: &Arc<Gateway>,
    call: &Call,
    request: ForwardMessageToDeadLetterQueueRequest,
) -> Result<ForwardMessageToDeadLetterQueueResponse, Failure> {
    validation::topic(&request.topic)?;
    validation::group(&request.group)?;
    let handle = Handle::parse(&request.receipt_handle)?;
    gateway
        .at_leader(handle.pop.broker_name, call, &request)
        .await
}

impl LeaderCall for ForwardMessageToDeadLetterQueueRequest {
    type Response = ForwardMessageToDeadLetterQueueResponse;
    const METHOD: &'static str = "ForwardMessageToDeadLetterQueue";
    const UNKNOWN_NAME: Code = Code::InvalidReceiptHandle;
    const REPEAT: Repeat = Repeat::Always;

    async fn serve(&self, gateway: &Arc<Gateway>, call: &Call) -> Result<Self::Response, Failure> {
        let (topic, group) = (
            validation::topic(&self.topic)?,
            validation::group(&self.group)?,
        );
        Delivery::new(
            &gateway.broker,
            &call.caller,
            group,
            topic,
            &self.receipt_handle,
        )?
        .dead_letter()
        .await?;
        Ok(ForwardMessageToDeadLetterQueueResponse {
            status: Some(status::ok()),
        })
    }
}
