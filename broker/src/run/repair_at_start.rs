//! Opens the data folder, and repairs a damaged log from its peers first. During the repair the node stays
//! out of its group: Raft is not started, and the node neither votes, acknowledges nor serves. It only sends
//! ranges of its log to peers that are damaged themselves.

use std::{io, sync::Arc, time::Duration};

use raftmq_config::BrokerConfig;
use raftmq_host::{
    net::{Listener, Net},
    process,
};
use raftmq_replica::{
    checkpoint::Restored,
    layout::index_folder,
    raft::{Asked, RepairPeers, RepairSource, Rounds, blocking},
};
use raftmq_store::{
    Damage, Disk, Found, LogPosition, Mender, RangeSource, StoreError, Survey,
    checkpoint::Checkpoint, index::QueueIndex,
};
use raftmq_telemetry::metrics::Metrics;
use tokio::{sync::watch, time::sleep};

use super::{
    RunError,
    folders::skip_deleted_beginning,
    store::{Folder, Opened, open_store, read_folder},
};

/// Interval at which peers are asked again for a checkpoint that none of them had. They may have one once a
/// new segment begins.
const CHECKPOINT_PAUSE: Duration = Duration::from_secs(5);
/// A node without any checkpoint asks sooner at first: it does not know the members that joined later, until they
/// connect to it.
const CHECKPOINT_ROUNDS: Rounds = Rounds::new(Duration::from_millis(200), CHECKPOINT_PAUSE);

/// Returns the opened folder and the listener of the Raft port, which a repair uses meanwhile. Returns `None`
/// if the process was asked to stop.
///
/// # Errors
/// When the folder cannot be used, or has damage that peers cannot repair.
pub(super) async fn open(
    config: &BrokerConfig,
    disk: &Arc<dyn Disk>,
    net: &Arc<dyn Net>,
    listener: Box<dyn Listener>,
    metrics: &Arc<Metrics>,
    mut shutdown: watch::Receiver<bool>,
) -> Result<Option<(Opened, Box<dyn Listener>)>, RunError> {
    let opened = tokio::select! {
        biased;
        // Opening the folder is safe against a crash, so it may be abandoned.
        _ = shutdown.wait_for(|stop| *stop) => return Ok(None),
        opened = open_once(config, disk) => opened,
    };
    let error = match opened {
        Ok(opened) => return Ok(Some((opened, listener))),
        Err(error) => error,
    };
    let is_mendable = matches!(&error, RunError::Store { source, .. }
        if source.is_corrupt() || matches!(source, StoreError::NoCheckpoint { .. }));
    if !is_mendable {
        return Err(error);
    }
    let in_folder = |source| RunError::Store {
        path: config.store_root.clone(),
        source,
    };
    let folder = folder_of(config, disk).await.map_err(in_folder)?;
    let membership = folder.restored.as_ref().map(|found| &found.membership);
    let peers = RepairPeers::before_raft(
        (&config.cluster_name, &config.raft),
        (&folder.identity.incarnation, folder.formation.as_deref()),
        &membership.cloned().unwrap_or_default(),
        net,
        metrics,
    )?;
    if peers.is_alone() {
        tracing::error!(
            "no other member can repair the data folder; `raftmq log verify` says what can be done"
        );
        return Err(error);
    }
    tracing::error!(%error, "the data folder is damaged; repairing it from the peers before joining the group");
    let source = RepairSource {
        ranges: RangeSource::new(Arc::clone(disk), &config.store_commitlog),
        checkpoints: folder.checkpoints,
    };
    let server = peers.serve(listener, source);
    let mended = tokio::select! {
        biased;
        _ = shutdown.wait_for(|stop| *stop) => return Ok(None),
        mended = Box::pin(repair_and_open(config, disk, error, &peers)) => mended?,
    };
    let listener = server.stop().await?;
    Ok(Some((mended, listener)))
}

/// Repairs what prevents the folder from opening, and opens it. Covers first the part of the log that a start
/// reads, then all of it.
async fn repair_and_open(
    config: &BrokerConfig,
    disk: &Arc<dyn Disk>,
    mut error: RunError,
    peers: &RepairPeers,
) -> Result<Opened, RunError> {
    let in_folder = |source| RunError::Store {
        path: config.store_root.clone(),
        source,
    };
    let mut passes = [false, true].into_iter();
    let mut is_checkpoint_taken = false;
    loop {
        let RunError::Store { source, .. } = &error else {
            return Err(error);
        };
        match source {
            StoreError::NoCheckpoint {
                physical_offset, ..
            } if !is_checkpoint_taken => {
                is_checkpoint_taken = true;
                // Retention purges up to the end of a segment, so a checkpoint at that position is enough.
                let behind = physical_offset.saturating_sub(1);
                let taken = await_checkpoint(config, disk, peers, behind).await;
                taken.map_err(in_folder)?;
            }
            source if source.is_corrupt() => {
                let Some(all) = passes.next() else {
                    return Err(error);
                };
                let mended = repair_all(config, disk, peers, all).await;
                let mended = mended.map_err(in_folder)?;
                tracing::info!(mended, all, "repaired the log");
            }
            _ => return Err(error),
        }
        error = match open_once(config, disk).await {
            Ok(opened) => return Ok(opened),
            Err(error) => error,
        };
    }
}

async fn open_once(config: &BrokerConfig, disk: &Arc<dyn Disk>) -> Result<Opened, RunError> {
    let (config, disk) = (config.clone(), Arc::clone(disk));
    let opened = process::blocking(move || match open_store(&config, Arc::clone(&disk)) {
        // If this fails too, the first error says more.
        Err(RunError::Store { source, .. })
            if source.is_corrupt() && skip_deleted_beginning(&config, &disk).unwrap_or(false) =>
        {
            open_store(&config, disk)
        }
        opened => opened,
    })
    .await;
    opened.map_err(io::Error::other)?
}

/// Reads the folder on a blocking thread.
async fn folder_of(config: &BrokerConfig, disk: &Arc<dyn Disk>) -> Result<Folder, StoreError> {
    let (config, disk) = (config.clone(), Arc::clone(disk));
    blocking(move || read_folder(&config, &disk)).await
}

/// Repairs every damaged range in the part of the log that a start reads, or in the whole log, and gives up a
/// lost end. Returns the number of ranges.
async fn repair_all(
    config: &BrokerConfig,
    disk: &Arc<dyn Disk>,
    peers: &RepairPeers,
    all: bool,
) -> Result<usize, StoreError> {
    let folder = folder_of(config, disk).await?;
    let opened = Arc::clone(disk);
    let (log_config, position) = (folder.log_config, folder.position);
    let begun = blocking(move || {
        let survey = Survey::begin(opened, log_config, position.as_ref())?;
        Ok(if all { survey.of_all() } else { survey })
    });
    let mut survey = begun.await?;
    let (mut count, mut mended_at) = (0, None);
    loop {
        let (back, found) = blocking(move || {
            let found = survey.next_damage()?;
            if let Found::LostEnd { .. } = found {
                survey.discard_lost_end()?;
            }
            Ok((survey, found))
        })
        .await?;
        survey = match found {
            Found::End => return Ok(count),
            Found::LostEnd {
                physical,
                synced_physical,
                reason,
            } => {
                peers.note_lost_end(physical, synced_physical, &reason);
                back
            }
            Found::Damage(damage) => {
                let physical = damage.from_physical();
                if mended_at.replace(physical) == Some(physical) {
                    return Err(StoreError::Failed(format!(
                        "the log is damaged again at physical offset {physical}, where it was just repaired; the disk \
                         does not keep what is written"
                    )));
                }
                mend(config, disk, (back, damage), peers).await?
            }
        };
        count += 1;
    }
}

/// Repairs a range with bytes from peers. If they have purged it, the log begins behind it instead.
async fn mend(
    config: &BrokerConfig,
    disk: &Arc<dyn Disk>,
    (mut survey, damage): (Survey, Damage),
    peers: &RepairPeers,
) -> Result<Survey, StoreError> {
    peers.note_damage(&damage);
    let physical = damage.from_physical();
    let spool = Arc::clone(disk);
    let mut mender = blocking(move || Mender::new(spool, damage)).await?;
    loop {
        let (back, asked) = peers.fetch(mender).await?;
        if let Asked::Proven(from) = asked {
            let bytes = back.bytes();
            let survey = blocking(move || survey.mend(back).map(|()| survey)).await?;
            peers.note_mended(physical, bytes, &from);
            return Ok(survey);
        }
        if let Some(position) = position_behind(config, disk, peers, physical).await? {
            peers.note_purged(physical, position.end_physical);
            return blocking(move || {
                back.discard()?;
                survey.begin_at(&position)?;
                Ok(survey)
            })
            .await;
        }
        mender = back;
        sleep(CHECKPOINT_PAUSE).await;
    }
}

/// Returns a position behind `physical` at which the log can begin: a checkpoint of this node, unless it is
/// newer than the one that a start uses, or else one of a peer, which is stored here first.
async fn position_behind(
    config: &BrokerConfig,
    disk: &Arc<dyn Disk>,
    peers: &RepairPeers,
    physical: u64,
) -> Result<Option<LogPosition>, StoreError> {
    let Folder {
        restored,
        checkpoints,
        ..
    } = folder_of(config, disk).await?;
    let own = blocking(move || {
        Ok(restored.and_then(|newest| checkpoints.roll_after(physical, newest.id.index)))
    });
    if let Some(own) = own.await? {
        return Ok(Some(own.position));
    }
    let Some((checkpoint, restored)) = peers.fetch_checkpoint(physical).await else {
        return Ok(None);
    };
    let (config, disk) = (config.clone(), Arc::clone(disk));
    blocking(move || adopt(&config, &disk, checkpoint, restored))
        .await
        .map(Some)
}

/// Fetches a checkpoint behind `physical` from a peer and stores it. Retries until a peer has one.
async fn await_checkpoint(
    config: &BrokerConfig,
    disk: &Arc<dyn Disk>,
    peers: &RepairPeers,
    physical: u64,
) -> Result<(), StoreError> {
    tracing::error!(
        physical,
        "no checkpoint is intact; fetching one from the peers"
    );
    let mut rounds = CHECKPOINT_ROUNDS;
    let (checkpoint, restored) = loop {
        if let Some(found) = peers.fetch_checkpoint(physical).await {
            break found;
        }
        if rounds.is_logged() {
            tracing::error!(physical, "no peer has a checkpoint; asking them again");
        }
        rounds.wait().await;
    };
    let (config, disk) = (config.clone(), Arc::clone(disk));
    blocking(move || adopt(&config, &disk, checkpoint, restored))
        .await
        .map(drop)
}

/// Stores a peer's checkpoint as the one that the next start uses.
fn adopt(
    config: &BrokerConfig,
    disk: &Arc<dyn Disk>,
    checkpoint: Checkpoint,
    restored: Restored,
) -> Result<LogPosition, StoreError> {
    let folder = read_folder(config, disk)?;
    let dir = index_folder(&config.store_root);
    let manifest = folder.restored.and_then(|newest| newest.index_manifest);
    // Until it is stored, a start uses the previous checkpoint and its consume queue.
    let index = QueueIndex::open(Arc::clone(disk), &dir, manifest.as_deref());
    let index =
        index.or_else(|_| QueueIndex::begin_anew(Arc::clone(disk), &dir, manifest.as_deref()))?;
    folder.checkpoints.adopt(checkpoint, &restored, &index)?;
    Ok(restored.position)
}

#[cfg(test)]
#[path = "repair_at_start_test.rs"]
mod tests;
