//! Messages that are checked and encoded, ready for the log.

use std::net::SocketAddr;

use raftmq_node::{Node, error::Error};
use raftmq_remoting::{message::MessageRecord, name};
use raftmq_state::EncodedCommand;

use super::{ProduceService, checks::illegal};
use crate::{
    arrivals::Announcement,
    dedup::Keys,
    timers::{
        delay::detour,
        recall::{cancellation, recall_handle},
    },
};

/// A send ready to submit, or the topic that must be created first.
#[derive(Debug)]
pub enum Preparation {
    Ready(Prepared),
    MissingTopic(String),
}

/// A send that has passed the authorization point and all checks.
#[derive(Debug)]
pub struct Prepared {
    pub(super) command: EncodedCommand,
    pub(super) summary: Summary,
    /// Set if it is not stored when it repeats another send.
    pub(super) keys: Option<Box<Keys>>,
    /// The address of its producer.
    pub(super) client: Option<SocketAddr>,
    /// The queue of its topic that gets it at once, if it is a single message.
    pub(super) arrives_in: Option<u32>,
}

impl Prepared {
    pub(super) fn new(command: EncodedCommand, summary: Summary) -> Self {
        Self {
            command,
            summary,
            keys: None,
            client: None,
            arrives_in: None,
        }
    }

    /// Reserves places in the next entry for the pops that wait for this message.
    pub(super) fn announce(&self, service: &ProduceService) -> Announcement {
        let (topic, bytes) = (self.summary.topic.as_str(), self.summary.bytes);
        let announce = |queue_id| {
            service
                .arrivals
                .announce(&service.node.proposer, (topic, queue_id), bytes)
        };
        self.arrives_in.map(announce).unwrap_or_default()
    }
}

/// What the result of a send and the counters need besides offsets.
#[derive(Debug)]
pub(super) struct Summary {
    pub queue_id: u32,
    /// `UNIQ_KEY` of the message.
    pub unique_key: Option<String>,
    /// Number of messages and bytes of their records, for the counters.
    pub messages: usize,
    pub bytes: usize,
    pub topic: String,
    /// Handle for recalling the message while it waits for its delivery time.
    pub recall_handle: Option<String>,
    /// Whether the message has a delay level.
    pub is_delayed: bool,
    pub is_batch: bool,
    /// Number of brokers that must have the message before it is acknowledged, if more than one.
    pub replicas: Option<usize>,
}

/// Encodes one message, redirected to the schedule or timer topic if it is delayed.
pub(super) fn prepare_record(
    node: &Node,
    record: MessageRecord,
    tags_code: i64,
    unique_key: Option<String>,
) -> Result<Prepared, Error> {
    let queue_id = record.queue_id;
    let topic = record.topic.clone();
    let (record, tags_code) = detour(node, record, tags_code)?;
    let is_timer = record.topic == name::TIMER_TOPIC;
    if is_timer && let Some(recall) = cancellation(&record) {
        let mut prepared = prepared(recall.encode(), &record, (topic, queue_id), unique_key);
        (prepared.summary.messages, prepared.summary.bytes) = (0, 0);
        return Ok(prepared);
    }
    let command = match is_timer {
        true => EncodedCommand::start_timer(tags_code, &record),
        false => EncodedCommand::append_record(tags_code, &record),
    };
    let command = command.map_err(illegal)?;
    let mut prepared = prepared(command, &record, (topic, queue_id), unique_key);
    prepared.arrives_in = (record.topic == prepared.summary.topic).then_some(record.queue_id);
    prepared.summary.recall_handle = recall_handle(node, &record);
    Ok(prepared)
}

/// Combines an encoded message with what its result needs. `topic` and `queue_id` are those it
/// was sent to, which the counters use.
pub(super) fn prepared(
    command: EncodedCommand,
    record: &MessageRecord,
    (topic, queue_id): (String, u32),
    unique_key: Option<String>,
) -> Prepared {
    let summary = Summary {
        queue_id,
        unique_key,
        messages: 1,
        bytes: record.encoded_bytes(),
        topic,
        recall_handle: None,
        is_delayed: record.topic == name::SCHEDULE_TOPIC,
        is_batch: false,
        replicas: None,
    };
    Prepared::new(command, summary)
}
