//! Sends: 10 SEND_MESSAGE, 310 SEND_MESSAGE_V2, 320 SEND_BATCH_MESSAGE.
//!
//! A send is parsed, checked, encoded in its stored form and handed to the proposer. The response
//! is written when its entry is applied; no task waits in between.

mod answer;
mod batch;
mod priority;

use std::net::SocketAddr;

use bytes::Bytes;
use raftmq_remoting::{
    ExtFields, RemotingCommand, RequestCode, ResponseCode,
    body::{PERM_WRITE, TopicConfig},
    limits::PROPERTIES_BYTES_MAX,
    message::MessageRecord,
    name,
    properties::{self, Properties},
    sys_flag, tags,
};
use raftmq_state::{Drain, EncodedCommand};

pub(crate) use self::answer::{answer, reject};
use super::{
    Refusal, timer,
    topic::{broker_perm, ensure_topic_for_send},
    transaction,
};
use crate::{broker::Broker, config::BrokerConfig, host::random_number};

/// Header of the three send requests, in either spelling.
#[derive(Debug)]
pub(crate) struct SendRequest<'a> {
    topic: &'a str,
    default_topic: &'a str,
    default_topic_queue_nums: i32,
    queue_id: i32,
    sys_flag: i32,
    born_timestamp: i64,
    flag: i32,
    properties: &'a str,
    reconsume_times: i32,
    max_reconsume_times: Option<i32>,
    unit_mode: bool,
    batch: bool,
}

impl<'a> SendRequest<'a> {
    /// Parses the V1 header of 10 or the one-letter V2 header of 310 and 320. As in RocketMQ, the producer group and
    /// the default topic may be missing: clients in other languages leave them out.
    fn parse(code: RequestCode, fields: &'a ExtFields) -> Result<Self, Refusal> {
        let v1 = code == RequestCode::SEND_MESSAGE;
        let key = |long: &'static str, short: &'static str| if v1 { long } else { short };
        Ok(Self {
            topic: fields.required_str(key("topic", "b"))?,
            default_topic: fields.text(key("defaultTopic", "c")),
            default_topic_queue_nums: fields
                .lenient_i32(key("defaultTopicQueueNums", "d"))
                .unwrap_or(0),
            queue_id: fields.required_i32(key("queueId", "e"))?,
            sys_flag: fields.required_i32(key("sysFlag", "f"))?,
            born_timestamp: fields.required_i64(key("bornTimestamp", "g"))?,
            flag: fields.required_i32(key("flag", "h"))?,
            properties: fields.text(key("properties", "i")),
            reconsume_times: fields.lenient_i32(key("reconsumeTimes", "j")).unwrap_or(0),
            max_reconsume_times: fields.lenient_i32(key("maxReconsumeTimes", "l")),
            unit_mode: fields.optional_bool(key("unitMode", "k"))?.unwrap_or(false),
            batch: code == RequestCode::SEND_BATCH_MESSAGE
                || fields.optional_bool(key("batch", "m"))?.unwrap_or(false),
        })
    }
}

/// A send that has passed all checks.
#[derive(Debug)]
pub(crate) struct Prepared {
    /// The command to propose.
    pub command: EncodedCommand,
    /// What the response needs besides the reply.
    pub answer: AnswerParts,
}

/// What the response to a send contains besides offsets.
#[derive(Debug)]
pub(crate) struct AnswerParts {
    queue_id: u32,
    /// `UNIQ_KEY` of the message, returned as transaction id.
    transaction_id: Option<String>,
    /// Number of messages and bytes of their records, for the counters.
    messages: usize,
    bytes: usize,
    topic: String,
    /// Handle for recalling the message while it waits for its delivery time.
    recall_handle: Option<String>,
    /// Whether the message has a delay level.
    is_delayed: bool,
    /// Number of brokers that must have the message before it is acknowledged, if more than one.
    pub replicas: Option<usize>,
}

/// A send ready to propose, or the topic that must be created first, see [`create_topic`].
#[derive(Debug)]
pub(crate) enum Preparation {
    Ready(Prepared),
    MissingTopic(String),
}

/// This node is no longer the leader and did nothing: the request should go to the new one.
#[derive(Debug)]
pub(crate) struct Moved;

/// Checks a send and encodes its message.
pub(crate) fn prepare(
    broker: &Broker,
    command: &RemotingCommand,
    peer: SocketAddr,
) -> Result<Preparation, Refusal> {
    let mut request = SendRequest::parse(RequestCode(command.code), &command.ext_fields)?;
    let config = broker.config();
    check_disk(broker, command.body.len())?;
    name::check_topic(request.topic)
        .map_err(|error| Refusal::new(ResponseCode::INVALID_PARAMETER, error.to_string()))?;
    if name::is_send_forbidden(request.topic) {
        let remark = format!("Sending message to topic[{}] is forbidden.", request.topic);
        return Err(Refusal::new(ResponseCode::NO_PERMISSION, remark));
    }
    let (queues, drained) = {
        let state = broker.machine.state();
        let topic = state.topic(request.topic);
        (topic.map(|topic| Queues::of(&topic.config)), state.drain())
    };
    check_send(&config.broker_name, drained, request.topic)?;
    let Some(queues) = queues else {
        return Ok(Preparation::MissingTopic(request.topic.to_owned()));
    };
    check_broker(&config, queues)?;
    check_queue(&mut request, queues, peer)?;
    check_message(&config, &request, &command.body)?;
    let replicas = broker.in_sync.demand(&config, request.properties)?;
    let mut preparation = if request.batch {
        batch::prepare(broker, &request, &command.body, peer).map(Preparation::Ready)
    } else {
        prepare_single(
            (broker, &config),
            request,
            queues.write,
            &command.body,
            peer,
        )
    };
    if let Ok(Preparation::Ready(prepared)) = &mut preparation {
        prepared.answer.replicas = replicas;
    }
    preparation
}

/// Creates the `topic` that [`prepare`] found missing, if auto-creation is allowed.
pub(crate) async fn create_topic(
    broker: &Broker,
    command: &RemotingCommand,
    topic: &str,
) -> Result<(), Refusal> {
    let request = SendRequest::parse(RequestCode(command.code), &command.ext_fields)?;
    let model = (request.default_topic, request.default_topic_queue_nums);
    ensure_topic_for_send(broker, topic, model, request.unit_mode).await
}

/// Refuses a message to `topic` when the broker name accepts no new ones. Retries are not new messages.
fn check_send(broker_name: &str, drain: Option<Drain>, topic: &str) -> Result<(), Refusal> {
    let is_closed = drain == Some(Drain::Closed);
    if !is_closed || name::is_retry_topic(topic) || name::is_dlq_topic(topic) {
        return Ok(());
    }
    // With this response code, clients try another broker name.
    let remark = format!("{broker_name} is being drained, and sending message is forbidden");
    Err(Refusal::new(ResponseCode::NO_PERMISSION, remark))
}

/// Without write permission in `brokerPermission`, producers stop sending here once they have
/// refreshed their routes. As in RocketMQ, sends are accepted until then, except to ordered topics.
fn check_broker(config: &BrokerConfig, topic: Queues) -> Result<(), Refusal> {
    if broker_perm(config) & PERM_WRITE == 0 && topic.is_ordered {
        let remark = format!(
            "the broker[{}] sending message is forbidden",
            config.addresses.broker_ip1
        );
        return Err(Refusal::new(ResponseCode::NO_PERMISSION, remark));
    }
    Ok(())
}

/// Refuses a message of `bytes` bytes when the disk is too full, as RocketMQ does.
pub(crate) fn check_disk(broker: &Broker, bytes: usize) -> Result<(), Refusal> {
    if broker.accepts_message(bytes) {
        return Ok(());
    }
    broker.metrics.requests.disk_full_total.inc();
    let used = f64::from(broker.node.disk.used_percent()) / 100.0;
    let remark = format!(
        "service not available now. It may be caused by one of the following reasons: the broker's \
         disk is full [CL: {used:5.2} CQ: {used:5.2} INDEX: {used:5.2}], messages are put to the \
         slave, message store has been shut down, etc."
    );
    Err(Refusal::new(ResponseCode::SERVICE_NOT_AVAILABLE, remark))
}

/// The topic settings a send is checked against, copied so that the state is locked only briefly.
#[derive(Clone, Copy, Debug)]
struct Queues {
    perm: i32,
    read: u32,
    write: u32,
    is_ordered: bool,
}

impl Queues {
    fn of(config: &TopicConfig) -> Self {
        Self {
            perm: config.perm,
            read: config.read_queue_nums,
            write: config.write_queue_nums,
            is_ordered: config.order,
        }
    }
}

fn check_queue(
    request: &mut SendRequest<'_>,
    topic: Queues,
    peer: SocketAddr,
) -> Result<(), Refusal> {
    if topic.perm & PERM_WRITE == 0 {
        let remark = format!("the topic[{}] sending message is forbidden", request.topic);
        return Err(Refusal::new(ResponseCode::NO_PERMISSION, remark));
    }
    let queues = topic.read.max(topic.write);
    if i64::from(request.queue_id) >= i64::from(queues) {
        let remark = format!(
            "request queueId[{}] is illegal, topic [{}] has {queues} queues, producer: {peer}",
            request.queue_id, request.topic
        );
        return Err(Refusal::new(ResponseCode::INVALID_PARAMETER, remark));
    }
    if request.queue_id < 0 {
        // The broker picks a queue, as in RocketMQ.
        let pick = random_number() % u64::from(topic.write.max(1));
        request.queue_id = i32::try_from(pick).unwrap_or(0);
    }
    Ok(())
}

fn check_message(
    config: &BrokerConfig,
    request: &SendRequest<'_>,
    body: &Bytes,
) -> Result<(), Refusal> {
    if sys_flag::has(request.sys_flag, sys_flag::INNER_BATCH) {
        let remark = "the message is illegal: send a batch with request code 320; its messages are stored one by one";
        return Err(Refusal::new(ResponseCode::MESSAGE_ILLEGAL, remark));
    }
    if request.properties.len() > PROPERTIES_BYTES_MAX {
        let remark = "the message is illegal, maybe msg properties length limit 32k.";
        return Err(Refusal::new(ResponseCode::MESSAGE_ILLEGAL, remark));
    }
    if body.len() > config.max_message_size as usize {
        let remark = format!(
            "the message is illegal, maybe msg body not matched: {} bytes, maxMessageSize is {}",
            body.len(),
            config.max_message_size
        );
        return Err(Refusal::new(ResponseCode::MESSAGE_ILLEGAL, remark));
    }
    Ok(())
}

fn prepare_single(
    (broker, config): (&Broker, &BrokerConfig),
    mut request: SendRequest<'_>,
    write_queues: u32,
    body: &Bytes,
    peer: SocketAddr,
) -> Result<Preparation, Refusal> {
    let mut marks = Properties::parse_sent(request.properties);
    let unique_key = unique_key(broker, &marks);
    let is_half = transaction::is_half(&marks, request.reconsume_times);
    let says_prepared = sys_flag::transaction_type(request.sys_flag);
    if transaction::says_half(&marks) {
        // A retried message keeps the property of its first attempt.
        request.sys_flag = sys_flag::with_transaction(request.sys_flag, 0);
    } else if says_prepared == sys_flag::TRANSACTION_PREPARED {
        let remark = "the message is illegal, its sysFlag says that it is half a transaction, and its \
                      property TRAN_MSG does not";
        return Err(Refusal::new(ResponseCode::MESSAGE_ILLEGAL, remark));
    }
    let mut topic = request.topic.to_owned();
    let mut queue_id = match priority::take_queue(&mut marks, write_queues) {
        Some(queue_id) => queue_id,
        None => u32::try_from(request.queue_id).unwrap_or(0),
    };
    if let Some(group) = name::group_of_retry_topic(request.topic)
        && is_given_up(broker, group, &request)
    {
        topic = name::dlq_topic(group);
        queue_id = 0;
        // As in RocketMQ. -1 is not a delay level, so the message is not delayed.
        marks.set(properties::PROPERTY_DELAY_TIME_LEVEL, "-1");
        timer::forget(&mut marks);
        if broker.machine.state().topic(&topic).is_none() {
            return Ok(Preparation::MissingTopic(topic));
        }
    }
    mark(config, &mut marks, &unique_key);
    let tags_code = tags::tags_code(marks.get(properties::PROPERTY_TAGS));
    let record = MessageRecord {
        queue_id,
        flag: request.flag,
        queue_offset: 0,
        physical_offset: 0,
        sys_flag: request.sys_flag,
        born_timestamp_ms: request.born_timestamp,
        born_host: peer,
        store_timestamp_ms: 0,
        store_host: broker.node.store_host,
        reconsume_times: request.reconsume_times,
        prepared_transaction_offset: 0,
        body: body.clone(),
        topic,
        properties: marks,
    };
    if is_half {
        return transaction::prepare(broker, record, unique_key).map(Preparation::Ready);
    }
    prepare_record(broker, record, tags_code, Some(unique_key)).map(Preparation::Ready)
}

/// Returns the unique key of a message, or generates one if the producer set none.
fn unique_key(broker: &Broker, properties: &Properties) -> String {
    let given = properties.get(properties::PROPERTY_UNIQ_KEY);
    match given.filter(|key| !key.is_empty()) {
        Some(key) => key.to_owned(),
        None => broker.unique_keys.make(&*broker.node.clock),
    }
}

/// Sets the properties that a broker adds to every message.
fn mark(config: &BrokerConfig, properties: &mut Properties, unique_key: &str) {
    let traced = if config.trace_on { "true" } else { "false" };
    if properties.get(properties::PROPERTY_UNIQ_KEY) != Some(unique_key) {
        properties.set(properties::PROPERTY_UNIQ_KEY, unique_key);
    }
    properties.set(properties::PROPERTY_CLUSTER, &config.cluster_name);
    properties.set(properties::PROPERTY_MSG_REGION, &config.region_id);
    properties.set(properties::PROPERTY_TRACE_SWITCH, traced);
}

/// Encodes one message, redirected to the schedule or timer topic if it is delayed.
pub(crate) fn prepare_record(
    broker: &Broker,
    record: MessageRecord,
    tags_code: i64,
    transaction_id: Option<String>,
) -> Result<Prepared, Refusal> {
    let queue_id = record.queue_id;
    let topic = record.topic.clone();
    let (record, tags_code) = detour(broker, record, tags_code)?;
    let is_timer = record.topic == name::TIMER_TOPIC;
    if is_timer && let Some(recall) = timer::cancellation(&record) {
        let mut prepared = prepared(recall.encode(), &record, (topic, queue_id), transaction_id);
        (prepared.answer.messages, prepared.answer.bytes) = (0, 0);
        return Ok(prepared);
    }
    let command = match is_timer {
        true => EncodedCommand::start_timer(tags_code, &record),
        false => EncodedCommand::append_record(tags_code, &record),
    };
    let command = command.map_err(|error| {
        Refusal::new(
            ResponseCode::MESSAGE_ILLEGAL,
            format!("the message is illegal: {error}"),
        )
    })?;
    let mut prepared = prepared(command, &record, (topic, queue_id), transaction_id);
    prepared.answer.recall_handle = timer::recall_handle(broker, &record);
    Ok(prepared)
}

/// Combines an encoded message with what its response needs. `topic` and `queue_id` are those it
/// was sent to, which the counters use.
pub(super) fn prepared(
    command: EncodedCommand,
    record: &MessageRecord,
    (topic, queue_id): (String, u32),
    transaction_id: Option<String>,
) -> Prepared {
    let answer = AnswerParts {
        queue_id,
        transaction_id,
        messages: 1,
        bytes: record.encoded_bytes(),
        topic,
        recall_handle: None,
        is_delayed: record.topic == name::SCHEDULE_TOPIC,
        replicas: None,
    };
    Prepared { command, answer }
}

/// Redirects a delayed message to the schedule or timer topic, where its tags code is its due time.
pub(crate) fn detour(
    broker: &Broker,
    mut record: MessageRecord,
    tags_code: i64,
) -> Result<(MessageRecord, i64), Refusal> {
    if let Some(due_ms) = timer::due_ms(broker, &mut record)? {
        return Ok(timer::waiting(broker, record, due_ms));
    }
    let level = record.properties.get(properties::PROPERTY_DELAY_TIME_LEVEL);
    let level = level.and_then(|level| level.parse::<usize>().ok());
    let Some(level) = level.filter(|level| *level > 0) else {
        return Ok((record, tags_code));
    };
    let levels = &broker.config().message_delay_levels;
    let level = level.min(levels.len());
    let Some(delay_ms) = level.checked_sub(1).and_then(|at| levels.get(at)) else {
        return Ok((record, tags_code));
    };
    let due_ms = broker.node.clock.now_ms().saturating_add(*delay_ms);
    record
        .properties
        .set(properties::PROPERTY_DELAY_TIME_LEVEL, &level.to_string());
    if timer::takes_level(broker, *delay_ms) {
        return Ok(timer::waiting(broker, record, due_ms));
    }
    let queue_id = record.queue_id.to_string();
    let topic = std::mem::replace(&mut record.topic, name::SCHEDULE_TOPIC.to_owned());
    record
        .properties
        .set(properties::PROPERTY_REAL_TOPIC, &topic);
    record
        .properties
        .set(properties::PROPERTY_REAL_QUEUE_ID, &queue_id);
    record.queue_id = u32::try_from(level - 1).unwrap_or(0);
    Ok((record, i64::try_from(due_ms).unwrap_or(i64::MAX)))
}

/// Whether a message sent straight to a retry topic belongs in the dead-letter queue. A concurrent consumer sends one
/// there when its send-back failed, with the number of attempts. An orderly consumer retries locally and sends one
/// there only to give it up; the queue locks of its group identify it.
fn is_given_up(broker: &Broker, group: &str, request: &SendRequest<'_>) -> bool {
    // Before the state is locked below: this locks it too.
    let now_ms = broker.locks.now_ms();
    let state = broker.machine.state();
    let group_max = state.group(group).map_or(16, |group| group.retry_max_times);
    let is_used_up = request.reconsume_times > request.max_reconsume_times.unwrap_or(group_max);
    is_used_up || state.locks.has_any(group, now_ms)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn messages_for_any_queue_are_spread_also_when_clocks_count_seconds() {
        let fields = ExtFields::from_iter([
            ("topic", "T"),
            ("queueId", "-1"),
            ("sysFlag", "0"),
            ("bornTimestamp", "1700000000000"),
            ("flag", "0"),
        ]);
        let topic = Queues::of(&TopicConfig::new("T", 4, 6));
        let peer = SocketAddr::from(([127, 0, 0, 1], 1));
        let queue = |_| {
            let mut request = SendRequest::parse(RequestCode::SEND_MESSAGE, &fields).unwrap();
            check_queue(&mut request, topic, peer).unwrap();
            request.queue_id
        };
        let queues: BTreeSet<i32> = (0..200).map(queue).collect();
        assert_eq!(queues, BTreeSet::from([0, 1, 2, 3]));
    }
}
