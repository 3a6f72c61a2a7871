//! The lag and the dead letters of all groups, one row each.

use std::{cmp::Reverse, sync::Arc};

use raftmq_remoting::{body::GroupTotals, name};
use raftmq_replica::{lag, machine::Machine};

use super::MonitoringService;
use crate::{
    access::{Action, Authorized, Operation, Permission},
    dead_letters::Redriven,
    error::Error,
};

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
        let is_shown = move |group: &str| {
            only.as_ref().is_none_or(|only| only == group)
                && caller.may(Permission::group(Action::Get, group))
        };
        self.read(move |this| {
            let mut rows = group_totals(&this.node.machine, is_shown);
            for row in &mut rows {
                row.members = this.sessions.member_count(&row.name);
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
    let mut rows = Vec::from_iter(shown.map(|name| row(machine, name, &mut left)));
    // The names are sorted, and a stable sort keeps that order for equal lags.
    rows.sort_by_key(|row| Reverse(row.lag));
    rows
}

fn row(machine: &Machine, name: String, left: &mut usize) -> GroupTotals {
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
        let queues = lag::queues_of(machine, &name, &topic);
        (counted, *left) = (counted + queues.len(), left.saturating_sub(queues.len()));
        row.topics += usize::from(topic != retry);
        row.lag += queues
            .iter()
            .map(|queue| queue.messages(machine))
            .sum::<u64>();
        row.lag += lag::delayed_in(machine, &name, &topic);
    }
    row.name = name;
    row
}
