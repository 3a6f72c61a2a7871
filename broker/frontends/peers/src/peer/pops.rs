//! A former leader's request to give back the messages that it has popped and not sent.

use bytes::Bytes;
use raftmq_consume::pop::GiveBack;
use raftmq_node::access::Caller;
use raftmq_remoting::{RemotingCommand, RequestCode, ResponseCode};
use tokio::time::Instant;

use super::PeerClient;
use crate::broker::Broker;

/// Not RocketMQ's request code; clients that send it get no response. Its body is the encoded take.
pub const GIVE_BACK: RequestCode = RequestCode(0x526C);

impl PeerClient {
    pub(super) async fn ask_to_give_back(
        &self,
        leader: u64,
        take: Bytes,
        deadline: Instant,
    ) -> bool {
        let request = RemotingCommand::request(GIVE_BACK).with_body(take);
        let answer = self.ask(leader, &request, deadline).await;
        matches!(answer, Ok(Some(answer)) if answer.code == ResponseCode::SUCCESS.0)
    }
}

pub async fn answer(
    broker: &Broker,
    member: &Caller,
    command: &RemotingCommand,
) -> Option<RemotingCommand> {
    let request = member.authorize(GiveBack(command.body.clone())).ok()?;
    let is_done = broker.services.pop.give_back(request).await;
    is_done.then(|| RemotingCommand::response_to(command, ResponseCode::SUCCESS))
}
