//! Offsets: 14 QUERY_CONSUMER_OFFSET, 15 UPDATE_CONSUMER_OFFSET, 29 SEARCH_OFFSET_BY_TIMESTAMP,
//! 30 GET_MAX_OFFSET, 31 GET_MIN_OFFSET, 32 GET_EARLIEST_MSG_STORETIME, 43 GET_ALL_CONSUMER_OFFSET,
//! 314 CLONE_GROUP_OFFSET.

use std::{collections::BTreeMap, ops::Deref, sync::Arc};

use raftmq_remoting::{
    ExtFields, RemotingCommand, ResponseCode,
    body::{self, ConsumerOffsetSerializeWrapper, DataVersion},
    name,
};
use raftmq_service::{
    node::purged,
    offsets::commits::{COMMITS_MAX, Commit},
};
use raftmq_state::{Command, CommitMode, OffsetCommit, State};
use raftmq_store::StoreError;

use super::{Handled, Refusal, Request, client::find_or_create_group, propose, success};
use crate::broker::Broker;

/// Offsets read per lock of the state. Takes about a millisecond, during which nothing is applied.
const OFFSETS_AT_A_TIME: usize = 10_000;

pub(super) fn queue_number(broker: &Broker, topic: &str, queue_id: i32) -> Option<u32> {
    raftmq_service::lookup::queue_number(&broker.node, topic, queue_id)
}

/// Returns the queue that a request names. As in RocketMQ, an unknown queue is treated as empty.
fn queue_of(broker: &Broker, fields: &ExtFields) -> Result<Option<u32>, Refusal> {
    let topic = fields.required_str("topic")?;
    Ok(queue_number(broker, topic, fields.required_i32("queueId")?))
}

/// Returns a group's offset in a queue. The dispatcher has already flushed earlier commits.
pub(super) async fn query(broker: &Arc<Broker>, request: &Request) -> Handled {
    let fields = &request.command.ext_fields;
    let group = fields.text("consumerGroup");
    let topic = fields.required_str("topic")?;
    let queue_id = fields.required_i32("queueId")?;
    let committed = u32::try_from(queue_id)
        .ok()
        .and_then(|id| broker.machine.state().consumer_offset(group, topic, id));
    if let Some(offset) = committed {
        return Ok(success(request).with_ext("offset", offset));
    }
    if fields.optional_bool("setZeroIfNotFound")? == Some(false) {
        return Err(Refusal::new(
            ResponseCode::QUERY_NOT_FOUND,
            "Not found, do not set to zero, maybe this group boot first",
        ));
    }
    if let Some(queue) = queue_number(broker, topic, queue_id) {
        let reader = Arc::clone(broker);
        let is_young = broker.node.cold_reads.run(move || is_young(&reader, queue));
        if is_young.await?? {
            return Ok(success(request).with_ext("offset", 0));
        }
    }
    Err(Refusal::new(
        ResponseCode::QUERY_NOT_FOUND,
        "Not found, V3_0_6_SNAPSHOT maybe this group consumer boot first",
    ))
}

pub(super) fn is_young(broker: &Broker, queue: u32) -> Result<bool, StoreError> {
    raftmq_service::lookup::is_young(&broker.node, queue)
}

/// Commits an offset. Clients send one-way commits every five seconds; these are collected briefly
/// and written to the log together. Other requests are answered once the offset has been applied.
pub(super) async fn update(broker: &Arc<Broker>, request: &Request) -> Handled {
    if request.command.is_oneway() {
        return update_one_way(broker, &request.command);
    }
    let (commit, _) = commit_of(broker, &request.command.ext_fields)?;
    if is_reset(broker, &commit) {
        return Ok(success(request).with_remark("Offset has been previously reset"));
    }
    // Flush older commits of the queue, which would otherwise undo this one.
    if !broker.offset_commits.flush(&broker.node).await {
        return Err(Refusal::no_room());
    }
    let commits = vec![OffsetCommit {
        group: commit.group.to_owned(),
        topic: commit.topic.to_owned(),
        queue_id: commit.queue_id,
        offset: commit.offset,
        mode: commit.mode,
    }];
    propose(&broker.node, Command::CommitOffsets { commits }).await?;
    Ok(success(request))
}

/// Like [`update`] for a one-way request, without needing a task.
pub(crate) fn update_one_way(broker: &Broker, command: &RemotingCommand) -> Handled {
    let (commit, has_queue) = commit_of(broker, &command.ext_fields)?;
    // A commit for a missing queue would be rejected when applied, and take memory until then.
    if has_queue && !is_reset(broker, &commit) {
        broker.offset_commits.add(&broker.node, &commit);
    }
    let success = RemotingCommand::response_to(command, ResponseCode::SUCCESS);
    Ok(success)
}

/// 314: copies the offsets of one group to another, in one topic or in all that the source group consumes.
pub(super) async fn clone(broker: &Arc<Broker>, request: &Request) -> Handled {
    let fields = &request.command.ext_fields;
    let (from, to) = (fields.text("srcGroup"), fields.text("destGroup"));
    let only = fields.get("topic").filter(|topic| !topic.trim().is_empty());
    find_or_create_group(broker, to).await?;
    // Flush pending commits so that the state is current.
    if !broker.offset_commits.flush(&broker.node).await {
        return Err(Refusal::no_room());
    }
    let commits: Vec<OffsetCommit> = {
        let state = broker.machine.state();
        let offsets = state.offsets.of_group(from);
        let wanted = offsets.filter(|(topic, _, _)| only.is_none_or(|only| only == *topic));
        let commit = |(topic, queue_id, offset): (&str, u32, u64)| OffsetCommit {
            group: to.to_owned(),
            topic: topic.to_owned(),
            queue_id,
            offset,
            mode: CommitMode::Set,
        };
        wanted.map(commit).collect()
    };
    // In batches, since an entry is applied as a whole.
    for some in commits.chunks(COMMITS_MAX) {
        let commits = some.to_vec();
        propose(&broker.node, Command::CommitOffsets { commits }).await?;
    }
    Ok(success(request))
}

/// Whether the group was reset and this commit is from before.
fn is_reset(broker: &Broker, commit: &Commit<'_>) -> bool {
    let term = || broker.serving_term();
    let resets = &broker.resets;
    resets.is_waiting(term, commit.group, commit.topic, commit.queue_id)
}

/// Returns the commit in a request, and whether its queue exists.
fn commit_of<'a>(broker: &Broker, fields: &'a ExtFields) -> Result<(Commit<'a>, bool), Refusal> {
    let parameter = |error: raftmq_remoting::HeaderError| {
        Refusal::new(ResponseCode::INVALID_PARAMETER, error.to_string())
    };
    let group = fields.text("consumerGroup");
    let topic = fields.required_str("topic").map_err(parameter)?;
    let queue_id = fields.required_i32("queueId").map_err(parameter)?;
    let offset = fields.required_i64("commitOffset").map_err(parameter)?;
    let (has_group, has_topic, has_queue) = {
        let state = broker.machine.state();
        let has_group = state.group(group).is_some() || name::is_system_group(group);
        let topic = state.topic(topic);
        let queue_id = u32::try_from(queue_id).ok();
        let queue = topic.and_then(|topic| topic.queue(queue_id?));
        (has_group, topic.is_some(), queue.is_some())
    };
    if !has_group {
        let remark = format!("Group {group} not exist!");
        return Err(Refusal::new(
            ResponseCode::SUBSCRIPTION_GROUP_NOT_EXIST,
            remark,
        ));
    }
    if !has_topic {
        let remark = format!("Topic {topic} not exist!");
        return Err(Refusal::new(ResponseCode::TOPIC_NOT_EXIST, remark));
    }
    let (Ok(queue_id), Ok(offset)) = (u32::try_from(queue_id), u64::try_from(offset)) else {
        let remark = format!("queueId[{queue_id}] or commitOffset[{offset}] is negative");
        return Err(Refusal::new(ResponseCode::INVALID_PARAMETER, remark));
    };
    let commit = Commit {
        group,
        topic,
        queue_id,
        offset,
        mode: CommitMode::Set,
    };
    Ok((commit, has_queue))
}

/// Finds an offset by time: the first message at or after it, or with boundary UPPER the last message at or before it.
pub(super) async fn search(broker: &Arc<Broker>, request: &Request) -> Handled {
    let fields = &request.command.ext_fields;
    let timestamp = fields.required_i64("timestamp")?;
    let is_upper = fields
        .get("boundaryType")
        .is_some_and(|kind| kind.eq_ignore_ascii_case("UPPER"));
    let Some(queue) = queue_of(broker, fields)? else {
        return Ok(success(request).with_ext("offset", 0));
    };
    let reader = Arc::clone(broker);
    let search = move || offset_at(&reader, queue, timestamp, is_upper);
    let offset = broker.node.cold_reads.run(search).await??;
    let queue_id = fields.required_i32("queueId")?.unsigned_abs();
    check_complete(broker, fields.text("topic"), queue_id, offset).await?;
    Ok(success(request).with_ext("offset", offset))
}

/// Refuses the result of a search by time while a voter with older messages takes over.
pub(super) async fn check_complete(
    broker: &Broker,
    topic: &str,
    queue_id: u32,
    found: u64,
) -> Result<(), Refusal> {
    if purged::cuts_search_short(&broker.node, topic, queue_id, found).await {
        let remark = "another broker has older messages, and takes over; try again";
        return Err(Refusal::new(ResponseCode::SYSTEM_BUSY, remark));
    }
    Ok(())
}

pub(super) fn offset_at(
    broker: &Broker,
    queue: u32,
    timestamp_ms: i64,
    is_upper: bool,
) -> Result<u64, StoreError> {
    raftmq_service::lookup::offset_at(&broker.node, queue, timestamp_ms, is_upper)
}

/// Returns the next offset of a queue.
pub(super) async fn max(broker: &Arc<Broker>, request: &Request) -> Handled {
    let (_, max) = bounds(broker, request).await?;
    Ok(success(request).with_ext("offset", max))
}

/// Returns the first offset of a queue.
pub(super) async fn min(broker: &Arc<Broker>, request: &Request) -> Handled {
    let (min, _) = bounds(broker, request).await?;
    Ok(success(request).with_ext("offset", min))
}

/// Returns the first and next offset of the queue that a request names.
async fn bounds(broker: &Arc<Broker>, request: &Request) -> Result<(u64, u64), Refusal> {
    match queue_of(broker, &request.command.ext_fields)? {
        Some(queue) => bounds_of(broker, queue).await,
        None => Ok((0, 0)),
    }
}

pub(super) async fn bounds_of(broker: &Broker, queue: u32) -> Result<(u64, u64), Refusal> {
    Ok(raftmq_service::lookup::bounds_of(&broker.node, queue).await?)
}

/// Returns the store time of a queue's first message; -1 if it is empty.
pub(super) fn earliest(broker: &Broker, request: &Request) -> Handled {
    let first = match queue_of(broker, &request.command.ext_fields)? {
        Some(queue) => {
            let index = broker.machine.index();
            index
                .read(queue, index.bounds(queue).0, 1)?
                .first()
                .copied()
        }
        None => None,
    };
    let timestamp = first.and_then(|unit| i64::try_from(unit.store_timestamp_ms).ok());
    Ok(success(request).with_ext("timestamp", timestamp.unwrap_or(-1)))
}

/// Returns all consumer offsets.
pub(super) fn all(broker: &Broker, request: &Request) -> Handled {
    let counter = broker.machine.state().applied_index();
    let data_version = DataVersion {
        counter: i64::try_from(counter).unwrap_or(i64::MAX),
        ..DataVersion::default()
    };
    let wrapper = ConsumerOffsetSerializeWrapper {
        data_version,
        offset_table: table_of(|| broker.machine.state()),
    };
    Ok(success(request).with_body(body::encode(&wrapper)))
}

/// Builds the table of all offsets. Calls `look` to lock the state for a batch at a time, so that
/// applying log entries is not held up. Concurrent commits may or may not be included.
fn table_of<S: Deref<Target = State>>(
    look: impl Fn() -> S,
) -> BTreeMap<String, BTreeMap<u32, i64>> {
    let mut table = BTreeMap::new();
    let mut last = Some((String::new(), String::new()));
    while let Some((group, topic)) = last.take() {
        let state = look();
        let mut read = 0;
        for (group, topic, queues) in state.offsets.after(&group, &topic) {
            let signed = |offset: u64| i64::try_from(offset).unwrap_or(i64::MAX);
            let offsets = queues.iter().map(|(id, offset)| (*id, signed(*offset)));
            table.insert(format!("{topic}@{group}"), offsets.collect());
            read += queues.len();
            if read >= OFFSETS_AT_A_TIME {
                last = Some((group.to_owned(), topic.to_owned()));
                break;
            }
        }
    }
    table
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use raftmq_remoting::body::TopicConfig;

    use super::*;
    use crate::handler::tests::state_with;

    #[test]
    fn the_state_is_not_locked_for_all_offsets_at_a_time() {
        let topics = ["a", "b", "c"];
        let queues = u32::try_from(OFFSETS_AT_A_TIME).unwrap();
        let mut commands = Vec::new();
        for topic in topics {
            commands.push(Command::PutTopic {
                config: TopicConfig::new(topic, queues, 6),
                only_if_absent: false,
            });
            let commit = |queue_id| OffsetCommit {
                group: "g".to_owned(),
                topic: topic.to_owned(),
                queue_id,
                offset: 7,
                mode: CommitMode::Set,
            };
            let commits = (0..queues).map(commit).collect();
            commands.push(Command::CommitOffsets { commits });
        }
        let state = state_with(&commands);
        let looks = Cell::new(0);
        let table = table_of(|| {
            looks.set(looks.get() + 1);
            &state
        });
        assert!(looks.get() >= topics.len());
        let names: Vec<&String> = table.keys().collect();
        assert_eq!(names, ["a@g", "b@g", "c@g"]);
        let all: BTreeMap<u32, i64> = (0..queues).map(|queue_id| (queue_id, 7)).collect();
        assert!(table.values().all(|offsets| *offsets == all));
    }
}
