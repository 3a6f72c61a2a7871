//! Timer messages: each is delivered once, in order.

use std::collections::BTreeSet;

use proptest::prelude::*;

use super::*;
use crate::limits::RECENT_TIMERS_MAX;
use crate::{Reject, Reply};

fn replica() -> Replica {
    let mut replica = Replica::with_topics();
    replica.apply(2, &level_2());
    replica
}

fn deliver(expected: TimerPlace, next: TimerPlace, topics: &[&str]) -> Command {
    deliver_besides(0, expected, next, topics)
}

/// Like [`deliver`], for a given number of recalled messages.
fn deliver_besides(
    recalls: u32,
    expected: TimerPlace,
    next: TimerPlace,
    topics: &[&str],
) -> Command {
    let records = topics.iter().map(|topic| (9, record(topic, 0, "due")));
    Command::Waiting(Waiting::DeliverTimers {
        expected,
        next,
        seen: u64::MAX,
        recalls,
        records: records.collect(),
    })
}

/// Due time and address of the stored messages.
fn places(out: &Output) -> Vec<(i64, u64)> {
    let units = out.appended.iter();
    units
        .map(|unit| (unit.tags_code, unit.physical_offset))
        .collect()
}

/// D2.
#[test]
fn progress_and_messages_move_together_once() {
    let mut replica = replica();
    let out = replica.apply(5, &[start_timer(100, "a"), start_timer(50, "b")]);
    let stored = places(&out);
    assert_eq!((stored[0].0, stored[1].0), (100, 50));
    let next = place(50, stored[1].1);
    let first = deliver(place(0, 0), next, &["T", "gone", "U"]);
    let out = replica.apply(60, &[first.clone(), first]);
    let stale = Reply::Rejected {
        reason: Reject::StaleDelivery,
    };
    assert_eq!(out.replies, [Reply::Done, stale]);
    assert_eq!((out.appended.len(), out.undeliverable), (2, 1));
    assert_eq!(replica.state.timers.delivered(), next);
}

#[test]
fn progress_moves_up_and_stays_behind_the_log() {
    let mut replica = replica();
    let out = replica.apply(5, &[start_timer(100, "a")]);
    let next = place(100, places(&out)[0].1);
    replica.apply(6, &[deliver(place(0, 0), next, &[])]);
    let end = replica.physical_offset + ENTRY_HEADER_BYTES;
    let invalid = Reply::Rejected {
        reason: Reject::InvalidCommand,
    };
    for wrong in [
        next,
        place(99, end - 1),
        place(101, end),
        place(u64::MAX, 1),
    ] {
        let end = replica.physical_offset + ENTRY_HEADER_BYTES;
        let wrong = if wrong.due_ms == 101 {
            place(101, end)
        } else {
            wrong
        };
        let out = replica.apply(7, &[deliver(next, wrong, &["T"])]);
        assert_eq!(out.replies, std::slice::from_ref(&invalid), "{wrong:?}");
        assert!(out.appended.is_empty());
    }
    assert_eq!(replica.state.timers.delivered(), next);
}

/// The clock of a new leader may be behind that of its predecessor.
#[test]
fn a_message_that_comes_after_its_turn_is_next() {
    let mut replica = replica();
    let out = replica.apply(5, &[start_timer(100, "a")]);
    let delivered = place(100, places(&out)[0].1);
    replica.apply(6, &[deliver(place(0, 0), delivered, &[])]);
    let out = replica.apply(7, &[start_timer(40, "late"), start_timer(400, "b")]);
    let stored = places(&out);
    assert_eq!((stored[0].0, stored[1].0), (100, 400));
    assert!(place(100, stored[0].1) > delivered);
    // So is one that goes round again, or that a transaction commits.
    let again = Command::Waiting(Waiting::DeliverTimers {
        expected: delivered,
        next: place(400, stored[1].1),
        seen: u64::MAX,
        recalls: 0,
        records: vec![(30, record(TIMER_TOPIC, 0, "again"))],
    });
    assert_eq!(places(&replica.apply(8, &[again]))[0].0, 400);
    let out = replica.apply(9, &[prepare("a")]);
    let half = out.appended[0];
    let late = Some((7, record(TIMER_TOPIC, 0, "late")));
    let out = replica.apply(10, &[end(0, half.physical_offset, late)]);
    assert_eq!(places(&out)[0].0, 400);
}

#[test]
fn only_the_timer_queue_takes_timers() {
    let mut replica = replica();
    let malformed = Reply::Rejected {
        reason: Reject::MalformedRecord,
    };
    let elsewhere = Command::Waiting(Waiting::StartTimer {
        due_ms: 5,
        record: record("T", 0, "a"),
    });
    let out = replica.apply(5, &[elsewhere, start_timer(-1, "b")]);
    assert_eq!(out.replies, [malformed.clone(), malformed]);
    assert!(out.appended.is_empty());
}

/// D2.
#[test]
fn a_delivery_that_does_not_know_of_a_recall_is_stale() {
    let mut replica = replica();
    let stored = places(&replica.apply(5, &[start_timer(100, "a"), start_timer(200, "b")]));
    let (first, second) = (place(100, stored[0].1), place(200, stored[1].1));
    let stale = Reply::Rejected {
        reason: Reject::StaleDelivery,
    };
    let out = replica.apply(6, &[recall(100, "a"), recall(100, "a"), recall(300, "c")]);
    assert_eq!(out.replies, vec![Reply::Done; 3]);
    assert!(replica.state.timers.is_recalled(100, "T", "a"));
    for other in [(101, "T", "a"), (100, "U", "a"), (100, "T", "b")] {
        assert!(!replica.state.timers.is_recalled(other.0, other.1, other.2));
    }
    assert_eq!(replica.state.timers.recalls_until(100), 1);
    let unaware = deliver(place(0, 0), first, &["T"]);
    assert_eq!(
        replica.apply(7, &[unaware]).replies,
        std::slice::from_ref(&stale)
    );
    let aware = deliver_besides(1, place(0, 0), first, &[]);
    assert_eq!(replica.apply(8, &[aware]).replies, [Reply::Done]);
    // Other messages with the same due time may remain, and a recall is now too late.
    assert!(replica.state.timers.is_recalled(100, "T", "a"));
    assert_eq!(replica.apply(9, &[recall(100, "d")]).replies, [stale]);
    replica.apply(10, &[deliver_besides(1, first, second, &["T"])]);
    assert!(
        !replica.state.timers.is_recalled(100, "T", "a"),
        "its time has passed"
    );
    assert!(replica.state.timers.is_recalled(300, "T", "c"));
    assert_eq!(
        State::decode(&replica.state.encode()).unwrap(),
        replica.state
    );
}

#[test]
fn a_recall_names_a_topic_and_a_key() {
    let mut replica = replica();
    let invalid = Reply::Rejected {
        reason: Reject::InvalidCommand,
    };
    let nowhere = Command::Waiting(Waiting::RecallTimer {
        due_ms: 5,
        topic: String::new(),
        key: "a".to_owned(),
    });
    let long = recall(5, &"k".repeat(crate::limits::UNIQUE_KEY_BYTES_MAX + 1));
    let out = replica.apply(5, &[nowhere, recall(5, ""), long]);
    assert_eq!(out.replies, vec![invalid; 3]);
}

/// What a leader knew when it composed a delivery.
#[derive(Debug, Clone)]
enum Step {
    /// Stores messages, each due this long after the newest delivery.
    Store(Vec<u64>),
    /// The leader reads the timer messages.
    Look,
    /// Delivers what the leader composed from its last read: this many messages.
    Deliver(usize),
    Restart,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        4 => proptest::collection::vec(0..6u64, 1..5).prop_map(Step::Store),
        3 => Just(Step::Look),
        3 => (1..4usize).prop_map(Step::Deliver),
        1 => Just(Step::Restart),
    ]
}

proptest! {
    #![proptest_config(proptest_config(500))]

    /// D2, whatever is stored between the leader's read and its delivery.
    #[test]
    fn no_message_is_passed_and_none_is_delivered_twice(
        steps in proptest::collection::vec(step(), 0..60)
    ) {
        let mut replica = replica();
        // In the order of delivery: the stored messages, and those the leader knew.
        let mut waiting: BTreeSet<TimerPlace> = BTreeSet::new();
        let mut known: Vec<TimerPlace> = Vec::new();
        let (mut newest, mut seen) = (0, 0);
        let mut expected = place(0, 0);
        let mut delivered = 0;
        let mut stored = 0;
        for step in steps {
            match step {
                Step::Store(delays) => {
                    let now = replica.state.timers.delivered().due_ms;
                    let timers = delays.iter().map(|ms| start_timer((now + ms) as i64, "a"));
                    let timers: Vec<_> = timers.collect();
                    for (due_ms, address) in places(&replica.apply(5, &timers)) {
                        waiting.insert(place(due_ms as u64, address));
                        newest = newest.max(address);
                        stored += 1;
                    }
                }
                Step::Look => {
                    known = waiting.iter().copied().collect();
                    seen = newest;
                    expected = replica.state.timers.delivered();
                }
                Step::Deliver(count) => {
                    let batch: Vec<_> = known.iter().copied().take(count).collect();
                    let Some(next) = batch.last().copied() else { continue };
                    let command = Command::Waiting(Waiting::DeliverTimers {
                        expected,
                        next,
                        seen,
                        recalls: 0,
                        records: vec![],
                    });
                    let before = replica.state.timers.delivered();
                    let out = replica.apply(6, &[command]);
                    let is_done = out.replies == [Reply::Done];
                    if is_done {
                        prop_assert_eq!(expected, before);
                        // Exactly what the leader knew is passed.
                        let passed: Vec<_> = waiting.iter().copied().take_while(|at| *at <= next).collect();
                        prop_assert_eq!(&passed, &batch);
                        waiting.retain(|at| *at > next);
                        delivered += batch.len();
                        known.drain(..batch.len());
                        expected = next;
                    } else {
                        let passed = waiting.iter().take_while(|at| **at <= next).count();
                        // Nothing is refused without a reason.
                        prop_assert!(expected != before || passed != batch.len());
                    }
                }
                Step::Restart => {
                    replica.state = State::decode(&replica.state.encode()).unwrap();
                }
            }
            prop_assert_eq!(stored, waiting.len() + delivered);
        }
    }
}

/// More messages than are remembered one by one. A delivery that knows few of them is rejected, one that knows nearly
/// all is not.
#[test]
fn old_places_are_joined_on_the_safe_side() {
    let mut replica = replica();
    let timers: Vec<_> = (0..2 * RECENT_TIMERS_MAX as i64)
        .map(|due_ms| start_timer(1_000 + due_ms, "a"))
        .collect();
    let stored = places(&replica.apply(5, &timers));
    assert_eq!(replica.state.timers.recent.len(), RECENT_TIMERS_MAX);
    let deliver = |seen: usize| {
        let first = place(1_000, stored[0].1);
        Command::Waiting(Waiting::DeliverTimers {
            expected: place(0, 0),
            next: place(first.due_ms + 1, stored[1].1),
            seen: stored[seen].1,
            recalls: 0,
            records: vec![],
        })
    };
    let stale = Reply::Rejected {
        reason: Reject::StaleDelivery,
    };
    // Only the first is known. The second would not be passed, but that can no longer be determined.
    assert_eq!(replica.apply(6, &[deliver(1)]).replies, [stale]);
    let almost = stored.len() - 2;
    assert_eq!(replica.apply(7, &[deliver(almost)]).replies, [Reply::Done]);
    assert_eq!(replica.state.timers.recent.len(), 1);
}
