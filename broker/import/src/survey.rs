//! Reads RocketMQ's log once, to learn its queues and what waits in it.

use std::collections::BTreeMap;

use raftmq_remoting::{
    message::MessageView,
    properties::PROPERTY_INNER_MULTI_DISPATCH,
    sys_flag::{TRANSACTION_MASK, TRANSACTION_PREPARED, TRANSACTION_ROLLBACK},
};

use crate::{
    error::ImportError,
    java::{
        batch::each_message,
        log::{Cursor, Log},
    },
    pending::{Pending, is_bookkeeping},
};

/// A table by topic and queue id.
pub(crate) type ByQueue<T> = BTreeMap<String, BTreeMap<u32, T>>;

/// Returns the value of a queue, which is added if it is missing. Copies the name only then.
pub(crate) fn of_queue<'a, T: Default>(
    table: &'a mut ByQueue<T>,
    topic: &str,
    queue_id: u32,
) -> &'a mut T {
    if !table.contains_key(topic) {
        table.insert(topic.to_owned(), BTreeMap::new());
    }
    table
        .get_mut(topic)
        .expect("just added")
        .entry(queue_id)
        .or_default()
}

/// A checksum of consecutive messages: of all that an import keeps.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Digest(u32);

impl Digest {
    pub(crate) fn add(&mut self, message: &MessageView<'_>) {
        let mut hasher = crc32fast::Hasher::new_with_initial(self.0);
        let numbers = [
            u64::from(message.body_crc()) << 32 | u64::from(message.flag().cast_unsigned()),
            message.store_timestamp_ms(),
            message.born_timestamp_ms().cast_unsigned(),
            message.sys_flag() as u64 ^ (message.reconsume_times() as u64) << 32,
        ];
        hasher.update(numbers.map(u64::to_le_bytes).as_flattened());
        hasher.update(message.properties().as_bytes());
        self.0 = hasher.finalize();
    }
}

/// The messages of a queue since it was created last: a topic that is deleted leaves its records in the log.
#[derive(Debug, Clone, Default)]
pub(crate) struct Run {
    /// Queue offsets.
    pub(crate) first: u64,
    pub(crate) next: u64,
    /// Addresses of the first and the last record.
    pub(crate) first_address: u64,
    pub(crate) last_address: u64,
    pub(crate) bytes: u64,
    pub(crate) digest: Digest,
    /// Messages of deleted queues with this name.
    pub(crate) former: u64,
    /// Why it cannot be imported.
    pub(crate) flaw: Option<String>,
}

/// What the log has up to a position.
#[derive(Debug, Default)]
pub(crate) struct Survey {
    /// `None` before the first record.
    pub(crate) at: Option<Cursor>,
    pub(crate) runs: ByQueue<Run>,
    pub(crate) pending: Pending,
    /// The latest store time. Unit: ms since 1970.
    pub(crate) newest_ms: u64,
}

/// Whether a record has a place in a queue that consumers read.
pub(crate) fn is_message(record: &MessageView<'_>) -> bool {
    !is_bookkeeping(record.topic())
        && ![TRANSACTION_PREPARED, TRANSACTION_ROLLBACK]
            .contains(&(record.sys_flag() & TRANSACTION_MASK))
}

impl Survey {
    /// Whether this record is the first of a queue whose predecessor was deleted.
    pub(crate) fn begins_again_at(&self, address: u64, record: &MessageView<'_>) -> bool {
        let run = || self.runs.get(record.topic())?.get(&record.queue_id());
        record.queue_offset() == 0
            && run().is_some_and(|run| run.former > 0 && run.first_address == address)
    }

    /// Reads on to an address, and tells `reached` each address on the way.
    pub(crate) fn advance(
        &mut self,
        log: &Log,
        until: u64,
        reached: &mut dyn FnMut(u64),
    ) -> Result<(), ImportError> {
        let from = self.at.unwrap_or(log.start());
        let at = log.read(from, until, |address, record| {
            reached(address);
            self.newest_ms = self.newest_ms.max(record.store_timestamp_ms());
            self.pending.observe(address, &record);
            if !is_message(&record) {
                return Ok(());
            }
            each_message(record, |message| {
                of_queue(&mut self.runs, message.topic(), message.queue_id())
                    .add(address, &message);
                Ok(())
            })
        })?;
        if at != from {
            self.at = Some(at);
        }
        Ok(())
    }
}

impl Run {
    fn add(&mut self, address: u64, message: &MessageView<'_>) {
        let offset = message.queue_offset();
        if self.bytes == 0 || offset == 0 {
            let former = self.former + self.next.saturating_sub(self.first);
            *self = Self {
                first: offset,
                first_address: address,
                former,
                ..Self::default()
            };
        } else if offset != self.next && self.flaw.is_none() {
            let (queue_id, before) = (message.queue_id(), self.next - 1);
            self.flaw = Some(format!(
                "in queue {queue_id}, offset {offset} follows {before}, at physical offset {address}"
            ));
        }
        if self.flaw.is_none() && message.property(PROPERTY_INNER_MULTI_DISPATCH).is_some() {
            self.flaw = Some("it has messages of lite topics or light queues".to_owned());
        }
        (self.next, self.last_address) = (offset.saturating_add(1), address);
        self.bytes += u64::from(message.total_size());
        self.digest.add(message);
    }
}
