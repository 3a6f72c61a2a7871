//! Between the protocol's messages and stored records. Fields become the properties that RocketMQ's proxy uses, so
//! remoting clients see the same as there.

pub(crate) mod incoming;
pub(crate) mod outgoing;

use raftmq_proto::v2::MessageType::{self, Delay, Fifo, Lite, Normal, Priority, Transaction};
use raftmq_remoting::{body::TopicConfig, properties::is_reserved};
use raftmq_service::catalog::MESSAGE_TYPE;

const TRACE_CONTEXT: &str = "TRACE_CONTEXT";

/// Returns the types of messages that gRPC clients may send to a topic.
pub(crate) fn accepted_types(topic: &TopicConfig) -> &'static [MessageType] {
    match topic.attributes.get(MESSAGE_TYPE).map(String::as_str) {
        Some("FIFO") => &[Fifo],
        Some("DELAY") => &[Delay],
        Some("TRANSACTION") => &[Transaction],
        Some("LITE") => &[Lite],
        Some("PRIORITY") => &[Priority],
        Some("MIXED") => &[Normal, Fifo, Delay, Transaction],
        _ => &[Normal],
    }
}
