//! Popped messages: each is kept until it is acknowledged or redelivered, and neither happens twice.

use std::collections::BTreeMap;

use proptest::prelude::*;
use proptest::sample::select;

use super::*;
use crate::limits::GROUP_POPPED_MAX;
use crate::{Reject, Reply};

/// Queue 0 of "T" has ten messages.
fn replica() -> Replica {
    let mut replica = Replica::with_topics();
    replica.apply(2, &[Command::RaiseLevel { level: 3 }]);
    let messages = vec![append("T", 0, "m"); 10];
    replica.apply(3, &messages);
    replica
}

fn taken(taken: &[bool]) -> Reply {
    Reply::Popped {
        taken: taken.to_vec(),
    }
}

/// Offset, pop time and deadline of all popped messages.
fn on_their_way(state: &State) -> Vec<(u64, u64, u64)> {
    let due = state.pops.due(u64::MAX, 0, usize::MAX).into_iter();
    let mut all: Vec<_> = due
        .map(|due| (due.queue_offset, due.popped_ms, due.due_ms))
        .collect();
    all.sort_unstable();
    assert_eq!(all.len(), state.pops.count());
    all
}

#[test]
fn a_pop_moves_the_group_past_what_it_takes_and_a_late_one_takes_nothing() {
    let mut replica = replica();
    let first = pop(100, &[("T", 0, None, 4, &[0, 1, 3])]);
    let out = replica.apply(100, &[first.clone(), first]);
    assert_eq!(out.replies, [taken(&[true]), taken(&[false])]);
    assert!(out.pops_changed);
    assert_eq!(replica.state.consumer_offset("g", "T", 0), Some(4));
    let due = 5_100;
    let expected = [(0, 100, due), (1, 100, due), (3, 100, due)];
    assert_eq!(on_their_way(&replica.state), expected);
    assert_eq!(replica.state.pops.next_due_ms(), Some(due));
    assert_eq!(replica.state.pops.due(due - 1, 0, 9), []);
    // Queues are independent. A later deadline does not change the earliest one.
    let out = replica.apply(
        200,
        &[pop(
            200,
            &[("T", 0, Some(3), 5, &[4]), ("T", 1, None, 0, &[])],
        )],
    );
    assert_eq!(out.replies, [taken(&[false, true])]);
    assert!(!out.pops_changed);
    assert_eq!(replica.state.consumer_offset("g", "T", 1), Some(0));
}

#[test]
fn what_is_not_there_cannot_be_popped() {
    let mut replica = replica();
    let wrong: [Part<'_>; 5] = [
        ("T", 0, None, 11, &[10]),
        ("T", 0, None, 3, &[3]),
        ("T", 9, None, 0, &[]),
        ("none", 0, None, 0, &[]),
        ("T", 1, None, 1, &[0]),
    ];
    let out = replica.apply(100, &[pop(100, &wrong)]);
    assert_eq!(out.replies, [taken(&[false; 5])]);
    assert_eq!(replica.state.pops.count(), 0);
}

#[test]
fn an_acknowledgement_ends_what_its_receipt_names() {
    let mut replica = replica();
    replica.apply(100, &[pop(100, &[("T", 0, None, 5, &[0, 1, 2, 3, 4])])]);
    replica.apply(101, &[ack(99, "T", 0, &[0]), ack(100, "T", 1, &[1])]);
    assert_eq!(replica.state.pops.count(), 5);
    replica.apply(
        102,
        &[ack(100, "T", 0, &[0, 2, 4, 70]), ack(100, "T", 0, &[0])],
    );
    assert_eq!(
        on_their_way(&replica.state),
        [(1, 100, 5_100), (3, 100, 5_100)]
    );
    replica.apply(103, &[ack(100, "T", 0, &[1, 3])]);
    assert_eq!(replica.state.pops.next_due_ms(), None);
}

/// RocketMQ loses a message when its new deadline equals the old one.
#[test]
fn another_deadline_is_another_receipt_also_when_it_is_the_same() {
    let mut replica = replica();
    replica.apply(100, &[pop(100, &[("T", 0, None, 2, &[0, 1])])]);
    let out = replica.apply(100, &[change(("T", 0, 0), 100, 100, false)]);
    assert_eq!(out.replies, [Reply::Done]);
    assert_eq!(
        on_their_way(&replica.state),
        [(0, 100, 5_100), (1, 100, 5_100)]
    );
    replica.apply(
        300,
        &[change(("T", 0, 0), 100, 300, true), ack(100, "T", 0, &[0])],
    );
    assert_eq!(
        on_their_way(&replica.state),
        [(0, 300, 5_300), (1, 100, 5_100)]
    );
    let not_popped = Reply::Rejected {
        reason: Reject::NotPopped,
    };
    let out = replica.apply(301, &[change(("T", 0, 0), 100, 301, false)]);
    assert_eq!(out.replies, [not_popped]);
    let keeps = replica.state.pops.due(u64::MAX, 0, 9);
    assert_eq!(
        keeps.iter().map(|due| due.keeps_count).collect::<Vec<_>>(),
        [false, true]
    );
}

/// P2.
#[test]
fn a_message_comes_again_once_and_not_before_its_time() {
    let mut replica = replica();
    replica.apply(100, &[pop(100, &[("T", 0, None, 4, &[0, 1, 2, 3])])]);
    let all = [
        (0, 5_100, Some("a")),
        (1, 5_100, None),
        (2, 5_100, Some("c")),
    ];
    let early = replica.apply(5_099, &[retry("T", 0, &all)]);
    assert_eq!(early.replies, [taken(&[false; 3])]);
    replica.apply(
        5_099,
        &[
            ack(100, "T", 0, &[0]),
            change(("T", 0, 2), 100, 5_099, false),
        ],
    );
    let out = replica.apply(5_100, &[retry("T", 0, &all), retry("T", 0, &all)]);
    assert_eq!(
        out.replies,
        [taken(&[false, true, false]), taken(&[false; 3])]
    );
    assert!(out.appended.is_empty(), "the log had it no more");
    let out = replica.apply(5_101, &[retry("T", 0, &[(3, 5_100, Some("d"))])]);
    assert_eq!((out.appended.len(), out.replies), (1, vec![taken(&[true])]));
    assert_eq!(on_their_way(&replica.state), [(2, 5_099, 10_099)]);
}

#[test]
fn a_message_without_a_retry_topic_stays() {
    let mut replica = replica();
    replica.apply(100, &[pop(100, &[("T", 0, None, 1, &[0])])]);
    replica.apply(101, &[delete_topic("U")]);
    let again = retry("T", 0, &[(0, 5_100, Some("a"))]);
    let out = replica.apply(6_000, std::slice::from_ref(&again));
    assert_eq!(out.replies, [taken(&[false])]);
    replica.apply(6_001, &[put_topic("U", 1, 1)]);
    assert_eq!(replica.apply(6_002, &[again]).replies, [taken(&[true])]);
}

fn delete_group(clean_offset: bool) -> Command {
    let group = "g".to_owned();
    Command::DeleteGroup {
        group,
        clean_offset,
    }
}

/// A later group with the same name continues behind them.
#[test]
fn what_a_group_has_popped_comes_again_when_it_is_deleted_without_its_offsets() {
    let mut replica = replica();
    replica.apply(100, &[pop(100, &[("T", 0, None, 2, &[0, 1])])]);
    replica.apply(101, &[delete_group(false), put_group("g")]);
    assert_eq!(replica.state.consumer_offset("g", "T", 0), Some(2));
    replica.apply(102, &[ack(100, "T", 0, &[0])]);
    let again = retry("T", 0, &[(1, 5_100, Some("b"))]);
    assert_eq!(replica.apply(5_100, &[again]).replies, [taken(&[true])]);
    assert_eq!(on_their_way(&replica.state), []);
}

#[test]
fn a_topic_or_group_that_is_deleted_takes_its_messages_along() {
    for delete in [delete_topic("T"), delete_group(true)] {
        let mut replica = replica();
        replica.apply(100, &[pop(100, &[("T", 0, None, 2, &[0, 1])])]);
        assert_eq!(on_their_way(&replica.state).len(), 2);
        replica.apply(101, &[delete]);
        assert_eq!(on_their_way(&replica.state), []);
        assert_eq!(replica.state.pops.next_due_ms(), None);
    }
}

/// The same pop for another group.
fn by_other(pop: Command) -> Command {
    let Command::Pop(Pop::Take(take)) = pop else {
        unreachable!("a pop takes")
    };
    let group = "other".to_owned();
    Command::Pop(Pop::Take(PopTake { group, ..take }))
}

#[test]
fn a_topic_or_group_that_is_deleted_leaves_what_others_have() {
    let parts: [Part<'_>; 2] = [("T", 0, None, 2, &[0, 1]), ("U", 0, None, 1, &[0])];
    for (delete, left) in [(delete_topic("T"), 2), (delete_group(true), 3)] {
        let mut replica = replica();
        replica.apply(4, &[append("U", 0, "m")]);
        let all = pop(100, &parts);
        replica.apply(100, &[all.clone(), by_other(all)]);
        assert_eq!(on_their_way(&replica.state).len(), 6);
        replica.apply(101, &[delete]);
        assert_eq!(on_their_way(&replica.state).len(), left);
        // The derived counts equal those restored from a checkpoint.
        let read = State::decode(&replica.state.encode());
        assert_eq!(read, Ok(replica.state.clone()));
    }
}

#[test]
fn a_message_on_its_way_is_known_by_its_receipt_and_its_deadline() {
    let mut replica = replica();
    replica.apply(100, &[pop(100, &[("T", 0, None, 5, &[2, 4])])]);
    let (state, queue) = (&replica.state, ("g", "T", 0));
    assert!(state.has_popped(queue, 4, 100) && state.pops.has_due(queue, 4, 5_100));
    assert!(!state.has_popped(queue, 3, 100) && !state.has_popped(queue, 4, 99));
    assert!(!state.pops.has_due(queue, 4, 5_101) && !state.pops.has_due(("h", "T", 0), 4, 5_100));
    replica.apply(200, &[pop_in_order(200, "", ("T", 0, Some(5), 7, &[5, 6]))]);
    replica.apply(201, &[ack(200, "T", 0, &[6])]);
    let state = &replica.state;
    assert!(state.has_popped(queue, 5, 200) && !state.has_popped(queue, 6, 200));
    assert!(!state.has_popped(queue, 5, 100));
}

/// Offset, deadline and earlier deliveries of the messages that the group has in order, and its consumer offset.
fn in_order(state: &State) -> (Vec<(u64, u64, u32)>, Option<u64>) {
    let messages = state.offsets.ordered.messages("g", "T", 0).iter();
    let messages = messages.map(|message| (message.queue_offset, message.due_ms, message.times));
    (messages.collect(), state.consumer_offset("g", "T", 0))
}

#[test]
fn a_queue_that_is_popped_in_order_gives_the_next_when_all_is_acknowledged() {
    let mut replica = replica();
    let part = |expected, first: u64| ("T", 0, expected, first + 3, [first, first + 1, first + 2]);
    let ordered =
        |popped_ms,
         attempt: &str,
         (topic, queue, expected, next, offsets): (&str, u32, Option<u64>, u64, [u64; 3])| {
            pop_in_order(popped_ms, attempt, (topic, queue, expected, next, &offsets))
        };
    replica.apply(100, &[ordered(100, "a", part(None, 0))]);
    assert_eq!(in_order(&replica.state).1, Some(0));
    let queue = ("g", "T", 0);
    assert_eq!(
        replica.state.offsets.ordered.until_ms(queue, "", 100),
        Some(5_100)
    );
    assert_eq!(
        replica.state.offsets.ordered.until_ms(queue, "a", 100),
        None
    );
    let out = replica.apply(200, &[ordered(200, "b", part(Some(0), 0))]);
    assert_eq!(out.replies, [taken(&[false])], "another consumer");
    // The group advances with the messages acknowledged from the beginning on.
    replica.apply(201, &[ack(100, "T", 0, &[1])]);
    assert_eq!(in_order(&replica.state).1, Some(0));
    replica.apply(202, &[ack(99, "T", 0, &[0]), ack(100, "T", 0, &[0])]);
    assert_eq!(in_order(&replica.state).1, Some(2));
    // The time is over: the remaining messages are redelivered, which counts as an attempt.
    let out = replica.apply(5_100, &[ordered(5_100, "b", part(Some(2), 2))]);
    assert_eq!(out.replies, [taken(&[true])]);
    let due = 10_100;
    assert_eq!(
        in_order(&replica.state),
        (vec![(2, due, 1), (3, due, 0), (4, due, 0)], Some(2))
    );
    // The same consumer asks again, which does not count as another delivery.
    replica.apply(5_200, &[ordered(5_200, "b", part(Some(2), 2))]);
    assert_eq!(in_order(&replica.state).0[0], (2, 10_200, 1));
    replica.apply(5_300, &[ack(5_200, "T", 0, &[2, 3, 4])]);
    assert_eq!(in_order(&replica.state), (vec![], Some(5)));
    assert_eq!(
        replica.state.offsets.ordered.until_ms(queue, "", 5_300),
        None
    );
}

#[test]
fn what_is_acknowledged_out_of_turn_need_not_come_again() {
    let mut replica = replica();
    replica.apply(100, &[pop_in_order(100, "", ("T", 0, None, 3, &[0, 1, 2]))]);
    replica.apply(101, &[ack(100, "T", 0, &[1])]);
    let acked = |state: &State| {
        let messages = state.offsets.ordered.messages("g", "T", 0).iter();
        let acked = messages.filter(|message| message.is_acked);
        acked
            .map(|message| message.queue_offset)
            .collect::<Vec<u64>>()
    };
    assert_eq!(acked(&replica.state), [1]);
    // The others are redelivered, and then once more.
    for (now_ms, times) in [(5_100, 1), (10_100, 2)] {
        let rest = pop_in_order(now_ms, "", ("T", 0, Some(0), 3, &[0, 2]));
        assert_eq!(replica.apply(now_ms, &[rest]).replies, [taken(&[true])]);
        assert_eq!(acked(&replica.state), [1]);
        let (due, first_due) = (now_ms + 5_000, 5_100);
        assert_eq!(
            in_order(&replica.state),
            (
                vec![(0, due, times), (1, first_due, 0), (2, due, times)],
                Some(0)
            )
        );
    }
    replica.apply(10_200, &[ack(10_100, "T", 0, &[0])]);
    assert_eq!(in_order(&replica.state).1, Some(2));
    replica.apply(10_201, &[ack(10_100, "T", 0, &[2])]);
    assert_eq!(in_order(&replica.state), (vec![], Some(3)));
}

#[test]
fn a_batch_that_is_repeated_in_part_keeps_its_rest_from_level_14() {
    for (level, left) in [
        (13, (vec![], Some(1))),
        (14, (vec![(0, 10_100, 1), (4, 5_100, 0)], Some(4))),
    ] {
        let mut replica = replica();
        replica.apply(4, &[Command::RaiseLevel { level }]);
        replica.apply(100, &[pop_in_order(100, "", ("T", 0, None, 6, &[0, 4]))]);
        replica.apply(
            5_100,
            &[pop_in_order(5_100, "", ("T", 0, Some(0), 1, &[0]))],
        );
        replica.apply(5_101, &[ack(5_100, "T", 0, &[0])]);
        assert_eq!(in_order(&replica.state), left);
        let (ordered, queue) = (&replica.state.offsets.ordered, ("g", "T", 0));
        assert_eq!(ordered.until_ms(queue, "", 5_101), None);
    }
}

#[test]
fn a_pop_without_order_leaves_the_rest_of_a_batch() {
    let mut replica = replica();
    replica.apply(4, &[Command::RaiseLevel { level: 14 }]);
    replica.apply(100, &[pop_in_order(100, "", ("T", 0, None, 6, &[0, 4]))]);
    replica.apply(200, &[pop(200, &[("T", 0, Some(0), 1, &[0])])]);
    assert_eq!(in_order(&replica.state), (vec![(4, 5_100, 0)], Some(4)));
    replica.apply(300, &[pop(300, &[("T", 0, Some(4), 5, &[4])])]);
    assert_eq!(in_order(&replica.state), (vec![], Some(5)));
}

#[test]
fn a_queue_in_order_of_which_only_acknowledged_messages_are_left_is_free() {
    let mut replica = replica();
    replica.apply(100, &[pop_in_order(100, "", ("T", 0, None, 3, &[0, 1]))]);
    replica.apply(101, &[ack(100, "T", 0, &[1])]);
    // The consumer now has another filter, which excludes the first message.
    let none = pop_in_order(5_100, "", ("T", 0, Some(0), 3, &[]));
    assert_eq!(replica.apply(5_100, &[none]).replies, [taken(&[true])]);
    assert_eq!(in_order(&replica.state), (vec![], Some(3)));
}

#[test]
fn a_message_in_order_gets_another_deadline_and_a_reset_frees_the_queue() {
    let mut replica = replica();
    replica.apply(100, &[pop_in_order(100, "", ("T", 0, None, 2, &[0, 1]))]);
    replica.apply(200, &[change(("T", 0, 1), 100, 200, true)]);
    let queue = ("g", "T", 0);
    assert_eq!(
        replica.state.offsets.ordered.until_ms(queue, "", 300),
        Some(5_200)
    );
    replica.apply(300, &[commit_one("g", "T", 0, 1, CommitMode::Set)]);
    assert_eq!(replica.state.offsets.ordered.until_ms(queue, "", 300), None);
    // An acknowledgement with an old receipt does not move the group.
    replica.apply(301, &[ack(100, "T", 0, &[0])]);
    assert_eq!(replica.state.consumer_offset("g", "T", 0), Some(1));
    replica.apply(302, &[pop_in_order(302, "", ("T", 0, Some(1), 2, &[1]))]);
    assert_eq!(in_order(&replica.state).0, [(1, 5_302, 0)]);
    replica.apply(400, &[change(("T", 0, 1), 302, 400, true)]);
    let again = |now_ms| pop_in_order(now_ms, "", ("T", 0, Some(1), 2, &[1]));
    replica.apply(9_000, &[again(9_000)]);
    assert_eq!(in_order(&replica.state).0, [(1, 14_000, 0)], "as it was");
    replica.apply(20_000, &[again(20_000)]);
    assert_eq!(in_order(&replica.state).0, [(1, 25_000, 1)]);
}

#[test]
fn a_pop_without_order_frees_the_queue() {
    let mut replica = replica();
    replica.apply(100, &[pop_in_order(100, "", ("T", 0, None, 2, &[0, 1]))]);
    replica.apply(200, &[pop(200, &[("T", 0, Some(0), 3, &[0, 1, 2])])]);
    assert_eq!(in_order(&replica.state), (vec![], Some(3)));
    // Acknowledging messages that were popped in order does not move the group back.
    replica.apply(300, &[ack(100, "T", 0, &[0])]);
    assert_eq!(replica.state.consumer_offset("g", "T", 0), Some(3));
    assert_eq!(
        State::decode(&replica.state.encode()),
        Ok(replica.state.clone())
    );
}

const YEAR_MS: u64 = 31_536_000_000;

#[test]
fn what_was_popped_by_a_clock_that_was_far_ahead_is_found() {
    let mut replica = replica();
    replica.apply(YEAR_MS, &[pop(YEAR_MS, &[("T", 0, None, 2, &[0, 1])])]);
    replica.apply(100, &[pop(100, &[("T", 0, Some(2), 3, &[2])])]);
    let ahead = |now_ms| {
        let found = replica.state.pops.popped_ahead(now_ms, 9).into_iter();
        found.map(|due| due.queue_offset).collect::<Vec<u64>>()
    };
    assert_eq!(ahead(200), vec![0, 1]);
    assert_eq!(ahead(YEAR_MS - 60_001), vec![0, 1]);
    assert!(ahead(YEAR_MS - 60_000).is_empty(), "a minute does no harm");
    assert!(ahead(YEAR_MS + 9_000).is_empty());
}

#[test]
fn a_queue_that_was_popped_in_order_by_a_clock_that_was_far_ahead_is_free_in_time() {
    let mut replica = replica();
    let pop = pop_in_order(YEAR_MS, "", ("T", 0, None, 2, &[0, 1]));
    replica.apply(YEAR_MS, &[pop, ack(YEAR_MS, "T", 0, &[1])]);
    let queue = ("g", "T", 0);
    let ahead = |state: &State, now_ms| state.offsets.ordered.popped_ahead(queue, now_ms);
    assert!(ahead(&replica.state, YEAR_MS - 60_000).is_empty());
    let changes = ahead(&replica.state, 200).into_iter();
    let changes: Vec<Command> = changes.map(Pop::Change).map(Command::Pop).collect();
    assert_eq!(changes.len(), 1);
    replica.apply(200, &changes);
    let until_ms = replica.state.offsets.ordered.until_ms(queue, "", 200);
    assert_eq!(until_ms, Some(5_200));
    assert!(ahead(&replica.state, 300).is_empty(), "once");
    assert!(replica.state.has_popped(queue, 0, YEAR_MS));
}

/// 100,000 messages that were popped 32 at a time.
#[test]
fn many_messages_on_their_way_take_little_of_a_checkpoint() {
    let mut replica = replica();
    replica.apply(4, &vec![append("T", 0, "m"); 99_990]);
    let before = replica.state.encode().len();
    for first in (0..100_000).step_by(32) {
        let offsets: Vec<u64> = (first..first + 32).collect();
        let expected = (first > 0).then_some(first);
        let part = ("T", 0, expected, first + 32, offsets.as_slice());
        let out = replica.apply(100 + first, &[pop(100 + first, &[part])]);
        assert_eq!(out.replies, [taken(&[true])]);
    }
    assert_eq!(replica.state.pops.count(), 100_000);
    let bytes = replica.state.encode().len() - before;
    assert!(bytes < 100_000, "{bytes} bytes");
}

#[test]
fn a_group_that_never_acknowledges_leaves_room_for_others() {
    let mut replica = replica();
    let most = GROUP_POPPED_MAX as u64;
    replica.apply(4, &vec![append("T", 0, "m"); GROUP_POPPED_MAX]);
    let all: Vec<u64> = (0..most).collect();
    let out = replica.apply(100, &[pop(100, &[("T", 0, None, most, &all)])]);
    assert_eq!(out.replies, [taken(&[true])]);
    let one = |group: &str, expected| {
        let taken = [most];
        let part = ("T", 0, expected, most + 1, taken.as_slice());
        let Command::Pop(Pop::Take(take)) = pop(200, &[part]) else {
            unreachable!("a pop takes")
        };
        let group = group.to_owned();
        Command::Pop(Pop::Take(PopTake { group, ..take }))
    };
    let reason = Reject::LimitReached;
    let out = replica.apply(200, &[one("g", Some(most)), one("other", None)]);
    assert_eq!(out.replies, [Reply::Rejected { reason }, taken(&[true])]);
    // Acknowledged messages make room.
    let out = replica.apply(300, &[ack(100, "T", 0, &[0]), one("g", Some(most))]);
    assert_eq!(out.replies[1], taken(&[true]));
}

/// The model of a message: pop time, deadline, and whether it keeps its count.
type Known = BTreeMap<u64, (u64, u64, bool)>;

#[derive(Debug, Clone)]
enum Step {
    Pop(u64, Vec<u64>),
    Reset(u64),
    Ack(usize, Vec<u64>),
    Change(u64, bool),
    Retry(u64),
}

fn step() -> impl Strategy<Value = Step> {
    let gaps = || proptest::collection::vec(1..90_u64, 0..12);
    prop_oneof![
        4 => (0..9_u64, gaps()).prop_map(|(first, gaps)| Step::Pop(first, gaps)),
        1 => (0..600_u64).prop_map(Step::Reset),
        3 => (any::<usize>(), gaps()).prop_map(|(which, gaps)| Step::Ack(which, gaps)),
        2 => (0..600_u64, select(vec![false, true])).prop_map(|(at, keeps)| Step::Change(at, keeps)),
        2 => (0..600_u64).prop_map(Step::Retry),
    ]
}

/// Offsets below 600 with these gaps, beginning with `first`.
fn offsets(first: u64, gaps: &[u64]) -> Vec<u64> {
    let mut at = first;
    let rest = gaps.iter().map(|gap| {
        at += gap;
        at
    });
    let all = std::iter::once(first).chain(rest);
    all.take_while(|offset| *offset < 600).collect()
}

fn run(replica: &mut Replica, known: &mut Known, now_ms: u64, step: &Step) {
    let place = replica.state.consumer_offset("g", "T", 0);
    let due_ms = now_ms + u64::from(INVISIBLE_MS);
    match step {
        Step::Pop(skipped, gaps) => {
            let taken = offsets(place.unwrap_or(0) + skipped, gaps);
            let next = taken.last().map_or(place.unwrap_or(0), |last| last + 1);
            replica.apply(now_ms, &[pop(now_ms, &[("T", 0, place, next, &taken)])]);
            known.extend(taken.iter().map(|at| (*at, (now_ms, due_ms, false))));
        }
        Step::Reset(to) => {
            replica.apply(now_ms, &[commit_one("g", "T", 0, *to, CommitMode::Set)]);
        }
        Step::Ack(which, gaps) => {
            let Some((first, (popped_ms, ..))) = known.iter().nth(which % known.len().max(1))
            else {
                return;
            };
            let (acked, popped_ms) = (offsets(*first, gaps), *popped_ms);
            replica.apply(now_ms, &[ack(popped_ms, "T", 0, &acked)]);
            known.retain(|at, (popped, ..)| !acked.contains(at) || *popped != popped_ms);
        }
        Step::Change(at, keeps) => {
            let popped_ms = known.get(at).map_or(0, |known| known.0);
            let out = replica.apply(now_ms, &[change(("T", 0, *at), popped_ms, now_ms, *keeps)]);
            assert_eq!(out.replies == [Reply::Done], known.contains_key(at));
            if let Some(known) = known.get_mut(at) {
                *known = (now_ms, due_ms, *keeps);
            }
        }
        Step::Retry(at) => {
            let due = known.get(at).map_or(0, |known| known.1);
            let is_due = known.contains_key(at) && due <= now_ms;
            let out = replica.apply(now_ms, &[retry("T", 0, &[(*at, due, Some("again"))])]);
            assert_eq!(
                (out.appended.len() == 1, &out.replies[0]),
                (is_due, &taken(&[is_due]))
            );
            if is_due {
                known.remove(at);
            }
        }
    }
}

/// A step, and whether it is done in order.
fn any_step() -> impl Strategy<Value = (Step, bool)> {
    (step(), select(vec![false, true]))
}

/// Runs a step without checking it against the model.
fn run_any(replica: &mut Replica, now_ms: u64, (step, in_order): &(Step, bool)) {
    let place = replica.state.consumer_offset("g", "T", 0);
    let command = match step {
        Step::Pop(skipped, gaps) => {
            let taken = offsets(place.unwrap_or(0) + skipped, gaps);
            let next = taken.last().map_or(place.unwrap_or(0), |last| last + 1);
            let part = ("T", 0, place, next, taken.as_slice());
            match in_order {
                true => pop_in_order(now_ms, "", part),
                false => pop(now_ms, &[part]),
            }
        }
        Step::Reset(to) => commit_one("g", "T", 0, *to, CommitMode::Set),
        Step::Ack(back, gaps) => {
            let popped_ms = now_ms - (*back as u64 % 4) * 400;
            ack(popped_ms, "T", 0, &offsets(place.unwrap_or(0), gaps))
        }
        Step::Change(at, keeps) => change(("T", 0, *at), now_ms - 400, now_ms, *keeps),
        Step::Retry(at) => retry("T", 0, &[(*at, now_ms, Some("again"))]),
    };
    replica.apply(now_ms, &[command]);
}

proptest! {
    #![proptest_config(proptest_config(300))]

    #[test]
    fn a_checkpoint_can_be_read_whatever_was_popped(steps in proptest::collection::vec(any_step(), 1..40)) {
        let mut replica = replica();
        replica.apply(4, &vec![append("T", 0, "m"); 590]);
        for (turn, step) in (0..).zip(&steps) {
            run_any(&mut replica, 10_000 + turn * 400, step);
            prop_assert_eq!(&State::decode(&replica.state.encode()), &Ok(replica.state.clone()));
        }
    }

    #[test]
    fn every_message_is_where_a_plain_list_has_it(steps in proptest::collection::vec(step(), 1..40)) {
        let mut replica = replica();
        replica.apply(4, &vec![append("T", 0, "m"); 590]);
        let mut known = Known::new();
        for (turn, step) in (0..).zip(&steps) {
            // Some deadlines pass on the way.
            run(&mut replica, &mut known, 10_000 + turn * 400, step);
            let due = replica.state.pops.due(u64::MAX, 0, usize::MAX);
            prop_assert_eq!(due.len(), replica.state.pops.count());
            let found: Known = due
                .iter()
                .map(|due| (due.queue_offset, (due.popped_ms, due.due_ms, due.keeps_count)))
                .collect();
            prop_assert_eq!(&found, &known);
            prop_assert_eq!(due.len(), known.len());
            prop_assert!(due.is_sorted_by_key(|due| due.due_ms));
        }
        prop_assert_eq!(State::decode(&replica.state.encode()), Ok(replica.state));
    }
}
