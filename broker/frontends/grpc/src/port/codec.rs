//! tonic's codec, with buffers that fit. By default each direction of each call starts with 8 KiB.

use std::pin::pin;

use bytes::Bytes;
use futures::{FutureExt as _, Stream, StreamExt as _, stream};
use http_body_util::{BodyExt as _, Full};
use prost::Message;
use raftmq_proto::v2::Code;
use tonic::{
    Status, Streaming,
    codec::{BufferSettings, EncodeBody},
    codegen::{Body, StdError},
};
use tonic_prost::{ProstDecoder, ProstEncoder};

use super::frames::HEAD_BYTES;
use crate::status::Failure;

/// The messages that answer a call.
pub(crate) trait Answer {
    fn into_bytes(self) -> Bytes;
}

impl<T: Message> Answer for T {
    fn into_bytes(self) -> Bytes {
        encode(HEAD_BYTES + self.encoded_len(), [self])
    }
}

/// Encodes at least one message, into a buffer that starts with room for `bytes`.
pub(crate) fn encode<T: Message>(bytes: usize, messages: impl IntoIterator<Item = T>) -> Bytes {
    let messages = stream::iter(messages.into_iter().map(Ok));
    let mut body = pin!(encoder(BufferSettings::new(bytes, usize::MAX), messages));
    let frame = body.frame().now_or_never();
    frame
        .and_then(|frame| frame?.ok()?.into_data().ok())
        .expect("the messages are there, and shorter than 4 GiB")
}

pub(super) fn encoder<T: Message, S: Stream<Item = Result<T, Status>>>(
    buffer: BufferSettings,
    messages: S,
) -> EncodeBody<ProstEncoder<T>, S> {
    EncodeBody::new_server(
        ProstEncoder::new(buffer),
        messages,
        None,
        Default::default(),
        None,
    )
}

/// Decodes a whole message with its head.
pub(super) fn decode<T: Message + Default + 'static>(frame: Bytes) -> Result<T, Failure> {
    match decoder(frame.len(), Full::new(frame))
        .next()
        .now_or_never()
        .flatten()
    {
        Some(decoded) => decoded.map_err(|status| Failure::new(Code::BadRequest, status.message())),
        None => Err(Failure::new(Code::BadRequest, "the request is incomplete")),
    }
}

pub(super) fn decoder<T: Message + Default + 'static>(
    bytes: usize,
    frames: impl Body<Error: Into<StdError>> + Send + 'static,
) -> Streaming<T> {
    // Sizes were checked before the memory was taken.
    Streaming::new_request(
        ProstDecoder::<T>::new(BufferSettings::new(bytes, bytes)),
        frames,
        None,
        Some(usize::MAX),
    )
}
