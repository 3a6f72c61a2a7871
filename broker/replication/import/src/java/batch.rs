//! Unpacks the batches that a topic with `queue.type=BatchCQ` stores as one record.

use bytes::{Bytes, BytesMut};
use raftmq_remoting::{
    batch::items,
    message::{MessageRecord, MessageView},
    properties::Properties,
    sys_flag::{self, INNER_BATCH},
};

use crate::error::ImportError;

/// System flag that tells a consumer to unpack the body.
const NEED_UNWRAP: i32 = 0x40;

/// Calls `visit` with each message of a record.
pub(crate) fn each_message(
    record: MessageView<'_>,
    mut visit: impl FnMut(MessageView<'_>) -> Result<(), ImportError>,
) -> Result<(), ImportError> {
    if !sys_flag::has(record.sys_flag(), INNER_BATCH) {
        return visit(record);
    }
    let bad = |error: &dyn std::error::Error| {
        let (topic, queue_id, offset) = (
            record.topic().escape_debug(),
            record.queue_id(),
            record.queue_offset(),
        );
        ImportError::Refused(format!(
            "the batch at offset {offset} of queue {queue_id} of {topic} is damaged: {error}"
        ))
    };
    let batch = MessageRecord::decode(&Bytes::copy_from_slice(record.record()))
        .map_err(|error| bad(&error))?;
    let mut encoded = BytesMut::new();
    for (queue_offset, item) in (batch.queue_offset..).zip(items(&batch.body)) {
        let item = item.map_err(|error| bad(&error))?;
        let message = MessageRecord {
            queue_offset,
            flag: item.flag,
            body: item.body,
            properties: Properties::parse(&item.properties),
            sys_flag: batch.sys_flag & !(INNER_BATCH | NEED_UNWRAP),
            ..batch.clone()
        };
        encoded.clear();
        message.encode(&mut encoded).map_err(|error| bad(&error))?;
        visit(MessageView::new(&encoded).map_err(|error| bad(&error))?)?;
    }
    Ok(())
}
