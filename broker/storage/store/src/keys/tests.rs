//! The key index by itself: files, damage, power cuts.

use super::format::PAGE_BYTES;
use super::*;
use crate::test_disk::MemoryDisk;

const DIR: &str = "/keys";

/// So small that runs are constantly written and merged.
pub(super) const TINY: KeyLimits = KeyLimits {
    memory_units: 2_000,
    log_bytes: 1 << 30,
    runs_per_merge: 4,
    run_units_max: 40_000,
};

/// An entry of the pretended log: 100 messages with two keys each, one of them that of all.
pub(super) const COMMON: u32 = 7;
const MESSAGES: u64 = 100;
const ENTRY_BYTES: u64 = MESSAGES * 300 + 64;

pub(super) fn id(index: u64) -> LogId {
    LogId {
        term: 1 + index / 50,
        node: 1,
        index,
    }
}

fn entry(index: u64) -> (Covered, Vec<KeyUnit>) {
    let begin = index * ENTRY_BYTES;
    let addresses = (0..MESSAGES).map(|message| begin + 64 + message * 300);
    let units = addresses.flat_map(|address| {
        [
            KeyUnit {
                hash: own_hash(address),
                address,
            },
            KeyUnit {
                hash: COMMON,
                address,
            },
        ]
    });
    let covered = Covered {
        first_index: index,
        last: id(index),
        begin,
        end: begin + ENTRY_BYTES,
        oldest_ms: 1_000 + index,
        newest_ms: 1_000 + index,
        newest_message: begin + ENTRY_BYTES - 300,
    };
    (covered, units.collect())
}

fn own_hash(address: u64) -> u32 {
    crc32c::crc32c(&address.to_le_bytes())
}

fn open(disk: &MemoryDisk, first_index: u64) -> KeyIndex {
    open_until(disk, first_index, u64::MAX)
}

fn open_until(disk: &MemoryDisk, first_index: u64, end: u64) -> KeyIndex {
    let has = |last: LogId| last.index < end && last == id(last.index);
    let disk = Arc::new(disk.clone());
    KeyIndex::open(disk, Path::new(DIR), TINY, first_index, has).unwrap()
}

/// Continues where the index ends, as the builder does.
fn build(index: &KeyIndex, until: u64) {
    while index.next_index() < until {
        let (covered, units) = entry(index.next_index());
        index.add(covered, &units).unwrap();
    }
}

fn all_before(index: &KeyIndex, hash: u32) -> Vec<u64> {
    let mut all: Vec<u64> = Vec::new();
    loop {
        let below = all.last().copied().unwrap_or(u64::MAX);
        let found = index.before(hash, below, 0).unwrap();
        if found.is_empty() {
            return all;
        }
        all.extend(found);
    }
}

fn check(index: &KeyIndex, entries: Range<u64>) {
    let messages = entries.flat_map(|index| entry(index).1);
    let mut expected: Vec<u64> = messages
        .filter(|unit| unit.hash == COMMON)
        .map(|unit| unit.address)
        .collect();
    expected.reverse();
    assert_eq!(all_before(index, COMMON), expected);
    for address in expected.iter().step_by(37) {
        assert!(all_before(index, own_hash(*address)).contains(address));
    }
}

fn files(disk: &MemoryDisk) -> Vec<String> {
    disk.list(Path::new(DIR)).unwrap()
}

#[test]
fn finds_keys_in_memory_in_runs_and_after_merges() {
    let disk = MemoryDisk::default();
    let index = open(&disk, 0);
    build(&index, 95);
    check(&index, 0..95);
    let runs = files(&disk).len();
    while index.merge_step(0).unwrap() {}
    assert!(files(&disk).len() < runs / 2);
    check(&index, 0..95);
    assert_eq!(index.newest(), (1_094, 95 * ENTRY_BYTES - 300));
    assert_eq!(index.addresses().end, 95 * ENTRY_BYTES);
    assert!(all_before(&index, 0xdead_beef).is_empty());
    // Older runs are left out.
    let newest = index.before(COMMON, 50 * ENTRY_BYTES, 2_000).unwrap();
    assert!(newest.is_empty());
}

#[test]
fn a_start_goes_on_where_the_files_end() {
    let disk = MemoryDisk::default();
    build(&open(&disk, 0), 95);
    disk.crash();
    let index = open(&disk, 0);
    assert_eq!(index.next_index(), 90);
    build(&index, 95);
    check(&index, 0..95);
}

#[test]
fn what_the_log_purged_goes_with_its_files() {
    let disk = MemoryDisk::default();
    let index = open(&disk, 0);
    build(&index, 95);
    index.purge(25).unwrap();
    assert_eq!(files(&disk).len(), 7);
    check(&index, 20..95);
    let index = open(&disk, 45);
    assert_eq!(index.next_index(), 90);
    assert_eq!(files(&disk).len(), 5);
    // A snapshot was installed: the log begins after everything in the index.
    index.purge(200).unwrap();
    assert_eq!((files(&disk).len(), index.next_index()), (0, 200));
    build(&index, 230);
    check(&index, 200..230);
}

#[test]
fn a_run_of_an_end_that_the_log_lost_is_not_used() {
    let disk = MemoryDisk::default();
    build(&open(&disk, 0), 95);
    let index = open_until(&disk, 0, 75);
    assert_eq!(index.next_index(), 70);
    assert_eq!(files(&disk).len(), 7);
}

#[test]
fn damage_is_found_and_built_anew() {
    let disk = MemoryDisk::default();
    build(&open(&disk, 0), 95);
    let pages = disk.content(&Path::new(DIR).join(&files(&disk)[3])).len() / PAGE_BYTES;
    assert!(pages >= 4, "header, blocks, directory");
    for page in 0..pages {
        let disk = disk.fork();
        let index = open(&disk, 0);
        build(&index, 95);
        let damaged = Path::new(DIR).join(&files(&disk)[3]);
        disk.edit(&damaged, |bytes| bytes[page * PAGE_BYTES + 99] ^= 1);
        if page > 0 {
            let units = (30..40).flat_map(|index| entry(index).1);
            let found = units.map(|unit| index.before(unit.hash, unit.address + 1, 0));
            let errors: Vec<StoreError> = found.filter_map(Result::err).collect();
            assert!(!errors.is_empty() && errors.iter().all(StoreError::is_corrupt));
            assert!(index.repair().unwrap());
            assert_eq!(index.next_index(), 30);
            build(&index, 95);
            check(&index, 0..95);
            assert!(!index.repair().unwrap());
        }
        disk.edit(&damaged, |bytes| bytes[40] ^= 1);
        let index = open(&disk, 0);
        assert_eq!(index.next_index(), 30);
        build(&index, 95);
        check(&index, 0..95);
    }
}

#[test]
fn a_damaged_run_is_not_merged() {
    let disk = MemoryDisk::default();
    let index = open(&disk, 0);
    build(&index, 95);
    let damaged = Path::new(DIR).join(&files(&disk)[1]);
    disk.edit(&damaged, |bytes| bytes[PAGE_BYTES + 99] ^= 1);
    assert!(index.merge_step(0).is_err());
    assert!(index.repair().unwrap());
    build(&index, 95);
    while index.merge_step(0).unwrap() {}
    check(&index, 0..95);
}

#[test]
fn a_full_disk_loses_nothing() {
    let disk = MemoryDisk::default();
    let index = open(&disk, 0);
    build(&index, 10);
    disk.fail_writes(true);
    let (covered, units) = entry(10);
    assert!(index.add(covered, &units).unwrap_err().is_out_of_space());
    assert_eq!(index.next_index(), 10);
    assert!(files(&disk).is_empty());
    check(&index, 0..10);
    disk.fail_writes(false);
    build(&index, 95);
    check(&index, 0..95);
}

/// Cuts the power at each single change of the disk while runs are written, merged and purged.
#[test]
fn every_power_cut_leaves_an_index_that_can_go_on() {
    let work = |disk: &MemoryDisk| -> Result<(), StoreError> {
        let index = open(disk, 0);
        for index_of_entry in 0..95 {
            let (covered, units) = entry(index_of_entry);
            index.add(covered, &units)?;
            if index_of_entry % 25 == 0 {
                while index.merge_step(0)? {}
            }
            if index_of_entry == 70 {
                index.purge(45)?;
            }
        }
        Ok(())
    };
    let mut changes = 0;
    loop {
        let disk = MemoryDisk::default();
        disk.stop_after(Some(changes));
        let done = work(&disk);
        disk.stop_after(None);
        disk.crash();
        let index = open(&disk, 45);
        build(&index, 95);
        let found = all_before(&index, COMMON);
        let expected = (95 - 45) * MESSAGES as usize;
        let newer = found.iter().filter(|found| **found >= 45 * ENTRY_BYTES);
        assert_eq!(newer.count(), expected, "after {changes} changes");
        if done.is_ok() {
            break;
        }
        changes += 1;
    }
    assert!(changes > 40, "only {changes} changes");
}
