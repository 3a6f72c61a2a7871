//! When a node that lost the end of its log votes again, and what it asks a leader.

use bytes::{Bytes, BytesMut};
use openraft::vote::leader_id_std::LeaderId;

use super::*;

fn id(term: u64, index: u64) -> LogId {
    LogId::new_term_index(term, index)
}

fn vote(term: u64, voted_for: u64) -> Vote {
    Vote {
        leader_id: LeaderId { term, voted_for },
        committed: true,
    }
}

fn end(leader: u64) -> LeaderEnd {
    LeaderEnd {
        vote: vote(5, leader),
        last: id(5, 90),
        acknowledged: Some(id(4, 70)),
    }
}

#[test]
fn the_guard_ends_when_the_end_of_the_leaders_log_is_applied_and_on_disk() {
    let mut lost = Lost::of(Some(vote(5, 1)));
    let applied = Some(id(5, 90));
    assert!(!lost.is_back(applied, Some(90)), "no leader yet");
    lost.aim_at(id(5, 90));
    assert!(!lost.is_back(None, None));
    assert!(!lost.is_back(Some(id(5, 89)), Some(95)));
    assert!(!lost.is_back(Some(id(4, 99)), Some(99)));
    assert!(!lost.is_back(applied, Some(89)), "not on disk");
    assert!(lost.is_back(applied, Some(90)));
}

#[test]
fn the_goal_only_grows() {
    let mut lost = Lost::of(None);
    for (told, goal) in [
        (id(5, 90), id(5, 90)),
        (id(4, 99), id(5, 90)),
        (id(5, 89), id(5, 90)),
        (id(6, 3), id(6, 3)),
    ] {
        lost.aim_at(told);
        assert_eq!(lost.goal, Some(goal));
    }
}

#[test]
fn only_a_candidate_that_has_for_certain_what_is_lost_gets_a_vote() {
    let mut lost = Lost::of(Some(vote(5, 1)));
    assert!(!lost.is_in(None));
    assert!(
        !lost.is_in(Some(id(5, 1_000))),
        "what was lost is not known"
    );
    assert!(
        lost.is_in(Some(id(6, 1))),
        "nothing of term 6 was acknowledged"
    );
    lost.aim_at(id(5, 90));
    assert!(!lost.is_in(Some(id(5, 89))));
    assert!(lost.is_in(Some(id(5, 90))));
    assert!(!lost.is_in(Some(id(4, 1_000))));
    assert!(!lost.is_in(None), "it takes over from nobody");
}

#[test]
fn only_the_leader_of_its_term_tells_where_a_log_ends() {
    assert!(end(2).is_of_leader(2));
    // It led, but follows node 3 by now, with a part of its entries.
    assert!(!end(3).is_of_leader(2));
    let mut candidate = end(2);
    candidate.vote.committed = false;
    assert!(!candidate.is_of_leader(2));
    let mut without_entry = end(2);
    without_entry.last = id(4, 90);
    assert!(!without_entry.is_of_leader(2));
    assert!(end(2).is_before(&vote(6, 3)));
    assert!(!end(2).is_before(&vote(5, 3)), "it voted for another one");
}

#[test]
fn questions_and_answers_survive_the_wire() {
    let body_of = |frame: Bytes, expected| {
        let (kind, body) = wire::take_frame(&mut BytesMut::from(&frame[..]))
            .unwrap()
            .unwrap();
        assert_eq!(kind, expected);
        body
    };
    let body = body_of(encode_answer(Some(&end(2))), Kind::LogEndResult);
    assert_eq!(decode_answer(body.clone()).unwrap(), Some(end(2)));
    for cut in 0..body.len() {
        assert!(decode_answer(body.slice(..cut)).is_err(), "cut at {cut}");
    }
    let none = body_of(encode_answer(None), Kind::LogEndResult);
    assert_eq!(decode_answer(none).unwrap(), None);
}
