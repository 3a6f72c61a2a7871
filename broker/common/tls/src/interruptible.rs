//! Ends a connection whose owner knows nothing of TLS, once the settings no longer allow it.

use std::{
    fmt, io,
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use futures::future::BoxFuture;
use raftmq_host::net::Stream;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    time::sleep,
};

/// A stream that fails once a future has completed. That wakes the task that used it last.
pub struct Interruptible {
    open: Option<(Stream, BoxFuture<'static, ()>)>,
    linger: Option<Duration>,
}

impl fmt::Debug for Interruptible {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("Interruptible")
            .finish_non_exhaustive()
    }
}

impl Interruptible {
    pub fn new(stream: Stream, interrupt: impl Future<Output = ()> + Send + 'static) -> Self {
        Self {
            open: Some((stream, Box::pin(interrupt))),
            linger: None,
        }
    }

    /// Lets the other side see the end only this long after the interruption.
    pub(crate) fn lingering(mut self, time: Duration) -> Self {
        self.linger = Some(time);
        self
    }

    fn stream(&mut self, context: &mut Context<'_>) -> io::Result<Pin<&mut Stream>> {
        let ended = self
            .open
            .take_if(|(_, interrupt)| interrupt.as_mut().poll(context).is_ready());
        if let (Some((stream, _)), Some(linger)) = (ended, self.linger) {
            tokio::spawn(async move {
                sleep(linger).await;
                drop(stream);
            });
        }
        match &mut self.open {
            Some((stream, _)) => Ok(Pin::new(stream)),
            None => Err(io::Error::new(
                io::ErrorKind::ConnectionAborted,
                "the TLS settings have changed",
            )),
        }
    }
}

impl AsyncRead for Interruptible {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.stream(context)?.poll_read(context, buffer)
    }
}

impl AsyncWrite for Interruptible {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.stream(context)?.poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream(context)?.poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream(context)?.poll_shutdown(context)
    }
}
