//! Rewrites addresses in responses, so that clients of an external listener or the access port can reach them.

use std::{net::SocketAddr, sync::Arc};

use bytes::BytesMut;
use raftmq_remoting::{RemotingCommand, RequestCode, message::patch_store_hosts, message_id};

use super::access_port::AccessPort;

/// A port for clients in another network.
#[derive(Clone, Debug)]
pub(super) enum OutsidePort {
    /// The external listener with this name.
    Listener(Arc<str>),
    Access(Arc<AccessPort>),
}

/// Where a connection from another network was accepted.
#[derive(Debug)]
pub(crate) struct Origin {
    pub(super) port: OutsidePort,
    /// Address at which its clients reach the leader, for message ids in responses. If it is unknown
    /// (`None`), they get the same ids as all other clients.
    message_host: Option<SocketAddr>,
}

impl Origin {
    pub(super) fn new(port: OutsidePort, message_host: Option<SocketAddr>) -> Self {
        Self { port, message_host }
    }

    pub(super) fn is_access_port(&self) -> bool {
        matches!(self.port, OutsidePort::Access(_))
    }

    /// Returns the response to a request with this code, with message ids that clients of this listener can
    /// reach. Returns `None` if it contains no ids, or the address is unknown. Vitals say that they left by the access port.
    pub(super) fn readdressed(
        &self,
        code: RequestCode,
        response: &RemotingCommand,
    ) -> Option<RemotingCommand> {
        if code == RequestCode::RAFTMQ_GET_VITALS && self.is_access_port() {
            return Some(response.clone().with_ext("accessPort", true));
        }
        let host = self.message_host?;
        if code.is_send() {
            let ids = response.ext_fields.get("msgId")?.split(',');
            let ids = ids.map(|id| match message_id::decode(id) {
                Ok((_, physical_offset)) => message_id::encode(host, physical_offset),
                Err(_) => id.to_owned(),
            });
            let ids = ids.collect::<Vec<_>>().join(",");
            return Some(response.clone().with_ext("msgId", ids));
        }
        if response.body.is_empty() || !has_records(code) {
            return None;
        }
        let mut records = BytesMut::from(&response.body[..]);
        patch_store_hosts(&mut records, host);
        Some(response.clone().with_body(records.freeze()))
    }
}

/// Whether the response to a request has stored messages in its body.
fn has_records(code: RequestCode) -> bool {
    matches!(
        code,
        RequestCode::PULL_MESSAGE
            | RequestCode::LITE_PULL_MESSAGE
            | RequestCode::POP_MESSAGE
            | RequestCode::QUERY_MESSAGE
            | RequestCode::VIEW_MESSAGE_BY_ID
    )
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use raftmq_remoting::{
        ResponseCode,
        message::{MessageRecord, views},
    };

    use super::*;

    fn origin(message_host: &str) -> Origin {
        Origin::new(
            OutsidePort::Listener("outside".into()),
            message_host.parse().ok(),
        )
    }

    fn response(code: RequestCode) -> RemotingCommand {
        RemotingCommand::response_to(&RemotingCommand::request(code), ResponseCode::SUCCESS)
    }

    #[test]
    fn ids_that_a_producer_is_told_can_be_dialed_from_outside() {
        let inside = "10.96.0.7:10911".parse().unwrap();
        let ids = [
            message_id::encode(inside, 7),
            message_id::encode(inside, 900),
        ]
        .join(",");
        let code = RequestCode::SEND_BATCH_MESSAGE;
        let answer = response(code).with_ext("msgId", ids).with_ext("queueId", 3);
        let told = origin("203.0.113.7:31234").readdressed(code, &answer);
        let told = told.unwrap();
        let ids = told.ext_fields.get("msgId").unwrap().split(',');
        let ids: Vec<_> = ids.map(|id| message_id::decode(id).unwrap()).collect();
        let outside: SocketAddr = "203.0.113.7:31234".parse().unwrap();
        assert_eq!(ids, [(outside, 7), (outside, 900)]);
        assert_eq!(told.ext_fields.get("queueId"), Some("3"));
        // A refusal has no id, and without an address there is no better one.
        let refused = origin("203.0.113.7:1").readdressed(code, &response(code));
        assert_eq!(refused, None);
        assert_eq!(origin("").readdressed(code, &answer), None);
    }

    #[test]
    fn messages_that_a_consumer_gets_name_that_address_too() {
        let mut body = BytesMut::new();
        for _ in 0..2 {
            let record = MessageRecord {
                store_host: "10.96.0.7:10911".parse().unwrap(),
                body: Bytes::from_static(b"hello"),
                ..MessageRecord::default()
            };
            record.encode(&mut body).unwrap();
        }
        let code = RequestCode::PULL_MESSAGE;
        let answer = response(code).with_body(body.freeze());
        let origin = origin("203.0.113.7:31234");
        let told = origin.readdressed(code, &answer).unwrap();
        let hosts = views(&told.body).map(|view| view.unwrap().store_host().to_string());
        assert_eq!(hosts.collect::<Vec<_>>(), ["203.0.113.7:31234"; 2]);
        let other = RequestCode::GET_CONSUMER_LIST_BY_GROUP;
        assert_eq!(origin.readdressed(other, &answer), None);
    }
}
