//! A group begins where it has first named a topic.

use super::bytes_format::assert_frozen;
use super::*;
use crate::ClaimChange;
use crate::level::LEVEL_OWED;

fn name(topic: &str, from_oldest: bool) -> Command {
    Command::Claim(ClaimChange::Name {
        group: "g".into(),
        topic: topic.into(),
        from_oldest,
    })
}

fn raised() -> Replica {
    let mut replica = Replica::with_topics();
    replica.apply(2, &[Command::RaiseLevel { level: LEVEL_OWED }]);
    replica
}

#[test]
fn the_first_naming_becomes_the_start_with_the_first_offset() {
    let mut replica = raised();
    replica.apply(3, &[name("T", false)]);
    replica.apply(4, &[name("T", true)]);
    let named = replica.state.named.get("g", "T").unwrap();
    assert!(named.time_ms == 3 && named.physical_offset > 0);
    assert_eq!(
        replica.state.start_of("g", "T"),
        None,
        "it holds no backlog"
    );
    replica.apply(5, &[commit_one("g", "T", 0, 0, CommitMode::Set)]);
    assert_eq!(replica.state.start_of("g", "T"), Some(named));
    assert_eq!(replica.state.named.get("g", "T"), None);
    assert!(!replica.state.lacks_start("g", "T"));
}

#[test]
fn a_topic_may_be_named_before_it_exists_and_the_start_goes_with_the_group() {
    let mut replica = raised();
    replica.apply(3, &[name("Later", true)]);
    let named = replica.state.named.get("g", "Later").unwrap();
    assert_eq!((named.physical_offset, named.time_ms), (0, 3));
    let decoded = State::decode(&replica.state.encode()).unwrap();
    assert_eq!(decoded, replica.state);
    let delete = Command::DeleteGroup {
        group: "g".into(),
        clean_offset: false,
    };
    replica.apply(4, &[delete, name("T", false)]);
    assert_eq!(replica.state.named, crate::NamedStarts::default());
}

#[test]
fn its_bytes_are_frozen() {
    assert_frozen(
        &name("T", true),
        "2a 16 0000 0b000000 01000000 67 01000000 54 01",
    );
}
