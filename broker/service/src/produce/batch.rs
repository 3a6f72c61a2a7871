//! Builds the records of a batch: several messages for one queue in one send.

use std::net::SocketAddr;

use raftmq_remoting::{
    batch::items,
    message::MessageRecord,
    name,
    properties::{PROPERTY_POP_CK, PROPERTY_TAGS, PROPERTY_UNIQ_KEY, Properties},
    tags::tags_code,
};
use raftmq_state::EncodedCommand;

use super::{
    SendMessage,
    prepared::{Prepared, Summary},
};
use crate::{
    error::{Cause, Error},
    node::Node,
    timers::delay,
};

/// Encodes the messages of a batch. They are stored one by one even in topics with
/// `queue.type=BatchCQ`, where RocketMQ stores the batch as one: consumers see no difference.
pub(super) fn prepare(
    node: &Node,
    request: &SendMessage<'_>,
    queue_id: u32,
    peer: SocketAddr,
) -> Result<Prepared, Error> {
    let illegal = |text: String| Error::new(Cause::InvalidMessage, text);
    if name::group_of_retry_topic(request.topic).is_some() {
        return Err(illegal("batch request does not support retry group".into()));
    }
    let outer = Properties::parse(request.properties);
    if delay::has_level(&outer) || delay::asks(&outer) {
        return Err(illegal("a batch cannot be delayed".into()));
    }
    let unique_key = outer.get(PROPERTY_UNIQ_KEY).map(str::to_owned);
    let mut records = Vec::new();
    let mut bytes = 0;
    for item in items(request.body) {
        let item = item.map_err(|error| illegal(format!("the batch is illegal: {error}")))?;
        let mut inner = Properties::parse(&item.properties);
        // As for a message sent alone.
        inner.remove(PROPERTY_POP_CK);
        let tags_code = tags_code(inner.get(PROPERTY_TAGS));
        let record = MessageRecord {
            queue_id,
            flag: item.flag,
            queue_offset: 0,
            physical_offset: 0,
            sys_flag: request.sys_flag,
            born_timestamp_ms: request.born_timestamp_ms,
            born_host: peer,
            store_timestamp_ms: 0,
            store_host: node.store_host,
            reconsume_times: request.reconsume_times,
            prepared_transaction_offset: 0,
            body: item.body,
            topic: request.topic.to_owned(),
            properties: inner,
        };
        bytes += record.encoded_bytes();
        records.push((tags_code, record));
    }
    if records.is_empty() {
        return Err(illegal("the batch has no message".into()));
    }
    let command = EncodedCommand::append_batch(&records)
        .map_err(|error| illegal(format!("a message of the batch is illegal: {error}")))?;
    let summary = Summary {
        queue_id,
        unique_key,
        messages: records.len(),
        bytes,
        topic: request.topic.to_owned(),
        recall_handle: None,
        is_delayed: false,
        replicas: None,
    };
    Ok(Prepared { command, summary })
}
