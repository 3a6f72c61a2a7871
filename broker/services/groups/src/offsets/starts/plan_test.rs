//! Tests of the rules for starts: `plan.rs`, `listing.rs` and `beginning.rs`.

use raftmq_node::{names::registry::ListStarts, testing::state_with};
use raftmq_remoting::body::{SubscriptionGroupConfig, TopicConfig};
use raftmq_replica::raft::restored_formation;
use raftmq_state::{ClaimChange, Command, CommitMode, OffsetCommit, level::LEVEL_FLOOR};

use super::*;
use crate::offsets::starts::{
    beginning::{self, Beginning, QueueOffsets, forget_beginning},
    listing::Listing,
};

const NOW: u64 = 1_000_000_000;
const ASKED: Asked = Asked {
    at_ms: NOW,
    previous_ms: NOW - 30_000,
};

/// Returns a state with the consumer group `g`, the topic `t` of two queues, and these changes.
fn state(more: impl IntoIterator<Item = Command>) -> State {
    let level = LEVEL_FLOOR;
    let basis = [
        Command::RaiseLevel { level },
        Command::PutTopic {
            config: TopicConfig::new("t", 2, 6),
            only_if_absent: false,
        },
        Command::PutGroup {
            config: SubscriptionGroupConfig::new("g"),
            only_if_absent: false,
        },
    ];
    state_with(&Vec::from_iter(basis.into_iter().chain(more)))
}

fn commit(queue_id: u32) -> Command {
    let commit = OffsetCommit {
        group: "g".into(),
        topic: "t".into(),
        queue_id,
        offset: 0,
        mode: CommitMode::Set,
    };
    let commits = vec![commit];
    Command::CommitOffsets { commits }
}

fn change(name: &str, time_ms: u64) -> Vec<Change> {
    let start = AdoptedStart::new(name, time_ms);
    vec![("g".into(), "t".into(), Some(start))]
}

fn adopt(name: &str, time_ms: u64) -> Command {
    Command::Claim(ClaimChange::Adopt(change(name, time_ms)))
}

fn list(age_ms: Option<u64>) -> StartList {
    StartList {
        starts: vec![("g".into(), "t".into(), age_ms)],
        ..StartList::default()
    }
}

fn record(group: &str, value: &str) -> Command {
    let mut commands = Beginning::parse(value).put(&State::new(), group, "t");
    commands.pop().unwrap()
}

#[test]
fn a_broker_name_that_does_not_answer_may_have_a_start() {
    let (recent, old) = (NOW - UNLISTED_SILENT_MS + 1, NOW - UNLISTED_SILENT_MS);
    // The reply, unless the name servers have dropped the broker name; its last answer; the start to assume.
    for (reply, last_answer, expected) in [
        (Some(Ok(list(Some(7)))), Some(old), Some(NOW - 7)),
        (Some(Ok(list(None))), Some(old), None),
        (Some(Ok(StartList::default())), Some(old), None),
        (Some(Err(Untold::Silent)), Some(old), Some(old)),
        (Some(Err(Untold::Silent)), None, Some(0)),
        (Some(Err(Untold::Refused)), Some(old), Some(old)),
        (Some(Err(Untold::Refused)), None, None),
        (None, Some(recent), Some(recent)),
        (None, Some(old), None),
    ] {
        let replies = BTreeMap::from_iter(reply.map(|reply| ("b".to_owned(), reply)));
        let last_answers = BTreeMap::from_iter(last_answer.map(|time| ("b".to_owned(), time)));
        let found = RemoteStart::of(&replies, &last_answers, NOW);
        assert_eq!(found.start_ms, expected, "{replies:?} {last_answers:?}");
    }
}

#[test]
fn the_earliest_start_of_all_broker_names_counts() {
    let replies = BTreeMap::from([
        ("a".to_owned(), Ok(list(Some(5)))),
        ("b".to_owned(), Ok(list(Some(9)))),
        ("c".to_owned(), Err(Untold::Refused)),
    ]);
    let found = RemoteStart::of(&replies, &BTreeMap::new(), NOW);
    assert_eq!(found.start_ms, Some(NOW - 9));
    assert_eq!(found.answered, ["a", "b"]);
}

fn own(physical_offset: u64, time_ms: u64) -> Option<Start> {
    let mut start = Start::default();
    (start.physical_offset, start.time_ms) = (physical_offset, time_ms);
    Some(start)
}

#[test]
fn a_backlog_begins_at_the_own_start_and_at_the_remote_one() {
    assert_eq!(Backlog::of("g", None, None, None, NOW), Backlog::default());
    let both = Backlog::of("g", own(500, 90), Some(80), None, NOW);
    let found = (both.address, both.since_ms, both.start_ms);
    assert_eq!(found, (Some(500), Some(80), Some(80)));
    let later = Backlog::of("g", own(500, 90), Some(99), None, NOW);
    assert_eq!(later.start_ms, Some(90));
}

#[test]
fn a_group_that_looks_new_after_a_restore_begins_at_the_restore() {
    let restored = &restored_formation("x", Some("first"));
    let address = |group, own, formation: &str, since_ms| {
        Backlog::of(group, own, None, Restore::of(formation, 300, since_ms), NOW).address
    };
    let (recent, old) = (NOW - AFTER_RESTORE_MS + 1, NOW - AFTER_RESTORE_MS);
    assert_eq!(address("g", None, restored, None), Some(300));
    assert_eq!(address("g", None, restored, Some(recent)), Some(300));
    assert_eq!(address("g", None, restored, Some(old)), None);
    assert_eq!(address("g", own(500, old), restored, Some(old)), Some(300));
    assert_eq!(address("g", own(500, NOW), restored, Some(old)), Some(500));
    assert_eq!(address("g", own(100, 0), restored, Some(old)), Some(100));
    assert_eq!(address("g", None, "first", Some(recent)), None);
    assert_eq!(address("CID_RMQ_SYS_TRANS", None, restored, None), None);
}

#[test]
fn a_start_is_adopted_if_it_is_earlier_than_the_known_one() {
    let adopted = |state: &State, name, age_ms| to_adopt(state, name, &list(age_ms), ASKED);
    let empty = state([]);
    assert_eq!(adopted(&empty, "b", Some(7)), change("b", NOW - 7));
    assert_eq!(adopted(&empty, "b", None), change("b", ASKED.previous_ms));
    let known = state([adopt("b", NOW)]);
    assert_eq!(adopted(&known, "b", Some(SLACK_MS)), []);
    let earlier = SLACK_MS + 1;
    assert_eq!(
        adopted(&known, "b", Some(earlier)),
        change("b", NOW - earlier)
    );
    assert_eq!(adopted(&known, "c", Some(0)), []);
    assert_eq!(adopted(&known, "c", Some(1)), change("c", NOW - 1));
}

#[test]
fn a_start_is_needed_until_every_queue_has_an_offset() {
    let adopts = |state: &State| !to_adopt(state, "c", &list(Some(7)), ASKED).is_empty();
    let partly = state([adopt("b", NOW), commit(0)]);
    assert!(adopts(&partly) && to_drop(&partly).is_empty());
    let wholly = state([adopt("b", NOW), commit(0), commit(1)]);
    assert!(!adopts(&wholly));
    assert_eq!(to_drop(&wholly), [("g".into(), "t".into(), None)]);
    let topic = "t".to_owned();
    let without_topic = state([Command::DeleteTopic { topic }, adopt("b", NOW)]);
    assert!(adopts(&without_topic) && to_drop(&without_topic).is_empty());
}

#[test]
fn the_starts_of_a_replaced_broker_name_keep_their_time() {
    let state = state([adopt("b", 5)]);
    assert_eq!(to_disown(&state, "b"), change("b (former)", 5));
    assert_eq!(to_disown(&state, "c"), []);
}

/// Returns the answer of a leader whose name servers list these other broker names.
fn answer(state: &State, listed: Option<&[&str]>, asked: &ListStarts) -> StartList {
    let names = |names: &[&str]| BTreeMap::from_iter(names.iter().map(|&one| (one.into(), vec![])));
    let listed = listed.map(names);
    let listing = Listing {
        state,
        now_ms: NOW,
        is_leader: true,
        is_emptied: false,
        listed: listed.as_ref(),
    };
    listing.answer(asked)
}

fn for_one(topic: &str, from: Option<&str>) -> ListStarts {
    ListStarts {
        only: Some(("g".into(), topic.into())),
        from: from.map(|name| (name.to_owned(), false)),
        ..ListStarts::default()
    }
}

#[test]
fn an_adopted_start_is_passed_on_when_its_source_is_gone_or_a_consumer_waits() {
    let (state, all) = (state([adopt("b", NOW - 7)]), ListStarts::default());
    let is_passed_on = |listed, asked: &ListStarts| {
        let starts = answer(&state, listed, asked).starts;
        assert!(starts.is_empty() || starts == list(Some(7)).starts);
        !starts.is_empty()
    };
    assert!(is_passed_on(Some(&[]), &all));
    assert!(!is_passed_on(Some(&["b"]), &all));
    assert!(!is_passed_on(None, &all));
    assert!(is_passed_on(Some(&["b"]), &for_one("t", None)));
    assert!(!is_passed_on(Some(&["b"]), &for_one("t", Some("c"))));
}

#[test]
fn only_a_broker_that_knows_says_that_there_is_no_start() {
    let refutes =
        |state: &State, listed, topic| answer(state, listed, &for_one(topic, Some("c"))).is_refuted;
    assert!(refutes(&state([]), Some(&[]), "t"));
    assert!(!refutes(&state([]), None, "t"));
    assert!(!refutes(&state([]), Some(&[]), "deleted"));
    assert!(!refutes(&state([commit(0)]), Some(&[]), "t"));
}

#[test]
fn starts_are_listed_again_only_when_they_have_changed() {
    let before = answer(&state([]), Some(&[]), &ListStarts::default());
    let asking = |list: &StartList| ListStarts {
        known: list.version.clone(),
        ..ListStarts::default()
    };
    let started = state([commit(0)]);
    let after = answer(&started, Some(&[]), &asking(&before));
    assert_eq!(after.starts, list(Some(NOW - 1)).starts);
    assert_eq!(answer(&started, Some(&[]), &asking(&after)).starts, []);
}

#[test]
fn a_beginning_is_stored_as_release_0_4_0_stored_it() {
    let new = Beginning::of_new_group(90, vec!["a".into(), "b".into()]);
    let marked = new.clone().after_reset(3).unwrap().cloned_from("g");
    for (record, value) in [
        (Beginning::of_new_group(90, Vec::new()), "90"),
        (Beginning::at_start(80), "80 *moved"),
        (new, "90 a b"),
        (marked.clone(), "90 a b *reset:3 *clone:g"),
        (marked.clone().cloned_from("h"), "90 a b *reset:3 *clone:g"),
        (marked.clone().after_rewind(7), "7 *moved *reset:3 *clone:g"),
    ] {
        assert_eq!(Beginning::parse(value), record);
        let put = Command::PutKv {
            namespace: "begun-at-end".into(),
            key: "g t".into(),
            value: value.into(),
        };
        assert_eq!(record.put(&State::new(), "g", "t"), [put]);
    }
    assert_eq!(marked.after_reset(3), None);
}

#[test]
fn only_a_start_that_was_unknown_rewinds_for_a_small_difference() {
    let new = Beginning::of_new_group(NOW, vec!["a".into()]);
    assert!(!new.is_after("b", NOW) && new.is_after("b", NOW - 1));
    for (record, name) in [(new, "a"), (Beginning::at_start(NOW), "b")] {
        assert!(!record.is_after(name, NOW - SLACK_MS));
        assert!(record.is_after(name, NOW - SLACK_MS - 1));
    }
}

#[test]
fn a_group_goes_back_only_where_it_has_skipped_messages() {
    let record = Beginning::at_start(NOW).after_reset(1).unwrap();
    for (queue_id, after_skipped, committed, expected) in [
        (0, 8, Some(9), Some(5)),
        (0, 8, Some(5), Some(5)),
        (0, 8, None, Some(5)),
        (0, 8, Some(4), None),
        (0, 5, Some(9), None),
        (1, 8, Some(9), None),
    ] {
        let offsets = QueueOffsets {
            at_start: 5,
            after_skipped,
            committed,
        };
        assert_eq!(record.rewind(queue_id, offsets), expected, "{offsets:?}");
    }
}

#[test]
fn a_clone_follows_the_starts_of_its_original_and_not_its_own() {
    let state = state([record("g", "9"), record("copy", "9 *clone:g")]);
    let groups = vec!["copy".to_owned(), "g".to_owned()];
    let expected = BTreeMap::from([(("g".to_owned(), "t".to_owned()), groups)]);
    assert_eq!(beginning::by_source(&state), expected);
}

#[test]
fn a_beginning_is_kept_until_its_group_or_its_skipped_messages_are_gone() {
    let state = state([record("g", "9"), record("deleted", "99")]);
    let [deleted, expired] = ["deleted", "g"].map(|group| forget_beginning(group, "t"));
    let obsolete = |expired_ms| beginning::forget_obsolete(&state, expired_ms);
    assert_eq!(obsolete(9), std::slice::from_ref(&deleted));
    assert_eq!(obsolete(10), [deleted, expired]);
}

#[test]
fn the_oldest_beginning_makes_room_in_a_full_table() {
    let records =
        (0..4_096).map(|number| record(&format!("g{number}"), &format!("{}", 5_000 - number)));
    let (state, new) = (state(records), Beginning::at_start(NOW));
    let commands = new.put(&state, "new", "t");
    assert_eq!(
        commands[..commands.len() - 1],
        [forget_beginning("g4095", "t")]
    );
    assert_eq!(new.put(&state, "g0", "t").len(), 1);
}
