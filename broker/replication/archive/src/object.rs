//! The objects of a timeline, and their names. A listing says everything but the content of the log.
//!
//! ```text
//!  CLUSTER/BROKER/timelines/ID                                   JSON, see `timeline.rs`
//!  CLUSTER/BROKER/ID/log/START_END_TIME_COMPLETE                 a slice: entries, as in the segments
//!  CLUSTER/BROKER/ID/meta/base_AT_VALID_TIME_NEWEST              a checkpoint; nothing for the start of the log
//!                         spare_AT_TIME_NEWEST                   a later checkpoint, for a restore that damage would end
//!                         mark_AT_TIME                           the others are empty
//!                         backup_NAME_AT_TIME_EXPIRES
//!                         gap_FROM_TO_TIME
//!                         floor_ADDRESS
//!                         branch_ADDRESS_UNTIL_SINCE
//! ```
//! START, END and AT are boundaries: `ADDRESS.NEXT_INDEX.CRC`, with 20 digits and 8 hexadecimal ones, so that slices
//! are listed in the order of the log. Times are in ms since 1970. Other names are ignored.

use raftmq_host::bucket::Listed;
use raftmq_store::Boundary;

/// Largest slice of more than one entry. Readers rely on it to find the slice around an address. Unit: bytes.
pub(crate) const SLICE_BYTES_MAX: u64 = 8 << 20;
/// How far the clock of a broker may be ahead of the bucket's; S3 refuses requests beyond that. Unit: ms.
const SKEW_MS: u64 = 900_000;
/// Longest name of a backup. Unit: bytes.
const NAME_BYTES_MAX: usize = 128;

/// A part of the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Slice {
    pub(crate) start: Boundary,
    pub(crate) end: Boundary,
    /// Store time of its last entry.
    pub(crate) time_ms: u64,
    /// Address up to which the log was in the bucket when this upload began. Uploads overlap, so a hole after it may be
    /// one that never finished; a hole before it is a loss.
    pub(crate) complete: u64,
    /// By the bucket's clock; not part of the name.
    pub(crate) stored_ms: u64,
}

/// A point at which a restored log can begin, with the state there.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Base {
    pub at: Boundary,
    /// The end of the log when the leader had purged up to `at`. From there on, the group did without older messages.
    pub valid_from: u64,
    /// The time of that.
    pub time_ms: u64,
    /// Store time of the newest message before it.
    pub newest_ms: u64,
    pub(crate) stored_ms: u64,
}

/// Says that the log is in the bucket up to a boundary, and that the group had no more at a time.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Mark {
    pub(crate) at: Boundary,
    pub(crate) time_ms: u64,
}

/// A named point, which retention spares.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Backup {
    pub at: Boundary,
    pub time_ms: u64,
    pub name: String,
    /// 0: never.
    pub expires_ms: u64,
}

/// A range of addresses that was purged before it was uploaded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Gap {
    pub from: u64,
    pub to: u64,
    /// The moment up to which the log before it reaches.
    pub time_ms: u64,
}

/// Where a log has left the history of another group, at a restore, a recovery or a forced promotion.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct BranchPoint {
    pub physical: u64,
    /// The time of the last message that both have, and that at which the new group began. It has no moment in between.
    pub until_ms: u64,
    pub since_ms: u64,
}

/// An object in the folder `meta`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Meta {
    Base(Base),
    Mark(Mark),
    Backup(Backup),
    Gap(Gap),
    Branch(BranchPoint),
    /// The address below which retention deletes everything that no backup needs.
    Floor(u64),
}

/// Checks the name of a backup.
///
/// # Errors
/// A description of the valid names.
pub fn check_backup_name(name: &str) -> Result<(), String> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    if (1..=NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_allowed) {
        return Ok(());
    }
    Err(format!(
        "the name of a backup must be 1 to {NAME_BYTES_MAX} ASCII letters, digits, '.', '_' or '-'"
    ))
}

/// Returns the text before the names of all slices that begin at this address or later.
pub(crate) fn slices_from(physical: u64) -> String {
    format!("{physical:020}")
}

fn text_of(at: Boundary) -> String {
    format!(
        "{}.{}.{:08x}",
        slices_from(at.physical),
        at.next_index,
        at.crc
    )
}

fn boundary(text: &str) -> Option<Boundary> {
    let mut parts = text.split('.');
    Some(Boundary {
        physical: number(parts.next()?)?,
        next_index: number(parts.next()?)?,
        crc: u32::from_str_radix(parts.next()?, 16).ok()?,
    })
}

/// Leaves room for the sum of any two numbers.
fn number(text: &str) -> Option<u64> {
    text.parse().ok().filter(|number| *number < 1 << 62)
}

/// Limits the time that a broker gave to an object: a clock that was far ahead for a moment must not hide what follows.
fn plausible(time_ms: u64, stored_ms: u64) -> u64 {
    time_ms.min(stored_ms.saturating_add(SKEW_MS))
}

impl Slice {
    pub(crate) fn name(&self) -> String {
        let (start, end) = (text_of(self.start), text_of(self.end));
        format!("{start}_{end}_{}_{}", self.time_ms, self.complete)
    }

    pub(crate) fn parse(listed: &Listed) -> Option<Self> {
        let mut parts = listed.name.split('_');
        let slice = Self {
            start: boundary(parts.next()?)?,
            end: boundary(parts.next()?)?,
            time_ms: number(parts.next()?)?,
            complete: number(parts.next()?)?,
            stored_ms: listed.stored_ms,
        };
        (slice.start.physical < slice.end.physical && slice.name() == listed.name).then_some(slice)
    }

    /// Unit: bytes.
    pub(crate) fn len(&self) -> u64 {
        self.end.physical - self.start.physical
    }

    /// Whether a time in it is clearly later than its upload, by the bucket's clock.
    pub(crate) fn is_too_late(&self, time_ms: u64) -> bool {
        time_ms > self.stored_ms.saturating_add(SKEW_MS)
    }

    /// Returns the moment up to which it reaches.
    pub(crate) fn until_ms(&self) -> u64 {
        plausible(self.time_ms, self.stored_ms)
    }
}

impl Base {
    /// The `valid_from` of a spare base, at which the group's log has never begun.
    pub(crate) const SPARE: u64 = u64::MAX;

    /// Returns the earliest moment that can be restored from it.
    #[must_use]
    pub fn since_ms(&self) -> u64 {
        plausible(self.time_ms, self.stored_ms)
    }
}

impl Meta {
    pub(crate) fn name(&self) -> String {
        match self {
            Self::Base(base) if base.valid_from == Base::SPARE => {
                format!(
                    "spare_{}_{}_{}",
                    text_of(base.at),
                    base.time_ms,
                    base.newest_ms
                )
            }
            Self::Base(base) => {
                let (at, valid) = (text_of(base.at), base.valid_from);
                format!("base_{at}_{valid}_{}_{}", base.time_ms, base.newest_ms)
            }
            Self::Mark(mark) => format!("mark_{}_{}", text_of(mark.at), mark.time_ms),
            Self::Backup(backup) => {
                let (name, at) = (&backup.name, text_of(backup.at));
                format!(
                    "backup_{name}_{at}_{}_{}",
                    backup.time_ms, backup.expires_ms
                )
            }
            Self::Gap(gap) => format!("gap_{}_{}_{}", gap.from, gap.to, gap.time_ms),
            Self::Branch(one) => {
                format!("branch_{}_{}_{}", one.physical, one.until_ms, one.since_ms)
            }
            Self::Floor(physical) => format!("floor_{physical}"),
        }
    }

    pub(crate) fn parse(listed: &Listed) -> Option<Self> {
        let parts: Vec<&str> = listed.name.split('_').collect();
        let meta = match parts.as_slice() {
            ["base", at, valid_from, time, newest] => Self::Base(Base {
                at: boundary(at)?,
                valid_from: number(valid_from)?,
                time_ms: number(time)?,
                newest_ms: number(newest)?,
                stored_ms: listed.stored_ms,
            }),
            ["spare", at, time, newest] => Self::Base(Base {
                at: boundary(at)?,
                valid_from: Base::SPARE,
                time_ms: number(time)?,
                newest_ms: number(newest)?,
                stored_ms: listed.stored_ms,
            }),
            ["branch", physical, until, since] => Self::Branch(BranchPoint {
                physical: number(physical)?,
                until_ms: number(until)?,
                since_ms: number(since)?,
            }),
            ["mark", at, time] => Self::Mark(Mark {
                at: boundary(at)?,
                time_ms: number(time)?,
            }),
            ["backup", name @ .., at, time, expires] => Self::Backup(Backup {
                name: Some(name.join("_")).filter(|name| check_backup_name(name).is_ok())?,
                at: boundary(at)?,
                time_ms: number(time)?,
                expires_ms: number(expires)?,
            }),
            ["gap", from, to, time] => Self::Gap(Gap {
                from: number(from)?,
                to: number(to)?,
                time_ms: number(time)?,
            }),
            ["floor", physical] => Self::Floor(number(physical)?),
            _ => return None,
        };
        (meta.name() == listed.name).then_some(meta)
    }
}

#[cfg(test)]
pub(crate) mod sample {
    //! Objects of a log with one byte for each entry, and one entry for each ms.
    use super::*;

    pub(crate) fn at(physical: u64) -> Boundary {
        Boundary {
            physical,
            next_index: physical,
            crc: physical as u32,
        }
    }

    pub(crate) fn slice(start: u64, end: u64) -> Slice {
        Slice {
            start: at(start),
            end: at(end),
            time_ms: end,
            complete: start,
            stored_ms: end,
        }
    }

    pub(crate) fn base(physical: u64, valid_from: u64) -> Base {
        Base {
            at: at(physical),
            valid_from,
            time_ms: valid_from,
            newest_ms: physical,
            stored_ms: valid_from,
        }
    }

    pub(crate) fn backup(physical: u64, expires_ms: u64) -> Backup {
        Backup {
            at: at(physical),
            time_ms: physical,
            name: "a_b.c".to_owned(),
            expires_ms,
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::{sample::*, *};

    fn listed(name: &str) -> Listed {
        Listed {
            name: name.to_owned(),
            bytes: 0,
            stored_ms: 30,
        }
    }

    #[test]
    fn the_names_never_change() {
        let name = "00000000000000000010.10.0000000a_00000000000000000030.30.0000001e_30_10";
        assert_eq!(Slice::parse(&listed(name)), Some(slice(10, 30)));
        let gap = Gap {
            from: 1,
            to: 2,
            time_ms: 3,
        };
        for (name, meta) in [
            (
                "base_00000000000000000010.10.0000000a_30_30_10",
                Meta::Base(base(10, 30)),
            ),
            (
                "mark_00000000000000000010.10.0000000a_7",
                Meta::Mark(Mark {
                    at: at(10),
                    time_ms: 7,
                }),
            ),
            (
                "backup_a_b.c_00000000000000000010.10.0000000a_10_0",
                Meta::Backup(backup(10, 0)),
            ),
            ("gap_1_2_3", Meta::Gap(gap)),
            ("floor_10", Meta::Floor(10)),
        ] {
            assert_eq!(Meta::parse(&listed(name)), Some(meta));
        }
    }

    #[test]
    fn other_names_are_ignored() {
        for name in [
            "floor_010",
            "floor_1#2",
            "floor_18446744073709551615",
            "pack_1",
            "",
        ] {
            assert_eq!(Meta::parse(&listed(name)), None, "{name}");
        }
        assert_eq!(Slice::parse(&listed(&slice(30, 30).name())), None);
    }

    #[test]
    fn a_time_far_after_the_upload_is_not_believed() {
        let early = Slice {
            time_ms: u64::MAX,
            ..slice(0, 10)
        };
        assert_eq!(early.until_ms(), 10 + SKEW_MS);
    }

    proptest! {
        #[test]
        fn every_valid_name_of_a_backup_is_read_back(name in prop::collection::vec(0..5_usize, 1..8)) {
            let name = name.into_iter().map(|at| ['_', '.', '-', 'a', '1'][at]).collect();
            let meta = Meta::Backup(Backup { name, ..backup(10, 20) });
            prop_assert_eq!(Meta::parse(&listed(&meta.name())), Some(meta));
        }
    }
}
