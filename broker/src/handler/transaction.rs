//! Client transactions: half messages in sends, 37 END_TRANSACTION, and 323 RESUME_CHECK_HALF_MESSAGE.
//! [`crate::transactions`] checks half messages that their producers do not end.
//!
//! A half message waits in queue 0 of `RMQ_SYS_TRANS_HALF_TOPIC`, and the replicated state records it as pending. A
//! single command ends it: it removes the pending record and stores the message. So it is committed or rolled back
//! exactly once, however often and at whichever leader that is requested.

use std::sync::Arc;

use bytes::BytesMut;
use raftmq_remoting::{
    ResponseCode,
    message::MessageRecord,
    message_id,
    name::{TRANSACTION_CHECK_MAX_TOPIC, TRANSACTION_HALF_TOPIC},
    properties::{
        PROPERTY_CHECK_IMMUNITY_TIME_IN_SECONDS, PROPERTY_DELAY_TIME_LEVEL,
        PROPERTY_PRODUCER_GROUP, PROPERTY_REAL_QUEUE_ID, PROPERTY_REAL_TOPIC, PROPERTY_TAGS,
        PROPERTY_TRANSACTION_CHECK_TIMES, PROPERTY_TRANSACTION_ID, PROPERTY_TRANSACTION_PREPARED,
        Properties,
    },
    sys_flag::{self, TRANSACTION_COMMIT, TRANSACTION_ROLLBACK},
    tags::tags_code,
};
use raftmq_service::node::Node;
use raftmq_state::{Command, EncodedCommand, HalfMessage, Reject, Reply, Waiting};
use raftmq_store::StoreError;
use tokio::time::Instant;

use super::{
    Handled, Refusal, Request,
    message::find_record,
    send::{self, Prepared},
    success,
};
use crate::{
    broker::Broker,
    handler::in_sync::{self, Wanted},
};

/// Feature level that half messages need.
const LEVEL: u8 = 2;
/// Feature level from which the state keeps half messages that were given up, so that their
/// producers can still end them.
const GIVEN_UP_LEVEL: u8 = 3;

/// Reads the record of one half message; `None` if the log no longer has it. May wait for the disk.
pub(crate) fn read_half(
    node: &Node,
    half_offset: u64,
    half: &HalfMessage,
) -> Result<Option<MessageRecord>, StoreError> {
    let bytes = match node.machine.read_record(half.physical_offset, half.size) {
        Ok(bytes) => bytes,
        Err(StoreError::OutOfRange { .. }) => return Ok(None),
        Err(error) => return Err(error),
    };
    let record = MessageRecord::decode(&bytes).ok();
    Ok(record.map(|record| MessageRecord {
        queue_offset: half_offset,
        physical_offset: half.physical_offset,
        ..record
    }))
}

/// Whether a message with these properties is a half message. A delayed retry is not, whatever its properties say.
pub(super) fn is_half(properties: &Properties, reconsume_times: i32) -> bool {
    let level = properties.get(PROPERTY_DELAY_TIME_LEVEL);
    let is_delayed = level.is_some_and(|level| level.parse().is_ok_and(|level: i32| level > 0));
    says_half(properties) && !(reconsume_times > 0 && is_delayed)
}

/// Whether the properties mark a message as a half message.
pub(super) fn says_half(properties: &Properties) -> bool {
    let says_so = properties.get(PROPERTY_TRANSACTION_PREPARED);
    says_so.is_some_and(|text| text.eq_ignore_ascii_case("true"))
}

/// Encodes a half message; `record` is the message as its topic would store it.
pub(super) fn prepare(
    broker: &Broker,
    mut record: MessageRecord,
    unique_key: String,
) -> Result<Prepared, Refusal> {
    check_is_taken(broker)?;
    let queue_id = record.queue_id;
    let tags_code = tags_code(record.properties.get(PROPERTY_TAGS));
    let immunity_ms = immunity_ms(&record.properties).unwrap_or(0);
    let properties = &mut record.properties;
    properties.set(PROPERTY_REAL_TOPIC, &record.topic);
    properties.set(PROPERTY_REAL_QUEUE_ID, &queue_id.to_string());
    properties.set(PROPERTY_TRANSACTION_ID, &unique_key);
    record.topic = TRANSACTION_HALF_TOPIC.to_owned();
    record.queue_id = 0;
    let command = EncodedCommand::prepare(tags_code, immunity_ms, &record).map_err(illegal)?;
    let sent_to = (record.topic.clone(), queue_id);
    Ok(send::prepared(command, &record, sent_to, Some(unique_key)))
}

fn illegal(error: impl std::fmt::Display) -> Refusal {
    let remark = format!("the message is illegal: {error}");
    Refusal::new(ResponseCode::MESSAGE_ILLEGAL, remark)
}

fn check_is_taken(broker: &Broker) -> Result<(), Refusal> {
    if broker.config().transactions.reject {
        let remark = format!(
            "the broker[{}] sending transaction message is forbidden",
            broker.config().addresses.broker_ip1
        );
        return Err(Refusal::new(ResponseCode::NO_PERMISSION, remark));
    }
    let level = broker.machine.level();
    if level < LEVEL {
        let remark = format!(
            "transactional messages need feature level {LEVEL}, and the group is at {level}: every \
             member must run this release, and raftFeatureLevelMax must allow it"
        );
        return Err(Refusal::new(ResponseCode::SYSTEM_ERROR, remark));
    }
    Ok(())
}

/// Whether half messages given up now can still be ended.
pub(crate) fn keeps_given_up(node: &Node) -> bool {
    node.machine.level() >= GIVEN_UP_LEVEL
}

/// Returns how long the producer wants no check. At least 1, since 0 stands for the broker's default. Unit: ms.
fn immunity_ms(properties: &Properties) -> Option<u64> {
    let seconds = properties.get(PROPERTY_CHECK_IMMUNITY_TIME_IN_SECONDS)?;
    let seconds: u64 = seconds.parse().ok()?;
    Some(seconds.saturating_mul(1_000).max(1))
}

/// Header of 37.
#[derive(Debug)]
struct End {
    producer_group: String,
    half_offset: i64,
    physical_offset: i64,
    /// `TRANSACTION_COMMIT`, `TRANSACTION_ROLLBACK`, or 0 if the producer does not know.
    decision: i32,
    from_check: bool,
}

impl End {
    fn parse(request: &Request) -> Result<Self, Refusal> {
        let fields = &request.command.ext_fields;
        let end = Self {
            producer_group: fields.required_str("producerGroup")?.to_owned(),
            half_offset: fields.required_i64("tranStateTableOffset")?,
            physical_offset: fields.required_i64("commitLogOffset")?,
            decision: fields.required_i32("commitOrRollback")?,
            from_check: fields
                .optional_bool("fromTransactionCheck")?
                .unwrap_or(false),
        };
        match end.decision {
            0 | TRANSACTION_COMMIT | TRANSACTION_ROLLBACK => Ok(end),
            _ => Err(error("commitOrRollback field wrong")),
        }
    }
}

fn error(remark: impl Into<String>) -> Refusal {
    Refusal::new(ResponseCode::SYSTEM_ERROR, remark)
}

/// Commits or rolls back a transaction.
pub(super) async fn end(broker: &Arc<Broker>, request: &Request) -> Handled {
    let started = Instant::now();
    let end = End::parse(request)?;
    if end.decision == 0 {
        // The producer will be asked again.
        return Ok(success(request));
    }
    let found = match find_pending(broker, &end) {
        None => find_record(broker, end.physical_offset).await?,
        found => found,
    };
    let half = found.ok_or_else(|| error("Find prepared transaction message failed"))?;
    check(broker, &end, &half)?;
    let (Ok(half_offset), Ok(physical_offset)) = (
        u64::try_from(end.half_offset),
        u64::try_from(end.physical_offset),
    ) else {
        return Err(error("The commit log offset wrong"));
    };
    let mut replicas = None;
    let whole = match end.decision {
        TRANSACTION_COMMIT => {
            send::check_disk(broker, half.body.len())?;
            replicas = broker
                .in_sync
                .demand(&broker.config(), half.properties.as_str())?;
            Some(whole(broker, half, half_offset)?)
        }
        _ => {
            if !broker.accepts_metadata() {
                return Err(Refusal::no_room());
            }
            None
        }
    };
    let (topic, bytes) = match &whole {
        Some((_, record)) => (record.topic.clone(), record.encoded_bytes()),
        None => (String::new(), 0),
    };
    let command = end_command(half_offset, physical_offset, whole)?;
    let results = &broker.metrics.transactions.ended_total;
    let outcome = broker.proposer().propose_entry(command).await;
    let wanted = Wanted::of(replicas, &outcome, started);
    match outcome?.reply {
        Reply::Appended { .. } => {
            broker.stats.message_stored(&topic, 1, bytes);
            results.with_label_values(&["committed"]).inc();
        }
        // Already ended, usually by the same producer in response to a check.
        Reply::Rejected {
            reason: Reject::NotPending,
        } => results.with_label_values(&["again"]).inc(),
        Reply::Rejected { reason } => return Err(send::reject(reason, &topic)),
        _ => results.with_label_values(&["rolled_back"]).inc(),
    }
    if let Some(wanted) = wanted.filter(|_| !request.command.is_oneway()) {
        // It is committed, even if slaves lag: RocketMQ does not tell its producer either.
        in_sync::held(broker, wanted, success(request)).await;
    }
    Ok(success(request))
}

/// Returns the half message if it is pending and still in memory, as it is when its producer ends it at once. The
/// state knows where it is, so this needs neither the consume queue nor a thread that may block.
fn find_pending(broker: &Broker, end: &End) -> Option<MessageRecord> {
    let half_offset = u64::try_from(end.half_offset).ok()?;
    let half = *broker.machine.state().half_messages.get(half_offset)?;
    let is_named = i64::try_from(half.physical_offset) == Ok(end.physical_offset);
    let log = broker.machine.log();
    if !is_named || !log.is_in_memory(half.physical_offset, half.size as usize) {
        return None;
    }
    read_half(&broker.node, half_offset, &half).ok().flatten()
}

/// Checks that this is the right half message and that its producer may still end it unasked.
fn check(broker: &Broker, end: &End, half: &MessageRecord) -> Result<(), Refusal> {
    if let Some(immunity_ms) = immunity_ms(&half.properties)
        && !end.from_check
    {
        let limit = immunity_ms.max(broker.config().transactions.timeout_ms);
        let born_ms = u64::try_from(half.born_timestamp_ms).unwrap_or(0);
        if broker.node.clock.now_ms().saturating_sub(born_ms) > limit {
            let remark = "the transaction is past its immunity time; the check will end it";
            return Err(Refusal::new(ResponseCode::ILLEGAL_OPERATION, remark));
        }
    }
    let group = half.properties.get(PROPERTY_PRODUCER_GROUP);
    if group != Some(end.producer_group.as_str()) {
        return Err(error("The producer group wrong"));
    }
    if i64::try_from(half.queue_offset) != Ok(end.half_offset) {
        return Err(error("The transaction state table offset wrong"));
    }
    if half.topic != TRANSACTION_HALF_TOPIC {
        return Err(error("The commit log offset wrong"));
    }
    Ok(())
}

/// Returns the message to store on commit, with its tags code. It may be a delayed message.
fn whole(
    broker: &Broker,
    half: MessageRecord,
    half_offset: u64,
) -> Result<(i64, MessageRecord), Refusal> {
    let checks = {
        let state = broker.machine.state();
        state
            .half_messages
            .get(half_offset)
            .map_or(0, |half| half.checks)
    };
    let prepared_transaction_offset = i64::try_from(half.physical_offset).unwrap_or(0);
    let mut record = real(half, checks).ok_or_else(|| illegal("it names no topic"))?;
    record.queue_id = broker
        .machine
        .state()
        .topics
        .queue_for(&record.topic, record.queue_id);
    record.prepared_transaction_offset = prepared_transaction_offset;
    record.sys_flag = sys_flag::with_transaction(record.sys_flag, TRANSACTION_COMMIT);
    let properties = &mut record.properties;
    properties.remove(PROPERTY_REAL_TOPIC);
    properties.remove(PROPERTY_REAL_QUEUE_ID);
    record.queue_offset = 0;
    record.physical_offset = 0;
    let tags_code = tags_code(properties.get(PROPERTY_TAGS));
    let (record, tags_code) = send::detour(broker, record, tags_code)?;
    Ok((tags_code, record))
}

/// Restores the topic and queue of a half message and sets how often it was checked; `None` if it does not name them.
pub(crate) fn real(mut half: MessageRecord, checks: u32) -> Option<MessageRecord> {
    let properties = &mut half.properties;
    half.queue_id = properties.get(PROPERTY_REAL_QUEUE_ID)?.parse().ok()?;
    half.topic = properties.get(PROPERTY_REAL_TOPIC)?.to_owned();
    if checks > 0 {
        properties.set(PROPERTY_TRANSACTION_CHECK_TIMES, &checks.to_string());
    }
    Some(half)
}

/// Builds the command that ends a pending half message, storing `becomes` if present.
pub(crate) fn end_command(
    half_offset: u64,
    physical_offset: u64,
    becomes: Option<(i64, MessageRecord)>,
) -> Result<EncodedCommand, Refusal> {
    let record = match becomes {
        Some((tags_code, record)) => {
            let mut encoded = BytesMut::with_capacity(record.encoded_bytes());
            record.encode(&mut encoded).map_err(illegal)?;
            Some((tags_code, encoded.freeze()))
        }
        None => None,
    };
    let command = Command::Waiting(Waiting::EndTransaction {
        half_offset,
        physical_offset,
        record,
    });
    Ok(command.encode())
}

/// Makes a half message that was given up pending again, to be checked anew. The stored record identifies it, so that
/// neither a repeated request nor one after its end stores the message twice.
pub(super) async fn resume_check(broker: &Arc<Broker>, request: &Request) -> Handled {
    let id = request.command.ext_fields.required_str("msgId")?;
    let offset = message_id::decode(id)
        .map_err(|_| error(format!("msgId {id} is not an offset message id")))?
        .1;
    check_is_taken(broker)?;
    let offset = i64::try_from(offset).unwrap_or(-1);
    let found = find_record(broker, offset).await?;
    let given_up = found.filter(|record| record.topic == TRANSACTION_CHECK_MAX_TOPIC);
    let mut record = given_up.ok_or_else(|| error("the message was not given up by the checks"))?;
    send::check_disk(broker, record.body.len())?;
    record.topic = TRANSACTION_HALF_TOPIC.to_owned();
    record.queue_id = 0;
    record.queue_offset = 0;
    record.physical_offset = 0;
    record.properties.set(PROPERTY_TRANSACTION_CHECK_TIMES, "0");
    let tags_code = tags_code(record.properties.get(PROPERTY_TAGS));
    let immunity_ms = immunity_ms(&record.properties).unwrap_or(0);
    let command = EncodedCommand::prepare(tags_code, immunity_ms, &record).map_err(illegal)?;
    match broker.proposer().propose(command).await? {
        Reply::Rejected {
            reason: Reject::NotPending,
        } => Err(error(
            "its transaction has been ended since, or is already being checked again",
        )),
        Reply::Rejected { reason } => Err(send::reject(reason, &record.topic)),
        _ => Ok(success(request)),
    }
}
