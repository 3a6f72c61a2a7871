//! Sends the answer to a call, charges it until it is written, and counts it.
//!
//! The SDKs take an error of gRPC itself for a fault of the network. So a refusal is an ordinary answer with a status.

use std::{
    future::poll_fn,
    pin::Pin,
    sync::Arc,
    task::{Poll, ready},
};

use bytes::Bytes;
use h2::{Reason, server::SendResponse};
use http::{HeaderMap, HeaderName, HeaderValue, Response, header::CONTENT_TYPE};
use prost::Message;
use raftmq_host::budget::{Holder, SHARE_BYTES};
use raftmq_proto::v2::{self, Code};
use tonic::codegen::Body;

use super::{
    codec::Answer as _,
    connection::{Connection, Unsent},
};
use crate::{service::METHODS, status::Failure};

/// Unread answers beyond which a connection without a user or without memory gets no more refusals. Unit: bytes.
const UNREAD_BYTES_MAX: usize = 4 * SHARE_BYTES;

pub(super) struct Reply {
    pub(super) connection: Arc<Connection>,
    /// The place in [`METHODS`].
    pub(super) method: usize,
    pub(super) stream: SendResponse<Unsent>,
}

impl Reply {
    /// Returns `None` as soon as the client gives up the call.
    pub(super) fn unless_reset<F: Future>(
        &mut self,
        mut work: Pin<&mut F>,
    ) -> impl Future<Output = Option<F::Output>> {
        poll_fn(move |context| match work.as_mut().poll(context) {
            Poll::Ready(output) => Poll::Ready(Some(output)),
            Poll::Pending => self.stream.poll_reset(context).map(|_| None),
        })
    }

    /// Answers a call that holds no memory, unless such answers pile up.
    pub(super) fn refuse(&mut self, failure: &Failure) {
        let Connection { pass, account, .. } = &*self.connection;
        let is_guest = pass.as_ref().is_some_and(|pass| pass.is_guest());
        let is_short = || account.try_take(Holder::Received, 1).is_none();
        if account.unsent_bytes() > UNREAD_BYTES_MAX && (is_guest || is_short()) {
            return self.stream.send_reset(Reason::INTERNAL_ERROR);
        }
        self.fail(failure);
    }

    pub(super) fn fail(&mut self, failure: &Failure) {
        // The status is the first field of every answer, so this one stands for all.
        self.send(
            v2::HeartbeatResponse {
                status: Some(failure.status()),
            }
            .into_bytes(),
        );
    }

    /// Queues a whole answer.
    pub(super) fn send(&mut self, messages: Bytes) {
        self.count(code_of(&messages).unwrap_or_default());
        let sent = self
            .stream
            .send_response(head(), false)
            .and_then(|mut stream| {
                stream.send_data(self.connection.charged(messages), false)?;
                let status = const { HeaderName::from_static("grpc-status") };
                stream.send_trailers(only(status, const { HeaderValue::from_static("0") }))
            });
        if let Err(error) = sent {
            tracing::debug!(%error, "a gRPC client has not waited for its answer");
        }
    }

    /// Sends a body no faster than the client reads it. Returns `None` if the stream breaks.
    pub(super) async fn stream(
        &mut self,
        mut body: Pin<&mut impl Body<Data = Bytes>>,
    ) -> Option<()> {
        let mut stream = self.stream.send_response(head(), false).ok()?;
        let mut unsent = None;
        poll_fn(|context| {
            while stream.poll_reset(context).is_pending() {
                if unsent.is_some() && stream.capacity() == 0 {
                    let Some(Ok(_)) = ready!(stream.poll_capacity(context)) else {
                        break;
                    };
                } else if let Some(data) = unsent.take() {
                    let Ok(()) = stream.send_data(data, false) else {
                        break;
                    };
                } else {
                    let Some(Ok(frame)) = ready!(body.as_mut().poll_frame(context)) else {
                        break;
                    };
                    match frame.into_trailers() {
                        Ok(trailers) => return Poll::Ready(stream.send_trailers(trailers).ok()),
                        Err(frame) => {
                            unsent = frame
                                .into_data()
                                .ok()
                                .map(|data| self.connection.charged(data))
                        }
                    }
                    stream.reserve_capacity(1);
                }
            }
            Poll::Ready(None)
        })
        .await
    }

    fn count(&self, code: Code) {
        let calls = &self.connection.gateway.broker.metrics.grpc.calls_total;
        let look_up = || calls.with_label_values(&[METHODS[self.method].0, code.as_str_name()]);
        match code {
            Code::Ok => self.connection.successes[self.method]
                .get_or_init(look_up)
                .inc(),
            _ => look_up().inc(),
        }
    }
}

/// Any answer, as far as metrics read it.
#[derive(Message)]
struct AnyAnswer {
    #[prost(message, required, tag = "1")]
    status: AnyStatus,
}

#[derive(Message)]
struct AnyStatus {
    #[prost(enumeration = "Code", tag = "1")]
    code: i32,
}

/// Returns the status code of the first message.
fn code_of(messages: &[u8]) -> Option<Code> {
    let (length, rest) = messages.get(1..)?.split_first_chunk()?;
    let first = rest.get(..u32::from_be_bytes(*length) as usize)?;
    Some(AnyAnswer::decode(first).ok()?.status.code())
}

fn head() -> Response<()> {
    let mut response = Response::new(());
    *response.headers_mut() = only(
        CONTENT_TYPE,
        const { HeaderValue::from_static("application/grpc") },
    );
    response
}

fn only(name: HeaderName, value: HeaderValue) -> HeaderMap {
    let mut headers = HeaderMap::with_capacity(2);
    headers.insert(name, value);
    headers
}
