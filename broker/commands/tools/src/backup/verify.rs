//! `raftmq backup verify`: reports for each part of an archive whether it can be restored.

use std::fmt::{self, Display, Formatter};

use raftmq_archive::ArchiveError;
use serde::Serialize;

use super::{BackupError, ReadArgs, outlines, print_json};
use crate::{form::Form, progress::Progress, terminal::print};

/// The result for a window, or for a backup outside of the windows.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Verified {
    timeline: String,
    backup: Option<String>,
    log_start: u64,
    log_end: u64,
    messages: Option<u64>,
    damage: Option<String>,
}

pub(super) async fn run(args: &ReadArgs) -> Result<(), BackupError> {
    let source = args.archive.to_manage()?;
    let mut results = Vec::new();
    let all = outlines(&source).await?;
    for outline in &all {
        for stretch in outline.stretches() {
            let mut progress = Progress::new(stretch.start()..stretch.end, true);
            let read = source
                .archive
                .verify(outline, &stretch, |at| progress.show(at))
                .await;
            drop(progress);
            let read = match read {
                Err(error @ ArchiveError::Damaged { .. }) => Err(error.to_string()),
                read => Ok(read?),
            };
            let verified = Verified {
                timeline: outline.timeline.id.clone(),
                log_start: stretch.start(),
                log_end: stretch.end,
                backup: stretch.backup,
                messages: read.as_ref().ok().copied(),
                damage: read.err(),
            };
            if args.output == Form::Text {
                print(&verified)?;
            }
            results.push(verified);
        }
    }
    if args.output == Form::Json {
        print_json(&results)?;
    }
    if source.timeline.is_none() {
        let newest_ms = all.iter().map(|outline| outline.end().1).max();
        source
            .archive
            .check_none_lost(&all, newest_ms.unwrap_or(0))
            .await?;
    }
    match (
        results
            .iter()
            .filter(|result| result.damage.is_some())
            .count(),
        results.len(),
    ) {
        (_, 0) => Err(BackupError::Refused(
            "nothing in the archive can be restored yet".to_owned(),
        )),
        (0, _) => Ok(()),
        (damaged, all) => Err(BackupError::Refused(format!(
            "the archive is damaged in {damaged} of {all} parts"
        ))),
    }
}

impl Display for Verified {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write!(f, "timeline {}", self.timeline)?;
        if let Some(name) = &self.backup {
            write!(f, ", backup {name}")?;
        }
        write!(
            f,
            ", physical offsets {} to {}: ",
            self.log_start, self.log_end
        )?;
        match &self.damage {
            Some(damage) => write!(f, "DAMAGED: {damage}"),
            None => write!(f, "intact, {} messages", self.messages.unwrap_or(0)),
        }
    }
}
