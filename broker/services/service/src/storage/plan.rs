//! Plans a purge: which messages have to move first, and whether that pays. All of it may wait for the disk.

use std::{collections::BTreeMap, ops::Range};

use raftmq_replica::{checkpoint::RollPoint, lag};
use raftmq_state::kept::PackedMessage;
use raftmq_store::StoreError;

use super::{
    expiry::Expiry,
    needs::{Need, survey},
    packing::Move,
    triage::{self, MOVED_PERCENT_MAX, PRESSED_MOVED_PERCENT_MAX, TopicBytes, is_within},
};
use crate::{node::Node, timers::Upcoming};

/// What a pack takes in the log besides its messages and the name of their topic. Unit: bytes.
const PACK_HEAD_BYTES: u64 = 128;

/// How short of space the disk is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Pressure {
    None,
    /// Expired segments go at any hour.
    AboveMaxUsed,
    /// Unexpired ones go too, but no unexpired message does.
    Lossless,
    /// Consumed messages go before the watermark, because the owed ones could not be copied any later.
    Early,
    /// Unexpired messages may go.
    Forced,
}

/// Which messages of a queue are to stay.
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
    /// Whether some of those must never be given up.
    pub(super) has_promised: bool,
    /// The topics and lite topics that lose owed messages.
    pub(super) trimmed_topics: Vec<String>,
}

pub(super) struct Planner<'a> {
    pub(super) node: &'a Node,
    needs: Vec<Need>,
}

impl Protection {
    /// Returns the offsets that it covers, each with its size if that is known.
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

    /// A lite topic has a stake of its own.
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

    /// Returns the claimed messages that are only in the log before a roll point.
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

    /// Takes the largest backlogs out of a plan, if it has to be, and puts the others last, since the disk may not take all.
    /// Returns whether the whole log can be made to shrink.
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

/// Plans the purge of all these roll points if nothing has to move, and else that of the first. `None` if moving would free
/// too little.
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
        // Otherwise there would be no headroom.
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
