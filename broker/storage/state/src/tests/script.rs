//! The state as a script: each line is a command, applied as an entry of its own, followed by its reply and by what it
//! changed. The text is compared with its file under `snapshots/`, which `INSTA_UPDATE=always cargo test -p
//! raftmq-state script` updates.

use std::collections::BTreeSet;

use super::*;
use crate::Reply;

fn play(script: &str) -> String {
    let mut replica = Replica::default();
    let mut told = String::new();
    for line in script.lines().map(str::trim) {
        let before = shown(&replica.state);
        let reply = replica.apply(5, &[command(line)]).replies.remove(0);
        let after = shown(&replica.state);
        told += &format!("{line}\n    {}\n", words(&reply));
        for fact in before.difference(&after) {
            told += &format!("    - {fact}\n");
        }
        for fact in after.difference(&before) {
            told += &format!("    + {fact}\n");
        }
    }
    told
}

fn command(line: &str) -> Command {
    let parts: Vec<&str> = line.split(' ').collect();
    match parts.as_slice() {
        ["topic", topic, queues] => {
            let queues: u32 = queues.parse().unwrap();
            put_topic(topic, queues, queues)
        }
        ["delete-topic", topic] => delete_topic(topic),
        ["group", group] => put_group(group),
        ["delete-group", group] => Command::DeleteGroup {
            group: (*group).to_owned(),
            clean_offset: false,
        },
        ["append", at, body] => {
            let (topic, queue_id) = queue(at);
            append(topic, queue_id, body)
        }
        ["commit", group, at, offset] => {
            let (topic, queue_id) = queue(at);
            let offset = offset.parse().unwrap();
            commit_one(group, topic, queue_id, offset, CommitMode::Set)
        }
        ["lock", group, client, now_ms, queues @ ..] => {
            let queues: Vec<(&str, u32)> = queues.iter().map(|at| queue(at)).collect();
            lock(group, client, &queues, now_ms.parse().unwrap())
        }
        _ => panic!("no such command: {line}"),
    }
}

/// A queue as `TOPIC:ID`.
fn queue(at: &str) -> (&str, u32) {
    let (topic, queue_id) = at.split_once(':').unwrap();
    (topic, queue_id.parse().unwrap())
}

fn words(reply: &Reply) -> String {
    match reply {
        Reply::Appended { queue_offset, .. } => format!("stored at {queue_offset}"),
        Reply::Rejected { reason } => format!("refused: {reason}"),
        Reply::Locked(queues) => {
            let queues = queues.iter().map(|(topic, id)| format!("{topic}:{id}"));
            format!("locked: {:?}", queues.collect::<Vec<_>>())
        }
        other => format!("{other:?}"),
    }
}

/// Everything that a command of the script can change, one fact per line.
fn shown(state: &State) -> BTreeSet<String> {
    let queues = state.topics.iter().flat_map(|topic| {
        let name = &topic.config.topic_name;
        let queues = topic.queues.iter().zip(0_u32..);
        queues.map(move |(queue, id)| format!("{name}:{id} ends at {}", queue.next_offset))
    });
    let groups = state.groups.iter();
    let groups = groups.map(|group| format!("group {}", group.group_name));
    let offsets = state.offsets.iter();
    let offsets =
        offsets.map(|(group, topic, id, offset)| format!("{group} is at {offset} of {topic}:{id}"));
    let locks = state.locks.0.iter().map(|(group, topic, id, lock)| {
        let (client, since) = (&lock.client_id, lock.locked_at_ms);
        format!("{client} of {group} has {topic}:{id} since {since}")
    });
    queues.chain(groups).chain(offsets).chain(locks).collect()
}

#[test]
fn a_topic_from_its_first_message_to_its_end() {
    insta::assert_snapshot!(play(
        "topic orders 2
        topic orders 2
        append orders:0 first
        append orders:0 second
        append orders:2 lost
        append none:0 lost
        topic orders 1
        append orders:1 hidden
        delete-topic orders
        topic orders 1"
    ));
}

#[test]
fn a_group_with_its_offsets_and_locks() {
    insta::assert_snapshot!(play(
        "topic orders 2
        group readers
        commit readers orders:0 7
        commit readers orders:0 5
        commit readers orders:2 1
        lock readers one 1000 orders:0
        lock readers two 61000 orders:0 orders:1
        lock readers two 61001 orders:0
        delete-group readers
        delete-topic orders"
    ));
}
