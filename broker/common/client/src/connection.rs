//! One connection of a client: buffers in both directions and a single task that reads and writes, so
//! that a burst of messages costs one system call each way.

use std::fmt;
use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Buf, BytesMut};
use raftmq_host::net::{Net, Stream};
use raftmq_remoting::RemotingCommand;
use raftmq_remoting::frame;
use tokio::io::{AsyncReadExt, AsyncWrite};

use crate::{Answered, ClientError, Connector, Mismatch};

/// Free space in the input buffer before each read. Unit: bytes. A usual pull response of 256 KiB
/// takes a few reads, and one read brings hundreds of responses to sends.
const READ_BYTES: usize = 64 * 1024;

/// A connection to a broker or a name server.
pub struct Connection {
    stream: Stream,
    address: String,
    /// What opened the connection, and has its credentials.
    connector: Option<Connector>,
    /// Whether the server has sent anything.
    has_heard: bool,
    input: BytesMut,
    /// Frames to write; callers append, [`Connection::turn`] writes.
    pub output: BytesMut,
}

impl fmt::Debug for Connection {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("Connection")
            .field("address", &self.address)
            .finish_non_exhaustive()
    }
}

impl Connection {
    /// Connects to `address`, a `host:port`.
    ///
    /// # Errors
    /// [`ClientError::Connection`].
    pub async fn open(net: &dyn Net, address: &str) -> Result<Self, ClientError> {
        let stream = net.connect(address).await;
        let stream = stream.map_err(|source| ClientError::Connection {
            address: address.to_owned(),
            source,
        })?;
        Ok(Self::over(stream, address, None))
    }

    pub(crate) fn over(stream: Stream, address: &str, connector: Option<Connector>) -> Self {
        Self {
            stream,
            address: address.to_owned(),
            connector,
            has_heard: false,
            input: BytesMut::new(),
            output: BytesMut::new(),
        }
    }

    /// Appends a request to `output`, signed if the connection has credentials.
    pub fn enqueue(&mut self, request: &RemotingCommand) {
        match self.connector.as_ref().and_then(Connector::credentials) {
            Some(credentials) => {
                let mut signed = request.clone();
                credentials.sign(&mut signed);
                frame::encode(&signed, &mut self.output);
            }
            None => frame::encode(request, &mut self.output),
        }
    }

    /// Writes the pending `output` and returns once data has arrived. Cancel-safe: no data is lost
    /// or written twice.
    ///
    /// # Errors
    /// [`ClientError::Connection`]; the connection must not be used again.
    pub async fn turn(&mut self) -> Result<(), ClientError> {
        let result = poll_fn(|context| self.poll_turn(context)).await;
        self.has_heard |= result.is_ok();
        result.map_err(|source| ClientError::Connection {
            address: self.address.clone(),
            source,
        })
    }

    /// Returns the next complete response. Requests from the broker are skipped: this client sends
    /// no heartbeat, so it need not answer any.
    ///
    /// # Errors
    /// [`ClientError::BadAnswer`] when the server sends something that is not a frame.
    pub fn next_answer(&mut self) -> Result<Option<RemotingCommand>, ClientError> {
        loop {
            match frame::decode(&mut self.input) {
                Ok(Some(command)) if command.is_response() => return Ok(Some(command)),
                Ok(Some(_)) => {}
                Ok(None) => return Ok(None),
                Err(error) => return Err(ClientError::bad_answer(&self.address, &error)),
            }
        }
    }

    /// Shows `read` what has arrived. If that recognises a whole frame at the start, and returns its length and a
    /// value, the frame is dropped without being decoded.
    pub fn take_input<T>(&mut self, read: impl FnOnce(&[u8]) -> Option<(usize, T)>) -> Option<T> {
        let (length, value) = read(&self.input)?;
        self.input.advance(length);
        Some(value)
    }

    /// Sends one request and waits for its response, whatever its code. No other request may be in flight.
    ///
    /// # Errors
    /// When there is no response. The connection must not be used again: the response may still arrive.
    pub async fn call(
        &mut self,
        request: &RemotingCommand,
        timeout: Duration,
    ) -> Result<Answered, ClientError> {
        match self.exchange(request, timeout).await {
            Ok(answered) => Ok(answered),
            Err(error) => Err(self.explain(error).await),
        }
    }

    /// Replaces an error of [`Self::turn`] by a [`Mismatch`], if that is why the server never answered.
    pub async fn explain(&mut self, error: ClientError) -> ClientError {
        match (error, &self.connector) {
            (ClientError::Connection { address, source }, Some(connector)) if !self.has_heard => {
                // If a write failed, the server's TLS alert may still wait to be read.
                let read = tokio::time::timeout(Duration::ZERO, self.stream.read_u8()).await;
                let alert = read
                    .ok()
                    .and_then(Result::err)
                    .filter(|error| Mismatch::of(error).is_some());
                connector.explain(&address, alert.unwrap_or(source)).await
            }
            (error, _) => error,
        }
    }

    /// Like [`Self::call`], without looking for the cause of a failure.
    pub(crate) async fn exchange(
        &mut self,
        request: &RemotingCommand,
        timeout: Duration,
    ) -> Result<Answered, ClientError> {
        self.enqueue(request);
        let opaque = request.opaque;
        let answer = tokio::time::timeout(timeout, async {
            loop {
                while let Some(answer) = self.next_answer()? {
                    if answer.opaque == opaque {
                        return Ok::<_, ClientError>(answer);
                    }
                }
                self.turn().await?;
            }
        });
        match answer.await {
            Ok(answer) => Ok(Answered {
                address: self.address.clone(),
                command: answer?,
            }),
            Err(_) => Err(ClientError::NoAnswer {
                address: self.address.clone(),
                code: request.code,
                millis: timeout.as_millis(),
            }),
        }
    }

    fn poll_turn(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.output.is_empty() {
            match Pin::new(&mut self.stream).poll_write(context, &self.output) {
                Poll::Ready(Ok(0)) => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                Poll::Ready(Ok(written)) => self.output.advance(written),
                Poll::Ready(Err(error)) => return Poll::Ready(Err(error)),
                Poll::Pending => break,
            }
        }
        // TLS keeps the records that the socket did not take.
        if let Poll::Ready(Err(error)) = Pin::new(&mut self.stream).poll_flush(context) {
            return Poll::Ready(Err(error));
        }
        self.input.reserve(READ_BYTES);
        // A read future holds no state between polls, so each poll can create a new one.
        match pin!(self.stream.read_buf(&mut self.input)).poll(context) {
            Poll::Ready(Ok(0)) => Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into())),
            Poll::Ready(Ok(_)) => Poll::Ready(Ok(())),
            Poll::Ready(Err(error)) => Poll::Ready(Err(error)),
            Poll::Pending => Poll::Pending,
        }
    }
}
