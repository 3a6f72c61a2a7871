//! The due index against a sorted list.

use std::path::Path;
use std::sync::Arc;

use proptest::prelude::*;

use super::*;
use crate::test_disk::MemoryDisk;

/// So small that runs are constantly written, merged and used up.
const TINY: TimerLimits = TimerLimits {
    memory_units: 5,
    runs: 3,
    chunk_units: 3,
};

fn begin(disk: &MemoryDisk, limits: TimerLimits) -> TimerIndex {
    TimerIndex::begin(Arc::new(disk.clone()), Path::new("/timer"), limits).unwrap()
}

fn unit(due_ms: u64, physical_offset: u64) -> TimerUnit {
    TimerUnit {
        due_ms,
        physical_offset,
        size: physical_offset as u32 + 1,
    }
}

fn files(disk: &MemoryDisk) -> Vec<String> {
    disk.list(Path::new("/timer")).unwrap()
}

#[derive(Debug, Clone)]
enum Step {
    Insert(Vec<u64>),
    First {
        until_ms: u64,
        count: usize,
    },
    /// Removes up to this many of the remaining units, as a delivery does.
    Remove {
        count: usize,
    },
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        4 => proptest::collection::vec(0..40u64, 1..8).prop_map(Step::Insert),
        2 => (0..50u64, 0..30usize).prop_map(|(until_ms, count)| Step::First { until_ms, count }),
        2 => (0..20usize).prop_map(|count| Step::Remove { count }),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(300) })]

    #[test]
    fn it_holds_what_a_sorted_list_holds(steps in proptest::collection::vec(step(), 0..60)) {
        let disk = MemoryDisk::default();
        let mut index = begin(&disk, TINY);
        let mut list: Vec<TimerUnit> = Vec::new();
        let mut removed = (0, 0);
        let mut address = 100;
        for step in steps {
            match step {
                Step::Insert(dues) => {
                    let units: Vec<_> = dues
                        .into_iter()
                        .map(|due_ms| {
                            address += 1;
                            unit(due_ms, address)
                        })
                        .collect();
                    index.insert(&units).unwrap();
                    list.extend(units.iter().filter(|unit| unit.is_after(removed)));
                    list.sort();
                }
                Step::First { until_ms, count } => {
                    let first = index.first(until_ms, count).unwrap();
                    let due = list.iter().filter(|unit| unit.due_ms <= until_ms);
                    prop_assert!(first.iter().eq(due.take(count)));
                }
                Step::Remove { count } => {
                    if let Some(last) = list.get(..count).and_then(<[_]>::last) {
                        removed = (last.due_ms, last.physical_offset);
                        index.remove_through(removed).unwrap();
                        list.drain(..count);
                    }
                }
            }
            prop_assert_eq!(index.len(), list.len() as u64);
            let oldest = list.iter().map(|unit| unit.physical_offset).min();
            prop_assert_eq!(index.oldest().is_some(), oldest.is_some());
            prop_assert!(index.oldest() <= oldest);
            prop_assert!(index.memory.len() < TINY.memory_units + 8);
            prop_assert!(index.runs.len() <= TINY.runs);
            prop_assert_eq!(files(&disk).len(), index.runs.len());
        }
        prop_assert_eq!(index.first(u64::MAX, usize::MAX).unwrap(), list);
    }
}

#[test]
fn what_an_earlier_process_left_is_deleted() {
    let disk = MemoryDisk::default();
    let mut index = begin(&disk, TINY);
    for address in 0..20 {
        index.insert(&[unit(5, address)]).unwrap();
    }
    assert!(!files(&disk).is_empty());
    drop(index);
    let index = begin(&disk, TINY);
    assert!(index.is_empty() && files(&disk).is_empty());
}

#[test]
fn a_damaged_run_is_noticed() {
    for is_readable in [true, false] {
        let disk = MemoryDisk::default();
        let mut index = begin(&disk, TINY);
        for address in 0..14 {
            index.insert(&[unit(5, address)]).unwrap();
        }
        let path = Path::new("/timer").join(&files(&disk)[0]);
        // The first chunk is kept in memory.
        match is_readable {
            true => disk.edit(&path, |content| *content.last_mut().unwrap() ^= 1),
            false => disk.lose_sector(&path, 0),
        }
        assert!(matches!(
            index.first(5, 20),
            Err(StoreError::Corrupt { .. })
        ));
        let removed = index.remove_through((5, 4));
        assert!(matches!(removed, Err(StoreError::Corrupt { .. })));
    }
}

#[test]
fn a_full_disk_takes_no_more_and_loses_nothing() {
    let disk = MemoryDisk::default();
    let mut index = begin(&disk, TINY);
    let units: Vec<_> = (0..5).map(|address| unit(9 - address, address)).collect();
    index.insert(&units).unwrap();
    disk.set_available(0);
    assert!(index.insert(&[unit(1, 50)]).is_err());
    assert!(index.insert(&[unit(1, 50)]).is_err());
    assert!(files(&disk).is_empty(), "what was written is removed");
    assert_eq!(index.first(9, 9).unwrap().len(), 5);
    disk.set_available(1 << 20);
    index.insert(&[unit(1, 50)]).unwrap();
    assert_eq!(index.first(9, 9).unwrap().len(), 6);
    index.remove_through((9, 50)).unwrap();
    assert!(index.is_empty() && files(&disk).len() <= 2);
}
