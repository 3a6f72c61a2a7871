//! What a timeline can restore, from its small objects and its newest slices. However long the log is, that takes two
//! listings.

use raftmq_host::bucket::Listed;
use raftmq_replica::raft::has_ancestor;
use raftmq_store::Boundary;

use crate::{
    chain::Chain,
    object::{Backup, Base, BranchPoint, Gap, Mark, Meta, Slice},
    timeline::Timeline,
};

/// A stretch of the log of which every moment can be restored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Window {
    /// The oldest base in it.
    pub base: Base,
    /// Where it ends. Unit: physical offset.
    pub end: u64,
    /// Its first and its last moment. Unit: ms since 1970.
    pub from_ms: u64,
    pub until_ms: u64,
}

/// The content of a timeline. All lists are in the order of the log.
#[derive(Debug, Clone, Default)]
pub struct Outline {
    pub timeline: Timeline,
    pub bases: Vec<Base>,
    pub backups: Vec<Backup>,
    pub gaps: Vec<Gap>,
    pub(crate) spares: Vec<Base>,
    pub(crate) branches: Vec<BranchPoint>,
    pub(crate) marks: Vec<Mark>,
    pub(crate) floors: Vec<u64>,
    /// The listed marks and backups, each with the time that both the leader's clock and the bucket's had reached.
    moments: Vec<(Mark, u64)>,
    /// When the newest of these was written, by the bucket's clock. Unit: ms since 1970.
    pub(crate) stored_ms: u64,
    /// The end of the log in the bucket; `None` before the first mark.
    pub(crate) head: Option<Mark>,
    /// Address up to which the log must be in the bucket. Beyond `head`, an object is missing.
    pub(crate) complete: u64,
    /// The ends of all branches among the newest slices.
    pub(crate) tips: Vec<Boundary>,
}

impl Outline {
    /// Takes the listing of the folder `meta`.
    pub(crate) fn of(timeline: Timeline, listing: &[Listed]) -> Self {
        let mut outline = Self {
            timeline,
            ..Self::default()
        };
        for listed in listing {
            outline.stored_ms = outline.stored_ms.max(listed.stored_ms);
            let meta = Meta::parse(listed);
            if let Some(
                Meta::Mark(Mark { at, time_ms }) | Meta::Backup(Backup { at, time_ms, .. }),
            ) = meta
            {
                let agreed_ms = time_ms.min(listed.stored_ms);
                outline.moments.push((Mark { at, time_ms }, agreed_ms));
            }
            outline.extend(meta);
        }
        outline
    }

    /// Adds objects.
    pub(crate) fn extend(&mut self, objects: impl IntoIterator<Item = Meta>) {
        fn insert<T: Ord>(sorted: &mut Vec<T>, value: T) {
            if let Err(at) = sorted.binary_search(&value) {
                sorted.insert(at, value);
            }
        }
        for object in objects {
            match object {
                Meta::Base(base) if base.valid_from == Base::SPARE => {
                    insert(&mut self.spares, base)
                }
                Meta::Branch(branch) => insert(&mut self.branches, branch),
                Meta::Base(base) => insert(&mut self.bases, base),
                Meta::Gap(gap) => insert(&mut self.gaps, gap),
                Meta::Floor(floor) => insert(&mut self.floors, floor),
                Meta::Backup(backup) => {
                    self.complete = self.complete.max(backup.at.physical);
                    insert(&mut self.backups, backup);
                }
                Meta::Mark(mark) => {
                    self.complete = self.complete.max(mark.at.physical);
                    self.head = self.head.max(Some(mark));
                    insert(&mut self.marks, mark);
                }
            }
        }
    }

    /// Moves the head along the slices around and after it, which are sorted.
    pub(crate) fn follow(&mut self, slices: &[Slice]) {
        let Some(head) = &mut self.head else { return };
        if let Some(last) = Chain::of(head.at, slices).slices.last() {
            *head = Mark {
                at: last.end,
                time_ms: last.until_ms(),
            };
        }
        // Like a mark, a backup says that the group had no more at its time.
        for backup in self.backups.iter().filter(|backup| backup.at == head.at) {
            head.time_ms = head.time_ms.max(backup.time_ms);
        }
        let is_continued =
            |end: &Boundary| slices.binary_search_by(|next| next.start.cmp(end)).is_ok();
        let ends = slices.iter().map(|slice| slice.end);
        self.tips = ends.filter(|end| !is_continued(end)).collect();
        let claims = slices.iter().map(|slice| slice.complete);
        self.complete = claims.fold(self.complete, u64::max);
    }

    /// Returns addresses in a window, each with a moment at which the group had no more than that. After a clock was set
    /// back, their times are not in order.
    fn moments(&self, base: &Base, end: u64) -> impl Iterator<Item = (u64, u64)> {
        let start = base.valid_from.max(base.at.physical + 1);
        let moments = (self.moments.iter()).map(|(mark, time_ms)| (mark.at.physical, *time_ms));
        moments.filter(move |(at, _)| (start..=end).contains(at))
    }

    /// Returns the first address in a window that the log is known not to have passed at a moment.
    pub(crate) fn end_at(&self, window: &Window, time_ms: u64) -> u64 {
        let moments = self.moments(&window.base, window.end);
        let later = moments.filter(|(_, moment_ms)| *moment_ms >= time_ms);
        later.map(|(at, _)| at).min().unwrap_or(window.end)
    }

    /// Returns the listed mark with the latest time. That is the last one, unless a clock was set back.
    pub(crate) fn latest_mark(&self) -> Option<Mark> {
        let marks = (self.moments.iter()).filter(|(mark, _)| self.marks.contains(mark));
        let latest = marks.max_by_key(|(mark, time_ms)| (*time_ms, *mark));
        latest.map(|(mark, _)| *mark)
    }

    /// Returns the address below which only backups are kept.
    pub(crate) fn floor(&self) -> u64 {
        self.floors.last().copied().unwrap_or(0)
    }

    /// Returns where the log in the bucket ends, and the moment of that; zeros if it has none.
    #[must_use]
    pub fn end(&self) -> (u64, u64) {
        self.head
            .map_or((0, 0), |head| (head.at.physical, head.time_ms))
    }

    /// Returns where the log in the bucket ends, with the checksum there.
    #[must_use]
    pub fn last_boundary(&self) -> Option<Boundary> {
        self.head.map(|head| head.at)
    }

    /// Returns the bases from which the log leads to an address without a gap, and has not been deleted.
    pub(crate) fn bases_before(&self, end: u64) -> impl DoubleEndedIterator<Item = &Base> {
        let start = self.after_gaps(end).max(self.floor());
        let bases = self.bases.iter();
        bases.filter(move |base| (start..=end).contains(&base.at.physical))
    }

    /// Like [`Self::bases_before`], with the spare ones.
    pub(crate) fn all_bases_before(&self, end: u64) -> Vec<&Base> {
        let start = self.after_gaps(end).max(self.floor());
        let spares = self
            .spares
            .iter()
            .filter(|base| (start..end).contains(&base.at.physical));
        let mut all = Vec::from_iter(self.bases_before(end).chain(spares));
        all.sort_unstable();
        all
    }

    /// Returns the newest point at which its log has left another one, if that was recorded.
    #[must_use]
    pub fn branch(&self) -> Option<BranchPoint> {
        self.branches.last().copied()
    }

    /// Whether a restore or a recovery has taken a moment out of its history.
    pub(crate) fn leaves_out(&self, time_ms: u64) -> bool {
        let mut branches = self.branches.iter();
        branches.any(|branch| branch.until_ms < time_ms && time_ms < branch.since_ms)
    }

    /// Whether its own group ran at a moment. Before that, it has a copy of another's history.
    pub(crate) fn was_live_at(&self, time_ms: u64) -> bool {
        let Timeline {
            formation,
            replaces,
            created_ms,
            ..
        } = &self.timeline;
        let has_branched = has_ancestor(formation) && replaces.is_none();
        let since_ms = self.branch().map(|branch| branch.since_ms);
        since_ms
            .or(has_branched.then_some(*created_ms))
            .is_none_or(|since_ms| since_ms <= time_ms)
    }

    /// Returns where the leader's log began when it ended at an address. It may be below the floor.
    pub(crate) fn base_at(&self, end: u64) -> Option<&Base> {
        let start = self.after_gaps(end);
        let mut bases = self.bases.iter().rev();
        bases.find(|base| (start..=end).contains(&base.at.physical) && base.valid_from <= end)
    }

    /// Like [`Self::base_at`], if the log from there is kept: below the floor, only up to the backups that need it.
    pub(crate) fn kept_base_at(&self, end: u64) -> Option<&Base> {
        let base = self.base_at(end)?;
        let mut later = self.backups.iter().map(|backup| backup.at.physical);
        let is_kept = base.at.physical >= self.floor()
            || later.any(|at| at >= end && self.base_at(at) == Some(base));
        is_kept.then_some(base)
    }

    fn after_gaps(&self, end: u64) -> u64 {
        let before = self.gaps.iter().filter(|gap| gap.from < end);
        before.map(|gap| gap.to).max().unwrap_or(0)
    }

    /// Returns the windows, oldest first. Gaps separate them.
    #[must_use]
    pub fn windows(&self) -> Vec<Window> {
        let gaps = self.gaps.iter().map(|gap| (gap.from, gap.time_ms));
        let ends = gaps.chain(self.head.map(|head| (head.at.physical, head.time_ms)));
        let window = |(end, until_ms): (u64, u64)| {
            let is_reached = |base: &&Base| base.valid_from <= end && base.at.physical < end;
            let base = *self.bases_before(end).find(is_reached)?;
            let moments = self.moments(&base, end).map(|(_, time_ms)| time_ms);
            let until_ms = moments.fold(until_ms, u64::max);
            Some(Window {
                base,
                end,
                from_ms: base.since_ms().min(until_ms),
                until_ms,
            })
        };
        let mut windows: Vec<Window> = ends.filter_map(window).collect();
        windows.dedup_by_key(|window| window.end);
        windows
    }

    /// Returns the backup of this name.
    #[must_use]
    pub fn backup(&self, name: &str) -> Option<&Backup> {
        self.backups.iter().find(|backup| backup.name == name)
    }
}

#[cfg(test)]
pub(crate) mod sample {
    use super::*;
    use crate::object::sample::{at, base};

    /// Returns a timeline with these bases, as address and end of the log, whose log ends at `end`.
    pub(crate) fn outline(bases: &[(u64, u64)], end: u64) -> Outline {
        let mut outline = Outline::default();
        outline.extend(
            bases
                .iter()
                .map(|(at, valid)| Meta::Base(base(*at, *valid))),
        );
        outline.extend([Meta::Mark(Mark {
            at: at(end),
            time_ms: end,
        })]);
        outline.stored_ms = end;
        outline
    }
}

#[cfg(test)]
mod tests {
    use super::{sample::outline, *};
    use crate::object::sample::{at, base, slice};

    fn times(outline: &Outline) -> Vec<(u64, u64)> {
        let windows = outline.windows().into_iter();
        windows
            .map(|window| (window.from_ms, window.until_ms))
            .collect()
    }

    #[test]
    fn a_window_begins_when_the_upload_has_caught_up_and_ends_at_a_gap() {
        assert_eq!(times(&outline(&[(0, 50)], 40)), []);
        assert_eq!(times(&outline(&[(0, 50), (30, 70)], 100)), [(50, 100)]);
        let mut gapped = outline(&[(0, 50), (200, 300)], 250);
        gapped.extend([Meta::Gap(Gap {
            from: 100,
            to: 200,
            time_ms: 100,
        })]);
        assert_eq!(times(&gapped), [(50, 100)]);
        gapped.follow(&[slice(250, 400)]);
        assert_eq!(times(&gapped), [(50, 100), (300, 400)]);
        assert_eq!(gapped.base_at(250), None);
        gapped.extend([Meta::Floor(200)]);
        assert_eq!(times(&gapped), [(300, 400)]);
    }

    #[test]
    fn a_clock_that_is_set_back_takes_no_moment_out_of_a_window_and_one_that_was_ahead_cuts_off_nothing()
     {
        let mark = |physical, time_ms| Mark {
            at: at(physical),
            time_ms,
        };
        let listed = |marks: &[(Mark, u64)]| {
            let listing = marks.iter().map(|(mark, stored_ms)| Listed {
                name: Meta::Mark(*mark).name(),
                bytes: 0,
                stored_ms: *stored_ms,
            });
            let mut outline = Outline::of(Timeline::default(), &listing.collect::<Vec<_>>());
            outline.extend([Meta::Base(base(0, 50))]);
            outline
        };
        let set_back = listed(&[(mark(100, 100), 100), (mark(200, 20), 200)]);
        assert_eq!(times(&set_back), [(50, 100)]);
        let window = set_back.windows()[0];
        assert_eq!(set_back.end_at(&window, 100), 100);
        assert_eq!(set_back.latest_mark(), Some(mark(100, 100)));
        let (hour, year) = (3_600_000, 31_536_000_000);
        let corrected = listed(&[(mark(100, year), 100), (mark(200, hour), hour)]);
        assert_eq!(times(&corrected), [(50, hour)]);
        assert_eq!(corrected.end_at(&corrected.windows()[0], 101), 200);
        assert_eq!(corrected.latest_mark(), Some(mark(200, hour)));
    }

    #[test]
    fn an_unfinished_upload_is_no_loss_but_a_hole_before_a_later_one_is() {
        let mut unfinished = outline(&[(0, 0)], 10);
        unfinished.follow(&[
            slice(10, 20),
            Slice {
                complete: 20,
                ..slice(30, 40)
            },
        ]);
        assert_eq!((unfinished.end().0, unfinished.complete), (20, 20));
        assert_eq!(unfinished.tips, [at(20), at(40)]);
        let mut lost = outline(&[(0, 0)], 10);
        lost.follow(&[slice(10, 20), slice(30, 40)]);
        assert_eq!((lost.end().0, lost.complete), (20, 30));
    }
}
