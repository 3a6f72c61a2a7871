//! Frames: where a command begins and ends in a byte stream.
//!
//! ```text
//! | total length u32 | form u8, header length u24 | header ... | body ... |
//! ```
//! `total length` counts what follows it. All integers are big endian.

use bytes::{Buf, BufMut, Bytes, BytesMut};

pub use crate::limits::FRAME_BYTES_MAX;
use crate::{
    code::ResponseCode,
    command::{RemotingCommand, SerializeType},
    ext_fields::ExtFields,
    header::{self, HeaderDecodeError},
    limits::HEADER_BYTES_MAX,
};

/// Bytes of the total length field.
const LENGTH_BYTES: usize = 4;
/// Bytes of the form and header length field.
const MARK_BYTES: usize = 4;

/// The byte stream cannot be decoded any further. The connection has to be closed: the start of the
/// next frame is unknown, or the peer does not speak the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// The frame is longer than [`FRAME_BYTES_MAX`].
    #[error("a frame of {bytes} bytes is longer than {FRAME_BYTES_MAX}")]
    TooLong {
        /// Announced length, including the length field.
        bytes: u64,
    },
    /// The frame has no room for a header.
    #[error("a frame of {bytes} bytes has no room for a header")]
    TooShort {
        /// Announced length, including the length field.
        bytes: u64,
    },
    /// The header is longer than the frame or than [`HEADER_BYTES_MAX`].
    #[error("a header of {header_bytes} bytes does not fit a frame of {frame_bytes} bytes")]
    HeaderLength {
        /// Announced length of the header.
        header_bytes: usize,
        /// Length of the frame.
        frame_bytes: usize,
    },
    /// The form is neither JSON nor ROCKETMQ.
    #[error("unknown serialize type {number}")]
    UnknownSerializeType {
        /// The number of the form.
        number: u8,
    },
    /// The header cannot be read.
    #[error(transparent)]
    Header(#[from] HeaderDecodeError),
}

/// Lengths and header form from the first eight bytes of a frame.
#[derive(Clone, Copy, Debug)]
struct Mark {
    frame_bytes: usize,
    serialize: SerializeType,
    header_bytes: usize,
}

/// Returns the length of the frame at the start of `buffer`, including its length field, or `None`
/// when there are fewer than four bytes. Tells a reader how many bytes to wait for.
///
/// # Errors
/// [`FrameError::TooLong`] and [`FrameError::TooShort`].
#[inline]
pub fn frame_bytes(buffer: &[u8]) -> Result<Option<usize>, FrameError> {
    let Some(length) = buffer.first_chunk::<LENGTH_BYTES>() else {
        return Ok(None);
    };
    let claimed = u64::from(u32::from_be_bytes(*length)) + LENGTH_BYTES as u64;
    if claimed < (LENGTH_BYTES + MARK_BYTES) as u64 {
        return Err(FrameError::TooShort { bytes: claimed });
    }
    let bytes = usize::try_from(claimed)
        .ok()
        .filter(|bytes| *bytes <= FRAME_BYTES_MAX);
    bytes
        .map(Some)
        .ok_or(FrameError::TooLong { bytes: claimed })
}

#[inline]
fn read_mark(buffer: &[u8]) -> Result<Option<Mark>, FrameError> {
    let Some(frame_bytes) = frame_bytes(buffer)? else {
        return Ok(None);
    };
    let Some([number, high, middle, low]) = buffer
        .get(LENGTH_BYTES..)
        .and_then(<[u8]>::first_chunk::<MARK_BYTES>)
    else {
        return Ok(None);
    };
    let serialize = SerializeType::from_number(*number)
        .ok_or(FrameError::UnknownSerializeType { number: *number })?;
    let header_bytes = u32::from_be_bytes([0, *high, *middle, *low]) as usize;
    let room = frame_bytes - LENGTH_BYTES - MARK_BYTES;
    if header_bytes > room.min(HEADER_BYTES_MAX) {
        return Err(FrameError::HeaderLength {
            header_bytes,
            frame_bytes,
        });
    }
    Ok(Some(Mark {
        frame_bytes,
        serialize,
        header_bytes,
    }))
}

/// Lengths from the first bytes of a frame, checked against every limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Announced {
    /// Length of the frame, including its length field. Unit: bytes.
    pub frame_bytes: usize,
    /// Length of the part before the body. Unit: bytes.
    pub head_bytes: usize,
}

/// Returns the lengths of the frame at the start of `buffer`, or `None` when there are fewer than eight bytes.
///
/// # Errors
/// [`FrameError`] for everything but the content of the header.
#[inline]
pub fn announced(buffer: &[u8]) -> Result<Option<Announced>, FrameError> {
    let mark = read_mark(buffer)?;
    Ok(mark.map(|mark| Announced {
        frame_bytes: mark.frame_bytes,
        head_bytes: LENGTH_BYTES + MARK_BYTES + mark.header_bytes,
    }))
}

/// Decodes the command at the start of `buffer` without its body, or returns `None` when more bytes
/// are needed. Consumes nothing. Lets a reader answer a frame that it has no memory for.
///
/// # Errors
/// [`FrameError`]
pub fn decode_head(buffer: &[u8]) -> Result<Option<RemotingCommand>, FrameError> {
    let Some(mark) = read_mark(buffer)? else {
        return Ok(None);
    };
    let header = buffer.get(LENGTH_BYTES + MARK_BYTES..);
    let header = header.and_then(|rest| rest.get(..mark.header_bytes));
    header.map(|header| decode_header(mark, header)).transpose()
}

/// Removes one command from the front of `buffer` and decodes it, or returns `None` when more bytes
/// are needed. Lengths are checked as soon as they arrive, before a frame of that length is
/// buffered. The body shares the memory of `buffer`.
///
/// # Errors
/// [`FrameError`]; the buffer cannot be used any further.
pub fn decode(buffer: &mut BytesMut) -> Result<Option<RemotingCommand>, FrameError> {
    let Some(mark) = read_mark(buffer)? else {
        return Ok(None);
    };
    if buffer.len() < mark.frame_bytes {
        return Ok(None);
    }
    let body_start = LENGTH_BYTES + MARK_BYTES + mark.header_bytes;
    let mut command = decode_header(mark, &buffer[LENGTH_BYTES + MARK_BYTES..body_start])?;
    buffer.advance(body_start);
    if body_start < mark.frame_bytes {
        command.body = buffer.split_to(mark.frame_bytes - body_start).freeze();
    }
    Ok(Some(command))
}

#[inline]
fn decode_header(mark: Mark, header: &[u8]) -> Result<RemotingCommand, FrameError> {
    Ok(match mark.serialize {
        SerializeType::Json => header::decode_json(header)?,
        SerializeType::RocketMq => header::decode_binary(header)?,
    })
}

/// Appends the whole frame of `command` to `out`.
pub fn encode(command: &RemotingCommand, out: &mut BytesMut) {
    encode_head(command, command.body.len(), out);
    out.extend_from_slice(&command.body);
}

/// Appends the frame of `command` up to its body, for a caller that then writes `body_bytes` bytes
/// of body itself. The body of `command` is ignored.
///
/// Names and remarks may come from untrusted input that arrived in the other header form or in a body. A header that
/// does not fit is therefore no panic: the command is sent without its fields, and its remark says why.
pub fn encode_head(command: &RemotingCommand, body_bytes: usize, out: &mut BytesMut) {
    let start = out.len();
    out.put_bytes(0, LENGTH_BYTES + MARK_BYTES);
    let fits = match command.serialize {
        SerializeType::Json => {
            header::encode_json(command, out);
            true
        }
        SerializeType::RocketMq => header::encode_binary(command, out),
    };
    let header_bytes = out.len() - start - LENGTH_BYTES - MARK_BYTES;
    if !fits || header_bytes > HEADER_BYTES_MAX {
        out.truncate(start);
        return encode_head(&without_fields(command), body_bytes, out);
    }
    let total = u32::try_from(MARK_BYTES + header_bytes + body_bytes);
    let total = total.expect("a body is far below 4 GiB");
    let mark = u32::from(command.serialize.number()) << 24
        | u32::try_from(header_bytes).expect("was just compared with its limit");
    out[start..start + LENGTH_BYTES].copy_from_slice(&total.to_be_bytes());
    out[start + LENGTH_BYTES..][..MARK_BYTES].copy_from_slice(&mark.to_be_bytes());
}

/// Returns the replacement for a command whose header does not fit. A response becomes an error.
fn without_fields(command: &RemotingCommand) -> RemotingCommand {
    let code = if command.is_response() {
        ResponseCode::SYSTEM_ERROR.0
    } else {
        command.code
    };
    RemotingCommand {
        code,
        language: command.language,
        version: command.version,
        opaque: command.opaque,
        flag: command.flag,
        remark: Some("the header is too long to be sent and was omitted".to_owned()),
        ext_fields: ExtFields::new(),
        serialize: command.serialize,
        body: Bytes::new(),
    }
}
