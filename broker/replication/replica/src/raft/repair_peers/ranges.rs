//! Serves ranges of the log to peers, and encodes them.

use std::{io, sync::Arc};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use raftmq_store::{RangeAnswer, RangeRequest, RangeSource};
use tokio::time::timeout;

use super::{ANSWER_TIMEOUT, IDLE_TIMEOUT, RANGE_BYTES_MAX, RepairSource, blocking};
use crate::raft::{
    peer::PeerConnection,
    repair_checkpoint,
    wire::{self, Kind},
};

/// Answers requests for ranges and checkpoints until the peer closes the connection, or sends
/// another frame, which is returned.
pub(crate) async fn serve_ranges(
    connection: &mut PeerConnection,
    source: &RepairSource,
) -> Result<Option<(Kind, Bytes)>, io::Error> {
    while let Some((kind, body)) = timeout(IDLE_TIMEOUT, connection.reader.next()).await?? {
        let frame = match kind {
            Kind::Range => read_range(source.ranges.clone(), decode_request(body)?).await,
            Kind::Checkpoint => {
                let wanted = repair_checkpoint::decode_request(body)?;
                let checkpoints = Arc::clone(&source.checkpoints);
                repair_checkpoint::read_part(checkpoints, wanted).await
            }
            _ => return Ok(Some((kind, body))),
        };
        timeout(ANSWER_TIMEOUT, connection.writer.send(&frame)).await??;
    }
    Ok(None)
}

async fn read_range(source: RangeSource, wanted: RangeRequest) -> Bytes {
    let answer = blocking(move || source.read(wanted, RANGE_BYTES_MAX)).await;
    let answer = answer.unwrap_or_else(|error| {
        tracing::warn!(%error, "failed to read a range of the log for a peer");
        RangeAnswer::Missing
    });
    encode_answer(&answer)
}

pub(crate) fn encode_request(wanted: RangeRequest) -> Bytes {
    let mut out = BytesMut::with_capacity(32);
    wire::put_frame(&mut out, Kind::Range, |out| {
        out.put_u64_le(wanted.physical);
        out.put_u32_le(wanted.previous_crc);
        out.put_u32_le(wanted.skip);
    });
    out.freeze()
}

pub(crate) fn decode_request(mut body: Bytes) -> Result<RangeRequest, io::Error> {
    let body = &mut body;
    let mut decode = || {
        Some(RangeRequest {
            physical: body.try_get_u64_le().ok()?,
            previous_crc: body.try_get_u32_le().ok()?,
            skip: body.try_get_u32_le().ok()?,
        })
    };
    decode().ok_or_else(|| wire::malformed("range"))
}

pub(crate) fn encode_answer(answer: &RangeAnswer) -> Bytes {
    let (status, bytes): (u8, &[u8]) = match answer {
        RangeAnswer::Bytes(bytes) => (0, bytes),
        RangeAnswer::Different => (1, &[]),
        RangeAnswer::Missing => (2, &[]),
        RangeAnswer::Purged => (3, &[]),
        RangeAnswer::Behind => (4, &[]),
    };
    let mut out = BytesMut::with_capacity(8 + bytes.len());
    wire::put_frame(&mut out, Kind::RangeResult, |out| {
        out.put_u8(status);
        out.extend_from_slice(bytes);
    });
    out.freeze()
}

pub(crate) fn decode_answer(mut body: Bytes) -> Result<RangeAnswer, io::Error> {
    match body.try_get_u8() {
        Ok(0) if !body.is_empty() && body.len() <= RANGE_BYTES_MAX => Ok(RangeAnswer::Bytes(body)),
        Ok(1) => Ok(RangeAnswer::Different),
        Ok(2) => Ok(RangeAnswer::Missing),
        Ok(3) => Ok(RangeAnswer::Purged),
        Ok(4) => Ok(RangeAnswer::Behind),
        _ => Err(wire::malformed("range result")),
    }
}
