//! Decides whether the needed messages are worth moving out of old segments, and which are given up on a full disk.

use std::collections::BTreeSet;

/// The needed messages of a topic in the whole log, as large as they would be in packs. Unit: bytes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct TopicBytes {
    pub(super) topic: String,
    pub(super) promised: u64,
    /// Besides the promised ones.
    pub(super) backlog: u64,
}

impl TopicBytes {
    /// Orders topics for copying: those with promised messages first, and then the smallest backlogs.
    pub(super) fn rank(&self) -> (bool, u64) {
        (self.promised == 0, self.backlog)
    }
}

/// Segments are purged by age if at most this share of them has to move. So kept messages take twice their size at most.
pub(super) const MOVED_PERCENT_MAX: u64 = 50;
/// The same when the disk is short of space.
pub(super) const PRESSED_MOVED_PERCENT_MAX: u64 = 90;
/// Owed messages are all moved while they take at most this share of the log that is not promised. Each byte that is freed
/// then costs four that are copied.
const BACKLOG_PERCENT_MAX: u64 = 80;
/// From this share on, an administrator is warned.
const WARNING_PERCENT: u64 = 60;
/// Beyond the limit, the smallest backlogs are moved, up to this share.
const SPARED_PERCENT_MAX: u64 = 25;

pub(super) fn is_within(bytes: u64, percent: u64, whole: u64) -> bool {
    u128::from(bytes) * 100 <= u128::from(whole) * u128::from(percent)
}

/// Returns the owed bytes, and the part of the log that they can have.
fn backlog_and_room(by_topic: &[TopicBytes], log_bytes: u64) -> (u64, u64) {
    let promised = by_topic.iter().map(|entry| entry.promised).sum();
    (
        by_topic.iter().map(|entry| entry.backlog).sum(),
        log_bytes.saturating_sub(promised),
    )
}

/// Whether owed messages are close to being given up.
pub(super) fn is_at_risk(by_topic: &[TopicBytes], log_bytes: u64) -> bool {
    let (backlog, room) = backlog_and_room(by_topic, log_bytes);
    !is_within(backlog, WARNING_PERCENT, room)
}

/// Returns the topics whose oldest owed messages are deleted to make room: those with the largest backlogs.
pub(super) fn topics_to_trim(by_topic: &[TopicBytes], log_bytes: u64) -> BTreeSet<&str> {
    let (mut backlog, room) = backlog_and_room(by_topic, log_bytes);
    if is_within(backlog, BACKLOG_PERCENT_MAX, room) {
        return BTreeSet::new();
    }
    let mut largest = Vec::from_iter(by_topic);
    largest.sort_by_key(|entry| std::cmp::Reverse(entry.backlog));
    let too_large = largest.into_iter().take_while(|entry| {
        let is_too_much = !is_within(backlog, SPARED_PERCENT_MAX, room);
        backlog -= entry.backlog;
        is_too_much
    });
    too_large.map(|entry| entry.topic.as_str()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backlogs_are_given_up_only_when_little_else_is_left_and_the_largest_first() {
        let of = |by_topic: &[(&str, u64, u64)]| {
            let entry = |&(topic, promised, backlog): &(&str, u64, u64)| TopicBytes {
                topic: topic.to_owned(),
                promised,
                backlog,
            };
            Vec::from_iter(topics_to_trim(
                &Vec::from_iter(by_topic.iter().map(entry)),
                1_000,
            ))
            .join(" ")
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
