//! Shared by the tests: records, and a log that applies commands as a replica does.

mod bytes_format;
mod catalog;
mod checkpoint;
mod claims;
mod fuzz;
mod kept;
mod lanes;
mod level;
mod lite;
mod metadata;
mod model;
mod moves;
mod named;
mod pops;
mod receipts;
mod redrive;
mod script;
mod skipped;
mod timers;
mod transactions;
mod transcript;

use std::collections::BTreeMap;

use bytes::{Bytes, BytesMut};
use proptest::test_runner::{Config, RngSeed};
use raftmq_remoting::body::{SubscriptionGroupConfig, TopicConfig};
use raftmq_remoting::message::MessageRecord;
use raftmq_remoting::name::{TIMER_TOPIC, TRANSACTION_HALF_TOPIC};

use crate::{
    Command, CommitMode, EntryPosition, OffsetCommit, Output, PayloadBuilder, Places, Pop, PopAck,
    PopChange, PopPart, PopRetry, PopTake, RetriedMessage, State, TimerPlace, Waiting,
};

/// Size of the entry header before each payload in the log.
const ENTRY_HEADER_BYTES: u64 = 64;

/// A state, and the end of the log it was built from.
#[derive(Debug, Clone, Default)]
struct Replica {
    state: State,
    physical_offset: u64,
}

impl Replica {
    /// A replica with topics "T" (2 queues) and "U" (1 queue) and group "g".
    fn with_topics() -> Self {
        let mut replica = Self::default();
        replica.apply(
            1,
            &[put_topic("T", 2, 2), put_topic("U", 1, 1), put_group("g")],
        );
        replica
    }

    /// Applies the commands as one entry stored at that time.
    fn apply(&mut self, store_timestamp_ms: u64, commands: &[Command]) -> Output {
        let payload = payload(store_timestamp_ms, commands);
        let at = EntryPosition {
            index: self.state.applied_index() + 1,
            payload_physical_offset: self.physical_offset + ENTRY_HEADER_BYTES,
        };
        self.physical_offset = at.payload_physical_offset + payload.len() as u64;
        let mut out = Output::default();
        self.state
            .apply(at, &payload, &mut out)
            .expect("the payload is well formed");
        assert_eq!(out.replies.len(), commands.len());
        self.state.check().expect("no invariant is broken");
        out
    }
}

fn payload(store_timestamp_ms: u64, commands: &[Command]) -> Bytes {
    let mut builder = PayloadBuilder::new(store_timestamp_ms);
    for command in commands {
        builder.push(&command.encode());
    }
    assert_eq!(builder.count() as usize, commands.len());
    let length = builder.len();
    let payload = builder.finish();
    assert_eq!(payload.len(), length);
    payload
}

fn record(topic: &str, queue_id: u32, body: &str) -> Bytes {
    encoded(&message("10.0.0.1:10911", topic, queue_id, body))
}

fn message(host: &str, topic: &str, queue_id: u32, body: &str) -> MessageRecord {
    MessageRecord {
        queue_id,
        born_host: host.parse().unwrap(),
        store_host: host.parse().unwrap(),
        body: Bytes::copy_from_slice(body.as_bytes()),
        topic: topic.to_owned(),
        ..MessageRecord::default()
    }
}

fn encoded(message: &MessageRecord) -> Bytes {
    let mut out = BytesMut::new();
    message.encode(&mut out).unwrap();
    out.freeze()
}

fn append(topic: &str, queue_id: u32, body: &str) -> Command {
    Command::Append {
        tags_code: body.len() as i64,
        record: record(topic, queue_id, body),
    }
}

fn put_topic(topic: &str, read_queue_nums: u32, write_queue_nums: u32) -> Command {
    Command::PutTopic {
        config: topic_config(topic, read_queue_nums, write_queue_nums),
        only_if_absent: false,
    }
}

fn topic_config(topic: &str, read_queue_nums: u32, write_queue_nums: u32) -> TopicConfig {
    TopicConfig {
        topic_name: topic.to_owned(),
        read_queue_nums,
        write_queue_nums,
        ..TopicConfig::default()
    }
}

fn put_group(group: &str) -> Command {
    Command::PutGroup {
        config: group_config(group),
        only_if_absent: false,
    }
}

fn change_topic(topic: &str, attributes: &[(&str, &str)]) -> Command {
    let mut config = topic_config(topic, 2, 3);
    config.attributes = texts(attributes);
    Command::ChangeTopic { config }
}

fn change_group(group: &str, attributes: &[(&str, &str)]) -> Command {
    let mut config = group_config(group);
    config.attributes = texts(attributes);
    Command::ChangeGroup { config }
}

fn texts(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
    let owned = |(name, text): &(&str, &str)| ((*name).to_owned(), (*text).to_owned());
    pairs.iter().map(owned).collect()
}

fn group_config(group: &str) -> SubscriptionGroupConfig {
    SubscriptionGroupConfig {
        group_name: group.to_owned(),
        ..SubscriptionGroupConfig::default()
    }
}

fn commit(group: &str, topic: &str, queue_id: u32, offset: u64, mode: CommitMode) -> OffsetCommit {
    OffsetCommit {
        group: group.to_owned(),
        topic: topic.to_owned(),
        queue_id,
        offset,
        mode,
    }
}

fn commit_one(group: &str, topic: &str, queue_id: u32, offset: u64, mode: CommitMode) -> Command {
    Command::CommitOffsets {
        commits: vec![commit(group, topic, queue_id, offset, mode)],
    }
}

fn lock(group: &str, client_id: &str, queues: &[(&str, u32)], now_ms: u64) -> Command {
    Command::LockQueues {
        group: group.to_owned(),
        client_id: client_id.to_owned(),
        queues: owned(queues),
        now_ms,
    }
}

fn unlock(group: &str, client_id: &str, queues: &[(&str, u32)]) -> Command {
    Command::UnlockQueues {
        group: group.to_owned(),
        client_id: client_id.to_owned(),
        queues: owned(queues),
    }
}

fn owned(queues: &[(&str, u32)]) -> Vec<(String, u32)> {
    queues
        .iter()
        .map(|(topic, queue_id)| ((*topic).to_owned(), *queue_id))
        .collect()
}

fn delete_topic(topic: &str) -> Command {
    Command::DeleteTopic {
        topic: topic.to_owned(),
    }
}

fn put_kv(namespace: &str, key: &str, value: &str) -> Command {
    Command::PutKv {
        namespace: namespace.to_owned(),
        key: key.to_owned(),
        value: value.to_owned(),
    }
}

fn end(half_offset: u64, physical_offset: u64, record: Option<(i64, Bytes)>) -> Command {
    Command::Waiting(Waiting::EndTransaction {
        half_offset,
        physical_offset,
        record,
    })
}

/// Prepares a group for transactions and timers: level 2 and their topics.
fn level_2() -> [Command; 3] {
    [
        Command::RaiseLevel { level: 2 },
        put_topic(TRANSACTION_HALF_TOPIC, 1, 1),
        put_topic(TIMER_TOPIC, 1, 1),
    ]
}

fn prepare(body: &str) -> Command {
    Command::Waiting(Waiting::Prepare {
        tags_code: 5,
        immunity_ms: 1_000,
        record: record(TRANSACTION_HALF_TOPIC, 0, body),
    })
}

fn start_timer(due_ms: i64, body: &str) -> Command {
    Command::Waiting(Waiting::StartTimer {
        due_ms,
        record: record(TIMER_TOPIC, 0, body),
    })
}

fn recall(due_ms: u64, key: &str) -> Command {
    Command::Waiting(Waiting::RecallTimer {
        due_ms,
        topic: "T".to_owned(),
        key: key.to_owned(),
    })
}

fn place(due_ms: u64, physical_offset: u64) -> TimerPlace {
    TimerPlace {
        due_ms,
        physical_offset,
    }
}

/// One of each command, with no field at its default.
fn one_of_each() -> Vec<Command> {
    let [raise, half_topic, timer_topic] = level_2();
    vec![
        raise,
        half_topic,
        timer_topic,
        prepare("half"),
        prepare("other half"),
        Command::Waiting(Waiting::CheckTransactions {
            by_anyone: true,
            checks: vec![(0, 0), (1, 7)],
        }),
        // Matches no half message, because the address differs.
        end(1, 3, Some((4, record("T", 1, "whole")))),
        start_timer(900, "later"),
        Command::Waiting(Waiting::DeliverTimers {
            expected: place(0, 0),
            next: place(800, 9),
            seen: 0,
            recalls: 0,
            records: vec![(950, record(TIMER_TOPIC, 0, "much later"))],
        }),
        Command::Waiting(Waiting::RecallTimer {
            due_ms: 900,
            topic: "T".to_owned(),
            key: "id".to_owned(),
        }),
        put_topic("T", 2, 3),
        put_group("g"),
        append("T", 1, "hello"),
        Command::AppendBatch {
            records: vec![(7, record("T", 0, "a")), (-8, record("T", 0, "b"))],
        },
        commit_one("g", "T", 1, 1, CommitMode::Max),
        lock("g", "10.0.0.1@7", &[("T", 0), ("T", 1)], 1_000),
        unlock("g", "10.0.0.1@7", &[("T", 1)]),
        Command::Deliver {
            level: 3,
            expected: 0,
            next: 1,
            records: vec![(9, record("T", 2, "d"))],
        },
        put_kv("broker", "key", "value"),
        Command::DeleteKv {
            namespace: "broker".to_owned(),
            key: "none".to_owned(),
        },
        Command::DeleteGroup {
            group: "other".to_owned(),
            clean_offset: true,
        },
        delete_topic("other"),
        change_topic("T", &[("+a", "1"), ("-b", "")]),
        change_group("g", &[("+a", "1")]),
        Command::RaiseLevel { level: 3 },
        pop(7, &[("T", 0, None, 2, &[0, 1]), ("T", 1, Some(1), 2, &[])]),
        ack(7, "T", 0, &[0]),
        change(("T", 0, 1), 7, 9, true),
        retry("T", 0, &[(1, 5_009, None), (0, 5_007, Some("again"))]),
        pop_in_order(8, "attempt", ("T", 2, None, 1, &[0])),
        change(("T", 2, 0), 8, 9, true),
    ]
}

/// (topic, queue, expected offset, next offset, popped offsets).
type Part<'a> = (&'a str, u32, Option<u64>, u64, &'a [u64]);

/// How long popped messages are invisible in these tests. Unit: ms.
const INVISIBLE_MS: u32 = 5_000;

fn pop(popped_ms: u64, parts: &[Part<'_>]) -> Command {
    let part = |&(topic, queue_id, expected, next, offsets): &Part<'_>| PopPart {
        topic: topic.to_owned(),
        queue_id,
        expected,
        next,
        places: Places::of(offsets.iter().copied()),
    };
    Command::Pop(Pop::Take(PopTake {
        group: "g".to_owned(),
        popped_ms,
        invisible_ms: INVISIBLE_MS,
        order: None,
        parts: parts.iter().map(part).collect(),
    }))
}

fn pop_in_order(popped_ms: u64, attempt_id: &str, part: Part<'_>) -> Command {
    let Command::Pop(Pop::Take(mut take)) = pop(popped_ms, &[part]) else {
        unreachable!("a pop takes")
    };
    take.order = Some(attempt_id.to_owned());
    Command::Pop(Pop::Take(take))
}

fn ack(popped_ms: u64, topic: &str, queue_id: u32, offsets: &[u64]) -> Command {
    let ack = |places| PopAck {
        topic: topic.to_owned(),
        queue_id,
        popped_ms,
        places,
    };
    Command::Pop(Pop::Ack {
        group: "g".to_owned(),
        acks: Places::of(offsets.iter().copied())
            .into_iter()
            .map(ack)
            .collect(),
    })
}

fn change(
    (topic, queue_id, queue_offset): (&str, u32, u64),
    popped_ms: u64,
    popped_again_ms: u64,
    keeps_count: bool,
) -> Command {
    Command::Pop(Pop::Change(PopChange {
        group: "g".to_owned(),
        topic: topic.to_owned(),
        queue_id,
        queue_offset,
        popped_ms,
        popped_again_ms,
        invisible_ms: INVISIBLE_MS,
        keeps_count,
    }))
}

/// Redelivers messages, given as offset, due time and body; the records go to queue 0 of "U".
fn retry(topic: &str, queue_id: u32, messages: &[(u64, u64, Option<&str>)]) -> Command {
    let message = |&(queue_offset, due_ms, body): &(u64, u64, Option<&str>)| RetriedMessage {
        queue_offset,
        due_ms,
        record: body.map(|body| (6, record("U", 0, body))),
    };
    Command::Pop(Pop::Retry(PopRetry {
        group: "g".to_owned(),
        topic: topic.to_owned(),
        queue_id,
        messages: messages.iter().map(message).collect(),
    }))
}

/// A fixed seed, so that random tests are repeatable.
fn proptest_config(cases: u32) -> Config {
    Config {
        cases,
        rng_seed: RngSeed::Fixed(0x5261_6674),
        failure_persistence: None,
        ..Config::default()
    }
}
