//! Where groups began, and which of them broadcast.

use super::*;
use crate::level::LEVEL_DELIVERY;
use crate::{AdoptedStart, ClaimChange};

const RAISE: Command = Command::RaiseLevel {
    level: LEVEL_DELIVERY,
};

fn adopt(group: &str, topic: &str, time_ms: Option<u64>) -> Command {
    let start = time_ms.map(|time_ms| AdoptedStart::new("b", time_ms));
    Command::Claim(ClaimChange::Adopt(vec![(
        group.into(),
        topic.into(),
        start,
    )]))
}

fn broadcast() -> Command {
    Command::Claim(ClaimChange::Broadcast {
        group: "g".into(),
        is_on: true,
    })
}

fn started_ms(replica: &Replica, topic: &str) -> Option<u64> {
    let start = replica.state.start_of("g", topic);
    start.map(|start| start.time_ms)
}

#[test]
fn a_group_starts_with_its_first_offset_or_with_the_level() {
    let mut replica = Replica::with_topics();
    replica.apply(2, &[commit_one("g", "U", 0, 0, CommitMode::Set)]);
    assert_eq!(started_ms(&replica, "U"), None);
    replica.apply(3, &[RAISE]);
    assert_eq!(started_ms(&replica, "T"), None);
    replica.apply(4, &[commit_one("g", "T", 0, 0, CommitMode::Set)]);
    replica.apply(5, &[commit_one("g", "T", 1, 0, CommitMode::Set)]);
    assert_eq!(started_ms(&replica, "U"), Some(3));
    assert_eq!(started_ms(&replica, "T"), Some(4));
}

#[test]
fn starts_end_with_their_topic() {
    let mut replica = Replica::with_topics();
    let commit = commit_one("g", "T", 0, 0, CommitMode::Set);
    replica.apply(2, &[RAISE, commit.clone(), adopt("h", "T", Some(1))]);
    assert!(replica.state.has_started("h", "T"));
    replica.apply(3, &[delete_topic("T"), adopt("h", "V", Some(1))]);
    replica.apply(4, &[put_topic("T", 1, 1), commit]);
    assert!(!replica.state.has_started("h", "T"));
    assert!(replica.state.has_started("h", "V"), "it may be created");
    assert_eq!(started_ms(&replica, "T"), Some(4));
}

#[test]
fn a_commit_ends_broadcasting() {
    let mut replica = Replica::with_topics();
    replica.apply(2, &[RAISE, broadcast()]);
    assert!(replica.state.claims.is_broadcasting("g"));
    replica.apply(3, &[commit_one("g", "T", 0, 0, CommitMode::Set)]);
    assert!(!replica.state.claims.is_broadcasting("g"));
}

#[test]
fn a_checkpoint_keeps_the_claims() {
    let mut replica = Replica::with_topics();
    let commit = commit_one("g", "T", 0, 0, CommitMode::Set);
    replica.apply(2, &[RAISE, commit, adopt("h", "U", Some(1)), broadcast()]);
    let bytes = replica.state.encode();
    assert_eq!(State::decode(&bytes).unwrap(), replica.state);
}

#[test]
fn bytes_of_level_9_are_frozen() {
    let frozen = bytes_format::assert_frozen;
    frozen(
        &adopt("g", "T", Some(7)),
        "1d090000 1c000000 01000000 01000000 67 01000000 54 01 01000000 62 0700000000000000",
    );
    frozen(
        &adopt("g", "T", None),
        "1d090000 0f000000 01000000 01000000 67 01000000 54 00",
    );
    frozen(&broadcast(), "1e090000 06000000 01000000 67 01");
}
