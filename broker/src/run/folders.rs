//! Watches the data folder of a running broker for what other programs do to it.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use raftmq_config::BrokerConfig;
use raftmq_host::process::blocking;
use raftmq_replica::checkpoint::Checkpoints;
use raftmq_store::{CommitLog, Disk, PinnedDisk, Removal, SegmentWatch, StoreError, Survey};
use tokio::time::sleep;

use super::{
    RunError,
    store::{Opened, read_folder},
};

/// Interval between looks.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The open folders of a broker.
pub(super) struct Folders {
    root: PathBuf,
    disk: Arc<PinnedDisk>,
    log: Arc<CommitLog>,
    checkpoints: Arc<Checkpoints>,
    segments: SegmentWatch,
    /// What the last look has logged, which is not repeated.
    told: Vec<String>,
}

impl Folders {
    pub(super) fn pin(
        config: &BrokerConfig,
        disk: Arc<PinnedDisk>,
        opened: &Opened,
    ) -> Result<Self, RunError> {
        let root = config.store_root.clone();
        match disk.pin(&root, &config.store_commitlog) {
            Err(source) => Err(RunError::Store { path: root, source }),
            Ok(()) => Ok(Self {
                root,
                disk,
                log: Arc::clone(&opened.log),
                checkpoints: Arc::clone(&opened.checkpoints),
                segments: SegmentWatch::default(),
                told: Vec::new(),
            }),
        }
    }

    /// Returns when a restart would no longer find what the broker writes. It must then end at once.
    pub(super) async fn until_lost(mut self) -> RunError {
        loop {
            sleep(CHECK_INTERVAL).await;
            let root = self.root.clone();
            match blocking(move || self.look().map(|()| self)).await {
                Ok(Ok(folders)) => self = folders,
                Ok(Err(error)) => return lost(&root, &error),
                Err(error) => return io::Error::other(error).into(),
            }
        }
    }

    fn look(&mut self) -> io::Result<()> {
        self.disk.check()?;
        if self.checkpoints.forget_removed() {
            self.log.note_removal();
        }
        let rolls = self.checkpoints.rolls().into_iter();
        let beginnings: Vec<u64> = rolls.map(|roll| roll.physical_offset).collect();
        let lines = match self.segments.look(&self.log, &beginnings) {
            Ok(removed) => removed?.into_iter().map(describe).collect(),
            Err(error) => vec![format!("failed to check the segments of the log: {error}")],
        };
        for line in lines.iter().filter(|line| !self.told.contains(line)) {
            tracing::error!("{line}");
        }
        self.told = lines;
        Ok(())
    }
}

fn lost(root: &Path, error: &io::Error) -> RunError {
    let root = root.display();
    let text = format!(
        "{error}; the broker of {root} stops, because a restart would not find what it stores"
    );
    io::Error::other(text).into()
}

fn describe((segment, removal): (String, Removal)) -> String {
    let outcome = match removal {
        Removal::GivenUp => "it was the oldest, and this broker no longer has its messages",
        Removal::Rewritten => "it was still open, and has been written again",
        Removal::NoRoom => {
            "it is still open; free some space before the broker stops, so that it can be written again"
        }
        _ => "its messages cannot be read until another member has provided them",
    };
    format!("another program has deleted or replaced segment {segment}: {outcome}")
}

/// Lets a log whose oldest segments were deleted begin behind them. Returns whether that was the case, and there is a
/// checkpoint just there: a later one would cost intact segments, which is for `raftmq log skip-gap` to decide.
pub(super) fn skip_deleted_beginning(
    config: &BrokerConfig,
    disk: &Arc<dyn Disk>,
) -> Result<bool, StoreError> {
    let folder = read_folder(config, disk)?;
    let mut survey = Survey::begin(
        Arc::clone(disk),
        folder.log_config,
        folder.position.as_ref(),
    )?;
    let (Some(missing), Some(newest)) = (survey.missing_beginning(), folder.restored) else {
        return Ok(false);
    };
    let roll = folder
        .checkpoints
        .roll_after(missing.end - 1, newest.id.index);
    let Some(roll) = roll.filter(|roll| roll.position.end_physical == missing.end) else {
        return Ok(false);
    };
    tracing::error!(
        from_physical_offset = missing.start,
        to_physical_offset = roll.position.end_physical,
        stored_until = raftmq_host::clock::utc(roll.last_store_timestamp_ms),
        "another program has deleted the oldest segments: this broker no longer has their messages"
    );
    survey.begin_at(&roll.position).map(|()| true)
}
