//! The frame with which a port keeper asks a member to take a client. The client's own bytes follow it.

use std::net::SocketAddr;

use bytes::BytesMut;
use raftmq_remoting::{RemotingCommand, frame};

use super::{ABSENT, RELAY};

/// Request field: the address of the client. Keepers of releases without TLS do not send it.
const CLIENT: &str = "client";
/// A longer frame is not a preamble. Unit: bytes.
const BYTES_MAX: usize = 512;

/// What the first bytes of a connection contain.
#[derive(Debug, PartialEq)]
pub enum Preamble {
    Absent,
    /// More bytes are needed.
    Undecided,
    Present {
        /// Length of the frame.
        bytes: usize,
        request: Box<RemotingCommand>,
        /// Only a claim of the sender.
        client: Option<SocketAddr>,
    },
}

impl Preamble {
    #[must_use]
    pub fn encode(client: SocketAddr) -> BytesMut {
        Self::encode_for(client, false)
    }

    /// `is_absent` says that the client means one particular broker.
    pub(super) fn encode_for(client: SocketAddr, is_absent: bool) -> BytesMut {
        let mut request = RemotingCommand::request(RELAY).with_ext(CLIENT, client.to_string());
        if is_absent {
            request.ext_fields.insert(ABSENT, true);
        }
        let mut bytes = BytesMut::new();
        frame::encode(&request, &mut bytes);
        bytes
    }

    /// Leaves invalid frames to the reader of requests.
    #[must_use]
    pub fn parse(start: &[u8]) -> Self {
        let bytes = match frame::frame_bytes(start) {
            Ok(None) => return Self::Undecided,
            Ok(Some(bytes)) if bytes <= BYTES_MAX => bytes,
            Ok(Some(_)) | Err(_) => return Self::Absent,
        };
        match frame::decode_head(start) {
            Ok(Some(request)) if request.code != RELAY.0 || request.is_response() => Self::Absent,
            Ok(Some(request)) if bytes <= start.len() => Self::Present {
                bytes,
                client: request.ext_fields.text(CLIENT).parse().ok(),
                request: Box::new(request),
            },
            Ok(_) => Self::Undecided,
            Err(_) => Self::Absent,
        }
    }
}
