//! Runs Raft's clock only while an election may be due.
//!
//! The clock puts a tick into the queue of the core every 15 ms, which would be most of the work of an idle broker. A
//! leader needs ticks only for its heartbeats, which are triggered from here instead. A follower needs none for the
//! shortest election timeout after a heartbeat. The leader's lease does not add to that, since a handover ends it.
//!
//! The clock also stops while the core waits for the disk or for the state machine. Both send messages to that queue
//! too, for example that a vote is saved. Once the queue is full, each of them waits until the core takes something
//! out of it, and the core waits too: a deadlock. A disk that stalls for a minute is enough.

use std::{pin::pin, time::Duration};

use openraft::{
    Raft, ServerState, async_runtime::watch::WatchReceiver, errors::Fatal,
    metrics::RaftServerMetrics,
};
use tokio::time::timeout;

use super::{machine::RaftMachine, pulse::Pulse, types::TypeConfig};

/// Silence of the core after which its clock is stopped. That is 5,000 ticks at most.
const SILENCE_MAX: Duration = Duration::from_secs(5);
/// Pause between two checks that the core answers, while the clock runs.
const CHECK_PAUSE: Duration = Duration::from_secs(1);

/// What a node needs time for.
#[derive(Debug, PartialEq, Eq)]
enum Need {
    Heartbeats,
    NothingFor(Duration),
    Ticks,
}

/// Starts and stops the clock until Raft stops. `heard` beats with the heartbeats of another leader.
pub(super) async fn control(
    raft: Raft<TypeConfig, RaftMachine>,
    heard: Pulse,
) -> Result<(), Fatal<TypeConfig>> {
    let heartbeat = Duration::from_millis(raft.config().heartbeat_interval);
    let rest = Duration::from_millis(raft.config().election_timeout_min);
    let (mut server, mut runs) = (raft.server_metrics(), true);
    loop {
        let rest_left = rest.checked_sub(heard.age()).filter(|_| heard.has_beaten());
        let need = need_of(&server.borrow_and_update(), rest_left);
        if runs != (need == Need::Ticks) {
            runs = !runs;
            raft.runtime_config().tick(runs);
        }
        let pause = match need {
            Need::Heartbeats => {
                raft.trigger().heartbeat().await?;
                // Triggers must not gather in front of a core that waits.
                raft.with_raft_state(|_| ()).await?;
                heartbeat
            }
            Need::NothingFor(pause) => pause,
            Need::Ticks => {
                hold_while_silent(&raft).await?;
                CHECK_PAUSE
            }
        };
        if let Ok(Err(_)) = timeout(pause, server.changed()).await {
            return Ok(());
        }
    }
}

fn need_of(server: &RaftServerMetrics<TypeConfig>, rest_left: Option<Duration>) -> Need {
    if server.state == ServerState::Leader {
        return Need::Heartbeats;
    }
    // The only voter stands for election at the next tick, whatever it has heard.
    let follows = server
        .current_leader
        .is_some_and(|leader| leader != server.id)
        && server
            .membership_config
            .voter_ids()
            .any(|voter| voter != server.id);
    match rest_left {
        Some(left) if follows && !left.is_zero() => Need::NothingFor(left),
        _ => Need::Ticks,
    }
}

/// Waits until the core answers, and stops the running clock meanwhile if that takes long.
async fn hold_while_silent(raft: &Raft<TypeConfig, RaftMachine>) -> Result<(), Fatal<TypeConfig>> {
    let mut answer = pin!(raft.with_raft_state(|_| ()));
    if let Ok(answered) = timeout(SILENCE_MAX, answer.as_mut()).await {
        return answered;
    }
    raft.runtime_config().tick(false);
    let answered = answer.await;
    raft.runtime_config().tick(true);
    answered
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeMap, io, path::Path, sync::Arc};

    use openraft::{
        Config, LogState, OptionalSend, SnapshotPolicy,
        storage::{IOFlushed, RaftLogStorage},
    };
    use raftmq_simulated_disk::disk::SimDisk;
    use raftmq_state::State;
    use raftmq_store::{CommitLog, Disk, LogConfig, index::QueueIndex};
    use tokio::time::sleep;

    use super::*;
    use crate::{
        checkpoint::{CheckpointWriter, Checkpoints, MembershipRecord},
        long_poll::LongPoll,
        machine::Machine,
        metrics::Metrics,
        net::memory::MemoryNet,
        raft::{
            log_store::{LogStore, SnapshotBoundary, storage_error},
            machine::{RaftMachineParts, SnapshotTarget},
            peer::Local,
            transport::Transport,
            types::{Entry, LogId, Membership, PeerNode, StoredMembership, Vote},
        },
    };

    /// How long the disk stalls whenever a vote is saved.
    const STALL: Duration = Duration::from_secs(600);
    /// Fewer than there are ticks in that time.
    const QUEUE: u64 = 4096;

    /// A log on a disk that stalls for a while. Its flusher does not run.
    struct StalledLog {
        store: LogStore,
        log: Arc<CommitLog>,
    }

    impl RaftLogStorage<TypeConfig> for StalledLog {
        type LogReader = LogStore;

        async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, io::Error> {
            self.store.get_log_state().await
        }

        async fn get_log_reader(&mut self) -> LogStore {
            self.store.get_log_reader().await
        }

        async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
            sleep(STALL).await;
            self.store.save_vote(vote).await
        }

        async fn append<I>(
            &mut self,
            entries: I,
            callback: IOFlushed<TypeConfig>,
        ) -> Result<(), io::Error>
        where
            I: IntoIterator<Item = Entry> + OptionalSend,
            I::IntoIter: OptionalSend,
        {
            self.store.append(entries, callback).await?;
            self.log.flush().map_err(storage_error)
        }

        async fn truncate_after(&mut self, last: Option<LogId>) -> Result<(), io::Error> {
            self.store.truncate_after(last).await
        }

        async fn purge(&mut self, upto: LogId) -> Result<(), io::Error> {
            self.store.purge(upto).await
        }
    }

    /// A node with an empty log.
    async fn start() -> Raft<TypeConfig, RaftMachine> {
        let disk: Arc<dyn Disk> = Arc::new(SimDisk::default());
        let config = LogConfig {
            preallocate_bytes: 0,
            ..LogConfig::new("/log")
        };
        let (log, ..) = CommitLog::open(Arc::clone(&disk), config, None).unwrap();
        let queues = QueueIndex::open(Arc::clone(&disk), Path::new("/queue"), None).unwrap();
        let queues = Arc::new(queues);
        let checkpoints = Arc::new(Checkpoints::open(disk, Path::new("/checkpoint")).unwrap());
        let long_poll = Arc::new(LongPoll::default());
        let writer = CheckpointWriter::start(
            Arc::clone(&checkpoints),
            Arc::clone(&log),
            Arc::clone(&queues),
        );
        let boundary = SnapshotBoundary::default();
        let machine = RaftMachine::new(RaftMachineParts {
            machine: Arc::new(Machine::new(
                State::new(),
                queues,
                Arc::clone(&log),
                long_poll,
                0,
            )),
            checkpoints,
            writer,
            snapshot_target: SnapshotTarget::default(),
            boundary: Arc::clone(&boundary),
            applied: None,
            membership: MembershipRecord::default(),
            checkpoint_physical: 0,
            metrics: Arc::new(Metrics::new()),
        });
        let store = StalledLog {
            store: LogStore::new(Arc::clone(&log), boundary, 1),
            log,
        };
        let config = Config {
            heartbeat_interval: 75,
            election_timeout_min: 225,
            election_timeout_max: 375,
            snapshot_policy: SnapshotPolicy::Never,
            notification_channel_size: Some(QUEUE),
            ..Config::default()
        };
        let network = Transport::on(MemoryNet::default(), Local::of_test(1));
        let started = Raft::new(1, Arc::new(config), network, store, machine.unwrap());
        Box::pin(started).await.unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn the_clock_rests_only_while_no_election_can_be_due() {
        let mut server = start().await.server_metrics().borrow_watched().clone();
        let left = Duration::from_millis(300);
        for (leader, voters, rest_left, need) in [
            (Some(2), 3, Some(left), Need::NothingFor(left)),
            (Some(2), 3, Some(Duration::ZERO), Need::Ticks),
            (Some(2), 3, None, Need::Ticks),
            (Some(2), 1, Some(left), Need::Ticks),
            (Some(1), 3, Some(left), Need::Ticks),
            (None, 3, Some(left), Need::Ticks),
        ] {
            let members = Membership::new_with_defaults(vec![(1..=voters).collect()], 1..=3);
            server.membership_config = Arc::new(StoredMembership::new(None, members));
            server.current_leader = leader;
            assert_eq!(need_of(&server, rest_left), need, "{leader:?} of {voters}");
        }
        server.state = ServerState::Leader;
        assert_eq!(need_of(&server, Some(left)), Need::Heartbeats);
    }

    #[tokio::test(start_paused = true)]
    async fn raft_goes_on_after_its_disk_has_stood_still_for_minutes() {
        let raft = start().await;
        tokio::spawn(control(raft.clone(), Pulse::new()));
        let node = PeerNode {
            address: "here:1".into(),
            ..PeerNode::default()
        };
        raft.initialize(BTreeMap::from([(1, node)])).await.unwrap();
        // It saves a vote when it stands, and another one when it is elected.
        let wait = raft.wait(Some(4 * STALL));
        let leads = wait.state(ServerState::Leader, "its own vote is enough");
        leads.await.unwrap();
        raft.shutdown().await.unwrap();
    }
}
