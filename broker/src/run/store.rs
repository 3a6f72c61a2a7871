//! Opens the data folder.

use std::{io, path::Path, sync::Arc, time::Duration};

use raftmq_config::{BrokerConfig, FlushDiskType, GroupFormation};
use raftmq_host::process::{self, random_id};
use raftmq_replica::{
    checkpoint::{Checkpoints, MembershipRecord, Restored},
    layout::{checkpoint_folder, index_folder},
    raft::{NoteFormation, is_recovered},
    survivor::first_formation,
};
use raftmq_state::State;
use raftmq_store::{
    CommitLog, Disk, FORMAT_VERSION, FlushPolicy, Flusher, Identity, LogConfig, LogId, LogPosition,
    Preallocator, StoreError, check_recovered, forget_formation, index::QueueIndex, note_log,
    read_formation, write_formation,
};

use super::RunError;

/// The opened data folder.
pub(super) struct Opened {
    /// Distinguishes this disk from another one with the same node id.
    pub(super) incarnation: String,
    /// Formation id of the log, if it is known before the log is applied.
    pub(super) formation: Option<String>,
    pub(super) log: Arc<CommitLog>,
    pub(super) index: Arc<QueueIndex>,
    pub(super) checkpoints: Arc<Checkpoints>,
    pub(super) state: State,
    pub(super) applied: Option<LogId>,
    pub(super) membership: MembershipRecord,
    pub(super) checkpoint_physical: u64,
    pub(super) last_store_timestamp_ms: u64,
    pub(super) flusher: Flusher,
    pub(super) preallocator: Preallocator,
}

pub(super) fn open_store(config: &BrokerConfig, disk: Arc<dyn Disk>) -> Result<Opened, RunError> {
    let root = config.store_root.clone();
    open_folders(config, disk, &root).map_err(|source| RunError::Store { path: root, source })
}

/// Contents of the data folder that are read before the log is opened.
pub(super) struct Folder {
    pub(super) identity: Identity,
    /// Formation id of the log, if it was saved.
    pub(super) formation: Option<String>,
    pub(super) restored: Option<Restored>,
    /// Position from which the log is verified.
    pub(super) position: Option<LogPosition>,
    pub(super) log_config: LogConfig,
    pub(super) checkpoints: Arc<Checkpoints>,
}

/// Takes the node id from the data folder. With `raftFormGroup=admin` the id of a folder that has a log wins
/// over the configured one: the administrator assigns ids to empty folders only, and reads the others from
/// them. The same holds without `dLegerPeers`, where a slave has its own id and may become a master later.
pub(super) async fn adopt_folder_id(
    config: &mut BrokerConfig,
    disk: &Arc<dyn Disk>,
) -> Result<(), RunError> {
    if config.raft.formation != GroupFormation::Admin && config.enable_dledger_commit_log {
        return Ok(());
    }
    let (root, log, disk) = (
        config.store_root.clone(),
        config.store_commitlog.clone(),
        Arc::clone(disk),
    );
    let found = process::blocking(move || {
        let identity = Identity::read(&*disk, &root)?;
        let has_log = raftmq_store::has_log(&*disk, &log)?;
        Ok::<_, StoreError>(identity.filter(|_| has_log))
    });
    let in_folder = |source| RunError::Store {
        path: config.store_root.clone(),
        source,
    };
    let found = found
        .await
        .map_err(|error| RunError::Serve(io::Error::other(error)))?
        .map_err(in_folder)?;
    if let Some(found) = found.filter(|found| found.node_id != config.raft.self_id) {
        let (configured, node) = (config.raft.self_id, found.node_id);
        if config.enable_dledger_commit_log {
            tracing::warn!(
                configured,
                node,
                "the data folder belongs to another node id, which takes precedence"
            );
        }
        config.raft.adopt_id(node);
    }
    Ok(())
}

/// Reads the identity of the data folder and its newest checkpoint.
pub(super) fn read_folder(
    config: &BrokerConfig,
    disk: &Arc<dyn Disk>,
) -> Result<Folder, StoreError> {
    let root = &config.store_root;
    check_recovered(&**disk, root)?;
    let expected = Identity {
        cluster: config.cluster_name.clone(),
        group: config.raft.group.clone(),
        node_id: config.raft.self_id,
        incarnation: String::new(),
        format_version: FORMAT_VERSION,
    };
    let has_log = raftmq_store::has_log(&**disk, &config.store_commitlog)?;
    let identity = Identity::open_or_create(&**disk, root, &expected, &random_id(), has_log)?;
    let formation = if has_log {
        read_formation(&**disk, root)?
    } else {
        // Otherwise a later start would take it for the formation id of the new log.
        forget_formation(&**disk, root)?;
        None
    };
    let checkpoints = Arc::new(Checkpoints::open(
        Arc::clone(disk),
        &checkpoint_folder(root),
    )?);
    let restored = checkpoints.newest()?;
    let position = match &restored {
        Some(restored) => checkpoints.verified_position(restored),
        None => None,
    };
    Ok(Folder {
        identity,
        formation,
        restored,
        position,
        log_config: log_config(config).fitted_to(&**disk),
        checkpoints,
    })
}

/// Returns a function that saves the formation id in the data folder.
pub(super) fn note_formation(config: &BrokerConfig, disk: &Arc<dyn Disk>) -> NoteFormation {
    let (disk, root) = (Arc::clone(disk), config.store_root.clone());
    Arc::new(move |formation: &str| write_formation(&*disk, &root, formation))
}

/// Returns the log settings of a broker.
pub(super) fn log_config(config: &BrokerConfig) -> LogConfig {
    LogConfig {
        segment_bytes: config.log.segment_bytes,
        tail_bytes: config.log.tail_bytes,
        preallocate_bytes: config.log.preallocate_bytes,
        flush: match config.log.flush {
            FlushDiskType::SyncFlush => FlushPolicy::Sync,
            FlushDiskType::AsyncFlush => FlushPolicy::Async {
                interval: Duration::from_millis(config.log.flush_interval_ms),
            },
        },
        now: || tokio::time::Instant::now().into_std(),
        ..LogConfig::new(&config.store_commitlog)
    }
}

fn open_folders(
    config: &BrokerConfig,
    disk: Arc<dyn Disk>,
    root: &Path,
) -> Result<Opened, StoreError> {
    let Folder {
        identity,
        formation,
        restored,
        position,
        log_config,
        checkpoints,
    } = read_folder(config, &disk)?;
    let (log, flusher, preallocator, report) =
        CommitLog::open(Arc::clone(&disk), log_config, position.as_ref())?;
    tracing::info!(
        segments = report.segments,
        scanned_entries = report.scanned_entries,
        scanned_bytes = report.scanned_bytes,
        end_physical = report.end_physical,
        last_index = report.last_id.map(|id| id.index),
        cut_at = report.cut.as_ref().map(|cut| cut.physical_offset),
        cut_because = report.cut.as_ref().map(|cut| cut.reason.as_str()),
        "opened the log"
    );
    if restored.is_none() {
        check_own_log(&log, formation.as_deref())?;
    }
    note_log(&*disk, root)?;
    let (index, restored) = open_index(&disk, root, &log, (&checkpoints, restored))?;
    if let Some(position) = &position {
        verify_replayed(&log, restored.as_ref(), position)?;
    }
    index.set_min_physical(log.min_physical());
    let last_store_timestamp_ms = restored
        .as_ref()
        .map_or(0, |restored| restored.last_store_timestamp_ms);
    let (state, applied, membership, checkpoint_physical) = match restored {
        Some(restored) => {
            let physical = restored.position.end_physical;
            (
                restored.state,
                Some(restored.id),
                restored.membership,
                physical,
            )
        }
        None => (
            State::new(),
            None,
            MembershipRecord::default(),
            log.min_physical(),
        ),
    };
    Ok(Opened {
        incarnation: identity.incarnation,
        formation,
        log,
        index: Arc::new(index),
        checkpoints,
        state,
        applied,
        membership,
        checkpoint_physical,
        last_store_timestamp_ms,
        flusher,
        preallocator,
    })
}

/// Refuses the log of another group. Needed only until the first checkpoint, which fits no other log.
fn check_own_log(log: &CommitLog, formation: Option<&str>) -> Result<(), StoreError> {
    // A recovered log begins with an earlier id.
    let Some(own) = formation.filter(|own| !is_recovered(own)) else {
        return Ok(());
    };
    if first_formation(log)?.is_none_or(|first| first == own) {
        return Ok(());
    }
    Err(StoreError::Identity(format!(
        "the log in {} belongs to another group; mount the right volume, or correct storePathCommitLog",
        log.config().dir.display()
    )))
}

/// Verifies the entries up to `position` that Raft will apply again, which happens only for a rebuild. Opening the log
/// has verified those behind it. Damage must show now: if the peers have purged it, only a repair before Raft starts
/// can move the beginning of the log past it.
fn verify_replayed(
    log: &CommitLog,
    restored: Option<&Restored>,
    position: &LogPosition,
) -> Result<(), StoreError> {
    /// Bytes of entries in memory at a time.
    const STEP_BYTES: u64 = 4 << 20;
    let mut next = restored.map_or(0, |restored| restored.id.index + 1);
    while next <= position.id.index {
        let entries = log.read(next, position.id.index + 1, STEP_BYTES)?;
        let Some(last) = entries.last() else { break };
        next = last.id.index + 1;
    }
    Ok(())
}

/// Opens the consume queue that belongs to the restored checkpoint. If it is damaged, or there is no such
/// checkpoint at or after the start of the log, state and consume queue are rebuilt from the log: from the very
/// beginning, or from the checkpoint at the start of the log.
fn open_index(
    disk: &Arc<dyn Disk>,
    root: &Path,
    log: &CommitLog,
    (checkpoints, restored): (&Checkpoints, Option<Restored>),
) -> Result<(QueueIndex, Option<Restored>), StoreError> {
    let dir = index_folder(root);
    let mut stored = None;
    if let Some(restored) = restored {
        move_to_installed(log, &restored)?;
        let purged = log.purged_id();
        if purged.is_none_or(|purged| purged.index <= restored.id.index) {
            match QueueIndex::open(Arc::clone(disk), &dir, restored.index_manifest.as_deref()) {
                Ok(index) => return Ok((index, Some(restored))),
                Err(error) => {
                    tracing::warn!(%error, "the consume queue is damaged; rebuilding it from the log");
                }
            }
        }
        stored = restored.index_manifest;
    }
    let begin_anew = || QueueIndex::begin_anew(Arc::clone(disk), &dir, stored.as_deref());
    let Some(purged) = log.purged_id() else {
        return Ok((begin_anew()?, None));
    };
    let last = log.last_id().unwrap_or(purged);
    let beginning = checkpoints.oldest_whole(purged.index..=last.index, |_| true);
    let Some((checkpoint, restored)) = beginning else {
        return Err(StoreError::NoCheckpoint {
            purged: purged.to_string(),
            physical_offset: log.min_physical(),
        });
    };
    tracing::warn!(
        index = restored.id.index,
        "starting from the checkpoint at the beginning of the log"
    );
    let index = begin_anew()?;
    checkpoints.adopt(checkpoint, &restored, &index)?;
    Ok((index, Some(restored)))
}

/// Moves the log to an installed snapshot, if the process ended between the two steps. Raft would have done
/// this next.
fn move_to_installed(log: &CommitLog, restored: &Restored) -> Result<(), StoreError> {
    let behind = |last: LogId| last.index < restored.id.index;
    if restored.installed && log.last_id().is_none_or(behind) {
        let position = &restored.position;
        tracing::info!(
            index = restored.id.index,
            "moving the log to the installed snapshot"
        );
        log.reset(position.id, position.end_physical, position.crc)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use raftmq_config::HostInfo;
    use raftmq_replica::checkpoint::Job;
    use raftmq_store::{EntryKind, NewEntry, RealDisk};

    use super::*;

    fn open(dir: &Path) -> Opened {
        try_open(dir).unwrap()
    }

    fn try_open(dir: &Path) -> Result<Opened, RunError> {
        let text = format!(
            "storePathRootDir={}\ncommitLogPreallocateBytes=0\n",
            dir.display()
        );
        let host_info = HostInfo {
            home: dir.to_owned(),
            host_name: "machine".to_owned(),
            local_ip: "127.0.0.1".to_owned(),
        };
        let (config, _) = BrokerConfig::parse_in(&text, "broker.conf", &host_info).unwrap();
        open_store(&config, Arc::new(RealDisk))
    }

    fn append(opened: &Opened, count: u64) {
        let next = opened.log.last_id().map_or(0, |last| last.index + 1);
        let entries = (next..next + count).map(|index| NewEntry {
            id: LogId {
                term: 1,
                node: 0,
                index,
            },
            kind: EntryKind::Normal,
            count: 1,
            payload: Bytes::from_static(&[7; 100]),
        });
        opened
            .log
            .append(entries.collect(), Box::new(|_| ()))
            .unwrap();
        opened.log.flush().unwrap();
    }

    fn write_checkpoint(opened: &Opened, roll: bool) {
        let job = Job {
            id: opened.log.last_id().unwrap(),
            state: State::new().encode(),
            membership: MembershipRecord::default(),
            index: opened.index.freeze(),
            last_store_timestamp_ms: 1,
            roll,
        };
        opened
            .checkpoints
            .write(job, &opened.log, &opened.index)
            .unwrap();
    }

    /// Stores the checkpoint of another node, as the apply task does with a snapshot. Raft then moves the log
    /// there.
    fn install(opened: &Opened, other: &Opened, index: u64) {
        let snapshot = other.checkpoints.read(index).unwrap();
        opened.index.clear();
        opened.index.begin_queue(7, 500);
        let manifest = opened.index.write_frozen(&opened.index.freeze()).unwrap();
        opened
            .checkpoints
            .install(snapshot, manifest.unwrap())
            .unwrap();
    }

    #[test]
    fn a_restart_between_the_install_of_a_snapshot_and_the_move_of_the_log_moves_it() {
        let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let [own, other] = dirs.each_ref().map(|dir| open(dir.path()));
        append(&own, 5);
        write_checkpoint(&own, false);
        append(&own, 5);
        append(&other, 101);
        write_checkpoint(&other, true);
        install(&own, &other, 100);
        drop(own);
        for round in 0..3 {
            let own = open(dirs[0].path());
            assert_eq!(own.applied.unwrap().index, 100);
            assert_eq!(own.log.purged_id().unwrap().index, 100);
            assert_eq!(own.log.last_id().unwrap().index, 100 + round);
            assert_eq!(own.log.min_physical(), other.log.max_physical());
            assert_eq!(own.index.bounds(7), (500, 500));
            append(&own, 1);
        }
    }

    #[test]
    fn a_log_that_reaches_beyond_an_installed_snapshot_is_kept() {
        let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let [own, other] = dirs.each_ref().map(|dir| open(dir.path()));
        append(&own, 60);
        append(&other, 51);
        write_checkpoint(&other, true);
        install(&own, &other, 50);
        drop(own);
        let own = open(dirs[0].path());
        assert_eq!(own.applied.unwrap().index, 50);
        assert_eq!(own.log.purged_id(), None);
        assert_eq!(own.log.last_id().unwrap().index, 59);
    }

    #[test]
    fn a_new_log_did_not_begin_where_the_one_before_it_did() {
        let dir = tempfile::tempdir().unwrap();
        drop(open(dir.path()));
        write_formation(&RealDisk, dir.path(), "first").unwrap();
        assert_eq!(open(dir.path()).formation.as_deref(), Some("first"));
        let log = dir.path().join("commitlog");
        for name in RealDisk.list(&log).unwrap() {
            RealDisk.remove(&log.join(name)).unwrap();
        }
        // The second start finds a log, but no formation id was saved yet.
        for _ in 0..2 {
            assert_eq!(open(dir.path()).formation, None);
        }
    }

    #[test]
    fn a_log_that_ends_before_a_checkpoint_of_its_own_is_still_refused() {
        let dir = tempfile::tempdir().unwrap();
        let own = open(dir.path());
        append(&own, 10);
        write_checkpoint(&own, false);
        let segment = dir.path().join("commitlog").join(format!("{:020}", 0));
        drop(own);
        RealDisk.open(&segment).unwrap().set_len(500).unwrap();
        let error = try_open(dir.path()).err().unwrap().to_string();
        assert!(error.contains("the log ends before"), "{error}");
    }
}
