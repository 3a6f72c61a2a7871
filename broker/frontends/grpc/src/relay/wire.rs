//! A relayed call and its answer, as bodies of private remoting frames.
//!
//! ```text
//! call       length of the header, header, request
//! answer     code 0: the response; code 1: a refusal
//! bundle     a call whose request has several, and whose response has a response or a refusal for each
//! ```
//! All parts are protobuf. A failure without a body comes from a broker that has not read the call.
//!
//! Between broker names, both have a header field with a CRC-32C, unless they come from an earlier release. That of a
//! call covers its body. That of an answer goes on from there over its code and body, so it fits no other call.

use bytes::Bytes;
use crc32c::{crc32c, crc32c_append};
use prost::Message;
use raftmq_host::process::random_number;
use raftmq_peers::grpc_relay::{CALL, CANCEL, WAIT_ID};
use raftmq_proto::v2::Code;
use raftmq_remoting::{RemotingCommand, ResponseCode, SerializeType, limits::FRAME_BYTES_MAX};
use tokio::time::Instant;

use crate::{
    call::Call,
    metadata::Metadata,
    status::{Failure, Outcome},
    validation::ensure,
};

/// Leaves room for the header of the frame, with a signature.
pub(crate) const BODY_BYTES_MAX: usize = FRAME_BYTES_MAX - (4 << 10);

const CHECKSUM: &str = "crc32c";

/// The method of a bundle is this, followed by that of its calls.
pub(crate) const BUNDLE_OF: &str = "BundleOf";
/// Most calls of a bundle.
pub(crate) const PARTS_MAX: usize = 64;

#[derive(Message)]
pub(crate) struct Header {
    #[prost(string, tag = "1")]
    pub method: String,
    /// An address may have passed to a broker of another name.
    #[prost(string, tag = "2")]
    pub broker_name: String,
    /// The address of the client.
    #[prost(string, tag = "3")]
    pub client: String,
    #[prost(uint32, tag = "4")]
    pub(crate) timeout_ms: u32,
    #[prost(message, required, tag = "5")]
    pub metadata: Metadata,
}

#[derive(Message)]
struct Refusal {
    #[prost(enumeration = "Code", tag = "1")]
    code: i32,
    #[prost(string, tag = "2")]
    text: String,
    #[prost(enumeration = "Outcome", tag = "3")]
    outcome: i32,
}

impl From<Failure> for Refusal {
    fn from(failure: Failure) -> Self {
        Self {
            code: failure.code.into(),
            text: failure.text,
            outcome: failure.outcome.into(),
        }
    }
}

impl From<Refusal> for Failure {
    fn from(refusal: Refusal) -> Self {
        Self {
            code: refusal.code(),
            outcome: refusal.outcome(),
            text: refusal.text,
        }
    }
}

#[derive(Message)]
pub(crate) struct Bundle {
    #[prost(message, repeated, tag = "1")]
    pub parts: Vec<Part>,
}

#[derive(Message)]
pub(crate) struct Part {
    #[prost(bytes = "bytes", tag = "1")]
    pub request: Bytes,
    /// As in the header field of a call that travels alone.
    #[prost(string, optional, tag = "2")]
    pub attempt: Option<String>,
}

/// In the order of the calls.
#[derive(Message)]
pub(crate) struct PartAnswers {
    #[prost(message, repeated, tag = "1")]
    pub parts: Vec<PartAnswer>,
}

#[derive(Message)]
pub(crate) struct PartAnswer {
    #[prost(bytes = "bytes", tag = "1")]
    response: Bytes,
    #[prost(message, optional, tag = "2")]
    refusal: Option<Refusal>,
}

impl PartAnswer {
    pub(crate) fn of(result: Result<Vec<u8>, Failure>) -> Self {
        let (response, refusal) = match result {
            Ok(response) => (response.into(), None),
            Err(failure) => (Bytes::new(), Some(failure.into())),
        };
        Self { response, refusal }
    }

    pub(super) fn into_result(self) -> Result<Bytes, Failure> {
        (self.refusal).map_or(Ok(self.response), |refusal| Err(refusal.into()))
    }
}

pub(super) fn encode_call(
    broker_name: &str,
    method: &str,
    call: &Call,
    request: &impl Message,
) -> Result<RemotingCommand, Failure> {
    let left = call.deadline.saturating_duration_since(Instant::now());
    let header = Header {
        method: method.to_owned(),
        broker_name: broker_name.to_owned(),
        client: call.caller.address.to_string(),
        timeout_ms: u32::try_from(left.as_millis()).unwrap_or(u32::MAX),
        metadata: Metadata::clone(&call.metadata),
    };
    let header_bytes = header.encoded_len();
    let bytes = prost::length_delimiter_len(header_bytes) + header_bytes + request.encoded_len();
    ensure(
        bytes <= BODY_BYTES_MAX,
        Code::PayloadTooLarge,
        "a request cannot exceed 16 MiB",
    )?;
    let mut body = Vec::with_capacity(bytes);
    header
        .encode_length_delimited(&mut body)
        .expect("a vector grows");
    request.encode(&mut body).expect("a vector grows");
    let mut command = RemotingCommand::request(CALL).with_body(body);
    command.serialize = SerializeType::RocketMq;
    Ok(command)
}

/// Lets a call be cancelled while it waits.
pub(super) fn mark_as_waiting(call: &mut RemotingCommand) {
    call.ext_fields.insert(WAIT_ID, random_number() >> 1);
}

/// Adds the checksum of a call, and returns it.
pub(super) fn seal_call(call: &mut RemotingCommand) -> u32 {
    let checksum = crc32c(&call.body);
    call.ext_fields.insert(CHECKSUM, checksum);
    checksum
}

/// Returns the checksum that a call or an answer has.
pub(crate) fn checksum_in(command: &RemotingCommand) -> Option<u32> {
    let field = command.ext_fields.get(CHECKSUM)?;
    Some(field.parse().unwrap_or(0))
}

pub(crate) fn is_intact_call(call: &RemotingCommand) -> bool {
    checksum_in(call).is_none_or(|told| told == crc32c(&call.body))
}

fn answer_checksum(of_call: u32, answer: &RemotingCommand) -> u32 {
    let with_code = crc32c_append(of_call, &answer.code.to_le_bytes());
    crc32c_append(with_code, &answer.body)
}

/// Adds the checksum of the answer to a call that had one.
pub(crate) fn seal_answer(of_call: u32, answer: &mut RemotingCommand) {
    let checksum = answer_checksum(of_call, answer);
    answer.ext_fields.insert(CHECKSUM, checksum);
}

pub(super) fn is_intact_answer(of_call: u32, answer: &RemotingCommand) -> bool {
    checksum_in(answer).is_none_or(|told| told == answer_checksum(of_call, answer))
}

/// Returns the header and the encoded request.
pub(crate) fn decode_call(command: &RemotingCommand) -> Result<(Header, Bytes), Failure> {
    let mut body = command.body.clone();
    let header = Header::decode_length_delimited(&mut body).map_err(malformed)?;
    Ok((header, body))
}

/// Returns the request that ends a call, if that is one that waits.
pub(super) fn cancellation(call: &RemotingCommand) -> Option<RemotingCommand> {
    let id = call.ext_fields.get(WAIT_ID)?;
    Some(RemotingCommand::request(CANCEL).with_ext(WAIT_ID, id))
}

pub(crate) fn encode_failure(call: &RemotingCommand, failure: Failure) -> RemotingCommand {
    RemotingCommand::response_to(call, ResponseCode::SYSTEM_ERROR)
        .with_body(Refusal::from(failure).encode_to_vec())
}

/// Returns the encoded response in an answer.
pub(super) fn body_of(broker_name: &str, answer: RemotingCommand) -> Result<Bytes, Failure> {
    match failure_in(&answer) {
        None => Ok(answer.body),
        Some(failure) if answer.body.is_empty() => Err(Failure {
            text: format!("cannot relay the call to {broker_name}: {}", failure.text),
            ..failure
        }),
        Some(failure) => Err(failure),
    }
}

pub(super) fn failure_in(answer: &RemotingCommand) -> Option<Failure> {
    let remark = answer.remark.as_deref().unwrap_or("it is not available");
    Some(match ResponseCode(answer.code) {
        ResponseCode::SUCCESS => return None,
        _ if !answer.body.is_empty() => {
            Refusal::decode(&answer.body[..]).map_or_else(malformed, Failure::from)
        }
        ResponseCode::SERVICE_NOT_AVAILABLE => Failure::no_leader(remark),
        ResponseCode::SYSTEM_BUSY => Failure::new(Code::TooManyRequests, remark),
        ResponseCode::REQUEST_CODE_NOT_SUPPORTED => {
            Failure::new(Code::Unsupported, "its release serves no gRPC calls")
        }
        ResponseCode::NO_PERMISSION => Failure::new(
            Code::InternalServerError,
            "it refuses this broker's inner user",
        ),
        _ => Failure::new(Code::InternalServerError, remark),
    })
}

pub(crate) fn malformed(error: impl std::fmt::Display) -> Failure {
    Failure::new(
        Code::InternalServerError,
        format!("a relayed call or its answer is malformed: {error}"),
    )
}
