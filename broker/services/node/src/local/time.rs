//! The time by which a broker delivers, stamps and expires messages, protected against a wrong system clock.
//!
//! A system clock that jumps ahead would fire timers early and expire the whole log. A clock that is behind would stamp
//! messages so that they look old after its correction. The monotonic clock has neither fault, but it does not survive
//! a restart and means nothing to other brokers. So `GroupTime` keeps the time as an offset from the monotonic clock,
//! and changes the offset by more than 5 s (`TOLERANCE_MS`) only when `time/judge.rs` decides so.
//! `membership/clocks.rs` reads the clocks of the other brokers of the Raft group for that decision.
//!
//! Which error is harmless depends on the use, so there are four readings:
//!
//! - `GroupTime::now_ms`, for deliveries, is the system clock while that clock is trusted. Otherwise it is the time of
//!   the other brokers, or the last trusted time continued by the monotonic clock. A jump is ignored even before it has
//!   been judged.
//! - `StoreTime`, for store times, is the later time if two times may be right. A late store time only keeps a message
//!   longer, but an early one would hide the message from searches by time.
//! - `GroupTime::expired_ms`, for expiry, uses the earliest time that may have been right during the lifetime in
//!   question. It returns 0, so that nothing expires, while the system clock is in doubt.
//! - `GroupTime::earliest_stamp`, for searches by time, moves the start of a search back by the known clock steps.
//!
//! The last two readings include the steps that other brokers report, because this broker may have been down during a
//! step. Deliveries of delayed and timer messages and redeliveries wait for the first comparison (`until_checked`).

mod judge;

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicI64, Ordering},
    },
};

use parking_lot::{Mutex, MutexGuard};
use raftmq_host::clock::Clock;
use raftmq_store::ClockStep;
use tokio::{sync::watch, time::Instant};

pub(crate) use self::judge::Offset;
use self::judge::{Judge, before_steps, total_ms};
pub use self::judge::{PeerClock, TOLERANCE_MS, agree};

type Heard = BTreeMap<u64, (u64, Vec<ClockStep>)>;

/// A wall clock that one wrong machine does not mislead.
#[derive(Debug)]
pub struct GroupTime {
    wall: Arc<dyn Clock>,
    started: Instant,
    judge: Mutex<Judge>,
    /// The offset that the judge trusts, copied here for readers without the lock.
    offset: AtomicI64,
    follows_wall: AtomicBool,
    /// See [`Judge::later`]; `Offset::MIN` if there is none.
    later: AtomicI64,
    /// Whether the clock has been compared with the other brokers since the start, or the wait for them has ended.
    is_checked: watch::Sender<bool>,
    /// The steps that other members have seen, by member, with the uptime at which they were heard.
    heard: Mutex<Heard>,
}

impl GroupTime {
    /// `newest_ms` is the store time of the newest message, or 0 if there is none.
    pub(crate) fn new(wall: Arc<dyn Clock>, newest_ms: u64) -> Self {
        let offset = wall.now_ms().cast_signed();
        let newest = (newest_ms > 0).then_some(newest_ms.cast_signed());
        let judge = Judge::new(offset, newest);
        Self {
            later: judge.later(0).unwrap_or(Offset::MIN).into(),
            wall,
            started: Instant::now(),
            judge: Mutex::new(judge),
            offset: offset.into(),
            follows_wall: true.into(),
            is_checked: watch::Sender::new(false),
            heard: Mutex::default(),
        }
    }

    fn judge(&self) -> MutexGuard<'_, Judge> {
        self.judge.lock()
    }

    fn uptime_ms(&self, at: Instant) -> u64 {
        u64::try_from(at.duration_since(self.started).as_millis()).unwrap_or(u64::MAX)
    }

    /// Returns the offset of a clock that showed `time_ms` at a moment.
    pub fn offset_of(&self, time_ms: u64, at: Instant) -> Offset {
        time_ms
            .cast_signed()
            .saturating_sub_unsigned(self.uptime_ms(at))
    }

    /// Returns what the machine's clock shows. Unit: ms since 1970.
    pub fn wall_ms(&self) -> u64 {
        self.wall.now_ms()
    }

    /// Returns the time if it derives from a majority of clocks. Unit: ms since 1970.
    pub fn agreed_ms(&self) -> Option<u64> {
        let is_agreed = self.judge().is_agreed();
        is_agreed.then(|| self.now_ms())
    }

    /// Whether the machine's clock is in doubt.
    pub fn is_skewed(&self) -> bool {
        self.judge().is_skewed()
    }

    /// Lets the time follow a small correction of the machine's clock. Returns false if the clock has jumped or is in
    /// doubt, so that it must be compared with the other brokers.
    pub fn follow(&self) -> bool {
        let own = self.offset_of(self.wall_ms(), Instant::now());
        let mut judge = self.judge();
        let follows = judge.follow(own);
        self.offset.store(judge.offset(), Ordering::Relaxed);
        follows
    }

    /// Compares the machine's clock with fresh readings of the other brokers. Returns the offset of the majority if the
    /// majority disagrees with the machine's clock.
    pub fn compare(&self, others: &[PeerClock]) -> Option<Offset> {
        let now = Instant::now();
        let own = self.offset_of(self.wall_ms(), now);
        let mut judge = self.judge();
        if !self.is_checked() {
            judge.still_unchecked(self.uptime_ms(now));
        }
        let majority = judge.compare(self.uptime_ms(now), own, others);
        self.offset.store(judge.offset(), Ordering::Relaxed);
        self.follows_wall
            .store(judge.offset() == own, Ordering::Relaxed);
        let later = judge.later(self.uptime_ms(now)).unwrap_or(Offset::MIN);
        self.later.store(later, Ordering::Relaxed);
        majority.filter(|majority| *majority != own)
    }

    /// Returns what a restart must know of the steps within the last `span_ms`.
    pub fn steps(&self, span_ms: u64) -> Vec<ClockStep> {
        self.judge().steps(self.uptime_ms(Instant::now()), span_ms)
    }

    /// Returns the earliest store time of a message that was stored at `time_ms` or later: a clock may have been behind
    /// then, within the last `span_ms`. Unit: ms since 1970.
    pub fn earliest_stamp(&self, time_ms: u64, span_ms: u64) -> u64 {
        let uptime_ms = self.uptime_ms(Instant::now());
        let own_ms = self.judge().earliest_stamp(uptime_ms, span_ms, time_ms);
        let by_member = |mut steps: Vec<ClockStep>| {
            // A member that is gone no longer takes its steps back.
            steps.retain(|step| step.age_ms() < span_ms || step.is_correction());
            before_steps(time_ms, &steps)
        };
        let of_others = self.heard_steps(uptime_ms).into_iter().map(by_member);
        of_others.fold(own_ms, u64::min)
    }

    /// Records the clock steps that another broker reports. This broker may have been down during those steps.
    pub fn hear(&self, member: u64, steps: Vec<ClockStep>) {
        self.heard()
            .insert(member, (self.uptime_ms(Instant::now()), steps));
    }

    /// Returns the steps of each other member, as old as they are now.
    fn heard_steps(&self, uptime_ms: u64) -> Vec<Vec<ClockStep>> {
        let of_member = |(heard_ms, steps): &(u64, Vec<ClockStep>)| {
            let since_ms = uptime_ms.saturating_sub(*heard_ms);
            Vec::from_iter(
                steps
                    .iter()
                    .map(|step| step.of_age(step.age_ms().saturating_add(since_ms))),
            )
        };
        self.heard().values().map(of_member).collect()
    }

    fn heard(&self) -> MutexGuard<'_, Heard> {
        self.heard.lock()
    }

    /// Takes a step from before the start into account.
    pub fn recall(&self, step: ClockStep) {
        self.judge().recall(step);
    }

    pub fn set_checked(&self) {
        self.is_checked
            .send_if_modified(|is_checked| !std::mem::replace(is_checked, true));
    }

    pub fn is_checked(&self) -> bool {
        *self.is_checked.borrow()
    }

    /// Waits until a clock that was wrong from the start would have been noticed.
    pub async fn until_checked(&self) {
        // The sender lives as long as `self`.
        let _ = self
            .is_checked
            .subscribe()
            .wait_for(|is_checked| *is_checked)
            .await;
    }

    /// Returns the latest store time of what has certainly existed for `span_ms`; 0 while no clock can tell. Unit: ms
    /// since 1970.
    pub fn expired_ms(&self, span_ms: u64) -> u64 {
        let may_expire = self
            .judge()
            .may_expire(self.uptime_ms(Instant::now()), span_ms);
        if may_expire {
            self.expired_on_request_ms(span_ms)
        } else {
            0
        }
    }

    /// Like [`Self::expired_ms`], for an administrator's request: does not wait for the grace period after a start
    /// without a majority.
    pub fn expired_on_request_ms(&self, span_ms: u64) -> u64 {
        let uptime_ms = self.uptime_ms(Instant::now());
        let lowest = self.judge().lowest_offset(uptime_ms, span_ms);
        // This member may have been down during a step, and taken it for downtime.
        let heard = self.heard_steps(uptime_ms).into_iter();
        let behind_ms = heard
            .map(|steps| total_ms(steps.into_iter(), span_ms))
            .max();
        let by_others = self
            .offset
            .load(Ordering::Relaxed)
            .saturating_sub_unsigned(behind_ms.unwrap_or(0));
        lowest.map_or(0, |offset| {
            let now_ms = uptime_ms.saturating_add_signed(offset.min(by_others));
            now_ms.saturating_sub(span_ms)
        })
    }
}

impl Clock for GroupTime {
    fn now_ms(&self) -> u64 {
        let (wall_ms, uptime_ms) = (self.wall_ms(), self.uptime_ms(Instant::now()));
        let steady_ms = uptime_ms.saturating_add_signed(self.offset.load(Ordering::Relaxed));
        // A jump must not count even until it is judged.
        let is_steady = agree(wall_ms.cast_signed(), steady_ms.cast_signed());
        if is_steady && self.follows_wall.load(Ordering::Relaxed) {
            wall_ms
        } else {
            steady_ms
        }
    }

    fn local_offset_ms(&self) -> u64 {
        self.wall.local_offset_ms()
    }
}

/// The clock for store times: `GroupTime`, or the later time if two times may be right.
#[derive(Debug)]
pub struct StoreTime(pub Arc<GroupTime>);

impl Clock for StoreTime {
    fn now_ms(&self) -> u64 {
        let time = &self.0;
        match time.later.load(Ordering::Relaxed) {
            Offset::MIN => time.now_ms(),
            later => time.uptime_ms(Instant::now()).saturating_add_signed(later),
        }
    }

    fn local_offset_ms(&self) -> u64 {
        self.0.local_offset_ms()
    }
}
