//! Commands for lite topics. The module `command` shows their encoding.

use bytes::{BufMut, BytesMut};

use super::SubscriberId;
use crate::{
    codec::{DecodeError, Reader, put_length, put_text},
    command::{EncodedCommand, RawCommand, Tag},
    pop_command::{read_expected, read_list},
};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Lite {
    Subscribe(SubscriptionChange),
    /// Deletes lite topics with their consumer offsets. Each is given by its queue name and the store time of its last
    /// message. It stays if it has got a later one, or if a subscriber has not finished it.
    Expire(Vec<(String, u64)>),
}

/// Adds and removes subscriptions of one client. Lite topics are named without their parent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SubscriptionChange {
    pub subscriber: SubscriberId,
    /// Whether the application has asked for it. A client that only repeats its list takes no lite topic from another,
    /// and rewinds none.
    pub is_explicit: bool,
    /// Each with the offset to which it moves the group, if the subscription is new.
    pub add: Vec<(String, Option<u64>)>,
    pub remove: Vec<String>,
}

impl Lite {
    pub(crate) fn encode(&self) -> EncodedCommand {
        match self {
            Self::Subscribe(change) => {
                EncodedCommand::build(Tag::SubscribeLite, 256, |out| change.write(out))
            }
            Self::Expire(topics) => {
                EncodedCommand::build(Tag::ExpireLite, topics.len() * 64, |out| {
                    put_length(out, topics.len());
                    for (name, stored_ms) in topics {
                        put_text(out, name);
                        out.put_u64_le(*stored_ms);
                    }
                })
            }
        }
    }

    pub(crate) fn from_raw(raw: &RawCommand<'_>) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(raw.body);
        let command = match raw.tag {
            Tag::SubscribeLite => Self::Subscribe(SubscriptionChange::read(&mut reader)?),
            Tag::ExpireLite => Self::Expire(read_list(&mut reader, 12, |reader| {
                Ok((reader.text()?.to_owned(), reader.u64()?))
            })?),
            tag => return Err(DecodeError::UnknownTag { tag: tag as u8 }),
        };
        reader.finish()?;
        Ok(command)
    }
}

impl SubscriptionChange {
    fn write(&self, out: &mut BytesMut) {
        self.subscriber.write(out);
        out.put_u8(u8::from(self.is_explicit));
        put_length(out, self.add.len());
        for (name, offset) in &self.add {
            put_text(out, name);
            out.put_u8(u8::from(offset.is_some()));
            out.put_u64_le(offset.unwrap_or(0));
        }
        put_length(out, self.remove.len());
        for name in &self.remove {
            put_text(out, name);
        }
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            subscriber: SubscriberId::read(reader)?,
            is_explicit: reader.bool("is_explicit")?,
            add: read_list(reader, 13, |reader| {
                Ok((reader.text()?.to_owned(), read_expected(reader)?))
            })?,
            remove: read_list(reader, 4, |reader| Ok(reader.text()?.to_owned()))?,
        })
    }
}
