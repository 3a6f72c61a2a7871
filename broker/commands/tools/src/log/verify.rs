//! `raftmq log verify`: verifies all checksums in a data folder, and reports what is damaged, what
//! follows the damage and what to do.

use std::{fmt::Write as _, ops::ControlFlow};

use raftmq_store::{DamagedRange, LogId, OfflineLog, ReadOn, StoreError};
use raftmq_telemetry::health::node_name;

use super::{
    FolderArgs, LogError, STEP_BYTES,
    folder::{DataFolder, Point},
};
use crate::{progress::Progress, terminal::print};

/// Most damaged ranges listed individually.
const RANGES_SHOWN: usize = 10;

const MEND: &str = "what to do: start this broker together with the others of its group; it replaces the damaged \
    part with their copies.\nIf there is no other copy, `raftmq log export` writes the undamaged messages, \
    and `raftmq log skip-gap` lets the broker go on with those after the damage";
const MEND_END: &str = "what to do: start this broker together with the others of its group, which have the \
    missing part. It does not vote until it has received it";
const NO_CHECKPOINT: &str = "there is no checkpoint, and the beginning of the log has been deleted\nwhat to do: \
    replace this broker, or restore a backup. If there is neither, `raftmq log export` writes the messages";

pub(super) fn run(args: &FolderArgs) -> Result<(), LogError> {
    let report = look(&DataFolder::find(&args.folder)?)?;
    let printed = print(report.text.trim_end());
    if report.damaged > 0 {
        return Err(LogError::Damaged(report.damaged));
    }
    Ok(printed?)
}

/// Verifies everything in a data folder.
pub(super) fn look(folder: &DataFolder) -> Result<Report, LogError> {
    let mut log = folder.open()?;
    let mut report = Report::default();
    match folder.identity() {
        Ok(Some(identity)) => report.line(format_args!(
            "broker: {} of {} in {}",
            node_name(identity.node_id),
            identity.group,
            identity.cluster
        )),
        Ok(None) => {}
        Err(error) => report.damage(format_args!("{error}")),
    }
    let points = check_checkpoints(folder, &mut report)?;
    if let Some(newest) = points.iter().rev().find(|point| !point.is_installed) {
        log.expect(&newest.position);
    }
    let is_purged = log.physical() > 0 && !log.is_being_replaced();
    Contents::read(&mut log)?.tell(&log, &mut report);
    if is_purged && folder.checkpoints()?.is_empty() {
        report.damage(format_args!("{NO_CHECKPOINT}"));
    }
    if let Some(manifest) = points.last().and_then(|newest| newest.manifest.as_deref()) {
        match folder.check_index(manifest) {
            Ok(found) => report.line(format_args!(
                "consume queue: {} messages in {} files, whole",
                found.messages, found.files
            )),
            Err(error) => report.damage(format_args!(
                "consume queue: {error}\nwhat to do: delete the folder consumequeue; the next start rebuilds it \
                from the log"
            )),
        }
    }
    Ok(report)
}

/// Text to print at the end. The result counts even if standard output is closed.
#[derive(Debug, Default)]
pub(super) struct Report {
    pub(super) text: String,
    /// Number of damaged places.
    pub(super) damaged: usize,
}

impl Report {
    fn line(&mut self, line: std::fmt::Arguments<'_>) {
        // Writing to a string cannot fail.
        let _ = writeln!(self.text, "{line}");
    }

    fn damage(&mut self, line: std::fmt::Arguments<'_>) {
        self.damaged += 1;
        self.line(format_args!("damaged: {line}"));
    }
}

/// Verifies every checkpoint. Returns those from which a broker can start, the newest last.
fn check_checkpoints(folder: &DataFolder, report: &mut Report) -> Result<Vec<Point>, LogError> {
    let (mut points, mut whole) = (Vec::new(), 0);
    for index in folder.checkpoints()? {
        match folder.checkpoint(index) {
            Ok(restored) => {
                whole += 1;
                if restored.index_manifest.is_some() {
                    points.push(Point::from(restored));
                }
            }
            // The data is not damaged, but this release would misread it.
            Err(error @ StoreError::LaterRelease { .. }) => return Err(error.into()),
            Err(error) => report.damage(format_args!(
                "checkpoint at entry {index}: {error}\nwhat to do: nothing; the broker starts from another \
                checkpoint, or gets one from its peers, and writes a new one"
            )),
        }
    }
    if let Some(newest) = points.last() {
        let index = newest.position.id.index;
        report.line(format_args!(
            "checkpoints: {whole}, whole; a start begins at entry {index}"
        ));
    }
    Ok(points)
}

/// A damaged range, with the entries around it.
#[derive(Debug)]
struct Gap {
    range: DamagedRange,
    before: Option<LogId>,
    after: Option<LogId>,
}

/// Summary of the entries in the log.
#[derive(Debug, Default)]
struct Contents {
    first: Option<LogId>,
    last: Option<LogId>,
    entries: u64,
    damaged: usize,
    /// The first [`RANGES_SHOWN`] damaged ranges.
    gaps: Vec<Gap>,
}

impl Contents {
    fn read(log: &mut OfflineLog) -> Result<Self, LogError> {
        let mut found = Self::default();
        let mut progress = Progress::new(log.physical()..log.files_end(), true);
        loop {
            let read = log.read_on(STEP_BYTES, |entry| {
                found.note(entry.id);
                ControlFlow::Continue(())
            })?;
            match read {
                ReadOn::More => {}
                ReadOn::End => break,
                ReadOn::Damaged(range) => {
                    found.damaged += 1;
                    if found.gaps.len() < RANGES_SHOWN {
                        let before = found.last;
                        found.gaps.push(Gap {
                            range,
                            before,
                            after: None,
                        });
                    }
                }
            }
            progress.show(log.physical());
        }
        Ok(found)
    }

    fn note(&mut self, id: LogId) {
        self.entries += 1;
        self.first.get_or_insert(id);
        self.last = Some(id);
        // Adjacent damaged ranges both end here.
        let open = self.gaps.iter_mut().rev();
        for gap in open.take_while(|gap| gap.after.is_none()) {
            gap.after = Some(id);
        }
    }

    fn tell(&self, log: &OfflineLog, report: &mut Report) {
        if log.is_being_replaced() {
            report.line(format_args!(
                "log: a snapshot was about to replace it; the next start of the broker finishes that"
            ));
            return;
        }
        let (files, end) = (log.segments(), log.physical());
        let whole = if self.damaged == 0 { ", whole" } else { "" };
        match (self.first, self.last) {
            (Some(first), Some(last)) => report.line(format_args!(
                "log: {} entries, {} to {}, the last of term {}; {files} files up to physical offset {end}{whole}",
                self.entries, first.index, last.index, last.term
            )),
            _ => report.line(format_args!(
                "log: no entries, it continues at physical offset {end}{whole}"
            )),
        }
        for gap in &self.gaps {
            let DamagedRange {
                segment,
                from,
                to,
                reason,
                ..
            } = &gap.range;
            report.damage(format_args!(
                "physical offset {from} to {to} in {segment}: {reason}\n  {}",
                gap.lost()
            ));
        }
        if self.damaged > self.gaps.len() {
            let more = self.damaged - self.gaps.len();
            report.damaged += more;
            report.line(format_args!("damaged: {more} more ranges"));
        }
        if let Some(last) = self.gaps.last() {
            let what = if last.range.is_end { MEND_END } else { MEND };
            report.line(format_args!("{what}"));
        }
        if log.end().is_guarded {
            report.line(format_args!(
                "the broker lost the end of its log earlier, and does not vote until it has received it again"
            ));
        }
    }
}

impl Gap {
    /// Describes which entries are lost and what follows them.
    fn lost(&self) -> String {
        let first = self.before.map_or(0, |before| before.index + 1);
        let Some(after) = self.after else {
            return format!("entry {first} and all that followed it");
        };
        let lost = match after.index.saturating_sub(first) {
            0 => "no entry".to_owned(),
            1 => format!("entry {first}"),
            _ => format!("entries {first} to {}", after.index - 1),
        };
        format!(
            "{lost}; after it the log continues with entry {}",
            after.index
        )
    }
}
