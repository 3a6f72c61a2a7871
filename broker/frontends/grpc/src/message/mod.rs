//! Between the protocol's messages and stored records. Fields become the properties that RocketMQ's proxy uses, so
//! remoting clients see the same as there.

pub(crate) mod incoming;
pub(crate) mod outgoing;

use raftmq_node::autocreate::MESSAGE_TYPE;
use raftmq_proto::v2::MessageType::{self, Delay, Fifo, Lite, Normal, Priority, Transaction};
use raftmq_remoting::{body::TopicConfig, properties::is_reserved};

const TRACE_CONTEXT: &str = "TRACE_CONTEXT";

/// Returns the types of messages that gRPC clients may send to a topic. Some clients check a message against
/// this list even if their settings say that they need not.
pub(crate) fn accepted_types(topic: &TopicConfig, is_checked: bool) -> &'static [MessageType] {
    match topic.attributes.get(MESSAGE_TYPE).map(String::as_str) {
        // No consumer of lite topics would get any other message.
        Some("LITE") => &[Lite],
        _ if !is_checked => &[Normal, Fifo, Delay, Transaction, Priority],
        Some("FIFO") => &[Fifo],
        Some("DELAY") => &[Delay],
        Some("TRANSACTION") => &[Transaction],
        Some("PRIORITY") => &[Priority],
        Some("MIXED") => &[Normal, Fifo, Delay, Transaction],
        _ => &[Normal],
    }
}
