//! Frames between brokers: bytes <-> Raft messages. No sockets here.
//!
//! ```text
//! +------------------+--------+-----------------------------+
//! | length u32 BE    | kind   | body, integers little endian|
//! | of kind and body | u8     |                             |
//! +------------------+--------+-----------------------------+
//! ```
//! The first frame of a connection is a hello (JSON) that names cluster, group, node and channel;
//! the acceptor answers with a hello result, and closes the connection when they do not match.
//! Members with a secret exchange a challenge and a proof in between (`peer/proof.rs`).
//! [`checksum`] says how frames are protected.

pub(crate) mod checksum;
mod outgoing;
mod requests;

use std::{borrow::Cow, io};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use openraft::{
    EntryPayload,
    raft::{AppendEntriesRequest, AppendError, AppendResult},
    vote::leader_id_std,
};
use raftmq_remoting::limits::FRAME_BYTES_MAX;
use serde::{Deserialize, Serialize};

pub(crate) use self::outgoing::Outgoing;
pub(crate) use self::requests::{
    decode_snapshot_begin, decode_transfer, decode_vote, decode_vote_only, decode_vote_result,
    encode_snapshot_begin, encode_transfer, encode_vote, encode_vote_only, encode_vote_result,
};
use super::types::{Batch, Entry, LogId, TypeConfig, Vote, decode_membership, encode_membership};

/// Maximum size of a frame between brokers. Unit: bytes. An append request carries at most 1 MiB of
/// small entries or one entry, which may have up to 64 MiB in the log. Each kind has its own limit,
/// see [`Kind::bytes_max`].
pub(crate) const PEER_FRAME_BYTES_MAX: usize = 80 << 20;
/// Maximum size of a hello, and of its answer: names of a cluster and a group, two incarnations, a sentence.
const HELLO_BYTES_MAX: usize = 16 << 10;
/// Maximum size of a frame with fixed fields, or with a sentence.
const SMALL_BYTES_MAX: usize = 16 << 10;
/// Maximum size of a frame that carries a chunk of 1 MiB, with its header.
const PIECE_BYTES_MAX: usize = (1 << 20) + SMALL_BYTES_MAX;
/// Maximum size of a frame that carries a client's frame, with id, deadline and address.
const FORWARD_BYTES_MAX: usize = FRAME_BYTES_MAX + SMALL_BYTES_MAX;
/// Version of these frames; both ends must speak the same.
pub(crate) const WIRE_VERSION: u32 = 1;
/// Stands for any node that listens at the address. Node ids are 1 or more.
pub(crate) const ANY_NODE: u64 = 0;

/// Kind of a frame. The numbers are stable: brokers of neighbouring versions talk to each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::FromRepr)]
#[repr(u8)]
pub(crate) enum Kind {
    /// First frame from the connecting side.
    Hello = 1,
    /// Answer to a hello.
    HelloResult = 2,
    /// Append entries, or a heartbeat.
    Append = 3,
    /// Answer to an append; answers come in the order of the requests.
    AppendResult = 4,
    /// Request for a vote.
    Vote = 5,
    /// Question whether a vote would be granted.
    PreVote = 6,
    /// Answer to both.
    VoteResult = 7,
    /// The leader asks a node to take over.
    Transfer = 8,
    /// Answer to a transfer request.
    TransferResult = 9,
    /// Start of a snapshot: vote, length. Chunks follow only after the answer.
    SnapshotBegin = 10,
    /// A chunk of a snapshot.
    SnapshotChunk = 11,
    /// Answer to the whole snapshot.
    SnapshotResult = 12,
    /// A client's request, forwarded to the leader.
    Forward = 13,
    /// The leader's answer.
    ForwardResult = 14,
    /// Request for a range of the log that is damaged on the requesting node.
    Range = 15,
    /// Answer with bytes of a range.
    RangeResult = 16,
    /// Question to the leader where its log ends and what it counts as acknowledged.
    LogEnd = 17,
    /// The leader's answer.
    LogEndResult = 18,
    /// Reading of the leader's clock, on connections for forwarded requests.
    ForwardClock = 19,
    /// Answer to the start of a snapshot: the chunks may follow.
    SnapshotReady = 20,
    /// Question of the leader whether a node may lead.
    MayLead = 21,
    /// Answer whether the node may lead.
    MayLeadResult = 22,
    /// Request for part of a checkpoint that stands after a damaged range.
    Checkpoint = 23,
    /// Answer with part of a checkpoint.
    CheckpointResult = 24,
    /// The acceptor's nonce, after a hello with a nonce.
    Challenge = 25,
    /// The connecting side's signatures.
    Proof = 26,
}

impl Kind {
    /// Returns the maximum size of a frame of this kind, without its length field. Unit: bytes.
    const fn bytes_max(self) -> usize {
        match self {
            Kind::Append => PEER_FRAME_BYTES_MAX,
            Kind::Hello | Kind::HelloResult | Kind::Challenge | Kind::Proof => HELLO_BYTES_MAX,
            Kind::SnapshotChunk | Kind::RangeResult | Kind::CheckpointResult => PIECE_BYTES_MAX,
            Kind::Forward | Kind::ForwardResult => FORWARD_BYTES_MAX,
            Kind::AppendResult
            | Kind::Vote
            | Kind::PreVote
            | Kind::VoteResult
            | Kind::Transfer
            | Kind::TransferResult
            | Kind::SnapshotBegin
            | Kind::SnapshotResult
            | Kind::Range
            | Kind::LogEnd
            | Kind::LogEndResult
            | Kind::ForwardClock
            | Kind::SnapshotReady
            | Kind::MayLead
            | Kind::MayLeadResult
            | Kind::Checkpoint => SMALL_BYTES_MAX,
        }
    }
}

/// Purpose of a connection. Each has its own, so that a large append never delays a heartbeat or a
/// vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Channel {
    /// Pipelined append stream.
    Append,
    Heartbeat,
    /// Votes, transfers and snapshots.
    Control,
    /// Client requests on their way to the leader.
    Forward,
    /// Ranges of the log, and checkpoints, for a node whose own are damaged. Needs no Raft on either
    /// side.
    Repair,
}

impl Channel {
    /// Returns whether the node that connects must have the disk that the membership known here names.
    /// Entries and snapshots are accepted from any leader: its voters have checked it, and a follower
    /// that is behind may know an older disk of its id. Requests for votes are checked one by one.
    pub(crate) fn is_for_members_only(self) -> bool {
        matches!(self, Self::Forward | Self::Repair)
    }
}

/// Introduction of the connecting side.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Hello {
    pub version: u32,
    pub cluster: String,
    pub group: String,
    pub from: u64,
    /// Id of the node that the sender wants to reach, or [`ANY_NODE`].
    pub to: u64,
    pub channel: Channel,
    /// Incarnation of the sender's data folder; empty = a version that has none.
    #[serde(default)]
    pub incarnation: String,
    /// Incarnation that the sender's membership names for `to`; empty = none.
    #[serde(default)]
    pub(crate) expects: String,
    /// Address at which the sender listens, by its own membership; empty = it knows none, or is of a
    /// version that does not tell.
    #[serde(default)]
    pub address: String,
    /// Highest feature level the sender understands; 0 = a version that does not tell.
    #[serde(default)]
    pub level: u8,
    /// Formation id of the sender's log, see [`raftmq_state::State::formation`]; empty = not applied
    /// yet. `None` = a version that does not tell, or a node that has not opened its log.
    #[serde(default)]
    pub formation: Option<String>,
    /// CRC of the first entry of the sender's log, see [`super::first_entry`]; `None` = unknown.
    #[serde(default)]
    pub first_entry: Option<u32>,
    /// Makes the acceptor's proof fresh; empty = the sender has no secret.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub nonce: String,
}

/// Answer to the hello of a sender that tells its incarnation. Others get an empty body, or the
/// refusal as plain text.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct HelloAnswer {
    /// Incarnation of the acceptor's data folder; empty = a version that has none.
    pub incarnation: String,
    /// Why the connection is refused; empty = it is accepted.
    pub refusal: String,
    /// Highest feature level the acceptor understands; 0 = a version that does not tell.
    #[serde(default)]
    pub level: u8,
    /// Formation id of the acceptor's log, as in [`Hello::formation`].
    #[serde(default)]
    pub formation: Option<String>,
    /// As [`Hello::first_entry`].
    #[serde(default)]
    pub first_entry: Option<u32>,
    /// The acceptor's signatures, once the sender has proved its secret.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub signatures: Vec<String>,
    /// Whether the sender is refused for its secret or its address.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_stranger: bool,
}

/// Returns the error for a frame whose body does not match its kind.
pub(crate) fn malformed(what: &str) -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidData,
        format!("decode {what} frame from a peer"),
    )
}

/// Appends a frame with the body that `body` writes.
pub(crate) fn put_frame(out: &mut BytesMut, kind: Kind, body: impl FnOnce(&mut BytesMut)) {
    let start = out.len();
    out.put_u32(0);
    out.put_u8(kind as u8);
    body(out);
    let length = u32::try_from(out.len() - start - 4).expect("a peer frame is below 4 GiB");
    if let Some(slot) = out.get_mut(start..start + 4) {
        slot.copy_from_slice(&length.to_be_bytes());
    }
}

/// Removes and returns one whole frame from `buffer`; `None` = more bytes are needed.
///
/// # Errors
/// When no broker sends such a length or kind: the connection must be closed.
pub(crate) fn take_frame(buffer: &mut BytesMut) -> Result<Option<(Kind, Bytes)>, io::Error> {
    let Some((length, kind)) = head(buffer)? else {
        return Ok(None);
    };
    if buffer.len() < 4 + length {
        return Ok(None);
    }
    buffer.advance(4);
    let mut frame = buffer.split_to(length).freeze();
    frame.advance(1);
    Ok(Some((kind, frame)))
}

/// Returns length and kind of the frame at the start of `buffer`; `None` = more bytes are needed.
/// These five bytes are checked before any of the body is kept.
fn head(buffer: &[u8]) -> Result<Option<(usize, Kind)>, io::Error> {
    let Some([prefix @ .., kind]) = buffer.first_chunk::<5>() else {
        return Ok(None);
    };
    let length = u32::from_be_bytes(*prefix) as usize;
    let kind = Kind::from_repr(*kind).ok_or_else(|| malformed("unknown"))?;
    if length == 0 || length > kind.bytes_max() {
        return Err(malformed("oversized or empty"));
    }
    Ok(Some((length, kind)))
}

/// Checks that the bytes received so far may be the start of a hello, or of its answer.
///
/// # Errors
/// When it is another frame.
pub(crate) fn check_introduction(buffer: &[u8]) -> Result<(), io::Error> {
    match head(buffer)? {
        None | Some((_, Kind::Hello | Kind::HelloResult | Kind::Challenge | Kind::Proof)) => Ok(()),
        Some(_) => Err(malformed("uninvited")),
    }
}

/// Returns how many bytes the frame at the start of `buffer` still lacks, by the length that the
/// sender announced; 0 while that is unknown.
pub(crate) fn missing_bytes(buffer: &[u8]) -> usize {
    match head(buffer) {
        Ok(Some((length, _))) => (4 + length).saturating_sub(buffer.len()),
        Ok(None) | Err(_) => 0,
    }
}

pub(super) fn put_vote(out: &mut BytesMut, vote: &Vote) {
    out.put_u64_le(vote.leader_id.term);
    out.put_u64_le(vote.leader_id.voted_for);
    out.put_u8(u8::from(vote.committed));
}

pub(super) fn get_vote(body: &mut Bytes) -> Option<Vote> {
    let term = body.try_get_u64_le().ok()?;
    let voted_for = body.try_get_u64_le().ok()?;
    let committed = body.try_get_u8().ok()? != 0;
    Some(Vote {
        leader_id: leader_id_std::LeaderId { term, voted_for },
        committed,
    })
}

pub(super) fn put_log_id(out: &mut BytesMut, id: Option<&LogId>) {
    out.put_u8(u8::from(id.is_some()));
    out.put_u64_le(id.map_or(0, |id| id.committed_leader_id().term));
    out.put_u64_le(id.map_or(0, LogId::index));
}

#[allow(clippy::option_option, reason = "outer: malformed; inner: no log id")]
pub(super) fn get_log_id(body: &mut Bytes) -> Option<Option<LogId>> {
    let present = body.try_get_u8().ok()? != 0;
    let term = body.try_get_u64_le().ok()?;
    let index = body.try_get_u64_le().ok()?;
    Some(present.then(|| LogId::new_term_index(term, index)))
}

/// Payload kinds inside an append request. Stable.
const BLANK: u8 = 0;
const NORMAL: u8 = 1;
const MEMBERSHIP: u8 = 2;

/// Size of an append frame without its length field and entries: kind, vote, two log ids, count.
const APPEND_HEAD_BYTES: usize = 1 + 3 * 17 + 4;
/// Size of an entry without its payload: term, index, kind, count, length.
const ENTRY_HEAD_BYTES: usize = 8 + 8 + 1 + 4 + 4;

/// Returns the kind of an entry, its number of commands, and its payload.
fn content(entry: &Entry) -> Result<(u8, u32, Cow<'_, Bytes>), io::Error> {
    Ok(match &entry.payload {
        EntryPayload::Blank => (BLANK, 0, Cow::Owned(Bytes::new())),
        EntryPayload::Normal(batch) => {
            assert!(!batch.is_bookmark, "a follower would store an empty entry");
            (NORMAL, batch.count, Cow::Borrowed(&batch.payload))
        }
        EntryPayload::Membership(members) => {
            (MEMBERSHIP, 1, Cow::Owned(encode_membership(members)?))
        }
    })
}

fn put_entry_head(out: &mut BytesMut, entry: &Entry, (kind, count, length): (u8, u32, usize)) {
    out.put_u64_le(entry.log_id.committed_leader_id().term);
    out.put_u64_le(entry.log_id.index());
    out.put_u8(kind);
    out.put_u32_le(count);
    out.put_u32_le(u32::try_from(length).unwrap_or(u32::MAX));
}

fn get_entry(body: &mut Bytes) -> Option<Entry> {
    let term = body.try_get_u64_le().ok()?;
    let index = body.try_get_u64_le().ok()?;
    let kind = body.try_get_u8().ok()?;
    let count = body.try_get_u32_le().ok()?;
    let length = body.try_get_u32_le().ok()? as usize;
    if body.len() < length {
        return None;
    }
    let payload = body.split_to(length);
    let payload = match kind {
        BLANK => EntryPayload::Blank,
        NORMAL => EntryPayload::Normal(Batch::new(payload, count)),
        MEMBERSHIP => EntryPayload::Membership(decode_membership(&payload).ok()?),
        _ => return None,
    };
    Some(Entry {
        log_id: LogId::new_term_index(term, index),
        payload,
    })
}

fn put_append_head(out: &mut BytesMut, request: &AppendEntriesRequest<TypeConfig>) {
    put_vote(out, &request.vote);
    put_log_id(out, request.prev_log_id.as_ref());
    put_log_id(out, request.leader_commit.as_ref());
    out.put_u32_le(u32::try_from(request.entries.len()).unwrap_or(u32::MAX));
}

/// Returns the checksum of the body of an append request, see [`checksum`].
pub(crate) fn append_checksum(
    request: &AppendEntriesRequest<TypeConfig>,
) -> Result<u32, io::Error> {
    let entries_bytes = request.entries.len() * (ENTRY_HEAD_BYTES + 4);
    let mut out = BytesMut::with_capacity(APPEND_HEAD_BYTES + entries_bytes);
    put_append_head(&mut out, request);
    for entry in &request.entries {
        let (kind, count, payload) = content(entry)?;
        put_entry_head(&mut out, entry, (kind, count, payload.len()));
        out.put_u32_le(match &entry.payload {
            EntryPayload::Normal(batch) => batch.crc,
            EntryPayload::Blank | EntryPayload::Membership(_) => crc32c::crc32c(&payload),
        });
    }
    Ok(crc32c::crc32c(&out))
}

/// Appends the frame of an append request or heartbeat, with its checksums if `is_checked`.
pub(crate) fn put_append(
    frames: &mut Outgoing,
    request: &AppendEntriesRequest<TypeConfig>,
    is_checked: bool,
) -> Result<(), io::Error> {
    let mut length = APPEND_HEAD_BYTES;
    for entry in &request.entries {
        length += ENTRY_HEAD_BYTES + content(entry)?.2.len();
    }
    let length = u32::try_from(length).map_err(io::Error::other)?;
    let mut head = [Kind::Append as u8; checksum::HEAD_BYTES];
    head[..4].copy_from_slice(&length.to_be_bytes());
    let out = &mut frames.end;
    out.reserve(checksum::PREFIX_BYTES + 4 + APPEND_HEAD_BYTES);
    if is_checked {
        checksum::put_prefix(out, &head, append_checksum(request)?);
    }
    out.put_slice(&head);
    put_append_head(out, request);
    for entry in &request.entries {
        let (kind, count, payload) = content(entry)?;
        put_entry_head(&mut frames.end, entry, (kind, count, payload.len()));
        frames.put_payload(&payload);
    }
    Ok(())
}

/// Encodes the frame of an append request in one piece.
pub(crate) fn encode_append(
    request: &AppendEntriesRequest<TypeConfig>,
) -> Result<Bytes, io::Error> {
    let mut frame = Outgoing::default();
    put_append(&mut frame, request, false)?;
    Ok(frame.copy_to_bytes(frame.remaining()))
}

/// Decodes an append request from the body of its frame; payloads are slices of `body`.
pub(crate) fn decode_append(
    mut body: Bytes,
) -> Result<AppendEntriesRequest<TypeConfig>, io::Error> {
    let body = &mut body;
    let mut decode = || {
        let vote = get_vote(body)?;
        let prev_log_id = get_log_id(body)?;
        let leader_commit = get_log_id(body)?;
        let count = body.try_get_u32_le().ok()?;
        let mut entries = Vec::new();
        for _ in 0..count {
            entries.push(get_entry(body)?);
        }
        Some(AppendEntriesRequest {
            vote,
            prev_log_id,
            entries,
            leader_commit,
        })
    };
    decode().ok_or_else(|| malformed("append"))
}

/// The answer to one append request.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct AppendAnswer {
    pub result: AppendResult<TypeConfig>,
    /// Whether the follower has accepted the request, and no client waits there for the next commit.
    pub(crate) is_unwatched: bool,
}

impl From<AppendResult<TypeConfig>> for AppendAnswer {
    fn from(result: AppendResult<TypeConfig>) -> Self {
        Self {
            result,
            is_unwatched: false,
        }
    }
}

/// Appends the frame of the answer to one append request.
pub(crate) fn put_append_result(out: &mut BytesMut, answer: &AppendAnswer) {
    put_frame(out, Kind::AppendResult, |out| match &answer.result {
        Ok(matched) => {
            out.put_u8(if answer.is_unwatched { 3 } else { 0 });
            put_log_id(out, matched.as_ref());
        }
        // The frame has no room for the hint. Without one, the leader searches for the last entry that matches.
        Err(AppendError::Conflict { log_id, hint: _ }) => {
            out.put_u8(1);
            put_log_id(out, Some(log_id));
        }
        Err(AppendError::HigherVote(vote)) => {
            out.put_u8(2);
            put_vote(out, vote);
        }
    });
}

/// Decodes the answer to an append request from the body of its frame.
pub(crate) fn decode_append_result(mut body: Bytes) -> Result<AppendAnswer, io::Error> {
    let body = &mut body;
    let mut decode = || {
        let kind = body.try_get_u8().ok()?;
        let result = match kind {
            0 | 3 => Ok(get_log_id(body)?),
            1 => Err(AppendError::Conflict {
                log_id: get_log_id(body)??,
                hint: None,
            }),
            2 => Err(AppendError::HigherVote(get_vote(body)?)),
            _ => return None,
        };
        Some(AppendAnswer {
            result,
            is_unwatched: kind == 3,
        })
    };
    decode().ok_or_else(|| malformed("append result"))
}

/// Encodes a frame of any kind with a ready body.
pub(crate) fn encode_raw(kind: Kind, body: &[u8]) -> Bytes {
    let mut out = BytesMut::with_capacity(5 + body.len());
    put_frame(&mut out, kind, |out| out.extend_from_slice(body));
    out.freeze()
}

#[cfg(test)]
#[path = "wire_test.rs"]
mod tests;
