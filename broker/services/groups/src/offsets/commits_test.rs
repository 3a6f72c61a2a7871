//! Tests of gathered offset commits.

use raftmq_remoting::body::TopicConfig;
use raftmq_state::{EntryPosition, Output, PayloadBuilder};

use super::*;

const TERM: u64 = 7;

fn commit(queue_id: u32, offset: u64, mode: CommitMode) -> Commit<'static> {
    Commit {
        group: "g",
        topic: "t",
        queue_id,
        offset,
        mode,
    }
}

fn set(offset: u64) -> Commit<'static> {
    commit(0, offset, CommitMode::Set)
}

fn max(offset: u64) -> Commit<'static> {
    commit(0, offset, CommitMode::Max)
}

/// Passes commits to a table over a state that has `applied`.
fn gather(commits: &OffsetCommits, applied: Option<u64>, new: &[Commit<'_>]) {
    for commit in new {
        commits.take_in(TERM, || applied, commit);
    }
}

/// Returns the commits of the next round.
fn round(commits: &OffsetCommits) -> Vec<(u32, u64, CommitMode)> {
    let (_, sent) = commits.begin_round(true);
    sent.parts()
        .flatten()
        .map(|commit| (commit.queue_id, commit.offset, commit.mode))
        .collect()
}

#[test]
fn a_commit_that_rides_on_a_pull_never_takes_a_waiting_one_back() {
    let commits = OffsetCommits::default();
    gather(&commits, None, &[set(9), max(5)]);
    assert_eq!(round(&commits), [(0, 9, CommitMode::Set)]);
    commits.end_round(1, true, End::Applied);
    gather(&commits, None, &[set(9), max(5), set(5)]);
    assert_eq!(round(&commits), [(0, 5, CommitMode::Set)]);
    commits.end_round(2, true, End::Applied);
    assert_eq!(round(&commits), []);
}

#[test]
fn what_is_applied_already_is_not_logged_again() {
    let commits = OffsetCommits::default();
    gather(&commits, Some(9), &[set(9), max(9), max(3)]);
    assert_eq!(round(&commits), []);
    // Going back is a change, and so is returning to the previous offset.
    gather(&commits, Some(9), &[set(5), set(9)]);
    assert_eq!(round(&commits), [(0, 9, CommitMode::Set)]);
}

#[test]
fn what_is_on_its_way_counts_as_applied_and_hides_what_is() {
    let commits = OffsetCommits::default();
    gather(&commits, Some(5), &[set(9)]);
    assert_eq!(round(&commits), [(0, 9, CommitMode::Set)]);
    gather(&commits, Some(5), &[set(9), max(7)]);
    commits.begin_round(true);
    gather(&commits, Some(5), &[set(9)]);
    let commits = OffsetCommits::default();
    gather(&commits, Some(5), &[set(9)]);
    round(&commits);
    // The state still says 5, but will say 9.
    gather(&commits, Some(5), &[set(5)]);
    commits.end_round(1, true, End::Applied);
    assert_eq!(round(&commits), [(0, 5, CommitMode::Set)]);
}

#[test]
fn while_an_outcome_is_unknown_nothing_is_dropped() {
    let commits = OffsetCommits::default();
    gather(&commits, Some(5), &[set(9)]);
    round(&commits);
    commits.end_round(1, true, End::Unknown);
    // 9 may still be applied.
    gather(&commits, Some(5), &[set(5)]);
    assert_eq!(round(&commits), [(0, 5, CommitMode::Set)]);
    commits.end_round(2, true, End::Applied);
    gather(&commits, Some(5), &[set(5)]);
    assert_eq!(round(&commits), []);
}

#[test]
fn nothing_of_an_earlier_term_is_written_in_a_later_one() {
    let commits = OffsetCommits::default();
    gather(&commits, None, &[set(5)]);
    // Another node led in between, unnoticed here.
    commits.take_in(TERM + 2, || Some(9), &commit(1, 1, CommitMode::Set));
    assert_eq!(round(&commits), [(1, 1, CommitMode::Set)]);
    // A request that began in the earlier term.
    gather(&commits, None, &[set(6)]);
    commits.end_round(1, true, End::Applied);
    assert_eq!(round(&commits), []);
    gather(&commits, None, &[set(6)]);
    commits.keep_only(Some(TERM + 3));
    assert_eq!(round(&commits), []);
}

#[test]
fn what_waits_is_bounded_in_queues_and_in_names() {
    let commits = OffsetCommits::default();
    for queue_id in 0..=u32::try_from(QUEUES_MAX).unwrap() {
        gather(&commits, None, &[commit(queue_id, 1, CommitMode::Set)]);
    }
    assert_eq!(commits.gathered().waiting.queues, QUEUES_MAX);
    commits.keep_only(None);
    let name = "n".repeat(240);
    for number in 0..40_000 {
        let group = format!("{name}{number}");
        let group = group.as_str();
        gather(&commits, None, &[Commit { group, ..set(1) }]);
    }
    let names = commits.gathered().waiting.names;
    assert!(
        (NAMES_BYTES_MAX..NAMES_BYTES_MAX + 512).contains(&names),
        "{names} bytes of names"
    );
}

#[test]
fn names_that_the_state_refuses_do_not_wait() {
    let commits = OffsetCommits::default();
    // System groups need not exist, whatever follows their prefix.
    let group = "CID_RMQ_SYS_".repeat(100);
    let group = group.as_str();
    gather(&commits, None, &[Commit { group, ..set(1) }, set(2)]);
    assert_eq!(round(&commits), [(0, 2, CommitMode::Set)]);
}

#[test]
fn a_round_settles_what_came_in_before_it() {
    let commits = OffsetCommits::default();
    assert_eq!(commits.settled_after(), None);
    gather(&commits, None, &[set(1)]);
    assert_eq!(commits.settled_after(), Some(1));
    round(&commits);
    assert_eq!(commits.settled_after(), Some(1), "it is under way");
    gather(&commits, None, &[set(2)]);
    assert_eq!(commits.settled_after(), Some(2), "it came too late");
    commits.end_round(1, true, End::Applied);
    assert_eq!(commits.settled_after(), Some(2));
    round(&commits);
    commits.end_round(2, true, End::Applied);
    assert_eq!(commits.settled_after(), None);
}

/// A consumer commits with each pull, even while its topic is being deleted. The next message recreates the
/// topic.
#[test]
fn what_waits_for_a_topic_is_not_committed_in_the_next_one_of_its_name() {
    let (mut state, mut index) = (State::new(), 0);
    let mut apply = |state: &mut State, commands: &[Command]| {
        let mut payload = PayloadBuilder::new(1);
        commands
            .iter()
            .for_each(|command| payload.push(&command.encode()));
        index += 1;
        let at = EntryPosition {
            index,
            payload_physical_offset: 0,
        };
        let applied = state.apply(at, &payload.finish(), &mut Output::default());
        applied.unwrap();
    };
    let put = Command::PutTopic {
        config: TopicConfig::new("t", 1, 6),
        only_if_absent: true,
    };
    let waiting = |offset| OffsetCommit {
        group: "g".to_owned(),
        topic: "t".to_owned(),
        queue_id: 0,
        offset,
        mode: CommitMode::Max,
    };
    let committed = Command::CommitOffsets {
        commits: vec![waiting(7)],
    };
    apply(&mut state, &[put.clone(), committed]);
    let more = Command::CommitOffsets {
        commits: vec![waiting(9)],
    };
    assert_eq!(
        command_of(&state, vec![waiting(9)]),
        Some(more.encode()),
        "its topic is there"
    );
    let delete = Command::DeleteTopic {
        topic: "t".to_owned(),
    };
    apply(&mut state, &[delete]);
    assert_eq!(command_of(&state, vec![waiting(9)]), None);
    apply(&mut state, &[put]);
    let begin = Command::CommitOffsets {
        commits: vec![waiting(0)],
    };
    assert_eq!(
        command_of(&state, vec![waiting(9), waiting(0)]),
        Some(begin.encode()),
        "the queue has no message yet"
    );
}
