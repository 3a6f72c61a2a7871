//! `raftmq restore --follow` and `--promote`.

use std::{
    path::Path,
    time::{Duration, Instant},
};

use raftmq_archive::{ArchiveError, DiskLimits, Goal, Outline, Progress, Source};
use raftmq_cli::Moment;
use raftmq_config::BrokerConfig;
use raftmq_store::{Promotion, RealDisk, Restoring, StoreError};
use tokio::time::sleep;

use super::{
    RestoreArgs, RestoreError,
    folder::{Done, Shown, target},
    say,
    standby_port::StandbyStatus,
};
use crate::{backup::is_in_use, terminal::confirm};

/// Pause between two lines that say how far the standby is.
const REPORT_PAUSE: Duration = Duration::from_secs(60);
/// Pause between two looks at a standby that another process promotes.
const POLL: Duration = Duration::from_millis(10);

pub(super) async fn follow(config: &BrokerConfig, source: &Source) -> Result<Done, RestoreError> {
    let status = StandbyStatus::new();
    status.serve(config).await;
    follow_with(config, source, &status).await
}

async fn follow_with(
    config: &BrokerConfig,
    source: &Source,
    status: &StandbyStatus,
) -> Result<Done, RestoreError> {
    let (mut shown, mut reported) = (Shown::default(), None::<Instant>);
    let report = |progress: Progress<'_>| {
        shown.show(&progress);
        status.note(&progress);
        if let Progress::Reached(time_ms) = progress
            && reported.is_none_or(|at| at.elapsed() >= REPORT_PAUSE)
        {
            reported = Some(Instant::now());
            say(format_args!(
                "standby: has everything up to {}",
                Moment(time_ms)
            ));
        }
    };
    let limits = DiskLimits::of(&config.retention);
    let restored = raftmq_archive::follow(source, target(config), limits, report).await?;
    Ok(restored.into())
}

pub(super) async fn promote(
    config: &BrokerConfig,
    source: &Source,
    args: &RestoreArgs,
) -> Result<Done, RestoreError> {
    let root = &config.store_root;
    let Some(mut note) = Restoring::read(&RealDisk, root)?.filter(|note| note.is_standby) else {
        let text = format!(
            "the data folder {} is no standby; --follow makes one",
            root.display()
        );
        return Err(RestoreError::Refused(text));
    };
    let (promotion, promised_ms) = describe_loss(&note, source, args.without_archive).await?;
    if !args.accept_loss && !confirm("Acknowledged messages may be lost.", &config.broker_name)? {
        let text = "not confirmed; nothing was changed. Without a terminal, use --accept-loss";
        return Err(RestoreError::Refused(text.to_owned()));
    }
    promotion.save(&RealDisk, root)?;
    // The process that follows the archive has the lock, and finishes. If there is none, this one does.
    let status = StandbyStatus::new();
    loop {
        let error = match follow_with(config, source, &status).await {
            Ok(done) => return Ok(done),
            Err(error) => error,
        };
        let Some(newer) = Restoring::read(&RealDisk, root)? else {
            let reached_ms = note.reached_ms.max(promised_ms);
            return Ok(Done {
                timeline: note.timeline,
                time: (reached_ms > 0).then_some(Moment(reached_ms)),
                log_start: None,
                log_end: None,
            });
        };
        note = newer;
        sleep(POLL).await;
        check_not_refused(root)?;
        if !matches!(
            error,
            RestoreError::Archive(ArchiveError::Store(StoreError::Locked(_)))
        ) {
            return Err(error);
        }
    }
}

fn check_not_refused(root: &Path) -> Result<(), RestoreError> {
    match Promotion::read(&RealDisk, root)? {
        Some(Promotion::Refused(reason)) => Err(still_standby(&reason)),
        _ => Ok(()),
    }
}

fn still_standby(reason: &str) -> RestoreError {
    RestoreError::Refused(format!(
        "not promoted, and still a standby: {reason}. Repeat the command when that is solved, or add --without-archive \
         to promote it as it is"
    ))
}

/// Returns the timeline that the standby will go by.
async fn look(note: &Restoring, source: &Source) -> Result<Outline, ArchiveError> {
    let mut source = Source {
        goal: Goal::End,
        ..source.clone()
    };
    match source.outline().await {
        Err(ArchiveError::Refused(doubt)) if source.timeline.is_none() => {
            say(format_args!(
                "warning: the standby stays with timeline {}: {doubt}",
                note.timeline
            ));
            source.timeline = Some(note.timeline.clone());
            source.outline().await
        }
        found => found,
    }
}

/// Returns what to ask of the standby, and the moment up to which it then has everything. Unit: ms since 1970.
async fn describe_loss(
    note: &Restoring,
    source: &Source,
    without_archive: bool,
) -> Result<(Promotion, u64), RestoreError> {
    let (mut promotion, mut reached_ms) = (Promotion::AsItIs, note.reached_ms);
    match reached_ms {
        0 => say("standby: has not caught up with the archive yet"),
        _ => say(format_args!(
            "standby: has everything up to {}",
            Moment(reached_ms)
        )),
    }
    if !without_archive {
        match look(note, source).await {
            Ok(outline) => {
                (promotion, reached_ms) = (Promotion::Whole, reached_ms.max(outline.end().1));
                say(format_args!(
                    "archive: reaches to {}; the standby takes the rest, or stays a standby",
                    Moment(outline.end().1)
                ));
                if outline.timeline.id != note.timeline {
                    say(format_args!(
                        "warning: the standby has timeline {0}, and takes the rest from timeline {1}, which a group began \
                         at {2}. If that was a drill, stop `--follow`, and add --timeline {0}",
                        note.timeline,
                        outline.timeline.id,
                        Moment(outline.timeline.created_ms)
                    ));
                }
                if is_in_use(&outline) {
                    say(
                        "warning: the original group has written to the archive within the last minute; stop it first",
                    );
                }
            }
            Err(error) if error.is_unreachable() => {
                say(format_args!("archive: does not answer: {error}"))
            }
            Err(error) => return Err(still_standby(&error.to_string())),
        }
    }
    match reached_ms {
        0 => say("may be lost: an unknown part of what the original has acknowledged"),
        _ => say(format_args!(
            "may be lost: what the original has acknowledged after {}: messages, offsets, and changes of topics and users",
            Moment(reached_ms)
        )),
    }
    Ok((promotion, reached_ms))
}
