//! The commands for floors and packs; the module `command` shows their encoding.

use bytes::{BufMut, Bytes};

use crate::codec::{DecodeError, Reader, put_bytes, put_length, put_text};
use crate::command::{EncodedCommand, RawCommand, Tag};

/// A queue of a topic, or a lite topic. The number tells it from a later one with the same name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QueueName {
    pub topic: String,
    pub queue_id: u32,
    pub number: u32,
}

/// A message as it was stored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PackedMessage {
    /// The physical offset that it got then.
    pub address: u64,
    pub tags_code: i64,
    /// Unit: ms since 1970.
    pub stored_ms: u64,
    pub record: Bytes,
}

/// A change of [`super::Kept`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Keep {
    /// Stores a copy of the messages of a queue from the offset `first` on.
    Pack {
        queue: QueueName,
        first: u64,
        messages: Vec<PackedMessage>,
    },
    /// Deletes the messages below an offset in each queue.
    RaiseFloors(Vec<(QueueName, u64)>),
    /// Drops the rows of the packs before a location, which every member has purged.
    Forget { before: u64 },
}

impl QueueName {
    pub fn new(topic: &str, queue_id: u32, number: u32) -> Self {
        let topic = topic.to_owned();
        Self {
            topic,
            queue_id,
            number,
        }
    }

    fn write(&self, out: &mut impl BufMut) {
        put_text(out, &self.topic);
        out.put_u32_le(self.queue_id);
        out.put_u32_le(self.number);
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self::new(reader.text()?, reader.u32()?, reader.u32()?))
    }
}

impl PackedMessage {
    /// What it takes in a pack besides its record. Unit: bytes.
    pub const HEAD_BYTES: usize = 28;

    pub fn new(address: u64, tags_code: i64, stored_ms: u64, record: Bytes) -> Self {
        Self {
            address,
            tags_code,
            stored_ms,
            record,
        }
    }
}

impl Keep {
    pub(crate) fn encode(&self) -> EncodedCommand {
        match self {
            Self::Pack {
                queue,
                first,
                messages,
            } => {
                let sizes = messages
                    .iter()
                    .map(|message| PackedMessage::HEAD_BYTES + message.record.len());
                let bytes = 24 + queue.topic.len() + sizes.sum::<usize>();
                EncodedCommand::build(Tag::Pack, bytes, |out| {
                    queue.write(out);
                    out.put_u64_le(*first);
                    put_length(out, messages.len());
                    for message in messages {
                        out.put_u64_le(message.address);
                        out.put_i64_le(message.tags_code);
                        out.put_u64_le(message.stored_ms);
                        put_bytes(out, &message.record);
                    }
                })
            }
            Self::RaiseFloors(floors) => EncodedCommand::build(Tag::RaiseFloors, 64, |out| {
                put_length(out, floors.len());
                for (queue, floor) in floors {
                    queue.write(out);
                    out.put_u64_le(*floor);
                }
            }),
            Self::Forget { before } => {
                EncodedCommand::build(Tag::ForgetPacks, 8, |out| out.put_u64_le(*before))
            }
        }
    }

    /// Decodes the body of a command found in `owner`.
    pub(crate) fn from_raw(raw: &RawCommand<'_>, owner: &Bytes) -> Result<Self, DecodeError> {
        let reader = &mut Reader::new(raw.body);
        let command = match raw.tag {
            Tag::Pack => {
                let (queue, first, mut messages) =
                    (QueueName::read(reader)?, reader.u64()?, Vec::new());
                for _ in 0..reader.count(PackedMessage::HEAD_BYTES)? {
                    let (address, tags_code, stored_ms) =
                        (reader.u64()?, reader.i64()?, reader.u64()?);
                    let record = owner.slice_ref(reader.bytes()?);
                    messages.push(PackedMessage::new(address, tags_code, stored_ms, record));
                }
                Self::Pack {
                    queue,
                    first,
                    messages,
                }
            }
            Tag::RaiseFloors => {
                let floors =
                    (0..reader.count(20)?).map(|_| Ok((QueueName::read(reader)?, reader.u64()?)));
                Self::RaiseFloors(floors.collect::<Result<_, DecodeError>>()?)
            }
            _ => Self::Forget {
                before: reader.u64()?,
            },
        };
        reader.finish()?;
        Ok(command)
    }
}
