//! The arithmetic of a full disk: whether copying the backlogs pays, and whose sends are refused. Pure.
//!
//! Copying a backlog out of old segments frees only the space of the other messages. The more of the log is backlog, the
//! more bytes are copied for each byte freed, and beyond 90 % nothing is copied. So once the log takes 80 % of the room, a
//! backlog may be as large as what all backlogs together leave of 88 %. However many there are, their sum stays below that,
//! and the smallest are the last to be refused. Promised messages count neither as backlog nor as room.

use std::{cmp::Reverse, sync::Arc};

use raftmq_telemetry::health::BacklogKind;

/// No send is refused for a backlog while the log takes less than this share of the room.
const CROWDED_PERCENT: u64 = 80;
/// What all backlogs together may take of the room.
const BACKLOGS_PERCENT_MAX: u64 = 88;
/// A disk that is short of space copies messages while they take at most this share of the log.
pub(super) const COPIED_PERCENT_MAX: u64 = 90;
/// The share of the room that a topic whose consumers keep up may use, whatever the others take.
const SPARED_PERCENT: u64 = COPIED_PERCENT_MAX - BACKLOGS_PERCENT_MAX;
/// Consumers keep up while their oldest message is younger than this. Unit: ms.
const FRESH_MS: u64 = 60_000;
/// A backlog is reported once the time that is left is at most this many times its age, or once if it is fresh.
const WARNING_FACTOR: u64 = 3;

pub(super) fn is_within(bytes: u64, percent: u64, whole: u64) -> bool {
    bytes <= share(whole, percent)
}

fn share(whole: u64, percent: u64) -> u64 {
    whole / 100 * percent + whole % 100 * percent / 100
}

/// Returns `value * numerator / denominator`, or the largest number.
pub(super) fn scaled(value: u64, numerator: u64, denominator: u64) -> u64 {
    let exact = u128::from(value) * u128::from(numerator) / u128::from(denominator.max(1));
    u64::try_from(exact).unwrap_or(u64::MAX)
}

/// Who keeps the messages of a backlog.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Holder {
    pub(super) kind: BacklogKind,
    pub(super) group: Option<Arc<str>>,
    /// The age at which they expire all the same. Unit: ms.
    pub(super) life_ms: u64,
    /// The size from which the oldest are deleted all the same.
    pub(super) bytes_max: u64,
}

impl Holder {
    /// One that keeps them however old and however many they are.
    pub(super) fn lasting(kind: BacklogKind, group: Option<Arc<str>>) -> Self {
        Self {
            kind,
            group,
            life_ms: u64::MAX,
            bytes_max: u64::MAX,
        }
    }
}

/// The backlog of a topic, without its promised messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Backlog {
    pub(super) topic: String,
    /// That of the queue with the most bytes.
    pub(super) holder: Holder,
    /// What it would take in packs.
    pub(super) bytes: u64,
    /// The address at which its oldest message was stored first, and the age of that.
    pub(super) address: u64,
    pub(super) age_ms: u64,
}

/// The leader's log, and how long that of a quorum can get. Unit: bytes.
#[derive(Clone, Copy, Debug)]
pub(super) struct LogSize {
    pub(super) room: u64,
    pub(super) bytes: u64,
    /// The address at which it ends.
    pub(super) end: u64,
}

impl LogSize {
    /// Whether a backlog can have come far enough to be reported. The margin is for copies, which are larger.
    pub(super) fn may_matter(self) -> bool {
        !is_within(
            self.bytes,
            CROWDED_PERCENT / (2 * (WARNING_FACTOR + 1)),
            self.room,
        )
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// Sends will be refused after this time if the backlog and the log grow as they have.
    Warned {
        left_ms: u64,
    },
    Refused,
}

/// The protected messages of all topics. Unit: bytes in packs.
#[derive(Debug)]
pub(super) struct Backlogs {
    largest_first: Vec<Backlog>,
    pub(super) promised: u64,
    pub(super) backlog: u64,
}

impl Backlogs {
    pub(super) fn new(promised: u64, mut topics: Vec<Backlog>) -> Self {
        topics.retain(|topic| topic.bytes > 0);
        topics.sort_by_key(|topic| Reverse(topic.bytes));
        Self {
            promised,
            backlog: topics.iter().map(|topic| topic.bytes).sum(),
            largest_first: topics,
        }
    }

    /// Whether a log of this size shrinks enough if all protected messages are copied.
    pub(super) fn is_worth_copying(&self, log_bytes: u64) -> bool {
        let rest = log_bytes.saturating_sub(self.promised);
        is_within(self.promised, COPIED_PERCENT_MAX, log_bytes)
            && is_within(self.backlog, COPIED_PERCENT_MAX, rest)
    }

    /// Returns the backlogs for which sends are refused or soon will be, the largest first.
    pub(super) fn verdicts(&self, log: LogSize) -> Vec<(&Backlog, Verdict)> {
        let Some(largest) = self.largest_first.first() else {
            return Vec::new();
        };
        let room = log.room.saturating_sub(self.promised);
        // Consumed messages from before the backlogs go without a copy, so a lone backlog may take their place.
        let written = log.end.saturating_sub(largest.address).max(self.backlog);
        let taken = written.min(log.bytes.saturating_sub(self.promised).max(self.backlog));
        let until_crowded = share(room, CROWDED_PERCENT).saturating_sub(taken);
        let crowded_in_ms = scaled(largest.age_ms.max(1_000), until_crowded, written);
        let allowed = share(room, BACKLOGS_PERCENT_MAX).saturating_sub(self.backlog);
        let judge = |one: &Backlog| {
            let (is_fresh, age_ms) = (one.age_ms < FRESH_MS, one.age_ms.max(1_000));
            let is_of_topic = matches!(
                one.holder.kind,
                BacklogKind::Unconsumed | BacklogKind::Unclaimed
            );
            // A few dead letters or timers are old by nature, and say nothing about the consumers.
            let spared = match is_fresh || !is_of_topic {
                true => share(log.room, SPARED_PERCENT),
                false => 0,
            };
            if until_crowded == 0 && one.bytes > allowed.max(spared) {
                return Some(Verdict::Refused);
            }
            // Each further byte also takes one from what is allowed.
            let growth =
                (allowed.saturating_sub(one.bytes) / 2).max(spared.saturating_sub(one.bytes));
            let left_ms = scaled(age_ms, growth, one.bytes).max(crowded_in_ms);
            let final_ms = age_ms.saturating_add(left_ms);
            let is_reached = final_ms <= one.holder.life_ms
                && scaled(one.bytes, final_ms, age_ms) <= one.holder.bytes_max;
            let is_near =
                left_ms <= age_ms.saturating_mul(if is_fresh { 1 } else { WARNING_FACTOR });
            (is_reached && is_near).then_some(Verdict::Warned { left_ms })
        };
        let all = self.largest_first.iter();
        all.filter_map(|one| Some((one, judge(one)?))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::{Verdict::*, *};

    const HOUR_MS: u64 = 3_600_000;
    const END: u64 = 1_000_000;
    const FULL: LogSize = LogSize {
        room: 10_000,
        bytes: 10_000,
        end: END,
    };

    /// A backlog of an hour, in which the log has grown by `written`.
    fn stopped(bytes: u64, written: u64) -> Backlog {
        Backlog {
            topic: String::new(),
            holder: Holder::lasting(BacklogKind::Unconsumed, None),
            bytes,
            address: END - written,
            age_ms: HOUR_MS,
        }
    }

    fn verdict_of_last(promised: u64, all: &[Backlog], log: LogSize) -> Option<Verdict> {
        let backlogs = Backlogs::new(promised, all.to_vec());
        let mut verdicts = backlogs.verdicts(log).into_iter();
        verdicts
            .find(|(one, _)| Some(*one) == all.last())
            .map(|(_, verdict)| verdict)
    }

    fn is_refused(all: &[Backlog]) -> bool {
        verdict_of_last(0, all, FULL) == Some(Refused)
    }

    #[test]
    fn a_lone_backlog_takes_four_fifths_and_one_beside_a_busy_topic_less_than_half() {
        assert!(!is_refused(&[stopped(7_999, 7_999)]) && is_refused(&[stopped(8_000, 8_000)]));
        assert!(!is_refused(&[stopped(4_400, END)]) && is_refused(&[stopped(4_401, END)]));
        let short = LogSize {
            bytes: 7_999,
            ..FULL
        };
        assert_ne!(
            verdict_of_last(0, &[stopped(6_000, END)], short),
            Some(Refused)
        );
    }

    #[test]
    fn promised_messages_are_neither_backlog_nor_room() {
        assert_eq!(verdict_of_last(9_500, &[], FULL), None);
        assert_ne!(
            verdict_of_last(5_000, &[stopped(2_200, END)], FULL),
            Some(Refused)
        );
        assert_eq!(
            verdict_of_last(5_000, &[stopped(2_201, END)], FULL),
            Some(Refused)
        );
    }

    #[test]
    fn any_number_of_stopped_groups_leaves_a_log_that_is_worth_copying() {
        for count in [1, 2, 4, 30] {
            let mut all = vec![stopped(0, END); count];
            for step in 0..1_000 * count {
                all.rotate_left(1);
                if !is_refused(&all) {
                    all[count - 1].bytes += 1 + (step % count) as u64 % 7 + 40 / count as u64;
                }
            }
            let backlogs = Backlogs::new(0, all);
            assert!(
                backlogs.backlog > 4_400 && backlogs.is_worth_copying(FULL.bytes),
                "{backlogs:?}"
            );
        }
    }

    #[test]
    fn consumers_that_keep_up_are_not_refused_for_the_backlog_of_others() {
        let mut last = stopped(200, 200);
        assert!(is_refused(&[stopped(8_900, END), last.clone()]));
        last.age_ms = 5_000;
        assert!(!is_refused(&[stopped(8_900, END), last]));
        let mut dead_letters = stopped(200, END);
        dead_letters.holder.kind = BacklogKind::DeadLetters;
        assert!(!is_refused(&[stopped(8_900, END), dead_letters]));
    }

    #[test]
    fn a_backlog_is_reported_after_a_quarter_of_its_way() {
        let verdict = |one| verdict_of_last(0, &[one], FULL);
        assert_eq!(verdict(stopped(1_999, 1_999)), None);
        assert_eq!(
            verdict(stopped(2_000, 2_000)),
            Some(Warned {
                left_ms: 3 * HOUR_MS
            })
        );
        assert_eq!(verdict(stopped(1_000, END)), None);
        assert_eq!(
            verdict(stopped(2_200, END)),
            Some(Warned { left_ms: HOUR_MS })
        );
        assert!(
            LogSize {
                bytes: 2_000,
                ..FULL
            }
            .may_matter()
        );
    }

    #[test]
    fn a_backlog_that_a_setting_keeps_small_enough_is_not_reported() {
        let (mut expiring, mut limited) = (stopped(2_200, END), stopped(2_200, END));
        (expiring.holder.life_ms, limited.holder.bytes_max) = (2 * HOUR_MS - 1, 4_399);
        assert_eq!(verdict_of_last(0, &[expiring], FULL), None);
        assert_eq!(verdict_of_last(0, &[limited], FULL), None);
    }
}
