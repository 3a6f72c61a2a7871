//! Administrative requests, built from typed arguments. Tools and the console share them, so that the fields of each
//! are named once.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::{
    RemotingCommand, RequestCode,
    body::{self, SubscriptionGroupConfig, TopicConfig},
    name::AUTO_CREATE_TOPIC,
    properties::Properties,
};

/// Times in requests are signed.
const TIME_MAX_MS: u64 = i64::MAX.cast_unsigned();

/// The field of [`put_topic`] that lets fewer readable queues hide unconsumed messages. RocketMQ ignores it, and always does.
pub const MAY_HIDE: &str = "raftmqMayHide";

/// Creates or changes a topic. `attribute_changes` has the form `+set=value,-removed`; other attributes stay.
#[must_use]
pub fn put_topic(config: &TopicConfig, attribute_changes: &str) -> RemotingCommand {
    let request = RemotingCommand::request(RequestCode::UPDATE_AND_CREATE_TOPIC)
        .with_ext("topic", &config.topic_name)
        .with_ext("defaultTopic", AUTO_CREATE_TOPIC)
        .with_ext("readQueueNums", config.read_queue_nums)
        .with_ext("writeQueueNums", config.write_queue_nums)
        .with_ext("perm", config.perm)
        .with_ext("topicFilterType", &config.topic_filter_type)
        .with_ext("topicSysFlag", config.topic_sys_flag)
        .with_ext("order", config.order);
    match attribute_changes {
        "" => request,
        changes => request.with_ext("attributes", changes),
    }
}

/// Deletes a topic at a broker.
#[must_use]
pub fn delete_topic(topic: &str) -> RemotingCommand {
    RemotingCommand::request(RequestCode::DELETE_TOPIC_IN_BROKER).with_ext("topic", topic)
}

/// Asks what a topic takes, and what these changes of its attributes would delete. A key `-name` removes one.
#[must_use]
pub fn topic_usage(topic: &str, attribute_changes: &BTreeMap<String, String>) -> RemotingCommand {
    let request =
        RemotingCommand::request(RequestCode::RAFTMQ_TOPIC_USAGE).with_ext("topic", topic);
    request.with_body(body::encode(attribute_changes))
}

/// Asks what consumer groups would lose with a topic.
#[must_use]
pub fn lost_with(topic: &str) -> RemotingCommand {
    topic_usage(topic, &BTreeMap::new()).with_ext("deletion", true)
}

/// Asks what would be hidden from consumer groups if only this many queues of a topic were readable.
#[must_use]
pub fn hidden_by(topic: &str, read_queues: u32) -> RemotingCommand {
    topic_usage(topic, &BTreeMap::new()).with_ext("readQueues", read_queues)
}

/// Deletes the messages of a topic, or only those that were stored before a time. Unit: ms since 1970.
#[must_use]
pub fn purge_topic(topic: &str, before_ms: Option<u64>, is_dry_run: bool) -> RemotingCommand {
    let request = RemotingCommand::request(RequestCode::RAFTMQ_PURGE_TOPIC)
        .with_ext("topic", topic)
        .with_ext("dryRun", is_dry_run);
    match before_ms {
        Some(time_ms) => request.with_ext("before", time_ms.min(TIME_MAX_MS)),
        None => request,
    }
}

/// Creates or changes a consumer group. Its attributes are changes: `+name` is set and `-name` removed.
#[must_use]
pub fn put_group(config: &SubscriptionGroupConfig) -> RemotingCommand {
    RemotingCommand::request(RequestCode::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP)
        .with_body(body::encode(config))
}

/// Deletes a consumer group, and its offsets too if `clean_offsets`.
#[must_use]
pub fn delete_group(group: &str, clean_offsets: bool) -> RemotingCommand {
    RemotingCommand::request(RequestCode::DELETE_SUBSCRIPTIONGROUP)
        .with_ext("groupName", group)
        .with_ext("cleanOffset", clean_offsets)
}

/// Moves a group to a time in all queues of a topic. Unit: ms since 1970; -1 is the end.
#[must_use]
pub fn reset_to_time(group: &str, topic: &str, timestamp_ms: i64) -> RemotingCommand {
    RemotingCommand::request(RequestCode::INVOKE_BROKER_TO_RESET_OFFSET)
        .with_ext("group", group)
        .with_ext("topic", topic)
        .with_ext("isForce", true)
        .with_ext("timestamp", timestamp_ms)
}

/// Moves a group to an offset in one queue.
#[must_use]
pub fn reset_to_offset(group: &str, topic: &str, queue_id: u32, offset: u64) -> RemotingCommand {
    reset_to_time(group, topic, 0)
        .with_ext("queueId", queue_id)
        .with_ext("offset", offset)
}

/// Lists the connections of a group's consumers.
#[must_use]
pub fn consumers(group: &str) -> RemotingCommand {
    RemotingCommand::request(RequestCode::GET_CONSUMER_CONNECTION_LIST)
        .with_ext("consumerGroup", group)
}

/// Lists the client ids of a group's consumers. RocketMQ and releases before 0.6.0 leave out those that use gRPC.
#[must_use]
pub fn member_ids(group: &str) -> RemotingCommand {
    RemotingCommand::request(RequestCode::GET_CONSUMER_LIST_BY_GROUP)
        .with_ext("consumerGroup", group)
        .with_ext("allProtocols", true)
}

/// Has a broker ask a consumer for its state, with the stacks of its threads if `with_stacks`.
#[must_use]
pub fn consumer_info(group: &str, client_id: &str, with_stacks: bool) -> RemotingCommand {
    RemotingCommand::request(RequestCode::GET_CONSUMER_RUNNING_INFO)
        .with_ext("consumerGroup", group)
        .with_ext("clientId", client_id)
        .with_ext("jstackEnable", with_stacks)
}

/// Finds the newest messages with a key that were stored between two times. Unit: ms since 1970.
#[must_use]
pub fn messages_by_key(
    topic: &str,
    key: &str,
    most: usize,
    (since_ms, until_ms): (u64, u64),
) -> RemotingCommand {
    RemotingCommand::request(RequestCode::QUERY_MESSAGE)
        .with_ext("topic", topic)
        .with_ext("key", key)
        .with_ext("maxNum", most)
        .with_ext("beginTimestamp", since_ms.min(TIME_MAX_MS))
        .with_ext("endTimestamp", until_ms.min(TIME_MAX_MS))
}

/// Asks for the life of the messages with a key, a unique key or an id. An empty `group` stands for all.
#[must_use]
pub fn trace(topic: &str, key: &str, group: &str) -> RemotingCommand {
    RemotingCommand::request(RequestCode::RAFTMQ_TRACE_MESSAGE)
        .with_ext("topic", topic)
        .with_ext("key", key)
        .with_ext("group", group)
}

/// Sends some dead letters to their group again.
#[must_use]
pub fn redrive(group: &str, selection: &body::RedriveSelection) -> RemotingCommand {
    RemotingCommand::request(RequestCode::RAFTMQ_REDRIVE)
        .with_ext("group", group)
        .with_body(body::encode(selection))
}

/// Lets a group leave a topic. A dry run only checks that it may. The field `hasStarted` of the answer says whether the
/// broker name knew of the group there.
#[must_use]
pub fn delete_offsets(group: &str, topic: &str, is_dry_run: bool) -> RemotingCommand {
    RemotingCommand::request(RequestCode::RAFTMQ_DELETE_OFFSETS)
        .with_ext("group", group)
        .with_ext("topic", topic)
        .with_ext("dryRun", is_dry_run)
}

/// Asks for the filters of a group's members, and the messages that they have skipped: [`body::GroupFilters`].
#[must_use]
pub fn group_filters(group: &str) -> RemotingCommand {
    RemotingCommand::request(RequestCode::RAFTMQ_DESCRIBE_FILTERS).with_ext("group", group)
}

/// Moves a group back to the messages that it has skipped in a topic. The answer is a [`body::SkippedReplay`].
#[must_use]
pub fn replay_skipped(group: &str, topic: &str, is_dry_run: bool) -> RemotingCommand {
    RemotingCommand::request(RequestCode::RAFTMQ_REPLAY_SKIPPED)
        .with_ext("group", group)
        .with_ext("topic", topic)
        .with_ext("dryRun", is_dry_run)
}

/// Asks what limits a replay of a topic, or of one queue, from a time in ms since 1970. It extends the search by time, so
/// RocketMQ and earlier releases answer too, but without the body: [`body::ReplayLimits`].
#[must_use]
pub fn replay_limits(topic: &str, queue_id: Option<u32>, time_ms: u64) -> RemotingCommand {
    RemotingCommand::request(RequestCode::SEARCH_OFFSET_BY_TIMESTAMP)
        .with_ext("topic", topic)
        .with_ext("queueId", queue_id.unwrap_or(0))
        .with_ext("timestamp", time_ms.min(TIME_MAX_MS))
        .with_ext("limitsOf", queue_id.map_or("topic", |_| "queue"))
}

/// Asks for a page of the undecided transactions: [`body::TransactionPage`].
#[must_use]
pub fn list_transactions(selection: &body::TransactionSelection) -> RemotingCommand {
    RemotingCommand::request(RequestCode::RAFTMQ_LIST_TRANSACTIONS)
        .with_body(body::encode(selection))
}

/// Decides the transaction of a topic that was listed with this physical offset. The answer is a [`body::Decided`].
#[must_use]
pub fn decide_transaction(topic: &str, at: u64, decision: body::Decision) -> RemotingCommand {
    RemotingCommand::request(RequestCode::RAFTMQ_DECIDE_TRANSACTION)
        .with_ext("topic", topic)
        .with_ext("offset", at)
        .with_ext("decision", decision.name())
}

/// Lists the lanes, or one of them. The answer is a [`body::LaneList`].
#[must_use]
pub fn list_lanes(lane: Option<&str>) -> RemotingCommand {
    RemotingCommand::request(RequestCode::RAFTMQ_LIST_LANES)
        .with_ext("lane", lane.unwrap_or_default())
}

/// Opens, closes or stops a lane.
#[must_use]
pub fn change_lane(change: &body::LaneChange) -> RemotingCommand {
    RemotingCommand::request(RequestCode::RAFTMQ_CHANGE_LANE).with_body(body::encode(change))
}

/// Hands some messages of a stopped lane to its base. The answer is a [`body::HandedOver`].
#[must_use]
pub fn hand_over_lane(lane: &str) -> RemotingCommand {
    RemotingCommand::request(RequestCode::RAFTMQ_HAND_OVER_LANE).with_ext("lane", lane)
}

/// Reads the message at a physical offset.
#[must_use]
pub fn message_at(physical_offset: u64) -> RemotingCommand {
    RemotingCommand::request(RequestCode::VIEW_MESSAGE_BY_ID).with_ext("offset", physical_offset)
}

/// Sends a message to any queue of a topic that exists. `sys_flag` contains the compression of the body.
#[must_use]
pub fn send_to_any_queue(
    (producer_group, topic): (&str, &str),
    properties: &Properties,
    (sys_flag, born_ms): (i32, u64),
    body: Bytes,
) -> RemotingCommand {
    RemotingCommand::request(RequestCode::SEND_MESSAGE)
        .with_ext("producerGroup", producer_group)
        .with_ext("topic", topic)
        .with_ext("defaultTopic", "")
        .with_ext("defaultTopicQueueNums", 0)
        .with_ext("queueId", -1)
        .with_ext("sysFlag", sys_flag)
        .with_ext("bornTimestamp", born_ms)
        .with_ext("flag", 0)
        .with_ext("properties", properties.as_str())
        .with_ext("reconsumeTimes", 0)
        .with_ext("batch", false)
        .with_body(body)
}

/// Asks a name server for the route of a topic.
#[must_use]
pub fn route(topic: &str) -> RemotingCommand {
    RemotingCommand::request(RequestCode::GET_ROUTEINFO_BY_TOPIC).with_ext("topic", topic)
}

/// Asks a name server for all values of a namespace.
#[must_use]
pub fn values(namespace: &str) -> RemotingCommand {
    RemotingCommand::request(RequestCode::GET_KVLIST_BY_NAMESPACE).with_ext("namespace", namespace)
}

/// Asks a name server for a value.
#[must_use]
pub fn value(namespace: &str, key: &str) -> RemotingCommand {
    of_key(RequestCode::GET_KV_CONFIG, namespace, key)
}

/// Sets a value at a name server.
#[must_use]
pub fn put_value(namespace: &str, key: &str, value: &str) -> RemotingCommand {
    of_key(RequestCode::PUT_KV_CONFIG, namespace, key).with_ext("value", value)
}

/// Deletes a value at a name server.
#[must_use]
pub fn delete_value(namespace: &str, key: &str) -> RemotingCommand {
    of_key(RequestCode::DELETE_KV_CONFIG, namespace, key)
}

fn of_key(code: RequestCode, namespace: &str, key: &str) -> RemotingCommand {
    RemotingCommand::request(code)
        .with_ext("namespace", namespace)
        .with_ext("key", key)
}
