//! Adapts [`raftmq_host::net::Listener`] to axum, and limits the number of connections and their idle time.

use std::{
    future::{Future as _, pending},
    io,
    net::SocketAddr,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use raftmq_host::{
    lobby::{Lobby, Pass},
    net::{Listener, Stream},
};
use raftmq_telemetry::metrics::{Metrics, OpenConnection};
use raftmq_tls::Interruptible;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    sync::{OwnedSemaphorePermit, Semaphore, oneshot},
    time::{Instant, Sleep, sleep, timeout},
};

/// Maximum number of connections: some scrapers and probes, the operator's replicas and a few browsers, with
/// room to spare.
const CONNECTIONS_MAX: usize = 256;

/// Above this many connections, some are evicted, so that a probe always gets in: first those without a user, which
/// without authentication are all. The rest is room for those that are closing.
const LOBBY_CAPACITY: usize = CONNECTIONS_MAX / 8 * 7;

/// How long a full port waits for evicted connections to close.
const EVICTION_TIMEOUT: Duration = Duration::from_millis(100);

/// A connection without traffic for this long is closed. Longer than the longest silence of a status stream
/// and than the longest operation.
pub(super) const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// Label of this listener in the connection metrics.
const LABEL: &str = "http";

/// The accepting side of the HTTP port.
pub(super) struct HttpListener {
    listener: Box<dyn Listener>,
    permits: Arc<Semaphore>,
    lobby: Arc<Lobby>,
    metrics: Arc<Metrics>,
    /// Receives the error that ends the listener, because axum has no place for it.
    broken: Option<oneshot::Sender<io::Error>>,
}

impl HttpListener {
    /// Accepts from `listener`. The receiver gets the error that ends it, if any.
    pub(super) fn new(
        listener: Box<dyn Listener>,
        metrics: Arc<Metrics>,
    ) -> (Self, oneshot::Receiver<io::Error>) {
        let (broken, receiver) = oneshot::channel();
        let this = Self {
            listener,
            permits: Arc::new(Semaphore::new(CONNECTIONS_MAX)),
            metrics,
            lobby: Lobby::with_capacity(LOBBY_CAPACITY, || true),
            broken: Some(broken),
        };
        (this, receiver)
    }
}

impl axum::serve::Listener for HttpListener {
    type Io = HttpStream;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (HttpStream, SocketAddr) {
        let connections = &self.metrics.connections;
        loop {
            // Before accepting, so that dropping this call loses no connection.
            if self.permits.available_permits() == 0 {
                self.lobby.make_room();
                drop(timeout(EVICTION_TIMEOUT, self.permits.acquire()).await);
            }
            let accepted = match self.listener.accept().await {
                Ok(accepted) => accepted,
                Err(error) => {
                    if let Some(broken) = self.broken.take() {
                        // The receiver is gone only when the server is stopping.
                        let _ = broken.send(error);
                    }
                    return pending().await;
                }
            };
            let Ok(permit) = Arc::clone(&self.permits).try_acquire_owned() else {
                connections.refused(LABEL);
                continue;
            };
            let open = connections.accepted(LABEL);
            return (
                HttpStream::new(
                    accepted.stream,
                    self.lobby.enter(accepted.peer.ip()),
                    permit,
                    open,
                ),
                accepted.peer,
            );
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }
}

/// A connection of the HTTP port: its stream, its permit and its idle timer.
pub(super) struct HttpStream {
    pub pass: Arc<Pass>,
    stream: Interruptible,
    idle: Pin<Box<Sleep>>,
    _open: OpenConnection,
    _permit: OwnedSemaphorePermit,
}

impl HttpStream {
    fn new(
        stream: Stream,
        pass: Arc<Pass>,
        permit: OwnedSemaphorePermit,
        open: OpenConnection,
    ) -> Self {
        let guest = Arc::clone(&pass);
        let evicted = async move {
            Pass::unless_evicted(Some(&*guest), pending::<()>()).await;
        };
        Self {
            pass,
            stream: Interruptible::new(stream, evicted),
            idle: Box::pin(sleep(IDLE_TIMEOUT)),
            _open: open,
            _permit: permit,
        }
    }

    /// Restarts the timer if the stream made progress; otherwise fails once the timer has expired.
    fn watch_idle<T>(
        &mut self,
        context: &mut Context<'_>,
        progress: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if progress.is_ready() {
            self.idle.as_mut().reset(Instant::now() + IDLE_TIMEOUT);
            return progress;
        }
        match self.idle.as_mut().poll(context) {
            Poll::Ready(()) => Poll::Ready(Err(io::ErrorKind::TimedOut.into())),
            Poll::Pending => Poll::Pending,
        }
    }
}

impl AsyncRead for HttpStream {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let progress = Pin::new(&mut this.stream).poll_read(context, buffer);
        this.watch_idle(context, progress)
    }
}

impl AsyncWrite for HttpStream {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let progress = Pin::new(&mut this.stream).poll_write(context, bytes);
        this.watch_idle(context, progress)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let progress = Pin::new(&mut this.stream).poll_write_vectored(context, slices);
        this.watch_idle(context, progress)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_shutdown(context)
    }
}
