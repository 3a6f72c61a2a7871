//! `raftmq restore --follow` and `--promote`.

use std::time::{Duration, Instant};

use raftmq_archive::{ArchiveError, DiskLimits, Goal, Progress, Source, follow_within};
use raftmq_cli::Moment;
use raftmq_config::BrokerConfig;
use raftmq_store::{RealDisk, Restoring, StoreError};
use tokio::time::{sleep, timeout};

use super::{
    RestoreError,
    folder::{Done, Shown, target},
    say,
};
use crate::{backup::is_in_use, terminal::confirm};

/// Pause between two lines that say how far the standby is.
const REPORT_PAUSE: Duration = Duration::from_secs(60);
/// How long a promotion waits to learn what the bucket has: it may be gone with the original.
const LOOK_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause between two looks at a standby that another process promotes.
const POLL: Duration = Duration::from_millis(10);

pub(super) async fn follow(config: &BrokerConfig, source: &Source) -> Result<Done, RestoreError> {
    let (mut shown, mut reported) = (Shown::default(), None::<Instant>);
    let report = |progress: Progress<'_>| {
        shown.show(&progress);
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
    let restored = follow_within(source, target(config), limits, report).await?;
    Ok(restored.into())
}

pub(super) async fn promote(
    config: &BrokerConfig,
    source: &Source,
    is_sure: bool,
) -> Result<Done, RestoreError> {
    let root = &config.store_root;
    let Some(mut note) = Restoring::read(&RealDisk, root)?.filter(|note| note.is_standby) else {
        let text = format!(
            "the data folder {} is no standby; --follow makes one",
            root.display()
        );
        return Err(RestoreError::Refused(text));
    };
    describe_loss(&note, source).await;
    if !is_sure && !confirm("Acknowledged messages may be lost.", &config.broker_name)? {
        let text = "not confirmed; nothing was changed. Without a terminal, use --accept-loss";
        return Err(RestoreError::Refused(text.to_owned()));
    }
    Restoring::promote(&RealDisk, root)?;
    // The process that follows the archive has the lock, and finishes. If there is none, this one does.
    loop {
        let error = match follow(config, source).await {
            Ok(done) => return Ok(done),
            Err(error) => error,
        };
        let Some(newer) = Restoring::read(&RealDisk, root)? else {
            return Ok(Done {
                timeline: note.timeline,
                time: (note.reached_ms > 0).then_some(Moment(note.reached_ms)),
                log_start: None,
                log_end: None,
            });
        };
        if !matches!(
            error,
            RestoreError::Archive(ArchiveError::Store(StoreError::Locked(_)))
        ) {
            return Err(error);
        }
        note = newer;
        sleep(POLL).await;
    }
}

async fn describe_loss(note: &Restoring, source: &Source) {
    let mut reached_ms = note.reached_ms;
    match reached_ms {
        0 => say("standby: has not caught up with the archive yet"),
        _ => say(format_args!(
            "standby: has everything up to {}",
            Moment(reached_ms)
        )),
    }
    let source = Source {
        timeline: source.timeline.clone().or(Some(note.timeline.clone())),
        goal: Goal::End,
        ..source.clone()
    };
    match timeout(LOOK_TIMEOUT, source.outline()).await {
        Ok(Ok(outline)) => {
            reached_ms = reached_ms.max(outline.end().1);
            say(format_args!(
                "archive: reaches to {}; the standby takes the rest",
                Moment(outline.end().1)
            ));
            if is_in_use(&outline) {
                say(
                    "warning: the original group has written to the archive within the last minute; stop it first",
                );
            }
        }
        Ok(Err(error)) => say(format_args!("archive: cannot be read: {error}")),
        Err(_) => say("archive: does not answer"),
    }
    match reached_ms {
        0 => say("may be lost: an unknown part of what the original has acknowledged"),
        _ => say(format_args!(
            "may be lost: what the original has acknowledged after {}: messages, offsets, and changes of topics and users",
            Moment(reached_ms)
        )),
    }
}
