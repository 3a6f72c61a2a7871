//! Hands what a stopped lane has left to its base.
//!
//! Messages and retries become retries of the base, with all their attempts. One command stores the copies and moves the
//! lane past the originals, so a repeated request or a new leader stores none twice. If the base pops, `pop/stranded.rs`
//! moves them on. Dead letters become those of the base.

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
    body::HandedOver,
    message::{MessageRecord, views},
    name,
    properties::PROPERTY_RETRY_TOPIC,
};
use raftmq_replica::lag::lanes::Unread;
use raftmq_state::{Command, Pop, Redrive, Reject, Reply, lane::Lane};
use raftmq_telemetry::advice::shell_word;
use tokio::time::Instant;

use super::{LaneService, READS_WITHIN};
use crate::pull::read::Found;

/// One request begins no further step after this time. Tools wait 3 s for an answer.
const REQUEST_TIME: Duration = Duration::from_millis(500);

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
        for view in views(&found.body) {
            let record =
                view.and_then(|view| MessageRecord::decode(&found.body.slice_ref(view.record())));
            let mut record =
                record.map_err(|error| Error::new(Cause::InvalidMessage, error.to_string()))?;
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
            }
        }
        Ok(wanted)
    }

    fn of_topic(&self, topic: &str) -> Result<Vec<Selection>, Error> {
        let (LaneService { node, clients, .. }, base) = (self.service, &self.lane.base);
        let refuse = |text: String| Err(Error::new(Cause::Conflict, text));
        if let Some(reason) = self.service.produce.why_no_retries(base) {
            return refuse(format!(
                "group {base} would not get the lane's messages: {reason}. Close the lane instead, and run the old version under its name"
            ));
        }
        let mut filters = clients
            .sessions()
            .subscribers(base, topic, Asker::Unknown)
            .clustering
            .to_vec();
        let reads = |way| clients.activity().reads_any(base, way, READS_WITHIN);
        let is_running = !filters.is_empty()
            || clients.sessions().has_consumers(base)
            || reads(Way::Pull)
            || reads(Way::Pop);
        let has_started = {
            let state = node.machine.state();
            filters.extend(
                subscriptions::stored(&state, base, topic)
                    .as_ref()
                    .map(Subscription::new),
            );
            state.has_started(base, topic)
        };
        if !is_running {
            return refuse(format!(
                "no member of group {base} has reached this broker. Start its consumers, or after a failover wait up to \
                 30 s for their next heartbeat"
            ));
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

impl LaneService {
    pub async fn hand_over(
        &self,
        asked: Authorized<'_, HandOverLane<'_>>,
    ) -> Result<HandedOver, Error> {
        let (node, mut handed) = (&self.node, HandedOver::default());
        let (lane, is_running) = {
            let state = node.machine.state();
            let is_running = state
                .group(asked.lane)
                .is_some_and(|one| one.consume_enable);
            (state.lanes.get(asked.lane).cloned(), is_running)
        };
        let Some(lane) = lane else {
            return Ok(handed);
        };
        asked
            .caller()
            .require(Permission::group(Action::Create, &lane.base))?;
        if lane.closed.is_none() || is_running {
            let text = format!("lane {} is not closed and paused", lane.group);
            return Err(Error::new(Cause::Conflict, text));
        }
        // What the canary has committed is not handed over.
        self.commits.flush(node).await;
        self.hear_of_members(&lane).await;
        let (began, backlog) = (Instant::now(), self.backlog(&lane).await?);
        let mut filters = BaseFilters::new(self, &lane);
        (handed.has_more, handed.pending) =
            (!backlog.unread.is_empty(), backlog.popped + backlog.delayed);
        for mut unread in backlog.unread {
            while began.elapsed() < REQUEST_TIME
                && self
                    .carry(&lane, &mut unread, &mut filters, &mut handed)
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
        let count = handed.messages + handed.dead_letters + handed.unwanted;
        if count > 0 {
            asked.record_change(&format!("{count} messages of Group:{}", lane.group));
        }
        Ok(handed)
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
