//! Turns what is asked for into a timeline, the base at which the restored log begins, and the boundary at which it ends.

use raftmq_config::BrokerConfig;
use raftmq_state::store_timestamp_of;
use raftmq_store::{Boundary, EntryKind, StoredEntry};

use crate::{
    choice::choose,
    error::{ArchiveError, LastPoint},
    object::{Base, Slice},
    outline::Outline,
    repository::Archive,
};

/// Up to where a restore goes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Goal {
    /// Everything in the archive.
    End,
    /// The state at this moment, by the clock of the leader. Unit: ms since 1970.
    Time(u64),
    /// The backup of this name.
    Backup(String),
    /// The entries that end at or before this physical offset.
    Offset(u64),
}

/// What to restore.
#[derive(Debug, Clone)]
pub struct Source {
    pub archive: Archive,
    /// By default the timeline is chosen by the goal and the label.
    pub timeline: Option<String>,
    pub label: String,
    pub goal: Goal,
    /// Messages that are younger at the goal are restored if there is room, even if the leader had deleted them.
    /// Unit: ms.
    pub keep_ms: u64,
    /// If given, the log begins as late as it can with all messages since then. Unit: ms since 1970.
    pub since_ms: Option<u64>,
}

/// The end of a restored log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct End {
    pub at: Boundary,
    /// The moment whose state it has. Unit: ms since 1970.
    pub time_ms: u64,
}

/// A goal that was found in the archive.
#[derive(Debug, Clone)]
pub struct Plan {
    pub outline: Outline,
    pub end: End,
}

/// Returns the store time of an entry; `None` for Raft's own.
pub(crate) fn time_of(entry: &StoredEntry) -> Option<u64> {
    let has_time = entry.kind == EntryKind::Normal;
    has_time
        .then(|| store_timestamp_of(&entry.payload).ok())
        .flatten()
}

/// Returns the slice in which a restore ends. It goes past later times only if the bucket's clock contradicts them, and
/// both clocks put the slice after them before the goal.
fn last_slice(slices: &[Slice], limit: u64, latest_ms: u64) -> Option<usize> {
    let mut first_late = None;
    for (at, slice) in slices.iter().enumerate() {
        let is_late = slice.end.physical >= limit || slice.until_ms() > latest_ms;
        if slice.is_too_late(slice.time_ms) && slice.end.physical < limit {
            first_late = first_late.or(is_late.then_some(at));
        } else if is_late {
            // The goal may lie within it.
            let is_reached = first_late.is_none() || slices[at - 1].stored_ms <= latest_ms;
            return first_late.filter(|_| !is_reached).or(Some(at));
        } else if first_late.is_some() && slice.stored_ms > latest_ms {
            break;
        } else {
            first_late = None;
        }
    }
    first_late
}

/// Returns the last base before an address that has only messages from before a time. The time of a base is that of its
/// last message, which a clock that was behind may have stamped. So nothing counts as old after a base that does not.
fn last_before(outline: &Outline, end: u64, time_ms: u64) -> Option<&Base> {
    let bases = outline.all_bases_before(end).into_iter();
    bases.take_while(|base| base.newest_ms < time_ms).last()
}

impl Source {
    /// Returns what the keys of a configuration ask for.
    ///
    /// # Errors
    /// When it names no archive.
    pub fn of(config: &BrokerConfig) -> Result<Self, ArchiveError> {
        let restore = &config.restore;
        let location = restore.location_or(&config.archive);
        if location.url.is_none() {
            let text = "no archive is configured: set archiveUrl or restoreUrl";
            return Err(ArchiveError::Settings(text.to_owned()));
        }
        let cluster = restore
            .cluster_name
            .as_ref()
            .unwrap_or(&config.cluster_name);
        let broker = restore.broker_name.as_ref().unwrap_or(&config.broker_name);
        let goal = restore.backup.clone().map(Goal::Backup);
        Ok(Self {
            archive: Archive::open(&location, cluster, broker)?,
            timeline: restore.timeline.clone(),
            label: config.archive.label.clone().unwrap_or_default(),
            goal: goal
                .or(restore.time_ms().map(Goal::Time))
                .unwrap_or(Goal::End),
            keep_ms: config.retention.reserved_ms(),
            since_ms: None,
        })
    }

    /// Returns the broker names of the cluster that [`Self::of`] means which have an archive at its URL.
    ///
    /// # Errors
    /// When the bucket fails, or lets these credentials see only one name.
    pub async fn broker_names(&self, config: &BrokerConfig) -> Result<Vec<String>, ArchiveError> {
        let own = config.restore.cluster_name.as_ref();
        let own = own.unwrap_or(&config.cluster_name);
        let all = self.archive.neighbours().await?.into_iter();
        Ok(all
            .filter_map(|(cluster, name)| (cluster == *own).then_some(name))
            .collect())
    }

    /// Returns the timeline that is meant.
    ///
    /// # Errors
    /// When there is none, or more than one.
    pub async fn outline(&self) -> Result<Outline, ArchiveError> {
        let outlines = self.archive.outlines().await?;
        let chosen = choose(&outlines, self.timeline.as_deref(), &self.label, &self.goal)?;
        if self.timeline.is_none() && self.goal == Goal::End && chosen.head.is_some() {
            self.archive
                .check_none_lost(&outlines, chosen.end().1)
                .await?;
        }
        Ok(chosen.clone())
    }

    /// Finds the goal. Reads the last slice, so it also proves the key.
    ///
    /// # Errors
    /// When the archive does not have the goal, or has lost a part of the way there.
    pub async fn plan(&self) -> Result<Plan, ArchiveError> {
        let outline = self.outline().await?;
        let (mut base, limit) = self.bounds(&outline)?;
        let is_before_goal =
            |since_ms: &u64| !matches!(self.goal, Goal::Time(time_ms) if time_ms < *since_ms);
        if let Some(since_ms) = self.since_ms.filter(is_before_goal) {
            // What is missing before it does not matter.
            let later =
                last_before(&outline, limit, since_ms).filter(|later| later.at.physical < limit);
            base = later.map_or(base, |later| base.max(*later));
        }
        let id = &outline.timeline.id;
        let latest_ms = match self.goal {
            Goal::Time(time_ms) => time_ms,
            _ => u64::MAX,
        };
        // A slice that is gone has been merged, and the next listing has the result.
        for _ in 0..3 {
            let chain = self.archive.chain(id, base.at, limit).await?;
            let last = last_slice(&chain.slices, limit, latest_ms);
            let last = last.ok_or_else(|| self.archive.missing(id, &chain))?;
            let (slice, before) = (chain.slices[last], chain.point_before(last));
            let read = self.archive.read_slice(id, slice).await;
            let Some(entries) = read.map_err(|error| error.after(before))? else {
                continue;
            };
            let mut end = End {
                at: slice.start,
                time_ms: before.map_or(base.newest_ms, |LastPoint { time_ms, .. }| time_ms),
            };
            let mut time_ms = end.time_ms;
            for (entry, at) in entries {
                time_ms = time_of(&entry).unwrap_or(time_ms);
                let is_needed = at.physical
                    <= base
                        .at
                        .physical
                        .max(before.map_or(0, |point| point.physical));
                if is_needed || (at.physical <= limit && time_ms <= latest_ms) {
                    end = End { at, time_ms };
                } else if at.physical > limit || !slice.is_too_late(time_ms) {
                    break;
                }
            }
            if end.at.next_index == 0 {
                return Err(ArchiveError::Refused(
                    "the log has no entry before that point".to_owned(),
                ));
            }
            end.time_ms = self.moment(&outline, end);
            return Ok(Plan { outline, end });
        }
        Err(ArchiveError::damaged(
            self.archive.shown(id),
            "listed slices cannot be read",
        ))
    }

    /// Returns the earliest `since_ms` with which a restore begins after the damaged or missing slice at an address.
    ///
    /// # Errors
    /// When the bucket fails.
    pub async fn time_after_damage(&self, physical: u64) -> Result<Option<u64>, ArchiveError> {
        let outline = self.outline().await?;
        let listed = self
            .archive
            .slices(&outline.timeline.id, physical..physical + 1)
            .await?;
        let end = listed
            .iter()
            .map(|slice| slice.end.physical)
            .fold(physical + 1, u64::max);
        let bases = outline.all_bases_before(outline.end().0);
        let Some(at) = bases.iter().position(|base| base.at.physical >= end) else {
            return Ok(None);
        };
        Ok(bases[..=at].iter().map(|base| base.newest_ms + 1).max())
    }

    /// Returns a base before the goal, and an address that is not before the goal.
    fn bounds(&self, outline: &Outline) -> Result<(Base, u64), ArchiveError> {
        let (head, id) = (outline.end().0.max(outline.complete), &outline.timeline.id);
        let found = match &self.goal {
            Goal::End => outline.base_at(head).map(|base| (base, head)),
            Goal::Backup(name) => (outline.backup(name)).and_then(|backup| {
                Some((outline.base_at(backup.at.physical)?, backup.at.physical))
            }),
            Goal::Time(time_ms) => {
                let mut windows = outline.windows().into_iter().rev();
                let window =
                    windows.find(|window| (window.from_ms..=window.until_ms).contains(time_ms));
                window.and_then(|window| {
                    // What follows may have early times all the same, by a clock that was set back.
                    let end = outline.end_at(&window, *time_ms);
                    let newest = (outline.bases_before(end)).rfind(|base| {
                        base.since_ms() <= *time_ms
                            && base.valid_from <= end
                            && base.at.physical < end
                    });
                    Some((newest.or(outline.bases_before(end).next())?, end))
                })
            }
            Goal::Offset(physical) if *physical > head => {
                return Err(ArchiveError::Refused(format!(
                    "timeline {id} ends at physical offset {head}"
                )));
            }
            Goal::Offset(physical) => (outline.kept_base_at(*physical))
                .or(outline.bases_before(*physical).next())
                .map(|base| (base, *physical)),
        };
        if let Some((base, limit)) = found.filter(|(base, limit)| base.at.physical < *limit) {
            return Ok((*base, limit));
        }
        let object = self.archive.shown(id);
        let last = (self.goal == Goal::End
            && outline
                .bases_before(head)
                .any(|base| base.at.physical < head))
        .then(|| LastPoint {
            physical: outline.end().0,
            time_ms: outline.end().1,
        });
        Err(match last {
            Some(_) => ArchiveError::damaged(object, "its upload had not caught up with the group")
                .after(last),
            None => ArchiveError::damaged(
                object,
                "it has no base from which the log leads to that point",
            ),
        })
    }

    /// Returns the moment whose state a restore has: the group may have been idle since its last entry.
    fn moment(&self, outline: &Outline, end: End) -> u64 {
        match &self.goal {
            Goal::Time(time_ms) if outline.leaves_out(*time_ms) => end.time_ms,
            Goal::Time(time_ms) => *time_ms,
            Goal::Backup(name) => outline
                .backup(name)
                .map_or(end.time_ms, |backup| backup.time_ms),
            Goal::End => end.time_ms.max(outline.end().1),
            Goal::Offset(_) => end.time_ms,
        }
    }

    /// Returns the base for a log that may take `room` bytes. It has at least what the leader had.
    #[must_use]
    pub fn base_for(&self, plan: &Plan, room: u64) -> Option<Base> {
        let (outline, end) = (&plan.outline, plan.end.at.physical);
        if let Some(since_ms) = self.since_ms {
            return last_before(outline, end, since_ms)
                .or(outline.bases_before(end).next())
                .or(outline.kept_base_at(end))
                .copied();
        }
        let mut base = outline
            .kept_base_at(end)
            .or(outline.bases_before(end).next())?;
        let has_expired =
            |base: &&Base| base.newest_ms.saturating_add(self.keep_ms) <= plan.end.time_ms;
        let expired = outline.bases_before(end).take_while(has_expired).last();
        for older in outline.bases_before(end).rev() {
            let has_expired = expired.is_some_and(|expired| base.at <= expired.at);
            if older.at < base.at && !has_expired && end - older.at.physical <= room {
                base = older;
            }
        }
        Some(*base)
    }
}

#[cfg(test)]
mod tests {
    use raftmq_config::ArchiveLocation;
    use raftmq_host::bucket::Listed;

    use super::*;
    use crate::{
        object::{
            Backup, Mark, Meta,
            sample::{at, base},
        },
        outline::sample::outline,
        timeline::Timeline,
    };

    fn source(goal: Goal) -> Source {
        let location = ArchiveLocation {
            url: Some("file:///archive".to_owned()),
            ..ArchiveLocation::default()
        };
        Source {
            archive: Archive::open(&location, "c", "b").unwrap(),
            timeline: None,
            label: String::new(),
            goal,
            keep_ms: 0,
            since_ms: None,
        }
    }

    #[test]
    fn a_time_is_not_looked_for_in_what_follows_a_clock_that_was_set_back() {
        let mark = |physical, time_ms| {
            let at = at(physical);
            Meta::Mark(Mark { at, time_ms })
        };
        let listing = [mark(450, 450), mark(700, 30)].map(|meta| Listed {
            name: meta.name(),
            bytes: 0,
            stored_ms: 700,
        });
        let mut outline = Outline::of(Timeline::default(), &listing);
        let set_back = Base {
            time_ms: 20,
            ..base(400, 500)
        };
        outline.extend([base(0, 0), base(100, 200), set_back].map(Meta::Base));
        let bounds = |time_ms| {
            let (base, limit) = source(Goal::Time(time_ms)).bounds(&outline).unwrap();
            (base.at.physical, limit)
        };
        assert_eq!([150, 450].map(bounds), [(0, 450), (100, 450)]);
    }

    #[test]
    fn a_base_that_was_stamped_behind_hides_no_earlier_message() {
        let mut outline = outline(&[(0, 0), (100, 100), (200, 200)], 500);
        let behind = Base {
            newest_ms: 1,
            ..base(300, 300)
        };
        outline.extend([Meta::Base(behind)]);
        let end = End {
            at: at(500),
            time_ms: 500,
        };
        let (plan, mut source) = (Plan { outline, end }, source(Goal::End));
        source.keep_ms = 350;
        assert_eq!(source.base_for(&plan, u64::MAX).unwrap().at.physical, 100);
        source.since_ms = Some(150);
        assert_eq!(source.base_for(&plan, u64::MAX).unwrap().at.physical, 100);
    }

    #[test]
    fn a_restore_has_what_the_leader_had_and_unexpired_messages_that_fit() {
        let mut source = source(Goal::End);
        let mut plan = Plan {
            outline: outline(&[(0, 0), (100, 300), (200, 400), (300, 600)], 700),
            end: End {
                at: at(500),
                time_ms: 500,
            },
        };
        let start =
            |source: &Source, plan: &Plan, room| source.base_for(plan, room).unwrap().at.physical;
        assert_eq!(start(&source, &plan, u64::MAX), 200);
        source.keep_ms = 350;
        assert_eq!(start(&source, &plan, u64::MAX), 100);
        source.keep_ms = u64::MAX;
        assert_eq!(
            [u64::MAX, 400, 0].map(|room| start(&source, &plan, room)),
            [0, 100, 200]
        );
        source.since_ms = Some(350);
        assert_eq!(start(&source, &plan, u64::MAX), 300);
        source.since_ms = None;
        plan.outline.extend([Meta::Floor(300)]);
        assert_eq!(start(&source, &plan, u64::MAX), 300);
        // Below the floor, a backup keeps only what the leader had.
        plan.outline.extend([Meta::Backup(Backup {
            at: at(500),
            time_ms: 500,
            name: "b".to_owned(),
            expires_ms: 0,
        })]);
        assert_eq!(start(&source, &plan, u64::MAX), 200);
    }
}
