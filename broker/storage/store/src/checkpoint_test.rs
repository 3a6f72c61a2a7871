//! Tests of checkpoint files.

use super::*;
use crate::test_disk::MemoryDisk;
use proptest::prelude::*;

fn checkpoint(index: u64) -> Checkpoint {
    let sections = [
        (1, Bytes::from_static(b"position")),
        (7, Bytes::from(vec![9; 5000])),
    ];
    Checkpoint {
        id: LogId {
            term: 3,
            node: 2,
            index,
        },
        sections: sections.into(),
    }
}

fn dir(disk: &MemoryDisk) -> CheckpointDir {
    CheckpointDir::open(Arc::new(disk.clone()), Path::new("/checkpoints")).unwrap()
}

fn edit(disk: &MemoryDisk, name: &str, change: impl FnOnce(&mut Vec<u8>)) {
    disk.edit(&Path::new("/checkpoints").join(name), change);
}

proptest! {
    #[test]
    fn a_checkpoint_comes_back_as_it_was(
        numbers: (u64, u64, u64),
        sections: BTreeMap<u32, Vec<u8>>,
    ) {
        let (term, node, index) = numbers;
        let sections = sections.into_iter().map(|(tag, bytes)| (tag, Bytes::from(bytes)));
        let made = Checkpoint { id: LogId { term, node, index }, sections: sections.collect() };
        prop_assert_eq!(Checkpoint::decode(made.encode()).unwrap(), made);
    }

    #[test]
    fn any_bytes_are_refused_without_a_panic(bytes: Vec<u8>) {
        prop_assert!(Checkpoint::decode(Bytes::from(bytes)).is_err());
    }

    #[test]
    fn sections_that_lie_are_refused_without_a_panic(
        at in 40usize..80,
        value: u8,
    ) {
        let mut bytes = checkpoint(1).encode().to_vec();
        prop_assume!(bytes[at] != value);
        bytes[at] = value;
        let end = bytes.len() - CRC_BYTES;
        let crc = crc32c::crc32c(&bytes[..end]);
        bytes[end..].copy_from_slice(&crc.to_le_bytes());
        // The checksum is right, so only the structure can be refused (or the content differs).
        prop_assert!(Checkpoint::decode(Bytes::from(bytes)).ok() != Some(checkpoint(1)));
    }
}

#[test]
fn every_flipped_byte_and_every_cut_is_noticed() {
    let whole = checkpoint(1).encode();
    for at in 0..whole.len() {
        let mut damaged = whole.to_vec();
        damaged[at] ^= 0x10;
        assert!(
            Checkpoint::decode(Bytes::from(damaged)).is_err(),
            "byte {at}"
        );
        assert!(
            Checkpoint::decode(whole.slice(..at)).is_err(),
            "cut at {at}"
        );
    }
}

#[test]
fn a_written_checkpoint_survives_a_crash() {
    let disk = MemoryDisk::default();
    dir(&disk).write(&checkpoint(5)).unwrap();
    disk.crash();
    assert_eq!(
        dir(&disk).newest_valid().unwrap().checkpoint,
        Some(checkpoint(5))
    );
}

#[test]
fn the_newest_whole_checkpoint_is_found_and_damaged_ones_are_reported() {
    let disk = MemoryDisk::default();
    let checkpoints = dir(&disk);
    for index in [9, 100, 20] {
        checkpoints.write(&checkpoint(index)).unwrap();
    }
    edit(&disk, "checkpoint-00000000000000000100", |bytes| {
        bytes[50] ^= 1
    });
    assert_eq!(checkpoints.list().unwrap(), [9, 20, 100]);
    let newest = checkpoints.newest_valid().unwrap();
    assert_eq!(newest.checkpoint, Some(checkpoint(20)));
    assert_eq!(
        newest
            .skipped
            .iter()
            .map(|one| one.index)
            .collect::<Vec<_>>(),
        [100]
    );
    checkpoints.remove(20).unwrap();
    assert_eq!(
        checkpoints.newest_valid().unwrap().checkpoint,
        Some(checkpoint(9))
    );
}

#[test]
fn chosen_sections_are_read_without_the_others() {
    let disk = MemoryDisk::default();
    let checkpoints = dir(&disk);
    let mut stored = checkpoint(5);
    stored.sections.insert(9, Bytes::new());
    checkpoints.write(&stored).unwrap();
    let peeked = checkpoints.peek(5, &[1, 9, 77]).unwrap();
    assert_eq!(peeked.id, stored.id);
    stored.sections.remove(&7);
    assert_eq!(peeked.sections, stored.sections);
    let name = "checkpoint-00000000000000000005";
    for at in 0..150 {
        edit(&disk, name, |bytes| bytes[at] ^= 0x10);
        // However the file is damaged, reading ends, and takes no more memory than the file has bytes.
        let _ = checkpoints.peek(5, &[1, 7, 9]);
        edit(&disk, name, |bytes| bytes[at] ^= 0x10);
    }
    edit(&disk, name, |bytes| bytes.truncate(100));
    assert!(checkpoints.peek(5, &[1]).is_err());
    assert!(checkpoints.peek(6, &[1]).is_err());
}

#[test]
fn a_checkpoint_under_a_wrong_name_is_not_used() {
    let disk = MemoryDisk::default();
    let checkpoints = dir(&disk);
    checkpoints.write(&checkpoint(5)).unwrap();
    let folder = Path::new("/checkpoints");
    disk.rename(&folder.join(name_of(5)), &folder.join(name_of(6)))
        .unwrap();
    let newest = checkpoints.newest_valid().unwrap();
    assert!(newest.checkpoint.is_none());
    assert_eq!(newest.skipped.len(), 1);
}

#[test]
fn an_interrupted_write_leaves_nothing_behind() {
    let disk = MemoryDisk::default();
    let checkpoints = dir(&disk);
    disk.fail_writes(true);
    assert!(checkpoints.write(&checkpoint(5)).is_err());
    disk.fail_writes(false);
    assert!(disk.list(Path::new("/checkpoints")).unwrap().is_empty());
    // The power fails between the write and the rename.
    disk.stop_after(Some(2));
    assert!(checkpoints.write(&checkpoint(5)).is_err());
    disk.stop_after(None);
    assert!(!disk.list(Path::new("/checkpoints")).unwrap().is_empty());
    assert!(dir(&disk).list().unwrap().is_empty());
    assert!(disk.list(Path::new("/checkpoints")).unwrap().is_empty());
}

#[test]
fn a_large_checkpoint_is_synced_in_parts() {
    let disk = MemoryDisk::default();
    let mut large = checkpoint(5);
    large.sections.insert(9, vec![3; 2 << 20].into());
    dir(&disk).write(&large).unwrap();
    assert_eq!(disk.syncs(), 3);
    disk.crash();
    assert!(dir(&disk).read(5).unwrap() == large);
}
