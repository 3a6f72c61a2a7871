//! Tests the plans for membership changes.

use super::*;
use crate::overview::Health;

/// Returns a group led by node 1, in which all members respond and have the whole log.
fn group(voters: &[u64], learners: &[u64]) -> Overview {
    let member = |id: &u64, is_voter| MemberRow {
        id: *id,
        name: node_name(*id),
        is_voter,
        report: Some(Report {
            node: *id,
            log_bytes: 5_000,
            ..Report::default()
        }),
        behind: Some(0),
        ..MemberRow::default()
    };
    let learners = learners.iter().map(|id| member(id, false));
    let members = voters.iter().map(|id| member(id, true)).chain(learners);
    Overview {
        health: Health::Led { leader: 1 },
        term: 7,
        is_joint: false,
        members: members.collect(),
        samples: [].into(),
        elections: Vec::new(),
    }
}

fn wanted(step: Step, id: u64) -> Wanted {
    Wanted {
        step,
        id,
        instead_of: None,
    }
}

fn refusal(overview: &Overview, wanted: Wanted) -> String {
    let plan = plan(overview, wanted, true).unwrap();
    plan.change.unwrap_err()
}

#[test]
fn who_removes_a_voter_hears_what_is_left() {
    let plan = plan(&group(&[1, 2, 3], &[]), wanted(Step::Leave, 3), true).unwrap();
    assert!(
        plan.effects[0].contains("2 voters, n0 and n1. A message is acknowledged once 2 of them"),
        "{plan:?}"
    );
    assert!(plan.warnings[0].starts_with("No more of them may fail"));
    let change = change_voters([1, 2].into(), [1, 2, 3].into());
    assert_eq!(plan.change, Ok(change));
    let larger = super::plan(&group(&[1, 2, 3, 4, 5], &[]), wanted(Step::Leave, 3), true);
    assert_eq!(larger.unwrap().warnings, [""; 0]);
}

#[test]
fn nothing_is_removed_without_which_the_group_could_not_go_on() {
    let mut group = group(&[1, 2, 3], &[]);
    assert!(refusal(&group, wanted(Step::Leave, 1)).contains("n0 leads: make another"));
    // The responding voter must stay; the silent one may leave.
    group.members[1].report = None;
    assert!(refusal(&group, wanted(Step::Leave, 3)).contains("1 answer and 2 are needed"));
    let silent = plan(&group, wanted(Step::Leave, 2), true).unwrap();
    assert!(silent.change.is_ok());
    group.is_joint = true;
    assert_eq!(refusal(&group, wanted(Step::Leave, 2)), HALF_DONE);
    group.health = Health::Electing;
    for step in [Step::Lead, Step::Vote, Step::Leave] {
        assert_eq!(refusal(&group, wanted(step, 3)), NO_LEADER);
    }
    assert_eq!(plan(&group, wanted(Step::Leave, 9), true), None);
}

#[test]
fn a_learner_votes_once_it_has_the_log() {
    let mut group = group(&[1, 2, 3], &[4]);
    let vote = wanted(Step::Vote, 4);
    let four = plan(&group, vote, true).unwrap();
    assert!(four.change.is_ok());
    assert!(four.warnings[0].starts_with("4 voters tolerate no more failures than 3"));
    group.members[3].behind = Some(5_000);
    assert!(refusal(&group, vote).contains("entries still to receive"));
    group.members[3].behind = None;
    assert!(refusal(&group, vote).contains("not known yet"));
    assert!(refusal(&group, wanted(Step::Lead, 4)).contains("does not vote"));
    assert!(refusal(&group, wanted(Step::Vote, 2)).contains("votes already"));
}

#[test]
fn a_new_member_takes_the_place_of_a_lost_one_in_one_step() {
    let mut group = group(&[1, 2, 3], &[4]);
    group.members[1].report = None;
    let instead_of = |id| Wanted {
        instead_of: Some(id),
        ..wanted(Step::Vote, 4)
    };
    let replaced = plan(&group, instead_of(2), true).unwrap();
    assert_eq!(replaced.question, "Let n3 vote in the place of n1?");
    assert_eq!(replaced.command, "change-voters n0,n2,n3 --expect n0,n1,n2");
    assert_eq!(replaced.warnings, [""; 0]);
    let change = change_voters([1, 3, 4].into(), [1, 2, 3].into());
    assert_eq!(replaced.change, Ok(change));
    assert!(refusal(&group, instead_of(1)).contains("n0 leads"));
    assert_eq!(plan(&group, instead_of(9), true), None);
}

#[test]
fn a_slave_that_runs_comes_back() {
    let mut group = group(&[1], &[2]);
    let leave = wanted(Step::Leave, 2);
    let comes_back = |group: &Overview, is_raft_group| {
        let plan = plan(group, leave, is_raft_group).unwrap();
        plan.warnings
            .iter()
            .any(|text| text.contains("joins again"))
    };
    assert!(comes_back(&group, false) && !comes_back(&group, true));
    group.members[1].report = None;
    assert!(!comes_back(&group, false));
}

#[test]
fn nobody_votes_beside_a_master() {
    let group = group(&[1], &[2]);
    let vote = |is_raft_group| plan(&group, wanted(Step::Vote, 2), is_raft_group).unwrap();
    assert!(vote(true).change.is_ok());
    assert_eq!(vote(false).change, Err(MASTER_ALONE.to_owned()));
    let stranger = Report {
        node: 3,
        raft_address: "c:3".to_owned(),
        incarnation: "disk-3".to_owned(),
        ..Report::default()
    };
    let taken_in = |is_raft_group| take_in(&group, &stranger, is_raft_group).change;
    assert!(taken_in(true).is_ok());
    assert_eq!(taken_in(false), Err(MASTER_ALONE.to_owned()));
}

#[test]
fn only_a_new_broker_is_taken_in() {
    let group = group(&[1, 2, 3], &[]);
    let newcomer = |node| Report {
        node,
        raft_address: "d:4".to_owned(),
        incarnation: "disk-4".to_owned(),
        disk_free_bytes: 10_000,
        ..Report::default()
    };
    let plan = take_in(&group, &newcomer(4), true);
    let change = MemberChange::AddLearner {
        id: 4,
        address: "d:4".to_owned(),
        incarnation: "disk-4".to_owned(),
    };
    assert_eq!((plan.change, plan.warnings), (Ok(change), Vec::new()));
    let known = take_in(&group, &newcomer(2), true).change.unwrap_err();
    assert!(known.contains("is a member already"), "{known}");
    let small = Report {
        disk_free_bytes: 100,
        ..newcomer(4)
    };
    assert!(take_in(&group, &small, true).warnings[0].contains("has only"));
    let old = Report {
        incarnation: String::new(),
        ..newcomer(4)
    };
    assert!(take_in(&group, &old, true).change.is_err());
}

#[test]
fn a_disk_may_be_of_any_size() {
    let mut group = group(&[1], &[]);
    let report = group.members[0].report.as_mut().unwrap();
    // Some network file systems report such sizes.
    (report.disk_bytes, report.disk_free_bytes) = (u64::MAX, u64::MAX / 2);
    assert_eq!(group.members[0].disk_percent(), Some(50));
}
