//! Offsets between members: the leader announces resets, and a slave hands over what it has held for its master.

use futures::future::BoxFuture;
use raftmq_groups::offsets::{AdoptOffsets, AnnounceReset, HeldOffset, OffsetPeers};
use raftmq_node::access::Caller;
use raftmq_remoting::{
    RemotingCommand, RequestCode, ResponseCode,
    body::{self, ResetOffsetBody},
};
use tokio::time::Instant;

use super::PeerClient;
use crate::broker::Broker;

/// Not one of RocketMQ's request codes.
pub const MEMBER_RESET: RequestCode = RequestCode(0x5263);
/// Not one of RocketMQ's either. Belongs to feature level 4.
pub const HELD_OFFSETS: RequestCode = RequestCode(0x5268);

impl OffsetPeers for PeerClient {
    fn announce_reset(
        &self,
        member: u64,
        reset: &AnnounceReset<'_>,
        deadline: Instant,
    ) -> BoxFuture<'_, ()> {
        let offset_table = reset.offsets.to_vec();
        let command = RemotingCommand::request(MEMBER_RESET)
            .with_ext("group", reset.group)
            .with_ext("topic", reset.topic)
            .with_ext("term", reset.term)
            .with_body(ResetOffsetBody { offset_table }.encode());
        Box::pin(async move {
            // The reset is committed, whether or not this member hears of it.
            let _ = self.ask(member, &command, deadline).await;
        })
    }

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

pub fn answer_reset(
    broker: &Broker,
    member: &Caller,
    command: &RemotingCommand,
) -> Option<RemotingCommand> {
    let fields = &command.ext_fields;
    let body: ResetOffsetBody = body::decode(&command.body).ok()?;
    let reset = AnnounceReset {
        group: fields.text("group"),
        topic: fields.text("topic"),
        term: fields.get("term")?.parse().ok()?,
        offsets: &body.offset_table,
    };
    broker
        .services
        .offsets
        .announce_reset(member.authorize(reset).ok()?);
    Some(RemotingCommand::response_to(command, ResponseCode::SUCCESS))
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
