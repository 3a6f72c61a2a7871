//! What members ask each other when they purge: where a queue or the log begins, how full a disk is, and to store a pack.

use bytes::Bytes;
use futures::future::{BoxFuture, join};
use raftmq_node::{
    access::Caller,
    error::{Cause, Error},
    leadership::purged::{self, QueueStart},
    local::log_peers::{DiskReport, LogPeers, RoomReport, Standing, StorePack},
};
use raftmq_remoting::{RemotingCommand, RequestCode, ResponseCode};
use raftmq_replica::raft::ForwardError;
use tokio::time::Instant;

use super::PeerClient;
use crate::broker::Broker;

/// Not RocketMQ's request codes; clients that send them get no response.
pub const LOG_START: RequestCode = RequestCode(0x5269);
pub const STORE_PACK: RequestCode = RequestCode(0x526A);

fn number(command: &RemotingCommand, field: &str) -> Option<u64> {
    command.ext_fields.get(field)?.parse().ok()
}

impl LogPeers for PeerClient {
    fn log_start(&self, member: u64, deadline: Instant) -> BoxFuture<'_, Option<u64>> {
        Box::pin(async move {
            let answer = self
                .ask(member, &RemotingCommand::request(LOG_START), deadline)
                .await;
            number(&answer.ok()??, "address")
        })
    }

    fn disk(&self, member: u64, deadline: Instant) -> BoxFuture<'_, Option<DiskReport>> {
        Box::pin(async move {
            let report = self.brief_report(member, deadline).await?;
            let mut disk = DiskReport::new(report.is_disk_full, report.disk_free_bytes);
            disk.volume_bytes = report.disk_bytes;
            Some(disk)
        })
    }

    fn room(&self, member: u64, deadline: Instant) -> BoxFuture<'_, Option<RoomReport>> {
        Box::pin(async move {
            let request = RemotingCommand::request(LOG_START);
            let answer = self.ask(member, &request, deadline).await.ok()??;
            Some(RoomReport::new(
                number(&answer, "address")?,
                number(&answer, "capacity")?,
                number(&answer, "room")?,
                answer.ext_fields.get("full")?.parse().ok()?,
            ))
        })
    }

    fn standing(&self, member: u64, deadline: Instant) -> BoxFuture<'_, Option<Standing>> {
        Box::pin(async move {
            let report = self.brief_report(member, deadline);
            let (report, log_start) = join(report, self.log_start(member, deadline)).await;
            let report = report?;
            let mut standing = Standing::with(&report.problems);
            standing.is_ready = report.not_ready.is_none();
            standing.is_full = report.is_disk_full;
            standing.free_bytes = report.disk_free_bytes;
            standing.log_start = log_start;
            standing.log_bytes = report.log_bytes;
            Some(standing)
        })
    }

    fn give_back(&self, leader: u64, take: Bytes, deadline: Instant) -> BoxFuture<'_, bool> {
        Box::pin(self.ask_to_give_back(leader, take, deadline))
    }

    fn store_pack<'a>(
        &'a self,
        leader: u64,
        pack: &'a StorePack,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<u64, Error>> {
        Box::pin(async move {
            let command = RemotingCommand::request(STORE_PACK)
                .with_ext("neededEnd", pack.needed_end)
                .with_ext("location", pack.location)
                .with_body(pack.command.clone());
            let answer = self.ask(leader, &command, deadline).await;
            let answer = answer.and_then(|answer| answer.ok_or(ForwardError::Unknown));
            let answer =
                answer.map_err(|error| Error::new(Cause::OutcomeUnknown, error.to_string()))?;
            let cause = if answer.ext_fields.contains("noRoom") {
                Cause::DiskFull
            } else {
                Cause::Consensus
            };
            number(&answer, "entries")
                .ok_or_else(|| Error::new(cause, answer.remark.unwrap_or_default()))
        })
    }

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

pub fn answer_start(broker: &Broker, command: &RemotingCommand) -> RemotingCommand {
    let own = RoomReport::of(&broker.node);
    RemotingCommand::response_to(command, ResponseCode::SUCCESS)
        .with_ext("address", own.log_start)
        .with_ext("capacity", own.capacity_bytes)
        .with_ext("room", own.room_bytes)
        .with_ext("full", own.is_full)
}

pub async fn answer_pack(
    broker: &Broker,
    member: &Caller,
    command: &RemotingCommand,
) -> Option<RemotingCommand> {
    let pack = StorePack::new(
        command.body.clone(),
        number(command, "neededEnd")?,
        number(command, "location")?,
    );
    let response = RemotingCommand::response_to(command, ResponseCode::SUCCESS);
    Some(
        match broker
            .services
            .storage
            .store_pack(member.authorize(pack).ok()?)
            .await
        {
            Ok(entries) => response.with_ext("entries", entries),
            Err(error) if matches!(error.cause, Cause::DiskFull | Cause::LimitReached) => {
                response.with_ext("noRoom", true).with_remark(error.text)
            }
            Err(error) => response.with_remark(error.text),
        },
    )
}

pub async fn answer(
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
