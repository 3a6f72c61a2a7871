//! Masks the `:authority` of every call before `h2` reads it.
//!
//! Clients built on gRPC's C core, as Python's is, send their whole list of endpoints there, such as
//! `10.0.0.1:8081,10.0.0.2:8081`. `h2` resets a stream whose authority is not that of a URI, and has no setting for it.
//! The broker has no use for the value, so it is overwritten in the read buffer. No length changes, nothing is held
//! back, and whatever else is malformed is left for `h2` to refuse.

mod fields;
#[cfg(test)]
mod tests;

use std::{
    io::{self, IoSlice},
    mem,
    pin::Pin,
    task::{Context, Poll, ready},
};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use self::fields::Fields;

/// Source of these: RFC 9113, sections 3.4, 4.1, 6.2 and 6.10.
const PREFACE_BYTES: usize = 24;
const HEAD_BYTES: usize = 9;
const PRIORITY_BYTES: usize = 5;
const HEADERS: u8 = 0x1;
const CONTINUATION: u8 = 0x9;
const PADDED: u8 = 0x8;
const PRIORITY: u8 = 0x20;

/// The server's end of an HTTP/2 connection, from its first byte.
pub(super) struct AnyAuthority<S> {
    stream: S,
    frames: FrameScanner,
}

impl<S> AnyAuthority<S> {
    pub(super) fn new(stream: S) -> Self {
        let frames = FrameScanner {
            before: PREFACE_BYTES,
            ..FrameScanner::default()
        };
        Self { stream, frames }
    }
}

/// Finds the header blocks among the frames.
///
/// ```text
/// length u24 | type u8 | flags u8 | stream u32 | [pad length u8] | [priority, 5 bytes] | fragment | [padding]
/// ```
#[derive(Default)]
struct FrameScanner {
    /// The start of the next frame, up to its pad length.
    head: [u8; HEAD_BYTES + 1],
    head_bytes: usize,
    /// What is left of the current frame: before its fragment of a header block, of that, and after it. Unit: bytes.
    before: usize,
    fragment: usize,
    after: usize,
    fields: Fields,
}

impl FrameScanner {
    fn mask(&mut self, mut bytes: &mut [u8]) {
        loop {
            take(&mut bytes, &mut self.before);
            self.fields.mask(take(&mut bytes, &mut self.fragment));
            take(&mut bytes, &mut self.after);
            if bytes.is_empty() {
                return;
            }
            let mut missing = HEAD_BYTES.saturating_sub(self.head_bytes).max(1);
            let part = take(&mut bytes, &mut missing);
            self.head[self.head_bytes..][..part.len()].copy_from_slice(part);
            self.head_bytes += part.len();
            self.begin_frame();
        }
    }

    /// Does nothing until the head is complete.
    fn begin_frame(&mut self) {
        let [high, middle, low, kind, flags, .., pad_length] = self.head;
        let length = u32::from_be_bytes([0, high, middle, low]) as usize;
        let has = |flag| kind == HEADERS && flags & flag != 0;
        let is_padded = has(PADDED) && length > 0;
        if self.head_bytes < HEAD_BYTES + usize::from(is_padded) {
            return;
        }
        self.head_bytes = 0;
        let rest = length - usize::from(is_padded);
        let priority = if has(PRIORITY) { PRIORITY_BYTES } else { 0 };
        let padding = if is_padded { pad_length.into() } else { 0 };
        (self.before, self.fragment, self.after) = match rest.checked_sub(priority + padding) {
            Some(fragment) if matches!(kind, HEADERS | CONTINUATION) => {
                (priority, fragment, padding)
            }
            _ => (rest, 0, 0),
        };
    }
}

/// Splits off up to `wanted` bytes, and subtracts their number.
fn take<'a>(bytes: &mut &'a mut [u8], wanted: &mut usize) -> &'a mut [u8] {
    let count = bytes.len().min(*wanted);
    let (taken, rest) = mem::take(bytes).split_at_mut(count);
    *bytes = rest;
    *wanted -= count;
    taken
}

impl<S: AsyncRead + Unpin> AsyncRead for AnyAuthority<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let start = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(context, buffer))?;
        self.frames.mask(&mut buffer.filled_mut()[start..]);
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for AnyAuthority<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
