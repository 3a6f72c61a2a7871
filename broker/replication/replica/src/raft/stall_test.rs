//! Raft's core waits for the disk while its timers go on. They must not fill its queue, which would be a deadlock.

use std::{collections::BTreeMap, io, path::Path, sync::Arc, time::Duration};

use openraft::{
    Config, LogState, OptionalSend, Raft, ServerState, SnapshotPolicy,
    storage::{IOFlushed, RaftLogStorage},
};
use raftmq_simulated_disk::disk::SimDisk;
use raftmq_state::State;
use raftmq_store::{CommitLog, Disk, LogConfig, index::QueueIndex};
use tokio::time::sleep;

use crate::{
    checkpoint::{CheckpointWriter, Checkpoints, MembershipRecord},
    long_poll::LongPoll,
    machine::Machine,
    metrics::Metrics,
    net::memory::MemoryNet,
    raft::{
        log_store::{LogStore, SnapshotBoundary, storage_error},
        machine::{RaftMachine, RaftMachineParts, SnapshotTarget},
        peer::Local,
        transport::Transport,
        types::{Entry, LogId, PeerNode, TypeConfig, Vote},
    },
};

/// How long the disk stalls whenever a vote is saved.
const STALL: Duration = Duration::from_secs(600);
/// Fewer than there are heartbeats in that time.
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
        id: 1,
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
async fn raft_goes_on_after_its_disk_has_stood_still_for_minutes() {
    let raft = start().await;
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
