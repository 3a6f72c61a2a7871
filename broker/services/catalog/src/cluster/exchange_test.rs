//! Tests of what a broker name answers to another.

use raftmq_node::testing::state_with;
use raftmq_remoting::body::TopicConfig;

use super::*;

const PROCESS: u64 = 7;
const RAISE: Command = Command::RaiseLevel { level: LEVEL_FLOOR };

fn merge(kind: Kind, name: &str, number: u64, value: &str) -> Command {
    let record = Record::new(kind, name, [1, 1, number].into(), value.to_owned());
    Command::Catalog(CatalogChange::Merge(vec![record]))
}

/// Returns a state whose catalog has the groups `a`, `b` and `c`, each with a value of this length.
fn with_groups(bytes: usize) -> State {
    let groups = (1..).zip(["a", "b", "c"]);
    let groups = groups.map(|(number, name)| merge(Kind::Group, name, number, &"x".repeat(bytes)));
    state_with(&Vec::from_iter([RAISE].into_iter().chain(groups)))
}

/// Returns the names of the records in the answer to a pull, and the answer.
fn pull(state: &State, cursor: Cursor, digest: u64) -> (String, Exchanged) {
    let mut answer = Exchanged::default();
    add_records(
        (&state.catalog, PROCESS),
        Some((cursor, digest)),
        &mut answer,
    );
    (
        answer.records.iter().map(|one| &*one.name).collect(),
        answer,
    )
}

#[test]
fn a_pull_gets_what_has_changed_after_its_cursor() {
    let (names, answer) = pull(&with_groups(1), (PROCESS, 1), 0);
    assert_eq!(
        (&*names, answer.cursor, answer.has_more),
        ("bc", (PROCESS, 3), false)
    );
}

#[test]
fn a_cursor_of_another_process_begins_at_the_first_record() {
    assert_eq!(pull(&with_groups(1), (PROCESS + 1, 2), 0).0, "abc");
}

#[test]
fn an_equal_copy_gets_no_records_and_the_last_cursor() {
    let state = with_groups(1);
    let (names, answer) = pull(&state, (0, 0), state.catalog.digest());
    assert_eq!((&*names, answer.cursor), ("", (PROCESS, 3)));
}

#[test]
fn pages_have_each_record_once() {
    let state = with_groups(PAGE_BYTES / 2);
    let (names, first) = pull(&state, (0, 0), 0);
    assert_eq!((&*names, first.has_more), ("ab", true));
    let (names, second) = pull(&state, first.cursor, 0);
    assert_eq!((&*names, second.has_more), ("c", false));
}

#[test]
fn a_name_that_may_still_join_says_neither_on_nor_off() {
    let standing = |commands: &[Command], is_own| standing_of(&state_with(commands), || is_own);
    let topic = Command::PutTopic {
        config: TopicConfig::new("T", 1, 6),
        only_if_absent: false,
    };
    let follow = Command::Catalog(CatalogChange::Intend(Intent::Follow));
    let owner = merge(Kind::Owner, "", 1, "{}");
    assert_eq!(standing(&[], true), Standing::Undecided);
    assert_eq!(
        standing(std::slice::from_ref(&topic), true),
        Standing::Undecided
    );
    assert_eq!(standing(&[topic.clone(), RAISE], true), Standing::Off);
    // A log that is empty when it reaches the level follows by itself.
    assert_eq!(standing(&[RAISE], true), Standing::Undecided);
    assert_eq!(standing(&[topic, RAISE, follow], true), Standing::Undecided);
    assert_eq!(
        standing(&[RAISE, owner.clone()], false),
        Standing::Undecided
    );
    assert_eq!(standing(&[RAISE, owner], true), Standing::On);
}
