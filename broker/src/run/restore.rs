//! Restores the data folder from an archive during a start, where no command can run before the broker does.

use std::{io, sync::Arc};

use futures::future::join_all;
use raftmq_archive::{ArchiveError, DiskLimits, Progress, Source, Target, restore};
use raftmq_config::{BrokerConfig, GroupFormation};
use raftmq_host::{clock::utc, net::Net, process::blocking};
use raftmq_http::StartupServer;
use raftmq_peers::peer::discovery::look_at;
use raftmq_replica::layout::checkpoint_folder;
use raftmq_store::{Disk, Identity, Restoring, StoreError, check_restored, has_data};

use super::RunError;

/// Returns whether `restoreInto` asks for a restore: it names this data folder, which is empty or has an unfinished
/// one. The restored folder has another incarnation, so later starts do not repeat it. A broker that would form its group
/// by itself needs no `restoreInto` to wait for an import, unless a peer has a log.
///
/// # Errors
/// When the folder cannot be read, or has an unfinished restore that this start is not to finish.
pub(super) async fn is_wanted(
    config: &BrokerConfig,
    (disk, net): (&Arc<dyn Disk>, &Arc<dyn Net>),
) -> Result<bool, RunError> {
    let (root, log) = (config.store_root.clone(), config.store_commitlog.clone());
    let (named, disk) = (config.restore.into.clone(), Arc::clone(disk));
    let is_import = config.restore.from_import;
    let is_unnamed = is_import && named.is_none() && config.raft.formation == GroupFormation::Peers;
    let is_first = is_unnamed && !has_peer_with_log(config, net).await;
    let read = blocking(move || {
        // A note with `imported_end` is that of the command, whose folder only it can finish.
        let is_own = |note: Restoring| {
            !note.is_standby && note.is_import == is_import && note.imported_end.is_none()
        };
        let is_begun = Restoring::read(&*disk, &root)?.is_some_and(is_own);
        if is_begun && (named.is_some() || is_unnamed) {
            return Ok(true);
        }
        check_restored(&*disk, &root)?;
        if is_first {
            return Ok(!has_data(&*disk, &root, (&log, &checkpoint_folder(&root)))?);
        }
        if named.is_none() || Identity::read(&*disk, &root)?.map(|found| found.incarnation) != named
        {
            return Ok(false);
        }
        let is_empty = !has_data(&*disk, &root, (&log, &checkpoint_folder(&root)))?;
        if !is_empty {
            tracing::error!(
                "restoreInto is ignored: the data folder has a log, which a restore never overwrites"
            );
        }
        Ok::<_, StoreError>(is_empty)
    });
    read.await
        .map_err(io::Error::other)?
        .map_err(|source| RunError::Store {
            path: config.store_root.clone(),
            source,
        })
}

async fn has_peer_with_log(config: &BrokerConfig, net: &Arc<dyn Net>) -> bool {
    let others = config.raft.peers.iter();
    let others = others.filter(|peer| peer.id != config.raft.self_id);
    let seen = join_all(others.map(|peer| look_at(config, net, &peer.address))).await;
    seen.iter().flatten().any(|seen| seen.formation.is_some())
}

/// Restores what the configuration names, however long the bucket fails.
pub(super) async fn run(
    config: &BrokerConfig,
    disk: &Arc<dyn Disk>,
    http: Option<&StartupServer>,
) -> Result<(), ArchiveError> {
    let show = |step: String| {
        if let Some(http) = http {
            http.report_text(format!("restoring from the archive: {step}"));
        }
    };
    show("looking for it".to_owned());
    let mut has_failed = false;
    let report = |progress: Progress<'_>| match progress {
        Progress::Planned { plan, all, .. } => {
            let (timeline, time) = (&plan.outline.timeline.id, utc(plan.end.time_ms));
            tracing::info!(timeline, time, bytes = all, "restoring from the archive");
        }
        Progress::Copied { done, all } => {
            has_failed = false;
            show(format!(
                "{} % of {} MiB",
                done * 100 / all.max(1),
                all.div_ceil(1 << 20)
            ));
        }
        Progress::Failed(error) => {
            if !std::mem::replace(&mut has_failed, true) {
                tracing::warn!(%error, "the restore waits for the bucket");
            }
            // This is shown to everyone, so the reason is in the log alone.
            show("waiting for the bucket, which fails".to_owned());
        }
        Progress::Reached(_) => {}
    };
    let target = Target::of(config, Arc::clone(disk));
    let limits = DiskLimits::of(&config.retention);
    let restored = restore(&Source::of(config)?, target, limits, None, report).await?;
    tracing::warn!(
        timeline = restored.timeline,
        time = utc(restored.time_ms),
        log_end = restored.end,
        "this broker was restored from the archive, and is the only member of a new group"
    );
    Ok(())
}
