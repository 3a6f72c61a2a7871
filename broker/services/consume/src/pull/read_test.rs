//! Tests for reads of pulls.

use raftmq_simulated_disk::disk::SimDisk;
use raftmq_state::State;
use raftmq_store::{CommitLog, Disk, EntryKind, LogConfig, LogId, NewEntry, index::QueueIndex};

use super::*;

fn unit(physical_offset: u64, size: u32) -> (u64, IndexUnit) {
    (
        0,
        IndexUnit {
            physical_offset,
            size,
            tags_code: 0,
            store_timestamp_ms: 0,
        },
    )
}

#[test]
fn an_empty_queue_moves_only_consumers_that_are_somewhere_else() {
    assert_eq!(Status::NoMessageInQueue.outcome(0), Outcome::AtEnd);
    assert_eq!(Status::NoMessageInQueue.outcome(7), Outcome::Moved);
    assert_eq!(Status::OffsetOverflowOne.outcome(7), Outcome::AtEnd);
    assert_eq!(Status::OffsetOverflowBadly.outcome(7), Outcome::Moved);
}

#[test]
fn records_of_several_entries_are_copied_with_their_places() {
    let disk: Arc<dyn Disk> = Arc::new(SimDisk::default());
    let config = LogConfig {
        preallocate_bytes: 0,
        ..LogConfig::new("/log")
    };
    let (log, ..) = CommitLog::open(disk, config, None).unwrap();
    let entry = |(index, mark): (u64, u8)| NewEntry {
        id: LogId {
            term: 1,
            node: 0,
            index,
        },
        kind: EntryKind::Normal,
        count: 2,
        payload: (0..=u8::MAX).map(|at| at ^ mark).collect(),
    };
    let entries = (0..).zip([0, 1, 2]).map(entry).collect();
    log.append(entries, Box::new(|_| ())).unwrap();
    let (mut chosen, mut copied) = (Vec::new(), Vec::new());
    for entry in log.read(0, 3, u64::MAX).unwrap() {
        for (at, distance) in [(0, 0), (150, 150)] {
            let (_, unit) = unit(entry.payload_physical() + distance, 100);
            let queue_offset = 7 + chosen.len() as u64;
            let mut record = entry.payload[at..at + 100].to_vec();
            patch_queue_offset(&mut record, queue_offset);
            patch_physical_offset(&mut record, unit.physical_offset);
            copied.extend(record);
            chosen.push((queue_offset, unit));
        }
    }
    let index = QueueIndex::open(Arc::new(SimDisk::default()), "/index".as_ref(), None).unwrap();
    let machine = Machine::new(
        State::new(),
        Arc::new(index),
        Arc::clone(&log),
        Arc::default(),
        0,
    );
    let mut reader = CachedReader::new(&log, LOAD_BYTES_MAX);
    for cached in 0..=chosen.len() {
        let (first, rest) = chosen.split_at(cached);
        let mut body = BytesMut::new();
        assert_eq!(copy_cached(&mut reader, first, &mut body), cached);
        assert_eq!(copy_records(&machine, 0, rest, body).unwrap(), copied);
    }
    // Nothing is copied from behind a record that is not at hand.
    chosen[2].1.physical_offset = log.max_physical();
    let mut body = BytesMut::new();
    assert_eq!(copy_cached(&mut reader, &chosen, &mut body), 2);
    assert_eq!(body, copied[..200]);
}
