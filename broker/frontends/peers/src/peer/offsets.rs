//! Offsets between members: a slave hands over what it has held for its master.

use futures::future::BoxFuture;
use raftmq_groups::offsets::{AdoptOffsets, HeldOffset, OffsetPeers};
use raftmq_node::access::Caller;
use raftmq_remoting::{
    RemotingCommand, RequestCode, ResponseCode,
    body::{self},
};
use tokio::time::Instant;

use super::PeerClient;
use crate::broker::Broker;

/// Not one of RocketMQ's request codes.
pub const HELD_OFFSETS: RequestCode = RequestCode(0x5268);

impl OffsetPeers for PeerClient {
    fn hand_over(
        &self,
        master: u64,
        offsets: &[HeldOffset],
        deadline: Instant,
    ) -> BoxFuture<'_, bool> {
        let command = RemotingCommand::request(HELD_OFFSETS).with_body(body::encode(&offsets));
        Box::pin(async move {
            let answer = self.ask(master, &command, deadline).await;
            matches!(answer, Ok(Some(answer)) if answer.code == ResponseCode::SUCCESS.0)
        })
    }
}

pub async fn answer_held(
    broker: &Broker,
    member: &Caller,
    command: &RemotingCommand,
) -> Option<RemotingCommand> {
    let offsets = serde_json::from_slice(&command.body).ok()?;
    let asked = member.authorize(AdoptOffsets { offsets }).ok()?;
    Box::pin(broker.services.offsets.adopt(asked)).await.ok()?;
    Some(RemotingCommand::response_to(command, ResponseCode::SUCCESS))
}
