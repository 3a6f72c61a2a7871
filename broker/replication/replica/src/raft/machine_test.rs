//! Snapshots when checkpoints are damaged.

use std::path::Path;

use raftmq_remoting::{body::TopicConfig, message::MessageRecord};
use raftmq_simulated_disk::disk::SimDisk;
use raftmq_state::{Command, EncodedCommand, PayloadBuilder, State};
use raftmq_store::{
    EntryKind, LogConfig, LogId as StoreLogId, NewEntry, checkpoint::Checkpoint, index::QueueIndex,
};

use super::*;
use crate::{checkpoint, long_poll::LongPoll, raft::types::log_id};

/// Index up to which the log is purged, with a checkpoint there.
const PURGED: u64 = 10;
/// Another checkpoint.
const LATER: u64 = 20;
const APPLIED: u64 = 29;

struct Node {
    disk: SimDisk,
    checkpoints: Arc<Checkpoints>,
    raft_machine: RaftMachine,
}

fn id(index: u64) -> StoreLogId {
    StoreLogId {
        term: 1,
        node: 0,
        index,
    }
}

fn job(index: u64, queues: &QueueIndex) -> Job {
    Job {
        id: id(index),
        state: State::new().encode(),
        membership: MembershipRecord::default(),
        index: queues.freeze(),
        last_store_timestamp_ms: 0,
        roll: index == PURGED,
    }
}

/// A node that has purged, and applied everything.
fn node() -> Node {
    let disk = SimDisk::default();
    let shared: Arc<dyn raftmq_store::Disk> = Arc::new(disk.clone());
    let config = LogConfig {
        preallocate_bytes: 0,
        ..LogConfig::new("/log")
    };
    let (log, ..) = CommitLog::open(Arc::clone(&shared), config, None).unwrap();
    let entry = |index| NewEntry {
        id: id(index),
        kind: EntryKind::Blank,
        count: 0,
        payload: Bytes::new(),
    };
    log.append((0..=APPLIED).map(entry).collect(), Box::new(|_| ()))
        .unwrap();
    log.flush().unwrap();
    let queues =
        Arc::new(QueueIndex::open(Arc::clone(&shared), Path::new("/queue"), None).unwrap());
    let checkpoints = Checkpoints::open(Arc::clone(&shared), Path::new("/checkpoint")).unwrap();
    for index in [PURGED, LATER] {
        checkpoints
            .write(job(index, &queues), &log, &queues)
            .unwrap();
    }
    log.purge_upto(id(PURGED)).unwrap();
    let checkpoints = Arc::new(checkpoints);
    let long_poll = Arc::new(LongPoll::default());
    let machine = Machine::new(State::new(), Arc::clone(&queues), log, long_poll, 0);
    let machine = Arc::new(machine);
    let writer =
        CheckpointWriter::start(Arc::clone(&checkpoints), Arc::clone(machine.log()), queues);
    let raft_machine = RaftMachine::new(RaftMachineParts {
        id: 1,
        snapshot_target: SnapshotTarget::begin(machine.log(), &checkpoints, Some(id(APPLIED))),
        machine,
        checkpoints: Arc::clone(&checkpoints),
        writer,
        boundary: SnapshotBoundary::default(),
        applied: Some(log_id(id(APPLIED))),
        membership: MembershipRecord::default(),
        checkpoint_physical: 0,
        metrics: Arc::new(Metrics::new()),
    });
    Node {
        disk,
        checkpoints,
        raft_machine: raft_machine.unwrap(),
    }
}

impl Node {
    fn flip(&self, index: u64) {
        let path = format!("/checkpoint/checkpoint-{index:020}");
        assert!(self.disk.flip_bit(Path::new(&path), 60, 1));
    }

    /// Returns the index of the snapshot for a follower.
    async fn snapshot(&mut self) -> u64 {
        let snapshot = self.raft_machine.get_current_snapshot().await.unwrap();
        let snapshot = snapshot.unwrap();
        let found = Checkpoint::decode(snapshot.snapshot.bytes).unwrap();
        let restored = checkpoint::restore(&found).unwrap();
        assert_eq!(snapshot.meta.last_log_id, Some(log_id(restored.id)));
        let log = &self.raft_machine.log;
        let position = log.position_at(restored.id.index).unwrap();
        let found = (restored.position.end_physical, restored.position.crc);
        assert_eq!(found, (position.end_physical, position.crc));
        restored.id.index
    }
}

#[tokio::test]
async fn a_damaged_checkpoint_is_replaced_by_another_or_by_the_state_in_memory() {
    let mut node = node();
    assert_eq!(node.snapshot().await, PURGED);
    assert!(!node.checkpoints.needs_replacement());
    node.flip(PURGED);
    assert_eq!(node.snapshot().await, LATER);
    // Another checkpoint is to be taken in its place.
    assert!(node.checkpoints.needs_replacement());
    let mut builder = node.raft_machine.get_snapshot_builder().await;
    let built = builder.build_snapshot().await.unwrap();
    assert_eq!(built.meta.last_log_id, Some(log_id(id(LATER))));
    node.flip(LATER);
    assert_eq!(node.snapshot().await, APPLIED);
}

/// Retention uses this time, on each replica.
#[tokio::test]
async fn the_newest_message_is_not_of_next_year_for_a_year_after_a_clock_was_ahead() {
    const YEAR: u64 = 365 * 86_400_000;
    let node = node();
    let machine = &node.raft_machine.machine;
    let stored_at = |index: u64, store_timestamp_ms| {
        let put = Command::PutTopic {
            config: TopicConfig::new("T", 1, 6),
            only_if_absent: true,
        };
        let record = MessageRecord {
            topic: "T".to_owned(),
            ..MessageRecord::default()
        };
        let mut payload = PayloadBuilder::new(store_timestamp_ms);
        payload.push(&put.encode());
        payload.push(&EncodedCommand::append_record(0, &record).unwrap());
        let applied = machine.apply(
            index,
            index * 4_096,
            &payload.finish(),
            &mut Output::default(),
        );
        assert_eq!(applied.unwrap().len(), 2);
        machine.last_store_timestamp_ms()
    };
    let now = 1_700_000_000_000;
    assert_eq!(stored_at(1, now), now);
    assert_eq!(stored_at(2, now - 2), now, "another leader's clock");
    assert_eq!(stored_at(3, now + YEAR), now + YEAR);
    assert_eq!(stored_at(4, now + 5), now + 5);
}

#[tokio::test]
async fn the_scrub_finds_a_damaged_checkpoint() {
    let node = node();
    assert_eq!(node.checkpoints.indexes(), [PURGED, LATER]);
    assert!(node.checkpoints.scrub(LATER).is_some_and(|bytes| bytes > 0));
    node.flip(LATER);
    assert_eq!(node.checkpoints.scrub(LATER), None);
    assert_eq!(node.checkpoints.indexes(), [PURGED]);
    assert!(node.checkpoints.needs_replacement());
    // One that is gone is not damaged.
    assert_eq!(node.checkpoints.scrub(LATER), Some(0));
}

#[tokio::test]
async fn the_snapshot_never_moves_back_to_what_a_later_one_has_replaced() {
    let mut node = node();
    let target = node.raft_machine.snapshot_target.clone();
    assert_eq!(target.get(), PURGED);
    let log = &node.raft_machine.log;
    let position = raftmq_store::LogPosition {
        id: id(100),
        end_physical: log.max_physical() + 1000,
        crc: 7,
        term_starts: vec![id(0)],
    };
    let content = (State::new().encode(), &MembershipRecord::default(), 0);
    let sent = pieces_of(&checkpoint_at(&position, content)).unwrap();
    let sent = snapshot_of(sent).unwrap();
    let installed = node
        .raft_machine
        .install_snapshot(&sent.meta, sent.snapshot);
    installed.await.unwrap();
    // A purge that had chosen its point earlier.
    target.raise(LATER);
    assert_eq!(target.get(), 100);
}
