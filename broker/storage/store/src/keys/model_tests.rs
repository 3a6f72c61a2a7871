//! The key index against a plain list, with arbitrary keys.

use proptest::prelude::*;

use super::tests::{TINY, id};
use super::*;
use crate::test_disk::MemoryDisk;

#[derive(Debug, Clone)]
enum Step {
    /// An entry of this size in bytes, with messages that have these keys.
    Entry {
        keys: Vec<Vec<u32>>,
        bytes: u64,
    },
    Merge,
    /// Purges this share (of 100) of the present entries.
    Purge {
        percent: u64,
    },
    /// A power cut and a restart.
    Reopen,
}

fn step() -> impl Strategy<Value = Step> {
    let key = prop_oneof![3 => 0..4u32, 1 => u32::MAX - 1..=u32::MAX, 1 => any::<u32>()];
    let message = proptest::collection::vec(key, 0..4);
    let messages = proptest::collection::vec(message, 0..60);
    prop_oneof![
        20 => (messages, 1..1u64 << 20).prop_map(|(keys, bytes)| Step::Entry { keys, bytes }),
        2 => Just(Step::Merge),
        1 => (0..=60u64).prop_map(|percent| Step::Purge { percent }),
        2 => Just(Step::Reopen),
    ]
}

type Entry = (Covered, Vec<KeyUnit>);

struct Pair {
    disk: MemoryDisk,
    index: KeyIndex,
    log: Vec<Entry>,
    first: u64,
}

const LIMITS: KeyLimits = KeyLimits {
    memory_units: 50,
    log_bytes: 4 << 20,
    run_units_max: 500,
    ..TINY
};

fn open(disk: &MemoryDisk, first: u64) -> KeyIndex {
    let disk = Arc::new(disk.clone());
    KeyIndex::open(disk, Path::new("/keys"), LIMITS, first, |last| {
        last == id(last.index)
    })
    .unwrap()
}

impl Pair {
    fn take(&mut self, step: Step) {
        match step {
            Step::Entry { keys, bytes } => {
                let index = self.log.len() as u64;
                let begin = self.log.last().map_or(0, |(covered, _)| covered.end);
                let mut units = Vec::new();
                for (number, keys) in (0..).zip(&keys) {
                    let address = begin + 64 + number * bytes;
                    units.extend(keys.iter().map(|hash| KeyUnit {
                        hash: *hash,
                        address,
                    }));
                }
                let covered = Covered {
                    first_index: index,
                    last: id(index),
                    begin,
                    end: begin + 64 + keys.len() as u64 * bytes,
                    oldest_ms: index,
                    newest_ms: index,
                    newest_message: 0,
                };
                self.log.push((covered, units));
                self.build();
            }
            Step::Merge => {
                while self
                    .index
                    .merge_step(self.log[self.first as usize].0.begin)
                    .unwrap()
                {}
            }
            Step::Purge { percent } => {
                self.first += (self.log.len() as u64 - 1 - self.first) * percent / 100;
                self.index.purge(self.first).unwrap();
            }
            Step::Reopen => {
                self.disk.crash();
                self.index = open(&self.disk, self.first);
                self.build();
            }
        }
    }

    fn build(&self) {
        for (covered, units) in &self.log[self.index.next_index() as usize..] {
            self.index.add(*covered, units).unwrap();
        }
    }

    fn check(&self, hash: u32) {
        let min = self.log[self.first as usize].0.begin;
        let units = self.log[self.first as usize..]
            .iter()
            .flat_map(|(_, units)| units);
        let mut expected: Vec<u64> = units
            .filter(|unit| unit.hash == hash)
            .map(|unit| unit.address)
            .collect();
        expected.dedup();
        expected.reverse();
        let mut found = Vec::new();
        loop {
            let below = found.last().copied().unwrap_or(u64::MAX);
            let more = self.index.before(hash, below, 0).unwrap();
            if more.is_empty() {
                break;
            }
            found.extend(more);
        }
        // Purged messages may remain for a while.
        found.retain(|address| *address >= min);
        assert_eq!(found, expected, "hash {hash}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(40) })]

    #[test]
    fn it_holds_what_a_list_holds(steps in proptest::collection::vec(step(), 1..50)) {
        let disk = MemoryDisk::default();
        let index = open(&disk, 0);
        let mut pair = Pair { disk, index, log: Vec::new(), first: 0 };
        pair.take(Step::Entry { keys: vec![vec![1]], bytes: 100 });
        for step in steps {
            pair.take(step);
            for hash in [0, 1, 3, u32::MAX] {
                pair.check(hash);
            }
        }
        let others: Vec<u32> = pair.log.iter().flat_map(|(_, units)| units).map(|unit| unit.hash).collect();
        for hash in others.iter().step_by(17) {
            pair.check(*hash);
        }
    }
}
