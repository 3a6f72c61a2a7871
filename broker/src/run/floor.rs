//! Stops a start before its first write, if `raftFeatureLevelMax` holds the data below the level from which this release
//! serves. The earlier release then still opens the data folder.

use std::{io, ops::ControlFlow, sync::Arc};

use raftmq_config::BrokerConfig;
use raftmq_host::process::blocking;
use raftmq_maintenance::membership::levels::held_below_floor;
use raftmq_replica::{checkpoint::restore, layout::checkpoint_folder};
use raftmq_state::{
    Command, decode_payload,
    level::{LEVEL_FLOOR, LEVEL_MIN},
};
use raftmq_store::{
    Disk, EntryKind, EntryView, OfflineLog, ReadOn, StoreError, checkpoint::CheckpointDir, has_log,
};

use super::RunError;

/// Bytes of the log that are read at a time.
const STEP_BYTES: u64 = 4 << 20;

pub(super) async fn check(config: &BrokerConfig, disk: &Arc<dyn Disk>) -> Result<(), RunError> {
    let allowed = config.raft.feature_level_max;
    if allowed >= LEVEL_FLOOR {
        return Ok(());
    }
    let path = config.store_root.clone();
    let config = config.clone();
    let disk = Arc::clone(disk);
    let level = blocking(move || stored_level(&config, disk))
        .await
        .map_err(io::Error::other)?;
    let level = level.map_err(|source| RunError::Store { path, source })?;
    if let Some(reason) = level.and_then(|level| held_below_floor(level, allowed)) {
        return Err(RunError::Level(reason));
    }
    tracing::warn!(
        "raftFeatureLevelMax={allowed} counts as {LEVEL_FLOOR}, the lowest feature level at which this release serves"
    );
    Ok(())
}

/// Returns the level at the end of the log, or any level from the floor on if it is there. Returns `None` for a folder without
/// data, and for a damaged log, whose level the leader checks after the repair.
fn stored_level(config: &BrokerConfig, disk: Arc<dyn Disk>) -> Result<Option<u8>, StoreError> {
    if !has_log(&*disk, &config.store_commitlog)? {
        return Ok(None);
    }
    let checkpoints =
        CheckpointDir::of_existing(Arc::clone(&disk), &checkpoint_folder(&config.store_root));
    let mut newest_first = checkpoints.list()?.into_iter().rev();
    let newest = newest_first.find_map(|index| restore(&checkpoints.read(index).ok()?).ok());
    let mut log = OfflineLog::open_on(disk, &config.store_commitlog)?;
    let mut level = None;
    if let Some(newest) = newest {
        let is_new =
            newest.state.level() == LEVEL_MIN && newest.state.topics.iter().next().is_none();
        level = (!is_new).then(|| newest.state.level());
        log.go_to(&newest.position);
    }
    while level < Some(LEVEL_FLOOR) {
        let read = log.read_on(STEP_BYTES, |entry| {
            level = level.max(level_of(&entry));
            ControlFlow::Continue(())
        });
        match read? {
            ReadOn::More => {}
            ReadOn::End => break,
            ReadOn::Damaged(_) => return Ok(None),
        }
    }
    Ok(level)
}

/// Returns the level that a log with this entry has at least; `None` if a group that is not set up yet may have the entry.
fn level_of(entry: &EntryView<'_>) -> Option<u8> {
    if entry.kind != EntryKind::Normal {
        return None;
    }
    let (_, commands) = decode_payload(&bytes::Bytes::copy_from_slice(entry.payload)).ok()?;
    let levels = commands
        .into_iter()
        .filter_map(|(_, command)| match command {
            Command::RaiseLevel { level } => Some(level),
            // The formation id comes before the first level.
            Command::PutKv { .. } => None,
            _ => Some(LEVEL_MIN),
        });
    levels.max()
}
