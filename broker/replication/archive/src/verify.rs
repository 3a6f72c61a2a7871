//! Verifies a timeline by doing in memory what a restore of each of its points would do.

use crate::{
    error::ArchiveError, object::Base, outline::Outline, replay::Replay, repository::Archive,
};

/// A part of the log that a timeline promises: a window, or a backup that is older than the windows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stretch {
    /// `None` for a window.
    pub backup: Option<String>,
    /// `None` if it is missing.
    pub base: Option<Base>,
    /// Unit: physical offset.
    pub end: u64,
}

impl Stretch {
    /// Returns where it begins. Unit: physical offset.
    #[must_use]
    pub fn start(&self) -> u64 {
        self.base.map_or(self.end, |base| base.at.physical)
    }
}

impl Outline {
    /// Returns everything that must be readable.
    #[must_use]
    pub fn stretches(&self) -> Vec<Stretch> {
        let head = self.end().0;
        let stretch = |base, end: u64| Stretch {
            backup: None,
            base,
            // A later slice may say that the log goes on beyond a missing one.
            end: if end == head {
                end.max(self.complete)
            } else {
                end
            },
        };
        let windows = self.windows().into_iter();
        let mut all: Vec<Stretch> = windows
            .map(|window| stretch(Some(window.base), window.end))
            .collect();
        if head > 0 && self.bases_before(head).next().is_none() {
            all.push(stretch(None, head));
        }
        for backup in &self.backups {
            let end = backup.at.physical;
            let base = self.base_at(end).copied();
            let is_covered = |other: &Stretch| other.base == base && end <= other.end;
            let is_inside = |other: &Stretch| {
                other.backup.is_none()
                    && base.is_some_and(|base| other.start() <= base.at.physical)
                    && end <= other.end
            };
            if base.is_none()
                || !all
                    .iter()
                    .any(|other| is_covered(other) || is_inside(other))
            {
                let backup = Some(backup.name.clone());
                all.push(Stretch { backup, base, end });
            }
        }
        all
    }
}

impl Archive {
    /// Reads and applies a stretch, and reads the bases in it. Tells `reached` the address that it has come to. Returns
    /// the number of messages.
    ///
    /// # Errors
    /// At the first object that is missing or damaged.
    pub async fn verify(
        &self,
        outline: &Outline,
        stretch: &Stretch,
        mut reached: impl FnMut(u64),
    ) -> Result<u64, ArchiveError> {
        let id = &outline.timeline.id;
        let missing = || {
            ArchiveError::damaged(
                self.shown(&format!("{id}/meta/base_*")),
                "the base is missing",
            )
        };
        let mut replay =
            Replay::open(self, id, stretch.base.ok_or_else(missing)?, stretch.end).await?;
        let mut messages = 0;
        while replay.advance(|_, _, _| messages += 1).await? {
            reached(replay.at().physical);
        }
        let is_inside =
            |base: &&Base| (stretch.start() + 1..=stretch.end).contains(&base.at.physical);
        for base in outline
            .bases
            .iter()
            .filter(is_inside)
            .filter(|_| stretch.backup.is_none())
        {
            self.read_base(id, *base).await?;
        }
        Ok(messages)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        object::{Backup, Meta, sample::at},
        outline::sample::outline,
    };

    fn backup(name: &str, end: u64) -> Meta {
        Meta::Backup(Backup {
            at: at(end),
            time_ms: end,
            name: name.to_owned(),
            expires_ms: 0,
        })
    }

    fn ranges(outline: &Outline) -> Vec<(Option<String>, Option<u64>, u64)> {
        let range = |stretch: Stretch| {
            (
                stretch.backup,
                stretch.base.map(|base| base.at.physical),
                stretch.end,
            )
        };
        outline.stretches().into_iter().map(range).collect()
    }

    #[test]
    fn a_backup_is_read_by_itself_only_outside_of_the_windows() {
        let mut outline = outline(&[(0, 0), (400, 600)], 900);
        outline.extend([backup("old", 200), backup("new", 700)]);
        assert_eq!(ranges(&outline), [(None, Some(0), 900)]);
        outline.extend([Meta::Floor(400)]);
        let old = (Some("old".to_owned()), Some(0), 200);
        assert_eq!(ranges(&outline), [(None, Some(400), 900), old]);
    }

    #[test]
    fn a_log_without_a_base_is_not_passed_over() {
        let mut outline = outline(&[], 900);
        outline.extend([backup("old", 200)]);
        let old = (Some("old".to_owned()), None, 200);
        assert_eq!(ranges(&outline), [(None, None, 900), old]);
    }
}
