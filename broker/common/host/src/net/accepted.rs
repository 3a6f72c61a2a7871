//! An accepted connection that is reset when the process dies, and closed in order otherwise.
//!
//! Java clients before 5.0 take no notice of an orderly close: a request that is in flight waits for its timeout, and then
//! has no time left for a retry. After a reset it fails at once.

use std::{
    io::{self, IoSlice},
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use socket2::SockRef;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
};

pub(super) struct AcceptedStream {
    stream: TcpStream,
    /// Whether it is reset when it is dropped too, unless it was shut down: a relay passes on the death of a process.
    is_relayed: bool,
}

impl AcceptedStream {
    pub(super) fn new(stream: TcpStream, is_relayed: bool) -> Self {
        // These fail when the peer has reset the connection already, which its first read reports.
        let _ = stream.set_nodelay(true);
        let _ = SockRef::from(&stream).set_linger(Some(Duration::ZERO));
        Self { stream, is_relayed }
    }

    /// Lets the system send what is left after the socket is closed.
    fn end_in_order(&self) {
        let _ = SockRef::from(&self.stream).set_linger(None);
    }
}

impl Drop for AcceptedStream {
    fn drop(&mut self) {
        if !self.is_relayed {
            self.end_in_order();
        }
    }
}

impl AsyncRead for AcceptedStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl AsyncWrite for AcceptedStream {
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
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.end_in_order();
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
