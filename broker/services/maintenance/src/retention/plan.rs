//! Plans one purge: which messages must first be copied to the end of the log, and whether the copy is worth making.
//!
//! Copying every protected message regardless of cost could go on for ever: a segment that is all backlog frees nothing
//! when it is copied. So the disk's `Pressure` selects both the messages to copy (`needs.rs`) and a limit:
//!
//! - `None` and `AboveMaxUsed` copy the retained messages, if the copies take at most 50 % (`MOVED_PERCENT_MAX`) or
//!   90 % (`PRESSED_MOVED_PERCENT_MAX`), respectively, of either the oldest purge or all candidate purges together.
//! - `Early` copies the whole backlog without a limit, because `headroom.rs` has already checked the cost.
//! - `Forced` copies the backlog, but only the promised messages of the topics that `triage.rs` trims.
//! - `Lossless` copies every unexpired message and the whole backlog.
//!
//! Under `Forced` and `Lossless`, the purge goes ahead if the messages that may not be deleted take at most 90 % of the
//! whole log, or if the copies take at most 50 % of this purge. Topics with promised messages are copied first, and
//! then the smallest backlogs, so that a copy that runs out of space has saved as many topics as possible.
//!
//! If nothing has to be copied, a plan covers all candidate roll points. Otherwise it covers only the oldest, so that
//! few messages are on the disk twice. Without a plan, the log stays as it is. Planning may block on the disk.

use std::{collections::BTreeMap, ops::Range};

use raftmq_node::node::Node;
use raftmq_produce::timers::Upcoming;
use raftmq_replica::{checkpoint::RollPoint, lag};
use raftmq_state::kept::PackedMessage;
use raftmq_store::StoreError;

use super::{
    expiry::Expiry,
    needs::{Need, survey},
    packing::Move,
    triage::{self, MOVED_PERCENT_MAX, PRESSED_MOVED_PERCENT_MAX, TopicBytes, is_within},
};

/// What a pack takes in the log besides its messages and the name of their topic. Unit: bytes.
const PACK_HEAD_BYTES: u64 = 128;

/// How short of space the disk is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Pressure {
    None,
    /// The usage is above `diskMaxUsedSpaceRatio`: expired segments are purged at any hour.
    AboveMaxUsed,
    /// The usage is above `diskSpaceCleanForciblyRatio`, `cleanFileForciblyEnable` is false, and some queue has a
    /// floor: unexpired segments are purged too, after all their unexpired messages have been copied.
    Lossless,
    /// Consumed messages are purged before the usage reaches `diskSpaceCleanForciblyRatio`, because the copies of the
    /// backlog would not fit later. No backlog is deleted.
    Early,
    /// The usage is above `diskSpaceCleanForciblyRatio`: consumed messages are purged, and backlog if necessary.
    Forced,
}

/// Which messages of a queue are copied before a purge. Each variant names an offset of `Need`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Protection {
    Promised,
    Retained,
    Backlog,
    Unexpired,
}

/// What has to be done before the next purge.
#[derive(Clone, Debug)]
pub(super) struct Plan {
    pub(super) until: RollPoint,
    pub(super) moves: Vec<Move>,
    /// Whether `moves` includes messages that must not be deleted at this pressure, even if copying them fails.
    pub(super) has_promised: bool,
    /// The topics and lite topics that lose backlog in this purge.
    pub(super) trimmed_topics: Vec<String>,
}

pub(super) struct Planner<'a> {
    pub(super) node: &'a Node,
    needs: Vec<Need>,
}

impl Protection {
    /// Returns the protected offset ranges of a queue, each with its size in bytes if that is known.
    fn on(self, need: &Need) -> impl Iterator<Item = (Range<u64>, Option<u64>)> {
        let (first, scattered) = match self {
            Self::Promised => (need.promised, &[][..]),
            Self::Retained => (need.retained, &[][..]),
            Self::Backlog => (need.backlog, &need.scattered[..]),
            Self::Unexpired => (need.unexpired, &need.scattered[..]),
        };
        let scattered = scattered
            .iter()
            .filter(move |run| run.offsets.start < first);
        let all = scattered
            .map(|run| (run.offsets.clone(), Some(run.bytes)))
            .chain([(need.from(first), None)]);
        all.filter(|(offsets, _)| !offsets.is_empty())
    }
}

/// Returns how much of the log messages of this size take in a pack. Unit: bytes.
fn packed(topic: &str, offsets: &Range<u64>, bytes: u64) -> u64 {
    bytes
        + (offsets.end - offsets.start) * PackedMessage::HEAD_BYTES as u64
        + PACK_HEAD_BYTES
        + topic.len() as u64
}

impl<'a> Planner<'a> {
    pub(super) fn new(
        expiry: &'a Expiry,
        timers: &Upcoming,
        with_backlog: bool,
    ) -> Result<Self, StoreError> {
        let (node, needs) = (&*expiry.node, survey(expiry, timers, with_backlog)?);
        Ok(Self { node, needs })
    }

    pub(super) fn log_bytes(&self, until: u64) -> u64 {
        let log = self.node.machine.log();
        until
            .min(log.max_physical())
            .saturating_sub(log.min_physical())
    }

    fn protected_bytes(&self, need: &Need, protection: Protection) -> Result<u64, StoreError> {
        let size = |(offsets, known): (Range<u64>, Option<u64>)| {
            let read = || {
                self.node.sizes.exact(
                    self.node.machine.index(),
                    need.queue.number,
                    offsets.clone(),
                )
            };
            Ok(packed(
                &need.queue.topic,
                &offsets,
                known.map_or_else(read, Ok)?,
            ))
        };
        protection.on(need).map(size).sum()
    }

    pub(super) fn backlog_messages(&self) -> u64 {
        let runs = self
            .needs
            .iter()
            .flat_map(|need| Protection::Backlog.on(need));
        runs.map(|(offsets, _)| offsets.end - offsets.start).sum()
    }

    /// Adds up the protected bytes of each topic; a lite topic counts as a topic of its own. `promised` selects the
    /// messages that count as undeletable.
    pub(super) fn bytes_by_topic(
        &self,
        promised: Protection,
    ) -> Result<Vec<TopicBytes>, StoreError> {
        let mut by_topic = BTreeMap::<&str, TopicBytes>::new();
        for need in &self.needs {
            let topic = &need.queue.topic;
            let entry = by_topic.entry(topic).or_insert_with(|| TopicBytes {
                topic: topic.clone(),
                ..TopicBytes::default()
            });
            let promised = self.protected_bytes(need, promised)?;
            entry.promised += promised;
            entry.backlog += self
                .protected_bytes(need, Protection::Backlog)?
                .saturating_sub(promised);
        }
        Ok(by_topic.into_values().collect())
    }

    /// Returns the protected messages that lie before `roll` and have no copy after it.
    pub(super) fn moves(
        &self,
        roll: RollPoint,
        protection_of: impl Fn(&Need) -> Protection,
    ) -> Result<Vec<Move>, StoreError> {
        let (machine, until, mut moves) = (&*self.node.machine, roll.physical_offset, Vec::new());
        for need in &self.needs {
            let (number, mut protected) =
                (need.queue.number, protection_of(need).on(need).peekable());
            let Some((oldest, _)) = protected.peek() else {
                continue;
            };
            let oldest = machine
                .index()
                .read_anywhere(number, oldest.start, 1)?
                .pop();
            if oldest.is_some_and(|unit| unit.physical_offset >= until) {
                continue;
            }
            let (first, boundary) = (
                machine.index().bounds(number).0,
                lag::first_from(machine, number, until)?,
            );
            for (offsets, known) in protected {
                // Scattered messages were just read, and may lie behind a hole.
                let start = if known.is_some() {
                    offsets.start
                } else {
                    offsets.start.max(first)
                };
                let gaps =
                    machine
                        .state()
                        .kept
                        .unpacked(number, start..offsets.end.min(boundary), until);
                let reaches = Vec::from_iter(
                    gaps.iter()
                        .skip(1)
                        .map(|next| next.start)
                        .chain([offsets.end]),
                );
                moves.extend(gaps.into_iter().zip(reaches).map(|(offsets, reach)| Move {
                    queue: need.queue.clone(),
                    offsets,
                    reach,
                }));
            }
        }
        Ok(moves)
    }

    /// Returns how much of the log these messages take in packs.
    pub(super) fn packed_bytes(&self, moves: &[Move]) -> Result<u64, StoreError> {
        let size = |one: &Move| {
            let bytes = self.node.sizes.exact(
                self.node.machine.index(),
                one.queue.number,
                one.offsets.clone(),
            )?;
            Ok(packed(&one.queue.topic, &one.offsets, bytes))
        };
        moves.iter().map(size).sum()
    }

    /// Whether these messages take at most a share of the log before a roll point.
    fn is_cheap(&self, moves: &[Move], roll: RollPoint, percent: u64) -> Result<bool, StoreError> {
        Ok(is_within(
            self.packed_bytes(moves)?,
            percent,
            self.log_bytes(roll.physical_offset),
        ))
    }

    /// Removes the backlogs of trimmed topics from a plan, and orders the rest smallest first, because the disk may not
    /// take all copies. Returns whether the undeletable messages are few enough for the whole log to shrink.
    fn triage(&self, plan: &mut Plan, promised: Protection) -> Result<bool, StoreError> {
        let (by_topic, log_bytes) = (self.bytes_by_topic(promised)?, self.log_bytes(u64::MAX));
        let trimmed_topics = triage::topics_to_trim(&by_topic, log_bytes);
        if promised == Protection::Promised && !trimmed_topics.is_empty() {
            let is_trimmed = |topic: &str| trimmed_topics.contains(topic);
            let spared = self.moves(plan.until, |need| {
                if is_trimmed(&need.queue.topic) {
                    promised
                } else {
                    Protection::Backlog
                }
            })?;
            let lost = plan
                .moves
                .iter()
                .filter(|one| is_trimmed(&one.queue.topic) && !spared.contains(one));
            plan.trimmed_topics = lost.map(|one| one.queue.topic.clone()).collect();
            plan.moves = spared;
        }
        let ranks = BTreeMap::from_iter(by_topic.iter().map(|entry| (&entry.topic, entry.rank())));
        plan.moves
            .sort_by_cached_key(|one| ranks.get(&one.queue.topic).copied());
        Ok(is_within(
            by_topic.iter().map(|entry| entry.promised).sum(),
            PRESSED_MOVED_PERCENT_MAX,
            log_bytes,
        ))
    }
}

/// Plans a purge up to the last of `rolls` if nothing has to be copied, and otherwise up to the first. Returns `None`
/// if the purge would free too little for what it copies.
pub(super) fn plan(
    expiry: &Expiry,
    timers: &Upcoming,
    rolls: &[RollPoint],
    pressure: Pressure,
) -> Result<Option<Plan>, StoreError> {
    let (Some(&first), Some(&last)) = (rolls.first(), rolls.last()) else {
        return Ok(None);
    };
    let (protection, promised) = match pressure {
        Pressure::None | Pressure::AboveMaxUsed => (Protection::Retained, Protection::Retained),
        Pressure::Lossless => (Protection::Unexpired, Protection::Unexpired),
        Pressure::Early => (Protection::Backlog, Protection::Backlog),
        Pressure::Forced => (Protection::Backlog, Protection::Promised),
    };
    let planner = Planner::new(expiry, timers, protection != Protection::Retained)?;
    let all = planner.moves(last, |_| protection)?;
    let mut plan = Plan {
        until: last,
        moves: Vec::new(),
        has_promised: false,
        trimmed_topics: Vec::new(),
    };
    if all.is_empty() {
        return Ok(Some(plan));
    }
    (plan.until, plan.moves) = (first, planner.moves(first, |_| protection)?);
    plan.has_promised = !planner.moves(first, |_| promised)?.is_empty();
    let pays = match pressure {
        _ if plan.moves.is_empty() => true,
        // `Headroom` asks for an early copy only if the copy is worth making.
        Pressure::Early => true,
        Pressure::Lossless | Pressure::Forced => {
            planner.triage(&mut plan, promised)?
                || planner.is_cheap(&plan.moves, first, MOVED_PERCENT_MAX)?
        }
        Pressure::None | Pressure::AboveMaxUsed => {
            let percent = if pressure == Pressure::AboveMaxUsed {
                PRESSED_MOVED_PERCENT_MAX
            } else {
                MOVED_PERCENT_MAX
            };
            planner.is_cheap(&all, last, percent)?
                || planner.is_cheap(&plan.moves, first, percent)?
        }
    };
    Ok(pays.then_some(plan))
}
