//! Entries with several commands, as the proposer makes them of waiting ones.

#[path = "kept_test.rs"]
mod kept;
#[path = "leader_test.rs"]
mod leader;

use std::{path::Path, sync::mpsc, thread, time::Duration};

use raftmq_remoting::{body::TopicConfig, message::MessageRecord};
use raftmq_simulated_disk::disk::SimDisk;
use raftmq_state::{Command, EncodedCommand, PayloadBuilder};
use raftmq_store::{Disk, LogConfig, LogId, index::FrozenIndex};

use self::leader::Leader;
use super::*;

/// A machine that has applied nothing.
fn machine() -> Machine {
    let disk: Arc<dyn Disk> = Arc::new(SimDisk::default());
    machine_of(&disk, None, open_log(&disk))
}

fn open_log(disk: &Arc<dyn Disk>) -> Arc<CommitLog> {
    let config = LogConfig {
        preallocate_bytes: 0,
        ..LogConfig::new("/log")
    };
    let (log, ..) = CommitLog::open(Arc::clone(disk), config, None).unwrap();
    log
}

/// A machine's part of a checkpoint: its state, and the manifest of its consume queue.
type Checkpoint = (Vec<u8>, Vec<u8>);

/// Returns a machine that starts from a checkpoint.
fn machine_of(
    disk: &Arc<dyn Disk>,
    checkpoint: Option<&Checkpoint>,
    log: Arc<CommitLog>,
) -> Machine {
    let state = checkpoint.map(|(state, _)| State::decode(state).unwrap());
    let manifest = checkpoint.map(|(_, manifest)| manifest.as_slice());
    let index = QueueIndex::open(Arc::clone(disk), Path::new("/queue"), manifest).unwrap();
    Machine::new(
        state.unwrap_or_default(),
        Arc::new(index),
        log,
        Arc::new(LongPoll::default()),
        0,
    )
}

/// Applies the commands as one entry.
fn apply(machine: &Machine, index: u64, commands: &[EncodedCommand]) -> Vec<Reply> {
    let entry = Entry {
        index,
        address: 64 + index * 10_000,
        payload: payload_of(1, commands),
    };
    entry.apply_to(machine)
}

fn payload_of(now_ms: u64, commands: &[EncodedCommand]) -> Bytes {
    let mut payload = PayloadBuilder::new(now_ms);
    commands.iter().for_each(|command| payload.push(command));
    payload.finish()
}

/// An entry of the log.
struct Entry {
    index: u64,
    /// Address of its payload.
    address: u64,
    payload: Bytes,
}

impl Entry {
    fn apply_to(&self, machine: &Machine) -> Vec<Reply> {
        let mut output = Output::default();
        let applied = machine.apply(self.index, self.address, &self.payload, &mut output);
        applied.unwrap()
    }
}

#[test]
fn a_queue_begins_where_the_log_does_while_purged_files_are_still_being_deleted() {
    let machine = machine();
    let put = Command::PutTopic {
        config: TopicConfig::new("T", 1, 6),
        only_if_absent: false,
    };
    let record = MessageRecord {
        topic: "T".to_owned(),
        ..MessageRecord::default()
    };
    let message = EncodedCommand::append_record(0, &record).unwrap();
    apply(&machine, 0, &[put.encode(), message.clone()]);
    apply(&machine, 1, &[message]);
    let purged = LogId {
        term: 0,
        node: 0,
        index: 0,
    };
    machine.log().reset(purged, 10_000, 0).unwrap();
    assert_eq!(machine.index().bounds(0), (0, 2));
    assert_eq!(machine.bounds_in_log(0), (1, 2));
}

#[test]
fn the_formation_is_not_waited_for_while_a_snapshot_replaces_the_state() {
    let machine = Arc::new(machine());
    apply(&machine, 0, &[Command::put_formation("f".into()).encode()]);
    assert_eq!(machine.formation().as_deref(), Some("f"));
    let _replacing = machine.state.write();
    let (reader, (tell, told)) = (Arc::clone(&machine), mpsc::channel());
    thread::spawn(move || tell.send(reader.formation()));
    assert_eq!(told.recv_timeout(Duration::from_secs(10)), Ok(None));
}

#[test]
fn a_topic_is_deleted_in_the_entry_that_has_its_last_message() {
    let machine = machine();
    let put = Command::PutTopic {
        config: TopicConfig::new("T", 1, 6),
        only_if_absent: false,
    };
    let delete = Command::DeleteTopic {
        topic: "T".to_owned(),
    };
    let record = MessageRecord {
        topic: "T".to_owned(),
        ..MessageRecord::default()
    };
    let message = EncodedCommand::append_record(0, &record).unwrap();
    apply(&machine, 0, &[put.encode(), message.clone()]);
    assert_eq!(machine.index().bounds(0), (0, 1));
    // A producer has sent before it learned of the deletion. The topic is created again at once.
    let replies = apply(
        &machine,
        1,
        &[message.clone(), delete.encode(), put.encode(), message],
    );
    assert!(matches!(replies[0], Reply::Appended { .. }));
    assert_eq!(
        machine.index().total_units(),
        1,
        "only the new topic has one"
    );
    assert_eq!(machine.index().bounds(0), (0, 0), "the queue is gone");
    assert_eq!(machine.index().bounds(1), (0, 1));
}

/// Two replicas of one log of commands. What one has in a single entry, the other has in one entry per command.
struct Two {
    leader: Leader,
    apart: Machine,
    together: Machine,
    /// Disk of the second replica.
    disk: Arc<dyn Disk>,
    /// The checkpoint from which it would start, and the entries after it.
    stored: Option<Checkpoint>,
    since: Vec<Entry>,
    /// A checkpoint that is taken but not written: the state, the consume queue, and how many of the entries it has.
    taken: Option<(Vec<u8>, FrozenIndex, usize)>,
    /// Where the next entry begins.
    index: u64,
    address: u64,
    /// Numbers of all queues that have existed.
    queues: BTreeSet<u32>,
}

impl Two {
    fn new(seed: u64) -> Self {
        let disk: Arc<dyn Disk> = Arc::new(SimDisk::default());
        let mut two = Self {
            leader: Leader::new(seed),
            apart: machine(),
            together: machine_of(&disk, None, open_log(&disk)),
            disk,
            stored: None,
            since: Vec::new(),
            taken: None,
            index: 0,
            address: 64,
            queues: BTreeSet::new(),
        };
        two.apply(&Leader::first_commands());
        two.leader.look(&two.apart);
        two
    }

    fn apply(&mut self, commands: &[Command]) {
        let encoded: Vec<EncodedCommand> = commands.iter().map(Command::encode).collect();
        let now_ms = self.leader.now_ms;
        let (mut address, mut replies) = (self.address, Vec::new());
        for command in &encoded {
            let entry = Entry {
                index: self.index,
                address,
                payload: payload_of(now_ms, std::slice::from_ref(command)),
            };
            replies.extend(entry.apply_to(&self.apart));
            // So that each message has the same address as in the other log.
            address += command.len() as u64;
            self.index += 1;
        }
        let entry = Entry {
            index: self.index - 1,
            address: self.address,
            payload: payload_of(now_ms, &encoded),
        };
        assert_eq!(entry.apply_to(&self.together), replies, "{commands:?}");
        self.since.push(entry);
        self.address = address + 100;
    }

    /// Does what a replica does besides applying entries.
    fn tidy(&mut self) {
        let index = self.together.index();
        match self.leader.random.below(8) {
            0 | 1 if self.taken.is_none() => {
                let state = self.together.state().encode();
                self.taken = Some((state, index.freeze(), self.since.len()));
            }
            2..=4 => {
                if let Some((state, frozen, entries)) = self.taken.take() {
                    let manifest = index.write_frozen(&frozen).unwrap().unwrap();
                    index.retire(&[&manifest]).unwrap();
                    self.stored = Some((state, manifest));
                    self.since.drain(..entries);
                }
            }
            5 => while index.merge_step().unwrap() {},
            6 => {
                self.taken = None;
                let log = Arc::clone(self.together.log());
                self.together = machine_of(&self.disk, self.stored.as_ref(), log);
                for entry in &self.since {
                    entry.apply_to(&self.together);
                }
            }
            _ => {}
        }
    }

    fn check(&mut self) {
        let state = self.apart.state();
        assert_eq!(*self.together.state(), *state);
        // A state that a checkpoint cannot have would end every replica at its next start.
        assert_eq!(State::decode(&state.encode()).as_ref(), Ok(&*state));
        let queues = state.topics.iter().flat_map(|topic| &topic.queues);
        self.queues.extend(queues.map(|queue| queue.number));
        for queue in &self.queues {
            let [apart, together] = [&self.apart, &self.together].map(|machine| {
                let (min, max) = machine.index().bounds(*queue);
                let units = machine.index().read(*queue, min, usize::MAX);
                (min, max, units.unwrap())
            });
            assert_eq!(together, apart, "queue {queue}");
        }
    }
}

/// Any commands that may meet in an entry, composed by a leader that knew nothing of the others, and anything
/// that a replica does in between: checkpoints, merges, starts.
#[test]
fn commands_do_the_same_in_one_entry_as_in_many() {
    for seed in 0..40 {
        let mut two = Two::new(seed);
        for _ in 0..80 {
            if two.leader.random.once_in(3) {
                two.leader.look(&two.apart);
            }
            let count = 1 + two.leader.random.below(8);
            let commands: Vec<Command> = (0..count).map(|_| two.leader.command()).collect();
            two.apply(&commands);
            two.leader.now_ms += two.leader.random.below(12);
            two.tidy();
            two.check();
        }
    }
}
