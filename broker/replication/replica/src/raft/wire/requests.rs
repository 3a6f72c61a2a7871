//! Encoding of votes, leadership transfers and snapshots.

use std::io;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use openraft::raft::{TransferLeaderRequest, VoteRequest, VoteResponse};

use super::{Kind, get_log_id, get_vote, malformed, put_frame, put_log_id, put_vote};
use crate::raft::types::{TypeConfig, Vote};

/// Encodes a vote or pre-vote request.
pub(crate) fn encode_vote(kind: Kind, request: &VoteRequest<TypeConfig>) -> Bytes {
    let mut out = BytesMut::with_capacity(64);
    put_frame(&mut out, kind, |out| {
        put_vote(out, &request.vote);
        put_log_id(out, request.last_log_id.as_ref());
        out.put_u8(u8::from(request.leadership_transfer_from.is_some()));
    });
    out.freeze()
}

/// Decodes a vote request from the body of its frame.
///
/// The frame tells whether the election is a leadership transfer, but not from which leader. So a transfer counts as
/// one from `followed`, the vote of the receiver, and ends the lease of that leader. No read relies on a lease.
pub(crate) fn decode_vote(
    mut body: Bytes,
    followed: Vote,
) -> Result<VoteRequest<TypeConfig>, io::Error> {
    let body = &mut body;
    let mut decode = || {
        let mut request = VoteRequest::new(get_vote(body)?, get_log_id(body)?);
        let is_transfer = body.try_get_u8().ok()? != 0;
        request.leadership_transfer_from = is_transfer.then_some(followed);
        Some(request)
    };
    decode().ok_or_else(|| malformed("vote"))
}

/// Encodes the answer to a vote request.
pub(crate) fn encode_vote_result(response: &VoteResponse<TypeConfig>) -> Bytes {
    let mut out = BytesMut::with_capacity(64);
    put_frame(&mut out, Kind::VoteResult, |out| {
        put_vote(out, &response.vote);
        put_log_id(out, response.last_log_id.as_ref());
        out.put_u8(u8::from(response.vote_granted));
    });
    out.freeze()
}

/// Decodes the answer to a vote request from the body of its frame.
pub(crate) fn decode_vote_result(mut body: Bytes) -> Result<VoteResponse<TypeConfig>, io::Error> {
    let body = &mut body;
    let mut decode = || {
        let vote = get_vote(body)?;
        let last_log_id = get_log_id(body)?;
        Some(VoteResponse::new(
            vote,
            last_log_id,
            body.try_get_u8().ok()? != 0,
        ))
    };
    decode().ok_or_else(|| malformed("vote result"))
}

/// Encodes a leader's request that a node takes over.
pub(crate) fn encode_transfer(request: &TransferLeaderRequest<TypeConfig>) -> Bytes {
    let mut out = BytesMut::with_capacity(64);
    put_frame(&mut out, Kind::Transfer, |out| {
        put_vote(out, request.from_leader());
        out.put_u64_le(*request.to_node_id());
        put_log_id(out, request.last_log_id());
    });
    out.freeze()
}

/// Decodes a transfer request from the body of its frame.
pub(crate) fn decode_transfer(
    mut body: Bytes,
) -> Result<TransferLeaderRequest<TypeConfig>, io::Error> {
    let body = &mut body;
    let mut decode = || {
        let from = get_vote(body)?;
        let to = body.try_get_u64_le().ok()?;
        Some(TransferLeaderRequest::new(from, to, get_log_id(body)?))
    };
    decode().ok_or_else(|| malformed("transfer"))
}

/// Encodes the announcement of a snapshot of `bytes` bytes from the leader that holds `vote`.
pub(crate) fn encode_snapshot_begin(vote: &Vote, bytes: u64) -> Bytes {
    let mut out = BytesMut::with_capacity(64);
    put_frame(&mut out, Kind::SnapshotBegin, |out| {
        put_vote(out, vote);
        out.put_u64_le(bytes);
    });
    out.freeze()
}

/// Decodes vote and length of an announced snapshot.
pub(crate) fn decode_snapshot_begin(mut body: Bytes) -> Result<(Vote, u64), io::Error> {
    let body = &mut body;
    let mut decode = || Some((get_vote(body)?, body.try_get_u64_le().ok()?));
    decode().ok_or_else(|| malformed("snapshot"))
}

/// Encodes a frame that contains only a vote, such as the answer to a snapshot.
pub(crate) fn encode_vote_only(kind: Kind, vote: &Vote) -> Bytes {
    let mut out = BytesMut::with_capacity(32);
    put_frame(&mut out, kind, |out| put_vote(out, vote));
    out.freeze()
}

/// Decodes the vote from the body of such a frame.
pub(crate) fn decode_vote_only(mut body: Bytes) -> Result<Vote, io::Error> {
    get_vote(&mut body).ok_or_else(|| malformed("vote"))
}
