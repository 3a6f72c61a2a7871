//! Encodes what services tell or ask a client of the remoting protocol.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use futures::future::BoxFuture;
use raftmq_host::budget::Account;
use raftmq_node::{
    access::{Caller, Permission},
    channel::{
        ClientChannel, Inspection, Notification, OffsetsReset, QueueOffsets, ReplyMessage, Report,
        TransactionCheck,
    },
};
use raftmq_peers::relay;
use raftmq_remoting::{
    LanguageCode, RemotingCommand, RequestCode, ResponseCode,
    body::{self, ConsumerStatusBody, ResetOffsetBody},
    message_id,
    name::TRANSACTION_HALF_TOPIC,
};

use super::Connection;

impl ClientChannel for Connection {
    fn id(&self) -> u64 {
        self.id
    }

    fn address(&self) -> SocketAddr {
        self.peer
    }

    fn is_relayed(&self) -> bool {
        self.farewell.is_relayed()
    }

    fn account(&self) -> &Arc<Account> {
        &self.account
    }

    fn close(&self) {
        Connection::close(self);
    }

    fn user(&self) -> Option<String> {
        self.logins.first_user()
    }

    fn may(&self, permission: Permission<'_>) -> bool {
        self.caller.may(permission) || self.logins.may(permission)
    }

    fn keep_while(&self, caller: &Caller, permissions: &[Permission<'_>]) {
        self.logins.note_session(caller, permissions);
    }

    fn is_leaving(&self) -> bool {
        self.farewell.is_begun()
    }

    fn leaving(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.farewell.begun())
    }

    fn notify(&self, notification: Notification<'_>) {
        let mut command = match notification {
            Notification::MembersChanged { group } => {
                RemotingCommand::request(RequestCode::NOTIFY_CONSUMER_IDS_CHANGED)
                    .with_ext("consumerGroup", group)
            }
            Notification::CheckTransaction(check) => encode_check(check),
            Notification::OffsetsReset(reset) => encode_reset(&reset),
            // Only gRPC clients consume lite topics.
            Notification::LiteTopicTaken { .. } => return,
        };
        command.mark_oneway();
        self.send(&command);
    }

    fn inspect(
        &self,
        inspection: Inspection<'_>,
        limit: Duration,
    ) -> BoxFuture<'_, Option<Report>> {
        let command = match inspection {
            Inspection::RunningInfo { attributes, body } => {
                relay::request(RequestCode::GET_CONSUMER_RUNNING_INFO, attributes).with_body(body)
            }
            Inspection::ConsumeDirectly {
                attributes,
                broker_name,
                message,
            } => relay::request(RequestCode::CONSUME_MESSAGE_DIRECTLY, attributes)
                .with_ext("brokerName", broker_name)
                .with_body(message),
        };
        Box::pin(async move { self.call(command, limit).await.map(relay::decode_report) })
    }

    fn positions(
        &self,
        group: &str,
        topic: &str,
        limit: Duration,
    ) -> BoxFuture<'_, Option<QueueOffsets>> {
        let command = RemotingCommand::request(RequestCode::GET_CONSUMER_STATUS_FROM_CLIENT)
            .with_ext("topic", topic)
            .with_ext("group", group);
        Box::pin(async move {
            let answer = self.call(command, limit).await?;
            let told: ConsumerStatusBody = body::decode(&answer.body).ok()?;
            Some(told.message_queue_table)
        })
    }

    fn push_reply(&self, reply: &ReplyMessage, limit: Duration) -> BoxFuture<'_, Option<bool>> {
        let command = relay::encode_reply(RequestCode::PUSH_REPLY_MESSAGE_TO_CLIENT, reply);
        Box::pin(async move {
            let answer = self.call(command, limit).await?;
            Some(answer.code == ResponseCode::SUCCESS.0)
        })
    }

    fn grpc_version(&self) -> Option<&str> {
        None
    }
}

fn encode_check(check: TransactionCheck<'_>) -> RemotingCommand {
    let offset_id = message_id::encode(check.store_host, check.physical_offset);
    RemotingCommand::request(RequestCode::CHECK_TRANSACTION_STATE)
        .with_ext("topic", TRANSACTION_HALF_TOPIC)
        .with_ext("commitLogOffset", check.physical_offset)
        .with_ext("tranStateTableOffset", check.half_offset)
        .with_ext("msgId", check.unique_key)
        .with_ext("transactionId", check.unique_key)
        .with_ext("offsetMsgId", offset_id)
        .with_ext("bname", check.broker_name)
        .with_body(check.message)
}

fn encode_reset(reset: &OffsetsReset<'_>) -> RemotingCommand {
    let offset_table = reset.offsets.to_vec();
    let body = ResetOffsetBody { offset_table };
    let body = if reset.language == LanguageCode::CPP.0 {
        list_form(&body)
    } else {
        body.encode()
    };
    RemotingCommand::request(RequestCode::RESET_CONSUMER_CLIENT_OFFSET)
        .with_ext("topic", reset.topic)
        .with_ext("group", reset.group)
        .with_ext("timestamp", reset.timestamp_ms.unwrap_or(-1))
        .with_ext("isForce", reset.is_force)
        .with_body(body)
}

/// Encodes the body for C++ clients, as a list: they cannot read maps keyed by objects.
fn list_form(body: &ResetOffsetBody) -> bytes::Bytes {
    let rows: Vec<_> = body
        .offset_table
        .iter()
        .map(|(queue, offset)| {
            serde_json::json!({
                "brokerName": queue.broker_name,
                "offset": offset,
                "queueId": queue.queue_id,
                "topic": queue.topic,
            })
        })
        .collect();
    serde_json::json!({ "offsetTable": rows })
        .to_string()
        .into()
}

#[cfg(test)]
mod tests {
    use raftmq_remoting::body::MessageQueue;

    use super::*;

    #[test]
    fn cpp_clients_get_a_list() {
        let queue = MessageQueue {
            broker_name: "b".into(),
            queue_id: 1,
            topic: "T".into(),
        };
        let body = ResetOffsetBody {
            offset_table: vec![(queue, 7)],
        };
        let expected = r#"{"offsetTable":[{"brokerName":"b","offset":7,"queueId":1,"topic":"T"}]}"#;
        assert_eq!(list_form(&body), expected);
    }
}
