//! Metrics of topics and consumer groups for `/metrics`.
//!
//! Each node counts the messages that it stored and served. Consumer lag is reported by the leader alone;
//! otherwise it would appear once for each replica.

use std::{sync::Arc, time::Duration};

use raftmq_host::process::blocking;
use raftmq_node::access::{Authorized, ViewCluster};
use raftmq_remoting::name;
use raftmq_replica::{
    lag::{self, QueueLag},
    machine::Machine,
};
use raftmq_state::State;
use raftmq_telemetry::metrics::{NameReading, Rows};
use tokio::time::timeout;

use super::MonitoringService;

/// Timeout for reading all groups. Prometheus abandons a scrape after 10 s, and all other metrics of the node
/// with it.
const READ_TIMEOUT: Duration = Duration::from_secs(5);

impl MonitoringService {
    /// Reads the metrics on threads that may block on the disk. After a timeout the result has only this node's
    /// own counters.
    pub async fn names(self: &Arc<Self>, _: Authorized<'_, ViewCluster>) -> NameReading {
        let reader = Arc::clone(self);
        let counted = blocking(move || reader.counted()).await;
        let mut reading = counted.unwrap_or_else(|error| {
            tracing::error!(%error, "failed to read the counters of topics and groups");
            NameReading::default()
        });
        self.export_releases(reading.most);
        self.export_watched(reading.most);
        self.export_losses(reading.most);
        if !self.node.is_serving() {
            return reading;
        }
        let end_ms = self.node.uptime_ms() + READ_TIMEOUT.as_millis() as u64;
        let reader = Arc::clone(self);
        let read = async {
            let permit = Arc::clone(&self.name_reads).acquire_owned().await;
            let read = self.node.cold_reads.run(move || {
                let read = reader.replicated(end_ms);
                // Only now: the read goes on even if its caller has given up.
                drop(permit);
                read
            });
            read.await
        };
        match timeout(READ_TIMEOUT, read).await {
            Ok(Ok(Some((lags, groups)))) => {
                (reading.lags, reading.groups) = (Some(lags), Some(groups));
            }
            Ok(Err(error)) => tracing::warn!(%error, "failed to read the lag of consumer groups"),
            Ok(Ok(None)) | Err(_) => {
                tracing::warn!(
                    after_s = READ_TIMEOUT.as_secs(),
                    "timed out reading the lag of consumer groups"
                );
            }
        }
        reading
    }

    /// Exports the newest losses, at the leader alone.
    fn export_losses(&self, most: usize) {
        let mut losses = self.node.all_losses();
        losses.sort_by_key(|(_, _, loss)| std::cmp::Reverse(loss.last_ms));
        losses.truncate(if self.node.is_serving() { most } else { 0 });
        let rows = losses.iter().map(|(group, topic, loss)| {
            (
                [group.as_str(), topic.as_str()],
                loss.messages,
                loss.last_ms / 1_000,
            )
        });
        self.node.metrics.set_losses(rows);
    }

    fn counted(&self) -> NameReading {
        let mut reading = NameReading {
            most: self.node.config().metrics_names_max as usize,
            ..NameReading::default()
        };
        let values = |counts: [u64; 2]| counts.map(|count| count as f64);
        let stored = &mut reading.stored;
        let note = |topic: &str, counts| stored.topic(topic, values(counts));
        self.stats.stored_in_topics(note);
        let pulled = &mut reading.pulled;
        let note = |group: &str, topic: &str, counts| {
            pulled.group_in_topic(group, topic, values(counts));
        };
        self.stats.pulled_by_groups(note);
        reading
    }

    /// Returns `None` if the read is not finished at `end_ms` of the broker's uptime, so that an abandoned scrape
    /// does not hold up the next one.
    fn replicated(&self, end_ms: u64) -> Option<(Rows<2>, Rows<3>)> {
        let machine = &self.node.machine;
        let now_ms = self.node.clock.now_ms();
        let members = self.sessions.member_counts();
        let names = lag::groups(&machine.state());
        let (mut lags, mut groups) = (Rows::default(), Rows::default());
        for name in names {
            let topics = lag::topics_of(machine, &name);
            for topic in &topics {
                if self.node.uptime_ms() > end_ms {
                    return None;
                }
                let lag = Lag::of(machine, &lag::queues_of(machine, &name, topic));
                let age_ms = lag.since_ms.map_or(0, |since| now_ms.saturating_sub(since));
                let messages = lag.messages + lag::delayed_in(machine, &name, topic);
                let values = [messages as f64, age_ms as f64 / 1000.0];
                lags.group_in_topic(&name, topic, values);
            }
            let members = members.get(&name).copied().unwrap_or(0);
            let retries = retries_of(&machine.state(), &name, &topics);
            let dead = stored_in(&machine.state(), &name::dlq_topic(&name));
            let values = [retries as f64, dead as f64, members as f64];
            groups.group(&name, values);
        }
        Some((lags, groups))
    }
}

/// Counts the messages ever stored in the retry topics of a group. `topics` are those with a committed
/// offset.
fn retries_of(state: &State, group: &str, topics: &[String]) -> u64 {
    // Retry topics of pops always have a committed offset; the group's own may not have one yet.
    let own = name::retry_topic(group);
    let names = topics.iter();
    let of_pops =
        names.filter(|topic| **topic != own && name::popped_topic(topic, group).is_some());
    let retries = of_pops.chain([&own]).map(|topic| stored_in(state, topic));
    retries.sum()
}

/// Counts the messages ever stored in a topic.
pub(super) fn stored_in(state: &State, topic: &str) -> u64 {
    let queues = state.topic(topic).map(|topic| &topic.queues);
    let ends = queues.into_iter().flatten().map(|queue| queue.next_offset);
    ends.sum()
}

/// Lag of a group in a topic.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) struct Lag {
    pub messages: u64,
    /// Store time of the oldest unconsumed message. Unit: ms since 1970.
    pub since_ms: Option<u64>,
}

impl Lag {
    pub(super) fn of(machine: &Machine, queues: &[QueueLag]) -> Self {
        let mut sum = Self::default();
        for queue in queues {
            let Some(oldest) = queue.oldest(machine) else {
                continue;
            };
            sum.messages += queue.messages(machine);
            match machine.index().read(queue.number, oldest, 1) {
                Ok(oldest) => {
                    let times = oldest.iter().map(|unit| unit.store_timestamp_ms);
                    sum.since_ms = times.chain(sum.since_ms).min();
                }
                Err(error) => {
                    tracing::warn!(%error, queue = queue.number, "failed to read how long a message has been waiting");
                }
            }
        }
        sum
    }
}
