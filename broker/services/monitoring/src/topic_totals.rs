//! What one broker name has of some topics, so that a console can add up all names.

use std::sync::Arc;

use raftmq_catalog::cluster::wanted_config;
use raftmq_node::{
    access::{Action, Authorized, Caller, Operation, Permission},
    error::Error,
    shared_lag::LagCounter,
};
use raftmq_remoting::body::{QueueTotals, TopicSelection, TopicTotals};
use raftmq_replica::{lag, machine::Machine};
use raftmq_store::StoreError;

use super::MonitoringService;

/// Most topics in an answer: twice the rows of a page.
const TOPICS_MAX: usize = 100;
/// Most queues considered for the lag of all groups of a topic.
const QUEUES_OF_ALL_MAX: usize = 200_000;
/// Most groups of a topic whose lag is counted.
const GROUPS_MAX: usize = 10_000;

/// Lists those of the selected topics that the caller may see.
#[derive(Debug)]
pub struct ListTopicTotals(TopicSelection);

impl ListTopicTotals {
    pub fn new(selection: TopicSelection) -> Self {
        Self(selection)
    }
}

impl Operation for ListTopicTotals {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        [Permission::cluster(Action::Get)]
    }
}

impl MonitoringService {
    pub async fn topic_totals(
        self: &Arc<Self>,
        request: Authorized<'_, ListTopicTotals>,
    ) -> Result<Vec<TopicTotals>, Error> {
        let (caller, mut wanted) = (request.caller().clone(), request.into_inner().0);
        self.read(move |this| {
            wanted
                .topics
                .truncate(if wanted.in_detail { 1 } else { TOPICS_MAX });
            let busiest = this.busiest_topics(if wanted.in_detail {
                0
            } else {
                wanted.busiest.min(TOPICS_MAX)
            });
            wanted
                .topics
                .extend(busiest.into_iter().map(|(topic, _)| topic));
            let shown = wanted
                .topics
                .iter()
                .filter(|topic| caller.may(Permission::topic(Action::Get, topic)));
            let mut rows = Vec::from_iter(shown.filter_map(|topic| this.totals_of(topic)));
            if let Some(row) = rows.first_mut().filter(|_| wanted.in_detail) {
                this.add_details(row, &caller, &wanted.group)?;
            }
            Ok(rows)
        })
        .await
    }

    fn totals_of(&self, topic: &str) -> Option<TopicTotals> {
        let rate = self.stats.topic_put_tps(topic, self.node.uptime_ms());
        let state = self.node.machine.state();
        let found = state.topic(topic)?;
        Some(TopicTotals {
            rate,
            config: found.config.clone(),
            stored: found.queues.iter().map(|queue| queue.next_offset).sum(),
            groups: state.offsets.groups_of_topic(topic).count(),
            ..TopicTotals::default()
        })
    }

    fn add_details(
        &self,
        row: &mut TopicTotals,
        caller: &Caller,
        group: &str,
    ) -> Result<(), StoreError> {
        let (machine, topic) = (&*self.node.machine, row.config.topic_name.clone());
        let shows = |group: &str| caller.may(Permission::group(Action::Get, group));
        let own = self.node.config().broker_name.clone();
        let wanted = wanted_config(&machine.state(), &own, &topic);
        row.wanted = wanted.filter(|wanted| wanted.write_queue_nums != row.config.write_queue_nums);
        if !group.is_empty() {
            if shows(group) {
                row.queues = queue_totals(machine, &topic, Some(group))?;
                row.consumers = Vec::from_iter(self.sessions.queue_consumers(group, &topic));
            }
            return Ok(());
        }
        row.queues = queue_totals(machine, &topic, None)?;
        row.trend = self.last_look.trends().of_topic(&topic);
        let groups = Vec::from_iter(
            machine
                .state()
                .offsets
                .groups_of_topic(&topic)
                .take(GROUPS_MAX)
                .map(str::to_owned),
        );
        let (mut counter, mut counted) = (LagCounter::new(machine), 0);
        for group in groups.into_iter().filter(|group| shows(group)) {
            let (lag, queues) = lag_in(machine, &mut counter, (&group, &topic));
            row.paused
                .extend(self.is_paused(&group).then(|| group.clone()));
            row.lags.push((group, lag));
            counted += queues;
            if counted >= QUEUES_OF_ALL_MAX {
                break;
            }
        }
        Ok(())
    }
}

/// Returns the lag of a group in a topic, and the number of its queues there.
pub(super) fn lag_in(
    machine: &Machine,
    counter: &mut LagCounter<'_>,
    (group, topic): (&str, &str),
) -> (u64, usize) {
    let queues = lag::queues_of(machine, group, topic);
    let waiting = counter.total((group, topic), &queues);
    (
        waiting + lag::delayed_in(machine, group, topic),
        queues.len(),
    )
}

/// Returns the exposed queues of a topic, with the progress of a group if one is given. May read the disk.
pub fn queue_totals(
    machine: &Machine,
    topic: &str,
    group: Option<&str>,
) -> Result<Vec<QueueTotals>, StoreError> {
    let numbers: Vec<u32> = {
        let state = machine.state();
        // A group that reads lite topics reads none of these queues.
        let is_lite = group.is_some_and(|group| lag::parent_of(&state, group) == Some(topic));
        let Some(found) = state.topic(topic).filter(|_| !is_lite) else {
            return Ok(Vec::new());
        };
        let shown = found
            .config
            .read_queue_nums
            .max(found.config.write_queue_nums);
        found
            .queues
            .iter()
            .take(shown as usize)
            .map(|queue| queue.number)
            .collect()
    };
    let row = |(queue_id, number)| {
        let mut row = QueueTotals::default();
        (row.queue_id, (row.min, row.end)) = (queue_id, machine.index().bounds(number));
        let unit = |offset: u64| {
            machine
                .index()
                .read(number, offset, 1)
                .map(|units| units.first().copied())
        };
        let Some(group) = group else {
            if row.min < row.end {
                row.newest_ms = unit(row.end - 1)?.map(|unit| unit.store_timestamp_ms);
            }
            return Ok(row);
        };
        let first_popped = {
            let state = machine.state();
            row.committed = state.consumer_offset(group, topic, queue_id);
            row.popped = state.pops.count_in(group, topic, queue_id);
            state.pops.offsets_in(group, topic, queue_id).next()
        };
        let next = first_popped.or(row.committed).unwrap_or(0).max(row.min);
        if next < row.end {
            row.oldest = unit(next)?.map(|unit| (unit.store_timestamp_ms, unit.physical_offset));
        }
        Ok(row)
    };
    (0..).zip(numbers).map(row).collect()
}
