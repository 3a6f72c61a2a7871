//! Tests of the vote file.

use super::*;
use crate::test_disk::MemoryDisk;

fn open(disk: &MemoryDisk) -> Result<VoteFile, StoreError> {
    VoteFile::open(disk, Path::new("/data"), true)
}

#[test]
fn a_saved_vote_survives_a_crash_and_the_loss_of_either_copy() {
    for rotten in 0..2 {
        let disk = MemoryDisk::default();
        let mut file = open(&disk).unwrap();
        file.save_vote(b"term 1").unwrap();
        file.save_vote(b"term 2").unwrap();
        disk.crash();
        disk.edit(Path::new("/data/vote"), |bytes| {
            bytes[rotten * 4096 + 20] ^= 1
        });
        assert_eq!(open(&disk).unwrap().vote(), Some(&b"term 2"[..]));
    }
}

#[test]
fn a_copy_that_cannot_be_read_costs_nothing_and_is_written_again() {
    let path = Path::new("/data/vote");
    for block in 0..6 {
        let disk = MemoryDisk::default();
        let mut file = open(&disk).unwrap();
        let marks = Marks {
            start_physical: 7,
            ..Marks::default()
        };
        file.save_vote(b"term 1").unwrap();
        file.save_hints(Hints::default()).unwrap();
        file.save_marks(marks).unwrap();
        disk.lose_sector(path, block);
        let mut file = open(&disk).unwrap();
        assert_eq!((file.vote(), file.marks()), (Some(&b"term 1"[..]), marks));
        file.save_vote(b"term 2").unwrap();
        file.save_hints(Hints::default()).unwrap();
        file.save_marks(marks).unwrap();
        assert_eq!(open(&disk).unwrap().vote(), Some(&b"term 2"[..]));
    }
}

#[test]
fn a_save_begins_with_the_copy_that_is_damaged() {
    let path = Path::new("/data/vote");
    for rotten in 0..2 {
        let disk = MemoryDisk::default();
        open(&disk).unwrap().save_vote(b"term 1").unwrap();
        disk.edit(path, |bytes| bytes[rotten * 4096 + 20] ^= 1);
        let mut file = open(&disk).unwrap();
        // A part of the first write arrives, then the power is gone.
        let before = disk.content(path);
        disk.stop_after(Some(1));
        file.save_vote(b"term 2").unwrap_err();
        disk.stop_after(None);
        let written = disk.content(path);
        let blocks = written.chunks(4096).zip(before.chunks(4096));
        for (number, _) in blocks.enumerate().filter(|(_, (new, old))| new != old) {
            disk.edit(path, |bytes| bytes[number * 4096 + 8..][..100].fill(7));
        }
        assert_eq!(open(&disk).unwrap().vote(), Some(&b"term 1"[..]));
    }
}

#[test]
fn a_torn_save_leaves_the_vote_before() {
    let disk = MemoryDisk::default();
    let mut file = open(&disk).unwrap();
    file.save_vote(b"term 1").unwrap();
    // Sequence 2 goes to slot 0 first; half of it arrives.
    disk.edit(Path::new("/data/vote"), |bytes| bytes[8..300].fill(7));
    assert_eq!(open(&disk).unwrap().vote(), Some(&b"term 1"[..]));
}

#[test]
fn a_lost_vote_is_an_error_not_a_fresh_start() {
    let disk = MemoryDisk::default();
    open(&disk).unwrap().save_vote(b"term 1").unwrap();
    disk.edit(Path::new("/data/vote"), |bytes| {
        bytes[20] ^= 1;
        bytes[4096 + 20] ^= 1;
    });
    assert!(matches!(open(&disk), Err(StoreError::Corrupt { .. })));
    disk.remove(Path::new("/data/vote")).unwrap();
    let missing = VoteFile::open(&disk, Path::new("/data"), false);
    assert!(matches!(missing, Err(StoreError::Corrupt { .. })));
}

#[test]
fn hints_torn_in_every_block_that_may_be_under_way_leave_the_ones_that_were_synced() {
    let synced = Hints {
        synced_physical: 100,
        ..Hints::default()
    };
    let disk = MemoryDisk::default();
    let mut file = open(&disk).unwrap();
    file.save_hints(synced).unwrap();
    let path = Path::new("/data/vote");
    let durable = disk.content(path);
    for synced_physical in [200, 300, 400] {
        file.write_hints(Hints {
            synced_physical,
            ..synced
        })
        .unwrap();
    }
    let written = disk.content(path);
    let blocks = written.chunks(4096).zip(durable.chunks(4096));
    for (number, _) in blocks.enumerate().filter(|(_, (new, old))| new != old) {
        disk.edit(path, |bytes| bytes[number * 4096 + 8..][..100].fill(7));
    }
    assert_ne!(disk.content(path), written, "some hint was written");
    assert_eq!(open(&disk).unwrap().hints(), synced);
}

#[test]
fn hints_are_never_under_way_in_both_slots_whatever_comes_after_what() {
    let path = Path::new("/data/vote");
    let hints = |synced_physical| Hints {
        synced_physical,
        ..Hints::default()
    };
    // 0: lazy, 1: synced, 2: saved, 3: the process is killed, and another one opens the file and
    // saves what it finds.
    for order in 0..256 {
        let disk = MemoryDisk::default();
        let mut file = open(&disk).unwrap();
        let mut durable = (hints(0), disk.content(path));
        for at in 0..4 {
            let next = hints(100 * (at + 1));
            match (order >> (2 * at)) & 3 {
                0 => file.write_hints(next).unwrap(),
                1 => file.sync_hints(next).unwrap(),
                2 => file.save_hints(next).unwrap(),
                _ => {
                    file = open(&disk).unwrap();
                    file.save_hints(file.hints()).unwrap();
                }
            }
            if (order >> (2 * at)) & 3 > 0 {
                durable = (file.hints(), disk.content(path));
            }
            // A write that may not be synced yet is torn.
            let torn = disk.fork();
            let written = disk.content(path);
            for (number, (new, old)) in
                (written.chunks(4096).zip(durable.1.chunks(4096))).enumerate()
            {
                if new != old {
                    torn.edit(path, |bytes| bytes[number * 4096 + 8..][..100].fill(7));
                }
            }
            assert_eq!(open(&torn).unwrap().hints(), durable.0, "{order} {at}");
        }
    }
}

#[test]
fn marks_and_hints_come_back() {
    let disk = MemoryDisk::default();
    let id = LogId {
        term: 2,
        node: 3,
        index: 4,
    };
    let marks = Marks {
        purged: Some(id),
        start_physical: 99,
        start_crc: 7,
        resetting: true,
        guarded: true,
    };
    let hints = Hints {
        committed: Some(id),
        synced_physical: 200,
        unsynced_bytes_max: 4096,
    };
    let mut file = open(&disk).unwrap();
    assert_eq!((file.marks(), file.hints()), Default::default());
    file.save_marks(marks).unwrap();
    file.write_hints(Hints::default()).unwrap();
    file.write_hints(hints).unwrap();
    let file = open(&disk).unwrap();
    assert_eq!((file.marks(), file.hints()), (marks, hints));
}
