//! Feature levels: what a group writes, and what a build refuses to read.

use bytes::Bytes;

use super::*;
use crate::level::{LEVEL_MAX, LEVEL_MIN};
use crate::{ApplyError, DecodeError, Reject, Reply};

const TOO_LOW: Reply = Reply::Rejected {
    reason: Reject::LevelTooLow,
};

#[test]
fn commands_above_the_level_of_the_group_change_nothing() {
    let mut replica = Replica::with_topics();
    let [_, half_topic, timer_topic] = level_2();
    replica.apply(2, &[half_topic, timer_topic]);
    let before = replica.state.clone();
    let commands = [
        prepare("a"),
        end(0, 0, None),
        Command::Waiting(Waiting::CheckTransactions {
            by_anyone: false,
            checks: vec![],
        }),
        start_timer(5, "b"),
        Command::Waiting(Waiting::DeliverTimers {
            expected: place(0, 0),
            next: place(1, 1),
            seen: 0,
            recalls: 0,
            records: vec![],
        }),
        recall(5, "a"),
    ];
    let out = replica.apply(3, &commands);
    assert_eq!(out.replies, vec![TOO_LOW; commands.len()]);
    assert!(out.appended.is_empty());
    let mut after = replica.state.clone();
    after.applied_index = before.applied_index;
    assert_eq!(after, before);
    replica.apply(4, &[Command::RaiseLevel { level: 2 }]);
    assert_ne!(replica.apply(5, &commands[..1]).replies, [TOO_LOW]);
}

#[test]
fn the_archive_may_compress_from_the_entry_after_the_first_raise_to_21() {
    let mut replica = Replica::default();
    replica.apply(1, &[Command::RaiseLevel { level: 20 }]);
    assert_eq!(replica.state.compressible_from(), None);
    let first = replica.state.applied_index() + 2;
    for time_ms in [2, 3] {
        replica.apply(time_ms, &[Command::RaiseLevel { level: 21 }]);
        assert_eq!(replica.state.compressible_from(), Some(first));
    }
    let decoded = State::decode(&replica.state.encode()).unwrap();
    assert_eq!(decoded.compressible_from(), Some(first));
}

#[test]
fn the_level_only_rises() {
    let mut replica = Replica::default();
    assert_eq!(replica.state.level(), LEVEL_MIN);
    let levels = [2, 1, 2].map(|level| Command::RaiseLevel { level });
    assert_eq!(replica.apply(1, &levels).replies, vec![Reply::Done; 3]);
    assert_eq!(replica.state.level(), 2);
    let rejected = Reply::Rejected {
        reason: Reject::InvalidCommand,
    };
    let none = Command::RaiseLevel { level: 0 };
    assert_eq!(replica.apply(2, &[none]).replies, [rejected]);
    assert_eq!(replica.state.level(), 2);
}

/// A member is restarted with an older release after the group has raised its level.
#[test]
fn a_replica_stops_where_the_level_rises_beyond_its_build() {
    let level = LEVEL_MAX + 1;
    let payload = payload(7, &[Command::RaiseLevel { level }]);
    let at = EntryPosition {
        index: 1,
        payload_physical_offset: 64,
    };
    let applied = State::new().apply(at, &payload, &mut Output::default());
    let source = DecodeError::NeedsLevel { level };
    assert_eq!(applied, Err(ApplyError::Payload { index: 1, source }));
}

/// An older release can read a checkpoint of level 1: nothing in it refers to levels.
#[test]
fn a_checkpoint_is_written_in_the_version_of_the_level() {
    let mut replica = Replica::with_topics();
    assert_eq!(replica.state.encode()[4], 1);
    let length = replica.state.encode().len();
    replica.apply(2, &[Command::RaiseLevel { level: 2 }]);
    let bytes = replica.state.encode();
    assert_eq!((bytes[4], bytes.len()), (2, length + 4 + 16 + 4 + 8 + 4));
    assert_eq!(State::decode(&bytes).unwrap().level(), 2);
}

#[test]
fn what_a_newer_release_wrote_is_refused_with_the_level_it_needs() {
    let needed = LEVEL_MAX + 1;
    let mut payload = payload(7, &[Command::RaiseLevel { level: 2 }]).to_vec();
    payload[16..18].copy_from_slice(&[200, needed]);
    let at = EntryPosition {
        index: 1,
        payload_physical_offset: 64,
    };
    let error = State::new()
        .apply(at, &Bytes::from(payload), &mut Output::default())
        .unwrap_err();
    let source = DecodeError::NeedsLevel { level: needed };
    assert_eq!(error, ApplyError::Payload { index: 1, source });
    assert_eq!(
        error.to_string(),
        format!(
            "apply entry 1: this needs feature level {needed}, but this release supports levels up to \
             {LEVEL_MAX}; run a newer release on this data"
        )
    );
    let mut checkpoint = State::new().encode();
    checkpoint.truncate(checkpoint.len() - 4);
    checkpoint[4] = needed;
    let checksum = crc32fast::hash(&checkpoint);
    checkpoint.extend(checksum.to_le_bytes());
    let error = State::decode(&checkpoint).unwrap_err();
    assert_eq!(error, DecodeError::NeedsLevel { level: needed });
}
