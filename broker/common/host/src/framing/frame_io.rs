//! Frames over a stream: a reader and a writer with limits, used by every remoting connection that
//! is opened to this process.
//!
//! Owns the read buffer and the write buffer of a connection, nothing else: its callers interpret
//! the frames. All limits are in [`crate::limits`].

use std::fmt;
use std::future::{Future, poll_fn};
use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BytesMut};
use futures::future::poll_immediate;
use raftmq_remoting::RemotingCommand;
use raftmq_remoting::frame::{self, Announced, FrameError};
use tokio::io::{AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadHalf, WriteHalf};
use tokio::sync::Semaphore;
use tokio::time::{Instant, Sleep};

use crate::limits::{
    FRAME_TIMEOUT, READ_BUFFER_BYTES_FIRST, READ_BUFFER_BYTES_MIN, READ_SPARE_PART,
    REFUSAL_LOG_INTERVAL, WRITE_BUFFER_BYTES_KEPT, WRITE_BYTES_PER_SECOND_MIN, WRITE_STALL_TIMEOUT,
};
use crate::net::{Net, Stream};
use crate::usage::has_files_for_clients;

/// A connection failed and must be closed.
#[derive(Debug, thiserror::Error)]
pub enum ConnectionError {
    /// Nothing arrived within the idle timeout.
    #[error("idle for {} s", .0.as_secs())]
    Idle(Duration),
    /// A frame was not complete in time.
    #[error("a frame did not arrive within {} s", .0.as_secs())]
    Slow(Duration),
    /// There is no memory for a frame, nor for its header to answer it.
    #[error("not enough memory for a frame")]
    NoRoom,
    /// The peer sent something that is not a frame, or a frame above the limit.
    #[error(transparent)]
    Frame(#[from] FrameError),
    /// The stream failed, stalled, or ended inside a frame.
    #[error("{0}")]
    Io(#[from] io::Error),
}

/// Creates the reader and writer of a connection. The reader fails after `idle_timeout` without a byte.
#[must_use]
pub fn open(stream: Stream, idle_timeout: Duration) -> (FrameReader, FrameWriter) {
    let (read, write) = tokio::io::split(stream);
    (
        FrameReader::new(read, idle_timeout),
        FrameWriter {
            half: write,
            stall_timeout: WRITE_STALL_TIMEOUT,
        },
    )
}

/// Reads frames from a connection.
pub struct FrameReader {
    stream: ReadHalf<Stream>,
    buffer: BytesMut,
    /// Whether the buffer was allocated for a large frame.
    is_large: bool,
    /// Size of a buffer for small frames.
    read_bytes: usize,
    idle_timeout: Duration,
    /// Fires no later than the idle timeout or the deadline of the frame. Reset only when it fires,
    /// or when it would fire too late for a frame, not at each read.
    alarm: Pin<Box<Sleep>>,
    last_read: Instant,
    /// Start of the time limit of the frame at the start of the buffer.
    begun: Option<Instant>,
}

impl fmt::Debug for FrameReader {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let buffered = self.buffer.len();
        formatter
            .debug_struct("FrameReader")
            .field("buffered", &buffered)
            .finish_non_exhaustive()
    }
}

impl FrameReader {
    fn new(stream: ReadHalf<Stream>, idle_timeout: Duration) -> Self {
        Self {
            stream,
            buffer: BytesMut::new(),
            is_large: false,
            read_bytes: READ_BUFFER_BYTES_FIRST,
            idle_timeout,
            alarm: Box::pin(tokio::time::sleep(idle_timeout)),
            last_read: Instant::now(),
            begun: None,
        }
    }

    /// Returns the next frame, or `None` when the peer closed the connection between frames. Cancel-safe.
    pub async fn next(&mut self) -> Result<Option<RemotingCommand>, ConnectionError> {
        loop {
            if let Some(command) = self.decode()? {
                return Ok(Some(command));
            }
            let announced = self.announced()?.map_or(0, |frame| frame.frame_bytes);
            let missing = announced.saturating_sub(self.buffered_bytes());
            if !self.more(missing).await? {
                return Ok(None);
            }
        }
    }

    /// Returns what is known of the next frame.
    pub(super) fn announced(&self) -> Result<Option<Announced>, FrameError> {
        frame::announced(&self.buffer)
    }

    /// Returns the number of buffered bytes.
    pub(super) fn buffered_bytes(&self) -> usize {
        self.buffer.len()
    }

    /// Decodes the next frame if it is complete.
    pub(super) fn decode(&mut self) -> Result<Option<RemotingCommand>, FrameError> {
        let command = frame::decode(&mut self.buffer)?;
        if command.is_some() {
            self.begun = None;
        }
        Ok(command)
    }

    /// Decodes the next frame without its body if that much has arrived. It stays in the buffer.
    pub(super) fn decode_head(&self) -> Result<Option<RemotingCommand>, FrameError> {
        frame::decode_head(&self.buffer)
    }

    /// Discards at most `bytes` buffered bytes and returns how many.
    pub(super) fn skip(&mut self, bytes: usize) -> usize {
        let skipped = bytes.min(self.buffer.len());
        self.buffer.advance(skipped);
        skipped
    }

    /// Ends a frame that was skipped.
    pub(super) fn end_frame(&mut self) {
        self.begun = None;
    }

    /// Starts the time limit of the frame again: until now the connection was not read.
    pub(super) fn begin_frame(&mut self) {
        let begun = Instant::now();
        self.begun = Some(begun);
        if self.alarm.deadline() > begun + FRAME_TIMEOUT {
            self.alarm.as_mut().reset(begun + FRAME_TIMEOUT);
        }
    }

    /// Reads once, with room for at least `wanted` bytes. Returns `false` when the peer closed the
    /// connection between frames. Cancel-safe.
    pub(super) async fn more(&mut self, wanted: usize) -> Result<bool, ConnectionError> {
        if self.fill(wanted).await? > 0 {
            return Ok(true);
        }
        if self.buffer.is_empty() && self.begun.is_none() {
            return Ok(false);
        }
        Err(ConnectionError::Io(io::ErrorKind::UnexpectedEof.into()))
    }

    /// Discards input until the peer closes too, for at most `limit`. Closing with unread bytes
    /// would reset the connection, and the peer might lose what it has not read yet.
    pub async fn discard(&mut self, limit: Duration) {
        let discard = async {
            while self.fill(0).await.is_ok_and(|read| read > 0) {
                self.buffer.clear();
            }
        };
        // A peer that has not closed by then is cut off.
        let _ = tokio::time::timeout(limit, discard).await;
    }

    /// Makes room to read a frame of which `wanted` bytes are missing.
    fn reserve(&mut self, wanted: usize) {
        if self.is_large && self.buffer.is_empty() {
            // A large buffer is released with its frame.
            self.buffer = BytesMut::new();
            self.is_large = false;
        }
        let spare = self.buffer.capacity() - self.buffer.len();
        if spare < wanted.max(self.read_bytes / READ_SPARE_PART) {
            self.is_large |= wanted > READ_BUFFER_BYTES_MIN;
            self.buffer.reserve(wanted.max(self.read_bytes));
        }
    }

    /// Reads once; returns 0 at the end of the stream.
    async fn fill(&mut self, wanted: usize) -> Result<usize, ConnectionError> {
        if self.begun.is_none() && !self.buffer.is_empty() {
            self.begin_frame();
        }
        self.reserve(wanted);
        loop {
            let read = poll_fn(|context| {
                if self.buffer.is_empty() {
                    // Once the last requests are answered, the next ones get the same memory, which is still cached.
                    let _ = self.buffer.try_reclaim(self.read_bytes);
                }
                pin!(self.stream.read_buf(&mut self.buffer)).poll(context)
            });
            tokio::select! {
                biased;
                read = read => {
                    let read = read?;
                    if self.buffer.len() == self.buffer.capacity() {
                        // The buffer was too small for what arrived.
                        self.read_bytes = READ_BUFFER_BYTES_MIN;
                    }
                    self.last_read = Instant::now();
                    self.check_frame()?;
                    return Ok(read);
                }
                () = &mut self.alarm => {
                    self.check_frame()?;
                    let idle = self.last_read + self.idle_timeout;
                    if idle <= Instant::now() {
                        return Err(ConnectionError::Idle(self.idle_timeout));
                    }
                    let frame = self.begun.map(|begun| begun + FRAME_TIMEOUT);
                    self.alarm.as_mut().reset(frame.map_or(idle, |frame| frame.min(idle)));
                }
            }
        }
    }

    /// A peer that sends a byte now and then must not keep a frame open forever.
    fn check_frame(&self) -> Result<(), ConnectionError> {
        let is_late = |begun: Instant| begun.elapsed() >= FRAME_TIMEOUT;
        match self.begun.is_some_and(is_late) {
            true => Err(ConnectionError::Slow(FRAME_TIMEOUT)),
            false => Ok(()),
        }
    }
}

/// Writes frames to a connection. Fails when the peer accepts no byte for [`WRITE_STALL_TIMEOUT`],
/// or needs longer than that and the time at [`WRITE_BYTES_PER_SECOND_MIN`] together.
pub struct FrameWriter {
    half: WriteHalf<Stream>,
    stall_timeout: Duration,
}

impl fmt::Debug for FrameWriter {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("FrameWriter")
    }
}

impl FrameWriter {
    /// Writes one frame. Not cancel-safe: a dropped future may leave half a frame.
    pub async fn send(&mut self, command: &RemotingCommand) -> io::Result<()> {
        let mut buffer = BytesMut::new();
        frame::encode(command, &mut buffer);
        self.write(&mut buffer).await
    }

    /// Writes everything in `frames` and clears it; its memory is kept unless it is large. Not
    /// cancel-safe.
    pub async fn write(&mut self, frames: &mut BytesMut) -> io::Result<()> {
        self.write_slices(&mut [IoSlice::new(frames)]).await?;
        recycle(frames);
        Ok(())
    }

    /// Writes all of `slices`, at once if the peer has room. Not cancel-safe.
    pub(super) async fn write_slices(&mut self, mut slices: &mut [IoSlice<'_>]) -> io::Result<()> {
        let mut left: usize = slices.iter().map(|slice| slice.len()).sum();
        let stall = self.stall_timeout;
        let allowed = stall + Duration::from_secs((left / WRITE_BYTES_PER_SECOND_MIN) as u64);
        let mut first_wait = None;
        let mut end = || *first_wait.get_or_insert_with(Instant::now) + allowed;
        while left > 0 {
            let write = poll_fn(|context| match &*slices {
                [only] => Pin::new(&mut self.half).poll_write(context, only),
                several => Pin::new(&mut self.half).poll_write_vectored(context, several),
            });
            let count = in_time(write, || end().min(Instant::now() + stall)).await?;
            if count == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
            IoSlice::advance_slices(&mut slices, count);
            left -= count;
        }
        // TLS keeps the last records until the socket takes them.
        in_time(
            poll_fn(|context| Pin::new(&mut self.half).poll_flush(context)),
            end,
        )
        .await
    }

    /// Tells the peer that no more frames follow.
    pub async fn finish(mut self) -> io::Result<()> {
        tokio::time::timeout(self.stall_timeout, self.half.shutdown()).await?
    }
}

/// Waits for `io` until a deadline. Neither the clock nor a timer is used if it need not wait.
async fn in_time<T>(
    mut io: impl Future<Output = io::Result<T>> + Unpin,
    deadline: impl FnOnce() -> Instant,
) -> io::Result<T> {
    if let Some(result) = poll_immediate(&mut io).await {
        return result;
    }
    tokio::time::timeout_at(deadline(), io).await?
}

/// Clears a write buffer, and frees it if it is large.
pub(super) fn recycle(frames: &mut BytesMut) {
    if frames.capacity() > WRITE_BUFFER_BYTES_KEPT {
        *frames = BytesMut::new();
    }
    frames.clear();
}

/// A call got no response.
#[derive(Debug, thiserror::Error)]
pub enum CallError {
    /// No response came in time.
    #[error("no response in {} ms", .0.as_millis())]
    Timeout(Duration),
    /// The connection could not be opened, or it failed.
    #[error("{0}")]
    Io(#[from] io::Error),
    /// The peer sent something that is not a frame.
    #[error(transparent)]
    Read(#[from] ConnectionError),
}

/// A client connection with one request in flight at a time, for tools and tests.
#[derive(Debug)]
pub struct FrameClient {
    reader: FrameReader,
    writer: FrameWriter,
    opaque: i32,
}

impl FrameClient {
    /// Connects to `address`, a `host:port`.
    pub async fn connect(net: &dyn Net, address: &str) -> io::Result<Self> {
        let stream = net.connect(address).await?;
        let (reader, writer) = open(stream, crate::limits::CONNECTION_IDLE_TIMEOUT);
        Ok(Self {
            reader,
            writer,
            opaque: 0,
        })
    }

    /// Sends `request` with a new opaque id and waits for its response. Requests from the peer are
    /// dropped. After an error the connection must not be used again.
    pub async fn call(
        &mut self,
        mut request: RemotingCommand,
        timeout: Duration,
    ) -> Result<RemotingCommand, CallError> {
        self.opaque = self.opaque.wrapping_add(1);
        request.opaque = self.opaque;
        match tokio::time::timeout(timeout, self.exchange(request)).await {
            Ok(response) => response,
            Err(_) => Err(CallError::Timeout(timeout)),
        }
    }

    async fn exchange(&mut self, request: RemotingCommand) -> Result<RemotingCommand, CallError> {
        let opaque = request.opaque;
        self.writer.send(&request).await?;
        loop {
            match self.reader.next().await? {
                Some(command) if command.is_response() && command.opaque == opaque => {
                    return Ok(command);
                }
                Some(_) => {}
                None => return Err(io::Error::from(io::ErrorKind::BrokenPipe).into()),
            }
        }
    }
}

/// Runs `serve` for each connection of a listener until `stop` resolves. At most `connections_max`
/// are open at a time, and clients never use up the open files of the process. Further connections
/// are closed at once and reported to `refused`. Used by every remoting listener of the process.
pub async fn accept_loop<S, F>(
    mut listener: Box<dyn crate::net::Listener>,
    connections_max: usize,
    stop: impl Future<Output = ()>,
    mut serve: S,
    refused: impl Fn(),
) -> io::Result<()>
where
    S: FnMut(crate::net::Accepted) -> F,
    F: Future<Output = ()> + Send + 'static,
{
    let slots = Arc::new(Semaphore::new(connections_max));
    let mut refusals = Refusals::default();
    let mut tasks = tokio::task::JoinSet::new();
    tokio::pin!(stop);
    loop {
        tokio::select! {
            biased;
            () = &mut stop => break,
            Some(ended) = tasks.join_next() => {
                if let Err(error) = ended && error.is_panic() {
                    tracing::error!(%error, "connection task failed");
                }
            }
            accepted = listener.accept() => {
                let accepted = accepted?;
                let slot = Arc::clone(&slots).try_acquire_owned().ok();
                let Some(slot) = slot.filter(|_| has_files_for_clients()) else {
                    if let Some(count) = refusals.count(Instant::now()) {
                        let peer = accepted.peer;
                        let has_files = has_files_for_clients();
                        tracing::warn!(%peer, count, connections_max, has_files, "connections refused: too many");
                    }
                    refused();
                    continue;
                };
                let connection = serve(accepted);
                tasks.spawn(async move {
                    connection.await;
                    drop(slot);
                });
            }
        }
    }
    // No new connections while the open ones finish; each of them observes `stop` itself.
    drop(listener);
    while tasks.join_next().await.is_some() {}
    Ok(())
}

/// Limits the log lines about connections that are refused or cannot be accepted: the first one,
/// then one per [`REFUSAL_LOG_INTERVAL`].
#[derive(Debug, Default)]
pub struct Refusals {
    not_logged: u64,
    logged: Option<Instant>,
}

impl Refusals {
    /// Counts a connection. Returns how many the log line has to report, if one is due.
    pub fn count(&mut self, now: Instant) -> Option<u64> {
        self.not_logged += 1;
        let is_due = |logged: Instant| now.duration_since(logged) >= REFUSAL_LOG_INTERVAL;
        if !self.logged.is_none_or(is_due) {
            return None;
        }
        self.logged = Some(now);
        Some(std::mem::take(&mut self.not_logged))
    }
}

#[cfg(test)]
#[path = "frame_io_test.rs"]
mod tests;
