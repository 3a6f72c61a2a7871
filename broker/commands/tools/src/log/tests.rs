//! Tests for reading the data folder of a stopped broker.

use std::{ops::ControlFlow, path::Path, sync::Arc};

use bytes::Bytes;
use raftmq_remoting::body::TopicConfig;
use raftmq_replica::{
    checkpoint::{MembershipRecord, checkpoint_at},
    layout::checkpoint_folder,
};
use raftmq_state::{Command, EntryPosition, Output, PayloadBuilder, State};
use raftmq_store::{
    CommitLog, Disk, EntryKind, HEADER_BYTES, LogConfig, LogId, NewEntry, ReadOn, RealDisk,
    checkpoint::CheckpointDir,
};

use super::{LogError, dump::tests::payload_of, folder::DataFolder, replay::Replay, verify};

fn open(root: &Path) -> Arc<CommitLog> {
    let config = LogConfig {
        preallocate_bytes: 0,
        ..LogConfig::new(root.join("commitlog"))
    };
    CommitLog::open(Arc::new(RealDisk), config, None).unwrap().0
}

fn topic() -> Bytes {
    let mut payload = PayloadBuilder::new(1);
    let config = TopicConfig {
        topic_name: "orders".to_owned(),
        ..TopicConfig::default()
    };
    let command = Command::PutTopic {
        config,
        only_if_absent: false,
    };
    payload.push(&command.encode());
    payload.finish()
}

/// Creates the data folder of a broker with a topic and `count` messages, one per entry. Takes a
/// checkpoint after entry `checkpoint_at_entry`.
fn stopped(root: &Path, count: u64, checkpoint_at_entry: Option<u64>) {
    let log = open(root);
    let mut state = State::new();
    for index in 0..=count {
        let payload = if index == 0 {
            topic()
        } else {
            payload_of(&["orders"])
        };
        let entry = NewEntry {
            id: LogId {
                term: 1,
                node: 1,
                index,
            },
            kind: EntryKind::Normal,
            count: 1,
            payload: payload.clone(),
        };
        let begin = log.max_physical() + HEADER_BYTES as u64;
        log.append(vec![entry], Box::new(drop)).unwrap();
        log.flush().unwrap();
        let at = EntryPosition {
            index: index + 1,
            payload_physical_offset: begin,
        };
        state.apply(at, &payload, &mut Output::default()).unwrap();
        if checkpoint_at_entry == Some(index) {
            let position = log.position_at(index).unwrap();
            let membership = MembershipRecord::default();
            let checkpoint = checkpoint_at(&position, (state.encode(), &membership, 1));
            let dir = checkpoint_folder(root);
            let dir = CheckpointDir::open(Arc::new(RealDisk), &dir).unwrap();
            dir.write(&checkpoint).unwrap();
        }
    }
    log.close();
}

/// Damages the payload of an entry.
fn damage(root: &Path, index: u64) {
    let log = open(root);
    let before = log.position_at(index - 1).unwrap().end_physical;
    log.close();
    drop(log);
    let segment = root.join("commitlog").join(format!("{:020}", 0));
    let file = RealDisk.open(&segment).unwrap();
    file.write_all_at(b"\xff", before + HEADER_BYTES as u64 + 20)
        .unwrap();
}

/// Returns the queue offsets of all messages, and the number of damaged ranges.
fn offsets(root: &Path) -> (Vec<Option<u64>>, usize) {
    let folder = DataFolder::find(root).unwrap();
    let mut log = folder.open().unwrap();
    let mut replay = Replay::begin(&folder, &log).unwrap();
    let (mut offsets, mut damaged) = (Vec::new(), 0);
    loop {
        let read = log.read_on(u64::MAX, |entry| {
            let applied = replay.apply(&entry, |stored| offsets.push(stored.queue_offset));
            applied.unwrap();
            ControlFlow::Continue(())
        });
        match read.unwrap() {
            ReadOn::More => {}
            ReadOn::End => return (offsets, damaged),
            ReadOn::Damaged(range) => {
                damaged += 1;
                replay.miss(range.to).unwrap();
            }
        }
    }
}

#[test]
fn messages_have_the_queue_offsets_that_the_broker_gave_them() {
    let dir = tempfile::tempdir().unwrap();
    stopped(dir.path(), 5, None);
    let expected: Vec<_> = (0..5).map(Some).collect();
    assert_eq!(offsets(dir.path()), (expected, 0));
}

#[test]
fn behind_damage_offsets_are_not_guessed_and_known_again_from_a_checkpoint_on() {
    let dir = tempfile::tempdir().unwrap();
    stopped(dir.path(), 8, Some(5));
    damage(dir.path(), 3);
    // Message 3 is lost; 4 and 5 come before the checkpoint.
    let expected = [Some(0), Some(1), None, None, Some(5), Some(6), Some(7)];
    assert_eq!(offsets(dir.path()), (expected.to_vec(), 1));
}

#[test]
fn damage_is_told_with_what_is_lost_and_what_to_do() {
    let dir = tempfile::tempdir().unwrap();
    stopped(dir.path(), 8, Some(5));
    let look = || verify::look(&DataFolder::find(dir.path()).unwrap()).unwrap();
    let whole = look();
    assert_eq!(whole.damaged, 0, "{}", whole.text);
    assert!(
        whole.text.contains("log: 9 entries, 0 to 8,"),
        "{}",
        whole.text
    );
    damage(dir.path(), 3);
    let damaged = look();
    assert_eq!(damaged.damaged, 1, "{}", damaged.text);
    for part in [
        "log: 8 entries",
        "the payload's CRC does not match\n  entry 3; after it the log continues with entry 4",
        "what to do: start this broker together with the others of its group",
    ] {
        assert!(damaged.text.contains(part), "{part}: {}", damaged.text);
    }
}

#[test]
fn a_damaged_checkpoint_is_found() {
    let dir = tempfile::tempdir().unwrap();
    stopped(dir.path(), 3, Some(2));
    let folder = checkpoint_folder(dir.path());
    let name = RealDisk.list(&folder).unwrap().remove(0);
    let file = RealDisk.open(&folder.join(name)).unwrap();
    file.write_all_at(b"\xff\xff", 60).unwrap();
    let report = verify::look(&DataFolder::find(dir.path()).unwrap()).unwrap();
    assert!(
        report.text.contains("damaged: checkpoint at entry 2"),
        "{}",
        report.text
    );
}

#[test]
fn a_broker_that_runs_is_left_alone_and_either_folder_may_be_named() {
    let dir = tempfile::tempdir().unwrap();
    assert!(matches!(
        DataFolder::find(dir.path()),
        Err(LogError::NoLog(_))
    ));
    let log = open(dir.path());
    for named in [dir.path().to_owned(), dir.path().join("commitlog")] {
        let folder = DataFolder::find(&named).unwrap();
        assert_eq!(folder.log, dir.path().join("commitlog"));
        assert!(matches!(folder.open(), Err(LogError::InUse(_))));
    }
    log.close();
    drop(log);
    DataFolder::find(dir.path()).unwrap().open().unwrap();
}
