//! Hands what a stopped lane has left to its base.
//!
//! Messages and retries become retries of the base, with all their attempts. One command stores the copies and moves the
//! lane past the originals, so a repeated request or a new leader stores none twice. If the base pops, `pop/stranded.rs`
//! moves them on. Dead letters become those of the base.
//!
//! The command asks for that, and so can count. What it leaves, and what a canary sends back after the end of its lane, the
//! leader hands over by itself.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use raftmq_groups::{
    clients::{activity::Way, filters::Asker, subscriptions},
    filter::{Selection, Subscription, TagCheck, Verdict},
};
use raftmq_node::{
    access::{Action, Authorized, Operation, Permission},
    error::{Cause, Error},
};
use raftmq_remoting::{
    body::HandedOver, message::MessageRecord, name, properties::PROPERTY_RETRY_TOPIC,
};
use raftmq_replica::lag::lanes::Unread;
use raftmq_state::{
    Command, Pop, Redrive, Reject, Reply, State,
    lane::{Lane, settings::LaneSettings},
    skipped::SkipStep,
};
use raftmq_telemetry::advice::shell_word;
use tokio::time::Instant;

use super::{LaneService, READS_WITHIN, records_in};
use crate::pull::read::Found;

/// One request begins no further step after this time. Tools wait 3 s for an answer.
const REQUEST_TIME: Duration = Duration::from_millis(500);
/// The leader goes on with a removal once no request has come for this long.
const COMMAND_GONE: Duration = Duration::from_secs(5);

/// Hands some messages of a lane that is closed and paused to its base.
#[derive(Debug)]
pub struct HandOverLane<'a> {
    pub lane: &'a str,
}

impl Operation for HandOverLane<'_> {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        [Permission::group(Action::Create, self.lane)]
    }
}

/// What the members of a base subscribe to, by topic, as far as it has been needed.
pub(super) struct BaseFilters<'a> {
    service: &'a LaneService,
    lane: &'a Lane,
    known: BTreeMap<String, Vec<Selection>>,
}

impl<'a> BaseFilters<'a> {
    pub(super) fn new(service: &'a LaneService, lane: &'a Lane) -> Self {
        let known = BTreeMap::new();
        Self {
            service,
            lane,
            known,
        }
    }

    /// Returns those of the lane's messages that any member of the base subscribes to.
    ///
    /// # Errors
    /// If that is unknown, or the base would not get them.
    pub(super) fn wanted(&mut self, found: &Found) -> Result<Vec<MessageRecord>, Error> {
        let mut wanted = Vec::new();
        for mut record in records_in(found)? {
            record.forget_claimed_origin();
            let popped = name::popped_topic(&record.topic, &self.lane.group);
            let origin = record
                .origin_topic()
                .or(popped)
                .unwrap_or(&record.topic)
                .to_owned();
            if name::is_retry_topic(&record.topic) {
                record.properties.set(PROPERTY_RETRY_TOPIC, &origin);
            }
            if !self.known.contains_key(&origin) {
                self.known.insert(origin.clone(), self.of_topic(&origin)?);
            }
            let (address, properties) = (record.physical_offset, record.properties.as_str());
            if self.known[&origin]
                .iter()
                .any(|one| one.judge(address, properties) == Verdict::Delivered)
            {
                wanted.push(record);
            } else if !self.is_running(&origin) {
                // The log has only the newest filter, and another member may return with a wider one.
                return Err(self.no_member());
            }
        }
        Ok(wanted)
    }

    /// Fails if the base is known to read no retries.
    pub(super) fn check_retries(&self) -> Result<(), Error> {
        let base = &self.lane.base;
        let Some(reason) = self.service.produce.why_no_retries(base) else {
            return Ok(());
        };
        let text = format!(
            "group {base} would not get the lane's messages: {reason}. Close the lane instead, and run the old version under its name"
        );
        Err(Error::new(Cause::Conflict, text))
    }

    fn is_running(&self, topic: &str) -> bool {
        let (clients, base) = (&self.service.clients, &self.lane.base);
        let members = clients.sessions().subscribers(base, topic, Asker::Unknown);
        let reads = |way| clients.activity().reads_any(base, way, READS_WITHIN);
        !members.clustering.is_empty()
            || clients.sessions().has_consumers(base)
            || reads(Way::Pull)
            || reads(Way::Pop)
    }

    fn no_member(&self) -> Error {
        let text = format!(
            "no member of group {} has reached this broker. Start its consumers, or after a failover wait up to 30 s for \
             their next heartbeat",
            self.lane.base
        );
        Error::new(Cause::Conflict, text)
    }

    fn of_topic(&self, topic: &str) -> Result<Vec<Selection>, Error> {
        let (LaneService { node, clients, .. }, base) = (self.service, &self.lane.base);
        let refuse = |text: String| Err(Error::new(Cause::Conflict, text));
        self.check_retries()?;
        let mut filters = clients
            .sessions()
            .subscribers(base, topic, Asker::Unknown)
            .clustering
            .to_vec();
        let (has_started, has_begun) = {
            let state = node.machine.state();
            filters.extend(
                subscriptions::stored(&state, base, topic)
                    .as_ref()
                    .map(Subscription::new),
            );
            (
                state.has_started(base, topic),
                is_removed(&state, self.lane),
            )
        };
        // A removal begins only while the base is seen to read retries. It goes on if the base stops later.
        if !self.is_running(topic) && (!has_begun || filters.is_empty()) {
            return Err(self.no_member());
        }
        if filters.is_empty() && has_started {
            return refuse(format!(
                "it is not known what group {base} subscribes to in topic {topic}. Start its consumers of that topic, or if \
                 it no longer reads the topic, run `raftmq group delete-offsets {} {}`",
                shell_word(base),
                shell_word(topic)
            ));
        }
        if name::is_retry_topic(topic) {
            // A retry that names no origin has passed a filter before.
            return Ok(vec![Selection::default()]);
        }
        let selection = |one: &Arc<Subscription>| {
            Ok(Selection::new(
                self.service.filters.of_subscription(one)?,
                TagCheck::ByBroker,
            ))
        };
        filters.iter().map(selection).collect()
    }
}

fn is_removed(state: &State, lane: &Lane) -> bool {
    lane.closed.is_some()
        && state
            .group(&lane.group)
            .is_some_and(|one| LaneSettings(one).is_removed())
}

fn has_unread_retries(state: &State, group: &str) -> bool {
    let topic = name::retry_topic(group);
    let mut queues = (0..).zip(state.topic(&topic).into_iter().flat_map(|one| &one.queues));
    queues.any(|(id, queue)| {
        state.consumer_offset(group, &topic, id).unwrap_or(0) < queue.next_offset
    })
}

impl LaneService {
    pub async fn hand_over(
        &self,
        asked: Authorized<'_, HandOverLane<'_>>,
    ) -> Result<HandedOver, Error> {
        let node = &self.node;
        let (lane, is_running) = {
            let state = node.machine.state();
            let is_running = state
                .group(asked.lane)
                .is_some_and(|one| one.consume_enable);
            (state.lanes.get(asked.lane).cloned(), is_running)
        };
        let Some(lane) = lane else {
            return Ok(HandedOver::default());
        };
        asked
            .caller()
            .require(Permission::group(Action::Create, &lane.base))?;
        if lane.closed.is_none() || is_running {
            let text = format!("lane {} is not closed and paused", lane.group);
            return Err(Error::new(Cause::Conflict, text));
        }
        self.asked.lock().insert(lane.group.clone(), Instant::now());
        let mut handed = self.hand_over_some(&lane).await?;
        handed.goes_on = is_removed(&node.machine.state(), &lane);
        let count = handed.messages + handed.dead_letters + handed.unwanted;
        if count > 0 {
            asked.record_change(&format!("{count} messages of Group:{}", lane.group));
        }
        Ok(handed)
    }

    /// Takes one step for each removed or ended lane that no command attends to. Returns whether any has got further.
    pub(super) async fn finish_removals(&self) -> bool {
        let (mut lanes, ended) = {
            let state = self.node.machine.state();
            let removed = state.lanes.iter().filter(|lane| is_removed(&state, lane));
            let ended = state
                .lanes
                .declared()
                .filter(|lane| has_unread_retries(&state, lane));
            (
                Vec::from_iter(removed.cloned()),
                Vec::from_iter(ended.filter_map(|lane| state.ended_lane(lane))),
            )
        };
        {
            let mut asked = self.asked.lock();
            asked.retain(|group, _| lanes.iter().any(|lane| lane.group == *group));
            lanes.retain(|lane| {
                asked
                    .entry(lane.group.clone())
                    .or_insert_with(Instant::now)
                    .elapsed()
                    >= COMMAND_GONE
            });
        }
        let mut has_moved = false;
        for lane in lanes.iter().chain(&ended) {
            match self.hand_over_some(lane).await {
                Ok(handed) if handed.has_moved => {
                    has_moved = true;
                    let HandedOver {
                        messages,
                        dead_letters,
                        unwanted,
                        ..
                    } = handed;
                    tracing::info!(
                        lane = lane.group,
                        messages,
                        dead_letters,
                        unwanted,
                        "handed what a lane has left to its base"
                    );
                }
                Ok(_) => {}
                Err(error) => {
                    tracing::debug!(lane = lane.group, %error, "failed to hand over what a lane has left; trying again")
                }
            }
        }
        has_moved
    }

    async fn hand_over_some(&self, lane: &Lane) -> Result<HandedOver, Error> {
        let mut handed = HandedOver::default();
        // What the canary has committed is not handed over.
        self.commits.flush(&self.node).await;
        self.hear_of_members(lane).await;
        let (began, backlog) = (Instant::now(), self.backlog(lane).await?);
        let mut filters = BaseFilters::new(self, lane);
        if backlog.skipped > 0 {
            self.forget_skipped(lane).await?;
            (handed.unwanted, handed.has_moved) = (backlog.skipped, true);
        }
        (handed.has_more, handed.pending) =
            (!backlog.unread.is_empty(), backlog.popped + backlog.delayed);
        for mut unread in backlog.unread {
            while began.elapsed() < REQUEST_TIME
                && self
                    .carry(lane, &mut unread, &mut filters, &mut handed)
                    .await?
            {}
        }
        // Last, because a popped message may have become a dead letter until the look at the backlog.
        let (moved, had_any) = self
            .produce
            .move_dead_letters(&lane.group, &lane.base)
            .await?;
        (handed.dead_letters, handed.has_more) = (moved, handed.has_more || had_any);
        handed.has_moved |= moved > 0;
        Ok(handed)
    }

    /// Gives up what one canary has skipped for another. The base did not subscribe to it, or it would be owed to the base.
    async fn forget_skipped(&self, lane: &Lane) -> Result<(), Error> {
        let mut commands = Vec::new();
        {
            let (state, group) = (self.node.machine.state(), lane.group.as_str());
            for topic in state.skipped.topics_of_group(group) {
                let skippers = state
                    .skipped
                    .of(group, topic)
                    .map(|(skipper, _)| skipper.clone());
                commands.extend(
                    skippers.map(|skipper| SkipStep::Forget { skipper }.command((group, topic))),
                );
            }
        }
        self.node.propose_all(commands).await
    }

    /// Asks the other brokers for their filters, unless a member of the base is here. One may just have reached them.
    pub(super) async fn hear_of_members(&self, lane: &Lane) {
        if !self.clients.sessions().has_consumers(&lane.base) {
            self.clients.exchange_filters().await;
        }
    }

    /// Hands over the next messages of a queue. Returns whether to go on there.
    async fn carry(
        &self,
        lane: &Lane,
        unread: &mut Unread,
        filters: &mut BaseFilters<'_>,
        handed: &mut HandedOver,
    ) -> Result<bool, Error> {
        let Some(found) = self.read(lane, unread, unread.offsets.start).await? else {
            return Ok(false);
        };
        let (wanted, pass) = (
            filters.wanted(&found)?,
            self.passing(lane, unread, found.next),
        );
        let count = wanted.len() as u64;
        let command = match count {
            0 => Command::Pop(Pop::Take(pass)),
            _ => Command::Redrive(Redrive::passing(
                pass,
                self.produce.retries_for(&lane.base, wanted).await?,
            )),
        };
        match self.node.proposer.propose(command.encode()).await? {
            // The lane's offset has moved meanwhile. The next request begins there.
            Reply::Rejected {
                reason: Reject::StaleDelivery,
            } => return Ok(false),
            Reply::Popped { taken } if taken != [true] => return Ok(false),
            Reply::Rejected { reason } => return Err(Error::rejected(reason, &lane.base)),
            _ => {}
        }
        (handed.messages, handed.has_moved) = (handed.messages + count, true);
        handed.unwanted += found.messages as u64 - count;
        (unread.committed, unread.offsets.start) = (Some(found.next), found.next);
        Ok(!unread.offsets.is_empty())
    }
}
