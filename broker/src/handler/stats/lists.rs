//! Statistics over many queues: 303 the time span a group has consumed, 317 the progress of all groups.

use std::sync::Arc;

use raftmq_remoting::{
    ResponseCode,
    body::{self, ConsumeStats, MessageQueue, OffsetWrapper},
};
use serde::Serialize;

use super::{committed_topics, progress, queue_of, signed, store_timestamp};
use crate::{
    broker::Broker,
    handler::{Handled, Refusal, Request, success},
};

/// Times of one queue. Unit: ms since 1970.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct QueueTimeSpan {
    consume_time_stamp: i64,
    /// Age of the next message for the group; 0 if there is none. Unit: ms.
    delay_time: i64,
    max_time_stamp: i64,
    message_queue: MessageQueue,
    min_time_stamp: i64,
}

/// Body of the response to 303.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct TimeSpans {
    consume_time_span_set: Vec<QueueTimeSpan>,
}

/// 303: store times of the first and last message of each queue, and of the last one that a group consumed.
pub(in crate::handler) fn time_span(broker: &Arc<Broker>, request: &Request) -> Handled {
    let fields = &request.command.ext_fields;
    let (topic, group) = (fields.text("topic"), fields.text("group"));
    if broker.machine.state().topic(topic).is_none() {
        let remark = format!("topic[{topic}] not exist");
        return Err(Refusal::new(ResponseCode::TOPIC_NOT_EXIST, remark));
    }
    let now_ms = signed(broker.node.clock.now_ms());
    let mut spans = Vec::new();
    for (queue_id, (number, committed)) in progress(broker, group, topic).enumerate() {
        let (min, max) = broker.machine.index().bounds(number);
        // RocketMQ uses -1 for a missing message.
        let time_of = |offset: Option<u64>| match offset.filter(|at| (min..max).contains(at)) {
            Some(offset) => store_timestamp(broker, number, offset),
            None => Ok(-1),
        };
        let first = time_of(Some(min))?;
        spans.push(QueueTimeSpan {
            consume_time_stamp: match committed {
                0 => first,
                _ => time_of(committed.checked_sub(1))?,
            },
            delay_time: match committed < max {
                true => now_ms
                    .saturating_sub(time_of(Some(committed.max(min)))?)
                    .max(0),
                false => 0,
            },
            max_time_stamp: time_of(max.checked_sub(1))?,
            message_queue: queue_of(broker, topic, queue_id),
            min_time_stamp: first,
        });
    }
    let answer = TimeSpans {
        consume_time_span_set: spans,
    };
    Ok(success(request).with_body(body::encode(&answer)))
}

/// 317: the progress of every group in the topics where it has offsets; `isOrder` selects orderly groups.
pub(in crate::handler) fn of_all_groups(broker: &Arc<Broker>, request: &Request) -> Handled {
    let ordered = request.command.ext_fields.optional_bool("isOrder")? == Some(true);
    let groups: Vec<String> = {
        let state = broker.machine.state();
        state
            .groups
            .iter()
            .map(|group| group.group_name.clone())
            .collect()
    };
    let mut total_diff = 0;
    let mut rows = Vec::with_capacity(groups.len());
    for group in groups {
        let mut stats_of_group = Vec::new();
        for topic in committed_topics(broker, &group) {
            let is_wanted = {
                let state = broker.machine.state();
                let found = state.topic(&topic);
                found.is_some_and(|topic| topic.config.order == ordered)
            };
            if !is_wanted {
                continue;
            }
            let stats = stats_of(broker, &group, &topic)?;
            total_diff += stats.offset_table.iter().fold(0, |sum: i64, (_, queue)| {
                sum.saturating_add(queue.broker_offset - queue.consumer_offset)
            });
            let text = stats.encode();
            stats_of_group.push(String::from_utf8_lossy(&text).into_owned());
        }
        let name = String::from_utf8_lossy(&body::encode(&group)).into_owned();
        rows.push(format!("{{{name}:[{}]}}", stats_of_group.join(",")));
    }
    let address = broker.config().addresses.broker();
    let address = String::from_utf8_lossy(&body::encode(&address)).into_owned();
    // A map keyed by objects, which serde_json cannot write.
    let text = format!(
        "{{\"brokerAddr\":{address},\"consumeStatsList\":[{}],\"totalDiff\":{total_diff},\
         \"totalInflightDiff\":0}}",
        rows.join(",")
    );
    Ok(success(request).with_body(text))
}

/// Returns the progress of a group in the queues of a topic.
pub(super) fn stats_of(broker: &Broker, group: &str, topic: &str) -> Result<ConsumeStats, Refusal> {
    let mut stats = ConsumeStats::default();
    for (queue_id, (number, committed)) in progress(broker, group, topic).enumerate() {
        let wrapper = OffsetWrapper {
            broker_offset: signed(broker.machine.index().bounds(number).1),
            consumer_offset: signed(committed),
            last_timestamp: match committed.checked_sub(1) {
                Some(last) => store_timestamp(broker, number, last)?,
                None => 0,
            },
            pull_offset: signed(committed),
        };
        let queue = queue_of(broker, topic, queue_id);
        stats.offset_table.push((queue, wrapper));
    }
    stats.consume_tps = broker
        .stats
        .group_get_tps(group, topic, broker.node.uptime_ms());
    Ok(stats)
}
