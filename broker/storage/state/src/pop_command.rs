//! Commands for popped messages. All of them belong to feature level 3; the module `command` shows their encoding.

use bytes::{BufMut, Bytes, BytesMut};

use crate::codec::{DecodeError, Reader, put_bytes, put_length, put_text};
use crate::command::{EncodedCommand, RawCommand, Tag};
use crate::command_body::{RECORD_HEAD_BYTES, Records, put_records};
use crate::limits::QUEUE_OFFSET_MAX;

/// A change of the popped messages.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Pop {
    /// A group pops messages.
    Take(PopTake),
    /// Messages are acknowledged.
    Ack {
        /// Subscription group.
        group: String,
        /// The acknowledged messages.
        acks: Vec<PopAck>,
    },
    /// A message gets another deadline.
    Change(PopChange),
    /// Messages that were not acknowledged in time are redelivered.
    Retry(PopRetry),
}

/// Messages that a group pops from several queues.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PopTake {
    /// Subscription group.
    pub group: String,
    /// Time of the pop by the leader's clock, part of each receipt handle. Unit: ms since 1970.
    pub popped_ms: u64,
    /// How long the messages are invisible to the other consumers of the group. Unit: ms.
    pub invisible_ms: u32,
    /// The attempt id of a pop in order, see [`crate::OrderedMessage`]; `None` for a pop without order.
    pub order: Option<String>,
    /// The messages of each queue.
    pub parts: Vec<PopPart>,
}

/// Messages popped from one queue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PopPart {
    pub topic: String,
    /// Queue of the topic.
    pub queue_id: u32,
    /// The group's consumer offset when the pop was composed. If the present one differs, the pop is stale.
    pub expected: Option<u64>,
    /// The consumer offset after the pop. Messages before it that are not in `places` are skipped by the group's
    /// filter.
    pub next: u64,
    /// The popped messages, in ascending order.
    pub places: Vec<Places>,
}

/// A set of queue offsets within a range of 64.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Places {
    /// The first offset of the set.
    pub base: u64,
    /// Bit i stands for the offset i after the base. Bit 0 is set.
    pub mask: u64,
}

/// Acknowledged messages of one queue with the same pop time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PopAck {
    pub topic: String,
    /// Queue of the topic.
    pub queue_id: u32,
    /// When they were popped, as in their receipt handles. Unit: ms since 1970.
    pub popped_ms: u64,
    pub places: Places,
}

/// A new deadline for a message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PopChange {
    /// Subscription group.
    pub group: String,
    pub topic: String,
    /// Queue of the topic.
    pub queue_id: u32,
    /// Queue offset of the message.
    pub queue_offset: u64,
    /// When it was popped, as in its receipt handle. Unit: ms since 1970.
    pub popped_ms: u64,
    /// The pop time in its new receipt handle. Unit: ms since 1970.
    pub popped_again_ms: u64,
    /// How long the message stays invisible from then on. Unit: ms.
    pub invisible_ms: u32,
    /// Whether the next delivery does not count as another attempt.
    pub keeps_count: bool,
}

/// Messages of one queue to redeliver.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PopRetry {
    /// Subscription group.
    pub group: String,
    /// Topic that the messages were popped from.
    pub topic: String,
    /// Queue of the topic.
    pub queue_id: u32,
    pub messages: Vec<RetriedMessage>,
}

/// A message to redeliver.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RetriedMessage {
    /// Its offset in the queue that it was popped from.
    pub queue_offset: u64,
    /// Its deadline when the command was composed. If it has another one by now, it is skipped. Unit: ms since 1970.
    pub due_ms: u64,
    /// (tags_code, record) to store; `None` if the message is no longer in the log.
    pub record: Option<(i64, Bytes)>,
}

impl Places {
    /// Creates a set from a mask, and moves the base to its first offset; `None` if the mask is empty.
    pub fn new(base: u64, mask: u64) -> Option<Self> {
        let skipped = mask.trailing_zeros();
        (mask != 0).then(|| Self {
            base: base + u64::from(skipped),
            mask: mask >> skipped,
        })
    }

    /// A set of one offset.
    pub fn one(queue_offset: u64) -> Self {
        Self {
            base: queue_offset,
            mask: 1,
        }
    }

    /// Splits sorted offsets into as few sets as possible.
    pub fn of(queue_offsets: impl IntoIterator<Item = u64>) -> Vec<Self> {
        let mut all: Vec<Self> = Vec::new();
        for offset in queue_offsets {
            match all.last_mut() {
                Some(last) if offset - last.base < 64 => last.mask |= 1 << (offset - last.base),
                _ => all.push(Self::one(offset)),
            }
        }
        all
    }

    /// Iterates over the offsets.
    pub fn offsets(self) -> impl Iterator<Item = u64> {
        let set = (0..64).filter(move |bit| self.mask >> bit & 1 == 1);
        set.map(move |bit| self.base.saturating_add(bit))
    }

    /// The mask relative to another base; offsets outside its range of 64 are dropped.
    pub(crate) fn mask_relative_to(self, base: u64) -> u64 {
        if base >= self.base {
            let shift = u32::try_from(base - self.base).unwrap_or(u32::MAX);
            self.mask.checked_shr(shift).unwrap_or(0)
        } else {
            let shift = u32::try_from(self.base - base).unwrap_or(u32::MAX);
            self.mask.checked_shl(shift).unwrap_or(0)
        }
    }

    /// The last offset.
    pub(crate) fn last(self) -> u64 {
        self.base + u64::from(63 - self.mask.leading_zeros())
    }

    pub(crate) fn is_legal(self) -> bool {
        self.mask & 1 == 1 && self.base <= QUEUE_OFFSET_MAX - 64
    }
}

impl PopTake {
    /// Like [`Pop::encode`], for a take that is kept.
    pub fn encode(&self) -> EncodedCommand {
        let bytes = 64 + self.parts.len() * 96;
        EncodedCommand::build(Tag::Pop, bytes, |out| put_take(out, self))
    }
}

impl Pop {
    /// Encodes the command; the encoding is stable.
    pub fn encode(&self) -> EncodedCommand {
        match self {
            Self::Take(take) => take.encode(),
            Self::Ack { group, acks } => {
                let bytes = 64 + acks.len() * 64;
                EncodedCommand::build(Tag::AckPops, bytes, |out| {
                    put_text(out, group);
                    put_length(out, acks.len());
                    for ack in acks {
                        put_text(out, &ack.topic);
                        out.put_u32_le(ack.queue_id);
                        out.put_u64_le(ack.popped_ms);
                        put_places(out, ack.places);
                    }
                })
            }
            Self::Change(change) => EncodedCommand::build(Tag::ChangePop, 128, |out| {
                put_text(out, &change.group);
                put_text(out, &change.topic);
                out.put_u32_le(change.queue_id);
                out.put_u64_le(change.queue_offset);
                out.put_u64_le(change.popped_ms);
                out.put_u64_le(change.popped_again_ms);
                out.put_u32_le(change.invisible_ms);
                out.put_u8(u8::from(change.keeps_count));
            }),
            Self::Retry(retry) => put_retry(retry),
        }
    }

    /// Decodes the body of a command found in `owner`.
    pub(crate) fn from_raw(raw: &RawCommand<'_>, owner: &Bytes) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(raw.body);
        let pop = match raw.tag {
            Tag::Pop => Self::Take(read_take(&mut reader)?),
            Tag::AckPops => {
                let group = reader.text()?.to_owned();
                let acks = read_list(&mut reader, 32, |reader| {
                    Ok(PopAck {
                        topic: reader.text()?.to_owned(),
                        queue_id: reader.u32()?,
                        popped_ms: reader.u64()?,
                        places: read_places(reader)?,
                    })
                })?;
                Self::Ack { group, acks }
            }
            Tag::ChangePop => Self::Change(PopChange {
                group: reader.text()?.to_owned(),
                topic: reader.text()?.to_owned(),
                queue_id: reader.u32()?,
                queue_offset: reader.u64()?,
                popped_ms: reader.u64()?,
                popped_again_ms: reader.u64()?,
                invisible_ms: reader.u32()?,
                keeps_count: reader.bool("keeps_count")?,
            }),
            Tag::RetryPops => Self::Retry(read_retry(&mut reader, owner)?),
            tag => return Err(DecodeError::UnknownTag { tag: tag as u8 }),
        };
        reader.finish()?;
        Ok(pop)
    }
}

pub(crate) fn put_take(out: &mut BytesMut, take: &PopTake) {
    put_text(out, &take.group);
    out.put_u64_le(take.popped_ms);
    out.put_u32_le(take.invisible_ms);
    out.put_u8(u8::from(take.order.is_some()));
    if let Some(attempt_id) = &take.order {
        put_text(out, attempt_id);
    }
    put_length(out, take.parts.len());
    for part in &take.parts {
        put_text(out, &part.topic);
        out.put_u32_le(part.queue_id);
        out.put_u8(u8::from(part.expected.is_some()));
        out.put_u64_le(part.expected.unwrap_or(0));
        out.put_u64_le(part.next);
        put_length(out, part.places.len());
        for places in &part.places {
            put_places(out, *places);
        }
    }
}

pub(crate) fn read_take(reader: &mut Reader<'_>) -> Result<PopTake, DecodeError> {
    Ok(PopTake {
        group: reader.text()?.to_owned(),
        popped_ms: reader.u64()?,
        invisible_ms: reader.u32()?,
        order: match reader.bool("order")? {
            true => Some(reader.text()?.to_owned()),
            false => None,
        },
        parts: read_list(reader, 29, |reader| {
            Ok(PopPart {
                topic: reader.text()?.to_owned(),
                queue_id: reader.u32()?,
                expected: read_expected(reader)?,
                next: reader.u64()?,
                places: read_list(reader, 16, read_places)?,
            })
        })?,
    })
}

pub(crate) fn read_expected(reader: &mut Reader<'_>) -> Result<Option<u64>, DecodeError> {
    let is_there = reader.bool("expected")?;
    match (is_there, reader.u64()?) {
        (true, expected) => Ok(Some(expected)),
        (false, 0) => Ok(None),
        // Refused, so that each command has one encoding.
        (false, value) => Err(DecodeError::IllegalValue {
            field: "expected",
            value,
        }),
    }
}

fn put_places(out: &mut BytesMut, places: Places) {
    out.put_u64_le(places.base);
    out.put_u64_le(places.mask);
}

fn read_places(reader: &mut Reader<'_>) -> Result<Places, DecodeError> {
    Ok(Places {
        base: reader.u64()?,
        mask: reader.u64()?,
    })
}

/// Writes the fields that identify the messages first, as one block with its length, so that the records can be found
/// without decoding them.
fn put_retry(retry: &PopRetry) -> EncodedCommand {
    let mut head = BytesMut::with_capacity(64 + retry.messages.len() * 16);
    put_text(&mut head, &retry.group);
    put_text(&mut head, &retry.topic);
    head.put_u32_le(retry.queue_id);
    for message in &retry.messages {
        head.put_u64_le(message.queue_offset);
        head.put_u64_le(message.due_ms);
    }
    let record = |message: &RetriedMessage| message.record.clone().unwrap_or_default();
    let records: Vec<(i64, Bytes)> = retry.messages.iter().map(record).collect();
    let bytes = records
        .iter()
        .map(|(_, record)| RECORD_HEAD_BYTES + record.len());
    let bytes = 8 + head.len() + bytes.sum::<usize>();
    EncodedCommand::build(Tag::RetryPops, bytes, |out| {
        put_bytes(out, &head);
        put_records(out, &records);
    })
}

fn read_retry(reader: &mut Reader<'_>, owner: &Bytes) -> Result<PopRetry, DecodeError> {
    let mut head = Reader::new(reader.bytes()?);
    let mut records = Records::read(reader.rest())?;
    let group = head.text()?.to_owned();
    let topic = head.text()?.to_owned();
    let queue_id = head.u32()?;
    let mut messages = Vec::with_capacity(records.len());
    while let Some((tags_code, record)) = records.next()? {
        let record = match (tags_code, record) {
            (0, []) => None,
            _ => Some((tags_code, owner.slice_ref(record))),
        };
        messages.push(RetriedMessage {
            queue_offset: head.u64()?,
            due_ms: head.u64()?,
            record,
        });
    }
    head.finish()?;
    Ok(PopRetry {
        group,
        topic,
        queue_id,
        messages,
    })
}

pub(crate) fn read_list<'a, T>(
    reader: &mut Reader<'a>,
    item_bytes_min: usize,
    read: impl Fn(&mut Reader<'a>) -> Result<T, DecodeError>,
) -> Result<Vec<T>, DecodeError> {
    let count = reader.count(item_bytes_min)?;
    (0..count).map(|_| read(reader)).collect()
}
