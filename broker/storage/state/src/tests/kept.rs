//! Floors and packs.

use super::*;
use crate::kept::{Keep, PackedMessage, QueueName};
use crate::level::LEVEL_RETENTION;
use crate::{Reject, Reply};

/// Has ten messages in the queue that is returned.
fn filled() -> (Replica, QueueName) {
    let mut replica = Replica::default();
    replica.apply(
        1,
        &[
            put_topic("K", 1, 1),
            Command::RaiseLevel {
                level: LEVEL_RETENTION,
            },
        ],
    );
    replica.apply(2, &vec![append("K", 0, "body"); 10]);
    let number = replica.state.topic("K").unwrap().queues[0].number;
    (replica, QueueName::new("K", 0, number))
}

fn pack(queue: &QueueName, offsets: std::ops::Range<u64>) -> Command {
    let message = |offset| PackedMessage::new(100 * offset, 7, 50 + offset, record("K", 0, "body"));
    let (queue, first) = (queue.clone(), offsets.start);
    Command::Keep(Keep::Pack {
        queue,
        first,
        messages: offsets.map(message).collect(),
    })
}

/// Returns the first offset, the end and the first unit of each pack.
fn rows(replica: &Replica, queue: &QueueName) -> Vec<(u64, u64, u64)> {
    assert_eq!(
        State::decode(&replica.state.encode()).as_ref(),
        Ok(&replica.state)
    );
    let packs = replica
        .state
        .kept
        .get(queue.number)
        .into_iter()
        .flat_map(|kept| &kept.packs);
    packs
        .map(|pack| (pack.first, pack.end, pack.unit))
        .collect()
}

#[test]
fn a_pack_replaces_the_earlier_copies_of_its_messages_and_leaves_their_bytes_alone() {
    let (mut replica, queue) = filled();
    let command = pack(&queue, 0..8);
    assert_eq!(
        crate::decode_payload(&payload(9, std::slice::from_ref(&command)))
            .unwrap()
            .1[0]
            .1,
        command
    );
    let output = replica.apply(3, &[command]);
    assert!(output.appended.is_empty());
    assert_eq!(output.kept.messages[7].original.store_timestamp_ms, 57);
    replica.apply(4, &[pack(&queue, 2..4)]);
    assert_eq!(rows(&replica, &queue), [(0, 2, 0), (2, 4, 16), (4, 8, 8)]);
    let second = replica.state.kept.get(queue.number).unwrap().packs[1].location;
    assert_eq!(
        replica.state.kept.unpacked(queue.number, 1..10, second),
        [1..2, 4..10]
    );
    replica.apply(5, &[Command::Keep(Keep::Forget { before: second })]);
    assert_eq!(rows(&replica, &queue), [(2, 4, 16)]);
}

#[test]
fn a_floor_only_rises_and_never_beyond_its_queue() {
    let (mut replica, queue) = filled();
    replica.apply(3, &[pack(&queue, 0..3), pack(&queue, 3..6)]);
    for (asked, floor, packs) in [(4, 4, 1), (2, 4, 1), (99, 10, 0)] {
        replica.apply(
            4,
            &[Command::Keep(Keep::RaiseFloors(vec![(
                queue.clone(),
                asked,
            )]))],
        );
        let found = replica.state.kept.get(queue.number).unwrap().floor;
        assert_eq!((found, rows(&replica, &queue).len()), (floor, packs));
    }
}

#[test]
fn nothing_of_a_deleted_topic_reaches_a_later_one_of_its_name() {
    let (mut replica, queue) = filled();
    let beyond = replica.apply(3, &[pack(&queue, 0..3), pack(&queue, 9..11)]);
    assert_eq!(
        beyond.replies[1],
        Reply::Rejected {
            reason: Reject::InvalidCommand
        }
    );
    replica.apply(
        4,
        &[
            delete_topic("K"),
            put_topic("K", 1, 1),
            append("K", 0, "new"),
        ],
    );
    let late = replica.apply(
        5,
        &[
            pack(&queue, 0..1),
            Command::Keep(Keep::RaiseFloors(vec![(queue, 1)])),
        ],
    );
    assert_eq!(
        late.replies[0],
        Reply::Rejected {
            reason: Reject::TopicNotExist
        }
    );
    assert_eq!(replica.state.kept.iter().count(), 0);
}

#[test]
fn the_commands_have_these_bytes() {
    let queue = QueueName::new("K", 1, 2);
    let messages = vec![PackedMessage::new(4, 5, 6, Bytes::from_static(b"r"))];
    let name = b"\x01\0\0\0K\x01\0\0\0\x02\0\0\0";
    let number = |value: u64| value.to_le_bytes();
    let one = 1_u32.to_le_bytes();
    let cases = [
        (
            Keep::Pack {
                queue: queue.clone(),
                first: 3,
                messages,
            },
            32,
            [
                &name[..],
                &number(3),
                &one,
                &number(4),
                &number(5),
                &number(6),
                &one,
                b"r",
            ]
            .concat(),
        ),
        (
            Keep::RaiseFloors(vec![(queue, 3)]),
            33,
            [&one[..], name, &number(3)].concat(),
        ),
        (Keep::Forget { before: 3 }, 34, number(3).to_vec()),
    ];
    for (command, tag, body) in cases {
        let head = [tag, 12, 0, 0, body.len() as u8, 0, 0, 0];
        assert_eq!(
            Command::Keep(command).encode().as_bytes(),
            [&head[..], &body].concat()
        );
    }
}
