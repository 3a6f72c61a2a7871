//! Commands: the changes that a Raft entry asks of the state machine, and their stable encoding.
//!
//! ```text
//! command := tag u8 | level u8 | 0 0 | body length u32 | body                (all little endian)
//!          | tag u8 | 8        | 1 0 | body length u32 | body | token u128
//!
//! tag  command        body
//!   1  Append         tags_code i64 | record
//!   2  AppendBatch    count u32 | (tags_code i64 | length u32 | record)*
//!   3  PutTopic       only_if_absent u8 | TopicConfig as JSON
//!   4  DeleteTopic    topic
//!   5  PutGroup       only_if_absent u8 | SubscriptionGroupConfig as JSON
//!   6  DeleteGroup    clean_offset u8 | group
//!   7  CommitOffsets  count u32 | (group | topic | queue_id u32 | offset u64 | mode u8)*
//!   8  LockQueues     now_ms u64 | group | client_id | count u32 | (topic | queue_id u32)*
//!   9  UnlockQueues   group | client_id | count u32 | (topic | queue_id u32)*
//!  10  Deliver        level u32 | expected u64 | next u64 | count u32 | (as in AppendBatch)*
//!  11  PutKv          namespace | key | value
//!  12  DeleteKv       namespace | key
//!  13  ChangeTopic    TopicConfig as JSON, attributes as changes
//!  14  ChangeGroup    SubscriptionGroupConfig as JSON, attributes as changes
//!  15  RaiseLevel     level u8
//!  16  Prepare        tags_code i64 | immunity_ms u64 | record
//!  17  EndTransaction half_offset u64 | physical_offset u64 | count u32 | (as in AppendBatch)*
//!  18  CheckTransactions  by_anyone u8 | count u32 | (half_offset u64 | checks u32)*
//!  19  StartTimer     due_ms i64 | record
//!  20  DeliverTimers  expected due_ms u64, physical_offset u64 | next, likewise | seen u64 | recalls u32
//!                     | count u32 | (as in AppendBatch)*
//!  21  RecallTimer    due_ms u64 | topic | key
//!  22  Pop            group | popped_ms u64 | invisible_ms u32 | in_order u8 | attempt_id, if in order
//!                     | count u32 (topic | queue_id u32 | is_there u8 | expected u64 | next u64
//!                     | count u32 (places)*)*
//!  23  AckPops        group | count u32 (topic | queue_id u32 | popped_ms u64 | places)*
//!  24  ChangePop      group | topic | queue_id u32 | queue_offset u64 | popped_ms u64
//!                     | popped_again_ms u64 | invisible_ms u32 | keeps_count u8
//!  25  RetryPops      length u32 | group | topic | queue_id u32 | (queue_offset u64 | due_ms u64)*
//!                     | count u32 | (as in AppendBatch)*; an empty record: nothing is stored
//!  26  SetUser        name | expected u64 | record; an empty one deletes the user
//!  27  SubscribeLite  group | parent | client_id | is_explicit u8
//!                     | count u32 (lite topic | is_there u8 | offset u64)* | count u32 (lite topic)*
//!  28  ExpireLite     count u32 (queue name | stored_ms u64)*
//!  29  AdoptStarts    count u32 (group | topic | is_there u8 | broker name and time_ms u64, if it is there)*
//!  30  SetBroadcast   group | is_on u8
//!  31  ChangeCatalog  CatalogChange as JSON
//!  32  Pack           topic | queue_id u32 | number u32 | first u64
//!                     | count u32 (address u64 | tags_code i64 | stored_ms u64 | length u32 | record)*
//!  33  RaiseFloors    count u32 (topic | queue_id u32 | number u32 | floor u64)*
//!  34  ForgetPacks    before u64
//!  35  Redrive        length u32 | (0 | key | expected | value) or (1 | as in Pop) | count u32 | (as in AppendBatch)*
//!  36  ChangeMoves    0 | group | topic | kind u8 | count u32 (queue_id u32 | target u64)*
//!                     or 1 | group | topic | up_to_id u64 | count u32 (queue_id u32)*  or 2 | before_ms u64
//!  37  LeaveTopic     group | topic
//!  38  SkipBacklog    group | topic | count u32 (queue_id u32 | target u64)*
//!  39  SettleOrdered  group | topic | queue_id u32 | count u32 (queue_offset u64)*
//!  40  EndLane        group | address of its closing u64
//!  41  ChangeSkipped  group | topic | 0 | skipper | queue_id u32 | runs  or 1 | queue_id u32 | runs
//!                     or 2 | skipper | is_wanted u8  or 3 | skipper; see `skipped`
//!  42  NameTopic      group | topic | from_oldest u8
//! ```
//! Text is `length u32 | UTF-8`, places are `base u64 | mask u64`. A tag is never reused for another meaning. The level
//! of commands of feature level 1 is written as 0; see `level`. A token changes nothing in the state: it lets a
//! leader find a send in its log, and names the consumer of a pop.

mod raw;

use bytes::{BufMut, Bytes, BytesMut};
use raftmq_remoting::body::{SubscriptionGroupConfig, TopicConfig};
use raftmq_remoting::message::{Content, MessageError, MessageRecord};

use self::raw::{HAS_TOKEN, TOKEN_BYTES};
pub(crate) use self::raw::{RawCommand, Tag};
use crate::catalog::CatalogChange;
use crate::claim::ClaimChange;
use crate::codec::{DecodeError, Reader, config_json, put_length, put_text, read_config};
use crate::command_body::{
    DeliverBody, RECORD_HEAD_BYTES, Records, put_change, put_commits, put_config, put_queues,
    put_records, put_texts, read_append, read_commits, read_delete_group, read_level, read_put,
    read_queues, read_texts, records_bytes,
};
use crate::kept::Keep;
use crate::level::LEVEL_DEDUP;
use crate::lite::Lite;
use crate::payload::{PAYLOAD_HEADER_BYTES, records_of};
use crate::pop_command::Pop;
use crate::redrive::Redrive;
use crate::user::SetUser;
use crate::waiting::Waiting;

/// Size of tag, level, padding and body length. Unit: bytes.
pub(crate) const COMMAND_HEAD_BYTES: usize = 8;

/// One change of the replicated state.
#[derive(Debug, Clone, PartialEq)]
pub enum Command {
    /// Stores one message in the queue its record names.
    Append {
        /// Hash of the tag, kept in the consume queue for filtering.
        tags_code: i64,
        /// RocketMQ stored record; queueOffset and physicalOffset are 0.
        record: Bytes,
    },
    /// Stores the messages of a batch at consecutive offsets of one queue, all or none.
    AppendBatch {
        /// (tags_code, record) of each message.
        records: Vec<(i64, Bytes)>,
    },
    /// Creates or reconfigures a topic.
    PutTopic {
        /// The whole new configuration.
        config: TopicConfig,
        /// Keep the topic unchanged if it exists.
        only_if_absent: bool,
    },
    /// Deletes a topic with its queues, consumer offsets and locks.
    DeleteTopic { topic: String },
    /// Creates or reconfigures a subscription group.
    PutGroup {
        /// The whole new configuration.
        config: SubscriptionGroupConfig,
        /// Keep the group unchanged if it exists.
        only_if_absent: bool,
    },
    /// Deletes a subscription group and its locks.
    DeleteGroup {
        group: String,
        /// Also delete its consumer offsets and popped messages.
        clean_offset: bool,
    },
    /// Creates or reconfigures a topic, see [`crate::changed_attributes`]. Concurrent changes are all kept, because
    /// each modifies the attributes present when it is applied.
    ChangeTopic {
        /// The new configuration; its attributes are changes to the present ones.
        config: TopicConfig,
    },
    /// Creates or reconfigures a subscription group in the same way.
    ChangeGroup {
        /// The new configuration; its attributes are changes to the present ones.
        config: SubscriptionGroupConfig,
    },
    /// Commits consumer offsets, possibly of many groups.
    CommitOffsets {
        /// The commits, in order.
        commits: Vec<OffsetCommit>,
    },
    /// Takes or renews orderly locks.
    LockQueues {
        /// Subscription group.
        group: String,
        /// Client that wants the queues.
        client_id: String,
        /// (topic, queue_id) of each queue.
        queues: Vec<(String, u32)>,
        /// The leader's clock when it proposed. Unit: ms since 1970.
        now_ms: u64,
    },
    /// Releases orderly locks.
    UnlockQueues {
        /// Subscription group.
        group: String,
        /// Client that holds the queues.
        client_id: String,
        /// (topic, queue_id) of each queue.
        queues: Vec<(String, u32)>,
    },
    /// Advances the progress of a delay level and stores the messages that are due, as one step.
    Deliver {
        /// Delay level.
        level: u32,
        /// The progress that this delivery starts from. If the present one differs, the delivery is stale and is
        /// rejected.
        expected: u64,
        /// The progress after the delivery; larger than `expected`.
        next: u64,
        /// (tags_code, record) of each message; records may go to different topics.
        records: Vec<(i64, Bytes)>,
    },
    /// Raises the feature level of the group. Every member must have reported that it supports the new one.
    RaiseLevel {
        /// The new level.
        level: u8,
    },
    /// A command for transactions or timer messages.
    Waiting(Waiting),
    /// A command for popped messages.
    Pop(Pop),
    /// Sets a key.
    PutKv {
        namespace: String,
        key: String,
        /// New value.
        value: String,
    },
    /// Deletes a key.
    DeleteKv { namespace: String, key: String },
    /// Creates, replaces or deletes a user.
    SetUser(SetUser),
    /// A command for lite topics.
    Lite(Lite),
    /// A command for what groups are owed.
    Claim(ClaimChange),
    /// A command for the catalog.
    Catalog(CatalogChange),
    /// A command for floors and packs.
    Keep(Keep),
    /// Dead letters go to their group again.
    Redrive(Redrive),
}

/// One consumer offset to commit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OffsetCommit {
    /// Subscription group.
    pub group: String,
    pub topic: String,
    /// Queue of the topic.
    pub queue_id: u32,
    /// Queue offset of the next message to consume.
    pub offset: u64,
    /// What to do if there already is an offset.
    pub mode: CommitMode,
}

/// How a committed offset is combined with the present one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CommitMode {
    /// Replaces the present offset. For resets and ordinary commits, which may go back in RocketMQ.
    Set,
    /// Keeps the larger offset (invariant O2).
    Max,
}

/// An encoded command, with room for a payload header in front. The first command of a payload stays where it is; the
/// others are copied after it. Cheap to build in a request handler.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EncodedCommand(BytesMut);

impl EncodedCommand {
    /// Encodes a message directly into an `Append` command.
    pub fn append_record(tags_code: i64, record: &MessageRecord) -> Result<Self, MessageError> {
        let mut encoded = Ok(());
        let command = Self::build(Tag::Append, 8 + record.encoded_bytes(), |out| {
            out.put_i64_le(tags_code);
            encoded = record.encode(out);
        });
        encoded.map(|()| command)
    }

    /// Builds an `Append` command from an encoded record.
    pub fn append(tags_code: i64, record: &[u8]) -> Self {
        Self::build(Tag::Append, 8 + record.len(), |out| {
            out.put_i64_le(tags_code);
            out.put_slice(record);
        })
    }

    /// Encodes messages, each with its tags code, directly into an `AppendBatch` command.
    pub fn append_batch(records: &[(i64, MessageRecord)]) -> Result<Self, MessageError> {
        Self::batch_of(
            records
                .iter()
                .map(|(tags_code, record)| (*tags_code, record, record.content())),
        )
    }

    /// Like [`Self::append_batch`], for messages that have all fields of `shared` except its content.
    pub fn append_contents(
        shared: &MessageRecord,
        contents: &[(i64, Content<'_>)],
    ) -> Result<Self, MessageError> {
        Self::batch_of(
            contents
                .iter()
                .map(|(tags_code, content)| (*tags_code, shared, content)),
        )
    }

    fn batch_of<'r, 'c, C: std::borrow::Borrow<Content<'c>>>(
        mut records: impl ExactSizeIterator<Item = (i64, &'r MessageRecord, C)> + Clone,
    ) -> Result<Self, MessageError> {
        let bytes = records
            .clone()
            .map(|(_, record, content)| {
                RECORD_HEAD_BYTES + record.encoded_bytes_with(content.borrow())
            })
            .sum::<usize>();
        let mut encoded = Ok(());
        let command = Self::build(Tag::AppendBatch, 4 + bytes, |out| {
            put_length(out, records.len());
            encoded = records.try_for_each(|(tags_code, record, content)| {
                out.put_i64_le(tags_code);
                put_length(out, record.encoded_bytes_with(content.borrow()));
                record.encode_with(content.borrow(), out)
            });
        });
        encoded.map(|()| command)
    }

    /// Adds a token, by which [`crate::visit_tokens`] finds the command. Needs [`LEVEL_DEDUP`].
    pub fn set_token(&mut self, token: u128) {
        let [_, level, flags, ..] = &mut self.0[PAYLOAD_HEADER_BYTES..] else {
            return;
        };
        *level = LEVEL_DEDUP;
        if std::mem::replace(flags, HAS_TOKEN) == HAS_TOKEN {
            self.0.truncate(self.0.len() - TOKEN_BYTES);
        }
        self.0.put_u128_le(token);
    }

    /// Returns the records of the messages that it stores.
    pub fn records(&self) -> Vec<&[u8]> {
        let mut records = Vec::new();
        let read = RawCommand::read(&mut Reader::new(self.as_bytes()))
            .and_then(|command| records_of(&command, |record| records.push(record)));
        debug_assert!(read.is_ok(), "an encoded command is well formed");
        records
    }

    /// The bytes of the command.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0[PAYLOAD_HEADER_BYTES..]
    }

    /// Size of the command in a payload. Unit: bytes.
    pub fn len(&self) -> usize {
        self.as_bytes().len()
    }

    /// Always false: a command has a head.
    pub fn is_empty(&self) -> bool {
        self.as_bytes().is_empty()
    }

    /// Returns the command behind a payload header of zeros.
    pub(crate) fn into_payload(self) -> BytesMut {
        self.0
    }

    pub(crate) fn build(tag: Tag, body_bytes: usize, write: impl FnOnce(&mut BytesMut)) -> Self {
        const HEAD: usize = PAYLOAD_HEADER_BYTES + COMMAND_HEAD_BYTES;
        let mut out = BytesMut::with_capacity(HEAD + body_bytes + TOKEN_BYTES);
        out.put_bytes(0, PAYLOAD_HEADER_BYTES);
        out.put_u8(tag as u8);
        out.put_u8(tag.level_byte());
        out.put_u16_le(0);
        out.put_u32_le(0);
        write(&mut out);
        let length =
            u32::try_from(out.len() - HEAD).expect("a command comes from frames of at most 16 MiB");
        out[HEAD - 4..HEAD].copy_from_slice(&length.to_le_bytes());
        Self(out)
    }
}

impl Command {
    /// Encodes the command; the encoding is stable.
    pub fn encode(&self) -> EncodedCommand {
        match self {
            Self::Append { tags_code, record } => EncodedCommand::append(*tags_code, record),
            Self::AppendBatch { records } => {
                let bytes = 4 + records_bytes(records);
                EncodedCommand::build(Tag::AppendBatch, bytes, |out| put_records(out, records))
            }
            Self::Deliver {
                level,
                expected,
                next,
                records,
            } => EncodedCommand::build(Tag::Deliver, 24 + records_bytes(records), |out| {
                out.put_u32_le(*level);
                out.put_u64_le(*expected);
                out.put_u64_le(*next);
                put_records(out, records);
            }),
            Self::RaiseLevel { level } => {
                EncodedCommand::build(Tag::RaiseLevel, 1, |out| out.put_u8(*level))
            }
            Self::Waiting(waiting) => waiting.encode(),
            Self::Pop(pop) => pop.encode(),
            Self::SetUser(set) => set.encode(),
            Self::Lite(lite) => lite.encode(),
            Self::Claim(change) => change.encode(),
            Self::Catalog(change) => change.encode(),
            Self::Keep(keep) => keep.encode(),
            Self::Redrive(redrive) => redrive.encode(),
            Self::PutTopic {
                config,
                only_if_absent,
            } => put_config(Tag::PutTopic, *only_if_absent, &config_json(config)),
            Self::PutGroup {
                config,
                only_if_absent,
            } => put_config(Tag::PutGroup, *only_if_absent, &config_json(config)),
            Self::ChangeTopic { config } => put_change(Tag::ChangeTopic, &config_json(config)),
            Self::ChangeGroup { config } => put_change(Tag::ChangeGroup, &config_json(config)),
            Self::DeleteTopic { topic } => put_texts(Tag::DeleteTopic, &[topic]),
            Self::DeleteGroup {
                group,
                clean_offset,
            } => EncodedCommand::build(Tag::DeleteGroup, 5 + group.len(), |out| {
                out.put_u8(u8::from(*clean_offset));
                put_text(out, group);
            }),
            Self::CommitOffsets { commits } => put_commits(commits),
            Self::LockQueues {
                group,
                client_id,
                queues,
                now_ms,
            } => EncodedCommand::build(Tag::LockQueues, 8 + queues.len() * 32, |out| {
                out.put_u64_le(*now_ms);
                put_queues(out, group, client_id, queues);
            }),
            Self::UnlockQueues {
                group,
                client_id,
                queues,
            } => EncodedCommand::build(Tag::UnlockQueues, queues.len() * 32, |out| {
                put_queues(out, group, client_id, queues);
            }),
            Self::PutKv {
                namespace,
                key,
                value,
            } => put_texts(Tag::PutKv, &[namespace, key, value]),
            Self::DeleteKv { namespace, key } => put_texts(Tag::DeleteKv, &[namespace, key]),
        }
    }

    /// Decodes one command. Its records share the memory of `encoded`.
    pub fn decode(encoded: &Bytes) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(encoded);
        let raw = RawCommand::read(&mut reader)?;
        reader.finish()?;
        Self::from_raw(&raw, encoded)
    }

    /// Decodes the body of a command found in `owner`.
    #[expect(clippy::too_many_lines, reason = "one list of all commands")]
    pub(crate) fn from_raw(raw: &RawCommand<'_>, owner: &Bytes) -> Result<Self, DecodeError> {
        let body = raw.body;
        match raw.tag {
            Tag::Append => read_append(body).map(|(tags_code, record)| {
                let record = owner.slice_ref(record);
                Self::Append { tags_code, record }
            }),
            Tag::AppendBatch => Records::read(body)?
                .to_owned(owner)
                .map(|records| Self::AppendBatch { records }),
            Tag::Deliver => DeliverBody::read(body)?.to_owned(owner),
            Tag::RaiseLevel => read_level(body).map(|level| Self::RaiseLevel { level }),
            Tag::Prepare
            | Tag::EndTransaction
            | Tag::CheckTransactions
            | Tag::StartTimer
            | Tag::DeliverTimers
            | Tag::RecallTimer => Waiting::from_raw(raw, owner).map(Self::Waiting),
            Tag::Pop | Tag::AckPops | Tag::ChangePop | Tag::RetryPops => {
                Pop::from_raw(raw, owner).map(Self::Pop)
            }
            Tag::PutTopic => read_put(body).map(|(config, only_if_absent)| Self::PutTopic {
                config,
                only_if_absent,
            }),
            Tag::PutGroup => read_put(body).map(|(config, only_if_absent)| Self::PutGroup {
                config,
                only_if_absent,
            }),
            Tag::ChangeTopic => read_config(body).map(|config| Self::ChangeTopic { config }),
            Tag::ChangeGroup => read_config(body).map(|config| Self::ChangeGroup { config }),
            Tag::DeleteTopic => read_texts(body).map(|[topic]| Self::DeleteTopic { topic }),
            Tag::DeleteGroup => {
                read_delete_group(body).map(|(group, clean_offset)| Self::DeleteGroup {
                    group,
                    clean_offset,
                })
            }
            Tag::CommitOffsets => read_commits(body).map(|commits| Self::CommitOffsets { commits }),
            Tag::LockQueues => read_lock(body),
            Tag::UnlockQueues => {
                read_queues(body).map(|(group, client_id, queues)| Self::UnlockQueues {
                    group,
                    client_id,
                    queues,
                })
            }
            Tag::PutKv => read_texts(body).map(|[namespace, key, value]| Self::PutKv {
                namespace,
                key,
                value,
            }),
            Tag::SetUser => SetUser::read(body).map(Self::SetUser),
            Tag::SubscribeLite | Tag::ExpireLite => Lite::from_raw(raw).map(Self::Lite),
            Tag::AdoptStarts
            | Tag::SetBroadcast
            | Tag::ChangeMoves
            | Tag::LeaveTopic
            | Tag::SkipBacklog
            | Tag::SettleOrdered
            | Tag::EndLane
            | Tag::ChangeSkipped
            | Tag::NameTopic => ClaimChange::from_raw(raw),
            Tag::ChangeCatalog => read_config(body).map(Self::Catalog),
            Tag::Pack | Tag::RaiseFloors | Tag::ForgetPacks => {
                Keep::from_raw(raw, owner).map(Self::Keep)
            }
            Tag::Redrive => Redrive::read(body, owner).map(Self::Redrive),
            Tag::DeleteKv => {
                read_texts(body).map(|[namespace, key]| Self::DeleteKv { namespace, key })
            }
        }
    }
}

fn read_lock(body: &[u8]) -> Result<Command, DecodeError> {
    let mut reader = Reader::new(body);
    let now_ms = reader.u64()?;
    let (group, client_id, queues) = read_queues(reader.rest())?;
    Ok(Command::LockQueues {
        group,
        client_id,
        queues,
        now_ms,
    })
}
