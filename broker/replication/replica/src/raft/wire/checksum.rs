//! Checksums between brokers. TCP's own miss one error in 65,536, and a proxy or a network card makes them anew.
//!
//! A hello and its answer end in the field `checksum`. Each further frame of the connection has
//! this prefix, little endian:
//!
//! ```text
//!   CRC-32C of the next 9 bytes u32 | checksum of the body u32 | length u32, kind u8, body
//! ```
//! The first CRC vouches for the length, so nobody waits for a frame that was never sent. The checksum of a body is
//! its CRC-32C. In an append request, each payload counts as its own CRC-32C, which the leader made when it proposed
//! the entry and which every log stores. So no payload is read a second time.

use std::io;

use bytes::{BufMut, BytesMut};
use crc32c::{crc32c, crc32c_append};
use raftmq_state::level::LEVEL_OF_PEERS;

/// Size of the prefix of a frame.
pub(crate) const PREFIX_BYTES: usize = 8;
/// Size of length and kind.
pub(super) const HEAD_BYTES: usize = 5;
/// Size of `,"checksum":"00000000"}`.
const FIELD_BYTES: usize = 23;

#[derive(Debug, thiserror::Error)]
#[error("bytes from a peer have changed on their way")]
struct Mismatch;

/// Returns the error for bytes that do not match their checksum.
pub(crate) fn mismatch() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, Mismatch)
}

pub(crate) fn is_mismatch(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|cause| cause.is::<Mismatch>())
}

/// Appends the prefix of a frame that begins with `head` and whose body has this checksum.
pub(super) fn put_prefix(out: &mut BytesMut, head: &[u8], checksum: u32) {
    out.put_u32_le(crc32c_append(crc32c(&checksum.to_le_bytes()), head));
    out.put_u32_le(checksum);
}

/// Appends the prefix of the first of these frames, which is no append request. Returns that frame, and the others.
pub(crate) fn put_first_prefix<'a>(out: &mut BytesMut, frames: &'a [u8]) -> (&'a [u8], &'a [u8]) {
    let length = frames.first_chunk().copied().map_or(0, u32::from_be_bytes);
    let (frame, others) = frames.split_at(frames.len().min(4 + length as usize));
    let (head, body) = frame.split_at(frame.len().min(HEAD_BYTES));
    put_prefix(out, head, crc32c(body));
    (frame, others)
}

/// Returns the checksum of the body of the frame whose prefix begins `buffer`; `None` = more bytes are needed.
///
/// # Errors
/// When prefix, length or kind have changed.
pub(crate) fn read_prefix(buffer: &[u8]) -> Result<Option<u32>, io::Error> {
    let Some([a, b, c, d, vouched @ ..]) = buffer.first_chunk::<{ PREFIX_BYTES + HEAD_BYTES }>()
    else {
        return Ok(None);
    };
    if crc32c(vouched) != u32::from_le_bytes([*a, *b, *c, *d]) {
        return Err(mismatch());
    }
    Ok(vouched.first_chunk().copied().map(u32::from_le_bytes))
}

fn field_of(json: &[u8]) -> String {
    format!(r#","checksum":"{:08x}"}}"#, crc32c(json))
}

/// Adds the field `checksum` to a JSON object that has other fields.
pub(crate) fn with_field(mut json: Vec<u8>) -> Vec<u8> {
    json.pop();
    json.extend_from_slice(field_of(&json).as_bytes());
    json
}

/// Checks the checksum at the end of a hello or an answer that tells this feature level.
///
/// # Errors
/// When it is wrong or missing. A release that is refused for its level may lack one, so that it is told the real cause.
pub(crate) fn check_field(json: &[u8], level: u8) -> Result<(), io::Error> {
    let (vouched, field) = json.split_at(json.len().saturating_sub(FIELD_BYTES));
    let has_field = || json.windows(10).any(|name| name == br#""checksum""#);
    match field == field_of(vouched).as_bytes() || level < LEVEL_OF_PEERS && !has_field() {
        true => Ok(()),
        false => Err(mismatch()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_flipped_bit_of_a_hello_passes() {
        let hello = with_field(br#"{"from":2,"level":21}"#.to_vec());
        check_field(&hello, 21).unwrap();
        assert!(serde_json::from_slice::<serde_json::Value>(&hello).is_ok());
        for bit in 0..8 * hello.len() {
            let mut changed = hello.clone();
            changed[bit / 8] ^= 1 << (bit % 8);
            let level = if changed[18..20] == *b"21" { 21 } else { 1 };
            assert!(check_field(&changed, level).is_err(), "bit {bit}");
        }
    }

    #[test]
    fn a_hello_of_an_earlier_release_has_no_checksum() {
        check_field(br#"{"from":2,"level":6}"#, 6).unwrap();
        assert!(check_field(br#"{"from":2,"level":21}"#, 21).is_err());
    }
}
