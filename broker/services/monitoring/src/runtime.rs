//! Figures of this broker as a whole: its process, counters, log and disk.

use std::{collections::BTreeMap, ops::Range, sync::Arc, time::Duration};

use raftmq_node::{
    access::{Action, Authorized, Operation, Permission, ViewCluster},
    error::Error,
    stats::Summary,
};
use raftmq_produce::timers::schedule;
use raftmq_remoting::{body::BrokerStatsData, name::SCHEDULE_TOPIC};
use raftmq_store::EntryKind;
use raftmq_telemetry::{metrics::LogReading, problem::Problem};

use super::{MonitoringService, SendTimes};

/// Entries at the start of the log searched for the first message.
const EARLIEST_ENTRIES: u64 = 64;
const EARLIEST_BYTES: u64 = 64 << 10;

/// Gets one of RocketMQ's counters over the last minute, hour and day.
#[derive(Debug)]
pub struct GetCounter<'a> {
    pub name: &'a str,
    pub key: &'a str,
}

impl Operation for GetCounter<'_> {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        [Permission::cluster(Action::Get)]
    }
}

/// Like [`GetCounter`], with the rights on the topic or the group that it counts.
#[derive(Debug)]
pub struct GetOwnCounter<'a>(GetCounter<'a>);

impl<'a> GetOwnCounter<'a> {
    pub fn new(counter: GetCounter<'a>) -> Self {
        Self(counter)
    }
}

impl Operation for GetOwnCounter<'_> {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        let GetCounter { name, key } = self.0;
        let (topic, group) = key
            .split_once('@')
            .map_or((key, None), |(topic, group)| (topic, Some(group)));
        let first = match name.starts_with("BROKER_") {
            true => Permission::cluster(Action::Get),
            false => Permission::topic(Action::Get, topic),
        };
        [first]
            .into_iter()
            .chain(group.map(|group| Permission::group(Action::Get, group)))
    }
}

/// The state of this broker.
#[derive(Debug)]
pub struct RuntimeInfo {
    /// Unit: ms since 1970.
    pub started_ms: u64,
    /// Unit: ms since 1970.
    pub now_ms: u64,
    pub uptime_ms: u64,
    pub console_address: Option<String>,
    pub is_serving: bool,
    pub term: u64,
    pub has_quorum: bool,
    pub totals: Summary,
    pub send_times: SendTimes,
    /// Physical offsets of the log.
    pub log: Range<u64>,
    /// Store time of the oldest commands in the log. Unit: ms since 1970.
    pub earliest_ms: Option<u64>,
    pub unflushed_bytes: u64,
    /// How long the oldest write has been waiting for the disk.
    pub oldest_unflushed: Duration,
    pub disk_bytes: u64,
    pub disk_free_bytes: u64,
    pub disk_used_percent: u8,
    pub delay_levels: Vec<DelayLevel>,
}

/// Work that this broker has accepted and not finished.
#[derive(Debug)]
pub struct Backlog {
    /// How long the oldest call to the disk has taken so far.
    pub at_disk: Duration,
    /// Committed, and not in the consume queue yet.
    pub unapplied_bytes: u64,
    /// Commands that wait for an entry of the log.
    pub unproposed: usize,
    /// The longest time that a send has taken since the start.
    pub longest_send: Duration,
    /// The same for reading the messages of a pull.
    pub longest_read: Duration,
}

/// The queue of a delay level. Its messages from the offset `delivered` to `end` are waiting.
#[derive(Debug)]
pub struct DelayLevel {
    pub level: u32,
    pub delivered: u64,
    pub end: u64,
}

impl MonitoringService {
    pub async fn runtime_info(
        self: &Arc<Self>,
        _: Authorized<'_, ViewCluster>,
    ) -> Result<RuntimeInfo, Error> {
        self.read(|this| Ok(this.read_runtime_info())).await
    }

    /// Returns the id of the group's log, which a restore or a recovery changes.
    pub fn formation(&self, _: Authorized<'_, ViewCluster>) -> Option<String> {
        self.node.consensus.formation()
    }

    pub fn backlog(&self, _: Authorized<'_, ViewCluster>) -> Backlog {
        let log = self.node.machine.log();
        let status = self.node.consensus.status().borrow().clone();
        let end_of = |index: Option<u64>| log.end_near(index?);
        let ends = end_of(status.committed_index).zip(end_of(status.applied_index));
        Backlog {
            at_disk: log.waits_for_disk_since().unwrap_or_default(),
            unapplied_bytes: ends.map_or(0, |(end, applied)| end.saturating_sub(applied)),
            unproposed: self.node.proposer.waiting_commands(),
            longest_send: self.stats.longest_send.get(),
            longest_read: self.stats.longest_read.get(),
        }
    }

    /// Returns how far the messages of each delay level have been delivered.
    pub fn delay_offsets(&self, _: Authorized<'_, ViewCluster>) -> BTreeMap<u32, u64> {
        let levels = self.delay_levels().into_iter();
        levels.map(|(level, _, offset)| (level, offset)).collect()
    }

    pub fn counter(&self, request: Authorized<'_, GetCounter<'_>>) -> Option<BrokerStatsData> {
        self.counted_as(&request)
    }

    pub fn own_counter(
        &self,
        request: Authorized<'_, GetOwnCounter<'_>>,
    ) -> Option<BrokerStatsData> {
        self.counted_as(&request.0)
    }

    fn counted_as(&self, counter: &GetCounter<'_>) -> Option<BrokerStatsData> {
        let GetCounter { name, key } = *counter;
        // Broker-wide counters use the cluster name as key.
        if name.starts_with("BROKER_") && key != self.node.config().cluster_name {
            return None;
        }
        self.stats.view(name, key, self.node.uptime_ms())
    }

    /// Returns what is wrong at this node, without waiting for the disk.
    pub fn problems(&self, _: Authorized<'_, ViewCluster>) -> Vec<Problem> {
        self.node.problems()
    }

    /// Reads the gauges of the log, without waiting for the disk.
    pub fn log(&self, _: Authorized<'_, ViewCluster>) -> LogReading {
        self.read_log()
    }

    pub(super) fn read_log(&self) -> LogReading {
        let log = self.node.machine.log();
        let (delayed_messages, pending_transactions, popped_messages) = {
            let state = self.node.machine.state();
            let (half, popped) = (state.half_messages.count(), state.pops.count());
            (
                schedule::waiting_messages(&state),
                half as u64,
                popped as u64,
            )
        };
        LogReading {
            first_physical: log.min_physical(),
            end_physical: log.max_physical(),
            preallocated_bytes: log.space().preallocated_bytes(),
            waiting_bytes: self.node.proposer.waiting_bytes() as u64,
            oldest_unflushed: log.oldest_unflushed_since().unwrap_or_default(),
            disk_used_percent: self.node.disk.used_percent(),
            disk_full: !self.node.has_room_for_message(0),
            // A damaged consume queue counts until a restart rebuilds it, as consumers miss messages until
            // then.
            damaged_places: log.damage().count() as u64
                + u64::from(self.node.machine.index().is_damaged()),
            delayed_messages,
            pending_transactions,
            popped_messages,
        }
    }

    fn read_runtime_info(&self) -> RuntimeInfo {
        let node = &self.node;
        // Before the disk is asked: tools compare clocks with it.
        let now_ms = node.time.wall_ms();
        let status = Arc::clone(&node.consensus.status().borrow());
        let log = node.machine.log();
        let space = log.look_at_space().unwrap_or_default();
        let end = log.max_physical();
        let delay_level = |(level, queue, delivered)| DelayLevel {
            level,
            delivered,
            end: node.machine.index().bounds(queue).1,
        };
        RuntimeInfo {
            started_ms: self.boot_timestamp_ms,
            now_ms,
            uptime_ms: node.uptime_ms(),
            console_address: self.console_address(),
            is_serving: node.is_serving(),
            term: status.term,
            has_quorum: status.has_quorum,
            totals: self.stats.summary(node.uptime_ms()),
            send_times: self.history.send_times(),
            log: log.min_physical()..end,
            earliest_ms: self.earliest_store_timestamp(),
            unflushed_bytes: end.saturating_sub(log.flushed_physical()),
            oldest_unflushed: log.oldest_unflushed_since().unwrap_or_default(),
            disk_bytes: space.total_bytes(),
            disk_free_bytes: space.available_bytes,
            disk_used_percent: space.used_percent(),
            delay_levels: self.delay_levels().into_iter().map(delay_level).collect(),
        }
    }

    pub(super) fn console_address(&self) -> Option<String> {
        let status = Arc::clone(&self.node.consensus.status().borrow());
        // The HTTP listener may be bound to 0.0.0.0, so take the broker's host.
        let (host, _) = status.addresses.broker.rsplit_once(':')?;
        let (_, port) = status.addresses.http.rsplit_once(':')?;
        let is_enabled = self.node.config().console_enable;
        is_enabled.then(|| format!("{host}:{port}"))
    }

    /// Returns each delay level with the number of its queue and the offset delivered so far.
    fn delay_levels(&self) -> Vec<(u32, u32, u64)> {
        let state = self.node.machine.state();
        let topic = state.topic(SCHEDULE_TOPIC);
        let queues = topic.map_or(&[][..], |topic| &topic.queues);
        let numbered = (1_u32..)
            .zip(queues)
            .take(self.node.config().message_delay_levels.len());
        numbered
            .map(|(level, queue)| (level, queue.number, state.schedule.get(level)))
            .collect()
    }

    /// Returns the store time of the oldest commands in the log. Unit: ms since 1970.
    pub(super) fn earliest_store_timestamp(&self) -> Option<u64> {
        let log = self.node.machine.log();
        let first = log.first_index();
        // A concurrent purge may delete the entries; then the time is unknown for now.
        let entries = log
            .read(first, first + EARLIEST_ENTRIES, EARLIEST_BYTES)
            .ok()?;
        let oldest = entries
            .iter()
            .find(|entry| entry.kind == EntryKind::Normal)?;
        let (store_timestamp_ms, _) = raftmq_state::decode_payload(&oldest.payload).ok()?;
        Some(store_timestamp_ms)
    }
}
