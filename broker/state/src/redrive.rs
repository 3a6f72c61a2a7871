//! Sends dead letters to their group again, and records which, as one step.
//!
//! The record is a value in the key-value table. A command names the value that it was composed from, so one that is
//! proposed twice, or by two leaders, stores its messages once.

use bytes::{Bytes, BytesMut};

use crate::State;
use crate::apply::{Entry, find_queue};
use crate::codec::{DecodeError, Reader, put_bytes, put_text};
use crate::command::{EncodedCommand, Tag};
use crate::command_body::{Records, put_records, records_bytes};
use crate::output::{Output, Reject};

/// Stores messages and replaces a value, if that is still the expected one.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Redrive {
    /// In [`Self::NAMESPACE`].
    pub key: String,
    /// Empty if the key must not exist.
    pub expected: String,
    pub value: String,
    /// (tags_code, record) of each message.
    pub records: Vec<(i64, Bytes)>,
}

impl Redrive {
    /// Namespace of the records in the key-value table.
    pub const NAMESPACE: &str = "redriven";

    pub fn new(key: String, expected: String, value: String, records: Vec<(i64, Bytes)>) -> Self {
        Self {
            key,
            expected,
            value,
            records,
        }
    }

    pub(crate) fn encode(&self) -> EncodedCommand {
        let mut head = BytesMut::new();
        for text in [&self.key, &self.expected, &self.value] {
            put_text(&mut head, text);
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
        let redrive = Self {
            key: head.text()?.to_owned(),
            expected: head.text()?.to_owned(),
            value: head.text()?.to_owned(),
            records: Records::read(reader.rest())?.to_owned(owner)?,
        };
        head.finish()?;
        Ok(redrive)
    }
}

impl State {
    pub(crate) fn redrive(
        &mut self,
        redrive: Redrive,
        entry: &Entry<'_>,
        out: &mut Output,
    ) -> Result<(), Reject> {
        let present = self.key_values.get(Redrive::NAMESPACE, &redrive.key);
        if present.unwrap_or_default() != redrive.expected {
            return Err(Reject::StaleDelivery);
        }
        for (_, record) in &redrive.records {
            find_queue(&mut self.topics, record)?;
        }
        let namespace = Redrive::NAMESPACE.to_owned();
        self.key_values
            .put(self.level.0, namespace, redrive.key, redrive.value)?;
        for (tags_code, record) in &redrive.records {
            let queue = find_queue(&mut self.topics, record)?;
            out.appended.push(entry.place(queue, *tags_code, record));
        }
        Ok(())
    }
}
