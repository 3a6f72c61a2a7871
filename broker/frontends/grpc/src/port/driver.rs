//! HTTP/2 on one connection. Its calls run in the same task, so nothing contends for the state of the streams, and the
//! answers that are ready together leave in one write.

use std::{
    future::poll_fn,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use futures::{StreamExt as _, future::BoxFuture, stream::FuturesUnordered};
use h2::server::{self, Builder};
use raftmq_host::{net::Stream, when_woken::WhenWoken};

use super::{
    authority::AnyAuthority,
    connection::{Connection, Unsent},
    exchange,
    signal::Signal,
};
use crate::metadata::Metadata;

/// Most open calls of a connection. A push consumer has one for each queue.
const STREAMS_MAX: u32 = 10_000;
/// What a client may send before a call has memory for it. Unit: bytes.
const STREAM_WINDOW: u32 = 512 << 10;
const CONNECTION_WINDOW: u32 = 1 << 20;
const HEADER_BYTES_MAX: u32 = 16 << 10;
/// Turns of reading and answering after which other tasks go first, and the calls that begin in one.
const TURNS_MAX: usize = 5;
const CALLS_A_TURN: usize = 64;

pub(super) struct Driver {
    connection: Arc<Connection>,
    pub(super) http: server::Connection<AnyAuthority<Stream>, Unsent>,
    http_signal: Signal,
    calls: FuturesUnordered<BoxFuture<'static, ()>>,
    calls_signal: Signal,
    /// Of the last call.
    metadata: Arc<Metadata>,
    /// The peer ended the connection as HTTP/2 prescribes, and it did not break.
    pub(super) has_closed_orderly: bool,
}

impl Driver {
    pub(super) async fn open(
        connection: Arc<Connection>,
        stream: Stream,
    ) -> Result<Box<Self>, h2::Error> {
        let http = Builder::new()
            .max_concurrent_streams(STREAMS_MAX)
            // After a pause of this process, many calls arrive together with their cancellation.
            .max_pending_accept_reset_streams(1024)
            .max_header_list_size(HEADER_BYTES_MAX)
            .initial_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .handshake(AnyAuthority::new(stream))
            .await?;
        Ok(Box::new(Self {
            connection,
            http,
            http_signal: Signal::new(),
            calls: FuturesUnordered::new(),
            calls_signal: Signal::new(),
            metadata: Arc::default(),
            has_closed_orderly: false,
        }))
    }

    /// Serves calls until `end`. Returns `None` if the connection closes first.
    pub(super) async fn serve_until<F: Future>(&mut self, end: Pin<&mut F>) -> Option<F::Output> {
        let mut end = WhenWoken::new(end);
        self.http_signal.wake();
        poll_fn(|task| {
            if let Poll::Ready(output) = Pin::new(&mut end).poll(task) {
                return Poll::Ready(Some(output));
            }
            self.poll_closed(task).map(|ended| {
                tracing::debug!(peer = %self.connection.peer, ?ended, "gRPC connection closed");
                self.has_closed_orderly = ended.is_ok();
                None
            })
        })
        .await
    }

    fn poll_closed(&mut self, task: &Context<'_>) -> Poll<Result<(), h2::Error>> {
        self.calls_signal.hold();
        self.http_signal.hold();
        for _ in 0..TURNS_MAX {
            // First, because the calls may use up all that tokio lets a task do in one poll.
            if let ended @ Poll::Ready(_) = self.poll_http() {
                return ended;
            }
            if let Some(mut context) = self.calls_signal.take() {
                while self.calls.poll_next_unpin(&mut context) == Poll::Ready(Some(())) {}
            }
        }
        self.calls_signal.pass_to(task.waker());
        self.http_signal.pass_to(task.waker());
        Poll::Pending
    }

    /// Writes, reads, and takes in new calls.
    fn poll_http(&mut self) -> Poll<Result<(), h2::Error>> {
        let Some(mut context) = self.http_signal.take() else {
            return Poll::Pending;
        };
        for _ in 0..CALLS_A_TURN {
            let Some((request, respond)) =
                ready!(self.http.poll_accept(&mut context)).transpose()?
            else {
                return Poll::Ready(Ok(()));
            };
            self.calls.extend(exchange::begin(
                &self.connection,
                &mut self.metadata,
                request,
                respond,
            ));
            self.calls_signal.wake();
        }
        self.http_signal.wake();
        Poll::Pending
    }
}
