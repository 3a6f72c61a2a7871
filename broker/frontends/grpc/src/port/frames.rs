//! Reads the messages of a call. One is read only if its length is allowed and there is memory for all of it.
//!
//! ```text
//! is compressed u8 | length u32 | protobuf
//! ```

use std::{mem, pin::pin, sync::Arc};

use bytes::{Buf as _, Bytes, BytesMut};
use futures::future::poll_immediate;
use h2::RecvStream;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use raftmq_host::{budget::Permit, framing::intake::REQUEST_COST_BYTES, limits::FRAME_TIMEOUT};
use raftmq_proto::v2::Code;
use raftmq_remoting::frame::FRAME_BYTES_MAX;
use tokio::time::timeout;

use super::connection::Connection;
use crate::status::Failure;

pub(super) const HEAD_BYTES: usize = 5;
/// Longest message of a call other than a send. Unit: bytes.
const MESSAGE_BYTES_MAX: usize = 1 << 20;
/// Most fields of a message, at its top and in all. Two bytes can decode to hundreds.
const ENTRIES_MAX: usize = 1 << 14;
pub(crate) const FIELDS_MAX: usize = 1 << 17;
/// Memory of a decoded field at the top, and of any. Unit: bytes.
const ENTRY_COST_BYTES: usize = 512;
const FIELD_COST_BYTES: usize = 64;
/// Length up to which fields are not counted. Unit: bytes.
const SHORT_BYTES: usize = 128;

pub(super) struct Frames {
    connection: Arc<Connection>,
    method: &'static str,
    body: RecvStream,
    /// Bytes that have arrived and are not used yet.
    rest: Bytes,
    /// Memory for the largest message so far, because the decoder keeps its buffer.
    memory: Option<Permit>,
    paid_bytes: usize,
}

impl Frames {
    pub(super) fn new(connection: Arc<Connection>, method: &'static str, body: RecvStream) -> Self {
        Self {
            connection,
            method,
            body,
            rest: Bytes::new(),
            memory: None,
            paid_bytes: 0,
        }
    }

    /// Returns the next message of a stream with its head, or `None` at the end.
    pub(super) async fn next(&mut self) -> Option<Result<Bytes, Failure>> {
        self.fill().await?;
        Some(Box::pin(self.expect()).await)
    }

    /// Returns a message that has to come now.
    pub(super) async fn expect(&mut self) -> Result<Bytes, Failure> {
        let late = |_| Failure::new(Code::RequestTimeout, "the request did not arrive in time");
        let mut read = pin!(self.read());
        // Most have arrived with their headers, and need no timer.
        if let Some(frame) = poll_immediate(&mut read).await {
            return frame;
        }
        Box::pin(timeout(FRAME_TIMEOUT, read)).await.map_err(late)?
    }

    /// Ignores whatever else the client sends.
    pub(super) fn into_memory(self) -> Option<Permit> {
        self.memory
    }

    async fn read(&mut self) -> Result<Bytes, Failure> {
        let cut = || Failure::new(Code::BadRequest, "the request is incomplete");
        self.pay(0).await?;
        self.gather(HEAD_BYTES).await.ok_or_else(cut)?;
        let length = (&self.rest[1..]).get_u32() as usize;
        // The path has the numbers of the nested fields that may hold many others.
        let (most, code, path): (_, _, &[u32]) = match self.method {
            "SendMessage" => (FRAME_BYTES_MAX, Code::MessageBodyTooLarge, &[1, 3]),
            "Telemetry" => (MESSAGE_BYTES_MAX, Code::PayloadTooLarge, &[2, 6]),
            "ReceiveMessage" => (MESSAGE_BYTES_MAX, Code::PayloadTooLarge, &[2, 4, 3]),
            "QueryRoute" => (MESSAGE_BYTES_MAX, Code::PayloadTooLarge, &[2]),
            _ => (MESSAGE_BYTES_MAX, Code::PayloadTooLarge, &[3]),
        };
        if length > most {
            return Err(Failure::new(
                code,
                format!("the request has {length} bytes, more than the limit of {most}"),
            ));
        }
        self.pay(2 * length).await?;
        self.gather(HEAD_BYTES + length).await.ok_or_else(cut)?;
        let mut frame = mem::take(&mut self.rest);
        // Even an empty slice would keep the connection from reusing its read buffer.
        if frame.len() > HEAD_BYTES + length {
            self.rest = frame.split_off(HEAD_BYTES + length);
        }
        if length > SHORT_BYTES {
            let (entries, fields) = (
                count(&frame[HEAD_BYTES..], &[]),
                count(&frame[HEAD_BYTES..], path),
            );
            if entries > ENTRIES_MAX || fields > FIELDS_MAX {
                let text = format!(
                    "the request has more than {ENTRIES_MAX} entries or {FIELDS_MAX} fields"
                );
                return Err(Failure::new(Code::PayloadTooLarge, text));
            }
            self.pay(2 * length + entries * ENTRY_COST_BYTES + fields * FIELD_COST_BYTES)
                .await?;
        }
        Ok(frame)
    }

    /// Makes sure that the call holds memory for itself and `bytes`.
    pub(super) async fn pay(&mut self, bytes: usize) -> Result<(), Failure> {
        let needed = (REQUEST_COST_BYTES + bytes + 1).next_multiple_of(REQUEST_COST_BYTES);
        if needed > self.paid_bytes {
            let more = needed - self.paid_bytes;
            let granted = self.connection.take(more).await?;
            match &mut self.memory {
                Some(memory) => memory.grow(more),
                None => self.memory = Some(granted),
            }
            self.paid_bytes = needed;
        }
        Ok(())
    }

    /// Waits until `rest` is not empty. Returns `None` if the body ends or breaks first.
    async fn fill(&mut self) -> Option<()> {
        while self.rest.is_empty() {
            self.rest = self.body.data().await?.ok()?;
            self.body
                .flow_control()
                .release_capacity(self.rest.len())
                .ok()?;
        }
        Some(())
    }

    /// Waits until `rest` has at least `length` bytes.
    async fn gather(&mut self, length: usize) -> Option<()> {
        self.fill().await?;
        if self.rest.len() < length {
            let mut whole = BytesMut::with_capacity(length);
            while whole.len() < length {
                self.fill().await?;
                whole.extend_from_slice(&mem::take(&mut self.rest));
            }
            self.rest = whole.freeze();
        }
        Some(())
    }
}

/// Counts the fields of a message and of those along `path`, until they are malformed or too many.
pub(crate) fn count(mut message: &[u8], path: &[u32]) -> usize {
    let mut fields = 0;
    while !message.is_empty() && fields <= FIELDS_MAX {
        let Ok((number, kind)) = decode_key(&mut message) else {
            break;
        };
        let before = message;
        if skip_field(kind, number, &mut message, DecodeContext::default()).is_err() {
            break;
        }
        let mut value = &before[..before.len() - message.len()];
        if path.first() == Some(&number)
            && kind == WireType::LengthDelimited
            && decode_varint(&mut value).is_ok()
        {
            fields += count(value, &path[1..]);
        }
        fields += 1;
    }
    fields
}
