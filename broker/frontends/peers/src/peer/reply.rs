//! The leader has another member push a reply to a requester that is connected there.

use futures::future::BoxFuture;
use raftmq_node::{access::Caller, channel::ReplyMessage};
use raftmq_produce::sending::{PushReply, ReplyPeers};
use raftmq_remoting::{RemotingCommand, RequestCode, ResponseCode};
use tokio::time::Instant;

use super::PeerClient;
use crate::{broker::Broker, relay};

/// Request code by which the leader asks another member to push a reply. Not one of RocketMQ's;
/// clients that send it get no response.
pub const PUSH_REPLY: RequestCode = RequestCode(0x5260);

impl ReplyPeers for PeerClient {
    fn push_reply<'a>(
        &'a self,
        member: u64,
        reply: &'a ReplyMessage,
        deadline: Instant,
    ) -> BoxFuture<'a, Option<bool>> {
        Box::pin(async move {
            let command = relay::encode_reply(PUSH_REPLY, reply);
            let answer = self.ask(member, &command, deadline).await.ok()??;
            Some(answer.code == ResponseCode::SUCCESS.0)
        })
    }
}

pub async fn answer(
    broker: &Broker,
    member: &Caller,
    command: &RemotingCommand,
) -> Option<RemotingCommand> {
    let reply = relay::decode_reply(command)?;
    let asked = member.authorize(PushReply { reply }).ok()?;
    let code = match broker.services.produce.push_reply(asked).await? {
        true => ResponseCode::SUCCESS,
        false => ResponseCode::SYSTEM_ERROR,
    };
    Some(RemotingCommand::response_to(command, code))
}
