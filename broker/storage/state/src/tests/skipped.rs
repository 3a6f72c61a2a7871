//! What a group is owed behind its offsets.

use std::collections::BTreeSet;

use proptest::prelude::*;

use super::bytes_format::assert_frozen;
use super::*;
use crate::level::LEVEL_OWED;
use crate::limits::SKIPPERS_MAX;
use crate::skipped::{SkipStep, SkippedTable, Skipper};
use crate::{ClaimChange, Reject, Reply};

const MESSAGES: u64 = 40;
const QUEUE: (&str, &str, u32) = ("g", "T", 0);

fn filter(expression: &str) -> Skipper {
    Skipper::Filter {
        kind: "TAG".into(),
        expression: expression.into(),
    }
}

fn add(skipper: Skipper, offsets: impl IntoIterator<Item = u64>) -> Command {
    let step = SkipStep::Add {
        skipper,
        queue_id: 0,
        runs: SkipStep::runs_of(offsets),
    };
    step.command(("g", "T"))
}

fn remove(offsets: impl IntoIterator<Item = u64>) -> Command {
    let runs = SkipStep::runs_of(offsets);
    SkipStep::Remove { queue_id: 0, runs }.command(("g", "T"))
}

fn want(skipper: Skipper, is_wanted: bool) -> Command {
    SkipStep::Want { skipper, is_wanted }.command(("g", "T"))
}

fn forget(skipper: Skipper) -> Command {
    SkipStep::Forget { skipper }.command(("g", "T"))
}

fn filled() -> Replica {
    let mut replica = Replica::with_topics();
    let mut commands = vec![Command::RaiseLevel { level: LEVEL_OWED }];
    commands.extend((0..MESSAGES).map(|_| append("T", 0, "x")));
    commands.push(commit_one("g", "T", 0, MESSAGES, CommitMode::Set));
    replica.apply(2, &commands);
    replica
}

fn owed(replica: &Replica) -> u64 {
    replica.state.skipped.owed_before(QUEUE, MESSAGES)
}

fn rejected(reason: Reject) -> [Reply; 1] {
    [Reply::Rejected { reason }]
}

#[test]
fn a_record_that_nobody_wants_is_not_owed_until_it_grows() {
    let mut replica = filled();
    replica.apply(3, &[add(filter("A"), [1, 2]), want(filter("A"), false)]);
    assert_eq!(owed(&replica), 0);
    replica.apply(4, &[add(filter("A"), [5])]);
    assert_eq!(owed(&replica), 3);
}

#[test]
fn messages_that_do_not_exist_and_too_many_filters_are_refused() {
    let mut replica = filled();
    let out = replica.apply(3, &[add(filter("A"), [MESSAGES])]);
    assert_eq!(out.replies, rejected(Reject::InvalidCommand));
    for number in 0..SKIPPERS_MAX as u64 {
        let skipper = filter(&number.to_string());
        replica.apply(4, &[append("T", 0, "x"), add(skipper, [number])]);
    }
    assert!(!replica.state.skipped.has_room("g", "T"));
    let out = replica.apply(5, &[add(filter("A"), [0])]);
    assert_eq!(out.replies, rejected(Reject::LimitReached));
}

#[test]
fn records_go_with_their_topic_or_their_group() {
    let (group, topic) = ("g".to_owned(), "T".to_owned());
    let delete_group = Command::DeleteGroup {
        group: group.clone(),
        clean_offset: true,
    };
    let leave = Command::Claim(ClaimChange::Leave { group, topic });
    for command in [delete_topic("T"), delete_group, leave, forget(filter("A"))] {
        let mut replica = filled();
        replica.apply(3, &[add(filter("A"), [1, 3]), command]);
        assert_eq!(replica.state.skipped, SkippedTable::default());
    }
}

#[test]
fn its_bytes_are_frozen() {
    let (names, lane) = ("01000000 67 01000000 54", || Skipper::Lane("l".into()));
    let run = "00000000 01000000 0100000000000000 0300000000000000";
    for (command, length, step) in [
        (
            add(filter("A"), [1, 2]),
            48,
            format!("00 00 03000000 544147 01000000 41 {run}"),
        ),
        (remove([1, 2]), 35, format!("01 {run}")),
        (want(lane(), true), 18, "02 01 01000000 6c 01".to_owned()),
        (forget(lane()), 17, "03 01 01000000 6c".to_owned()),
    ] {
        assert_frozen(
            &command,
            &format!("29 16 0000 {length:02x}000000 {names} {step}"),
        );
    }
}

proptest! {
    #![proptest_config(proptest_config(64))]

    /// Whichever skipper has passed a message, and however often, it is owed once.
    #[test]
    fn the_table_is_a_set_of_offsets_and_outlasts_a_checkpoint(
        steps in prop::collection::vec((0..4_u8, prop::collection::btree_set(0..MESSAGES, 0..12)), 1..20),
    ) {
        let (mut replica, mut model) = (filled(), BTreeSet::new());
        for (who, offsets) in steps {
            let command = match who {
                0 => remove(offsets.clone()),
                1 => add(Skipper::Lane("l".into()), offsets.clone()),
                _ => add(filter(&who.to_string()), offsets.clone()),
            };
            model = if who == 0 { &model - &offsets } else { &model | &offsets };
            replica.apply(3, &[command]);
            for end in 0..=MESSAGES {
                let owed = replica.state.skipped.owed_before(QUEUE, end);
                prop_assert_eq!(owed, model.range(..end).count() as u64);
            }
            prop_assert_eq!(&State::decode(&replica.state.encode()).unwrap(), &replica.state);
        }
    }
}
