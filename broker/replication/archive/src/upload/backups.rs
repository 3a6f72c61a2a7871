//! Creates and deletes backups: names for points of the archive.

use std::time::Duration;

use raftmq_store::Boundary;
use tokio::time::timeout;

use super::{Archiver, Known};
use crate::{
    error::ArchiveError,
    object::{Backup, Meta, check_backup_name},
    outline::Outline,
};

/// Timeout for the upload of everything that a backup contains.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(20);
/// Most backups in a timeline. Each listing of its small objects has all of them.
const BACKUPS_MAX: usize = 5_000;
/// Longest time until a backup expires: a thousand years. Unit: ms.
const KEEP_MS_MAX: u64 = 1_000 * 365 * 86_400_000;

impl Archiver {
    /// Names the present end of the log, once it is in the bucket. Returns the timeline, the backup, and whether it is
    /// new. It expires after `keep_ms`, unless that is 0.
    ///
    /// # Errors
    /// When this node does not lead, the name is not valid, or the bucket fails or is too slow.
    pub async fn create_backup(
        &self,
        name: &str,
        keep_ms: u64,
    ) -> Result<(String, Backup, bool), ArchiveError> {
        check_backup_name(name).map_err(ArchiveError::Refused)?;
        let term = self
            .consensus
            .role_now()
            .serving_term()
            .ok_or(ArchiveError::NotLeader)?;
        self.confirm(term).await?;
        let (entries, time_ms) = (self.applied(), self.clock.now_ms());
        self.wanted.send_replace(entries);
        let reached = |known: &Known| {
            let outline = known
                .outline
                .as_ref()
                .filter(|_| known.term == Some(term))?;
            let head = outline.head.filter(|head| head.at.next_index >= entries)?;
            outline.base_at(head.at.physical)?;
            Some((outline.timeline.clone(), head.at))
        };
        let mut known = self.known.subscribe();
        let waited = async {
            reached(
                &*known
                    .wait_for(|known| reached(known).is_some())
                    .await
                    .ok()?,
            )
        };
        let Ok(Some((timeline, at))) = timeout(CATCH_UP_TIMEOUT, waited).await else {
            return Err(self.too_slow());
        };
        let _creating = self.creating.lock().await;
        let outline = self.archive.meta(timeline).await?;
        let id = outline.timeline.id.clone();
        if let Some(backup) = outline.backup(name) {
            return Ok((id, backup.clone(), false));
        }
        if outline.backups.len() >= BACKUPS_MAX {
            return Err(ArchiveError::Refused(format!(
                "there are {BACKUPS_MAX} backups; delete some"
            )));
        }
        self.check_restorable(&outline, at).await?;
        let backup = Backup {
            at,
            time_ms,
            name: name.to_owned(),
            expires_ms: if keep_ms == 0 {
                0
            } else {
                time_ms + keep_ms.min(KEEP_MS_MAX)
            },
        };
        self.archive
            .put_meta(&id, &Meta::Backup(backup.clone()))
            .await?;
        Ok((id, backup, true))
    }

    /// Makes sure that the bucket lists all that a restore to a boundary needs, and uploads again what it lacks.
    async fn check_restorable(&self, outline: &Outline, at: Boundary) -> Result<(), ArchiveError> {
        let id = &outline.timeline.id;
        if self.archive.timeline(id).await?.is_none() {
            self.archive
                .begin_timeline(outline.timeline.clone())
                .await?;
        }
        let lost = || {
            let text = "the archive has lost objects that this backup needs; `raftmq backup verify` names them";
            ArchiveError::Refused(text.to_owned())
        };
        let from = outline.base_at(at.physical).ok_or_else(lost)?.at;
        if !self.mend(outline, from, at, at.physical).await?.1 {
            return Err(lost());
        }
        // The oldest slice shows whether a former key was dropped.
        let first = self
            .archive
            .chain(id, from, at.physical.min(from.physical + 1))
            .await?;
        if let Some(slice) = first.slices.first() {
            self.archive.read_slice(id, *slice).await?;
        }
        Ok(())
    }

    fn too_slow(&self) -> ArchiveError {
        let status = self.status();
        let reason = match status.problem.as_str() {
            "" => format!(
                "{} MiB are not uploaded yet",
                status.lag_bytes.div_ceil(1 << 20)
            ),
            problem => problem.to_owned(),
        };
        ArchiveError::Bucket {
            operation: "catch up with",
            object: self.archive.place(),
            source: std::io::Error::other(reason),
        }
    }

    /// Deletes a backup from the timeline of this group, and from others of its label if it has one. Returns whether
    /// there was one.
    ///
    /// # Errors
    /// When this node does not lead, the name is not valid, or the bucket fails.
    pub async fn delete_backup(&self, name: &str) -> Result<bool, ArchiveError> {
        check_backup_name(name).map_err(ArchiveError::Refused)?;
        self.consensus
            .role_now()
            .serving_term()
            .ok_or(ArchiveError::NotLeader)?;
        let own = self.look().await?.map(|outline| outline.timeline.id);
        let mut deleted = false;
        for timeline in self.archive.timelines().await? {
            let has_label = !self.label.is_empty() && timeline.label == self.label;
            if has_label || own.as_ref() == Some(&timeline.id) {
                let outline = self.archive.meta(timeline).await?;
                deleted |= self.archive.delete_backup(&outline, name).await?;
            }
        }
        Ok(deleted)
    }
}
