//! gRPC calls on one HTTP/2 connection, with the metadata of a stock client.
//!
//! It uses `h2` without tonic's layers and tasks, because the generator shares the processor with the brokers.

use std::cell::Cell;
use std::time::Duration;

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use h2::client::{ResponseFuture, SendRequest};
use h2::{RecvStream, SendStream};
use http::uri::{Authority, PathAndQuery, Scheme};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Uri};
use prost::Message;
use raftmq_client::Connector;

use crate::signer::Signer;
use crate::stats::Failure;

/// The flag for compression and the length, which precede each message.
const PREFIX_BYTES: usize = 5;

/// The flow control window. Source: grpc-java. Unit: bytes.
const WINDOW: u32 = 1024 * 1024;

/// One connection, which is one client.
pub(super) struct Channel {
    sender: SendRequest<Bytes>,
    scheme: Scheme,
    authority: Authority,
    metadata: HeaderMap,
    calls: Cell<u64>,
}

impl Channel {
    pub(super) async fn open(
        connector: &Connector,
        authority: &Authority,
        metadata: HeaderMap,
    ) -> Result<Self, Failure> {
        let stream = connector.stream(authority.as_str()).await;
        let (sender, connection) = h2::client::Builder::new()
            .initial_window_size(WINDOW)
            .initial_connection_window_size(WINDOW)
            .handshake(stream.map_err(|_| Failure::ConnectionLost)?)
            .await?;
        // Ends with the channel. Its errors reach the calls.
        tokio::task::spawn_local(connection);
        Ok(Self {
            sender,
            scheme: if connector.uses_tls() {
                Scheme::HTTPS
            } else {
                Scheme::HTTP
            },
            authority: authority.clone(),
            metadata,
            calls: Cell::new(0),
        })
    }

    /// Sends one request and returns all answers.
    pub(super) async fn call<A: Message + Default>(
        &self,
        path: &'static str,
        request: &impl Message,
        timeout: Duration,
    ) -> Result<Vec<A>, Failure> {
        let call = async {
            let (response, mut requests) = self.start(path, Some(timeout)).await?;
            requests.send_data(framed(request), true)?;
            let mut answers = Answers::of(response).await?;
            let mut all = Vec::new();
            while let Some(answer) = answers.next().await? {
                all.push(answer);
            }
            Ok(all)
        };
        tokio::time::timeout(timeout, call)
            .await
            .unwrap_or(Err(Failure::Timeout))
    }

    /// Sends the first request of a stream, which stays open until both results are dropped.
    pub(super) async fn stream(
        &self,
        path: &'static str,
        first: &impl Message,
    ) -> Result<(SendStream<Bytes>, Answers), Failure> {
        let (response, mut requests) = self.start(path, None).await?;
        requests.send_data(framed(first), false)?;
        Ok((requests, Answers::of(response).await?))
    }

    async fn start(
        &self,
        path: &'static str,
        timeout: Option<Duration>,
    ) -> Result<(ResponseFuture, SendStream<Bytes>), h2::Error> {
        let mut sender = self.sender.clone().ready().await?;
        let mut request = Request::new(());
        *request.method_mut() = Method::POST;
        *request.uri_mut() = Uri::builder()
            .scheme(self.scheme.clone())
            .authority(self.authority.clone())
            .path_and_query(PathAndQuery::from_static(path))
            .build()
            .expect("no part is missing");
        let headers = request.headers_mut();
        headers.clone_from(&self.metadata);
        let number = self.calls.replace(self.calls.get() + 1);
        let id = text(format!("00000000-0000-4000-8000-{number:012x}"));
        headers.insert(const { HeaderName::from_static("x-mq-request-id") }, id);
        if let Some(timeout) = timeout {
            let millis = text(format!("{}m", timeout.as_millis()));
            headers.insert(const { HeaderName::from_static("grpc-timeout") }, millis);
        }
        sender.send_request(request, false)
    }
}

/// The answers of one call.
pub(super) struct Answers {
    body: RecvStream,
    buffer: BytesMut,
}

impl Answers {
    async fn of(response: ResponseFuture) -> Result<Self, Failure> {
        let response = response.await?;
        check_status(response.headers())?;
        Ok(Self {
            body: response.into_body(),
            buffer: BytesMut::new(),
        })
    }

    pub(super) async fn next<A: Message + Default>(&mut self) -> Result<Option<A>, Failure> {
        loop {
            if let Some(message) = take_message(&mut self.buffer) {
                return A::decode(message).map(Some).map_err(|_| Failure::BadAnswer);
            }
            let Some(data) = self.body.data().await.transpose()? else {
                check_status(&self.body.trailers().await?.unwrap_or_default())?;
                return Ok(None);
            };
            self.body.flow_control().release_capacity(data.len())?;
            self.buffer.extend_from_slice(&data);
        }
    }
}

impl From<h2::Error> for Failure {
    fn from(_: h2::Error) -> Self {
        Self::ConnectionLost
    }
}

/// Returns the headers that all calls of a client share.
pub(super) fn metadata(connector: &Connector, client_id: String, now_ms: u64) -> HeaderMap {
    let mut headers = HeaderMap::with_capacity(12);
    for (name, value) in [
        ("content-type", "application/grpc"),
        ("te", "trailers"),
        ("x-mq-language", "RUST"),
        ("x-mq-protocol", "v2"),
        ("x-mq-client-version", "5.1.0"),
    ] {
        headers.insert(name, HeaderValue::from_static(value));
    }
    let now = chrono::DateTime::from_timestamp_millis(now_ms.cast_signed()).unwrap_or_default();
    let now = now.format("%Y%m%dT%H%M%SZ").to_string();
    if let Some(credentials) = connector.credentials() {
        let user = &credentials.access_key;
        let signature = Signer::new(&credentials.secret_key).sign_in_hex(&now);
        let value = format!(
            "MQv2-HMAC-SHA1 Credential={user}, SignedHeaders=x-mq-date-time, Signature={signature}"
        );
        headers.insert("authorization", text(value));
    }
    headers.insert("x-mq-date-time", text(now));
    headers.insert("x-mq-client-id", text(client_id));
    headers
}

/// A text with control characters becomes an empty value, which the server refuses.
fn text(value: String) -> HeaderValue {
    HeaderValue::try_from(value).unwrap_or(HeaderValue::from_static(""))
}

fn check_status(headers: &HeaderMap) -> Result<(), Failure> {
    match headers.get("grpc-status").filter(|status| *status != "0") {
        None => Ok(()),
        Some(status) => {
            let code = status.to_str().ok().and_then(|code| code.parse().ok());
            Err(code.map_or(Failure::BadAnswer, Failure::GrpcStatus))
        }
    }
}

fn framed(message: &impl Message) -> Bytes {
    let length = message.encoded_len();
    let mut frame = Vec::with_capacity(PREFIX_BYTES + length);
    frame.put_u8(0);
    frame.put_u32(length as u32);
    message.encode(&mut frame).expect("a vector grows");
    frame.into()
}

fn take_message(buffer: &mut BytesMut) -> Option<Bytes> {
    let length = buffer.get(1..PREFIX_BYTES)?.get_u32() as usize;
    if buffer.len() - PREFIX_BYTES < length {
        return None;
    }
    buffer.advance(PREFIX_BYTES);
    Some(buffer.split_to(length).freeze())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_found_wherever_the_stream_is_cut() {
        let sent = ["first", "", "last"].map(String::from);
        let stream = sent.each_ref().map(framed).concat();
        for size in 1..=stream.len() {
            let (mut buffer, mut found) = (BytesMut::new(), Vec::new());
            for chunk in stream.chunks(size) {
                buffer.extend_from_slice(chunk);
                while let Some(message) = take_message(&mut buffer) {
                    found.push(String::decode(message).expect("a whole message"));
                }
            }
            assert_eq!(found, sent);
        }
    }
}
