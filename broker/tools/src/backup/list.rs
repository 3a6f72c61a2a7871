//! `raftmq backup list`: shows what an archive can restore.

use std::fmt::{self, Display, Formatter};

use raftmq_archive::Outline;
use raftmq_cli::Moment;
use serde::Serialize;

use super::{BackupError, ReadArgs, outlines, print_json};
use crate::{form::Form, terminal::print};

#[derive(Debug, Serialize)]
struct Listing {
    archive: String,
    timelines: Vec<ListedTimeline>,
}

#[derive(Debug, Serialize)]
struct ListedTimeline {
    id: String,
    label: String,
    created: Moment,
    /// Size of all its objects.
    bytes: u64,
    windows: Vec<ListedWindow>,
    gaps: Vec<ListedGap>,
    backups: Vec<ListedBackup>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct ListedWindow {
    from: Moment,
    until: Moment,
    log_start: u64,
    log_end: u64,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct ListedGap {
    after: Moment,
    log_start: u64,
    log_end: u64,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct ListedBackup {
    name: String,
    created: Moment,
    expires: Option<Moment>,
    log_end: u64,
}

impl ListedBackup {
    pub(super) fn new(name: String, (created_ms, expires_ms): (u64, u64), log_end: u64) -> Self {
        Self {
            name,
            created: Moment(created_ms),
            expires: (expires_ms > 0).then_some(Moment(expires_ms)),
            log_end,
        }
    }
}

impl ListedTimeline {
    fn of(outline: Outline, bytes: u64) -> Self {
        let windows = outline.windows().into_iter().map(|window| ListedWindow {
            from: Moment(window.from_ms),
            until: Moment(window.until_ms),
            log_start: window.base.at.physical,
            log_end: window.end,
        });
        let gaps = outline.gaps.iter().map(|gap| ListedGap {
            after: Moment(gap.time_ms),
            log_start: gap.from,
            log_end: gap.to,
        });
        let backups = (outline.backups.into_iter()).map(|backup| {
            ListedBackup::new(
                backup.name,
                (backup.time_ms, backup.expires_ms),
                backup.at.physical,
            )
        });
        Self {
            id: outline.timeline.id,
            label: outline.timeline.label,
            created: Moment(outline.timeline.created_ms),
            bytes,
            windows: windows.collect(),
            gaps: gaps.collect(),
            backups: backups.collect(),
        }
    }
}

pub(super) async fn run(args: &ReadArgs) -> Result<(), BackupError> {
    let source = args.archive.to_manage()?;
    let mut timelines = Vec::new();
    for outline in outlines(&source).await? {
        let bytes = source.archive.size_of(&outline.timeline).await?;
        timelines.push(ListedTimeline::of(outline, bytes));
    }
    let archive = source.archive.place();
    let listing = Listing { archive, timelines };
    Ok(match args.output {
        Form::Text => print(listing),
        Form::Json => print_json(&listing),
    }?)
}

impl Display for Listing {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write!(f, "archive {}", self.archive)?;
        self.timelines
            .iter()
            .try_for_each(|timeline| write!(f, "\n\n{timeline}"))
    }
}

impl Display for ListedTimeline {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write!(f, "timeline {}", self.id)?;
        if !self.label.is_empty() {
            write!(f, " of {}", self.label.escape_debug())?;
        }
        write!(
            f,
            ", begun {}, {} MiB",
            self.created,
            self.bytes.div_ceil(1 << 20)
        )?;
        if self.windows.is_empty() {
            write!(f, "\n  restorable  no span of time")?;
        }
        for ListedWindow { from, until, .. } in &self.windows {
            write!(f, "\n  restorable  {from} to {until}")?;
        }
        for gap in &self.gaps {
            let mib = gap.log_end.saturating_sub(gap.log_start).div_ceil(1 << 20);
            write!(
                f,
                "\n  gap         {mib} MiB after {} were deleted before their upload",
                gap.after
            )?;
        }
        for backup in &self.backups {
            write!(f, "\n  backup      {}  {}", backup.created, backup.name)?;
            if let Some(expires) = backup.expires {
                write!(f, ", kept until {expires}")?;
            }
        }
        Ok(())
    }
}
