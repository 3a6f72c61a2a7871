//! Statistics for tools: 202 offset ranges of a topic's queues, 208 progress of a group, 300, 343
//! and 345 which groups consume what, 315 counters.

pub(super) mod lists;

use raftmq_monitoring::{
    GetCounter, GetOwnCounter, GetProgress, GetSubscription, GetTopicStats, ListGroupsOfTopic,
    ListTopicsOfGroup, TopicProgress,
};
use raftmq_node::access::{Action, Permission};
use raftmq_peers::broker::Broker;
use raftmq_remoting::{
    RequestCode, ResponseCode,
    body::{
        self, GroupList, MessageQueue, OffsetWrapper, SubscriptionData, TopicList, TopicOffset,
        TopicStatsTable,
    },
};
use serde::Serialize;

use super::{
    ANSWER_BYTES_FEW, ANSWER_BYTES_MAX, Handled, Refusal, Request,
    answer::{Answer, written},
    success,
};

/// Size of a group's progress in one queue, not counting the names. Unit: bytes.
const PROGRESS_BYTES: usize = 160;

/// 202: offsets and last store time of each queue of a topic.
pub(super) async fn topic_stats(broker: &Broker, request: &Request) -> Handled {
    let topic = request.command.ext_fields.required_str("topic")?;
    let asked = request.authorize(GetTopicStats { topic })?;
    let stats = broker.services.monitoring.topic_stats(asked).await?;
    let rows = stats.queues.iter().enumerate().map(|(queue_id, queue)| {
        let range = TopicOffset {
            last_update_timestamp: queue.newest_ms.map_or(0, signed),
            max_offset: signed(queue.max_offset),
            min_offset: signed(queue.min_offset),
        };
        (queue_of(broker, topic, queue_id), range)
    });
    let table = TopicStatsTable {
        offset_table: rows.collect(),
        topic_put_tps: stats.store_rate,
    };
    Ok(success(request).with_body(table.encode()))
}

/// 208: offsets of a group in each queue of the topics it consumes.
pub(super) async fn consume_stats(broker: &Broker, request: &Request) -> Handled {
    let fields = &request.command.ext_fields;
    let group = fields.required_str("consumerGroup")?;
    let wanted = |key| {
        fields
            .get(key)
            .filter(|value: &&str| !value.trim().is_empty())
    };
    let topics = match wanted("topic") {
        Some(topic) => Some([topic.to_owned()].into()),
        None => wanted("topicList").map(|list| {
            let topics = list.split(';').filter(|topic| !topic.is_empty());
            topics.map(str::to_owned).collect()
        }),
    };
    let asked = request.authorize(GetProgress { group, topics })?;
    // Not part of RocketMQ's protocol.
    let all = fields.optional_bool("allTopics")? == Some(true);
    let monitoring = &broker.services.monitoring;
    let progress = monitoring.progress_in_detail(asked, all).await?;
    let delayed_retries = progress.delayed_retries;
    let broker_name = broker.config().broker_name.clone();
    let (mut rows, mut bytes) = (0, 0);
    for TopicProgress { topic, queues, .. } in &progress.topics {
        rows += queues.len();
        bytes += queues.len() * (PROGRESS_BYTES + broker_name.len() + topic.len());
    }
    if bytes > ANSWER_BYTES_FEW {
        request
            .context
            .reserve(&broker.metrics, bytes.min(ANSWER_BYTES_MAX))
            .await?;
    }
    let write = move || {
        let mut answer = Answer::to(RequestCode::GET_CONSUME_STATS);
        write_progress(
            &mut answer,
            &broker_name,
            &progress.topics,
            &progress.delivered,
        )?;
        Ok(answer.finish())
    };
    let mut response = success(request).with_body(written(rows, write).await?);
    if all {
        let names = broker.services.offsets.names_in_service();
        let refusing = broker.services.offsets.refusing_names();
        response = response
            .with_ext("otherBrokerNames", names.join(" "))
            .with_ext("refusingBrokerNames", refusing.join(" "))
            .with_ext("paused", monitoring.is_paused(group))
            .with_ext("sharesTopics", monitoring.is_lag_estimated(group));
    }
    let offsets = &broker.services.offsets;
    if let Some(count) = wanted("topic").and_then(|topic| offsets.discarded_by_skip(group, topic)) {
        // Not part of RocketMQ's protocol.
        response = response
            .with_ext("popped", count.popped)
            .with_ext("popRetries", count.retries);
    }
    let skipped = wanted("topic").map_or(0, |topic| monitoring.owed_skips(group, topic));
    if skipped > 0 {
        // Not part of RocketMQ's protocol.
        response = response.with_ext("skipped", skipped);
    }
    Ok(match delayed_retries {
        0 => response,
        // Not part of RocketMQ's protocol.
        count => response.with_ext("delayedRetries", count),
    })
}

/// 300: groups that consume a topic, online or not.
pub(super) fn consumed_by(broker: &Broker, request: &Request) -> Handled {
    let topic = request.command.ext_fields.required_str("topic")?;
    let asked = request.authorize(ListGroupsOfTopic { topic })?;
    let groups = broker.services.monitoring.groups_of_topic(asked);
    let list = GroupList {
        group_list: groups.into_iter().collect(),
    };
    Ok(success(request).with_body(body::encode(&list)))
}

/// 343: topics in which a group has offsets.
pub(super) fn topics_of_group(broker: &Broker, request: &Request) -> Handled {
    let group = request.command.ext_fields.required_str("group")?;
    let asked = request.authorize(ListTopicsOfGroup { group })?;
    let topics = broker.services.monitoring.topics_of_group(asked);
    let list = TopicList {
        broker_addr: Some(broker.config().addresses.broker()),
        topic_list: topics.into_iter().collect(),
    };
    Ok(success(request).with_body(body::encode(&list)))
}

/// Body of the response to 345.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct QuerySubscriptionResponseBody<'a> {
    group: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    subscription_data: Option<SubscriptionData>,
    #[serde(skip_serializing_if = "Option::is_none")]
    topic: Option<&'a str>,
}

/// 345: the subscription to a topic by the online members of a group.
pub(super) fn subscription(broker: &Broker, request: &Request) -> Handled {
    let fields = &request.command.ext_fields;
    let group = fields.required_str("group")?;
    let topic = fields.optional_str("topic")?;
    let asked = request.authorize(GetSubscription { group, topic })?;
    let subscription_data = broker.services.monitoring.subscription(asked);
    let answer = QuerySubscriptionResponseBody {
        group,
        subscription_data,
        topic,
    };
    Ok(success(request).with_body(body::encode(&answer)))
}

/// 315: one counter over the last minute, hour and day.
pub(super) fn view(broker: &Broker, request: &Request) -> Handled {
    let fields = &request.command.ext_fields;
    let (name, key) = (
        fields.required_str("statsName")?,
        fields.required_str("statsKey")?,
    );
    let (monitoring, counter) = (&broker.services.monitoring, GetCounter { name, key });
    let data = match request.caller.may(Permission::cluster(Action::Get)) {
        true => monitoring.counter(request.authorize(counter)?),
        false => monitoring.own_counter(request.authorize(GetOwnCounter::new(counter))?),
    };
    let data = data.ok_or_else(|| {
        let remark = format!("The stats <{name}> <{key}> not exist");
        Refusal::new(ResponseCode::SYSTEM_ERROR, remark)
    })?;
    Ok(success(request).with_body(body::encode(&data)))
}

/// Writes a [`body::ConsumeStats`]. Its map is keyed by objects, which serde_json cannot write.
fn write_progress(
    answer: &mut Answer,
    broker_name: &str,
    topics: &[TopicProgress],
    delivered: &[Vec<u64>],
) -> Result<(), Refusal> {
    answer.raw(r#"{"consumeTps":"#)?;
    answer.value(
        &topics
            .iter()
            .fold(0.0, |sum, topic| sum + topic.consume_rate),
    )?;
    answer.raw(r#","offsetTable":{"#)?;
    for (progress, delivered) in topics.iter().zip(delivered) {
        let mut key = MessageQueue {
            broker_name: broker_name.to_owned(),
            queue_id: 0,
            topic: progress.topic.clone(),
        };
        for (queue, delivered) in progress.queues.iter().zip(delivered) {
            answer.separate()?;
            answer.value(&key)?;
            answer.raw(":")?;
            answer.value(&OffsetWrapper {
                broker_offset: signed(queue.max_offset),
                consumer_offset: signed(queue.committed),
                last_timestamp: queue.consumed_ms.map_or(0, signed),
                pull_offset: signed(*delivered),
            })?;
            key.queue_id += 1;
        }
    }
    answer.raw("}}")
}

fn queue_of(broker: &Broker, topic: &str, queue_id: usize) -> MessageQueue {
    MessageQueue {
        broker_name: broker.config().broker_name.clone(),
        queue_id: i32::try_from(queue_id).unwrap_or(i32::MAX),
        topic: topic.to_owned(),
    }
}

fn signed(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}
