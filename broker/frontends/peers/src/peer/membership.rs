//! Questions between masters and slaves, and a leader's question to possible successors. The request codes are not
//! RocketMQ's; clients that send them get no response.

use std::{io, net::SocketAddr, time::Duration};

use futures::future::BoxFuture;
use raftmq_maintenance::membership::{
    ClockReading, Condition, LogDigest, MemberPeers, MembershipService, ReadClock, ReadDigest,
    ha::{Candidate, HandedOver, Joined, Newcomer, Successor, TurnResponse},
};
use raftmq_monitoring::report::{Question, Report};
use raftmq_node::access::Caller;
use raftmq_remoting::{RemotingCommand, RequestCode, ResponseCode, body};
use raftmq_replica::raft::Consensus;
use serde::{Serialize, de::DeserializeOwned};
use tokio::time::Instant;

use super::PeerClient;

/// Request code by which a member asks another for its [`Report`], on the Raft port. Not one of RocketMQ's;
/// clients that send it get no response.
pub const MEMBER_REPORT: RequestCode = RequestCode(0x5252);
/// A slave asks to join.
pub const JOIN: RequestCode = RequestCode(0x5253);
/// A slave asks its master to hand over.
pub const HAND_OVER: RequestCode = RequestCode(0x5254);
/// A slave asks another one for the turn.
pub const TURN: RequestCode = RequestCode(0x5256);
/// A member asks another one for the time.
pub const CLOCK: RequestCode = RequestCode(0x5257);
/// A member asks another one for a digest of its log.
pub const DIGEST: RequestCode = RequestCode(0x525A);

pub async fn answer_digest(
    membership: &MembershipService,
    member: &Caller,
    command: &RemotingCommand,
) -> Option<RemotingCommand> {
    let asked = member.authorize(body::decode(&command.body).ok()?).ok()?;
    Some(response(command, &membership.read_digest(asked).await?))
}

pub fn answer_clock(
    membership: &MembershipService,
    member: &Caller,
    command: &RemotingCommand,
) -> Option<RemotingCommand> {
    let reading = membership.read_clock(member.authorize(ReadClock).ok()?);
    Some(
        RemotingCommand::response_to(command, ResponseCode::SUCCESS)
            .with_body(body::encode(&reading)),
    )
}

impl PeerClient {
    pub(super) async fn brief_report(&self, member: u64, deadline: Instant) -> Option<Report> {
        let question = body::encode(&Question::without_samples());
        let request = RemotingCommand::request(MEMBER_REPORT).with_body(question);
        let answer = self.ask(member, &request, deadline).await.ok()??;
        body::decode(&answer.body).ok()
    }
}

impl MemberPeers for PeerClient {
    fn clock(&self, member: u64, deadline: Instant) -> BoxFuture<'_, Option<ClockReading>> {
        Box::pin(async move {
            let answer = self
                .ask(member, &RemotingCommand::request(CLOCK), deadline)
                .await
                .ok()??;
            body::decode(&answer.body).ok()
        })
    }

    fn digest(
        &self,
        member: u64,
        asked: ReadDigest,
        deadline: Instant,
    ) -> BoxFuture<'_, Option<LogDigest>> {
        Box::pin(async move {
            let request = RemotingCommand::request(DIGEST).with_body(body::encode(&asked));
            let answer = self.ask(member, &request, deadline).await.ok()??;
            body::decode(&answer.body).ok()
        })
    }

    fn condition(&self, member: u64, deadline: Instant) -> BoxFuture<'_, Option<Condition>> {
        Box::pin(async move {
            let report = self.brief_report(member, deadline).await?;
            Some(Condition {
                is_ready: report.not_ready.is_none(),
                is_disk_full: report.is_disk_full,
                log_bytes: report.log_bytes,
            })
        })
    }

    fn join<'a>(
        &'a self,
        address: &'a str,
        newcomer: &'a Newcomer,
        limit: Duration,
    ) -> BoxFuture<'a, io::Result<Option<Joined>>> {
        let (consensus, from) = (&self.consensus, self.address);
        Box::pin(ask_at(consensus, from, address, JOIN, newcomer, limit))
    }

    fn hand_over<'a>(
        &'a self,
        address: &'a str,
        successor: &'a Successor,
        limit: Duration,
    ) -> BoxFuture<'a, io::Result<Option<HandedOver>>> {
        let (consensus, from) = (&self.consensus, self.address);
        let asked = ask_at(consensus, from, address, HAND_OVER, successor, limit);
        Box::pin(asked)
    }

    fn turn<'a>(
        &'a self,
        address: &'a str,
        candidate: &'a Candidate,
        limit: Duration,
    ) -> BoxFuture<'a, Option<TurnResponse>> {
        let (consensus, from) = (&self.consensus, self.address);
        let asked = ask_at(consensus, from, address, TURN, candidate, limit);
        Box::pin(async move { asked.await.ok().flatten() })
    }
}

/// Asks the node at a Raft address. Returns `None` if it responds without a readable answer.
pub(super) async fn ask_at<A: DeserializeOwned>(
    consensus: &Consensus,
    from: SocketAddr,
    address: &str,
    code: RequestCode,
    question: &(impl Serialize + Sync),
    limit: Duration,
) -> io::Result<Option<A>> {
    let request = RemotingCommand::request(code).with_body(body::encode(question));
    let answer = consensus.ask_at(address, (from, &request), limit).await?;
    Ok(answer.and_then(|answer| body::decode(&answer.body).ok()))
}

/// Returns `None` if the request is malformed or not allowed.
pub async fn answer_join(
    service: &MembershipService,
    member: &Caller,
    command: &RemotingCommand,
) -> Option<RemotingCommand> {
    let asked = member.authorize(body::decode(&command.body).ok()?).ok()?;
    Some(response(command, &service.join(asked).await))
}

/// Returns `None` if the request is malformed or not allowed.
pub async fn answer_hand_over(
    service: &MembershipService,
    member: &Caller,
    command: &RemotingCommand,
) -> Option<RemotingCommand> {
    let asked = member.authorize(body::decode(&command.body).ok()?).ok()?;
    Some(response(command, &service.hand_over(asked).await))
}

/// Returns `None` if the request is malformed or not allowed.
pub fn answer_turn(
    service: &MembershipService,
    member: &Caller,
    command: &RemotingCommand,
) -> Option<RemotingCommand> {
    let asked = member.authorize(body::decode(&command.body).ok()?).ok()?;
    Some(response(command, &service.grant_turn(asked)))
}

fn response(command: &RemotingCommand, answer: &impl Serialize) -> RemotingCommand {
    RemotingCommand::response_to(command, ResponseCode::SUCCESS).with_body(body::encode(answer))
}
