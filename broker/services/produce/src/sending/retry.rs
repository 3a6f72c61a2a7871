//! What becomes of a message that was not consumed: a retry, or a dead letter.

use raftmq_node::Node;
use raftmq_remoting::{
    limits::PROPERTIES_BYTES_MAX,
    message::MessageRecord,
    message_id, name,
    properties::{
        PROPERTY_DELAY_TIME_LEVEL, PROPERTY_DLQ_ORIGIN_MESSAGE_ID, PROPERTY_DLQ_ORIGIN_TOPIC,
        PROPERTY_ORIGIN_GROUP, PROPERTY_ORIGIN_MESSAGE_ID, PROPERTY_RETRY_TOPIC,
        PROPERTY_WAIT_STORE_MSG_OK, Properties,
    },
};

use crate::timers::delay;

/// Delay level of the first retry: 10 s.
const FIRST_DELAY_LEVEL: i32 = 3;
/// Room for what a delay and a pop add to the properties of a retry. Unit: bytes.
const LATER_PROPERTIES_BYTES: usize = 512;

/// When a consumer wants to get a returned message again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Redelivery {
    /// After a delay that grows with each attempt.
    BackOff,
    /// After the delay of this level.
    AfterLevel(i32),
    /// It becomes a dead letter at once.
    Never,
}

/// Where a returned message is stored next.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Next {
    /// In the retry topic, after this delay level.
    Retry { delay_level: i32 },
    /// In the dead-letter topic.
    DeadLetter,
}

pub(super) fn next_of(reconsume_times: i32, max: i32, redelivery: Redelivery) -> Next {
    match redelivery {
        _ if reconsume_times >= max => Next::DeadLetter,
        Redelivery::Never => Next::DeadLetter,
        Redelivery::BackOff => Next::Retry {
            delay_level: FIRST_DELAY_LEVEL.saturating_add(reconsume_times),
        },
        Redelivery::AfterLevel(delay_level) => Next::Retry { delay_level },
    }
}

/// Converts a message to the form stored in a group's dead-letter topic. Its origin is its current
/// topic, unless it has been sent back before.
pub fn dead_letter(node: &Node, message: MessageRecord, topic: String) -> MessageRecord {
    next_record(node, message, &Next::DeadLetter, topic, 0)
}

/// Builds the record to store next. It keeps its original topic and message id over all retries.
pub(super) fn next_record(
    node: &Node,
    mut message: MessageRecord,
    next: &Next,
    topic: String,
    queue_id: u32,
) -> MessageRecord {
    let stored_id = message_id::encode(message.store_host, message.physical_offset);
    message.forget_claimed_origin();
    let origin_topic = message.origin_topic().unwrap_or(&message.topic).to_owned();
    let properties = &mut message.properties;
    if let (Some(_), Some(group)) = (
        properties.get(PROPERTY_ORIGIN_GROUP),
        name::group_of_retry_topic(&topic),
    ) {
        properties.set(PROPERTY_ORIGIN_GROUP, group);
    }
    let origin_id = properties
        .get(PROPERTY_ORIGIN_MESSAGE_ID)
        .filter(|id| !id.is_empty());
    let origin_id = origin_id.map_or(stored_id, str::to_owned);
    properties.set(PROPERTY_RETRY_TOPIC, &origin_topic);
    properties.set(PROPERTY_ORIGIN_MESSAGE_ID, &origin_id);
    properties.set(PROPERTY_WAIT_STORE_MSG_OK, "false");
    match next {
        Next::Retry { delay_level } => {
            properties.set(PROPERTY_DELAY_TIME_LEVEL, &delay_level.to_string());
        }
        Next::DeadLetter => {
            properties.remove(PROPERTY_DELAY_TIME_LEVEL);
            delay::forget(properties);
            properties.set(PROPERTY_DLQ_ORIGIN_TOPIC, &origin_topic);
            properties.set(PROPERTY_DLQ_ORIGIN_MESSAGE_ID, &origin_id);
        }
    }
    MessageRecord {
        queue_id,
        reconsume_times: message.reconsume_times.saturating_add(1),
        prepared_transaction_offset: 0,
        ..moved(node, message, topic)
    }
}

/// Returns a stored message as a new one for the first queue of a topic.
pub fn moved(node: &Node, message: MessageRecord, topic: String) -> MessageRecord {
    MessageRecord {
        topic,
        queue_id: 0,
        queue_offset: 0,
        physical_offset: 0,
        store_timestamp_ms: 0,
        store_host: node.store_host,
        ..message
    }
}

/// Returns `next`, unless its properties leave no room for those of a delay or a receipt. The message is then a dead
/// letter with the properties that it had, `plain`, and holds up no other.
pub fn fitted(next: MessageRecord, mut plain: Properties, group: &str) -> MessageRecord {
    if next.properties.as_str().len() + LATER_PROPERTIES_BYTES <= PROPERTIES_BYTES_MAX {
        return next;
    }
    plain.remove(PROPERTY_DELAY_TIME_LEVEL);
    delay::forget(&mut plain);
    MessageRecord {
        topic: name::dlq_topic(group),
        queue_id: 0,
        properties: plain,
        ..next
    }
}

#[cfg(test)]
mod tests {
    use super::{Redelivery::*, *};

    #[test]
    fn retries_wait_longer_each_time_and_end_in_the_dead_letter_topic() {
        assert_eq!(next_of(0, 16, BackOff), Next::Retry { delay_level: 3 });
        assert_eq!(next_of(15, 16, BackOff), Next::Retry { delay_level: 18 });
        assert_eq!(next_of(16, 16, BackOff), Next::DeadLetter);
        assert_eq!(
            next_of(2, 16, AfterLevel(5)),
            Next::Retry { delay_level: 5 }
        );
        assert_eq!(next_of(0, 16, Never), Next::DeadLetter);
        assert_eq!(next_of(0, 0, BackOff), Next::DeadLetter);
    }
}
