//! This node of the Raft group: its configuration, its replicated data, the way to change them, and the disk
//! below. It knows nothing of clients. Every service is built on it.

pub mod backlogs;
mod branch;
pub mod capacity;
pub mod disk_queue;
pub mod findings;
pub mod live_config;
pub mod log_peers;
pub mod losses;
pub mod members;
pub(crate) mod opened;
pub(crate) mod peer_logs;
mod problems;
pub(crate) mod queries;
mod search;
mod sizes;
pub mod startup;
pub mod time;

use std::{net::SocketAddr, sync::Arc, time::Duration};

use arc_swap::Guard;
use parking_lot::Mutex;
use raftmq_config::BrokerConfig;
use raftmq_host::clock::Clock;
use raftmq_remoting::body::{PERM_READ, PERM_WRITE};
use raftmq_replica::{
    disk_guard::DiskGuard,
    machine::Machine,
    proposer::{Proposer, SubmitError},
    raft::{ChangeError, Consensus},
};
use raftmq_state::{Command, Reject, Reply};
use raftmq_telemetry::{metrics::Metrics, status::RaftRole};
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};

use crate::{
    error::{Cause, Error},
    local::{
        disk_queue::DiskQueue,
        findings::{Finding, Findings},
        live_config::LiveConfig,
        log_peers::LogPeers,
        peer_logs::PeerLogs,
        time::{GroupTime, StoreTime},
    },
};

/// How long a leader keeps asking for a quorum. RocketMQ's tools give up after 3 s.
const CONFIRM_TIMEOUT: Duration = Duration::from_millis(2_500);
/// Pause between two attempts, which fail at once while peers refuse connections.
const CONFIRM_PAUSE: Duration = Duration::from_millis(20);

/// Shared by all code that reads or changes replicated data.
#[derive(Debug)]
pub struct Node {
    /// The configuration, and its changes.
    pub live_config: LiveConfig,
    /// Address at which clients find the leader: `leaderServiceAddress`, else `brokerIP1:listenPort`. Part of
    /// every offset message id.
    pub store_host: SocketAddr,
    /// Wall clock, corrected if the machine's is wrong.
    pub clock: Arc<dyn Clock>,
    /// The same, with what is known of its worth.
    pub time: Arc<GroupTime>,
    /// State machine, consume queue, commit log.
    pub machine: Arc<Machine>,
    /// Raft.
    pub consensus: Arc<Consensus>,
    /// Proposes commands to the log.
    pub proposer: Arc<Proposer>,
    /// Tracks free disk space.
    pub disk: DiskGuard,
    /// Reads from disk, which must not run on worker threads.
    pub cold_reads: DiskQueue,
    /// The same for the records of pulls and pops. Thousands of those can wait, and would hold up all other reads.
    pub backlog_reads: DiskQueue,
    /// What background tasks have found wrong.
    pub findings: Findings,
    pub backlogs: backlogs::Backlogs,
    /// Describes what the archive has beyond this log, while no leader is there to provide it.
    pub archive_beyond_log: watch::Sender<Option<String>>,
    peak_capacity: capacity::PeakCapacity,
    pub(crate) losses: losses::Losses,
    pub sizes: sizes::Sizes,
    pub startup: startup::Startup,
    pub opened: opened::Opened,
    branch: Mutex<branch::KnownBranch>,
    /// Which messages the other voters have purged.
    pub(crate) peer_logs: PeerLogs,
    pub log_peers: Arc<dyn LogPeers>,
    /// Prometheus metrics.
    pub metrics: Arc<Metrics>,
    started: Instant,
}

impl Node {
    /// Creates a node whose Raft has started, and starts its proposer.
    pub fn start(
        config: BrokerConfig,
        store_host: SocketAddr,
        clock: Arc<dyn Clock>,
        machine: Arc<Machine>,
        consensus: Arc<Consensus>,
        metrics: Arc<Metrics>,
        log_peers: Arc<dyn LogPeers>,
    ) -> Arc<Self> {
        let time = Arc::new(GroupTime::new(clock, machine.last_store_timestamp_ms()));
        let clock: Arc<dyn Clock> = time.clone();
        Arc::new(Self {
            proposer: Proposer::start(
                &consensus,
                Arc::new(StoreTime(Arc::clone(&time))),
                Arc::clone(&metrics),
            ),
            disk: DiskGuard::new(&config),
            live_config: LiveConfig::new(config, Arc::clone(&clock)),
            store_host,
            machine,
            consensus,
            cold_reads: DiskQueue::for_cold_reads(),
            backlog_reads: DiskQueue::for_backlog_reads(),
            findings: Findings::default(),
            backlogs: backlogs::Backlogs::default(),
            archive_beyond_log: watch::Sender::new(None),
            peak_capacity: capacity::PeakCapacity::default(),
            losses: losses::Losses::default(),
            sizes: sizes::Sizes::default(),
            startup: startup::Startup::default(),
            opened: opened::Opened::default(),
            branch: Mutex::default(),
            peer_logs: PeerLogs::default(),
            started: Instant::now(),
            log_peers,
            clock,
            time,
            metrics,
        })
    }

    /// Returns the current configuration.
    pub fn config(&self) -> Guard<Arc<BrokerConfig>> {
        self.live_config.current()
    }

    /// Returns how long messages usually last: they expire, and go at the next `deleteWhen`. Unit: ms.
    pub fn message_life_ms(&self) -> u64 {
        const DAY_AND_HOUR_MS: u64 = 25 * 3_600_000;
        let reserved_ms = self.config().retention.reserved_ms();
        reserved_ms.saturating_add(DAY_AND_HOUR_MS)
    }

    /// Returns the time since this node started. Unit: ms.
    pub fn uptime_ms(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// Returns the time until the uptime is next a multiple of `interval`. Periodic tasks that sleep for this long
    /// wake together, and waking a thread costs an idle broker more than their work does.
    pub fn until_tick(&self, interval: Duration) -> Duration {
        let passed = self.started.elapsed().as_nanos() % interval.as_nanos();
        interval.saturating_sub(Duration::from_nanos(u64::try_from(passed).unwrap_or(0)))
    }

    /// Whether this node leads and has applied everything that was acknowledged before.
    pub fn is_serving(&self) -> bool {
        self.consensus.role_now().serving
    }

    /// Whether this node serves without a quorum. Another one may lead by now.
    pub fn is_cut_off(&self) -> bool {
        self.is_serving() && !self.consensus.status().borrow().has_quorum
    }

    /// Returns the term in which this node serves, or `None` if it does not.
    pub fn serving_term(&self) -> Option<u64> {
        self.consensus.role_now().serving_term()
    }

    /// Returns the term in which this node leads, even if the feature level is too low for it to serve.
    pub fn leading_term(&self) -> Option<u64> {
        let role = self.consensus.role_now();
        role.leading.then_some(role.term)
    }

    /// Whether this node serves and a quorum confirms it. Its applied state then includes everything that any
    /// node has shown to a client.
    pub async fn is_confirmed_leader(&self) -> bool {
        let serving = self.serving_term();
        serving.is_some() && is_confirmed(serving, self.consensus.confirm_leadership().await)
    }

    /// Waits until [`Self::is_confirmed_leader`], for requests that nothing else repeats: a short stall of the followers
    /// fails one attempt, although this node keeps leading.
    ///
    /// # Errors
    /// When this node does not serve, or no quorum answers in time.
    pub async fn confirm_leader(&self) -> Result<(), Error> {
        let attempts = async {
            while !self.is_confirmed_leader().await {
                if !self.is_serving() {
                    return Err(ChangeError::NotLeader.into());
                }
                sleep(CONFIRM_PAUSE).await;
            }
            Ok(())
        };
        let late = |_| Error::new(Cause::Consensus, "no quorum confirms that this node leads");
        timeout(CONFIRM_TIMEOUT, attempts).await.map_err(late)?
    }

    /// Whether this is a slave that has not heard its master lately. No other broker can lead in that state,
    /// so this one's data is the best available.
    pub fn has_lost_master(&self) -> bool {
        if !self.config().is_slave() || self.consensus.hears_leader() {
            return false;
        }
        let status = self.consensus.status();
        let status = status.borrow();
        status.role == RaftRole::Learner && status.voters.len() == 1
    }

    /// Returns the error for a request that only the leader can serve, after none was reached in time.
    pub fn why_no_leader(&self) -> Error {
        // Brokers that are configured as slaves may have been made voters.
        let has_elections = self.consensus.status().borrow().voters.len() > 1;
        if self.config().is_slave() && !has_elections {
            return Error::master_away(
                "it serves only pulls and offsets until the master returns or a slave is promoted",
            );
        }
        let text = "no leader was elected in time; the broker group has no quorum or is electing";
        Error::new(Cause::NotLeader, text)
    }

    /// Returns the node ids of the other members of the group.
    pub fn other_members(&self) -> Vec<u64> {
        let status = Arc::clone(&self.consensus.status().borrow());
        let members = status.voters.iter().chain(&status.learners);
        let members = members.map(|member| member.id);
        members.filter(|id| *id != status.node_id).collect()
    }

    /// Notes which members do not answer this leader, so that it is known later since when.
    pub fn note_silent_voters(&self) {
        let status = Arc::clone(&self.consensus.status().borrow());
        self.peer_logs.with(&status, |_| ());
    }

    /// Returns the node ids of the voters and learners of this group.
    pub fn member_ids(&self) -> Vec<u64> {
        let (voters, learners) = self.consensus.members();
        Vec::from_iter(voters.iter().chain(&learners).map(|member| member.id))
    }

    /// Returns `brokerPermission` as permission bits of a topic.
    pub fn broker_perm(&self) -> i32 {
        i32::try_from(self.config().broker_permission).unwrap_or(PERM_READ | PERM_WRITE)
    }

    /// Fails unless the group has a feature level. The error begins with `what`, such as "lite topics need".
    pub fn require_level(&self, needed: u8, what: &str) -> Result<(), Error> {
        let level = self.machine.level();
        if level >= needed {
            return Ok(());
        }
        let text = format!(
            "{what} feature level {needed}, and the group is at {level}: every member must run this \
             release, and raftFeatureLevelMax must allow it"
        );
        Err(Error::new(Cause::FeatureDisabled, text))
    }

    /// Proposes a `command` other than a message and waits until it is applied. A rejection becomes an error.
    pub async fn propose(&self, command: Command) -> Result<Reply, Error> {
        if !self.accepts_metadata() {
            return Err(Error::disk_full());
        }
        match self.propose_while_serving(&command).await? {
            Reply::Rejected {
                reason: Reject::LimitReached,
            } => {
                self.metrics.limit_reached("metadata");
                let text = "a limit of the broker is reached; if it is the number of topics or groups, delete unused \
                            ones";
                Err(Error::new(Cause::LimitReached, text))
            }
            Reply::Rejected { reason } => Err(Error::rejected(reason, "")),
            reply => Ok(reply),
        }
    }

    /// Raft refuses writes after a short stall of the followers, until they answer again, although this node keeps leading.
    async fn propose_while_serving(&self, command: &Command) -> Result<Reply, SubmitError> {
        let (term, deadline) = (self.serving_term(), Instant::now() + CONFIRM_TIMEOUT);
        let mut outcome = self.proposer.propose(command.encode()).await;
        while let Some(term) = term
            && outcome == Err(SubmitError::NotLeader)
            && self.serving_term() == Some(term)
            && Instant::now() < deadline
        {
            sleep(CONFIRM_PAUSE).await;
            outcome = self.proposer.propose_in_term(command.encode(), term).await;
        }
        outcome
    }

    /// Waits until this node serves, so that the leader's tasks cost a follower nothing. Returns at once when
    /// the process is stopping.
    pub async fn until_serving(&self) {
        // An error means that the process is stopping.
        let _ = self.consensus.role().wait_for(|role| role.serving).await;
    }

    /// Whether the disk has room for a message of `bytes` bytes. A leader also needs room at a quorum.
    pub fn accepts_message(&self, bytes: usize) -> bool {
        !self.findings.has(Finding::QuorumFull) && self.has_room_for_message(bytes)
    }

    /// Whether there is room for a message with which consumers make progress: a retry, a dead letter, a due timer or the
    /// commit of a transaction. Without those, a full disk could stay full for good.
    pub fn accepts_progress(&self, bytes: usize) -> bool {
        let wanted = self.proposer.waiting_bytes() + bytes;
        self.accepts_message(bytes)
            || !self.findings.has(Finding::QuorumAtReserve)
                && self.disk.is_above_reserve(self.machine.log(), wanted)
    }

    /// Like [`Self::accepts_message`], for this node's disk alone.
    pub fn has_room_for_message(&self, bytes: usize) -> bool {
        let waiting = self.proposer.waiting_bytes();
        self.disk
            .accepts_message(self.machine.log(), waiting, bytes)
    }

    /// Records how long the log can get now, and returns the recent peak of that. Unit: bytes.
    pub fn note_capacity(&self) -> u64 {
        let bytes = capacity::capacity(self.machine.log());
        self.peak_capacity.note(bytes, self.uptime_ms())
    }

    /// Whether the disk has room for offsets and metadata, which are accepted for longer than messages.
    pub fn accepts_metadata(&self) -> bool {
        self.disk.accepts_metadata(self.machine.log())
    }
}

/// Whether a quorum has confirmed exactly the term in which this node serves. A leader that was replaced and
/// then re-elected has a later term, and may not have applied yet what was acknowledged in between.
fn is_confirmed(serving: Option<u64>, confirmed: Option<u64>) -> bool {
    serving.is_some() && serving == confirmed
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quorum_that_confirms_a_later_term_confirms_nothing() {
        assert!(is_confirmed(Some(5), Some(5)));
        assert!(!is_confirmed(Some(5), Some(7)));
        assert!(!is_confirmed(Some(5), None));
        assert!(!is_confirmed(None, None));
    }
}
