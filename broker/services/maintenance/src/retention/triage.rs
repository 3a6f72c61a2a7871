//! Decides which topics lose unconsumed messages when the disk is full of backlog.
//!
//! Copying the backlog out of old segments frees only the space of the other messages. The more of the log is backlog,
//! the more bytes are copied for each byte freed, until the broker copies for ever and refuses sends. Deleting the
//! oldest segment uncopied would end that, but one abandoned topic would then cost every small topic its backlog too.
//!
//! The shares below are of the log without the promised messages (`retention.time`), which are never trimmed:
//!
//! - Up to 80 % backlog (`BACKLOG_PERCENT_MAX`), all of the backlog is copied: at most 4 bytes for each byte freed.
//! - Above 80 %, topics are chosen, largest backlog first, until the backlog of the remaining topics is at most 25 %
//!   (`SPARED_PERCENT_MAX`). The chosen topics are trimmed: they lose the backlog in the segments being purged.
//! - Above 60 % (`WARNING_PERCENT`), the backlog is at risk. `headroom.rs` reports that as `UnreadAtRisk` once the disk
//!   is short of space.
//!
//! The choice is made anew for each purge, so trimming stops as soon as the backlog is back within 80 %.

use std::collections::BTreeSet;

/// The size that the protected messages of a topic in the whole log would have in packs. Unit: bytes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct TopicBytes {
    pub(super) topic: String,
    pub(super) promised: u64,
    /// The backlog without the promised messages.
    pub(super) backlog: u64,
}

impl TopicBytes {
    /// Orders topics for copying: those with promised messages first, and then the smallest backlogs.
    pub(super) fn rank(&self) -> (bool, u64) {
        (self.promised == 0, self.backlog)
    }
}

/// Expired segments are purged if at most this share of them has to be copied. So retained messages hold at most twice
/// their size on the disk.
pub(super) const MOVED_PERCENT_MAX: u64 = 50;
/// Replaces `MOVED_PERCENT_MAX` when the disk is short of space.
pub(super) const PRESSED_MOVED_PERCENT_MAX: u64 = 90;
/// The whole backlog is copied while it takes at most this share of the log without the promised messages.
const BACKLOG_PERCENT_MAX: u64 = 80;
/// Above this share of the log without the promised messages, the backlog is reported as at risk.
const WARNING_PERCENT: u64 = 60;
/// Above `BACKLOG_PERCENT_MAX`, only the smallest backlogs are copied, up to this share in total.
const SPARED_PERCENT_MAX: u64 = 25;

pub(super) fn is_within(bytes: u64, percent: u64, whole: u64) -> bool {
    u128::from(bytes) * 100 <= u128::from(whole) * u128::from(percent)
}

/// Returns the size of the backlog, and the size of the log without the promised messages.
fn backlog_and_room(by_topic: &[TopicBytes], log_bytes: u64) -> (u64, u64) {
    let promised = by_topic.iter().map(|entry| entry.promised).sum();
    (
        by_topic.iter().map(|entry| entry.backlog).sum(),
        log_bytes.saturating_sub(promised),
    )
}

/// Whether the backlog is close to the size at which topics are trimmed.
pub(super) fn is_at_risk(by_topic: &[TopicBytes], log_bytes: u64) -> bool {
    let (backlog, room) = backlog_and_room(by_topic, log_bytes);
    !is_within(backlog, WARNING_PERCENT, room)
}

/// Returns the topics whose oldest backlog is deleted to make room: the topics with the largest backlogs.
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
