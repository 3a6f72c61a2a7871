//! Statistics over many queues: 303 the time span a group has consumed, 317 the progress of all groups.

use std::sync::Arc;

use raftmq_host::process::blocking;
use raftmq_remoting::{
    ResponseCode,
    body::{self, MessageQueue},
};
use raftmq_service::monitoring::{GetAllProgress, GetTimeSpans, TopicProgress};
use serde::Serialize;

use super::{queue_of, signed, stats_of};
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
pub(in crate::handler) async fn time_span(broker: &Broker, request: &Request) -> Handled {
    let fields = &request.command.ext_fields;
    let (topic, group) = (fields.text("topic"), fields.text("group"));
    let asked = request.authorize(GetTimeSpans { group, topic })?;
    let spans = broker.services.monitoring.time_spans(asked).await?;
    // RocketMQ uses -1 for a missing message.
    let time = |time_ms: Option<u64>| time_ms.map_or(-1, signed);
    let spans = spans.iter().enumerate().map(|(id, span)| QueueTimeSpan {
        consume_time_stamp: time(span.consumed_ms),
        delay_time: signed(span.delay_ms),
        max_time_stamp: time(span.newest_ms),
        message_queue: queue_of(broker, topic, id),
        min_time_stamp: time(span.oldest_ms),
    });
    let answer = TimeSpans {
        consume_time_span_set: spans.collect(),
    };
    Ok(success(request).with_body(body::encode(&answer)))
}

/// 317: the progress of every group in the topics where it has offsets; `isOrder` selects orderly groups.
pub(in crate::handler) async fn of_all_groups(broker: &Arc<Broker>, request: &Request) -> Handled {
    let ordered = request.command.ext_fields.optional_bool("isOrder")? == Some(true);
    let asked = request.authorize(GetAllProgress { ordered })?;
    let groups = broker.services.monitoring.all_progress(asked).await?;
    // Writing megabytes would delay the clients on this thread.
    let broker = Arc::clone(broker);
    let text = blocking(move || encode_groups(&broker, groups)).await;
    let text = text.map_err(|error| Refusal::new(ResponseCode::SYSTEM_ERROR, error.to_string()))?;
    Ok(success(request).with_body(text))
}

fn encode_groups(broker: &Broker, groups: Vec<(String, Vec<TopicProgress>)>) -> String {
    let mut total_diff = 0;
    let mut rows = Vec::with_capacity(groups.len());
    for (group, topics) in groups {
        let mut stats_of_group = Vec::new();
        for progress in topics {
            let stats = stats_of(broker, &progress);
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
    format!(
        "{{\"brokerAddr\":{address},\"consumeStatsList\":[{}],\"totalDiff\":{total_diff},\
         \"totalInflightDiff\":0}}",
        rows.join(",")
    )
}
