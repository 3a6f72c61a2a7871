//! Commands for transactions and timer messages, which wait before they are delivered. All of them belong to feature
//! level 2; the module `command` shows their encoding.

use bytes::{BufMut, Bytes};
use raftmq_remoting::message::{MessageError, MessageRecord};

use crate::codec::{DecodeError, Reader, put_length, put_text};
use crate::command::{EncodedCommand, RawCommand, Tag};
use crate::command_body::{
    DeliverTimersBody, EndBody, PrepareBody, RECORD_HEAD_BYTES, put_checks, put_place, put_records,
    read_append, read_checks, read_texts, records_bytes,
};
use crate::output::Reject;
use crate::timer::{TimerPlace, Timers};
use crate::transaction::HalfMessages;

/// A change of the half messages or timer messages.
#[derive(Debug, Clone, PartialEq)]
pub enum Waiting {
    /// Stores a half message, which consumers do not see before its transaction is committed.
    Prepare {
        /// Hash of the tag, as in `Append`.
        tags_code: i64,
        /// Time without checks that the producer asked for; 0 = use the broker's setting. Unit: ms.
        immunity_ms: u64,
        /// RocketMQ stored record in queue 0 of the half topic.
        record: Bytes,
    },
    /// Resolves a pending half message, and stores the committed message if there is one, as one step.
    EndTransaction {
        /// Its offset in the half queue.
        half_offset: u64,
        /// Address of its record; must match, too.
        physical_offset: u64,
        /// (tags_code, record) of the committed message; `None` for a rollback.
        record: Option<(i64, Bytes)>,
    },
    /// Counts checks of half messages whose producers are asked.
    CheckTransactions {
        /// Only in logs below feature level 8, whose leaders had every member ask its producers. It has no effect.
        by_anyone: bool,
        /// (half_offset, checks so far). A message that was checked more often in the meantime is skipped.
        checks: Vec<(u64, u32)>,
    },
    /// Stores a timer message.
    StartTimer {
        /// When the message is due. Unit: ms since 1970.
        due_ms: i64,
        /// RocketMQ stored record in queue 0 of the timer topic.
        record: Bytes,
    },
    /// Advances the progress of timers and stores the messages that are due, as one step.
    DeliverTimers {
        /// The progress that this delivery starts from. If the present one differs, the delivery is stale.
        expected: TimerPlace,
        /// The progress after the delivery; larger than `expected`.
        next: TimerPlace,
        /// Address of the newest timer message known when the delivery was composed. A message stored since then that
        /// is due before `next` makes the delivery stale.
        seen: u64,
        /// Number of recalled messages due no later than `next` when the delivery was composed. If it has changed, the
        /// delivery is stale.
        recalls: u32,
        /// (tags_code, record) of each message; records may go to different topics. In the timer
        /// topic the tags code is the due time.
        records: Vec<(i64, Bytes)>,
    },
    /// Keeps a timer message from being delivered. Does not check that the message exists.
    RecallTimer {
        /// When the message is due. Unit: ms since 1970.
        due_ms: u64,
        /// The topic it would be delivered to.
        topic: String,
        /// Unique key of the message.
        key: String,
    },
}

impl EncodedCommand {
    /// Encodes a half message directly into a `Prepare` command.
    pub fn prepare(
        tags_code: i64,
        immunity_ms: u64,
        record: &MessageRecord,
    ) -> Result<Self, MessageError> {
        let mut encoded = Ok(());
        let command = Self::build(Tag::Prepare, 16 + record.encoded_bytes(), |out| {
            out.put_i64_le(tags_code);
            out.put_u64_le(immunity_ms);
            encoded = record.encode(out);
        });
        encoded.map(|()| command)
    }

    /// Encodes what a half message becomes directly into an `EndTransaction` command.
    pub fn commit(
        half_offset: u64,
        physical_offset: u64,
        tags_code: i64,
        record: &MessageRecord,
    ) -> Result<Self, MessageError> {
        let (mut encoded, record_bytes) = (Ok(()), record.encoded_bytes());
        let command = Self::build(
            Tag::EndTransaction,
            20 + RECORD_HEAD_BYTES + record_bytes,
            |out| {
                out.put_u64_le(half_offset);
                out.put_u64_le(physical_offset);
                put_length(out, 1);
                out.put_i64_le(tags_code);
                put_length(out, record_bytes);
                encoded = record.encode(out);
            },
        );
        encoded.map(|()| command)
    }

    /// Encodes a timer message directly into a `StartTimer` command.
    pub fn start_timer(due_ms: i64, record: &MessageRecord) -> Result<Self, MessageError> {
        let mut encoded = Ok(());
        let command = Self::build(Tag::StartTimer, 8 + record.encoded_bytes(), |out| {
            out.put_i64_le(due_ms);
            encoded = record.encode(out);
        });
        encoded.map(|()| command)
    }
}

impl Waiting {
    /// Applies a decoded command. Those with records are applied from their bytes instead.
    pub(crate) fn apply(
        self,
        half_messages: &mut HalfMessages,
        timers: &mut Timers,
    ) -> Result<(), Reject> {
        match self {
            Self::CheckTransactions { checks, .. } => {
                half_messages.count_checks(&checks);
                Ok(())
            }
            Self::RecallTimer { due_ms, topic, key } => timers.recall(due_ms, topic, key),
            Self::Prepare { .. }
            | Self::EndTransaction { .. }
            | Self::StartTimer { .. }
            | Self::DeliverTimers { .. } => Err(Reject::InvalidCommand),
        }
    }

    /// Encodes the command; the encoding is stable.
    pub fn encode(&self) -> EncodedCommand {
        match self {
            Self::Prepare {
                tags_code,
                immunity_ms,
                record,
            } => EncodedCommand::build(Tag::Prepare, 16 + record.len(), |out| {
                out.put_i64_le(*tags_code);
                out.put_u64_le(*immunity_ms);
                out.put_slice(record);
            }),
            Self::EndTransaction {
                half_offset,
                physical_offset,
                record,
            } => {
                let records = record.as_slice();
                let bytes = 20 + records_bytes(records);
                EncodedCommand::build(Tag::EndTransaction, bytes, |out| {
                    out.put_u64_le(*half_offset);
                    out.put_u64_le(*physical_offset);
                    put_records(out, records);
                })
            }
            Self::CheckTransactions { by_anyone, checks } => put_checks(*by_anyone, checks),
            Self::StartTimer { due_ms, record } => {
                EncodedCommand::build(Tag::StartTimer, 8 + record.len(), |out| {
                    out.put_i64_le(*due_ms);
                    out.put_slice(record);
                })
            }
            Self::DeliverTimers {
                expected,
                next,
                seen,
                recalls,
                records,
            } => {
                let bytes = 48 + records_bytes(records);
                EncodedCommand::build(Tag::DeliverTimers, bytes, |out| {
                    put_place(out, *expected);
                    put_place(out, *next);
                    out.put_u64_le(*seen);
                    out.put_u32_le(*recalls);
                    put_records(out, records);
                })
            }
            Self::RecallTimer { due_ms, topic, key } => {
                let bytes = 16 + topic.len() + key.len();
                EncodedCommand::build(Tag::RecallTimer, bytes, |out| {
                    out.put_u64_le(*due_ms);
                    put_text(out, topic);
                    put_text(out, key);
                })
            }
        }
    }

    /// Decodes the body of a command found in `owner`.
    pub(crate) fn from_raw(raw: &RawCommand<'_>, owner: &Bytes) -> Result<Self, DecodeError> {
        let body = raw.body;
        match raw.tag {
            Tag::Prepare => PrepareBody::read(body).map(|body| Self::Prepare {
                tags_code: body.tags_code,
                immunity_ms: body.immunity_ms,
                record: owner.slice_ref(body.record),
            }),
            Tag::EndTransaction => EndBody::read(body)?.to_owned(owner),
            Tag::CheckTransactions => read_checks(body)
                .map(|(by_anyone, checks)| Self::CheckTransactions { by_anyone, checks }),
            Tag::StartTimer => read_append(body).map(|(due_ms, record)| {
                let record = owner.slice_ref(record);
                Self::StartTimer { due_ms, record }
            }),
            Tag::RecallTimer => {
                let mut reader = Reader::new(body);
                let due_ms = reader.u64()?;
                let [topic, key] = read_texts(reader.rest())?;
                Ok(Self::RecallTimer { due_ms, topic, key })
            }
            Tag::DeliverTimers => DeliverTimersBody::read(body)?.to_owned(owner),
            tag => Err(DecodeError::UnknownTag { tag: tag as u8 }),
        }
    }
}
