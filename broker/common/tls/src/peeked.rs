//! Looks at the first bytes of a connection, and leaves them for whoever serves it.

use std::{
    fmt, io,
    pin::Pin,
    task::{Context, Poll},
};

use raftmq_host::net::Stream;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, ReadBuf};

/// The first byte of TLS. A frame that began with it would be longer than any limit.
const HANDSHAKE_RECORD: u8 = 0x16;
/// Size of one look. Unit: bytes.
const PEEK_BYTES: usize = 256;

/// Whether a connection has TLS. Every request of the HTTP port has this as an extension.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Transport {
    Plain,
    Tls,
}

/// A stream that can be read ahead. Its methods are cancel-safe, and their callers set the deadline.
pub struct Peeked {
    ahead: Vec<u8>,
    stream: Stream,
}

impl fmt::Debug for Peeked {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Peeked").finish_non_exhaustive()
    }
}

impl Peeked {
    #[must_use]
    pub fn new(stream: Stream) -> Self {
        Self {
            ahead: Vec::new(),
            stream,
        }
    }

    /// Returns at least the next `bytes` bytes. Fails if the stream ends before.
    pub async fn peek(&mut self, bytes: usize) -> io::Result<&[u8]> {
        while self.ahead.len() < bytes {
            self.ahead.reserve(PEEK_BYTES);
            if self.stream.read_buf(&mut self.ahead).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        Ok(&self.ahead)
    }

    /// Drops bytes that [`Self::peek`] has returned.
    pub fn consume(&mut self, bytes: usize) {
        self.ahead = self.ahead.split_off(bytes);
    }

    /// Waits for the next byte, and returns what it begins.
    pub async fn transport(&mut self) -> io::Result<Transport> {
        Ok(match self.peek(1).await? {
            [HANDSHAKE_RECORD, ..] => Transport::Tls,
            _ => Transport::Plain,
        })
    }
}

impl AsyncRead for Peeked {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.ahead.is_empty() {
            return Pin::new(&mut self.stream).poll_read(context, buffer);
        }
        let bytes = self.ahead.len().min(buffer.remaining());
        buffer.put_slice(&self.ahead[..bytes]);
        self.consume(bytes);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Peeked {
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
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match slices {
            // rustls writes every record this way, and `send` is a cheaper system call than `writev`.
            [record] => self.poll_write(context, record),
            _ => Pin::new(&mut self.stream).poll_write_vectored(context, slices),
        }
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
