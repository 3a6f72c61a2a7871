//! Tests of the offsets that a slave holds.

use raftmq_node::{error::Cause, testing::state_with};
use raftmq_remoting::body::TopicConfig;
use raftmq_state::Command;

use super::*;

fn put_topic() -> Command {
    Command::PutTopic {
        config: TopicConfig::new("T", 1, 6),
        only_if_absent: false,
    }
}

fn commit(group: &str, offset: u64, mode: CommitMode) -> Commit<'_> {
    Commit {
        group,
        topic: "T",
        queue_id: 0,
        offset,
        mode,
    }
}

fn committed(offset: u64) -> Command {
    let commits = vec![commit("g", offset, CommitMode::Set).into()];
    Command::CommitOffsets { commits }
}

#[test]
fn a_held_offset_is_void_after_any_change_that_the_slave_has_missed() {
    let held = HeldOffsets::default();
    let state = state_with(&[put_topic()]);
    held.add(&state, &commit("g", 0, CommitMode::Set)).unwrap();
    let held = held.get("g", "T", 0).unwrap();
    assert!(held.is_current(&state_with(&[put_topic(), epochs::put("h", 7)])));
    let delete = || Command::DeleteTopic { topic: "T".into() };
    for commands in [
        vec![put_topic(), committed(0)],
        vec![put_topic(), epochs::put("g", 7)],
        vec![put_topic(), delete()],
        vec![put_topic(), delete(), put_topic()],
    ] {
        assert!(!held.is_current(&state_with(&commands)), "{commands:?}");
    }
}

#[test]
fn only_an_explicit_commit_goes_back_and_never_at_the_master() {
    let held = HeldOffsets::default();
    let state = state_with(&[put_topic(), committed(3)]);
    held.add(&state, &commit("g", 0, CommitMode::Max)).unwrap();
    assert!(held.is_empty());
    held.add(&state, &commit("g", 0, CommitMode::Set)).unwrap();
    assert_eq!(held.first(1)[0].commit().mode, CommitMode::Max);
}

#[test]
fn an_offset_behind_the_end_of_the_copy_is_refused() {
    let held = HeldOffsets::default();
    let added = held.add(
        &state_with(&[put_topic()]),
        &commit("g", 1, CommitMode::Set),
    );
    assert_eq!(added.unwrap_err().cause, Cause::MasterAway);
    assert!(held.is_empty());
}

#[test]
fn memory_is_bounded_and_comes_back() {
    let held = HeldOffsets::default();
    let state = state_with(&[put_topic()]);
    let add = |number: usize| held.add(&state, &commit(&number.to_string(), 0, CommitMode::Set));
    let refused = (0..BYTES_MAX / ENTRY_BYTES).find(|number| add(*number).is_err());
    add(0).unwrap();
    held.remove(&held.first(usize::MAX));
    assert_eq!(held.table().bytes, 0);
    add(refused.unwrap()).unwrap();
}

#[test]
fn a_commit_during_the_hand_over_stays() {
    let held = HeldOffsets::default();
    let commit = commit("g", 0, CommitMode::Set);
    held.add(&state_with(&[put_topic()]), &commit).unwrap();
    let handed = held.first(1);
    held.add(&state_with(&[put_topic(), committed(3)]), &commit)
        .unwrap();
    held.remove(&handed);
    assert!(!held.is_empty());
}
