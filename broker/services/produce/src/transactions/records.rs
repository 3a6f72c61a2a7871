//! Reads half messages, and builds what they become.

use raftmq_node::{Node, error::Error};
use raftmq_remoting::{
    message::MessageRecord,
    properties::{PROPERTY_REAL_QUEUE_ID, PROPERTY_REAL_TOPIC, PROPERTY_TRANSACTION_CHECK_TIMES},
};
use raftmq_state::{Command, EncodedCommand, HalfMessage, Waiting};
use raftmq_store::StoreError;

use super::undecided::read_record;
use crate::sending::checks::illegal;

/// Reads the record of one half message; `None` if the log no longer has it. May wait for the disk.
pub(super) fn read_half(
    node: &Node,
    half_offset: u64,
    half: &HalfMessage,
) -> Result<Option<MessageRecord>, StoreError> {
    let record = read_record(node, half.physical_offset, half.size)?;
    Ok(record.map(|record| MessageRecord {
        queue_offset: half_offset,
        ..record
    }))
}

/// Returns the topic that a half message was sent to.
pub(super) fn real_topic(half: &MessageRecord) -> &str {
    let named = half.properties.get(PROPERTY_REAL_TOPIC);
    named.unwrap_or(&half.topic)
}

/// Restores the topic and queue of a half message and sets how often it was checked; `None` if it does not name them.
pub(super) fn real(mut half: MessageRecord, checks: u32) -> Option<MessageRecord> {
    let properties = &mut half.properties;
    half.queue_id = properties.get(PROPERTY_REAL_QUEUE_ID)?.parse().ok()?;
    half.topic = properties.get(PROPERTY_REAL_TOPIC)?.to_owned();
    if checks > 0 {
        properties.set(PROPERTY_TRANSACTION_CHECK_TIMES, &checks.to_string());
    }
    Some(half)
}

/// Builds the command that ends a pending half message, storing `becomes` if present.
pub(super) fn end_command(
    half_offset: u64,
    physical_offset: u64,
    becomes: Option<(i64, MessageRecord)>,
) -> Result<EncodedCommand, Error> {
    if let Some((tags_code, record)) = becomes {
        return EncodedCommand::commit(half_offset, physical_offset, tags_code, &record)
            .map_err(illegal);
    }
    let command = Command::Waiting(Waiting::EndTransaction {
        half_offset,
        physical_offset,
        record: None,
    });
    Ok(command.encode())
}
