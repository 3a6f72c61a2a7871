//! Decides where the lane of a `RaftGroup` is opened or closed, and what its deletion waits for. Pure.
//!
//! Each generation of the specification opens its lane once. The brokers cannot tell who has closed a lane, so the
//! condition `LaneOpened` records how far that opening has come. It is written before the first call, and stays until the
//! resource has closed its lane. A lane that the resource has never declared is left alone.
//!
//! The record is about one cluster's data, which `status.dataId` names. Other data that has never had the lane gets it.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use k8s_openapi::jiff::Timestamp;

use super::declared::{Deletion, Problem, TOO_OLD, after_failure};
use super::writes::Survey;
use crate::brokers::lanes::{LaneDefinition, LaneView, Phase};
use crate::brokers::topics::SubscriptionGroupConfig;
use crate::crd::{DeclaredStatus, LANE_OPENED};

/// Reason while a broker name has yet to open the lane.
pub(super) const OPENING: &str = "LaneOpening";
/// Reason while a lane that was closed before this specification waits for its canary. The resource is ready then, because
/// people and tools start the canary only after that.
pub(super) const REOPENING: &str = "LaneReopening";
/// Reason when the brokers do not open the lane now, for example because its base is missing.
pub(super) const REFUSED: &str = "LaneRefused";
/// Reason while an opening or a deletion waits for the end of a lane.
pub(crate) const NOT_ENDED: &str = "LaneNotEnded";

/// The beginning of the attributes in which brokers keep lanes.
const PREFIX: &str = "lane.";
/// The attribute of a group that is or was a lane.
const BASE: &str = "lane.of.base";

/// What each broker name has, or why that is not known.
pub(crate) type Views = BTreeMap<String, Result<LaneView, Problem>>;

/// How far an opening has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// The group was no lane before, so an ended lane shows that this opening has happened.
    Opening,
    /// An earlier lane of the group had ended.
    Reopening,
    /// The resource had the lane in other data. Its canary may have consumed as an ordinary group since.
    Restoring,
    Opened,
}

impl Stage {
    fn reason(self) -> &'static str {
        match self {
            Self::Opening => "Opening",
            Self::Reopening => "Reopening",
            Self::Restoring => "Restoring",
            Self::Opened => "Opened",
        }
    }
}

/// The newest opening of the resource.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Record {
    generation: i64,
    stage: Stage,
}

impl Record {
    pub(crate) fn of(status: &DeclaredStatus) -> Option<Self> {
        let mut conditions = status.conditions.iter();
        let condition = conditions.find(|one| one.type_ == LANE_OPENED)?;
        let mut stages = [Stage::Opening, Stage::Reopening, Stage::Restoring].into_iter();
        let stage = stages.find(|stage| stage.reason() == condition.reason);
        Some(Self {
            generation: condition.observed_generation.unwrap_or_default(),
            stage: stage.unwrap_or(Stage::Opened),
        })
    }

    /// Returns what is left of the record in a cluster with other data. One whose volumes were kept knows the lane.
    pub(crate) fn in_other_data(self, generation: i64, views: &Views) -> Self {
        let is_new = names_where(views, |phase| *phase == Phase::NoLane).len() == views.len();
        let stage = Stage::Restoring;
        if is_new && matches!(self.stage, Stage::Opened | Stage::Restoring) {
            return Self { generation, stage };
        }
        self
    }

    /// Whether the lane is opened although its group has consumed. The base is owed all that the group gives up.
    pub(crate) fn may_force(self) -> bool {
        self.stage == Stage::Restoring
    }
}

/// Makes `record` the one of a status.
pub(crate) fn store(status: &mut DeclaredStatus, record: Option<Record>, now: Timestamp) {
    if Record::of(status) == record {
        return;
    }
    status.conditions.retain(|one| one.type_ != LANE_OPENED);
    status.conditions.extend(record.map(|record| {
        let (truth, message) = match record.stage {
            Stage::Opened => ("True", "this specification has opened its lane once"),
            _ => ("False", "this specification has yet to open its lane"),
        };
        Condition {
            type_: LANE_OPENED.to_owned(),
            status: truth.to_owned(),
            reason: record.stage.reason().to_owned(),
            message: message.to_owned(),
            observed_generation: Some(record.generation),
            last_transition_time: Time(now),
        }
    }));
}

/// What to do about a lane.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct LanePlan {
    /// The broker names at which to open it.
    pub(crate) open: Vec<String>,
    /// Those at which to close it.
    pub(crate) close: Vec<String>,
    /// What the status is to remember.
    pub(crate) record: Option<Record>,
    /// The broker names that are not as specified, each with the reason.
    pub(crate) problems: BTreeMap<String, Problem>,
}

fn names_where(views: &Views, fits: impl Fn(&Phase) -> bool) -> Vec<String> {
    let fitting = views
        .iter()
        .filter(|(_, view)| view.as_ref().is_ok_and(|view| fits(&view.phase)));
    fitting.map(|(name, _)| name.clone()).collect()
}

fn silent(views: &Views) -> BTreeMap<String, Problem> {
    let all = views.iter();
    all.filter_map(|(name, view)| Some((name.clone(), view.clone().err()?)))
        .collect()
}

fn for_all(views: &Views, problem: &Problem) -> BTreeMap<String, Problem> {
    let names = views.keys();
    names.map(|name| (name.clone(), problem.clone())).collect()
}

/// Plans for a resource that declares `lane`.
pub(crate) fn declared(
    (lane, wanted): (&str, &LaneDefinition),
    generation: i64,
    before: Option<Record>,
    views: &Views,
) -> LanePlan {
    let has = |phase: &Phase| !names_where(views, |one| one == phase).is_empty();
    let open = Phase::Open(wanted.clone());
    let unlike = names_where(views, |one| matches!(one, Phase::Open(_)) && *one != open);
    let is_in_the_way = !unlike.is_empty() || has(&Phase::Closed);
    let mut problems = silent(views);
    let stage = before.filter(|record| record.generation == generation);
    let stage = stage.map(|record| record.stage);
    let record = |stage| Some(Record { generation, stage });
    let was_closed = match stage {
        None => false,
        Some(Stage::Reopening) => is_in_the_way,
        Some(Stage::Opening | Stage::Restoring) => is_in_the_way || has(&Phase::Ended),
        // Its group may have been deleted since.
        Some(Stage::Opened) => {
            is_in_the_way || has(&Phase::Ended) || !has(&open) && problems.is_empty()
        }
    };
    if was_closed {
        return LanePlan {
            record: record(Stage::Opened),
            problems: for_all(views, &closed_by_others()),
            ..LanePlan::default()
        };
    }
    if is_in_the_way {
        let problem = match before.is_none() && unlike.is_empty() && problems.is_empty() {
            true => reopening(lane),
            false => not_ended("it opens as specified", lane),
        };
        return LanePlan {
            close: unlike,
            record: before,
            problems: for_all(views, &problem),
            ..LanePlan::default()
        };
    }
    let old = views
        .iter()
        .filter(|(_, view)| view.as_ref().is_ok_and(|view| !view.is_supported));
    problems.extend(old.map(|(name, _)| (name.clone(), too_old(name))));
    // Under a broker name without the lane, a canary would get every message.
    let obstacle = problems.values().next().cloned();
    let record = match stage {
        _ if has(&open) && !has(&Phase::Ended) => record(Stage::Opened),
        None if obstacle.is_none() && has(&Phase::Ended) => record(Stage::Reopening),
        None if obstacle.is_none() => record(Stage::Opening),
        _ => before,
    };
    let lacking = names_where(views, |phase| *phase != open);
    for name in &lacking {
        let pending = || Problem::new(OPENING, format!("{name} has not opened the lane yet"));
        let problem = obstacle.clone().unwrap_or_else(pending);
        problems.entry(name.clone()).or_insert(problem);
    }
    let may_open = stage.is_some() && obstacle.is_none();
    LanePlan {
        open: if may_open { lacking } else { Vec::new() },
        close: Vec::new(),
        record,
        problems,
    }
}

/// Plans for a resource that has declared a lane, and has lost that field or is being deleted.
pub(crate) fn withdrawn(before: Option<Record>, views: &Views) -> LanePlan {
    let close = names_where(views, |phase| matches!(phase, Phase::Open(_)));
    let mut problems = silent(views);
    problems.extend(close.iter().map(|name| {
        let problem = Problem::pending(format!("{name} has not closed the lane"));
        (name.clone(), problem)
    }));
    LanePlan {
        open: Vec::new(),
        close,
        record: before.filter(|_| !problems.is_empty()),
        problems,
    }
}

/// Decides what to do with a resource that is being deleted, after these problems with closing its lane; `None` if there
/// are none. There is no time limit: the messages of an open lane without a resource would reach nobody.
pub(crate) fn after_closing(problems: &[Problem]) -> Option<Deletion> {
    let problems = Vec::from_iter(problems);
    (!problems.is_empty()).then(|| match after_failure(&problems, true) {
        Deletion::Retry(why) => Deletion::Retry(format!("its lane is not closed yet: {why}")),
        Deletion::Release(Some(why)) => {
            Deletion::Release(Some(format!("its lane may still be open, because {why}")))
        }
        other @ (Deletion::AtBrokers | Deletion::Release(None)) => other,
    })
}

/// Returns what the deletion of a group waits for, if it is a lane that has not ended, or the base of one.
pub(crate) fn holds_deletion(group: &str, views: &Views) -> Option<Problem> {
    let mut lanes = BTreeSet::new();
    for view in views.values().flatten() {
        lanes.extend(view.lanes.iter().map(String::as_str));
        lanes.extend(matches!(view.phase, Phase::Open(_) | Phase::Closed).then_some(group));
    }
    Some(not_ended("the group is deleted", lanes.first()?))
}

/// Whether a deletion has waited for the end of a lane.
pub(crate) fn has_held_deletion(status: &DeclaredStatus) -> bool {
    let ready = status.ready();
    ready.is_some_and(|ready| ready.reason == NOT_ENDED)
}

/// Whether a group is or was a lane.
pub(crate) fn is_lane(config: &SubscriptionGroupConfig) -> bool {
    config.attributes.contains_key(BASE)
}

/// Leaves out the attributes that would open a lane, or copy one to another broker name.
pub(crate) fn without_lanes(mut config: SubscriptionGroupConfig) -> SubscriptionGroupConfig {
    config.attributes.retain(|key, _| !key.starts_with(PREFIX));
    config
}

/// Whether `consumeEnable: true` of this generation has yet to be applied. Only then does it resume an open lane.
pub(crate) fn may_resume(status: &DeclaredStatus, generation: i64) -> bool {
    let mut brokers = status.brokers.iter();
    brokers.all(|applied| applied.generation != generation)
}

/// Leaves out `consumeEnable: true` for a lane, and says so if it is paused: `raftmq lane remove` relies on the pause.
pub(crate) fn without_resuming(
    mut wanted: SubscriptionGroupConfig,
    survey: &Survey<SubscriptionGroupConfig>,
) -> (SubscriptionGroupConfig, Option<Problem>) {
    let present = survey.values().flatten().flat_map(|seen| &seen.present);
    let lanes = Vec::from_iter(present.filter(|config| is_lane(config)));
    if lanes.is_empty() || wanted.consume_enable != Some(true) {
        return (wanted, None);
    }
    wanted.consume_enable = None;
    let is_paused = lanes.iter().any(|one| one.consume_enable == Some(false));
    let message = "the group is a paused lane, which the operator does not resume: leave out \
                   consumeEnable, or change the specification of a resource with spec.lane";
    let problem = is_paused.then(|| Problem::new("LanePaused", message));
    (wanted, problem)
}

/// A broker name does not open the lane, with its reason.
pub(crate) fn refused(broker_name: &str, words: &str) -> Problem {
    let message = format!("{broker_name} does not open the lane: {words}");
    Problem::new(REFUSED, message)
}

fn closed_by_others() -> Problem {
    let message = "somebody has closed or removed the lane; the operator opens it again only \
                   after a change of the specification";
    Problem::new("LaneClosed", message)
}

fn reopening(lane: &str) -> Problem {
    let message = format!(
        "lane {lane} was closed before, and opens again once it has ended: start its canary, which consumes what \
         is left in it. Until then the base gets the marked messages"
    );
    Problem::new(REOPENING, message)
}

fn not_ended(what: &str, lane: &str) -> Problem {
    let message = format!(
        "{what} once lane {lane} has ended: `raftmq lane list` shows what that waits for, and \
         `raftmq lane remove {lane}` hands its messages to the base"
    );
    Problem::new(NOT_ENDED, message)
}

fn too_old(broker_name: &str) -> Problem {
    let message = format!(
        "lanes need feature level 20, which the brokers of {broker_name} do not have: choose a \
         newer image in the RaftCluster, and do not set raftFeatureLevelMax lower"
    );
    Problem::new(TOO_OLD, message)
}

#[cfg(test)]
#[path = "lanes_tests.rs"]
mod tests;
