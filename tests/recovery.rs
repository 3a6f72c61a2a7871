//! A stopped broker that becomes the only member of its group, with a power cut at every point. Until the recovery is
//! recorded as started, nothing has changed; until it is done, the broker does not start, and running the command again
//! finishes it. The log keeps its entries.

#![allow(
    clippy::unwrap_used,
    clippy::panic,
    reason = "a test program: whatever is not as expected ends it"
)]

use std::{
    cell::Cell,
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::Bytes;
use raftmq_replica::{
    raft::descends_from,
    survivor::{Place, Relation, Survivor},
};
use raftmq_state::{Command, PayloadBuilder};
use raftmq_store::{
    CommitLog, Disk, EntryKind, FORMAT_VERSION, Identity, LogConfig, LogId, NewEntry, StoredEntry,
    check_recovered, forget_formation, read_formation, write_formation,
};
use raftmq_tests::sim::{
    disk::{Change, SimDisk},
    image::{Crash, Standing, sectors},
};

const ROOT: &str = "/data";
const GROUP: &str = r#"{"configs":[[1,2,3]],"nodes":{"1":"a:1","2":"b:1","3":"c:1"}}"#;
const TERM: u64 = 4;

/// Small segments, so that the log ends in a later one than the first.
fn place() -> Place {
    let log = LogConfig {
        segment_bytes: 4096,
        preallocate_bytes: 0,
        ..LogConfig::new(Path::new(ROOT).join("commitlog"))
    };
    Place {
        root: PathBuf::from(ROOT),
        log,
    }
}

fn log_of(disk: &SimDisk) -> Arc<CommitLog> {
    CommitLog::open(Arc::new(disk.clone()), place().log, None)
        .unwrap()
        .0
}

fn entries(disk: &SimDisk) -> Vec<StoredEntry> {
    log_of(disk).read(0, u64::MAX, u64::MAX).unwrap()
}

/// Returns the disk of a member of a group of three, with `count` entries of the last term.
fn member(count: u64, text: &str) -> SimDisk {
    let disk = SimDisk::default();
    let identity = Identity {
        cluster: "cluster".into(),
        group: "group".into(),
        node_id: 1,
        incarnation: "old".into(),
        format_version: FORMAT_VERSION,
    };
    Identity::open_or_create(&disk, Path::new(ROOT), &identity, "", true).unwrap();
    write_formation(&disk, Path::new(ROOT), "first").unwrap();
    let log = log_of(&disk);
    let entry = |index: u64, kind, payload| NewEntry {
        id: LogId {
            term: if index == 0 { 0 } else { TERM },
            node: 0,
            index,
        },
        kind,
        count: 1,
        payload,
    };
    let members = Bytes::from_static(GROUP.as_bytes());
    let mut all = vec![entry(0, EntryKind::Membership, members)];
    all.extend((1..=count).map(|index| {
        let mut payload = PayloadBuilder::new(index);
        let command = Command::PutKv {
            namespace: "test".into(),
            key: index.to_string(),
            value: text.repeat(40),
        };
        payload.push(&command.encode());
        entry(index, EntryKind::Normal, payload.finish())
    }));
    log.append(all, Box::new(|done| done.unwrap())).unwrap();
    log.flush().unwrap();
    disk
}

fn open(disk: &SimDisk) -> Survivor {
    Survivor::open(Arc::new(disk.clone()), place()).unwrap()
}

fn continue_alone(disk: &SimDisk) {
    let names = Cell::new(0);
    let fresh = || {
        names.set(names.get() + 1);
        format!("new-{}", names.get())
    };
    open(disk).continue_alone("a:1", fresh).unwrap();
}

/// Whether the node has become the only member. Checks that its log is intact in either case.
fn is_alone(disk: &SimDisk, before: &[StoredEntry]) -> bool {
    let incarnation = open(disk).remains().identity.incarnation.clone();
    let formation = read_formation(disk, Path::new(ROOT)).unwrap().unwrap();
    let found = entries(disk);
    assert_eq!(found[..before.len()], *before, "the log has what it had");
    let survivor = open(disk);
    let voters = &survivor.remains().voters;
    if voters.len() == 3 {
        assert_eq!((&*incarnation, &*formation), ("old", "first"));
        assert_eq!(found.len(), before.len());
        return false;
    }
    let [only] = &voters[..] else {
        panic!("{voters:?}");
    };
    assert_eq!((only.id, &only.address), (1, &"a:1".to_owned()));
    assert_eq!(
        only.incarnation, incarnation,
        "the membership names this disk"
    );
    assert_ne!(incarnation, "old");
    assert_ne!(formation, "first");
    let told = found
        .iter()
        .rev()
        .find(|entry| entry.kind == EntryKind::Normal);
    let told = String::from_utf8_lossy(&told.unwrap().payload).into_owned();
    assert!(told.contains(&formation), "the log tells where it went on");
    assert!(found.last().unwrap().id.term > TERM);
    true
}

fn crashes(number: usize, change: &Change) -> Vec<Crash> {
    let mut found = vec![Crash::Kept, Crash::Lost];
    if let Change::Write(_, offset, bytes) = change {
        let torn = (1..sectors(*offset, bytes.len())).take(4);
        found.extend(torn.map(|at| Crash::Torn { at, end: false }));
    }
    found.extend((0..4).map(|seed| Crash::Some(number as u64 * 4 + seed)));
    found
}

#[test]
fn a_power_cut_at_any_point_leaves_a_member_or_a_recovery_that_can_be_finished() {
    let disk = member(40, "text");
    let before = entries(&disk);
    let (disk, mut standing) = Standing::settled(disk.files());
    continue_alone(&disk);
    assert!(is_alone(&disk, &before));
    let (mut members, mut interrupted, mut done) = (0, 0, 0);
    for (number, change) in disk.changes().iter().enumerate() {
        standing.apply(change);
        for crash in crashes(number, change) {
            let left = standing.after(crash, change);
            if check_recovered(&left, Path::new(ROOT)).is_err() {
                interrupted += 1;
            } else if is_alone(&left, &before) {
                done += 1;
                continue;
            } else {
                members += 1;
            }
            continue_alone(&left);
            check_recovered(&left, Path::new(ROOT)).unwrap();
            assert!(is_alone(&left, &before), "{crash:?} after change {number}");
        }
    }
    println!("{members} disks of a member, {interrupted} half way, {done} done");
    assert!(members > 0 && interrupted > 0 && done > 0);
}

#[test]
fn a_log_of_which_all_entries_are_purged_goes_on() {
    let disk = member(40, "text");
    let log = log_of(&disk);
    log.purge_upto(log.last_id().unwrap()).unwrap();
    drop(log);
    continue_alone(&disk);
    assert_eq!(log_of(&disk).last_id().unwrap().index, 42);
    assert_eq!(open(&disk).remains().voters.len(), 1);
}

#[test]
fn a_survivor_that_has_not_saved_its_formation_id_takes_it_from_its_log() {
    let disk = member(3, "text");
    forget_formation(&disk, Path::new(ROOT)).unwrap();
    assert_eq!(open(&disk).remains().formation, None);
    let mut payload = PayloadBuilder::new(4);
    payload.push(&Command::put_formation("first".into()).encode());
    let log = log_of(&disk);
    let entry = NewEntry {
        id: LogId {
            index: 4,
            ..log.last_id().unwrap()
        },
        kind: EntryKind::Normal,
        count: 1,
        payload: payload.finish(),
    };
    log.append(vec![entry], Box::new(|done| done.unwrap()))
        .unwrap();
    log.flush().unwrap();
    drop(log);
    continue_alone(&disk);
    let formation = read_formation(&disk, Path::new(ROOT)).unwrap().unwrap();
    assert!(descends_from(&formation, "first"), "{formation}");
}

#[test]
fn what_was_there_before_is_kept_beside() {
    let disk = member(40, "text");
    let before = disk.files();
    continue_alone(&disk);
    let saved = Path::new(ROOT).join("before-recovery-40");
    let names = disk.list(&saved).unwrap();
    for (path, content) in before {
        let Some(name) = path.file_name().and_then(|name| name.to_str()) else {
            panic!("{}", path.display());
        };
        let now = disk.files().into_iter().find(|(now, _)| *now == path);
        if now.is_some_and(|(_, now)| now == content) {
            continue;
        }
        assert!(
            names.iter().any(|saved| saved == name),
            "{name} has changed"
        );
        let copies = disk.files().into_iter();
        let copy = copies
            .into_iter()
            .find(|(copy, _)| *copy == saved.join(name));
        assert_eq!(copy.unwrap().1, content, "{name}");
    }
}

#[test]
fn the_more_complete_log_is_told_from_one_that_has_less_and_from_one_that_went_another_way() {
    let survivor = open(&member(20, "text"));
    let relation = |disk: &SimDisk| survivor.compare(open(disk).remains()).unwrap();
    assert_eq!(relation(&member(20, "text")), Relation::Contained);
    assert_eq!(relation(&member(7, "text")), Relation::Contained);
    assert_eq!(relation(&member(21, "text")), Relation::MoreComplete);
    assert_eq!(relation(&member(19, "else")), Relation::Differs);
    let other = member(5, "text");
    write_formation(&other, Path::new(ROOT), "second").unwrap();
    survivor.compare(open(&other).remains()).unwrap_err();
}
