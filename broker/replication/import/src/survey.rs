//! Reads RocketMQ's log once, to learn its queues and what waits in it.

use std::collections::BTreeMap;

use raftmq_remoting::{
    message::MessageView,
    properties::PROPERTY_INNER_MULTI_DISPATCH,
    sys_flag::{TRANSACTION_MASK, TRANSACTION_PREPARED, TRANSACTION_ROLLBACK},
};

use crate::{
    error::ImportError,
    java::batch::each_message,
    pending::{Pending, is_bookkeeping},
    records::{Cursor, Records},
};

/// A run remembers where it enters this many files of the log. If more expire during a survey, that is repeated.
const MARKS_MAX: usize = 64;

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
    /// It is a polynomial in this, so that its first messages can be taken out.
    const BASE: u32 = 0x9E37_79B5;

    /// Returns the digest of the `count` messages that have followed those of `prefix`.
    fn after(self, prefix: Self, count: u64) -> Self {
        // The powers of an odd number repeat after 2^32.
        let shifted = prefix.0.wrapping_mul(Self::BASE.wrapping_pow(count as u32));
        Self(self.0.wrapping_sub(shifted))
    }

    pub(crate) fn add(&mut self, message: &MessageView<'_>) {
        let mut hasher = crc32fast::Hasher::new();
        let numbers = [
            u64::from(message.body_crc()) << 32 | u64::from(message.flag().cast_unsigned()),
            message.store_timestamp_ms(),
            message.born_timestamp_ms().cast_unsigned(),
            message.sys_flag() as u64 ^ (message.reconsume_times() as u64) << 32,
        ];
        hasher.update(numbers.map(u64::to_le_bytes).as_flattened());
        hasher.update(message.properties().as_bytes());
        self.0 = (self.0.wrapping_mul(Self::BASE)).wrapping_add(hasher.finalize());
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
    /// Where RocketMQ's offsets jump, and how far. The messages before get the offsets that lead up to the jump.
    pub(crate) jumps: Vec<(u64, i64)>,
    pub(crate) marks: Vec<Mark>,
    /// End of the file of the last mark.
    pub(crate) marked: u64,
}

/// The first record of a run in a file, and what the run has before it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Mark {
    address: u64,
    count: u64,
    bytes: u64,
    digest: Digest,
}

/// Recognises a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Witness {
    pub(crate) address: u64,
    facts: (u64, i64, u32, u32),
}

impl Witness {
    fn of(address: u64, record: &MessageView<'_>) -> Self {
        let (stored, born) = (record.store_timestamp_ms(), record.born_timestamp_ms());
        Self {
            address,
            facts: (stored, born, record.body_crc(), record.total_size()),
        }
    }

    pub(crate) fn is(self, record: &[u8]) -> bool {
        MessageView::new(record).is_ok_and(|record| Self::of(self.address, &record) == self)
    }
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
    pub(crate) newest: Option<Witness>,
    /// How often it has begun again.
    pub(crate) generation: u64,
}

/// Whether a record has a place in a queue that consumers read.
pub(crate) fn is_message(record: &MessageView<'_>) -> bool {
    !is_bookkeeping(record.topic())
        && ![TRANSACTION_PREPARED, TRANSACTION_ROLLBACK]
            .contains(&(record.sys_flag() & TRANSACTION_MASK))
}

impl Survey {
    pub(crate) fn clear(&mut self) {
        *self = Self {
            generation: self.generation + 1,
            ..Self::default()
        };
    }

    /// Reads on to an address, and tells `reached` each address on the way. It can go on after a failure of the log.
    pub(crate) fn advance(
        &mut self,
        log: &dyn Records,
        until: u64,
        reached: &mut dyn FnMut(u64),
    ) -> Result<(), ImportError> {
        let from = self.at.unwrap_or(log.start());
        let (mut at, mut file_end) = (from, 0);
        let walked = log.walk(&mut at, until, &mut |address, record| {
            reached(address);
            self.newest = Some(Witness::of(address, &record));
            self.newest_ms = self.newest_ms.max(record.store_timestamp_ms());
            self.pending.observe(address, &record);
            if !is_message(&record) {
                return Ok(());
            }
            if address >= file_end {
                file_end = log.file_of(address).end;
            }
            each_message(record, |message| {
                of_queue(&mut self.runs, message.topic(), message.queue_id())
                    .add((address, file_end), &message);
                Ok(())
            })
        });
        if at != from {
            self.at = Some(at);
        }
        walked
    }

    /// Drops the messages before the file that begins at an address. Returns false if that needs a new survey.
    pub(crate) fn expire(&mut self, address: u64) -> bool {
        let runs = self.runs.values_mut().flat_map(BTreeMap::values_mut);
        runs.filter(|run| run.bytes > 0 && run.first_address < address)
            .all(|run| run.expire(address))
    }
}

impl Run {
    /// Returns the run of a queue whose messages have all expired.
    pub(crate) fn empty(next: u64) -> Self {
        Self {
            first: next,
            next,
            ..Self::default()
        }
    }

    /// Returns what is added to the offset of the record at an address.
    pub(crate) fn shift_at(&self, address: u64) -> i64 {
        let later = self.jumps.iter().filter(|(jump, _)| *jump > address);
        later.map(|(_, distance)| distance).sum()
    }

    fn add(&mut self, (address, file_end): (u64, u64), message: &MessageView<'_>) {
        let offset = message.queue_offset();
        if self.bytes == 0 || offset == 0 {
            let former = self.former + self.next.saturating_sub(self.first);
            *self = Self {
                first_address: address,
                former,
                ..Self::empty(offset)
            };
        } else if offset != self.next && self.flaw.is_none() {
            self.jump(address, message);
        }
        if self.flaw.is_none() && message.property(PROPERTY_INNER_MULTI_DISPATCH).is_some() {
            self.flaw = Some("it has messages of lite topics or light queues".to_owned());
        }
        if address >= self.marked {
            self.marks.push(Mark {
                address,
                count: offset.saturating_sub(self.first),
                bytes: self.bytes,
                digest: self.digest,
            });
            let is_full = self.marks.len() >= MARKS_MAX;
            self.marked = if is_full { u64::MAX } else { file_end };
        }
        (self.next, self.last_address) = (offset.saturating_add(1), address);
        self.bytes += u64::from(message.total_size());
        self.digest.add(message);
    }

    /// A DLedger follower keeps the queues of a deleted topic, and goes on from their ends once it leads.
    fn jump(&mut self, address: u64, message: &MessageView<'_>) {
        let offset = message.queue_offset();
        let distance = offset.wrapping_sub(self.next).cast_signed();
        // With lower offsets than they had, a consumer would skip the earlier messages.
        let first = self.first.checked_add_signed(distance);
        match first.filter(|_| self.shift_at(self.first_address).saturating_add(distance) >= 0) {
            Some(first) => {
                self.first = first;
                self.jumps.push((address, distance));
            }
            None => {
                let (queue_id, before) = (message.queue_id(), self.next - 1);
                self.flaw = Some(format!(
                    "in queue {queue_id}, offset {offset} follows {before}, at physical offset {address}"
                ));
            }
        }
    }

    fn expire(&mut self, address: u64) -> bool {
        if self.last_address < address {
            *self = Self {
                first_address: address,
                ..Self::empty(self.next)
            };
            return true;
        }
        self.marks.retain(|mark| mark.address >= address);
        let Some(&base) = self.marks.first() else {
            return false;
        };
        for mark in &mut self.marks {
            (mark.count, mark.bytes) = (
                mark.count.saturating_sub(base.count),
                mark.bytes - base.bytes,
            );
            mark.digest = mark.digest.after(base.digest, mark.count);
        }
        (self.first, self.first_address) = (self.first + base.count, base.address);
        self.bytes -= base.bytes;
        self.digest = (self.digest).after(base.digest, self.next.saturating_sub(self.first));
        true
    }
}
