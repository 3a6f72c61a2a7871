//! Receipt handles of popped messages, and the response fields from which clients build them.
//!
//! ```text
//! handle           startOffset popTime invisibleTime reviveQid mark brokerName queueId queueOffset
//! startOffsetInfo  mark queueId startOffset;...
//! msgOffsetInfo    mark queueId queueOffset,queueOffset,...;...
//! orderCountInfo   mark qoqueueId%queueOffset times;...;mark queueId least times;...
//! ```
//! A client sends the handle of a message back as `extraInfo` when it acknowledges it.

use std::fmt::{self, Write};

use crate::name;

/// Which of a group's queues a message was popped from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PopSource {
    /// The topic itself.
    Topic,
    /// The retry topic `%RETRY%group_topic`.
    RetryV1,
    /// The retry topic `%RETRY%group+topic`.
    RetryV2,
}

impl PopSource {
    /// Returns the mark for this source in handles and responses.
    #[must_use]
    pub fn mark(self) -> &'static str {
        match self {
            Self::Topic => "0",
            Self::RetryV1 => "1",
            Self::RetryV2 => "2",
        }
    }

    /// Returns the source for a mark. An unknown mark means the topic itself, as in Java clients.
    #[must_use]
    pub fn of_mark(mark: &str) -> Self {
        match mark {
            "1" => Self::RetryV1,
            "2" => Self::RetryV2,
            _ => Self::Topic,
        }
    }

    /// Returns the topic that this source stands for when `group` pops `topic`.
    #[must_use]
    pub fn topic(self, topic: &str, group: &str) -> String {
        match self {
            Self::Topic => topic.to_owned(),
            Self::RetryV1 => name::pop_retry_topic_v1(topic, group),
            Self::RetryV2 => name::pop_retry_topic_v2(topic, group),
        }
    }
}

/// reviveQid of messages that are popped in order; others have 0 to 7 in RocketMQ, and 0 here.
pub const ORDERED_REVIVE_QUEUE_ID: i32 = 999;

/// A receipt handle.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReceiptHandle<'a> {
    /// Queue offset at which the pop began.
    pub start_offset: i64,
    /// Time of the pop. Unit: ms since 1970, the broker's clock.
    pub pop_time_ms: i64,
    /// How long the message stays invisible to other consumers. Unit: ms.
    pub invisible_time_ms: i64,
    /// [`ORDERED_REVIVE_QUEUE_ID`] or another number.
    pub revive_queue_id: i32,
    /// Topic or retry topic that the message was popped from.
    pub source: PopSource,
    pub broker_name: &'a str,
    pub queue_id: i32,
    /// Queue offset of the message.
    pub queue_offset: i64,
}

impl<'a> ReceiptHandle<'a> {
    /// Parses a handle and ignores what follows it. Returns `None` if `text` is not a handle.
    #[must_use]
    pub fn parse(text: &'a str) -> Option<Self> {
        // An array is matched character by character, which is faster than a search for such short parts.
        let mut parts = text.split([' ']);
        Some(Self {
            start_offset: parts.next()?.parse().ok()?,
            pop_time_ms: parts.next()?.parse().ok()?,
            invisible_time_ms: parts.next()?.parse().ok()?,
            revive_queue_id: parts.next()?.parse().ok()?,
            source: PopSource::of_mark(parts.next()?),
            broker_name: parts.next()?,
            queue_id: parts.next()?.parse().ok()?,
            queue_offset: parts.next()?.parse().ok()?,
        })
    }
}

impl fmt::Display for ReceiptHandle<'_> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            formatter,
            "{} {} {} {} {} {} {} {}",
            self.start_offset,
            self.pop_time_ms,
            self.invisible_time_ms,
            self.revive_queue_id,
            self.source.mark(),
            self.broker_name,
            self.queue_id,
            self.queue_offset
        )
    }
}

/// startOffsetInfo and msgOffsetInfo of a response.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct OffsetInfo {
    /// startOffsetInfo.
    pub starts: String,
    /// msgOffsetInfo.
    pub messages: String,
}

impl OffsetInfo {
    /// Adds a queue. Call it once per queue.
    pub fn add(&mut self, source: PopSource, queue_id: u32, start: u64, queue_offsets: &[u64]) {
        let end = if self.starts.is_empty() { "" } else { ";" };
        let mark = source.mark();
        // Writing to a string cannot fail.
        let _ = write!(self.starts, "{end}{mark} {queue_id} {start}");
        let _ = write!(self.messages, "{end}{mark} {queue_id} ");
        for (at, offset) in queue_offsets.iter().enumerate() {
            if at > 0 {
                self.messages.push(',');
            }
            self.messages.push_str(itoa::Buffer::new().format(*offset));
        }
    }
}

/// orderCountInfo of a response: how often messages that are popped in order were delivered before.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct OrderCountInfo {
    entries: Vec<String>,
}

impl OrderCountInfo {
    /// Adds a queue, with the offset and the number of earlier deliveries of each message.
    pub fn add(
        &mut self,
        source: PopSource,
        queue_id: u32,
        times: impl Iterator<Item = (u64, u32)>,
    ) {
        let mark = source.mark();
        let mut least = None;
        for (offset, times) in times {
            if times > 0 {
                let entry = format!("{mark} qo{queue_id}%{offset} {times}");
                self.entries.push(entry);
            }
            least = Some(least.map_or(times, |least: u32| least.min(times)));
        }
        // Old clients read only this entry, which has no queue offset.
        self.entries
            .push(format!("{mark} {queue_id} {}", least.unwrap_or(0)));
    }

    /// Returns the text of the field.
    #[must_use]
    pub fn text(&self) -> String {
        self.entries.join(";")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_handle_is_read_as_it_was_written() {
        let text = "12 1700000000000 60000 0 1 broker-a 3 17";
        let handle = ReceiptHandle::parse(text).unwrap();
        assert_eq!((handle.queue_id, handle.queue_offset), (3, 17));
        assert_eq!(handle.source.topic("T", "g"), "%RETRY%g_T");
        assert_eq!(handle.to_string(), text);
        // gRPC proxies append the physical offset.
        let longer = format!("{text} 4711");
        assert_eq!(ReceiptHandle::parse(&longer), Some(handle));
    }

    #[test]
    fn what_is_no_handle_is_refused() {
        for text in [
            "",
            "1",
            "1 2 3 0 0 b 1",
            "a 2 3 0 0 b 1 2",
            "1 2 3 0 0 b 1 ",
        ] {
            assert_eq!(ReceiptHandle::parse(text), None, "{text:?}");
        }
    }

    #[test]
    fn queues_of_an_answer_are_told_apart() {
        let mut info = OffsetInfo::default();
        info.add(PopSource::Topic, 2, 10, &[10, 12]);
        info.add(PopSource::RetryV2, 0, 5, &[5]);
        assert_eq!(info.starts, "0 2 10;2 0 5");
        assert_eq!(info.messages, "0 2 10,12;2 0 5");
    }

    #[test]
    fn earlier_deliveries_are_told_by_message_and_by_queue() {
        let mut info = OrderCountInfo::default();
        assert_eq!(info.text(), "");
        info.add(PopSource::Topic, 3, [(7, 2), (8, 0)].into_iter());
        assert_eq!(info.text(), "0 qo3%7 2;0 3 0");
    }
}
