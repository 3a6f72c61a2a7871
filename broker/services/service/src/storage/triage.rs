//! Decides whether the needed messages are worth moving out of old segments, and which are given up on a full disk.

use std::collections::BTreeSet;

/// The needed messages of a topic in the whole log, as large as they would be in packs. Unit: bytes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Stake {
    pub(super) topic: String,
    pub(super) promised: u64,
    /// Besides the promised ones.
    pub(super) owed: u64,
}

impl Stake {
    /// Orders topics for copying: those with promised messages first, and then the smallest backlogs.
    pub(super) fn rank(&self) -> (bool, u64) {
        (self.promised == 0, self.owed)
    }
}

/// Segments are purged by age if at most this share of them has to move. So kept messages take twice their size at most.
pub(super) const MOVED_PERCENT_MAX: u64 = 50;
/// The same when the disk is short of space.
pub(super) const PRESSED_MOVED_PERCENT_MAX: u64 = 90;
/// Owed messages are all moved while they take at most this share of the log that is not promised. Each byte that is freed
/// then costs four that are copied.
const OWED_PERCENT_MAX: u64 = 80;
/// From this share on, an administrator is warned.
const WARNING_PERCENT: u64 = 60;
/// Beyond the limit, the smallest backlogs are moved, up to this share.
const SPARED_PERCENT_MAX: u64 = 25;

pub(super) fn is_within(bytes: u64, percent: u64, whole: u64) -> bool {
    u128::from(bytes) * 100 <= u128::from(whole) * u128::from(percent)
}

/// Returns the owed bytes, and the part of the log that they can have.
fn owed_and_room(stakes: &[Stake], log_bytes: u64) -> (u64, u64) {
    let promised = stakes.iter().map(|stake| stake.promised).sum();
    (
        stakes.iter().map(|stake| stake.owed).sum(),
        log_bytes.saturating_sub(promised),
    )
}

/// Whether owed messages are close to being given up.
pub(super) fn is_at_risk(stakes: &[Stake], log_bytes: u64) -> bool {
    let (owed, room) = owed_and_room(stakes, log_bytes);
    !is_within(owed, WARNING_PERCENT, room)
}

/// Returns the topics whose oldest owed messages are deleted to make room: those with the largest backlogs.
pub(super) fn given_up(stakes: &[Stake], log_bytes: u64) -> BTreeSet<&str> {
    let (mut owed, room) = owed_and_room(stakes, log_bytes);
    if is_within(owed, OWED_PERCENT_MAX, room) {
        return BTreeSet::new();
    }
    let mut largest = Vec::from_iter(stakes);
    largest.sort_by_key(|stake| std::cmp::Reverse(stake.owed));
    let too_large = largest.into_iter().take_while(|stake| {
        let is_too_much = !is_within(owed, SPARED_PERCENT_MAX, room);
        owed -= stake.owed;
        is_too_much
    });
    too_large.map(|stake| stake.topic.as_str()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backlogs_are_given_up_only_when_little_else_is_left_and_the_largest_first() {
        let of = |stakes: &[(&str, u64, u64)]| {
            let stake = |&(topic, promised, owed): &(&str, u64, u64)| Stake {
                topic: topic.to_owned(),
                promised,
                owed,
            };
            Vec::from_iter(given_up(&Vec::from_iter(stakes.iter().map(stake)), 1_000)).join(" ")
        };
        assert_eq!(of(&[("orders", 0, 1), ("clicks", 0, 799)]), "");
        assert_eq!(of(&[("orders", 0, 1), ("clicks", 0, 800)]), "clicks");
        assert_eq!(
            of(&[("orders", 0, 200), ("views", 0, 300), ("clicks", 0, 450)]),
            "clicks views"
        );
        assert_eq!(
            of(&[("audit", 800, 0), ("orders", 0, 20), ("clicks", 0, 170)]),
            "clicks"
        );
        assert_eq!(of(&[("audit", 2_000, 0)]), "");
    }
}
