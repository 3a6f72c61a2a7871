//! Pending moves, and groups that leave a topic.

use super::*;
use crate::level::LEVEL_MOVES;
use crate::limits::MOVES_MAX;
use crate::{AdoptedStart, ClaimChange, MoveChange, MoveKind, Moves};

fn replica() -> Replica {
    let (mut replica, level) = (Replica::with_topics(), LEVEL_MOVES);
    replica.apply(2, &[Command::RaiseLevel { level }, set(0, 30)]);
    replica
}

fn set(queue_id: u32, offset: u64) -> Command {
    commit_one("g", "T", queue_id, offset, CommitMode::Set)
}

fn logged(change: MoveChange) -> Command {
    Command::Claim(ClaimChange::Move(change))
}

fn put(kind: MoveKind, target: u64) -> Command {
    logged(MoveChange::Put {
        group: "g".into(),
        topic: "T".into(),
        kind,
        targets: vec![(0, target)],
    })
}

fn end(up_to_id: u64) -> Command {
    logged(MoveChange::End {
        group: "g".into(),
        topic: "T".into(),
        queue_ids: vec![0],
        up_to_id,
    })
}

fn leave() -> Command {
    Command::Claim(ClaimChange::Leave {
        group: "g".into(),
        topic: "T".into(),
    })
}

fn pop(expected: Option<u64>) -> Command {
    Command::Pop(Pop::Take(PopTake {
        group: "g".into(),
        popped_ms: 1,
        invisible_ms: 1,
        order: None,
        parts: vec![PopPart {
            topic: "T".into(),
            queue_id: 0,
            expected,
            next: 1,
            places: vec![Places::one(0)],
        }],
    }))
}

fn pending(replica: &Replica, queue_id: u32) -> Option<(MoveKind, u64)> {
    let found = replica.state.moves.get("g", "T", queue_id);
    found.map(|one| (one.kind, one.target))
}

fn committed(replica: &Replica) -> Option<u64> {
    replica.state.consumer_offset("g", "T", 0)
}

#[test]
fn commits_that_contradict_a_move_are_dropped_until_it_ends() {
    let mut replica = replica();
    let out = replica.apply(3, &[put(MoveKind::Reset, 10), set(0, 10)]);
    assert_eq!(out.signals, [0], "parked pulls look again");
    replica.apply(4, &[set(0, 30), set(0, 9), set(1, 7)]);
    assert_eq!(committed(&replica), Some(10));
    assert_eq!(replica.state.consumer_offset("g", "T", 1), Some(7));
    replica.apply(5, &[end(1), put(MoveKind::Start, 8), set(0, 5), set(0, 9)]);
    assert_eq!(committed(&replica), Some(5));
    replica.apply(6, &[end(2), set(0, 9)]);
    assert_eq!(committed(&replica), Some(9));
}

#[test]
fn the_last_reset_counts_and_of_two_starts_the_lower() {
    let mut replica = replica();
    let starts = [7, 5, 6].map(|target| put(MoveKind::Start, target));
    replica.apply(3, &starts);
    assert_eq!(pending(&replica, 0), Some((MoveKind::Start, 5)));
    replica.apply(4, &[put(MoveKind::Reset, 30), put(MoveKind::Reset, 10)]);
    replica.apply(5, &[put(MoveKind::Start, 2)]);
    assert_eq!(pending(&replica, 0), Some((MoveKind::Reset, 10)));
}

#[test]
fn the_end_of_one_move_does_not_end_the_next() {
    let mut replica = replica();
    for kind in [MoveKind::Start, MoveKind::Reset] {
        replica.apply(3, &[put(kind, 5)]);
        let first = replica.state.moves.get("g", "T", 0).unwrap();
        replica.apply(4, &[put(kind, 5), end(first.id)]);
        assert_eq!(pending(&replica, 0), Some((kind, 5)));
    }
}

#[test]
fn a_deleted_topic_sends_its_groups_to_the_beginning_of_the_next() {
    let mut replica = replica();
    replica.apply(3, &[put(MoveKind::Reset, 10), delete_topic("T")]);
    replica.apply(4, &[put(MoveKind::Reset, 10)]);
    replica.apply(5, &[put_topic("T", 2, 2), set(0, 30)]);
    assert_eq!(committed(&replica), None);
    replica.apply(6, &[logged(MoveChange::Expire { before_ms: 3 })]);
    let to_beginning = Some((MoveKind::Deletion, 0));
    assert_eq!([0, 1].map(|id| pending(&replica, id)), [to_beginning; 2]);
    replica.apply(7, &[put(MoveKind::Reset, 0)]);
    replica.apply(8, &[logged(MoveChange::Expire { before_ms: 8 })]);
    let left = [Some((MoveKind::Reset, 0)), None];
    assert_eq!([0, 1].map(|id| pending(&replica, id)), left);
}

#[test]
fn the_next_topic_of_a_name_is_read_from_the_beginning_in_its_further_queues_too() {
    let mut replica = replica();
    replica.apply(3, &[delete_topic("T"), put_topic("T", 3, 3), end(u64::MAX)]);
    replica.apply(4, &[put_topic("T", 4, 4)]);
    let are_pending = [0, 1, 2, 3].map(|id| pending(&replica, id).is_some());
    assert_eq!(are_pending, [false, true, true, true]);
}

#[test]
fn a_group_is_owed_the_next_topic_once_a_consumer_has_come_to_it() {
    let mut replica = replica();
    replica.apply(3, &[delete_topic("T"), put_topic("T", 2, 2)]);
    replica.apply(4, &[end(0)]);
    assert!(!replica.state.has_started("g", "T"));
    let followed = replica.state.moves.get("g", "T", 0).unwrap();
    replica.apply(5, &[end(followed.id)]);
    let start = replica.state.claims.adopted("g", "T");
    assert_eq!(start.map(|start| start.time_ms), Some(3));
}

#[test]
fn a_group_that_has_not_committed_in_the_next_topic_is_sent_to_the_one_after_it() {
    let mut replica = replica();
    let again = [delete_topic("T"), put_topic("T", 1, 1)];
    replica.apply(3, &again);
    replica.apply(
        4,
        &[end(u64::MAX), logged(MoveChange::Expire { before_ms: 4 })],
    );
    assert!(replica.state.moves.is_empty());
    replica.apply(5, &again);
    assert_eq!(pending(&replica, 0), Some((MoveKind::Deletion, 0)));
}

#[test]
fn below_its_level_a_deleted_topic_leaves_no_move() {
    let mut replica = Replica::with_topics();
    let level = LEVEL_MOVES - 1;
    replica.apply(2, &[Command::RaiseLevel { level }, set(0, 30)]);
    replica.apply(3, &[put(MoveKind::Reset, 1), delete_topic("T")]);
    assert!(replica.state.moves.is_empty());
}

#[test]
fn a_pop_that_takes_messages_ends_a_move() {
    let mut replica = replica();
    let reset = [append("T", 0, "a"), put(MoveKind::Reset, 0), set(0, 0)];
    replica.apply(3, &reset);
    replica.apply(4, &[pop(None)]);
    assert!(pending(&replica, 0).is_some(), "it was stale");
    replica.apply(5, &[pop(Some(0))]);
    assert_eq!(pending(&replica, 0), None);
}

#[test]
fn a_group_that_leaves_a_topic_keeps_nothing_there_and_all_elsewhere() {
    let mut replica = replica();
    let start = Some(AdoptedStart::new("b", 1));
    let adopt = Command::Claim(ClaimChange::Adopt(vec![("g".into(), "T".into(), start)]));
    let others = [("g", "U"), ("h", "T")];
    let commits = others.map(|(group, topic)| commit_one(group, topic, 0, 0, CommitMode::Set));
    replica.apply(3, &commits);
    replica.apply(4, &[append("T", 0, "a"), set(0, 0), pop(Some(0)), adopt]);
    replica.apply(5, &[put(MoveKind::Reset, 1)]);
    let revision = replica.state.claims.revision();
    replica.apply(6, &[leave()]);
    let state = &replica.state;
    assert!(!state.has_started("g", "T") && state.moves.is_empty());
    assert_eq!((committed(&replica), state.pops.count()), (None, 0));
    assert!(state.claims.revision() > revision, "other names ask again");
    for (group, topic) in others {
        assert!(state.has_started(group, topic));
    }
}

#[test]
fn a_full_table_drops_the_oldest_moves_that_are_no_resets() {
    let mut moves = Moves::default();
    let mut put = |group: &str, kind, count: usize| {
        let change = MoveChange::Put {
            group: group.into(),
            topic: "T".into(),
            kind,
            targets: (0..).take(count).map(|id| (id, 0)).collect(),
        };
        moves.apply(&change, 1);
    };
    put("reset", MoveKind::Reset, 1);
    put("old", MoveKind::Start, MOVES_MAX - 1);
    put("new", MoveKind::Start, 1);
    let kept = ["reset", "old", "new"].map(|group| moves.get(group, "T", 0).is_some());
    assert_eq!(kept, [true, false, true]);
    assert!(moves.iter().count() <= MOVES_MAX);
}

#[test]
fn bytes_of_level_15_are_frozen() {
    let frozen = bytes_format::assert_frozen;
    frozen(
        &put(MoveKind::Start, 7),
        "240f0000 1c000000 00 01000000 67 01000000 54 02 01000000 00000000 0700000000000000",
    );
    frozen(
        &end(3),
        "240f0000 1b000000 01 01000000 67 01000000 54 0300000000000000 01000000 00000000",
    );
    frozen(
        &logged(MoveChange::Expire { before_ms: 9 }),
        "240f0000 09000000 02 0900000000000000",
    );
    frozen(&leave(), "250f0000 0a000000 01000000 67 01000000 54");

    let mut replica = replica();
    replica.apply(3, &[put(MoveKind::OfflineReset, 7)]);
    let bytes = replica.state.encode();
    assert_eq!(State::decode(&bytes).unwrap(), replica.state);
    let last = "0100000000000000 01000000 01000000 67 01000000 01000000 54 01000000 00000000 \
                0100000000000000 01 0700000000000000 0300000000000000";
    let without_checksum = bytes[..bytes.len() - 4].iter();
    let hex: Vec<String> = without_checksum.map(|byte| format!("{byte:02x}")).collect();
    assert!(hex.concat().ends_with(&last.replace(' ', "")));
}
