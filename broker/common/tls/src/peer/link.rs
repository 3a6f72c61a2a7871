//! An open connection between members. It can be closed from outside, also while its owner keeps it unused.

use std::{
    io,
    pin::Pin,
    sync::{Arc, OnceLock},
    task::{Context, Poll},
    time::Duration,
};

use futures::task::AtomicWaker;
use parking_lot::Mutex;
use raftmq_host::net::{Retirement, Stream};
use rustls::pki_types::CertificateDer;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    sync::watch,
    time::Instant,
};

use super::{identity::Identity, locked};

/// How long a retired link stays open for the requests in flight: as long as clients wait for an answer.
const GRACE: Duration = Duration::from_secs(3);

/// A certificate, followed by those of intermediate CAs.
pub(super) type Chain = Vec<CertificateDer<'static>>;

/// Which side has opened a link.
pub(super) enum Origin {
    Accepted,
    /// This side, to the node with that id, while `identity` was in force.
    Dialed {
        id: Option<u64>,
        identity: Arc<Identity>,
    },
}

pub(super) struct Link {
    /// Address of the other side.
    pub address: String,
    pub origin: Origin,
    /// What the other side has presented; `None` = plain text.
    pub chain: Option<Chain>,
    retired: watch::Sender<bool>,
    closes_at: OnceLock<Instant>,
    stream: Mutex<Option<Stream>>,
    reader: AtomicWaker,
    writer: AtomicWaker,
}

impl Link {
    pub(super) fn new(
        stream: Stream,
        address: String,
        origin: Origin,
        chain: Option<Chain>,
    ) -> Arc<Self> {
        Arc::new(Self {
            address,
            origin,
            chain,
            retired: watch::Sender::new(false),
            closes_at: OnceLock::new(),
            stream: Mutex::new(Some(stream)),
            reader: AtomicWaker::new(),
            writer: AtomicWaker::new(),
        })
    }

    pub(super) fn retirement(&self) -> Retirement {
        Retirement::new(self.retired.subscribe())
    }

    pub(super) fn is_retired(&self) -> bool {
        self.closes_at.get().is_some()
    }

    /// Asks the owner to replace this link.
    pub(super) fn retire(&self) {
        self.closes_at.get_or_init(|| Instant::now() + GRACE);
        self.retired.send_replace(true);
    }

    /// Closes a retired link whose time is over. Returns whether it is closed.
    pub(super) fn close_if_due(&self) -> bool {
        let is_due = self
            .closes_at
            .get()
            .is_some_and(|end| *end <= Instant::now());
        if is_due {
            *locked(&self.stream) = None;
            self.reader.wake();
            self.writer.wake();
        }
        is_due
    }

    fn poll<T>(
        &self,
        work: impl FnOnce(Pin<&mut Stream>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        match locked(&self.stream).as_mut() {
            Some(stream) => work(Pin::new(stream)),
            None => Poll::Ready(Err(io::Error::new(
                io::ErrorKind::ConnectionAborted,
                "the connection no longer fits the TLS settings",
            ))),
        }
    }
}

/// The owner's end of a link.
pub(super) struct LinkStream(pub Arc<Link>);

impl AsyncRead for LinkStream {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.0.reader.register(context.waker());
        match self.0.poll(|stream| stream.poll_read(context, buffer)) {
            // Members close without TLS's `close_notify`. Frames have lengths, so a cut one is noticed all the same.
            Poll::Ready(Err(error)) if error.kind() == io::ErrorKind::UnexpectedEof => {
                Poll::Ready(Ok(()))
            }
            other => other,
        }
    }
}

impl AsyncWrite for LinkStream {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.0.writer.register(context.waker());
        self.0.poll(|stream| stream.poll_write(context, bytes))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.0.writer.register(context.waker());
        self.0
            .poll(|stream| stream.poll_write_vectored(context, slices))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.0.writer.register(context.waker());
        self.0.poll(|stream| stream.poll_flush(context))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.0.writer.register(context.waker());
        self.0.poll(|stream| stream.poll_shutdown(context))
    }
}
