//! A standby: a restore that keeps following the archive until it is promoted.

use std::{io, pin::pin, sync::Arc, time::Duration};

use futures::future::{Either, select};
use raftmq_store::Restoring;
use tokio::time::{Instant, sleep};

use crate::{
    disk_limits::DiskLimits,
    error::ArchiveError,
    plan::{End, Goal, Plan, Source},
    restore::{Folder, Progress, RETRY_PAUSE, Restored, Target},
    task::blocking,
    timeline::Timeline,
};

/// Pause between two looks for a promotion.
const PROMOTION_POLL: Duration = Duration::from_millis(100);
/// How long a promotion waits for a bucket that does not answer: it may be gone with the original.
const PROMOTION_PATIENCE: Duration = Duration::from_secs(5);
/// Time without news from a timeline after which a successor is looked for. An idle group marks its end more often.
const SUCCESSOR_AFTER: Duration = Duration::from_secs(45);

/// Like [`follow_within`], with the limits of a broker that has the default settings.
///
/// # Errors
/// The same.
pub async fn follow(
    source: &Source,
    target: Target,
    report: impl FnMut(Progress<'_>),
) -> Result<Restored, ArchiveError> {
    follow_within(source, target, DiskLimits::default(), report).await
}

/// Follows the end of the archive until [`Restoring::promote`] is called for the data folder. Then takes what is left, if
/// the bucket answers, and makes the broker the only member of a new group.
///
/// # Errors
/// When the folder has data, or the archive no longer continues its log.
pub async fn follow_within(
    source: &Source,
    target: Target,
    limits: DiskLimits,
    mut report: impl FnMut(Progress<'_>),
) -> Result<Restored, ArchiveError> {
    let mut standby = Standby {
        folder: Folder::claim(target, limits, true).await?,
        source: Source {
            goal: Goal::End,
            ..source.clone()
        },
        known: None,
    };
    while standby.folder.note.successor.is_none() {
        let is_last = standby.is_promoted().await?;
        match standby.advance(is_last, &mut report).await {
            Ok(()) => {}
            Err(error @ ArchiveError::Store(_)) => return Err(error),
            // A promotion takes what there is; and a bucket that has never answered is probably the wrong one.
            Err(error) if is_last || error.is_transient() && standby.has_begun() => {
                report(Progress::Failed(&error))
            }
            Err(error) => return Err(error),
        }
        if is_last {
            break;
        }
        let due = Instant::now() + RETRY_PAUSE;
        while Instant::now() < due && !standby.is_promoted().await? {
            sleep(PROMOTION_POLL).await;
        }
    }
    standby.folder.finish().await
}

async fn is_promoted(target: &Target) -> Result<bool, ArchiveError> {
    let (disk, root) = (
        Arc::clone(&target.disk),
        target.destination.place.root.clone(),
    );
    blocking(move || Ok(Restoring::is_promoted(&*disk, &root)?)).await
}

/// Fails when a promotion has waited long enough for the archive at `object`.
async fn impatience(target: &Target, object: String) -> Result<Plan, ArchiveError> {
    while !is_promoted(target).await? {
        sleep(PROMOTION_POLL).await;
    }
    sleep(PROMOTION_PATIENCE).await;
    Err(ArchiveError::Bucket {
        operation: "list",
        object,
        source: io::ErrorKind::TimedOut.into(),
    })
}

struct Standby {
    folder: Folder,
    source: Source,
    /// The timeline that is followed, and when it last had news.
    known: Option<(Timeline, Instant)>,
}

impl Standby {
    fn has_begun(&self) -> bool {
        !self.folder.note.timeline.is_empty()
    }

    async fn is_promoted(&self) -> Result<bool, ArchiveError> {
        Ok(self.has_begun() && is_promoted(&self.folder.target).await?)
    }

    async fn advance(
        &mut self,
        is_last: bool,
        report: &mut impl FnMut(Progress<'_>),
    ) -> Result<(), ArchiveError> {
        let (target, object) = (self.folder.target.clone(), self.source.archive.place());
        let plan = match select(pin!(self.plan(is_last)), pin!(impatience(&target, object))).await {
            Either::Left((plan, _)) | Either::Right((plan, _)) => plan?,
        };
        let extent = self.folder.extent().await?;
        // The upload of a new timeline may not have come this far yet.
        if extent.is_some_and(|(_, end)| end.physical > plan.end.at.physical) {
            return Ok(());
        }
        let is_news = plan.end.time_ms != self.folder.note.reached_ms;
        if is_news || self.known.is_none() {
            self.known = Some((plan.outline.timeline.clone(), Instant::now()));
        }
        if let Some((start, end)) = extent
            && let Ok(base) = self
                .folder
                .base_for(&self.source, &plan, end.physical - start)
        {
            self.folder
                .with(move |restorer| restorer.purge_before(base.at.physical))
                .await?;
        }
        self.folder.copy(&self.source, &plan, report).await?;
        report(Progress::Reached(plan.end.time_ms));
        Ok(())
    }

    async fn plan(&mut self, is_last: bool) -> Result<Plan, ArchiveError> {
        let is_silent = self
            .known
            .as_ref()
            .is_none_or(|(_, at)| at.elapsed() >= SUCCESSOR_AFTER);
        if is_silent || is_last {
            self.known = None;
            match self.source.plan().await {
                Err(error) if !error.is_transient() && self.has_begun() => {}
                planned => return planned,
            }
        }
        let Some((timeline, _)) = &self.known else {
            // There is no clear successor.
            return self.folder.pinned(&self.source).plan().await;
        };
        let outline = self.source.archive.outline(timeline.clone()).await?;
        let head = outline.head.unwrap_or_default();
        let end = End {
            at: head.at,
            time_ms: head.time_ms,
        };
        Ok(Plan { outline, end })
    }
}
