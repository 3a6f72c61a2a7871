//! Messages that are checked and encoded, ready for the log.

use std::net::SocketAddr;

use raftmq_node::{
    Node,
    access::{Caller, Listener},
    error::Error,
    in_sync::{Demand, too_few_in_sync},
};
use raftmq_remoting::{message::MessageRecord, name};
use raftmq_state::EncodedCommand;

use super::{
    ProduceService,
    checks::{check_backlog, illegal},
};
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

    /// Makes the checks that depend on how the message is stored, and notes what it needs of the slaves.
    pub(super) fn admit(
        &mut self,
        node: &Node,
        (caller, topic): (&Caller, &str),
        demand: Demand,
    ) -> Result<(), Error> {
        let Summary {
            messages, detour, ..
        } = self.summary;
        // A recall stores no message.
        if messages > 0 {
            check_backlog(node, caller, topic, detour)?;
        }
        // Told that the message is stored without a slave, these clients would send it again or roll it back.
        let takes_it_for_failure =
            caller.listener == Listener::Grpc || detour == Some(name::TRANSACTION_HALF_TOPIC);
        if demand == Demand::AbsentSlave && takes_it_for_failure {
            return Err(too_few_in_sync());
        }
        self.summary.demand = demand;
        Ok(())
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
    /// The system topic in which the message waits first, if any.
    pub detour: Option<&'static str>,
    pub is_batch: bool,
    pub demand: Demand,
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
        detour: [
            name::SCHEDULE_TOPIC,
            name::TIMER_TOPIC,
            name::TRANSACTION_HALF_TOPIC,
        ]
        .into_iter()
        .find(|one| *one == record.topic),
        is_batch: false,
        demand: Demand::Nothing,
    };
    Prepared::new(command, summary)
}
