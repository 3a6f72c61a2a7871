//! The lag and the dead letters of all groups, one row each.

use std::{cmp::Reverse, collections::BTreeMap, sync::Arc};

use raftmq_node::{
    access::{Action, Authorized, Caller, Operation, Permission},
    error::Error,
    shared_lag::LagCounter,
};
use raftmq_produce::dead_letters::Redriven;
use raftmq_remoting::{body::GroupTotals, name};
use raftmq_replica::{lag, machine::Machine};
use raftmq_store::StoreError;

use super::{MonitoringService, topic_totals::lag_in};

/// Most queues of one group whose lag is summed.
const QUEUES_MAX: usize = 10_000;
/// Most queues considered for all groups together.
const QUEUES_OF_ALL_MAX: usize = 200_000;

/// Lists the groups that the caller may see, or one of them.
#[derive(Debug)]
pub struct ListGroupTotals<'a>(Option<&'a str>);

impl<'a> ListGroupTotals<'a> {
    pub fn new(group: Option<&'a str>) -> Self {
        Self(group)
    }
}

impl Operation for ListGroupTotals<'_> {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        let one = |group| Permission::group(Action::Get, group);
        [self.0.map_or(Permission::cluster(Action::Get), one)]
    }
}

impl MonitoringService {
    pub async fn group_totals(
        self: &Arc<Self>,
        request: Authorized<'_, ListGroupTotals<'_>>,
    ) -> Result<Vec<GroupTotals>, Error> {
        let (caller, only) = (request.caller().clone(), request.0.map(str::to_owned));
        let (is_single, viewer) = (only.is_some(), caller.clone());
        let is_shown = move |group: &str| {
            only.as_ref().is_none_or(|only| only == group)
                && caller.may(Permission::group(Action::Get, group))
        };
        self.read(move |this| {
            let mut rows = group_totals(&this.node.machine, is_shown);
            let mut lost: BTreeMap<String, u64> = BTreeMap::new();
            for (group, _, loss) in this.node.all_losses() {
                *lost.entry(group).or_default() += loss.messages;
            }
            for row in &mut rows {
                row.lost = lost.get(&row.name).copied().unwrap_or(0);
                row.members = this.sessions.member_count(&row.name);
                row.settings = (this.node.machine.state().group(&row.name))
                    .map(|config| (config.retry_max_times, config.consume_enable));
                if is_single {
                    add_details(&this.node.machine, row, &viewer)?;
                    let topics = row.by_topic.iter().map(|(topic, ..)| topic.as_str());
                    row.trend = this.last_look.trends().of_group(&row.name, topics);
                }
            }
            Ok(rows)
        })
        .await
    }
}

/// Returns every group that `is_shown`, the largest lag first. May read the disk.
pub fn group_totals(machine: &Machine, is_shown: impl Fn(&str) -> bool) -> Vec<GroupTotals> {
    let (names, mut left) = (lag::groups(&machine.state()), QUEUES_OF_ALL_MAX);
    let shown = names.into_iter().filter(|name| is_shown(name));
    let mut counter = LagCounter::new(machine);
    let mut rows = Vec::from_iter(shown.map(|name| row(machine, &mut counter, name, &mut left)));
    // The names are sorted, and a stable sort keeps that order for equal lags.
    rows.sort_by_key(|row| Reverse(row.lag));
    rows
}

fn add_details(
    machine: &Machine,
    row: &mut GroupTotals,
    caller: &Caller,
) -> Result<(), StoreError> {
    row.oldest = oldest(machine, &row.name)?;
    let (topics, mut counted) = (lag::topics_of(machine, &row.name).into_iter(), 0);
    let mut counter = LagCounter::new(machine);
    for topic in topics.filter(|topic| caller.may(Permission::topic(Action::Get, topic))) {
        let (lag, queues) = lag_in(machine, &mut counter, (&row.name, &topic));
        row.by_topic.push((topic, lag, queues));
        counted += queues;
        if counted >= QUEUES_MAX {
            break;
        }
    }
    Ok(())
}

/// Returns the store time and the physical offset of the oldest message that a group has not finished.
fn oldest(machine: &Machine, group: &str) -> Result<Option<(u64, u64)>, StoreError> {
    let mut found = Vec::new();
    for topic in lag::topics_of(machine, group) {
        let queues = (0..).zip(lag::queues_of(machine, group, &topic));
        let waiting = queues.filter(|(_, queue)| queue.messages(machine) > 0);
        for (queue_id, queue) in waiting.take(QUEUES_MAX.saturating_sub(found.len())) {
            let popped = machine
                .state()
                .pops
                .offsets_in(group, &topic, queue_id)
                .next();
            let (min, _) = machine.index().bounds(queue.number);
            let next = popped.or(queue.committed).unwrap_or(min).max(min);
            let units = machine.index().read(queue.number, next, 1)?;
            found.extend(
                units
                    .first()
                    .map(|unit| (unit.store_timestamp_ms, unit.physical_offset)),
            );
        }
    }
    Ok(found.into_iter().min())
}

fn row(
    machine: &Machine,
    counter: &mut LagCounter<'_>,
    name: String,
    left: &mut usize,
) -> GroupTotals {
    let mut row = GroupTotals::default();
    let queues = Redriven::of_topic(&machine.state(), &name::dlq_topic(&name));
    for redriven in queues.values() {
        // The state does not know which of them have expired.
        let (min, end) = machine.index().bounds(redriven.number);
        row.dead += end.saturating_sub(min);
        row.redriven += end.saturating_sub(min) - redriven.count_others(min..end);
    }
    let (retry, mut counted) = (name::retry_topic(&name), 0);
    for topic in lag::topics_of(machine, &name) {
        if counted >= QUEUES_MAX || *left == 0 {
            row.is_partial = true;
            break;
        }
        let (lag, queues) = lag_in(machine, counter, (&name, &topic));
        (counted, *left) = (counted + queues, left.saturating_sub(queues));
        row.topics += usize::from(topic != retry);
        row.lag += lag;
    }
    row.is_exact = !counter.take_is_estimate();
    let state = machine.state();
    row.lane = (state.lanes.get(&name))
        .map(|one| (one.base.clone(), one.mark.to_string(), one.closed.is_none()));
    row.lanes = Vec::from_iter(
        state
            .lanes
            .of_base(&name)
            .iter()
            .map(|one| one.group.clone()),
    );
    row.name = name;
    row
}
