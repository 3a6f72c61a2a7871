//! Hands skipped messages to their group as retries, once all its members subscribe to them.
//!
//! Java and Go do not filter retries, so an old member must not get them. A new leader may lack members until their next
//! heartbeat. So the filters must have been the same for [`SETTLED`] first. What a canary has left to its base does not wait
//! for that, since a removal of the lane would not either.
//!
//! The copies are stored before their record is removed, so a failover in between delivers them twice.

use std::{collections::BTreeMap, ops::Range, sync::Arc, time::Duration};

use raftmq_groups::{
    clients::{activity::Way, filters::Asker},
    filter::{Selection, Subscription, TagCheck, Verdict},
    skips::Skip,
};
use raftmq_node::{error::Error, leadership::purged, lookup};
use raftmq_remoting::message::MessageRecord;
use raftmq_state::{
    Command,
    level::LEVEL_OWED,
    skipped::{SkipStep, Skipper},
};
use tokio::time::{Instant, sleep};

use super::{BYTES_MAX, LaneService, MESSAGES_MAX, PASS_INTERVAL, READS_WITHIN, records_in};
use crate::pull::read;

/// Clients send a heartbeat every 30 s.
const SETTLED: Duration = Duration::from_secs(45);

type Filters = Vec<Arc<Subscription>>;

/// What the leader remembers of one group in one topic.
struct Watch {
    /// The distinct filters of the members, and since when they are these.
    filters: Filters,
    since: Instant,
    /// By record, so that it is read again only after a change.
    left: BTreeMap<Skipper, Left>,
}

/// What a complete look at a record has left in it.
#[derive(Clone, Copy, Default)]
struct Left {
    messages: u64,
    /// Whether some member selects one of them.
    is_wanted: bool,
    was_settled: bool,
}

impl Watch {
    fn of(filters: Filters) -> Self {
        Self {
            filters,
            since: Instant::now(),
            left: BTreeMap::new(),
        }
    }
}

impl LaneService {
    /// Runs for as long as the process does.
    pub(super) async fn deliver_skipped(&self) {
        let (node, skips) = (&self.node, &self.clients.sessions().skips);
        let (mut watches, mut term) = (BTreeMap::<(String, String), Watch>::new(), None);
        loop {
            node.until_serving().await;
            let mut before = std::mem::take(&mut watches);
            if std::mem::replace(&mut term, node.serving_term()) != term {
                before.clear();
            }
            let readers = skips.readers(node, None).into_iter();
            for names in readers.filter(|_| node.machine.level() >= LEVEL_OWED) {
                let reader = Reader {
                    service: self,
                    group: &names.0,
                    topic: &names.1,
                };
                let filters = reader.filters();
                let known = before.remove(&names).filter(|one| one.filters == filters);
                let mut watch = known.unwrap_or_else(|| Watch::of(filters));
                if let Err(error) = reader.tend(&mut watch).await {
                    tracing::debug!(group = reader.group, %error, "failed to hand over skipped messages; trying again");
                }
                watches.insert(names, watch);
            }
            sleep(node.until_tick(PASS_INTERVAL)).await;
        }
    }
}

/// One group in one topic.
struct Reader<'a> {
    service: &'a LaneService,
    group: &'a str,
    topic: &'a str,
}

/// A queue's id, and its internal number.
type Queue = (u32, u32);

fn selects(selection: &Selection, record: &MessageRecord) -> bool {
    selection.judge(record.physical_offset, record.properties.as_str()) == Verdict::Delivered
}

impl Reader<'_> {
    fn names(&self) -> (&str, &str) {
        (self.group, self.topic)
    }

    async fn change(&self, step: SkipStep) -> Result<(), Error> {
        self.service
            .node
            .propose(step.command(self.names()))
            .await
            .map(drop)
    }

    /// Returns the distinct filters of the members, sorted. Consumers behind a proxy pop without announcing any, and their
    /// retries are filtered when they are popped.
    fn filters(&self) -> Filters {
        let sessions = self.service.clients.sessions();
        let members = sessions.subscribers(self.group, self.topic, Asker::Unknown);
        let mut filters = members.clustering.to_vec();
        if !sessions.has_consumers(self.group)
            && filters.is_empty()
            && sessions
                .activity
                .reads(self.group, self.topic, Way::Pop, READS_WITHIN)
        {
            filters.push(Subscription::of_expression(None, "*"));
        }
        filters.sort_by(|one, other| one.key().cmp(&other.key()));
        filters
    }

    /// A member whose filter is invalid gets no messages, and is left out.
    fn selections(&self, filters: &[Arc<Subscription>]) -> Vec<Selection> {
        let valid = filters
            .iter()
            .filter_map(|one| self.service.filters.of_subscription(one).ok());
        valid
            .map(|filter| Selection::new(filter, TagCheck::ByBroker))
            .collect()
    }

    fn queues(&self) -> Vec<Queue> {
        let state = self.service.node.machine.state();
        let all = state
            .topic(self.topic)
            .into_iter()
            .flat_map(|one| &one.queues);
        (0..).zip(all.map(|queue| queue.number)).collect()
    }

    /// Returns each exact record, with its number of messages and whether they are wanted.
    fn records(&self) -> Vec<(Skipper, u64, bool)> {
        let state = self.service.node.machine.state();
        let all = state.skipped.of(self.group, self.topic);
        Vec::from_iter(all.map(|(skipper, one)| (skipper.clone(), one.messages(), one.is_wanted)))
    }

    async fn tend(&self, watch: &mut Watch) -> Result<(), Error> {
        self.forget_purged().await?;
        let (members, is_settled) = (
            self.selections(&watch.filters),
            watch.since.elapsed() >= SETTLED,
        );
        if members.is_empty() {
            return Ok(());
        }
        let (node, skips) = (&self.service.node, &self.service.clients.sessions().skips);
        let may_want = |skipper: &Skipper| watch.filters.iter().any(|one| one.may_want(skipper));
        let is_due = |skipper: &Skipper| {
            (is_settled || matches!(skipper, Skipper::Lane(_)))
                && may_want(skipper)
                && watch.filters.iter().all(|one| one.skipper() != *skipper)
                && self.service.produce.why_no_retries(self.group).is_none()
        };
        for skip in skips.of(node, self.group, self.topic) {
            if !skip.is_exact && is_due(&skip.skipper()) {
                self.make_exact(&skip, &members).await?;
            }
        }
        for (skipper, messages, was_wanted) in self.records() {
            let mut is_wanted = may_want(&skipper);
            if is_due(&skipper) {
                let is_current =
                    |left: &Left| (left.messages, left.was_settled) == (messages, is_settled);
                let left = match watch.left.get(&skipper).copied().filter(is_current) {
                    Some(left) => Some(left),
                    None => {
                        self.hand_over(&skipper, (&watch.filters, is_settled))
                            .await?
                    }
                };
                let Some(left) = left else { continue };
                match left.messages {
                    0 => watch.left.remove(&skipper),
                    _ => watch.left.insert(skipper.clone(), left),
                };
                is_wanted = left.is_wanted || left.messages == 0 && was_wanted;
            }
            if is_settled && is_wanted != was_wanted {
                self.change(SkipStep::Want { skipper, is_wanted }).await?;
            }
        }
        Ok(())
    }

    /// Hands over the messages of a record that all these filters select. Returns `None` if it could not look at all of them.
    async fn hand_over(
        &self,
        skipper: &Skipper,
        (filters, is_settled): (&Filters, bool),
    ) -> Result<Option<Left>, Error> {
        let mut left = Left {
            was_settled: is_settled,
            ..Left::default()
        };
        // A later release of the group may want what none of its members wants now. No later canary gets the messages of a lane.
        let drops_unwanted = is_settled && matches!(skipper, Skipper::Lane(_));
        for (queue_id, number) in self.queues() {
            let mut offsets = self.next_offsets(skipper, queue_id, 0);
            while let (Some(first), Some(last)) = (offsets.first(), offsets.last()) {
                let read = self.read(number, *first..last + 1).await?;
                let Some((mut records, next)) = read.filter(|_| self.filters() == *filters) else {
                    return Ok(None);
                };
                records.retain(|record| offsets.binary_search(&record.queue_offset).is_ok());
                let (members, mut copies, mut dropped) =
                    (self.selections(filters), Vec::new(), Vec::new());
                for record in records {
                    match members.iter().filter(|one| selects(one, &record)).count() {
                        0 if drops_unwanted => dropped.push(record.queue_offset),
                        count if count > 0 && count == members.len() => copies.push(record),
                        count => {
                            (left.messages, left.is_wanted) =
                                (left.messages + 1, left.is_wanted || count > 0)
                        }
                    }
                }
                self.settle(queue_id, copies, dropped).await?;
                offsets = self.next_offsets(skipper, queue_id, next);
            }
        }
        Ok(Some(left))
    }

    /// Stores messages as retries, and then takes them and the `dropped` offsets out of their record.
    async fn settle(
        &self,
        queue_id: u32,
        mut copies: Vec<MessageRecord>,
        dropped: Vec<u64>,
    ) -> Result<(), Error> {
        let runs = SkipStep::runs_of(copies.iter().map(|one| one.queue_offset).chain(dropped));
        if !copies.is_empty() {
            for record in &mut copies {
                record.forget_claimed_origin();
                record.adopt_dead_letter();
            }
            let records = self.service.produce.retries_for(self.group, copies).await?;
            self.service
                .node
                .propose(Command::AppendBatch { records })
                .await?;
        }
        match runs.is_empty() {
            true => Ok(()),
            false => self.change(SkipStep::Remove { queue_id, runs }).await,
        }
    }

    /// Returns the next offsets of a record from one on, as far as one read reaches.
    fn next_offsets(&self, skipper: &Skipper, queue_id: u32, from: u64) -> Vec<u64> {
        let state = self.service.node.machine.state();
        let offsets =
            (state.skipped.get(self.names(), skipper)).and_then(|one| one.queues.get(&queue_id));
        let some = offsets.and_then(|offsets| {
            let first = offsets.within(from..u64::MAX).next()?.start;
            Some(offsets.within(first..first + MESSAGES_MAX as u64))
        });
        some.into_iter().flatten().flatten().collect()
    }

    /// Returns the first messages at these offsets, and where to go on; `None` if this broker does not have the first.
    async fn read(
        &self,
        number: u32,
        offsets: Range<u64>,
    ) -> Result<Option<(Vec<MessageRecord>, u64)>, Error> {
        let range = read::Range {
            queue: number,
            filter: None,
            offset: offsets.start.cast_signed(),
            messages_max: (offsets.end - offsets.start).min(MESSAGES_MAX as u64) as usize,
            bytes_max: BYTES_MAX,
        };
        let mut found = self.service.reader.look_at(range).await?;
        found.read(&self.service.node).await?;
        match found.messages {
            0 => Ok(None),
            _ => Ok(Some((records_in(&found)?, found.next))),
        }
    }

    /// Converts a record that has only a first and a last offset. Another member may have processed some messages in between.
    async fn make_exact(&self, skip: &Skip, members: &[Selection]) -> Result<(), Error> {
        let (node, skipping) = (&self.service.node, self.selections(&[skip.filter()]));
        let is_owed = |record: &MessageRecord| {
            let share = node.machine.state().share(self.group, self.topic);
            share.is_none_or(|share| share.has(record.physical_offset, record.properties.as_str()))
                && !skipping.iter().any(|one| selects(one, record))
                && members.iter().any(|one| selects(one, record))
        };
        for (queue_id, number) in self.queues() {
            let Some(&(first, last)) = skip.queues.get(&number) else {
                continue;
            };
            let (min, _) = lookup::bounds_of(node, number).await?;
            if first < min && !purged::consumer_may_skip(node, self.topic, queue_id).await {
                return Ok(());
            }
            let mut from = first.max(min);
            while from <= last {
                let Some((records, next)) = self.read(number, from..last + 1).await? else {
                    return Ok(());
                };
                let owed = records.iter().filter(|record| is_owed(record));
                let runs = SkipStep::runs_of(owed.map(|record| record.queue_offset));
                if !runs.is_empty() {
                    let skipper = skip.skipper();
                    self.change(SkipStep::Add {
                        skipper,
                        queue_id,
                        runs,
                    })
                    .await?;
                }
                from = next;
            }
        }
        let turn = self.service.clients.sessions().skips.turn(node).await;
        turn.forget(self.names(), |one| one == skip).await
    }

    /// Drops the messages that a retention or a purge has deleted, and counts those that were owed as lost.
    async fn forget_purged(&self) -> Result<(), Error> {
        let node = &self.service.node;
        for (queue_id, number) in self.queues() {
            let first = {
                let state = node.machine.state();
                let all = state.skipped.of(self.group, self.topic);
                let firsts = all.filter_map(|(_, one)| one.queues.get(&queue_id)?.bounds());
                firsts.map(|(first, _)| first).min()
            };
            let Some(first) = first else { continue };
            let (min, _) = lookup::bounds_of(node, number).await?;
            if first < min && purged::consumer_may_skip(node, self.topic, queue_id).await {
                let queue = (self.group, self.topic, queue_id);
                let lost = node.machine.state().skipped.owed_before(queue, min);
                node.count_skipped(queue, first..first + lost).await;
                let runs = Vec::from_iter(std::iter::once(first..min));
                self.change(SkipStep::Remove { queue_id, runs }).await?;
            }
        }
        Ok(())
    }
}
