//! The leader has another member ask its producers about open transactions.

use futures::future::BoxFuture;
use raftmq_node::access::Caller;
use raftmq_produce::transactions::{CheckForLeader, CheckResult, TransactionPeers};
use raftmq_remoting::{RemotingCommand, RequestCode, ResponseCode, body};
use raftmq_replica::raft::ForwardError;
use tokio::time::Instant;

use super::PeerClient;
use crate::broker::Broker;

/// Not one of RocketMQ's request codes; clients that send it get no response.
pub const CHECK_TRANSACTIONS: RequestCode = RequestCode(0x5258);

impl TransactionPeers for PeerClient {
    fn check<'a>(
        &'a self,
        member: u64,
        request: &'a CheckForLeader,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<Vec<CheckResult>, ForwardError>> {
        Box::pin(async move {
            let command =
                RemotingCommand::request(CHECK_TRANSACTIONS).with_body(body::encode(request));
            let answer = self.ask(member, &command, deadline).await?;
            let results = answer.and_then(|answer| body::decode(&answer.body).ok());
            results.ok_or(ForwardError::Unknown)
        })
    }
}

pub async fn answer(
    broker: &Broker,
    member: &Caller,
    command: &RemotingCommand,
) -> Option<RemotingCommand> {
    let asked = member.authorize(body::decode(&command.body).ok()?).ok()?;
    let results = broker.services.transactions.check_for_leader(asked).await;
    let response = RemotingCommand::response_to(command, ResponseCode::SUCCESS);
    Some(response.with_body(body::encode(&results)))
}
