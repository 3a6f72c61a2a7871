//! The way of one call to its method and back: who makes it, its deadline, and the memory that it holds.

use std::{pin::pin, sync::Arc, time::Duration};

use futures::{Stream, StreamExt as _, future::BoxFuture, stream};
use h2::{RecvStream, server::SendResponse};
use http::{HeaderMap, HeaderName, Request};
use http_body::Frame;
use http_body_util::StreamBody;
use prost::Message;
use tokio::time::Instant;
use tonic::{Status, Streaming, codec::BufferSettings};

use super::{
    codec::{self, Answer},
    connection::{Connection, Unsent},
    frames::Frames,
    reply::Reply,
};
use crate::{call::Call, metadata::Metadata, service::METHODS, session::Sessions, status::Failure};

const SERVICE: &str = "/apache.rocketmq.v2.MessagingService/";
/// Timeout of a call that names none, and the longest one.
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(30);
const TIMEOUT_MAX: Duration = Duration::from_secs(120);
/// Size at which the messages of a stream are sent without waiting for more. Unit: bytes.
const FULL_BYTES: usize = 32 << 10;

/// A call whose headers are checked.
pub(crate) struct Exchange {
    call: Call,
    frames: Frames,
    reply: Reply,
}

/// Returns the work on a call, unless its headers are refused. `metadata` is that of the call before.
pub(super) fn begin(
    connection: &Arc<Connection>,
    metadata: &mut Arc<Metadata>,
    request: Request<RecvStream>,
    mut stream: SendResponse<Unsent>,
) -> Option<BoxFuture<'static, ()>> {
    let name = request.uri().path().strip_prefix(SERVICE);
    let Some(method) = METHODS.iter().position(|(method, _)| Some(*method) == name) else {
        let status =
            Status::unimplemented("this port serves only apache.rocketmq.v2.MessagingService");
        // The client may have given up.
        drop(stream.send_response(status.into_http(), true));
        return None;
    };
    let (name, serve) = METHODS[method];
    let mut reply = Reply {
        connection: Arc::clone(connection),
        method,
        stream,
    };
    let call = identify(connection, name, metadata, request.headers())
        .inspect_err(|failure| reply.refuse(failure))
        .ok()?;
    let frames = Frames::new(Arc::clone(connection), name, request.into_body());
    Some(serve(Exchange {
        call,
        frames,
        reply,
    }))
}

impl Exchange {
    /// Serves a call with one request, whose answer comes all at once.
    pub(crate) fn finite<Q, A, F>(
        mut self,
        serve: impl FnOnce(Arc<Sessions>, Call, Q) -> F + Send + 'static,
    ) -> BoxFuture<'static, ()>
    where
        Q: Message + Default + 'static,
        A: Answer,
        F: Future<Output = Result<A, Failure>> + Send,
    {
        Box::pin(async move {
            // Waiting for memory must end with the stream, as only the number of streams limits it.
            let Some(frame) = self.reply.unless_reset(pin!(self.frames.expect())).await else {
                return;
            };
            let _memory = self.frames.into_memory();
            let work = pin!(match frame.and_then(codec::decode) {
                Ok(request) => serve(
                    Arc::clone(&self.reply.connection.sessions),
                    self.call,
                    request
                ),
                Err(failure) => return self.reply.refuse(&failure),
            });
            match self.reply.unless_reset(work).await {
                Some(Ok(answer)) => self.reply.send(answer.into_bytes()),
                Some(Err(failure)) => self.reply.fail(&failure),
                None => {}
            }
        })
    }

    /// Serves a call with a stream in each direction.
    pub(crate) fn endless<T, S>(
        mut self,
        serve: fn(&Arc<Sessions>, &Call, Streaming<T>) -> S,
    ) -> BoxFuture<'static, ()>
    where
        T: Message + Default + 'static,
        S: Stream<Item = Result<T, Status>> + Send + 'static,
    {
        Box::pin(async move {
            match self.reply.unless_reset(pin!(self.frames.pay(0))).await {
                Some(Ok(())) => {}
                Some(Err(failure)) => return self.reply.refuse(&failure),
                None => return,
            }
            let answers = serve(
                &self.reply.connection.sessions,
                &self.call,
                requests(self.frames),
            );
            let body = pin!(codec::encoder(BufferSettings::new(0, FULL_BYTES), answers));
            self.reply.stream(body).await;
        })
    }
}

fn requests<T: Message + Default + 'static>(frames: Frames) -> Streaming<T> {
    let messages = stream::unfold(frames, |mut frames| async move {
        let next = frames.next().await?.map(Frame::data);
        Some((
            next.map_err(|failure| Status::invalid_argument(failure.text)),
            frames,
        ))
    });
    codec::decoder(0, StreamBody::new(messages.fuse()))
}

fn identify(
    connection: &Connection,
    method: &str,
    metadata: &mut Arc<Metadata>,
    headers: &HeaderMap,
) -> Result<Call, Failure> {
    let now = Instant::now();
    connection.hear(now);
    Metadata::update(metadata, headers)?;
    let broker = &connection.gateway.broker;
    let caller = metadata.authenticate(broker, connection.peer, method)?;
    broker.services.auth.check_near(&caller, connection.port)?;
    connection.sign_in(&caller)?;
    let timeout = headers
        .get(const { HeaderName::from_static("grpc-timeout") })
        .and_then(|value| parse_timeout(value.to_str().ok()?));
    Ok(Call {
        caller,
        metadata: Arc::clone(metadata),
        deadline: now + timeout.unwrap_or(TIMEOUT_DEFAULT).min(TIMEOUT_MAX),
        account: Arc::clone(&connection.account),
        attempt: None,
        termination: None,
    })
}

fn parse_timeout(text: &str) -> Option<Duration> {
    let (count, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    let unit = match unit {
        "H" => Duration::from_secs(3600),
        "M" => Duration::from_secs(60),
        "S" => Duration::from_secs(1),
        "m" => Duration::from_millis(1),
        "u" => Duration::from_micros(1),
        "n" => Duration::from_nanos(1),
        _ => return None,
    };
    unit.checked_mul(count.parse().ok()?)
}
