//! Properties of reading the log of a stopped broker.

use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;

use super::{DamagedRange, OfflineLog, ReadOn};
use crate::log_tests::{DIR, open};
use crate::repair_tests::{segment, whole_log};
use crate::test_disk::MemoryDisk;
use crate::{Disk, LogPosition, StoredEntry};

fn offline(disk: &MemoryDisk) -> OfflineLog {
    OfflineLog::open_on(Arc::new(disk.clone()), Path::new(DIR)).unwrap()
}

/// The indexes of whole entries, and the damaged ranges.
fn read_all(log: &mut OfflineLog, step: u64) -> (Vec<u64>, Vec<DamagedRange>) {
    let (mut indexes, mut damaged) = (Vec::new(), Vec::new());
    loop {
        let visit = |entry: super::EntryView<'_>| {
            assert!(
                entry
                    .payload
                    .iter()
                    .all(|byte| *byte == entry.id.index as u8)
            );
            indexes.push(entry.id.index);
            ControlFlow::Continue(())
        };
        match log.read_on(step, visit).unwrap() {
            ReadOn::More => {}
            ReadOn::Damaged(range) => damaged.push(range),
            ReadOn::End => return (indexes, damaged),
        }
    }
}

fn entries(whole: &MemoryDisk) -> (Vec<StoredEntry>, LogPosition) {
    let (log, ..) = open(&whole.fork(), None).unwrap();
    let entries = log.read(0, u64::MAX, u64::MAX).unwrap();
    let last = log.position_at(log.last_id().unwrap().index).unwrap();
    (entries, last)
}

#[test]
fn a_whole_log_is_read_to_its_end_however_much_at_a_time() {
    let (whole, bases) = whole_log();
    let (entries, last) = entries(&whole);
    let all: Vec<u64> = entries.iter().map(|entry| entry.id.index).collect();
    for step in [1, 700, u64::MAX] {
        let mut log = offline(&whole);
        log.expect(&last);
        assert_eq!(read_all(&mut log, step), (all.clone(), vec![]));
        assert_eq!(log.physical(), last.end_physical);
        assert_eq!(
            (log.end().last, log.segments()),
            (Some(last.id), bases.len())
        );
    }
    let mut log = offline(&whole);
    log.go_to(&last);
    assert_eq!(read_all(&mut log, u64::MAX), (vec![], vec![]));
}

#[test]
fn a_damaged_entry_is_told_and_all_others_are_read() {
    let (whole, _) = whole_log();
    let (entries, _) = entries(&whole);
    for pair in entries.windows(2) {
        let [broken, next] = pair else { continue };
        // In the header, and in the payload.
        for at in [8, 70] {
            let damaged = whole.fork();
            let mut log = offline(&whole);
            let base = log.base_of(broken.physical_offset);
            damaged.edit(&segment(base), |bytes| {
                bytes[(broken.physical_offset - base) as usize + at] ^= 1;
            });
            log = offline(&damaged);
            let (indexes, ranges) = read_all(&mut log, u64::MAX);
            let what = format!("entry {} at {at}", broken.id.index);
            assert_eq!(indexes.len(), entries.len() - 1, "{what}");
            assert!(!indexes.contains(&broken.id.index), "{what}");
            let [range] = ranges.as_slice() else {
                panic!("{what}: {ranges:?}");
            };
            assert_eq!(
                (range.from, range.to, range.is_end),
                (broken.physical_offset, next.physical_offset, false),
                "{what}"
            );
        }
    }
}

#[test]
fn entries_that_were_applied_and_are_gone_are_damage() {
    let (whole, bases) = whole_log();
    let (_, last) = entries(&whole);
    let cut = whole.fork();
    for base in &bases[2..] {
        cut.remove(&segment(*base)).unwrap();
    }
    let mut log = offline(&cut);
    log.expect(&last);
    let (indexes, ranges) = read_all(&mut log, u64::MAX);
    assert!(indexes.len() < last.id.index as usize);
    assert_eq!((ranges[0].from, ranges.len()), (bases[2], 1));
}

#[test]
fn reading_begins_with_the_segment_of_an_index() {
    let (whole, bases) = whole_log();
    let (entries, last) = entries(&whole);
    let first_index = |base: u64| {
        let first = entries.iter().find(|entry| entry.physical_offset == base);
        first.unwrap().id.index
    };
    for wanted in 0..=last.id.index + 1 {
        let mut log = offline(&whole);
        log.go_to_index(wanted).unwrap();
        let mut newest_first = bases.iter().rev().copied();
        let holding = newest_first.find(|base| first_index(*base) <= wanted);
        assert_eq!(Some(log.physical()), holding, "{wanted}");
        let (indexes, ranges) = read_all(&mut log, u64::MAX);
        assert_eq!(indexes.first().copied(), holding.map(first_index));
        assert_eq!(ranges, []);
    }
}
