//! A member that traces a message asks the others for the pulls and the consumers that they have seen.

use futures::future::BoxFuture;
use raftmq_consume::messages::{AskSightings, Sightings, TracePeers};
use raftmq_node::access::Caller;
use raftmq_remoting::{RemotingCommand, RequestCode, ResponseCode, body};
use tokio::time::Instant;

use super::PeerClient;
use crate::broker::Broker;

/// Not one of RocketMQ's request codes; clients that send it get no response.
pub const SIGHTINGS: RequestCode = RequestCode(0x526B);

impl TracePeers for PeerClient {
    fn sightings<'a>(
        &'a self,
        member: u64,
        asked: &'a AskSightings,
        deadline: Instant,
    ) -> BoxFuture<'a, Option<Sightings>> {
        Box::pin(async move {
            let command = RemotingCommand::request(SIGHTINGS).with_body(body::encode(asked));
            let answer = self.ask(member, &command, deadline).await.ok()??;
            body::decode(&answer.body).ok()
        })
    }
}

pub fn answer(
    broker: &Broker,
    member: &Caller,
    command: &RemotingCommand,
) -> Option<RemotingCommand> {
    let asked = member.authorize(body::decode(&command.body).ok()?).ok()?;
    let sightings = broker.services.messages.sightings(asked);
    let response = RemotingCommand::response_to(command, ResponseCode::SUCCESS);
    Some(response.with_body(body::encode(&sightings)))
}
