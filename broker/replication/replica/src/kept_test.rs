//! A queue with packs and a floor against a model, through purges, checkpoints and snapshots.

use proptest::{prelude::*, test_runner::RngSeed};
use raftmq_state::{
    kept::{Keep, PackedMessage, QueueName},
    level::LEVEL_RETENTION,
};

use super::*;

/// Each entry has this many addresses.
const ENTRY: u64 = 10_000;

/// The numbers are taken modulo what there is.
#[derive(Clone, Debug)]
enum Step {
    Send(u64),
    Pack(u64, u64),
    Floor(u64),
    Purge(u64),
    Restart,
    Snapshot,
}

fn step() -> impl Strategy<Value = Step> {
    let number = || 0..1_000_u64;
    prop_oneof![
        6 => number().prop_map(Step::Send),
        8 => (number(), 1..9_u64).prop_map(|(first, count)| Step::Pack(first, count)),
        1 => number().prop_map(Step::Floor),
        4 => number().prop_map(Step::Purge),
        2 => Just(Step::Restart),
        1 => Just(Step::Snapshot),
    ]
}

struct Model {
    disk: Arc<dyn Disk>,
    machine: Machine,
    entries: u64,
    /// The unit of each message, and the address of the entry with its newest copy.
    messages: Vec<(IndexUnit, Option<u64>)>,
    floor: u64,
    begin: u64,
}

impl Model {
    fn apply(&mut self, now_ms: u64, command: EncodedCommand) -> (u64, Reply) {
        let (index, address) = (self.entries, self.entries * ENTRY);
        self.entries += 1;
        let payload = payload_of(now_ms, &[command]);
        (
            address,
            Entry {
                index,
                address,
                payload,
            }
            .apply_to(&self.machine)
            .remove(0),
        )
    }

    fn take(&mut self, step: &Step) {
        let record = MessageRecord {
            topic: "T".to_owned(),
            ..MessageRecord::default()
        };
        let (queue, end) = (QueueName::new("T", 0, 0), self.messages.len() as u64);
        match *step {
            Step::Send(time_ms) => {
                self.apply(
                    time_ms,
                    EncodedCommand::append_record(end.cast_signed(), &record).unwrap(),
                );
                self.messages
                    .push((self.machine.index().read(0, end, 1).unwrap()[0], None));
            }
            Step::Pack(first, count) if end > 0 => {
                let (first, mut bytes) = (first % end, bytes::BytesMut::new());
                let offsets = first as usize..end.min(first + count) as usize;
                record.encode(&mut bytes).unwrap();
                let packed = |(unit, _): &(IndexUnit, _)| {
                    PackedMessage::new(
                        unit.physical_offset,
                        unit.tags_code,
                        unit.store_timestamp_ms,
                        bytes.clone().freeze(),
                    )
                };
                let messages = self.messages[offsets.clone()].iter().map(packed).collect();
                let (address, reply) = self.apply(
                    5_000,
                    Command::Keep(Keep::Pack {
                        queue,
                        first,
                        messages,
                    })
                    .encode(),
                );
                assert_eq!(reply, Reply::Done);
                self.messages[offsets]
                    .iter_mut()
                    .for_each(|(_, copy)| *copy = Some(address));
            }
            Step::Pack(..) => {}
            Step::Floor(floor) => {
                self.floor = self.floor.max(floor % (end / 2 + 1));
                self.apply(
                    5_000,
                    Command::Keep(Keep::RaiseFloors(vec![(queue, self.floor)])).encode(),
                );
            }
            Step::Purge(entries) => {
                self.begin = (self.begin + entries % 4 * ENTRY).min(self.entries * ENTRY)
            }
            Step::Restart => {
                let index = self.machine.index();
                let manifest = index.write_frozen(&index.freeze()).unwrap().unwrap();
                let checkpoint = (self.machine.state().encode(), manifest);
                self.machine = machine_of(
                    &self.disk,
                    Some(&checkpoint),
                    Arc::clone(self.machine.log()),
                );
            }
            Step::Snapshot => {
                let state = self.machine.state().clone();
                self.machine.restore(state, 0);
                self.begin = self.entries * ENTRY;
            }
        }
        self.machine.index().set_min_physical(self.begin);
    }

    fn check(&self, time_ms: u64) {
        let (index, end) = (self.machine.index(), self.messages.len() as u64);
        let is_gone = |(unit, copy): &(IndexUnit, Option<u64>)| {
            copy.unwrap_or(unit.physical_offset) < self.begin
        };
        let first = self.floor.max(
            self.messages
                .iter()
                .rposition(is_gone)
                .map_or(0, |last| last as u64 + 1),
        );
        assert_eq!(index.bounds(0), (first, end));
        let units = Vec::from_iter(self.messages.iter().map(|(unit, _)| *unit));
        for from in 0..end {
            let wanted = if from < first {
                &[][..]
            } else {
                &units[from as usize..end.min(from + 5) as usize]
            };
            assert_eq!(index.read(0, from, 5).unwrap(), wanted, "from {from}");
        }
        for (unit, copy) in &self.messages[first as usize..] {
            let location = index.locate(unit.physical_offset).unwrap();
            assert_eq!(
                location.map(|(_, location)| location / ENTRY * ENTRY),
                *copy
            );
            assert_eq!(index.locate(unit.physical_offset + 1).unwrap(), None);
        }
        let islands = Vec::from_iter(index.islands(0, first).into_iter().flatten());
        for (offset, message) in (0..first).zip(&self.messages) {
            let wanted = (offset >= self.floor && !is_gone(message)).then_some(message.0);
            assert_eq!(index.read_anywhere(0, offset, 1).unwrap().pop(), wanted);
            assert_eq!(islands.contains(&offset), wanted.is_some());
        }
        let time_of = |offset: &u64| units[*offset as usize].store_timestamp_ms;
        let since = (first..end).find(|offset| time_of(offset) >= time_ms);
        assert_eq!(
            index.offset_by_time(0, time_ms).unwrap(),
            since.unwrap_or(end)
        );
        let until = (first..end).rfind(|offset| time_of(offset) <= time_ms);
        assert_eq!(
            index.end_by_time(0, time_ms).unwrap(),
            until.map_or(first, |last| last + 1)
        );
    }
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(12), ..ProptestConfig::with_cases(100) })]

    #[test]
    fn a_queue_has_all_messages_behind_its_floor_and_its_last_hole(
        steps in prop::collection::vec((step(), 0..1_000_u64), 1..60),
    ) {
        let disk: Arc<dyn Disk> = Arc::new(SimDisk::default());
        let machine = machine_of(&disk, None, open_log(&disk));
        let mut model = Model { disk, machine, entries: 0, messages: Vec::new(), floor: 0, begin: 0 };
        model.apply(1, Command::RaiseLevel { level: LEVEL_RETENTION }.encode());
        model.apply(1, Command::PutTopic { config: TopicConfig::new("T", 1, 6), only_if_absent: false }.encode());
        for (step, time_ms) in steps {
            model.take(&step);
            model.check(time_ms);
        }
    }
}
