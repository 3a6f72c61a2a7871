//! Decides which clock to trust. The caller passes in every reading, so this module reads no clock itself.
//!
//! A broker cannot tell from its own clock whether that clock has just gone wrong or has just been corrected, nor
//! whether a gap after the newest message is downtime or a jump. Following every jump would expire messages early, and
//! following none would keep a wrong time for ever. So clocks are compared as offsets from the uptime. Two clocks agree
//! within 5 s (`TOLERANCE_MS`). The first rule that applies gives the time:
//!
//! 1. A majority: at least 2 clocks that agree, and more than half of the clocks heard, this broker's included.
//! 2. If this broker's time does not derive from a majority: the time of another broker whose time does.
//! 3. If neither does: the earliest clock that is not behind the newest message at the start, if that clock is earlier
//!    than the present time. In the first 5 min (`JUMP_HELD_MS`), this broker's own clock is a candidate too, and
//!    another broker's clock may also replace a time that is behind the newest message.
//! 4. The previous time, continued. A jump of this broker's clock is followed only after it has lasted 5 min
//!    (`JUMP_HELD_MS`) while no other broker shows the previous time.
//!
//! Following a step must not make messages look older. So the judge remembers the offsets by which messages may have
//! been stamped, 64 of them separately (`FORMER_MAX`), and expiry uses the lowest offset within the lifetime in
//! question:
//!
//! - A step forward counts toward a message's age only after a whole lifetime has passed since the step.
//! - Without a majority, downtime is treated as such a step, and nothing expires in the first 1 h after a start
//!   (`STARTUP_GRACE_MS`), or in the first lifetime if that is shorter. With a majority, downtime counts after that
//!   time.
//! - Nothing expires while the clock is in doubt (`is_skewed`): it is overruled, disputed, or has an unconfirmed jump.
//!
//! Steps from earlier runs (`recall`) age only while the broker runs, so a wrong clock cannot make the judge forget
//! them.

use std::{cmp::Reverse, collections::VecDeque};

use raftmq_store::ClockStep;

/// What a clock shows, less the uptime of this process. It stays the same until that clock is set. Unit: ms.
pub(crate) type Offset = i64;

/// Clocks that differ by no more agree, and a smaller step is a correction. Unit: ms.
pub const TOLERANCE_MS: u64 = 5_000;
/// How long a jump that no other clock confirms or contradicts must last before the time follows it. Unit: ms.
const JUMP_HELD_MS: u64 = 300_000;
/// How long after a start downtime does not count toward ages, even with a majority. Without a majority, nothing
/// expires during this time. Unit: ms.
const STARTUP_GRACE_MS: u64 = 3_600_000;
/// Former offsets that are remembered separately.
const FORMER_MAX: usize = 64;

pub fn agree(one: Offset, other: Offset) -> bool {
    one.abs_diff(other) <= TOLERANCE_MS
}

/// Returns the earliest store time of a message that was stored at `time_ms` or later, if one clock has taken these
/// steps, the newest first.
pub(super) fn before_steps(time_ms: u64, steps: &[ClockStep]) -> u64 {
    steps.iter().fold(time_ms, |earliest_ms, step| {
        // Steps that came after a message add up.
        let is_later = earliest_ms < step.until_ms;
        let from_ms = if is_later { earliest_ms } else { time_ms };
        earliest_ms.min(step.earliest_stamp(from_ms))
    })
}

/// Returns by how much the steps within the last `span_ms` can make a message look older than it is.
pub(super) fn total_ms(steps: impl Iterator<Item = ClockStep>, span_ms: u64) -> u64 {
    let recent = steps.filter(|step| step.age_ms() < span_ms);
    recent.fold(0, |sum_ms, step| sum_ms.saturating_add(step.behind_ms))
}

/// A reading of another broker's clock.
#[derive(Clone, Copy, Debug)]
pub struct PeerClock {
    /// The offset of that broker's system clock.
    pub wall: Offset,
    /// The offset of the time that the other broker uses, if that time derives from a majority.
    pub agreed: Option<Offset>,
}

#[derive(Debug)]
pub(super) struct Judge {
    /// The offset of the trusted time.
    offset: Offset,
    /// Whether `offset` derives from a majority of clocks.
    is_agreed: bool,
    /// The lowest offset by which messages have been stamped since the last step of `offset`.
    stamped: Offset,
    /// Whether the machine's clock is overruled, is disputed without a majority, or a later time may be right.
    is_skewed: bool,
    /// A jump of the machine's clock that no other clock confirms or contradicts: the uptime at which the jump was
    /// first seen, and the new offset.
    jump: Option<(u64, Offset)>,
    /// The offset that the clock would have if the broker had started at the store time of its newest message.
    newest_message: Option<Offset>,
    /// Like `newest_message`, or the last time at which the broker is known to have run, if that is later.
    without_downtime: Option<Offset>,
    /// Offsets by which messages may have been stamped, each with the uptime at which that ended. Oldest first.
    former: VecDeque<(i64, Offset)>,
    /// The steps of earlier runs.
    recalled: Vec<ClockStep>,
    /// The uptime until which the clock of the start was not relied on, so that a step is no correction.
    unchecked_until_ms: i64,
    /// The latest clock that another member showed at the last comparison.
    latest_other: Option<Offset>,
}

impl Judge {
    pub(super) fn new(own: Offset, newest_message: Option<Offset>) -> Self {
        Self {
            offset: own,
            is_agreed: false,
            stamped: newest_message.map_or(own, |newest| newest.max(own)),
            is_skewed: false,
            jump: None,
            newest_message,
            without_downtime: newest_message,
            former: VecDeque::new(),
            recalled: Vec::new(),
            unchecked_until_ms: 0,
            latest_other: None,
        }
    }

    pub(super) fn offset(&self) -> Offset {
        self.offset
    }

    pub(super) fn is_agreed(&self) -> bool {
        self.is_agreed
    }

    pub(super) fn is_skewed(&self) -> bool {
        self.is_skewed
    }

    /// Returns a later offset than the trusted one, if the later offset may be right. Messages are stamped by that
    /// offset: a late store time only keeps a message longer, but an early one would hide it from searches.
    pub(super) fn later(&self, uptime_ms: u64) -> Option<Offset> {
        let jumped = self.jump.map(|(_, to)| to);
        let later = jumped.max(self.unconfirmed_start(uptime_ms));
        later.filter(|later| *later > self.offset && !agree(*later, self.offset))
    }

    /// Returns the time of the newest message, for as long as only the log can speak against the clock of the start.
    fn unconfirmed_start(&self, uptime_ms: u64) -> Option<Offset> {
        self.newest_message
            .filter(|_| !self.is_agreed && uptime_ms < JUMP_HELD_MS)
    }

    /// Takes over the offset of the machine's clock, unless that is in doubt or has jumped.
    pub(super) fn follow(&mut self, own: Offset) -> bool {
        let follows = !self.is_skewed && agree(own, self.offset);
        if follows {
            self.offset = own;
        }
        if follows && agree(own, self.stamped) {
            self.stamped = own;
        }
        follows
    }

    /// Compares the machine's clock with the clocks of other brokers, and updates the trusted time. Returns the offset
    /// of the majority, if there is one: at least two clocks, and more than half of the clocks heard.
    pub(super) fn compare(
        &mut self,
        uptime_ms: u64,
        own: Offset,
        others: &[PeerClock],
    ) -> Option<Offset> {
        let clocks = || std::iter::once(own).chain(others.iter().map(|other| other.wall));
        let majority = clocks().find(|one| {
            let agreeing = clocks().filter(|other| agree(*one, *other)).count();
            agreeing >= 2 && 2 * agreeing > others.len() + 1
        });
        let inherited = others.iter().find_map(|other| other.agreed);
        let believed = match majority.or(inherited.filter(|_| !self.is_agreed)) {
            Some(agreed) => {
                (self.is_agreed, self.jump) = (true, None);
                agreed
            }
            None => self.without_majority(uptime_ms, own, others),
        };
        let believed = if agree(own, believed) { own } else { believed };
        self.believe(uptime_ms, believed);
        self.latest_other = others.iter().map(|other| other.wall).max();
        // The times by which other members stamp, as far as nobody can tell whether they or this one are right.
        let rivals = others.iter().filter(|_| majority.is_none());
        let rivals =
            rivals.filter_map(|other| other.agreed.or((!self.is_agreed).then_some(other.wall)));
        let rival = rivals.filter(|rival| !agree(*rival, believed)).min();
        if let Some(rival) = rival {
            let newest = self.unconfirmed_start(uptime_ms);
            self.remember(
                uptime_ms.cast_signed(),
                newest.map_or(rival, |newest| newest.max(rival)),
            );
        }
        self.is_skewed = believed != own || rival.is_some() || self.later(uptime_ms).is_some();
        majority
    }

    fn believe(&mut self, uptime_ms: u64, offset: Offset) {
        let is_step = !agree(offset, self.offset);
        self.offset = offset;
        let stamping = self.stamping(uptime_ms);
        if is_step {
            self.remember(uptime_ms.cast_signed(), self.stamped);
        }
        if is_step || stamping == offset || stamping < self.stamped {
            self.stamped = stamping;
        }
    }

    /// Returns the offset to trust if no majority decides: rules 3 and 4 of the module documentation.
    fn without_majority(&mut self, uptime_ms: u64, own: Offset, others: &[PeerClock]) -> Offset {
        // Of the clocks that fit the log, the earliest delivers nothing too soon. The machine's own is among them only at
        // first: machines often set their clocks after their services have started.
        if let Some(newest) = self.newest_message.filter(|_| !self.is_agreed) {
            let is_early = uptime_ms < JUMP_HELD_MS;
            let clocks = others
                .iter()
                .map(|other| other.wall)
                .chain(is_early.then_some(own));
            let earliest = clocks
                .filter(|clock| *clock >= newest || agree(*clock, newest))
                .min();
            let is_better = |clock: &Offset| {
                *clock < self.offset || (is_early && *clock != own && self.offset < newest)
            };
            if let Some(earliest) = earliest.filter(is_better) {
                self.jump = None;
                return earliest;
            }
        }
        let confirms = |clock: Offset| agree(clock, self.offset);
        if confirms(own) || others.iter().any(|other| confirms(other.wall)) {
            self.jump = None;
            return self.offset;
        }
        let lasting = self.jump.filter(|(_, to)| agree(*to, own));
        let since_ms = lasting.map_or(uptime_ms, |(since_ms, _)| since_ms);
        if uptime_ms - since_ms < JUMP_HELD_MS {
            self.jump = Some((since_ms, own));
            return self.offset;
        }
        (self.is_agreed, self.jump) = (false, None);
        own
    }

    pub(super) fn still_unchecked(&mut self, uptime_ms: u64) {
        self.unchecked_until_ms = uptime_ms.cast_signed();
    }

    /// Takes a step of an earlier run into account.
    pub(super) fn recall(&mut self, step: ClockStep) {
        let ran = step.until_ms.cast_signed().min(self.offset);
        self.without_downtime = self.without_downtime.map(|newest| newest.max(ran));
        self.recalled.push(step);
    }

    /// Records that messages may have been stamped by an offset until an uptime.
    fn remember(&mut self, until_ms: i64, offset: Offset) {
        let same = self.former.pop_back_if(|(_, last)| agree(*last, offset));
        self.former
            .push_back((until_ms, same.map_or(offset, |(_, last)| last.min(offset))));
        if self.former.len() > FORMER_MAX
            && let Some((_, oldest)) = self.former.pop_front()
            && let Some((_, next)) = self.former.front_mut()
        {
            *next = oldest.min(*next);
        }
    }

    /// Returns the offset by which messages are stamped.
    fn stamping(&self, uptime_ms: u64) -> Offset {
        self.later(uptime_ms).unwrap_or(self.offset)
    }

    /// Returns the offsets that may have been right within the last `span_ms`, each with the uptime at which that ended.
    /// Without a majority, downtime may be a step of the clock too.
    fn possible(&self, uptime_ms: u64, span_ms: u64) -> impl Iterator<Item = (i64, Offset)> {
        let now_ms = uptime_ms.cast_signed();
        let since_ms = now_ms.saturating_sub_unsigned(span_ms);
        let newest_message = self.without_downtime.filter(|_| !self.is_agreed);
        let earlier = self
            .former
            .iter()
            .copied()
            .chain(newest_message.map(|offset| (0, offset)));
        earlier
            .filter(move |(until_ms, _)| *until_ms > since_ms)
            .chain([(now_ms, self.stamped)])
    }

    fn lowest_possible(&self, uptime_ms: u64, span_ms: u64) -> Offset {
        let possible = self.possible(uptime_ms, span_ms);
        possible.fold(self.stamped, |lowest, (_, offset)| lowest.min(offset))
    }

    /// Returns the steps of earlier runs. They age only while the broker runs, so no clock can make it forget one.
    fn recalled(&self, uptime_ms: u64) -> impl Iterator<Item = ClockStep> {
        let aged = move |step: &ClockStep| step.of_age(step.age_ms().saturating_add(uptime_ms));
        self.recalled.iter().map(aged)
    }

    /// Returns the steps within the last `span_ms` after which store times may be too early, the newest first: those
    /// forward, and those back that no majority has confirmed.
    /// Corrections are returned for longer, as a quiet broker keeps its messages beyond their time.
    pub(super) fn steps(&self, uptime_ms: u64, span_ms: u64) -> Vec<ClockStep> {
        let stamping = self.stamping(uptime_ms);
        let step = |(ended_ms, offset): (i64, Offset)| {
            let shown_ms = |offset| u64::try_from(ended_ms.saturating_add(offset)).ok();
            let step = ClockStep::new(shown_ms(stamping)?, stamping.abs_diff(offset));
            let step = step.of_age(uptime_ms.saturating_sub(ended_ms.cast_unsigned()));
            let is_step = !agree(offset, stamping);
            if offset > stamping {
                return (is_step && !self.is_agreed)
                    .then_some(step.seen(shown_ms(offset)?..u64::MAX));
            }
            let is_seen = is_step && ended_ms > self.unchecked_until_ms;
            Some(if is_seen {
                step.seen(0..step.until_ms)
            } else {
                step
            })
        };
        let own = self.possible(uptime_ms, u64::MAX).filter_map(step);
        let own = own.filter(|step| step.behind_ms > 0);
        let all = own.chain(self.recalled(uptime_ms));
        let now_ms = uptime_ms.saturating_add_signed(stamping) + TOLERANCE_MS;
        let is_lasting = |step: &ClockStep| step.is_correction() && step.until_ms <= now_ms;
        let mut steps =
            Vec::from_iter(all.filter(|step| step.age_ms() < span_ms || is_lasting(step)));
        steps.sort_by_key(|step| (step.age_ms(), Reverse(step.until_ms)));
        // Of the oldest, only their sum is kept.
        let oldest = steps.split_off(FORMER_MAX.min(steps.len()));
        let sum_ms = total_ms(oldest.iter().copied(), span_ms);
        let first = oldest.first().filter(|_| sum_ms > 0);
        steps.extend(
            first.map(|first| ClockStep::new(first.until_ms, sum_ms).of_age(first.age_ms())),
        );
        steps
    }

    /// Returns the earliest store time of a message that was stored at `time_ms` or later. Without a majority the clock may
    /// be behind even now: by as much as another one is ahead, or by the downtime while the log speaks against it.
    pub(super) fn earliest_stamp(&self, uptime_ms: u64, span_ms: u64, time_ms: u64) -> u64 {
        let is_ahead =
            |clock: &Offset| !self.is_agreed && *clock > self.offset && !agree(*clock, self.offset);
        let other = self.latest_other.filter(is_ahead);
        let by_other = other.map(|other| time_ms.saturating_sub(other.abs_diff(self.offset)));
        let newest = self.unconfirmed_start(uptime_ms).filter(is_ahead);
        let by_log = newest.map(|newest| newest.cast_unsigned() + 1);
        let by_steps = before_steps(time_ms, &self.steps(uptime_ms, span_ms));
        by_other.into_iter().chain(by_log).fold(by_steps, u64::min)
    }

    /// Whether the broker has a majority, or has run long enough, to expire anything with a lifetime of `span_ms`. The
    /// store time of the newest message is no proof, because a wrong clock may have stamped it.
    pub(super) fn may_expire(&self, uptime_ms: u64, span_ms: u64) -> bool {
        self.is_agreed || uptime_ms >= span_ms.min(STARTUP_GRACE_MS)
    }

    /// Returns the lowest offset that was trusted in the last `span_ms`; `None` while the clock is in doubt. By that
    /// offset, no message stamped in that period looks older than `span_ms`, so a clock step never shortens a lifetime.
    pub(super) fn lowest_offset(&self, uptime_ms: u64, span_ms: u64) -> Option<Offset> {
        let during_grace = self
            .newest_message
            .filter(|_| uptime_ms < span_ms.min(STARTUP_GRACE_MS));
        let behind_ms = total_ms(self.recalled(uptime_ms), span_ms);
        let lowest = self
            .lowest_possible(uptime_ms, span_ms)
            .saturating_sub_unsigned(behind_ms);
        (!self.is_skewed).then(|| during_grace.map_or(lowest, |newest| newest.min(lowest)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Offset = 1_700_000_000_000;
    const DAY: Offset = 86_400_000;
    const KEPT: u64 = 3 * DAY as u64;

    fn showing(clocks: &[Offset]) -> Vec<PeerClock> {
        let peer_clock = |wall: &Offset| PeerClock {
            wall: *wall,
            agreed: None,
        };
        clocks.iter().map(peer_clock).collect()
    }

    #[test]
    fn the_majority_overrules_a_clock_from_the_start_and_after_a_jump() {
        for (at_start, wrong) in [(NOW, NOW + 5 * DAY), (NOW - 5 * DAY, NOW - 5 * DAY)] {
            let mut judge = Judge::new(at_start, None);
            assert_eq!(
                judge.compare(0, wrong, &showing(&[NOW, NOW + 9])),
                Some(NOW)
            );
            assert!(judge.is_skewed() && !judge.follow(wrong));
            assert_eq!((judge.offset(), judge.lowest_offset(0, KEPT)), (NOW, None));
            // One witness is enough to keep it so.
            for uptime_ms in [1, KEPT] {
                judge.compare(uptime_ms, wrong, &showing(&[NOW]));
                assert_eq!(judge.offset(), NOW);
            }
            judge.compare(KEPT, NOW + 3, &showing(&[NOW]));
            assert!(!judge.is_skewed() && judge.offset() == NOW + 3);
        }
    }

    #[test]
    fn of_two_clocks_that_disagree_the_one_that_once_had_a_majority_counts() {
        let mut right = Judge::new(NOW, None);
        right.compare(0, NOW, &showing(&[NOW + DAY]));
        assert!(right.is_skewed(), "nobody can tell which is wrong");
        right.compare(1, NOW, &showing(&[NOW + DAY, NOW]));
        right.compare(2, NOW, &showing(&[NOW + DAY]));
        assert!(!right.is_skewed());
        let mut wrong = Judge::new(NOW + DAY, None);
        wrong.compare(
            0,
            NOW + DAY,
            &[PeerClock {
                wall: NOW,
                agreed: Some(NOW),
            }],
        );
        assert!(wrong.is_skewed() && wrong.offset() == NOW);
    }

    #[test]
    fn a_lone_clock_is_followed_when_its_jump_has_lasted_but_ages_nothing_by_it() {
        let (mut judge, ahead) = (Judge::new(NOW, None), NOW + 5 * DAY);
        judge.compare(0, NOW - DAY, &[]);
        judge.compare(10, ahead, &[]);
        judge.compare(JUMP_HELD_MS, ahead, &[]);
        assert!(judge.is_skewed() && judge.offset() == NOW);
        let followed = JUMP_HELD_MS + 10;
        judge.compare(followed, ahead, &[]);
        assert!(!judge.is_skewed() && judge.offset() == ahead);
        assert_eq!(judge.lowest_offset(followed + KEPT - 1, KEPT), Some(NOW));
        assert_eq!(judge.lowest_offset(followed + KEPT, KEPT), Some(ahead));
    }

    #[test]
    fn soon_after_the_start_the_earliest_clock_that_fits_the_log_counts() {
        let believed = |at_start, own, others: &[Offset]| {
            let mut judge = Judge::new(at_start, Some(NOW - 60_000));
            judge.compare(10_000, own, &showing(others));
            judge.offset()
        };
        assert_eq!(believed(NOW + DAY, NOW, &[]), NOW);
        for wrong in [NOW + DAY, NOW - DAY] {
            assert_eq!(believed(NOW, wrong, &[]), NOW);
            assert_eq!(believed(NOW, NOW, &[wrong]), NOW);
            assert_eq!(believed(wrong, wrong, &[NOW]), NOW);
        }
    }

    #[test]
    fn a_member_that_has_waited_alone_takes_the_earlier_clock_of_the_next() {
        let mut judge = Judge::new(NOW + DAY, Some(NOW - 60_000));
        judge.compare(0, NOW + DAY, &[]);
        judge.compare(2 * JUMP_HELD_MS, NOW + DAY, &showing(&[NOW]));
        assert_eq!(judge.offset(), NOW);
    }

    #[test]
    fn only_a_clock_that_has_stamped_holds_up_retention() {
        for newest in [NOW - 60_000, NOW - 6 * DAY] {
            let mut judge = Judge::new(NOW - 5 * DAY, Some(newest));
            let lowest = newest.max(NOW - 5 * DAY);
            judge.compare(0, NOW - 5 * DAY, &[]);
            judge.compare(10, NOW, &[]);
            assert_eq!(judge.possible(10, KEPT).last(), Some((10, lowest)));
            judge.compare(10 + JUMP_HELD_MS, NOW, &[]);
            assert_eq!(judge.lowest_offset(KEPT, KEPT), Some(lowest));
        }
    }

    #[test]
    fn doubts_add_up_over_restarts_only_within_the_retention() {
        // An idle broker, and one whose clock is behind at each boot.
        for (boots_behind, is_idle) in [(0, true), (100 * DAY, false)] {
            let mut saved = Vec::new();
            for day in 1..20 {
                let now = NOW + day * DAY;
                let newest = if is_idle { NOW } else { now - DAY };
                let mut judge = Judge::new(now - boots_behind, Some(newest));
                saved.into_iter().for_each(|step| judge.recall(step));
                judge.follow(now - boots_behind);
                for uptime_ms in [10, 10 + JUMP_HELD_MS] {
                    judge.compare(uptime_ms, now, &[]);
                }
                let lowest = judge.lowest_offset(STARTUP_GRACE_MS, KEPT).unwrap();
                // A run may record its downtime twice: as such, and as the correction of its clock.
                let held = day.min(3) * DAY;
                assert!((held..2 * held).contains(&(now - lowest)), "day {day}");
                saved = judge.steps(DAY.cast_unsigned(), KEPT);
            }
        }
    }

    #[test]
    fn a_clock_that_is_wrong_at_every_second_start_makes_nothing_older() {
        for (first, second) in [(NOW, NOW + 5 * DAY), (NOW - 5 * DAY, NOW)] {
            let mut judge = restarted(&Judge::new(first, None), second, first);
            for own in [first, second] {
                judge = restarted(&judge, own + DAY / 24, second);
            }
            let lowest = judge.lowest_offset(STARTUP_GRACE_MS, KEPT).unwrap();
            assert!(lowest <= first + DAY / 24);
            assert_eq!(judge.lowest_offset(KEPT, KEPT), Some(second + DAY / 24));
        }
    }

    #[test]
    fn steps_of_many_runs_make_nothing_older() {
        let mut judge = Judge::new(NOW, None);
        for run in 1..=70 {
            judge = restarted(&judge, NOW + run * DAY, NOW + (run - 1) * DAY);
        }
        assert_eq!(judge.lowest_offset(STARTUP_GRACE_MS, KEPT), Some(NOW));
        assert_eq!(judge.steps(STARTUP_GRACE_MS, KEPT).len(), FORMER_MAX + 1);
    }

    #[test]
    fn a_jump_ahead_that_was_taken_back_does_not_count_for_good() {
        let mut ahead = Judge::new(NOW, None);
        set(&mut ahead, NOW + 365 * DAY);
        let (right, later) = (restarted(&ahead, NOW + DAY, NOW), NOW + 9 * DAY);
        assert_eq!(earliest(&right, 3 * KEPT, later), later);
    }

    #[test]
    fn a_correction_counts_for_searches_beyond_the_retention() {
        let mut judge = Judge::new(NOW - DAY, None);
        set(&mut judge, NOW);
        assert_eq!(earliest(&judge, 9 * KEPT, NOW), NOW - DAY);
        let next = restarted(&judge, NOW + 30 * DAY, NOW + DAY);
        assert_eq!(earliest(&next, 9 * KEPT, NOW), NOW - DAY);
    }

    #[test]
    fn in_doubt_messages_get_the_later_time() {
        let mut judge = Judge::new(NOW - DAY, Some(NOW));
        judge.compare(0, NOW - DAY, &[]);
        assert!(judge.is_skewed() && judge.later(0) == Some(NOW));
        judge.compare(JUMP_HELD_MS, NOW - DAY, &[]);
        assert!(!judge.is_skewed() && judge.later(JUMP_HELD_MS).is_none());
        judge.compare(KEPT, NOW + 9, &[]);
        assert_eq!(
            (judge.offset(), judge.later(KEPT)),
            (NOW - DAY, Some(NOW + 9))
        );
        judge.compare(KEPT, NOW + 9, &showing(&[NOW - DAY]));
        assert_eq!(judge.later(KEPT), None, "another clock contradicts it");
    }

    #[test]
    fn the_clock_of_a_rival_counts_for_ages_after_its_correction() {
        let mut slave = Judge::new(NOW, None);
        for uptime_ms in 0..1_000 {
            slave.compare(uptime_ms, NOW, &showing(&[NOW - 5 * DAY]));
        }
        slave.compare(1_000, NOW, &showing(&[NOW]));
        assert_eq!(slave.former, [(999, NOW - 5 * DAY)]);
        assert_eq!(slave.lowest_offset(KEPT, KEPT), Some(NOW - 5 * DAY));
        let drifted = NOW + 30_000;
        slave.compare(
            2_000,
            NOW,
            &[PeerClock {
                wall: drifted,
                agreed: Some(drifted),
            }],
        );
        assert!(slave.is_skewed());
    }

    #[test]
    fn downtime_ages_messages_only_on_the_word_of_a_majority() {
        let newest = NOW - 5 * DAY;
        let mut judge = Judge::new(NOW, Some(newest));
        assert!(!judge.may_expire(STARTUP_GRACE_MS - 1, KEPT) && judge.may_expire(0, 0));
        assert_eq!(judge.lowest_offset(KEPT - 1, KEPT), Some(newest));
        judge.compare(0, NOW, &showing(&[NOW]));
        assert!(judge.may_expire(0, KEPT));
        assert_eq!(
            judge.lowest_offset(STARTUP_GRACE_MS - 1, KEPT),
            Some(newest)
        );
        assert_eq!(judge.lowest_offset(STARTUP_GRACE_MS, KEPT), Some(NOW));
    }

    /// Returns the store time at which a search begins.
    fn earliest(judge: &Judge, uptime_ms: u64, time: Offset) -> Offset {
        let earliest_ms = judge.earliest_stamp(uptime_ms, KEPT, time.cast_unsigned());
        earliest_ms.cast_signed()
    }

    /// Returns the judge of the next run, once it believes its clock.
    fn restarted(judge: &Judge, own: Offset, newest: Offset) -> Judge {
        let mut next = Judge::new(own, Some(newest));
        let saved = judge.steps(STARTUP_GRACE_MS, KEPT);
        saved.into_iter().for_each(|step| next.recall(step));
        next.compare(JUMP_HELD_MS, own, &[]);
        next
    }

    /// Sets a lone clock a minute after the start, for long enough that it is followed.
    fn set(judge: &mut Judge, own: Offset) {
        for uptime_ms in [60_000, 60_000 + JUMP_HELD_MS] {
            judge.compare(uptime_ms, own, &[]);
        }
    }

    #[test]
    fn searches_allow_for_a_correction_but_not_for_downtime() {
        let (behind, hour) = (NOW - DAY, DAY / 24);
        let mut judge = Judge::new(behind, Some(behind - hour));
        set(&mut judge, NOW);
        let after_downtime = restarted(&judge, NOW + DAY, NOW + hour);
        let behind_again = restarted(&judge, behind + hour, behind);
        for judge in [judge, after_downtime, behind_again] {
            for (time, stamp) in [(NOW, behind), (NOW - hour, behind - hour)] {
                assert_eq!(earliest(&judge, STARTUP_GRACE_MS, time), stamp);
            }
            let later = NOW + 2 * hour;
            assert_eq!(earliest(&judge, STARTUP_GRACE_MS, later), later);
        }
    }

    #[test]
    fn searches_allow_for_a_lone_clock_that_went_back() {
        let (behind, hour) = (NOW - DAY, DAY / 24);
        let mut judge = Judge::new(NOW, Some(NOW));
        set(&mut judge, behind);
        let still_behind = restarted(&judge, behind + 2 * hour, behind + hour);
        let corrected = restarted(&judge, NOW + 2 * hour, behind + hour);
        for judge in [judge, still_behind, corrected] {
            assert_eq!(
                earliest(&judge, STARTUP_GRACE_MS, NOW + hour),
                behind + hour
            );
            assert_eq!(earliest(&judge, STARTUP_GRACE_MS, behind), behind);
        }
    }

    #[test]
    fn corrections_in_several_runs_add_up() {
        let mut first = Judge::new(NOW - 2 * DAY, None);
        set(&mut first, NOW - DAY);
        let mut second = restarted(&first, NOW - DAY + DAY / 24, NOW - DAY + 600_000);
        for uptime_ms in [JUMP_HELD_MS, 2 * JUMP_HELD_MS] {
            second.compare(uptime_ms, NOW + DAY / 24, &[]);
        }
        assert_eq!(earliest(&second, STARTUP_GRACE_MS, NOW), NOW - 2 * DAY);
    }

    #[test]
    fn searches_allow_for_a_clock_that_may_still_be_behind() {
        let (behind, soon) = (NOW - DAY, NOW + 60_000);
        let mut master = Judge::new(behind, None);
        master.compare(STARTUP_GRACE_MS, behind, &showing(&[NOW]));
        assert_eq!(earliest(&master, STARTUP_GRACE_MS, soon), behind + 60_000);
        let newest = NOW - DAY / 2;
        let mut single = Judge::new(behind, Some(newest));
        single.compare(0, behind, &[]);
        assert_eq!(earliest(&single, 0, soon), newest + 1);
    }

    #[test]
    fn a_clock_that_is_overruled_at_the_start_changes_no_search() {
        for wrong in [NOW - DAY, NOW + DAY] {
            let mut judge = Judge::new(wrong, Some(NOW - 2 * DAY));
            judge.still_unchecked(20);
            judge.compare(20, wrong, &showing(&[NOW, NOW]));
            for time in [NOW - 60_000, NOW + 2 * DAY] {
                assert_eq!(earliest(&judge, 20, time), time);
            }
        }
    }

    #[test]
    fn the_lowest_offset_outlasts_any_number_of_steps() {
        let mut judge = Judge::new(NOW, None);
        for step in 1..1_000 {
            let all = NOW + step * DAY;
            judge.compare(step.cast_unsigned(), all, &showing(&[all]));
        }
        assert_eq!(judge.former.len(), FORMER_MAX);
        assert_eq!(judge.lowest_offset(1_000, KEPT), Some(NOW));
    }
}
