//! What tools, the console and metrics show about a broker.

mod consumers;
mod flows;
mod group_watch;
mod history;
mod lanes;
mod names;
mod progress;
mod releases;
pub mod report;
mod reporting;
mod rocketmq;
mod runtime;
mod sampler;
mod topic_totals;
mod totals;
mod trends;
mod vitals;
mod watch;

use std::sync::Arc;

use futures::future::BoxFuture;
use raftmq_groups::clients::session::Sessions;
use raftmq_node::{
    Node,
    error::Error,
    stats::{MS_PER_DAY, SAMPLE_INTERVAL, Stats},
};
use raftmq_produce::timers::Upcoming;
use raftmq_state::skipped::Skipped;
use tokio::{sync::Semaphore, time::sleep};

pub use self::{
    consumers::{GetSubscription, ListGroupsOfTopic, ListTopicsOfGroup},
    flows::{Flows, TimerLag},
    progress::{
        AllProgress, GetAllProgress, GetProgress, GetTimeSpans, GetTopicStats, GroupProgress,
        QueueProgress, QueueStats, TimeSpan, TopicProgress, TopicStats,
    },
    reporting::{GetReport, ReportPeers, ReportToMember, VisitBroker},
    runtime::{Backlog, DelayLevel, GetCounter, GetOwnCounter, RuntimeInfo},
    sampler::SendTimes,
    topic_totals::{ListTopicTotals, queue_totals},
    totals::{ListGroupTotals, group_totals},
    watch::Watched,
};
use self::{history::History, vitals::CutOffSlave, watch::LastLook};

/// Concurrent scrapes that read consumer lag. Anyone who reaches the HTTP port can scrape, and consumers need
/// the same threads to read old messages.
const NAME_READS_MAX: usize = 1;

/// Reads statistics, on any member. It changes nothing but the counts of lost and skipped messages.
#[derive(Debug)]
pub struct MonitoringService {
    node: Arc<Node>,
    sessions: Arc<Sessions>,
    stats: Arc<Stats>,
    peers: Arc<dyn ReportPeers>,
    timers: Arc<Upcoming>,
    watched: Watched,
    history: History,
    last_look: LastLook,
    cut_off_slave: CutOffSlave,
    /// Permits for scrapes that read consumer lag.
    name_reads: Arc<Semaphore>,
    /// Start of this process. Unit: ms since 1970.
    boot_timestamp_ms: u64,
}

impl MonitoringService {
    pub fn new(
        node: Arc<Node>,
        sessions: Arc<Sessions>,
        stats: Arc<Stats>,
        peers: Arc<dyn ReportPeers>,
        timers: Arc<Upcoming>,
        watched: Watched,
    ) -> Self {
        Self {
            boot_timestamp_ms: node.clock.now_ms(),
            node,
            sessions,
            stats,
            peers,
            timers,
            watched,
            history: History::default(),
            last_look: LastLook::default(),
            cut_off_slave: CutOffSlave::default(),
            name_reads: Arc::new(Semaphore::new(NAME_READS_MAX)),
        }
    }

    /// Samples the counters and watches the groups for as long as the process runs.
    pub(crate) async fn run(self: Arc<Self>) {
        let (node, stats) = (&self.node, &self.stats);
        tokio::join!(
            sample_stats(node, stats),
            self.history.run(node, stats),
            self.watch()
        );
    }

    /// Runs a read of scattered old parts of the log on a thread that may block on the disk.
    async fn read<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let this = Arc::clone(self);
        self.node.cold_reads.run(move || work(&this)).await?
    }

    /// Whether a consumer group exists, and may not consume.
    pub fn is_paused(&self, group: &str) -> bool {
        group_watch::is_paused(&self.node, group)
    }

    /// Whether the lag of a consumer group is an upper bound, because it is a lane or has some.
    pub fn is_lag_estimated(&self, group: &str) -> bool {
        self.node.machine.state().shares_topics(group)
    }

    /// Counts the skipped messages of a topic that a consumer group is owed.
    pub fn owed_skips(&self, group: &str, topic: &str) -> u64 {
        let state = self.node.machine.state();
        let records = state.skipped.of(group, topic).map(|(_, one)| one);
        records
            .filter(|one| one.is_wanted)
            .map(Skipped::messages)
            .sum()
    }

    /// Returns the background tasks.
    pub fn tasks(self: &Arc<Self>) -> Vec<BoxFuture<'static, ()>> {
        vec![Box::pin(Arc::clone(self).run())]
    }
}

/// Samples between two searches for the counters of expired groups.
const SAMPLES_PER_SWEEP: u64 = 10;

async fn sample_stats(node: &Node, stats: &Stats) {
    for tick in 0_u64.. {
        if tick.is_multiple_of(SAMPLES_PER_SWEEP) && !node.config().group_expiry.is_off() {
            let can_expire = |group: &str| node.config().group_expiry.time_of(group).is_some();
            stats.forget_groups(|group| can_expire(group) && node.group(group).is_none());
        }
        let local_ms = node.clock.now_ms() + node.clock.local_offset_ms();
        stats.sample(node.uptime_ms(), local_ms / MS_PER_DAY);
        sleep(node.until_tick(SAMPLE_INTERVAL)).await;
    }
}
