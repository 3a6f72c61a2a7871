//! 31 GET_MIN_OFFSET between members: where a queue begins in the other's log.

use futures::future::BoxFuture;
use raftmq_remoting::{RemotingCommand, RequestCode, ResponseCode};
use raftmq_replica::raft::ForwardError;
use raftmq_service::{
    access::Caller,
    node::purged::{self, LogPeers, QueueStart},
};
use tokio::time::Instant;

use super::PeerClient;
use crate::broker::Broker;

impl LogPeers for PeerClient {
    fn min_offset<'a>(
        &'a self,
        member: u64,
        topic: &'a str,
        queue_id: u32,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<Option<u64>, ForwardError>> {
        Box::pin(async move {
            let command = RemotingCommand::request(RequestCode::GET_MIN_OFFSET)
                .with_ext("topic", topic)
                .with_ext("queueId", queue_id);
            let answer = self.ask(member, &command, deadline).await?;
            Ok(answer.and_then(|answer| answer.ext_fields.get("offset")?.parse().ok()))
        })
    }
}

pub(crate) async fn answer(
    broker: &Broker,
    member: &Caller,
    command: &RemotingCommand,
) -> Option<RemotingCommand> {
    let fields = &command.ext_fields;
    let asked = QueueStart {
        topic: fields.get("topic")?,
        queue_id: fields.get("queueId")?.parse().ok()?,
    };
    let offset = purged::answer(&broker.node, member.authorize(asked).ok()?).await?;
    Some(RemotingCommand::response_to(command, ResponseCode::SUCCESS).with_ext("offset", offset))
}
