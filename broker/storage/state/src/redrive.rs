//! Sends messages to their group again, and records which, as one step.
//!
//! For dead letters, the record is a value in the key-value table. For messages in a queue that the group does not read,
//! it is the group's offset there. A command names the record that it was composed from, so one that is proposed twice,
//! or by two leaders, stores its messages once.

use bytes::{BufMut, Bytes, BytesMut};

use crate::State;
use crate::apply::{Entry, find_queue};
use crate::codec::{DecodeError, Reader, put_bytes, put_text};
use crate::command::{EncodedCommand, Tag};
use crate::command_body::{Records, put_records, records_bytes};
use crate::output::{Output, Reject, Reply};
use crate::pop_command::{Pop, PopTake, put_take, read_take};

/// Stores messages and replaces a record, if that is still the expected one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Redrive {
    mark: Mark,
    /// (tags_code, record) of each message.
    pub records: Vec<(i64, Bytes)>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Mark {
    Value {
        /// In [`Redrive::NAMESPACE`].
        key: String,
        /// Empty if the key must not exist.
        expected: String,
        value: String,
    },
    Offset(PopTake),
}

impl Redrive {
    /// Namespace of the records in the key-value table.
    pub const NAMESPACE: &str = "redriven";

    pub fn new(key: String, expected: String, value: String, records: Vec<(i64, Bytes)>) -> Self {
        let mark = Mark::Value {
            key,
            expected,
            value,
        };
        Self { mark, records }
    }

    /// `pass` moves the group's offset past the originals, which are in one queue.
    pub fn passing(pass: PopTake, records: Vec<(i64, Bytes)>) -> Self {
        let mark = Mark::Offset(pass);
        Self { mark, records }
    }

    pub(crate) fn encode(&self) -> EncodedCommand {
        let mut head = BytesMut::new();
        head.put_u8(u8::from(matches!(self.mark, Mark::Offset(_))));
        match &self.mark {
            Mark::Value {
                key,
                expected,
                value,
            } => {
                for text in [key, expected, value] {
                    put_text(&mut head, text);
                }
            }
            Mark::Offset(pass) => put_take(&mut head, pass),
        }
        let bytes = 8 + head.len() + records_bytes(&self.records);
        EncodedCommand::build(Tag::Redrive, bytes, |out| {
            put_bytes(out, &head);
            put_records(out, &self.records);
        })
    }

    pub(crate) fn read(body: &[u8], owner: &Bytes) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(body);
        let mut head = Reader::new(reader.bytes()?);
        let mark = match head.bool("is_offset")? {
            false => Mark::Value {
                key: head.text()?.to_owned(),
                expected: head.text()?.to_owned(),
                value: head.text()?.to_owned(),
            },
            true => Mark::Offset(read_take(&mut head)?),
        };
        head.finish()?;
        let records = Records::read(reader.rest())?.to_owned(owner)?;
        Ok(Self { mark, records })
    }
}

impl State {
    /// Replies with the place of the first record.
    pub(crate) fn redrive(
        &mut self,
        redrive: Redrive,
        entry: &Entry<'_>,
        out: &mut Output,
    ) -> Result<Reply, Reject> {
        for (_, record) in &redrive.records {
            find_queue(&mut self.topics, record)?;
        }
        match redrive.mark {
            Mark::Value {
                key,
                expected,
                value,
            } => {
                let present = self.key_values.get(Redrive::NAMESPACE, &key);
                if present.unwrap_or_default() != expected {
                    return Err(Reject::StaleDelivery);
                }
                let namespace = Redrive::NAMESPACE.to_owned();
                self.key_values.put(self.level.0, namespace, key, value)?;
            }
            Mark::Offset(pass) if pass.parts.len() != 1 => return Err(Reject::InvalidCommand),
            Mark::Offset(pass) => match self.apply_pop(Pop::Take(pass), entry, out)? {
                Reply::Popped { taken } if taken == [true] => {}
                _ => return Err(Reject::StaleDelivery),
            },
        }
        let first = out.appended.len();
        for (tags_code, record) in &redrive.records {
            let queue = find_queue(&mut self.topics, record)?;
            out.appended.push(entry.place(queue, *tags_code, record));
        }
        Ok(out
            .appended
            .get(first)
            .map_or(Reply::Done, |placed| Reply::Appended {
                queue_offset: placed.queue_offset,
                physical_offset: placed.physical_offset,
            }))
    }
}
