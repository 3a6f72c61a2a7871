//! Restores a data folder, and tells how that goes.

use std::{
    fmt::{self, Display, Formatter},
    sync::Arc,
    time::{Duration, Instant},
};

use raftmq_archive::{DiskLimits, Plan, Progress, Restored, Source, Target};
use raftmq_cli::Moment;
use raftmq_config::{AuthMode, BrokerConfig};
use raftmq_store::RealDisk;
use serde::Serialize;

use super::{RestoreError, say};
use crate::{backup::is_in_use, progress};

/// How long a bucket that has worked may fail.
const PATIENCE: Duration = Duration::from_secs(120);
/// Pause between two lines about a failing bucket.
const FAILURE_PAUSE: Duration = Duration::from_secs(30);

/// The result of a restore.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Done {
    pub(super) timeline: String,
    /// The moment whose state the broker has.
    pub(super) time: Option<Moment>,
    /// Unknown if another process has done the work.
    pub(super) log_start: Option<u64>,
    pub(super) log_end: Option<u64>,
}

impl From<Restored> for Done {
    fn from(restored: Restored) -> Self {
        Self {
            timeline: restored.timeline,
            time: (restored.time_ms > 0).then_some(Moment(restored.time_ms)),
            log_start: Some(restored.start),
            log_end: Some(restored.end),
        }
    }
}

impl Display for Done {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write!(f, "restored: timeline {}", self.timeline)?;
        if let Some(time) = self.time {
            write!(f, " as of {time}")?;
        }
        if let Some(end) = self.log_end {
            write!(f, ", up to physical offset {end}")?;
        }
        f.write_str(
            "\nnext: start this broker, the only member of a new group; once it is ready, start the others with empty \
             data folders.\nReset consumers that keep their own offsets: they may be ahead of the restored queues",
        )
    }
}

pub(super) fn target(config: &BrokerConfig) -> Target {
    Target::of(config, Arc::new(RealDisk))
}

pub(super) async fn restore(config: &BrokerConfig, source: &Source) -> Result<Done, RestoreError> {
    let mut shown = Shown::default();
    let report = |progress: Progress<'_>| {
        if let Progress::Planned { plan, .. } = &progress
            && !shown.has_begun
        {
            warn(config, source, plan);
        }
        shown.show(&progress);
    };
    let limits = DiskLimits::of(&config.retention);
    let restored =
        raftmq_archive::restore(source, target(config), limits, Some(PATIENCE), report).await?;
    Ok(restored.into())
}

/// Says what would surprise the user when the broker starts.
fn warn(config: &BrokerConfig, source: &Source, plan: &Plan) {
    if is_in_use(&plan.outline) && plan.outline.timeline.broker == config.broker_name {
        say(
            "warning: the original group has written to the archive within the last minute. While it runs, this broker \
             stays out of its name servers",
        );
    }
    if let Some(since_ms) = source.since_ms {
        say(format_args!(
            "warning: delayed messages and open transactions that were sent before {} may be missing too",
            Moment(since_ms)
        ));
    }
    if plan.end.at.physical >= plan.outline.end().0 {
        return;
    }
    say(
        "warning: if a lane was opened after that moment, stop its canary first; as an ordinary group it would get every message",
    );
    if config.auth.mode() != AuthMode::Open {
        say(
            "warning: users, their secrets and their rights go back to that moment too; revoke again what was revoked since",
        );
    }
}

/// Shows the progress of a download.
#[derive(Debug, Default)]
pub(super) struct Shown {
    has_begun: bool,
    bar: Option<progress::Progress>,
    /// When a failure was last shown, if it lasts.
    failed: Option<Instant>,
}

impl Shown {
    pub(super) fn show(&mut self, progress: &Progress<'_>) {
        match *progress {
            Progress::Planned { plan, done, all } => {
                self.bar = None;
                if self.failed.take().is_some() {
                    say("the bucket works again");
                }
                if !std::mem::replace(&mut self.has_begun, true) {
                    let (id, time) = (&plan.outline.timeline.id, Moment(plan.end.time_ms));
                    let size = match (done >> 20, all.div_ceil(1 << 20)) {
                        (0, all) => format!("{all} MiB"),
                        (done, all) => format!("continuing at {done} of {all} MiB"),
                    };
                    say(format_args!("restoring timeline {id} as of {time}: {size}"));
                }
                self.bar = Some(progress::Progress::new(done..all, true));
            }
            Progress::Copied { done, .. } => {
                if let Some(bar) = &mut self.bar {
                    bar.show(done);
                }
            }
            Progress::Failed(error) => {
                self.bar = None;
                if self.failed.is_none_or(|at| at.elapsed() >= FAILURE_PAUSE) {
                    self.failed = Some(Instant::now());
                    say(format_args!("warning: {error}"));
                }
            }
            Progress::Reached(_) => self.bar = None,
        }
    }
}
