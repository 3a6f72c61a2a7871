//! The payload of a Raft entry: a header and commands.
//!
//! ```text
//! payload := version u8 = 1 | 0 0 0 | count u32 | store_timestamp_ms u64 | command * count
//! ```
//! The physical offset of a record is that of the payload plus the record's position in it.

use bytes::{BufMut, Bytes, BytesMut};
use raftmq_remoting::message::patch_store_timestamp;

use crate::codec::{DecodeError, Reader};
use crate::command::{COMMAND_HEAD_BYTES, Command, EncodedCommand, RawCommand, Tag};
use crate::command_body::{
    DELIVER_HEAD_BYTES, DELIVER_TIMERS_HEAD_BYTES, END_HEAD_BYTES, PREPARE_HEAD_BYTES,
    RECORD_HEAD_BYTES, Records,
};
use crate::kept::{Keep, PackedMessage};

/// Version of the payload format.
pub(crate) const PAYLOAD_VERSION: u8 = 1;

/// Size of the header. Unit: bytes.
pub const PAYLOAD_HEADER_BYTES: usize = 16;

/// Joins commands into the payload of one entry. Used by the proposer.
#[derive(Debug)]
pub struct PayloadBuilder {
    out: BytesMut,
    count: u32,
    store_timestamp_ms: u64,
}

impl PayloadBuilder {
    /// Creates an empty payload. All messages in it get this store time. Unit: ms since 1970.
    pub fn new(store_timestamp_ms: u64) -> Self {
        Self::of(BytesMut::zeroed(PAYLOAD_HEADER_BYTES), store_timestamp_ms)
    }

    /// Creates a payload that begins with this command. It is not copied unless others follow; `more_bytes` is their
    /// expected size.
    pub fn starting_with(
        first: EncodedCommand,
        more_bytes: usize,
        store_timestamp_ms: u64,
    ) -> Self {
        let mut payload = Self::of(first.into_payload(), store_timestamp_ms);
        payload.added(PAYLOAD_HEADER_BYTES);
        payload.out.reserve(more_bytes);
        payload
    }

    fn of(mut out: BytesMut, store_timestamp_ms: u64) -> Self {
        let mut header = &mut out[..PAYLOAD_HEADER_BYTES];
        header.put_u32_le(u32::from(PAYLOAD_VERSION));
        header.put_u32_le(0);
        header.put_u64_le(store_timestamp_ms);
        Self {
            out,
            count: 0,
            store_timestamp_ms,
        }
    }

    /// Appends a command, and sets the store time of the records in it.
    pub fn push(&mut self, command: &EncodedCommand) {
        let from = self.out.len();
        self.out.put_slice(command.as_bytes());
        self.added(from);
    }

    /// Counts the command that begins at this position, and sets the store time of its records.
    fn added(&mut self, from: usize) {
        self.count += 1;
        let stamped = stamp_records(&mut self.out[from..], self.store_timestamp_ms);
        debug_assert!(stamped.is_some(), "an encoded command is well formed");
    }

    /// Size so far, including the header. Unit: bytes.
    pub fn len(&self) -> usize {
        self.out.len()
    }

    /// Whether the payload has no commands yet.
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Number of commands so far.
    pub fn count(&self) -> u32 {
        self.count
    }

    /// Store time of the payload. Unit: ms since 1970.
    pub fn store_timestamp_ms(&self) -> u64 {
        self.store_timestamp_ms
    }

    /// Completes the payload.
    pub fn finish(mut self) -> Bytes {
        self.out[4..8].copy_from_slice(&self.count.to_le_bytes());
        self.out.freeze()
    }
}

/// Decodes the commands of a payload, each with its position. For log dumps and tests.
pub fn decode_payload(payload: &Bytes) -> Result<(u64, Vec<(usize, Command)>), DecodeError> {
    let mut commands = Vec::new();
    let mut raw_commands = RawCommands::read(payload)?;
    let store_timestamp_ms = raw_commands.store_timestamp_ms;
    while let Some(raw) = raw_commands.next()? {
        let position = position_in(payload, raw.body) - COMMAND_HEAD_BYTES;
        commands.push((position, Command::from_raw(&raw, payload)?));
    }
    Ok((store_timestamp_ms, commands))
}

/// Store time of a payload. Unit: ms since 1970.
///
/// # Errors
/// If the bytes are not a payload.
pub fn store_timestamp_of(payload: &[u8]) -> Result<u64, DecodeError> {
    RawCommands::read(payload).map(|commands| commands.store_timestamp_ms)
}

/// Calls `visit` with the record of each message in a payload, and its position. Includes messages of commands that
/// were rejected when they were applied.
///
/// # Errors
/// If the bytes are not a payload.
pub fn visit_records<'a>(
    payload: &'a [u8],
    mut visit: impl FnMut(usize, &'a [u8]),
) -> Result<(), DecodeError> {
    let mut commands = RawCommands::read(payload)?;
    while let Some(command) = commands.next()? {
        records_of(&command, |record| {
            visit(position_in(payload, record), record)
        })?;
    }
    Ok(())
}

/// Calls `visit` with the record of each message that a payload copies into a pack, and the position of its head there. That
/// begins with the message's address, in 8 little-endian bytes.
///
/// # Errors
/// If the bytes are not a payload.
pub fn visit_packed(
    payload: &Bytes,
    mut visit: impl FnMut(usize, &[u8]),
) -> Result<(), DecodeError> {
    let mut commands = RawCommands::read(payload)?;
    while let Some(command) = commands.next()? {
        if matches!(command.tag, Tag::Pack)
            && let Keep::Pack { messages, .. } = Keep::from_raw(&command, payload)?
        {
            for PackedMessage { record, .. } in messages.iter().filter(|one| !one.record.is_empty())
            {
                visit(
                    position_in(payload, record) - PackedMessage::HEAD_BYTES,
                    record,
                );
            }
        }
    }
    Ok(())
}

/// Calls `visit` for each message of a command that has a token, with that token and the position of the record.
///
/// # Errors
/// If the bytes are not a payload.
pub fn visit_tokens(payload: &[u8], mut visit: impl FnMut(u128, usize)) -> Result<(), DecodeError> {
    let mut commands = RawCommands::read(payload)?;
    while let Some(command) = commands.next()? {
        if let Some(token) = command.token {
            records_of(&command, |record| {
                visit(token, position_in(payload, record))
            })?;
        }
    }
    Ok(())
}

/// Whether a payload changes what clients may do or are told, such as topics, consumer groups and users. Messages and
/// their consumption do not count, and neither do bytes that are no payload.
pub fn changes_metadata(payload: &[u8]) -> bool {
    let Ok(mut commands) = RawCommands::read(payload) else {
        return false;
    };
    std::iter::from_fn(|| commands.next().ok()?).any(|command| {
        use crate::command::Tag::*;
        matches!(
            command.tag,
            PutTopic
                | ChangeTopic
                | DeleteTopic
                | PutGroup
                | ChangeGroup
                | DeleteGroup
                | PutKv
                | DeleteKv
                | SetUser
                | ChangeCatalog
                | RaiseLevel
                | ChangeMoves
                | LeaveTopic
                | SkipBacklog
                | EndLane
                | RaiseFloors
        )
    })
}

pub(crate) fn records_of<'a>(
    command: &RawCommand<'a>,
    mut visit: impl FnMut(&'a [u8]),
) -> Result<(), DecodeError> {
    match Held::by(command.tag, command.body) {
        Held::Nothing => {}
        Held::Record(position) => command.body.get(position..).into_iter().for_each(visit),
        Held::Records(position) => {
            let mut records = Records::read(command.body.get(position..).unwrap_or_default())?;
            while let Some((_, record)) = records.next()? {
                visit(record);
            }
        }
    }
    Ok(())
}

/// Iterates over the commands of a payload without decoding their bodies.
#[derive(Debug)]
pub(crate) struct RawCommands<'a> {
    pub(crate) store_timestamp_ms: u64,
    reader: Reader<'a>,
    left: u32,
}

impl<'a> RawCommands<'a> {
    pub(crate) fn read(payload: &'a [u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(payload);
        let [version, padding @ ..] = reader.u32()?.to_le_bytes();
        if version != PAYLOAD_VERSION || padding != [0; 3] {
            return Err(DecodeError::UnknownVersion { version });
        }
        let left = reader.u32()?;
        let store_timestamp_ms = reader.u64()?;
        Ok(Self {
            store_timestamp_ms,
            reader,
            left,
        })
    }

    /// Upper bound for the number of remaining commands, by their count and by the remaining bytes.
    pub(crate) fn len_at_most(&self) -> usize {
        (self.left as usize).min(self.reader.remaining() / COMMAND_HEAD_BYTES)
    }

    /// Returns the next command; `None` if the payload ends after the last one.
    #[inline]
    pub(crate) fn next(&mut self) -> Result<Option<RawCommand<'a>>, DecodeError> {
        if self.left == 0 {
            self.reader.finish()?;
            return Ok(None);
        }
        self.left -= 1;
        RawCommand::read(&mut self.reader).map(Some)
    }
}

/// Position of a part of the payload within it. Unit: bytes.
#[inline]
pub(crate) fn position_in(payload: &[u8], part: &[u8]) -> usize {
    part.as_ptr().addr() - payload.as_ptr().addr()
}

/// Where the message records are in the body of a command. Unit: bytes.
enum Held {
    Nothing,
    /// One record, from here to the end.
    Record(usize),
    /// A list of records, from here on.
    Records(usize),
}

impl Held {
    fn by(tag: Tag, body: &[u8]) -> Self {
        match tag {
            Tag::Append | Tag::StartTimer => Self::Record(8),
            Tag::Prepare => Self::Record(PREPARE_HEAD_BYTES),
            Tag::EndTransaction => Self::Records(END_HEAD_BYTES),
            Tag::DeliverTimers => Self::Records(DELIVER_TIMERS_HEAD_BYTES),
            Tag::AppendBatch => Self::Records(0),
            Tag::Deliver => Self::Records(DELIVER_HEAD_BYTES),
            Tag::RetryPops | Tag::Redrive => {
                let head = body
                    .first_chunk()
                    .map_or(0, |head| u32::from_le_bytes(*head));
                Self::Records(4 + head as usize)
            }
            Tag::PutTopic
            | Tag::DeleteTopic
            | Tag::PutGroup
            | Tag::DeleteGroup
            | Tag::CommitOffsets
            | Tag::LockQueues
            | Tag::UnlockQueues
            | Tag::PutKv
            | Tag::DeleteKv
            | Tag::ChangeTopic
            | Tag::ChangeGroup
            | Tag::RaiseLevel
            | Tag::RecallTimer
            | Tag::SetUser
            | Tag::SubscribeLite
            | Tag::ExpireLite
            | Tag::AdoptStarts
            | Tag::SetBroadcast
            | Tag::ChangeMoves
            | Tag::LeaveTopic
            | Tag::SkipBacklog
            | Tag::SettleOrdered
            | Tag::EndLane
            | Tag::ChangeSkipped
            | Tag::NameTopic
            | Tag::ChangeCatalog
            // The records of a pack were stored before, and stay as they are.
            | Tag::Pack
            | Tag::RaiseFloors
            | Tag::ForgetPacks
            | Tag::CheckTransactions
            | Tag::Pop
            | Tag::AckPops
            | Tag::ChangePop => Self::Nothing,
        }
    }
}

/// Sets the store time of every record in an encoded command. `None` if the command is malformed, which
/// `Command::encode` never produces; apply would reject its records.
fn stamp_records(command: &mut [u8], store_timestamp_ms: u64) -> Option<()> {
    let RawCommand { tag, body, .. } = RawCommand::read(&mut Reader::new(command)).ok()?;
    let end = COMMAND_HEAD_BYTES + body.len();
    let command = &mut command[..end];
    let mut list = match Held::by(tag, command.get(COMMAND_HEAD_BYTES..)?) {
        Held::Nothing => return Some(()),
        Held::Record(position) => {
            stamp(
                command.get_mut(COMMAND_HEAD_BYTES + position..)?,
                store_timestamp_ms,
            );
            return Some(());
        }
        Held::Records(position) => command.get_mut(COMMAND_HEAD_BYTES + position + 4..)?,
    };
    while !list.is_empty() {
        let (head, rest) = list.split_at_mut_checked(RECORD_HEAD_BYTES)?;
        let length = u32::from_le_bytes(*head.last_chunk()?) as usize;
        let (record, rest) = rest.split_at_mut_checked(length)?;
        stamp(record, store_timestamp_ms);
        list = rest;
    }
    Some(())
}

/// End of the storeTimestamp field in a record with an IPv6 born host. Unit: bytes.
const STORE_TIMESTAMP_END_MAX: usize = 76;

/// Sets the store time of one record. Leaves bytes that are too short for apply to reject.
fn stamp(record: &mut [u8], store_timestamp_ms: u64) {
    if record.len() >= STORE_TIMESTAMP_END_MAX {
        patch_store_timestamp(record, store_timestamp_ms);
    }
}
