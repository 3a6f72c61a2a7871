//! Finds the timeline of this group by comparing the bucket with the log (A4), and begins one if there is none.

use std::sync::Arc;

use futures::future::try_join_all;
use raftmq_host::process::random_id;
use raftmq_replica::{branch::branches, raft::has_ancestor};
use raftmq_store::{Boundary, CommitLog, StoreError};

use super::{Archiver, Fault};
use crate::{
    error::ArchiveError,
    object::{Base, BranchPoint, Gap, Mark, Meta},
    outline::Outline,
    repository::Archive,
    task::blocking,
    timeline::Timeline,
};

/// How a timeline compares with the log; a later variant is a worse fit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Fit {
    /// One of its ends is in the log, and none contradicts it.
    Matches,
    /// Its ends are purged here, or have not been applied yet.
    Unknown,
    /// A copy of this group has written to it, or the group has lost committed entries.
    Differs,
}

/// `applied` is the number of applied entries. A confirmed leader has applied everything that is in its own timeline.
fn fit(log: &CommitLog, ends: &[Boundary], applied: u64, leads: bool) -> Result<Fit, StoreError> {
    let mut fit = Fit::Unknown;
    for end in ends.iter().filter(|end| leads || end.next_index <= applied) {
        if end.next_index > applied {
            return Ok(Fit::Differs);
        }
        match log.boundary_before(end.next_index) {
            Ok(own) if own == *end => fit = Fit::Matches,
            Ok(_) => return Ok(Fit::Differs),
            Err(StoreError::OutOfRange { .. }) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(fit)
}

impl Archiver {
    /// Returns the formation id; `None` until the log has the one of this group.
    fn formation(&self) -> Option<String> {
        let applied = self.machine.state().formation().map(str::to_owned);
        applied.filter(|applied| self.consensus.formation().as_ref() == Some(applied))
    }

    /// Lists the timelines of a log and of this label.
    async fn candidates(&self, formation: &str) -> Result<Vec<Outline>, ArchiveError> {
        let mut timelines = self.archive.timelines().await?;
        timelines
            .retain(|timeline| timeline.formation == formation && timeline.label == self.label);
        try_join_all(
            timelines
                .into_iter()
                .map(|timeline| self.archive.outline(timeline)),
        )
        .await
    }

    /// Returns the timeline that fits best, and has the most log.
    async fn best(
        &self,
        outlines: Vec<Outline>,
        leads: bool,
    ) -> Result<Option<Outline>, ArchiveError> {
        let (log, applied) = (Arc::clone(self.machine.log()), self.applied());
        let mut gone: Vec<String> = self.broken().iter().cloned().collect();
        blocking(move || {
            let mut fitting = Vec::new();
            for outline in outlines {
                let marks = outline.marks.iter().map(|mark| mark.at);
                let ends: Vec<Boundary> = marks.chain(outline.tips.iter().copied()).collect();
                let fit = fit(&log, &ends, applied, leads)?;
                if fit != Fit::Differs {
                    gone.extend(outline.timeline.replaces.clone());
                    fitting.push((fit, outline));
                }
            }
            fitting.retain(|(_, outline)| !gone.contains(&outline.timeline.id));
            fitting.sort_by_key(|(fit, outline)| (*fit, u64::MAX - outline.end().0));
            Ok(fitting.into_iter().next().map(|(_, outline)| outline))
        })
        .await
    }

    /// As the leader, whether the newest slices of a timeline include one of another log.
    pub(super) async fn has_foreign_slice(&self, outline: &Outline) -> Result<bool, ArchiveError> {
        let (log, applied) = (Arc::clone(self.machine.log()), self.applied());
        let tips = outline.tips.clone();
        blocking(move || Ok(fit(&log, &tips, applied, true)? == Fit::Differs)).await
    }

    /// Returns the timeline of this group, if it has one.
    pub(super) async fn look(&self) -> Result<Option<Outline>, ArchiveError> {
        match self.formation() {
            Some(formation) => self.best(self.candidates(&formation).await?, false).await,
            None => Ok(None),
        }
    }

    /// Returns the timeline of this group, with a head at which the log here continues.
    pub(super) async fn attach(&self, term: u64) -> Result<Outline, ArchiveError> {
        let formation = self.formation().ok_or(ArchiveError::NotLeader)?;
        let candidates = self.candidates(&formation).await?;
        // After the listing: a deposed leader would take the slices of its successor for another log.
        self.confirm(term).await?;
        self.miss_known_timeline(&candidates);
        // A timeline that replaces another one needs another id, even if nothing is left of that.
        let salt = if candidates.is_empty() && self.broken().is_none() {
            String::new()
        } else {
            random_id()
        };
        let mut outline = match self.best(candidates, true).await? {
            Some(outline) => outline,
            None => {
                self.check_exposure().await?;
                self.begin_timeline(formation, &salt).await?
            }
        };
        check_keys(&self.archive, &outline).await?;
        *self.broken() = None;
        self.record_branches(&mut outline).await?;
        self.pass_open_gap(&mut outline).await?;
        let first = self.machine.log().first_index();
        if outline.head.is_none_or(|head| head.at.next_index < first) {
            self.begin_chain(&mut outline).await?;
        }
        Ok(outline)
    }

    /// Fails if a timeline would show the secrets of users, unless one of this cluster in the same bucket does so already.
    async fn check_exposure(&self) -> Result<(), ArchiveError> {
        if !self.exposes_secrets
            || self.known.borrow().outline.is_some()
            || is_readable(&self.archive).await?
        {
            return Ok(());
        }
        for archive in self.archive.of_cluster().await? {
            if is_readable(&archive).await? {
                return Ok(());
            }
        }
        let text = "a new archive needs a key, because the log contains the secrets of users: set archiveEncryptionKeyPath \
                    or archiveAllowUnencrypted=true; in a RaftCluster, backup.encryptionKeySecretName or \
                    backup.allowUnencrypted";
        Err(ArchiveError::Settings(text.to_owned()))
    }

    /// Reports if somebody has deleted the timeline that this node knew.
    fn miss_known_timeline(&self, listed: &[Outline]) {
        let known = self.known.borrow();
        let Some(known) = known.outline.as_ref().filter(|known| known.head.is_some()) else {
            return;
        };
        let is_kept = |outline: &Outline| {
            outline.timeline.id == known.timeline.id && !outline.bases.is_empty()
        };
        if !listed.iter().any(is_kept) {
            let (timeline, backups) = (&known.timeline.id, known.backups.len());
            tracing::error!(
                timeline,
                backups,
                "the archive was emptied; uploading the log that is here again"
            );
            self.note_fault(Fault::Timeline, true);
        }
    }

    /// Writes where the log has left those of other groups, as far as it still shows that.
    async fn record_branches(&self, outline: &mut Outline) -> Result<(), ArchiveError> {
        if !has_ancestor(&outline.timeline.formation) {
            return Ok(());
        }
        let log = Arc::clone(self.machine.log());
        // Damage there must not hold up the rest of the log.
        let found = blocking(move || Ok(branches(&log).unwrap_or_default())).await?;
        for branch in found
            .iter()
            .filter(|branch| has_ancestor(&branch.formation))
        {
            if outline
                .branches
                .iter()
                .all(|known| known.physical != branch.physical)
            {
                let created_ms = outline.timeline.created_ms;
                let meta = Meta::Branch(BranchPoint {
                    physical: branch.physical,
                    until_ms: branch.until_ms,
                    since_ms: branch
                        .since_ms
                        .map_or(created_ms, |since_ms| since_ms.min(created_ms)),
                });
                self.archive.put_meta(&outline.timeline.id, &meta).await?;
                outline.extend([meta]);
            }
        }
        Ok(())
    }

    async fn begin_timeline(&self, formation: String, salt: &str) -> Result<Outline, ArchiveError> {
        let timeline = Timeline {
            id: Timeline::id_of(&formation, &self.label, salt),
            label: self.label.clone(),
            formation,
            created_ms: self.clock.now_ms(),
            replaces: self.broken().clone(),
            ..Timeline::default()
        };
        let timeline = self.archive.begin_timeline(timeline).await?;
        match salt {
            "" => tracing::info!(timeline = timeline.id, "the archive begins a timeline"),
            _ => tracing::warn!(
                timeline = timeline.id,
                "the archive begins a new timeline, because the former one has lost objects or differs from the log"
            ),
        }
        self.archive.outline(timeline).await
    }

    /// Makes the archive go on where the log here begins. What is between its head and there is recorded as a gap.
    async fn begin_chain(&self, outline: &mut Outline) -> Result<(), ArchiveError> {
        let id = outline.timeline.id.clone();
        let base = self.upload_base(&id, false).await?;
        let base = base.ok_or_else(|| StoreError::Failed("no checkpoint is intact".to_owned()))?;
        let gap = outline.head.map(|head| Gap {
            from: head.at.physical,
            to: base.at.physical,
            time_ms: head.time_ms,
        });
        // The mark moves the head, so it comes last.
        for meta in gap.map(Meta::Gap).into_iter().chain([mark_at(&base)]) {
            self.archive.put_meta(&id, &meta).await?;
            outline.extend([meta]);
        }
        outline.extend([Meta::Base(base)]);
        if let Some(Gap { from, to, .. }) = gap {
            tracing::error!(
                from,
                to,
                "the archive has a gap: this part of the log was deleted before its upload"
            );
        }
        Ok(())
    }

    /// Moves the head over a gap that an earlier leader has recorded. This one may have the missing log, but must not
    /// take the record back: the other's mark may still arrive, and would then hide a hole.
    async fn pass_open_gap(&self, outline: &mut Outline) -> Result<(), ArchiveError> {
        let ends_gap = |base: &&Base| outline.gaps.iter().any(|gap| gap.to == base.at.physical);
        let after = outline.bases.iter().rfind(ends_gap);
        if let Some(base) = after.filter(|base| base.at.physical > outline.end().0) {
            let mark = mark_at(base);
            self.archive.put_meta(&outline.timeline.id, &mark).await?;
            outline.extend([mark]);
        }
        Ok(())
    }
}

/// Fails unless the keys of `archive` open the newest slice. With other keys, or none, the timeline would go on in a way that no
/// single key file can read.
async fn check_keys(archive: &Archive, outline: &Outline) -> Result<(), ArchiveError> {
    let (id, end) = (
        &outline.timeline.id,
        outline.head.map_or(0, |head| head.at.physical),
    );
    if end == 0 {
        return Ok(());
    }
    let Some(slice) = archive.slices(id, end - 1..end).await?.pop() else {
        return Ok(());
    };
    match archive.read_slice(id, slice).await {
        Err(error @ (ArchiveError::Settings(_) | ArchiveError::Bucket { .. })) => Err(error),
        // Damage is for the scrub.
        _ => Ok(()),
    }
}

/// Whether the newest timeline that has any log can be read with the keys of `archive`.
async fn is_readable(archive: &Archive) -> Result<bool, ArchiveError> {
    let mut timelines = archive.timelines().await?;
    timelines.sort_by_key(|timeline| timeline.created_ms);
    for timeline in timelines.into_iter().rev() {
        let outline = archive.outline(timeline).await?;
        if outline.end().0 > 0 {
            return match check_keys(archive, &outline).await {
                Err(ArchiveError::Settings(_)) => Ok(false),
                checked => checked.map(|()| true),
            };
        }
    }
    Ok(false)
}

/// Returns the mark from which the log goes on after a base.
fn mark_at(base: &Base) -> Meta {
    Meta::Mark(Mark {
        at: base.at,
        time_ms: base.newest_ms,
    })
}
