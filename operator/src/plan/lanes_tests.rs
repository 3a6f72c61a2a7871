//! Tests of when a lane is opened, closed and left alone, and of what a deletion waits for.

use super::Phase::{Closed, Ended, NoLane};
use super::*;
use crate::plan::declared::{DELETION_PATIENCE, Outcome, again, blocker, status};
use crate::plan::writes::Seen;

const NOW: Timestamp = Timestamp::UNIX_EPOCH;

fn marked(value: &str) -> LaneDefinition {
    LaneDefinition {
        base: "billing".to_owned(),
        property: "env".to_owned(),
        value: value.to_owned(),
    }
}

fn open(value: &str) -> Phase {
    Phase::Open(marked(value))
}

/// Returns the views of the broker names `a` and `b`.
fn views(phases: [Phase; 2]) -> Views {
    let view = |phase| {
        Ok(LaneView {
            is_supported: true,
            phase,
            lanes: Vec::new(),
        })
    };
    let names = ["a", "b"].map(str::to_owned);
    names.into_iter().zip(phases.map(view)).collect()
}

fn with_b(phase: Phase, view: Result<LaneView, Problem>) -> Views {
    let mut views = views([phase, NoLane]);
    views.insert("b".to_owned(), view);
    views
}

fn away() -> Problem {
    Problem::away("b has no leader")
}

fn record(generation: i64, stage: Stage) -> Record {
    Record { generation, stage }
}

/// Plans for generation 2, which has the mark `gray`.
fn plan(before: Option<Record>, views: &Views) -> LanePlan {
    declared(("canary", &marked("gray")), 2, before, views)
}

fn reasons(plan: &LanePlan) -> Vec<&str> {
    plan.problems.values().map(|one| one.reason).collect()
}

fn is_idle(plan: &LanePlan) -> bool {
    plan.open.is_empty() && plan.close.is_empty()
}

#[test]
fn an_opening_is_recorded_first_and_is_done_when_every_name_has_it() {
    let first = plan(None, &views([NoLane, NoLane]));
    assert!(is_idle(&first));
    assert_eq!(first.record, Some(record(2, Stage::Opening)));
    let second = plan(first.record, &views([NoLane, NoLane]));
    assert_eq!(second.open, ["a", "b"]);
    assert_eq!(reasons(&second), [OPENING, OPENING]);
    let third = plan(second.record, &views([open("gray"), NoLane]));
    assert_eq!(third.open, ["b"]);
    assert_eq!(reasons(&third), [OPENING]);
    let done = plan(third.record, &views([open("gray"), open("gray")]));
    assert!(is_idle(&done) && done.problems.is_empty());
    assert_eq!(done.record, Some(record(2, Stage::Opened)));
}

#[test]
fn nothing_is_opened_while_a_name_is_silent_or_too_old() {
    for (view, reason) in [
        (Err(away()), away().reason),
        (Ok(LaneView::default()), TOO_OLD),
    ] {
        for before in [None, Some(record(2, Stage::Opening))] {
            let plan = plan(before, &with_b(NoLane, view.clone()));
            assert!(is_idle(&plan) && plan.record == before, "{plan:?}");
            assert_eq!(reasons(&plan), [reason, reason]);
        }
    }
}

#[test]
fn a_lane_that_somebody_has_closed_stays_so() {
    for (stage, phases) in [
        (Stage::Opened, [Closed, open("gray")]),
        (Stage::Opened, [open("gray"), Ended]),
        (Stage::Opened, [Ended, Ended]),
        // Its group was deleted, or opened with another mark.
        (Stage::Opened, [NoLane, NoLane]),
        (Stage::Opened, [open("blue"), open("blue")]),
        // The operator has died before it could record its success.
        (Stage::Opening, [Ended, Ended]),
        (Stage::Reopening, [Closed, Closed]),
    ] {
        let plan = plan(Some(record(2, stage)), &views(phases));
        assert!(is_idle(&plan), "{plan:?}");
        assert_eq!(plan.record, Some(record(2, Stage::Opened)));
        assert_eq!(reasons(&plan), ["LaneClosed", "LaneClosed"]);
    }
}

#[test]
fn another_mark_closes_the_lane_and_opens_it_after_its_end() {
    let before = Some(record(1, Stage::Opened));
    let closing = plan(before, &views([open("blue"), open("blue")]));
    assert_eq!(closing.close, ["a", "b"]);
    let waiting = plan(closing.record, &views([Ended, Closed]));
    assert!(is_idle(&waiting) && waiting.record == before);
    assert_eq!(reasons(&waiting), [NOT_ENDED, NOT_ENDED]);
    let ended = plan(waiting.record, &views([Ended, Ended]));
    assert!(is_idle(&ended));
    let opening = plan(ended.record, &views([Ended, Ended]));
    assert_eq!(opening.open, ["a", "b"]);
    let half = plan(opening.record, &views([open("gray"), Ended]));
    assert_eq!(half.open, ["b"]);
    assert_eq!(half.record, Some(record(2, Stage::Reopening)));
}

#[test]
fn another_change_takes_over_the_open_lane_also_while_a_name_is_silent() {
    let views = with_b(open("gray"), Err(away()));
    let plan = plan(Some(record(1, Stage::Opened)), &views);
    assert!(is_idle(&plan));
    assert_eq!(plan.record, Some(record(2, Stage::Opened)));
}

#[test]
fn a_lane_is_remembered_until_every_name_has_closed_it() {
    let before = Some(record(1, Stage::Opened));
    let closing = withdrawn(before, &with_b(open("gray"), Err(away())));
    assert_eq!(closing.close, ["a"]);
    assert_eq!(closing.record, before);
    let waiting = withdrawn(before, &with_b(Closed, Err(away())));
    assert_eq!(waiting.record, before);
    let done = withdrawn(before, &views([Closed, Ended]));
    assert_eq!(done, LanePlan::default());

    assert_eq!(after_closing(&[]), None);
    let why = "its lane is not closed yet: b has no leader".to_owned();
    assert_eq!(after_closing(&[away()]), Some(Deletion::Retry(why)));
    let gone = after_closing(&[blocker("orders", None).unwrap()]);
    assert!(matches!(gone, Some(Deletion::Release(Some(_)))));
}

#[test]
fn other_data_gets_the_lane_unless_it_has_had_it() {
    let after = |views: &Views| {
        let before = record(2, Stage::Opened).in_other_data(2, views);
        let plan = plan(Some(before), views);
        (
            plan.open.len(),
            before.may_force(),
            reasons(&plan)[0].to_owned(),
        )
    };
    assert_eq!(
        after(&views([NoLane, NoLane])),
        (2, true, OPENING.to_owned())
    );
    assert_eq!(
        after(&views([Ended, NoLane])),
        (0, false, "LaneClosed".to_owned())
    );
    assert_eq!(
        after(&with_b(NoLane, Err(away()))),
        (0, false, away().reason.to_owned())
    );
    let refused = record(2, Stage::Opening).in_other_data(2, &views([NoLane, NoLane]));
    assert!(!refused.may_force(), "that group has never been a canary");
}

#[test]
fn a_resource_that_comes_back_lets_its_canary_start_and_then_opens_the_lane() {
    let waiting = plan(None, &views([Closed, Ended]));
    let problems = waiting
        .problems
        .into_iter()
        .map(|(name, one)| (name, Err(one)));
    let outcome = Outcome::Asked(problems.collect());
    let told = status("canary", 2, &DeclaredStatus::default(), &outcome, NOW);
    assert!(told.is_ready() && again(&told, &outcome, NOW).is_some());
    assert_eq!(told.ready().unwrap().reason, REOPENING);
    let ended = views([Ended, Ended]);
    assert_eq!(
        plan(plan(waiting.record, &ended).record, &ended).open,
        ["a", "b"]
    );
}

#[test]
fn the_record_outlasts_other_changes_of_the_status() {
    let mut before = DeclaredStatus::default();
    for stage in [
        Stage::Opening,
        Stage::Reopening,
        Stage::Restoring,
        Stage::Opened,
    ] {
        store(&mut before, Some(record(1, stage)), NOW);
        let mut after = status("canary", 2, &before, &Outcome::Blocked(away()), NOW);
        assert_eq!(Record::of(&after), Some(record(1, stage)));
        let unchanged = after.clone();
        store(&mut after, Some(record(1, stage)), NOW + DELETION_PATIENCE);
        assert_eq!(after, unchanged);
    }
    store(&mut before, None, NOW);
    assert!(before.conditions.is_empty());
}

#[test]
fn the_deletion_of_a_lane_or_its_base_waits_for_the_end() {
    assert_eq!(holds_deletion("canary", &views([Ended, NoLane])), None);
    assert_eq!(holds_deletion("canary", &with_b(NoLane, Err(away()))), None);
    let base = LaneView {
        lanes: vec!["canary".to_owned()],
        ..LaneView::default()
    };
    let of_base = holds_deletion("billing", &with_b(NoLane, Ok(base))).unwrap();
    assert!(of_base.message.contains("`raftmq lane remove canary`"));
    let of_lane = holds_deletion("canary", &views([Ended, Closed]));
    assert_eq!(of_lane.as_ref(), Some(&of_base));
    let outcome = Outcome::Blocked(of_base);
    let told = status("billing", 2, &DeclaredStatus::default(), &outcome, NOW);
    assert!(has_held_deletion(&told) && again(&told, &outcome, NOW).is_some());
}

#[test]
fn a_paused_lane_is_not_resumed_and_its_attributes_are_not_copied() {
    let group = |consume_enable, key: &str| SubscriptionGroupConfig {
        consume_enable: Some(consume_enable),
        attributes: [(key.to_owned(), "x".to_owned())].into(),
        ..SubscriptionGroupConfig::default()
    };
    let enabled = |wanted, present| {
        let seen = Seen {
            present: Some(present),
            ..Seen::default()
        };
        let survey = [("a".to_owned(), Ok(seen))].into();
        let (config, problem) = without_resuming(group(wanted, "other"), &survey);
        (config.consume_enable, problem.map(|one| one.reason))
    };
    assert_eq!(
        enabled(true, group(false, BASE)),
        (None, Some("LanePaused"))
    );
    assert_eq!(enabled(true, group(true, BASE)), (None, None));
    assert_eq!(enabled(false, group(true, BASE)), (Some(false), None));
    assert_eq!(enabled(true, group(false, "lane.x")), (Some(true), None));
    assert!(without_lanes(group(true, "lane.x")).attributes.is_empty());
    assert_eq!(without_lanes(group(true, "other")), group(true, "other"));
}
