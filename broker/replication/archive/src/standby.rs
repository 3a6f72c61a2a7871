//! A standby: a restore that keeps following the archive until it is promoted.

use std::{io, pin::pin, sync::Arc, time::Duration};

use futures::future::{Either, select};
use raftmq_replica::raft::descends_from;
use raftmq_store::Promotion;
use tokio::time::{Instant, sleep};

use crate::{
    chain::Chain,
    disk_limits::DiskLimits,
    error::ArchiveError,
    outline::Outline,
    plan::{End, Goal, Plan, Source},
    restore::{Folder, Progress, RETRY_PAUSE, Restored, Target},
    task::blocking,
    timeline::Timeline,
};

/// Pause between two looks for a promotion.
const PROMOTION_POLL: Duration = Duration::from_millis(100);
/// How long a promotion goes on trying without progress.
const PROMOTION_PATIENCE: Duration = Duration::from_secs(20);
/// Time without news from a timeline after which a successor is looked for. An idle group marks its end more often.
const SUCCESSOR_AFTER: Duration = Duration::from_secs(45);

/// Follows the end of the archive until the data folder has a [`Promotion`]. Then takes what is left, and makes the broker
/// the only member of a new group. If it cannot, it refuses the promotion and stays a standby.
///
/// # Errors
/// When the folder has data, the archive will never continue its log, or a promotion from before this call is refused.
pub async fn follow(
    source: &Source,
    target: Target,
    limits: DiskLimits,
    mut report: impl FnMut(Progress<'_>),
) -> Result<Restored, ArchiveError> {
    let mut standby = Standby {
        folder: Folder::claim(target.clone(), limits.for_standby(), true).await?,
        source: Source {
            goal: Goal::End,
            ..source.clone()
        },
        known: None,
        is_cut_off: false,
        answered: None,
    };
    let is_only_promoting = standby.promotion().await?.is_some();
    let mut asked_at = None;
    while standby.folder.note.successor.is_none() {
        let promotion = standby.promotion().await?;
        asked_at = promotion.as_ref().and(asked_at.or(Some(Instant::now())));
        if promotion == Some(Promotion::AsItIs) {
            break;
        }
        let advanced = {
            let advance = pin!(standby.advance(promotion.is_some(), &mut report));
            match select(advance, pin!(until_promoted_as_it_is(&target))).await {
                Either::Left((advanced, _)) => advanced,
                Either::Right((promoted, _)) => promoted.map(|()| false),
            }
        };
        match (advanced, promotion.zip(asked_at)) {
            (Ok(true), Some(_)) => break,
            (Ok(_), _) => {}
            (Err(error @ ArchiveError::Store(_)), _) => return Err(error),
            // A bucket that has never worked is probably the wrong one.
            (Err(error), None) if standby.is_cut_off || !standby.has_begun() => return Err(error),
            (Err(error), None) => report(Progress::Failed(&error)),
            (Err(error), Some((promotion, asked_at))) => {
                report(Progress::Failed(&error));
                let answered = standby.answered.filter(|at| *at >= asked_at);
                if promotion == Promotion::IfReachable
                    && answered.is_none()
                    && error.is_unreachable()
                {
                    break;
                }
                if !error.is_transient()
                    || standby.folder.idle_since(asked_at) >= PROMOTION_PATIENCE
                {
                    save(&target, Promotion::Refused(error.to_string())).await?;
                    if is_only_promoting {
                        return Err(error);
                    }
                }
            }
        }
        let (due, before) = (Instant::now() + RETRY_PAUSE, asked_at.is_some());
        while Instant::now() < due && standby.promotion().await?.is_some() == before {
            sleep(PROMOTION_POLL).await;
        }
    }
    standby.folder.finish().await
}

async fn read(target: &Target) -> Result<Option<Promotion>, ArchiveError> {
    let Target { disk, destination } = target;
    let (disk, root) = (Arc::clone(disk), destination.place.root.clone());
    blocking(move || Ok(Promotion::read(&*disk, &root)?)).await
}

async fn save(target: &Target, promotion: Promotion) -> Result<(), ArchiveError> {
    let Target { disk, destination } = target.clone();
    blocking(move || Ok(promotion.save(&*disk, &destination.place.root)?)).await
}

/// Such a promotion must not wait for a call to a bucket that is gone.
async fn until_promoted_as_it_is(target: &Target) -> Result<(), ArchiveError> {
    loop {
        sleep(PROMOTION_POLL).await;
        if read(target).await? == Some(Promotion::AsItIs) {
            return Ok(());
        }
    }
}

struct Standby {
    folder: Folder,
    source: Source,
    /// The timeline that is followed, and when it last had news.
    known: Option<(Timeline, Instant)>,
    /// Whether the last attempt has found that the archive will never continue this log.
    is_cut_off: bool,
    /// When the bucket last listed a timeline.
    answered: Option<Instant>,
}

impl Standby {
    fn has_begun(&self) -> bool {
        !self.folder.note.timeline.is_empty()
    }

    async fn promotion(&self) -> Result<Option<Promotion>, ArchiveError> {
        let found = read(&self.folder.target).await?;
        Ok(found.filter(|found| self.has_begun() && !matches!(found, Promotion::Refused(_))))
    }

    /// Copies what is new. Returns whether the log then has everything of the archive.
    async fn advance(
        &mut self,
        is_last: bool,
        report: &mut impl FnMut(Progress<'_>),
    ) -> Result<bool, ArchiveError> {
        self.is_cut_off = false;
        let mut outline = self.outline(is_last).await?;
        self.answered = Some(Instant::now());
        let extent = self.folder.extent().await?;
        if let Some((_, end)) = extent {
            outline = self.continuation(outline, end.physical).await?;
        }
        let head = outline.head.unwrap_or_default();
        let end = End {
            at: head.at,
            time_ms: head.time_ms,
        };
        let plan = Plan { outline, end };
        if plan.end.time_ms != self.folder.note.reached_ms || self.known.is_none() {
            self.known = Some((plan.outline.timeline.clone(), Instant::now()));
        }
        if let Some((start, own)) = extent
            && let Ok(base) = self
                .folder
                .base_for(&self.source, &plan, own.physical - start)
        {
            let purge = self
                .folder
                .with(move |restorer| restorer.purge_before(base.at.physical));
            purge.await?;
        }
        let own = extent.map(|(_, own)| own.physical);
        if own.is_none_or(|own| own <= head.at.physical) {
            let copied = self.folder.copy(&self.source, &plan, report).await;
            let first = plan.outline.bases_before(head.at.physical).next();
            self.is_cut_off = matches!(copied, Err(ArchiveError::Damaged { .. }))
                && first
                    .zip(own)
                    .is_some_and(|(first, own)| first.at.physical > own);
            copied?;
            report(Progress::Reached(plan.end.time_ms));
        }
        if plan.outline.complete > head.at.physical.max(own.unwrap_or(0)) {
            let chain = Chain::of(head.at, &[]);
            return Err(self
                .source
                .archive
                .missing(&plan.outline.timeline.id, &chain));
        }
        Ok(true)
    }

    /// Returns the timeline that is meant now. It takes a few short listings, however long the log is.
    async fn outline(&mut self, is_last: bool) -> Result<Outline, ArchiveError> {
        let known = self.known.as_ref();
        if let Some((timeline, _)) =
            known.filter(|(_, at)| !is_last && at.elapsed() < SUCCESSOR_AFTER)
        {
            return self.source.archive.outline(timeline.clone()).await;
        }
        self.known = None;
        match self.source.outline().await {
            // There is no clear successor.
            Err(ArchiveError::Refused(_)) if self.has_begun() => {
                self.folder.pinned(&self.source).outline().await
            }
            found => found,
        }
    }

    /// Returns the timeline from which the log goes on after the address `end`, given the one that is meant.
    async fn continuation(&mut self, meant: Outline, end: u64) -> Result<Outline, ArchiveError> {
        let (own, id) = (self.folder.note.timeline.clone(), &meant.timeline.id);
        if *id == own {
            return Ok(meant);
        }
        let formation = self
            .folder
            .with(|restorer| Ok(restorer.machine().state().formation().map(str::to_owned)));
        let formation = formation.await?.unwrap_or_default();
        let is_same_log = formation == meant.timeline.formation;
        let has_left = meant.branch().is_some_and(|branch| branch.physical < end)
            || !formation.is_empty() && !descends_from(&meant.timeline.formation, &formation);
        if !is_same_log && has_left {
            self.is_cut_off = true;
            return Err(ArchiveError::Refused(format!(
                "this standby has timeline {own}, and the original has left it: timeline {id} lacks a part of it. To \
                 follow the present history, empty the data folder and begin again; to keep the former one, add \
                 --timeline {own}"
            )));
        }
        if meant.end().0 >= end {
            return Ok(meant);
        }
        if is_same_log {
            let former = Source {
                timeline: Some(own),
                ..self.source.clone()
            };
            return former.outline().await;
        }
        Err(ArchiveError::Bucket {
            operation: "follow",
            object: self.source.archive.shown(id),
            source: io::Error::other(
                "the upload of this new timeline has not come as far as the standby",
            ),
        })
    }
}
