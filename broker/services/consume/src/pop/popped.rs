//! The messages that a pop has taken, and their receipts.

use bytes::{Bytes, BytesMut};
use raftmq_remoting::{
    message::{MessageRecord, views},
    pop::{ORDERED_REVIVE_QUEUE_ID, PopSource, ReceiptHandle},
    properties::PROPERTY_POP_CK,
};

/// The messages of one pop. There is at least one.
#[derive(Debug)]
pub struct Popped {
    /// Unit: ms since 1970.
    pub popped_ms: u64,
    /// May be shorter than the consumer has asked for.
    pub invisible_ms: u32,
    pub is_ordered: bool,
    /// Messages left in the queues that were read.
    pub rest: u64,
    pub queues: Vec<PoppedQueue>,
}

/// The messages taken from one queue.
#[derive(Debug)]
pub struct PoppedQueue {
    pub source: PopSource,
    pub queue_id: u32,
    /// Offset at which the pop began.
    pub begin: u64,
    /// Queue offsets of the messages.
    pub offsets: Vec<u64>,
    /// For an orderly pop: how often each message was delivered before, by queue offset. Others have it in the record.
    pub earlier_deliveries: Vec<(u64, u32)>,
    /// The records, concatenated. Redelivered ones name the topic that was popped, and contain their receipt handle.
    pub records: Bytes,
}

impl Popped {
    /// Returns the size of all records.
    pub fn bytes(&self) -> usize {
        self.queues.iter().map(|queue| queue.records.len()).sum()
    }

    /// Returns all records, concatenated. Those of a single queue are not copied.
    pub fn records(&self) -> Bytes {
        if let [queue] = self.queues.as_slice() {
            return queue.records.clone();
        }
        let mut records = BytesMut::with_capacity(self.bytes());
        for queue in &self.queues {
            records.extend_from_slice(&queue.records);
        }
        records.freeze()
    }

    /// Returns the handle with which one of these messages is acknowledged.
    pub fn handle<'a>(
        &self,
        broker_name: &'a str,
        queue: &PoppedQueue,
        queue_offset: u64,
    ) -> ReceiptHandle<'a> {
        let signed = |number: u64| i64::try_from(number).unwrap_or(i64::MAX);
        ReceiptHandle {
            start_offset: signed(queue.begin),
            pop_time_ms: signed(self.popped_ms),
            invisible_time_ms: i64::from(self.invisible_ms),
            revive_queue_id: match self.is_ordered {
                true => ORDERED_REVIVE_QUEUE_ID,
                false => 0,
            },
            source: queue.source,
            broker_name,
            queue_id: i32::try_from(queue.queue_id).unwrap_or(0),
            queue_offset: signed(queue_offset),
        }
    }

    /// Returns redelivered messages with their original topic and their receipt, which clients could not derive from
    /// that topic.
    pub(super) fn restored(&self, broker_name: &str, queue: &PoppedQueue, topic: &str) -> Bytes {
        let mut body = BytesMut::with_capacity(queue.records.len());
        for view in views(&queue.records).flatten() {
            let Ok(mut record) = MessageRecord::decode(&Bytes::copy_from_slice(view.record()))
            else {
                // It was decoded when it was stored.
                body.extend_from_slice(view.record());
                continue;
            };
            let handle = self.handle(broker_name, queue, record.queue_offset);
            let handle = handle.to_string();
            record.properties.set(PROPERTY_POP_CK, &handle);
            topic.clone_into(&mut record.topic);
            if record.encode(&mut body).is_err() {
                tracing::warn!(handle, "a retried message is too long to be delivered");
            }
        }
        body.freeze()
    }
}
