//! Statistics over many queues: 303 the time span a group has consumed, 317 the progress of all groups.

use std::slice::from_ref;

use bytes::Bytes;
use raftmq_monitoring::{GetAllProgress, GetTimeSpans, TopicProgress};
use raftmq_node::error::Error;
use raftmq_peers::{
    broker::Broker,
    refusal::Refusal,
    request::{Handled, Request, success},
};
use raftmq_remoting::{
    RequestCode,
    body::{self, MessageQueue},
};
use serde::Serialize;

use super::{queue_of, signed, write_progress};
use crate::answer::Answer;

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
pub(crate) async fn time_span(broker: &Broker, request: &Request) -> Handled {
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
pub(crate) async fn of_all_groups(broker: &Broker, request: &Request) -> Handled {
    let ordered = request.command.ext_fields.optional_bool("isOrder")? == Some(true);
    let asked = request.authorize(GetAllProgress { ordered })?;
    let (name, address) = (
        broker.config().broker_name.clone(),
        broker.config().addresses.broker(),
    );
    let body = broker
        .services
        .monitoring
        .read_all_progress(asked, move |all| {
            let mut writer = GroupsWriter::new(&name, &address)?;
            for group in all.groups() {
                let delivered = |progress: &TopicProgress| all.delivered(&group, progress);
                writer.add(&group, all.of_group(&group), delivered)?;
            }
            writer.finish()
        });
    let body = body.await??;
    Ok(success(request).with_body(body))
}

/// Writes the body of the response to 317.
struct GroupsWriter<'a> {
    answer: Answer,
    broker_name: &'a str,
    total_diff: i64,
    total_in_flight: i64,
}

impl<'a> GroupsWriter<'a> {
    fn new(broker_name: &'a str, address: &str) -> Result<Self, Refusal> {
        let mut answer = Answer::to(RequestCode::GET_BROKER_CONSUME_STATS);
        answer.raw(r#"{"brokerAddr":"#)?;
        answer.value(&address)?;
        answer.raw(r#","consumeStatsList":["#)?;
        Ok(Self {
            answer,
            broker_name,
            total_diff: 0,
            total_in_flight: 0,
        })
    }

    fn add(
        &mut self,
        group: &str,
        topics: impl Iterator<Item = Result<TopicProgress, Error>>,
        delivered: impl Fn(&TopicProgress) -> Vec<u64>,
    ) -> Result<(), Refusal> {
        let answer = &mut self.answer;
        answer.separate()?;
        answer.raw("{")?;
        answer.value(&group)?;
        answer.raw(":[")?;
        for progress in topics {
            let progress = progress?;
            let delivered = delivered(&progress);
            for (queue, delivered) in progress.queues.iter().zip(&delivered) {
                let in_flight = signed(delivered - queue.committed);
                self.total_in_flight = self.total_in_flight.saturating_add(in_flight);
                let diff = signed(queue.max_offset) - signed(queue.committed);
                self.total_diff = self.total_diff.saturating_add(diff);
            }
            answer.separate()?;
            write_progress(answer, self.broker_name, from_ref(&progress), &[delivered])?;
        }
        answer.raw("]}")
    }

    fn finish(mut self) -> Result<Bytes, Refusal> {
        self.answer.raw(r#"],"totalDiff":"#)?;
        self.answer.value(&self.total_diff)?;
        self.answer.raw(r#","totalInflightDiff":"#)?;
        self.answer.value(&self.total_in_flight)?;
        self.answer.raw("}")?;
        Ok(self.answer.finish())
    }
}

#[cfg(test)]
mod tests {
    use std::iter::{empty, repeat_with};

    use raftmq_monitoring::QueueProgress;
    use raftmq_remoting::body::{ConsumeStats, OffsetWrapper};

    use super::*;

    fn progress(topic: &str) -> Result<TopicProgress, Error> {
        let queue = || QueueProgress {
            max_offset: 10,
            committed: 4,
            consumed_ms: Some(123),
        };
        Ok(TopicProgress {
            topic: topic.to_owned(),
            queues: vec![queue(), queue()],
            consume_rate: 0.5,
        })
    }

    fn delivered(_: &TopicProgress) -> Vec<u64> {
        vec![5, 5]
    }

    #[test]
    fn the_progress_of_all_groups_is_written_as_tools_read_it() {
        let mut writer = GroupsWriter::new("b", "host:1").unwrap();
        writer
            .add("g", [progress("T"), progress("T")].into_iter(), delivered)
            .unwrap();
        writer.add("h", empty(), delivered).unwrap();
        let row = |queue_id| {
            let (broker_name, topic) = ("b".to_owned(), "T".to_owned());
            let offsets = OffsetWrapper {
                broker_offset: 10,
                consumer_offset: 4,
                last_timestamp: 123,
                pull_offset: 5,
            };
            (
                MessageQueue {
                    broker_name,
                    queue_id,
                    topic,
                },
                offsets,
            )
        };
        let stats = ConsumeStats {
            consume_tps: 0.5,
            offset_table: vec![row(0), row(1)],
        };
        let stats = String::from_utf8(stats.encode().into()).unwrap();
        let list = format!(r#"[{{"g":[{stats},{stats}]}},{{"h":[]}}]"#);
        let expected = format!(
            r#"{{"brokerAddr":"host:1","consumeStatsList":{list},"totalDiff":24,"totalInflightDiff":4}}"#
        );
        assert_eq!(writer.finish().unwrap(), expected);
    }

    #[test]
    fn progress_that_no_client_could_read_is_not_gathered() {
        let (mut writer, topic) = (
            GroupsWriter::new("b", "host:1").unwrap(),
            "T".repeat(1 << 20),
        );
        let mut topics = repeat_with(|| progress(&topic)).take(100);
        let refusal = writer.add("g", topics.by_ref(), delivered).unwrap_err();
        assert!(
            refusal.remark.ends_with("one group at a time"),
            "{refusal:?}"
        );
        assert_eq!(topics.count(), 100 - 8);
    }
}
