//! Entry points for `tests/fuzz`. Those that return bytes decode their input and encode it again.

use prost::Message as _;
use raftmq_auth::{Secret, mqv2::Authorization};
use raftmq_config::BrokerConfig;
use raftmq_proto::v2::Message;
use raftmq_remoting::RemotingCommand;

use crate::{message::incoming, receipt::Handle, relay::wire, transaction::TransactionId};

/// Whether an `authorization` header signs `time` with `secret`.
pub fn is_signed(header: &str, time: &str, secret: &str) -> bool {
    Authorization::parse(header).is_some_and(|parsed| parsed.verify(time, &Secret::new(secret)))
}

pub fn receipt_handle(bytes: &[u8]) -> Option<Vec<u8>> {
    let handle = Handle::parse(str::from_utf8(bytes).ok()?).ok()?;
    Some(handle.to_string().into_bytes())
}

pub fn transaction_id(bytes: &[u8]) -> Option<Vec<u8>> {
    let id = TransactionId::parse(str::from_utf8(bytes).ok()?).ok()?;
    Some(id.to_string().into_bytes())
}

pub fn relayed_call(bytes: &[u8]) -> Option<Vec<u8>> {
    let command =
        RemotingCommand::request(raftmq_peers::grpc_relay::CALL).with_body(bytes.to_vec());
    let (header, request) = wire::decode_call(&command).ok()?;
    Some([header.encode_length_delimited_to_vec(), request.to_vec()].concat())
}

/// Returns the id of an accepted message, and its properties as they are stored.
pub fn sent_message(config: &BrokerConfig, bytes: &[u8]) -> Option<(String, String)> {
    let message = Message::decode(bytes).ok()?;
    let stored = incoming::convert(config, 1_700_000_000_000, "topic", &message).ok()?;
    Some((message.system_properties?.message_id, stored.properties))
}
