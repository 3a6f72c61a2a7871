//! Which consumers of a group another member knows.

use futures::future::BoxFuture;
use raftmq_remoting::{
    RemotingCommand, RequestCode, ResponseCode,
    body::{self, ConsumerListByGroup},
};
use raftmq_service::{
    access::Caller,
    clients::{ClientPeers, ListLocalConsumers},
};
use tokio::time::Instant;

use super::PeerClient;
use crate::broker::Broker;

/// Not one of RocketMQ's request codes.
pub const MEMBER_CONSUMERS: RequestCode = RequestCode(0x5261);

impl ClientPeers for PeerClient {
    fn consumers(
        &self,
        member: u64,
        group: &str,
        deadline: Instant,
    ) -> BoxFuture<'_, Option<Vec<String>>> {
        let command = RemotingCommand::request(MEMBER_CONSUMERS).with_ext("consumerGroup", group);
        Box::pin(async move {
            let answer = self.ask(member, &command, deadline).await.ok()??;
            let list: ConsumerListByGroup = body::decode(&answer.body).ok()?;
            Some(list.consumer_id_list)
        })
    }
}

pub fn answer(
    broker: &Broker,
    member: &Caller,
    command: &RemotingCommand,
) -> Option<RemotingCommand> {
    let group = command.ext_fields.text("consumerGroup");
    let asked = member.authorize(ListLocalConsumers { group }).ok()?;
    let consumer_id_list = broker.services.clients.list_local_consumers(asked);
    let body = body::encode(&ConsumerListByGroup { consumer_id_list });
    Some(RemotingCommand::response_to(command, ResponseCode::SUCCESS).with_body(body))
}
