//! 222 INVOKE_BROKER_TO_RESET_OFFSET: resets a group to a time or an offset. The new offsets are committed, and the
//! response to the next pull of each queue tells its consumer where to continue, whichever replica it pulls from. With
//! `useServerSideResetOffset=false` consumers are notified at once (220) and drop the messages they have fetched.

use std::sync::Arc;

use raftmq_remoting::{
    ExtFields, RemotingCommand, RequestCode, ResponseCode,
    body::{self, MessageQueue, ResetOffsetBody},
    code::version,
};
use raftmq_service::channel::{Notification, OffsetsReset};
use raftmq_state::{Command, CommitMode, OffsetCommit};

use super::{
    Handled, Refusal, Request,
    client::{ask_members, consumers_of},
    offset, propose, success,
};
use crate::broker::Broker;

/// Request code by which the leader tells the other members of a reset. Not one of RocketMQ's.
pub(crate) const MEMBER_RESET: RequestCode = RequestCode(0x5263);

/// Header of the request.
#[derive(Debug)]
struct Reset<'a> {
    group: &'a str,
    topic: &'a str,
    /// Reset only this queue.
    queue_id: Option<u32>,
    /// Reset to this offset instead of `timestamp_ms`.
    offset: Option<i64>,
    /// Negative for the end of the queue.
    timestamp_ms: i64,
    /// Whether offsets may also move forward.
    is_force: bool,
}

/// One queue of the topic.
#[derive(Debug)]
struct Queue {
    queue_id: u32,
    number: u32,
    /// The group's committed offset.
    committed: Option<u64>,
}

/// Resets a group.
pub(super) async fn reset(broker: &Arc<Broker>, request: &Request) -> Handled {
    let reset = Reset::parse(&request.command.ext_fields)?;
    let (reader, asked) = (Arc::clone(broker), request.command.ext_fields.clone());
    let targets = broker.node.cold_reads.run(move || targets(&reader, &asked));
    let commits = targets.await??;
    if reset.offset.is_none() && reset.timestamp_ms >= 0 {
        for commit in &commits {
            offset::check_complete(broker, reset.topic, commit.queue_id, commit.offset).await?;
        }
    }
    let offset_table = commits.iter().map(|commit| {
        let queue = MessageQueue {
            broker_name: broker.config().broker_name.clone(),
            queue_id: i32::try_from(commit.queue_id).unwrap_or(0),
            topic: commit.topic.clone(),
        };
        (queue, i64::try_from(commit.offset).unwrap_or(i64::MAX))
    });
    let body = ResetOffsetBody {
        offset_table: offset_table.collect(),
    };
    if commits.is_empty() {
        return Ok(success(request)
            .with_remark("No queues to reset.")
            .with_body(body.encode()));
    }
    let offsets: Vec<_> = commits
        .iter()
        .map(|commit| (commit.queue_id, commit.offset))
        .collect();
    let announced = announced_in(broker, reset.group).await;
    if let Some(term) = announced {
        // Before the commit: a member's own commit would undo it.
        announce(broker, (reset.group, reset.topic), &offsets, term);
    }
    // Pending commits would undo the reset.
    broker.offset_commits.flush(&broker.node).await;
    if let Err(refusal) = propose(&broker.node, Command::CommitOffsets { commits }).await {
        // The tool gets an error. A member that was already told keeps its new offset.
        for (queue_id, _) in offsets {
            broker.resets.forget(reset.group, reset.topic, queue_id);
        }
        return Err(refusal);
    }
    if let Some(term) = announced {
        let command = RemotingCommand::request(MEMBER_RESET)
            .with_ext("group", reset.group)
            .with_ext("topic", reset.topic)
            .with_ext("term", term)
            .with_body(body.encode());
        ask_members(broker, &command).await;
    }
    if !broker.config().server_side_reset {
        tell_members(broker, &reset, &body);
    }
    Ok(success(request).with_body(body.encode()))
}

/// Returns the term in which the next pulls announce a reset; `None` if they do not. A group
/// without consumers starts at the committed offsets anyway.
async fn announced_in(broker: &Broker, group: &str) -> Option<u64> {
    let by_pulls = broker.config().server_side_reset;
    if !by_pulls || consumers_of(broker, group).await.is_empty() {
        return None;
    }
    broker.serving_term()
}

/// Returns the new offset of each queue. Reads the log for a reset by time.
fn targets(broker: &Broker, asked: &ExtFields) -> Result<Vec<OffsetCommit>, Refusal> {
    let reset = Reset::parse(asked)?;
    let to = |queue: Queue| {
        Ok(OffsetCommit {
            group: reset.group.to_owned(),
            topic: reset.topic.to_owned(),
            queue_id: queue.queue_id,
            offset: target(broker, &reset, &queue)?,
            mode: CommitMode::Set,
        })
    };
    queues(broker, &reset)?.into_iter().map(to).collect()
}

impl<'a> Reset<'a> {
    fn parse(fields: &'a ExtFields) -> Result<Self, Refusal> {
        let queue_id = fields.lenient_i32("queueId").unwrap_or(-1);
        Ok(Self {
            group: fields.text("group"),
            topic: fields.required_str("topic")?,
            queue_id: u32::try_from(queue_id).ok(),
            offset: fields
                .optional_i64("offset")?
                .filter(|offset| *offset != -1),
            timestamp_ms: fields.lenient_i64("timestamp").unwrap_or(0),
            is_force: fields.optional_bool("isForce")?.unwrap_or(false),
        })
    }
}

fn queues(broker: &Broker, reset: &Reset<'_>) -> Result<Vec<Queue>, Refusal> {
    let state = broker.machine.state();
    let Some(topic) = state.topic(reset.topic) else {
        let remark = format!("Topic {} does not exist", reset.topic);
        return Err(Refusal::new(ResponseCode::TOPIC_NOT_EXIST, remark));
    };
    if state.group(reset.group).is_none() {
        let remark = format!("Group {} does not exist", reset.group);
        return Err(Refusal::new(
            ResponseCode::SUBSCRIPTION_GROUP_NOT_EXIST,
            remark,
        ));
    }
    let readable = topic.config.read_queue_nums;
    let wanted = (0..readable).filter(|id| reset.queue_id.is_none_or(|only| only == *id));
    Ok(wanted
        .filter_map(|queue_id| {
            let number = topic.queue(queue_id)?.number;
            let committed = state.consumer_offset(reset.group, reset.topic, queue_id);
            Some(Queue {
                queue_id,
                number,
                committed,
            })
        })
        .collect())
}

/// Returns the offset that a queue is reset to.
fn target(broker: &Broker, reset: &Reset<'_>, queue: &Queue) -> Result<u64, Refusal> {
    let (min, max) = broker.machine.index().bounds(queue.number);
    if let (Some(_), Some(wanted)) = (reset.queue_id, reset.offset) {
        let offset = u64::try_from(wanted)
            .ok()
            .filter(|offset| (min..=max).contains(offset));
        return offset.ok_or_else(|| {
            let remark = format!("Target offset {wanted} not in consume queue range [{min}-{max}]");
            Refusal::new(ResponseCode::SYSTEM_ERROR, remark)
        });
    }
    let by_time = if reset.timestamp_ms < 0 {
        max
    } else {
        offset::offset_at(broker, queue.number, reset.timestamp_ms, false)?
    };
    // RocketMQ's server-side reset moves offsets both forward and back.
    let only_back = !reset.is_force && !broker.config().server_side_reset;
    Ok(match queue.committed {
        Some(committed) if only_back => committed.min(by_time),
        _ => by_time,
    })
}

/// Announces the reset to the consumer of each queue in the response to its next pull.
fn announce(broker: &Broker, (group, topic): (&str, &str), offsets: &[(u32, u64)], term: u64) {
    broker.resets.put(group, topic, offsets, term);
    let numbers: Vec<u32> = {
        let state = broker.machine.state();
        let topic = state.topic(topic);
        let queues = offsets.iter();
        let numbers = queues.filter_map(|(queue_id, _)| Some(topic?.queue(*queue_id)?.number));
        numbers.collect()
    };
    for number in numbers {
        broker.long_poll.wake_queue(number);
    }
}

/// Records a reset announced by the leader, for consumers that pull from this replica.
pub(crate) fn reset_for_member(broker: &Broker, told: &RemotingCommand) -> RemotingCommand {
    let fields = &told.ext_fields;
    let term = fields.lenient_i64("term").unwrap_or(0);
    if let (Ok(term), Ok(body)) = (
        u64::try_from(term),
        body::decode::<ResetOffsetBody>(&told.body),
    ) {
        let queues = body.offset_table.iter();
        let offsets = queues.filter_map(|(queue, offset)| {
            let queue_id = u32::try_from(queue.queue_id).ok()?;
            Some((queue_id, u64::try_from(*offset).ok()?))
        });
        let offsets: Vec<_> = offsets.collect();
        let place = (fields.text("group"), fields.text("topic"));
        announce(broker, place, &offsets, term);
    }
    RemotingCommand::response_to(told, ResponseCode::SUCCESS)
}

fn tell_members(broker: &Broker, reset: &Reset<'_>, body: &ResetOffsetBody) {
    let Some(group) = broker.sessions.consumer_group(reset.group) else {
        return;
    };
    for client in group.clients.values() {
        if client.version < version::V3_0_7_SNAPSHOT {
            tracing::warn!(
                client = client.client_id,
                "the client is too old to be notified of a reset"
            );
            continue;
        }
        client
            .connection
            .notify(Notification::OffsetsReset(OffsetsReset {
                group: reset.group,
                topic: reset.topic,
                timestamp_ms: Some(reset.timestamp_ms),
                is_force: reset.is_force,
                offsets: &body.offset_table,
                language: client.language,
            }));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_tools_reset_all_queues_by_time() {
        let fields = ExtFields::from_iter([
            ("group", "g"),
            ("topic", "T"),
            ("timestamp", "-1"),
            ("isForce", "true"),
            ("queueId", "-1"),
            ("offset", "-1"),
        ]);
        let reset = Reset::parse(&fields).unwrap();
        assert_eq!((reset.queue_id, reset.offset), (None, None));
        assert!(reset.is_force && reset.timestamp_ms == -1);
    }
}
