//! The bytes of commands and payloads: frozen by examples, equal after decoding, and with their store time set.

use bytes::Bytes;
use raftmq_remoting::message::MessageView;

use super::*;
use crate::{DecodeError, EncodedCommand, decode_payload};

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn hex_of(command: &Command) -> String {
    hex(command.encode().as_bytes())
}

#[test]
fn every_command_decodes_to_itself() {
    for command in one_of_each() {
        let encoded = command.encode();
        let bytes = Bytes::copy_from_slice(encoded.as_bytes());
        assert_eq!(Command::decode(&bytes), Ok(command));
        assert_eq!(encoded.len(), bytes.len());
        assert!(!encoded.is_empty());
    }
}

/// Spaces separate the fields: head (tag, length), then the body.
pub(super) fn assert_frozen(command: &Command, expected: &str) {
    assert_eq!(hex_of(command), expected.replace(' ', ""), "{command:?}");
}

/// These bytes are in logs on disk: changing them needs a new payload version.
#[test]
fn bytes_of_message_commands_are_frozen() {
    let record = Bytes::from_static(b"\xaa\xbb");
    let append = Command::Append {
        tags_code: -2,
        record: record.clone(),
    };
    assert_frozen(&append, "01000000 0a000000 feffffffffffffff aabb");
    let batch = Command::AppendBatch {
        records: vec![(1, record.clone())],
    };
    assert_frozen(
        &batch,
        "02000000 12000000 01000000 0100000000000000 02000000 aabb",
    );
    let deliver = Command::Deliver {
        level: 3,
        expected: 4,
        next: 5,
        records: vec![(1, record)],
    };
    assert_frozen(
        &deliver,
        "0a000000 26000000 03000000 0400000000000000 0500000000000000 \
         01000000 0100000000000000 02000000 aabb",
    );
}

/// These bytes are in logs on disk: changing them needs a new payload version.
#[test]
fn bytes_of_metadata_commands_are_frozen() {
    assert_frozen(&delete_topic("T"), "04000000 05000000 01000000 54");
    let delete_group = Command::DeleteGroup {
        group: "g".to_owned(),
        clean_offset: true,
    };
    assert_frozen(&delete_group, "06000000 06000000 01 01000000 67");
    assert_frozen(
        &commit_one("g", "T", 2, 9, CommitMode::Max),
        "07000000 1b000000 01000000 01000000 67 01000000 54 02000000 0900000000000000 01",
    );
    assert_frozen(
        &lock("g", "c", &[("T", 2)], 6),
        "08000000 1f000000 0600000000000000 01000000 67 01000000 63 01000000 \
         01000000 54 02000000",
    );
    assert_frozen(
        &unlock("g", "c", &[("T", 2)]),
        "09000000 17000000 01000000 67 01000000 63 01000000 01000000 54 02000000",
    );
    let put = put_kv("n", "k", "v");
    assert_frozen(
        &put,
        "0b000000 0f000000 01000000 6e 01000000 6b 01000000 76",
    );
    let delete = Command::DeleteKv {
        namespace: "n".to_owned(),
        key: "k".to_owned(),
    };
    assert_frozen(&delete, "0c000000 0a000000 01000000 6e 01000000 6b");
}

/// These bytes are in logs on disk: changing them needs a new feature level.
#[test]
fn bytes_of_level_2_are_frozen() {
    let record = Bytes::from_static(b"\xaa\xbb");
    assert_frozen(&Command::RaiseLevel { level: 2 }, "0f020000 01000000 02");
    let prepare = Command::Waiting(Waiting::Prepare {
        tags_code: -2,
        immunity_ms: 3,
        record: record.clone(),
    });
    assert_frozen(
        &prepare,
        "10020000 12000000 feffffffffffffff 0300000000000000 aabb",
    );
    assert_frozen(
        &end(4, 5, Some((1, record.clone()))),
        "11020000 22000000 0400000000000000 0500000000000000 01000000 0100000000000000 02000000 aabb",
    );
    assert_frozen(
        &end(4, 5, None),
        "11020000 14000000 0400000000000000 0500000000000000 00000000",
    );
    let check = Command::Waiting(Waiting::CheckTransactions {
        by_anyone: true,
        checks: vec![(4, 5)],
    });
    assert_frozen(
        &check,
        "12020000 11000000 01 01000000 0400000000000000 05000000",
    );
    let timer = Command::Waiting(Waiting::StartTimer {
        due_ms: 6,
        record: record.clone(),
    });
    assert_frozen(&timer, "13020000 0a000000 0600000000000000 aabb");
    let deliver = Command::Waiting(Waiting::DeliverTimers {
        expected: place(1, 2),
        next: place(3, 4),
        seen: 8,
        recalls: 6,
        records: vec![(5, record)],
    });
    assert_frozen(
        &deliver,
        "14020000 3e000000 0100000000000000 0200000000000000 0300000000000000 0400000000000000 \
         0800000000000000 06000000 01000000 0500000000000000 02000000 aabb",
    );
    assert_frozen(
        &recall(7, "k"),
        "15020000 12000000 0700000000000000 01000000 54 01000000 6b",
    );
}

#[test]
fn configurations_are_kept_as_rocketmq_json() {
    let encoded = put_topic("T", 2, 3).encode();
    assert_eq!(encoded.as_bytes()[..1], [3]);
    assert_eq!(encoded.as_bytes()[8], 0);
    let json: serde_json::Value = serde_json::from_slice(&encoded.as_bytes()[9..]).unwrap();
    assert_eq!(json["topicName"], "T");
    assert_eq!(json["writeQueueNums"], 3);
    let json: serde_json::Value =
        serde_json::from_slice(&put_group("g").encode().as_bytes()[9..]).unwrap();
    assert_eq!(json["groupName"], "g");
    let changes = [change_topic("T", &[("+a", "1")]), change_group("g", &[])];
    for (change, tag) in changes.iter().zip([13, 14]) {
        let encoded = change.encode();
        assert_eq!(encoded.as_bytes()[..1], [tag]);
        let json: serde_json::Value = serde_json::from_slice(&encoded.as_bytes()[8..]).unwrap();
        assert!(json["topicName"] == "T" || json["groupName"] == "g");
    }
}

#[test]
fn payload_has_a_header_and_its_commands() {
    let payload = payload(0x0102, &[delete_topic("T"), delete_topic("U")]);
    let header = ["01000000", "02000000", "0201000000000000"].concat();
    let commands = [hex_of(&delete_topic("T")), hex_of(&delete_topic("U"))].concat();
    assert_eq!(hex(&payload), header + &commands);
    let expected = vec![(16, delete_topic("T")), (29, delete_topic("U"))];
    assert_eq!(decode_payload(&payload), Ok((0x0102, expected)));
}

#[test]
fn builder_stamps_the_store_time_into_every_record() {
    let ipv6 = encoded(&message("[2001:db8::1]:9000", "T", 0, "b"));
    let commands = [
        append("T", 0, "a"),
        Command::Append {
            tags_code: 0,
            record: ipv6,
        },
        Command::AppendBatch {
            records: vec![(0, record("T", 0, "c")), (0, record("T", 0, "d"))],
        },
        Command::Deliver {
            level: 1,
            expected: 0,
            next: 1,
            records: vec![(0, record("T", 0, "e"))],
        },
    ];
    let (store_timestamp_ms, decoded) = decode_payload(&payload(1_234, &commands)).unwrap();
    assert_eq!(store_timestamp_ms, 1_234);
    let mut records = Vec::new();
    for (_, command) in decoded {
        match command {
            Command::Append { record, .. } => records.push(record),
            Command::AppendBatch { records: list } | Command::Deliver { records: list, .. } => {
                records.extend(list.into_iter().map(|(_, record)| record));
            }
            other => panic!("unexpected {other:?}"),
        }
    }
    assert_eq!(records.len(), 5);
    for record in &records {
        let view = MessageView::new(record).unwrap();
        assert_eq!(view.store_timestamp_ms(), 1_234);
        assert_eq!((view.queue_offset(), view.physical_offset()), (0, 0));
    }
}

#[test]
fn message_may_be_encoded_in_place() {
    let mut message = message("10.0.0.1:10911", "T", 0, "hello");
    let record = encoded(&message);
    let in_place = EncodedCommand::append_record(5, &message);
    assert_eq!(
        in_place,
        Ok(Command::Append {
            tags_code: 5,
            record
        }
        .encode())
    );
    let mut records = vec![(5, message.clone()), (6, message.clone())];
    let apart = records
        .iter()
        .map(|(tags_code, message)| (*tags_code, encoded(message)))
        .collect();
    assert_eq!(
        EncodedCommand::append_batch(&records),
        Ok(Command::AppendBatch { records: apart }.encode())
    );
    message.topic = "x".repeat(40_000);
    assert!(EncodedCommand::append_record(5, &message).is_err());
    records[0].1 = message;
    assert!(EncodedCommand::append_batch(&records).is_err());
}

#[test]
fn a_payload_is_the_same_whether_its_first_command_is_copied_or_not() {
    let message = message("10.0.0.1:10911", "T", 0, "hello");
    let commands = [
        EncodedCommand::append_record(5, &message).unwrap(),
        delete_topic("T").encode(),
    ];
    for count in 1..=commands.len() {
        let mut copied = PayloadBuilder::new(1_234);
        let mut started = PayloadBuilder::starting_with(commands[0].clone(), 0, 1_234);
        commands[..count].iter().for_each(|next| copied.push(next));
        commands[1..count]
            .iter()
            .for_each(|next| started.push(next));
        assert_eq!(started.count() as usize, count);
        assert_eq!(started.finish(), copied.finish());
    }
}

#[test]
fn unknown_versions_and_tags_are_refused() {
    let good = payload(1, &[delete_topic("T")]);
    let with = |position: usize, value: u8| {
        let mut bytes = good.to_vec();
        bytes[position] = value;
        decode_payload(&Bytes::from(bytes)).unwrap_err()
    };
    assert_eq!(with(0, 2), DecodeError::UnknownVersion { version: 2 });
    assert_eq!(with(1, 1), DecodeError::UnknownVersion { version: 1 });
    assert_eq!(with(16, 0), DecodeError::UnknownTag { tag: 0 });
    assert_eq!(with(16, 99), DecodeError::UnknownTag { tag: 99 });
    let illegal = |value| DecodeError::IllegalValue {
        field: "level of the command",
        value,
    };
    // A command of level 2 marked as level 1, and the reverse.
    assert_eq!(with(16, 15), illegal(0));
    assert_eq!(with(17, 2), illegal(2));
    assert_eq!(with(18, 1), illegal(256));
    assert_eq!(with(4, 0), DecodeError::Trailing { position: 16 });
    assert_eq!(with(4, 2), DecodeError::Truncated { position: 29 });
}
