//! A member's report about itself, for consoles and for the choice of the next leader.

use std::time::Duration;

use futures::future::BoxFuture;
use raftmq_monitoring::{
    ReportPeers, ReportToMember,
    report::{Question, Report},
};
use raftmq_node::access::Caller;
use raftmq_remoting::{RemotingCommand, ResponseCode, body};
use raftmq_replica::raft::ForwardError;
use tokio::time::Instant;

use super::{PeerClient, membership::MEMBER_REPORT};
use crate::broker::Broker;

impl ReportPeers for PeerClient {
    fn report_of<'a>(
        &'a self,
        member: u64,
        question: &'a Question,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<Option<Report>, ForwardError>> {
        Box::pin(async move {
            match self.ask(member, &request(question), deadline).await {
                Ok(Some(answer)) => Ok(body::decode(&answer.body).ok()),
                Ok(None) => Err(ForwardError::Unknown),
                // It runs an older release or has just started.
                Err(ForwardError::NotLeader) => Ok(None),
                Err(error) => Err(error),
            }
        })
    }

    fn report_at<'a>(
        &'a self,
        raft_address: &'a str,
        limit: Duration,
    ) -> BoxFuture<'a, Result<Report, String>> {
        Box::pin(async move {
            let request = request(&Question::without_samples());
            let peer = (self.address, &request);
            let asked = self.consensus.ask_at(raft_address, peer, limit).await;
            let answer = asked.map_err(|error| error.to_string())?;
            let report = answer.and_then(|answer| body::decode(&answer.body).ok());
            report.ok_or_else(|| "it does not report its identity".to_owned())
        })
    }
}

fn request(question: &Question) -> RemotingCommand {
    RemotingCommand::request(MEMBER_REPORT).with_body(body::encode(question))
}

/// Returns `None` for an invalid question, or if there is no report.
pub async fn answer(
    broker: &Broker,
    member: &Caller,
    command: &RemotingCommand,
) -> Option<RemotingCommand> {
    let question = body::decode(&command.body).ok()?;
    let asked = member.authorize(ReportToMember { question }).ok()?;
    let report = broker.services.monitoring.report_to_member(asked).await?;
    let response = RemotingCommand::response_to(command, ResponseCode::SUCCESS);
    Some(response.with_body(body::encode(&report)))
}
