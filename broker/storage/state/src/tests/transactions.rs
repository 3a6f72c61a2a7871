//! Half messages: each is resolved at most once, whoever resolves it and however often.

use bytes::Bytes;
use proptest::prelude::*;
use raftmq_remoting::name::TRANSACTION_CHECK_MAX_TOPIC;

use super::*;
use crate::{Appended, HalfMessage, Reject, Reply};

const NOT_PENDING: Reply = Reply::Rejected {
    reason: Reject::NotPending,
};

fn replica() -> Replica {
    let mut replica = Replica::with_topics();
    replica.apply(2, &level_2());
    replica
}

/// Address and queue offset in a reply.
fn stored(reply: &Reply) -> (u64, u64) {
    let Reply::Appended {
        queue_offset,
        physical_offset,
    } = reply
    else {
        panic!("not stored: {reply:?}");
    };
    (*queue_offset, *physical_offset)
}

fn whole(body: &str) -> Option<(i64, Bytes)> {
    Some((9, record("T", 1, body)))
}

#[test]
fn a_commit_is_encoded_in_place_as_from_its_record() {
    for (host, body) in [("10.0.0.1:1", ""), ("[::1]:1", "body")] {
        let message = message(host, "T", 1, body);
        let in_place = crate::EncodedCommand::commit(3, 4_096, -9, &message).unwrap();
        assert_eq!(
            in_place,
            end(3, 4_096, Some((-9, encoded(&message)))).encode()
        );
    }
}

#[test]
fn a_half_message_is_pending_until_it_is_committed() {
    let mut replica = replica();
    let out = replica.apply(77, &[prepare("a")]);
    let (half_offset, physical_offset) = stored(&out.replies[0]);
    let half = HalfMessage {
        physical_offset,
        size: record(TRANSACTION_HALF_TOPIC, 0, "a").len() as u32,
        stored_ms: 77,
        immunity_ms: 1_000,
        checks: 0,
    };
    assert_eq!(replica.state.half_messages.get(half_offset), Some(&half));
    assert_eq!(out.appended.len(), 1, "it stands in the half queue");
    let out = replica.apply(78, &[end(half_offset, physical_offset, whole("a"))]);
    assert_eq!(stored(&out.replies[0]).0, 0);
    let Appended {
        queue, tags_code, ..
    } = out.appended[0];
    assert_eq!((queue, tags_code), (1, 9), "queue 1 of topic T");
    assert_eq!(replica.state.half_messages.count(), 0);
}

/// T1.
#[test]
fn a_second_resolution_changes_nothing() {
    for (first, second) in [
        (whole("a"), whole("a")),
        (None, whole("a")),
        (whole("a"), None),
        (None, None),
    ] {
        let mut replica = replica();
        let out = replica.apply(5, &[prepare("a")]);
        let (half_offset, physical_offset) = stored(&out.replies[0]);
        let both = [first, second].map(|record| end(half_offset, physical_offset, record));
        // In one entry, and again in another.
        let out = replica.apply(6, &both);
        assert_ne!(out.replies[0], NOT_PENDING);
        assert_eq!(out.replies[1], NOT_PENDING);
        assert_eq!(replica.apply(7, &both).replies, [NOT_PENDING, NOT_PENDING]);
    }
}

#[test]
fn place_and_address_must_fit() {
    let mut replica = replica();
    let out = replica.apply(5, &[prepare("a"), prepare("b")]);
    let (first, second) = (stored(&out.replies[0]), stored(&out.replies[1]));
    let wrong = [end(first.0, second.1, None), end(7, first.1, None)];
    assert_eq!(replica.apply(6, &wrong).replies, [NOT_PENDING, NOT_PENDING]);
    assert_eq!(replica.state.half_messages.count(), 2);
}

#[test]
fn it_stays_pending_when_its_topic_is_gone() {
    let mut replica = replica();
    let out = replica.apply(5, &[prepare("a")]);
    let (half_offset, physical_offset) = stored(&out.replies[0]);
    let gone = end(
        half_offset,
        physical_offset,
        Some((1, record("gone", 0, "a"))),
    );
    let expected = Reply::Rejected {
        reason: Reject::TopicNotExist,
    };
    assert_eq!(replica.apply(6, &[gone]).replies, [expected]);
    let bytes = end(
        half_offset,
        physical_offset,
        Some((1, Bytes::from_static(b"no record"))),
    );
    let expected = Reply::Rejected {
        reason: Reject::MalformedRecord,
    };
    assert_eq!(replica.apply(6, &[bytes]).replies, [expected]);
    assert_eq!(replica.state.half_messages.count(), 1);
}

#[test]
fn only_the_half_queue_takes_half_messages() {
    let mut replica = replica();
    let elsewhere = Command::Waiting(Waiting::Prepare {
        tags_code: 1,
        immunity_ms: 0,
        record: record("T", 0, "a"),
    });
    let expected = Reply::Rejected {
        reason: Reject::MalformedRecord,
    };
    assert_eq!(replica.apply(5, &[elsewhere]).replies, [expected]);
    assert_eq!(replica.state.half_messages.count(), 0);
}

#[test]
fn a_check_counts_once() {
    let mut replica = replica();
    let out = replica.apply(5, &[prepare("a"), prepare("b")]);
    let (half_offset, _) = stored(&out.replies[0]);
    let check = |by_anyone| {
        Command::Waiting(Waiting::CheckTransactions {
            by_anyone,
            checks: vec![(half_offset, 0), (99, 0)],
        })
    };
    replica.apply(6, &[check(true), check(true)]);
    let halves = replica.state.half_messages.iter_from(0);
    let checks: Vec<_> = halves.map(|(_, half)| half.checks).collect();
    assert_eq!(checks, [1, 0]);
    let again = Command::Waiting(Waiting::CheckTransactions {
        by_anyone: false,
        checks: vec![(half_offset, 1)],
    });
    replica.apply(7, &[again]);
    assert_eq!(
        replica.state.half_messages.get(half_offset).unwrap().checks,
        2
    );
}

/// A replica with the topic for half messages that were given up.
fn replica_at(level: u8) -> Replica {
    let mut replica = replica();
    let topic = put_topic(TRANSACTION_CHECK_MAX_TOPIC, 1, 1);
    replica.apply(3, &[Command::RaiseLevel { level }, topic]);
    replica
}

fn give_up((half_offset, physical_offset): (u64, u64)) -> Command {
    let kept = record(TRANSACTION_CHECK_MAX_TOPIC, 0, "a");
    end(half_offset, physical_offset, Some((5, kept)))
}

/// Checks the half message at this address again.
fn anew(physical_offset: u64) -> Command {
    let half = MessageRecord {
        prepared_transaction_offset: i64::try_from(physical_offset).unwrap(),
        ..message("10.0.0.1:10911", TRANSACTION_HALF_TOPIC, 0, "a")
    };
    Command::Waiting(Waiting::Prepare {
        tags_code: 5,
        immunity_ms: 0,
        record: encoded(&half),
    })
}

/// T1.
#[test]
fn one_that_was_given_up_is_ended_or_checked_anew_by_the_first_who_asks() {
    let mut replica = replica_at(3);
    let out = replica.apply(5, &[prepare("a")]);
    let place = stored(&out.replies[0]);
    let out = replica.apply(6, &[give_up(place), give_up(place)]);
    assert_eq!(stored(&out.replies[0]).0, 0);
    assert_eq!(out.replies[1], NOT_PENDING);
    assert_eq!(replica.state.half_messages.count(), 0);
    let [commit, roll_back] = [whole("a"), None].map(|record| end(place.0, place.1, record));
    let all = [commit, roll_back, anew(place.1)];
    for first in 0..all.len() {
        let mut replica = replica.clone();
        replica.state = State::decode(&replica.state.encode()).unwrap();
        let mut asked = all.clone();
        asked.swap(0, first);
        let out = replica.apply(7, &asked);
        assert_ne!(out.replies[0], NOT_PENDING);
        assert_eq!(out.replies[1..], [NOT_PENDING, NOT_PENDING]);
        assert_eq!(out.appended.len(), usize::from(first != 1));
        assert_eq!(replica.state.half_messages.count(), usize::from(first == 2));
    }
}

/// State that an older member does not know.
#[test]
fn before_level_3_one_that_was_given_up_is_forgotten() {
    let mut replica = replica_at(2);
    let out = replica.apply(5, &[prepare("a")]);
    let place = stored(&out.replies[0]);
    replica.apply(6, &[give_up(place)]);
    let commit = end(place.0, place.1, whole("a"));
    let out = replica.apply(7, &[commit, anew(place.1)]);
    assert_eq!(out.replies[0], NOT_PENDING);
    assert_eq!(stored(&out.replies[1]).0, 1);
}

#[test]
fn a_half_topic_that_is_made_again_has_no_past() {
    let mut replica = replica();
    let out = replica.apply(5, &[prepare("a")]);
    assert_eq!(stored(&out.replies[0]).0, 0);
    replica.apply(6, &[delete_topic(TRANSACTION_HALF_TOPIC)]);
    assert_eq!(replica.state.half_messages.count(), 0);
}

/// An action on one of the half messages so far: the number of the message, and the action.
#[derive(Debug, Clone)]
enum Step {
    Prepare,
    End { number: usize, commit: bool },
    Check { number: usize, expected: u32 },
    Restart,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        3 => Just(Step::Prepare),
        3 => (0..12usize, any::<bool>()).prop_map(|(number, commit)| Step::End { number, commit }),
        2 => (0..12usize, 0..3u32)
            .prop_map(|(number, expected)| Step::Check { number, expected }),
        1 => Just(Step::Restart),
    ]
}

/// The expected state of a half message: its position, and its number of checks while it is pending.
struct Known {
    place: (u64, u64),
    pending: Option<u32>,
}

proptest! {
    #![proptest_config(proptest_config(200))]

    #[test]
    fn each_half_message_is_resolved_by_the_first_who_asks(
        steps in proptest::collection::vec(step(), 0..40)
    ) {
        let mut replica = replica();
        let mut known: Vec<Known> = Vec::new();
        let mut committed = 0;
        for step in steps {
            match step {
                Step::Prepare => {
                    let out = replica.apply(5, &[prepare("a")]);
                    let place = stored(&out.replies[0]);
                    known.push(Known { place, pending: Some(0) });
                }
                Step::End { number, commit } => {
                    let Some(Known { place, pending }) = known.get_mut(number) else {
                        continue;
                    };
                    let record = commit.then(|| (9, record("T", 1, "a")));
                    let out = replica.apply(6, &[end(place.0, place.1, record)]);
                    match pending.take() {
                        None => prop_assert_eq!(&out.replies[0], &NOT_PENDING),
                        Some(_) if commit => {
                            prop_assert_eq!(stored(&out.replies[0]).0, committed);
                            committed += 1;
                        }
                        Some(_) => prop_assert_eq!(&out.replies[0], &Reply::Done),
                    }
                }
                Step::Check { number, expected } => {
                    let Some(Known { place, pending }) = known.get_mut(number) else {
                        continue;
                    };
                    let checks = vec![(place.0, expected)];
                    replica.apply(7, &[Command::Waiting(Waiting::CheckTransactions { by_anyone: false, checks })]);
                    if let Some(checks) = pending && *checks == expected {
                        *checks += 1;
                    }
                }
                Step::Restart => {
                    replica.state = State::decode(&replica.state.encode()).unwrap();
                }
            }
            let pending: Vec<_> = replica.state.half_messages.iter_from(0).collect();
            let expected = known.iter().filter_map(|known| Some((known.place, known.pending?)));
            let pending = pending
                .into_iter()
                .map(|(offset, half)| ((offset, half.physical_offset), half.checks));
            prop_assert!(pending.eq(expected));
            let queue = replica.state.topic("T").unwrap().queue(1).unwrap();
            prop_assert_eq!(queue.next_offset, committed);
        }
    }
}
