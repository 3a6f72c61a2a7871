//! Plans one purge: which messages must first be copied to the end of the log, and whether the copy is worth making.
//!
//! Copying every protected message regardless of cost could go on for ever: a segment that is all backlog frees nothing
//! when it is copied. So the disk's `Pressure` selects both the messages to copy (`needs.rs`) and a limit:
//!
//! - `None` and `AboveMaxUsed` copy the retained messages, if the copies take at most 50 % (`MOVED_PERCENT_MAX`) or
//!   90 % (`COPIED_PERCENT_MAX`), respectively, of either the oldest purge or all candidate purges together.
//! - `Early` copies the whole backlog without a limit, because `headroom.rs` has already checked the cost.
//! - `Forced` copies the whole backlog too, and `Lossless` also every unexpired message. They do so if that lets the
//!   log shrink (`backlog.rs`), or if the copies take at most 50 % of this purge. A larger backlog waits for its consumers.
//!
//! If nothing has to be copied, a plan covers all candidate roll points. Otherwise it covers only the oldest, so that
//! few messages are on the disk twice. Without a plan, the log stays as it is. Planning may block on the disk.

use std::ops::Range;

use raftmq_node::Node;
use raftmq_produce::timers::{Upcoming, schedule};
use raftmq_remoting::name::{SCHEDULE_TOPIC, retry_topic};
use raftmq_replica::{checkpoint::RollPoint, lag};
use raftmq_state::{State, kept::PackedMessage};
use raftmq_store::StoreError;
use raftmq_telemetry::health::BacklogKind;

use super::{
    backlog::{Backlog, Backlogs, COPIED_PERCENT_MAX, Holder, is_within, scaled},
    expiry::Expiry,
    needs::{Need, Protection, survey},
    packing::Move,
};

/// Expired segments are purged if at most this share of them has to be copied. So retained messages hold at most twice
/// their size on the disk.
const MOVED_PERCENT_MAX: u64 = 50;
/// What a pack takes in the log besides its messages and the name of their topic. Unit: bytes.
const PACK_HEAD_BYTES: u64 = 128;

/// How short of space the disk is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Pressure {
    None,
    /// The usage is above `diskMaxUsedSpaceRatio`: expired segments are purged at any hour.
    AboveMaxUsed,
    /// The usage is above `diskSpaceCleanForciblyRatio`, and `cleanFileForciblyEnable` is false:
    /// unexpired segments are purged too, after all their unexpired messages have been copied.
    Lossless,
    /// Consumed messages are purged before the usage reaches `diskSpaceCleanForciblyRatio`, because the copies of the
    /// backlog would not fit later.
    Early,
    /// The usage is above `diskSpaceCleanForciblyRatio`: consumed messages are purged.
    Forced,
}

/// What has to be done before the next purge.
#[derive(Clone, Debug)]
pub(super) struct Plan {
    pub(super) until: RollPoint,
    pub(super) moves: Vec<Move>,
    /// What `moves` take in packs. Unit: bytes.
    pub(super) bytes: u64,
}

pub(super) struct Planner<'a> {
    pub(super) node: &'a Node,
    needs: Vec<Need>,
}

/// Returns how much of the log messages of this size take in a pack. Unit: bytes.
fn packed(topic: &str, offsets: &Range<u64>, bytes: u64) -> u64 {
    bytes
        + (offsets.end - offsets.start) * PackedMessage::HEAD_BYTES as u64
        + PACK_HEAD_BYTES
        + topic.len() as u64
}

/// Adds up the parts of each topic.
fn by_topic(mut parts: Vec<Backlog>) -> Vec<Backlog> {
    parts.sort_by(|one, other| (&one.topic, other.bytes).cmp(&(&other.topic, one.bytes)));
    parts.dedup_by(|part, sum| {
        let is_same = part.topic == sum.topic;
        if is_same {
            sum.bytes += part.bytes;
            (sum.address, sum.age_ms) =
                (sum.address.min(part.address), sum.age_ms.max(part.age_ms));
        }
        is_same
    });
    parts
}

/// Retries wait in the delay levels too. Each group is charged for its share of the messages there.
fn split_off_retries(state: &State, mut rest: Backlog) -> Vec<Backlog> {
    let (bytes, messages, mut parts) = (rest.bytes, schedule::waiting_messages(state), Vec::new());
    for group in state.groups.iter().map(|group| group.group_name.as_str()) {
        let own = scaled(bytes, state.schedule.waiting_retries(group), messages).min(rest.bytes);
        rest.bytes -= own;
        parts.extend((own > 0).then(|| Backlog {
            topic: retry_topic(group),
            holder: Holder::lasting(BacklogKind::Retries, Some(group.into())),
            bytes: own,
            ..rest
        }));
    }
    parts.push(rest);
    parts
}

impl<'a> Planner<'a> {
    pub(super) fn new(expiry: &'a Expiry, timers: &Upcoming) -> Result<Self, StoreError> {
        let (node, needs) = (&*expiry.node, survey(expiry, timers)?);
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

    fn all_protected_bytes(&self, protection: Protection) -> Result<u64, StoreError> {
        self.needs
            .iter()
            .map(|need| self.protected_bytes(need, protection))
            .sum()
    }

    /// Returns the backlog of one queue, which takes `bytes`.
    fn backlog_of(&self, need: &Need, bytes: u64) -> Result<Backlog, StoreError> {
        let oldest = Protection::Backlog
            .on(need)
            .next()
            .map_or(need.end, |(offsets, _)| offsets.start);
        let unit = self
            .node
            .machine
            .index()
            .read_anywhere(need.queue.number, oldest, 1)?
            .pop();
        Ok(Backlog {
            topic: need.topic.clone(),
            holder: need.holder.clone(),
            bytes,
            address: unit.map_or(u64::MAX, |unit| unit.physical_offset),
            age_ms: unit.map_or(0, |unit| {
                self.node
                    .clock
                    .now_ms()
                    .saturating_sub(unit.store_timestamp_ms)
            }),
        })
    }

    /// Adds up the promised messages, and the backlog of each topic.
    pub(super) fn backlogs(&self) -> Result<Backlogs, StoreError> {
        let (mut promised, mut parts, mut scheduled) = (0, Vec::new(), Vec::new());
        for need in &self.needs {
            let own = self.protected_bytes(need, Protection::Promised)?;
            let bytes = self
                .protected_bytes(need, Protection::Backlog)?
                .saturating_sub(own);
            promised += own;
            match need.queue.topic.as_str() {
                _ if bytes == 0 => {}
                SCHEDULE_TOPIC => scheduled.push(self.backlog_of(need, bytes)?),
                _ => parts.push(self.backlog_of(need, bytes)?),
            }
        }
        for all in by_topic(scheduled) {
            parts.extend(split_off_retries(&self.node.machine.state(), all));
        }
        Ok(Backlogs::new(promised, by_topic(parts)))
    }

    /// Returns the protected messages that lie before the address `until` and have no copy after it.
    pub(super) fn moves(
        &self,
        until: u64,
        protection: Protection,
    ) -> Result<Vec<Move>, StoreError> {
        let (machine, mut moves) = (&*self.node.machine, Vec::new());
        for need in &self.needs {
            let (number, mut protected) = (need.queue.number, protection.on(need).peekable());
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

    /// Whether `bytes` are at most a share of the log before a roll point.
    fn is_cheap(&self, bytes: u64, roll: RollPoint, percent: u64) -> bool {
        is_within(bytes, percent, self.log_bytes(roll.physical_offset))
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
    let protection = match pressure {
        Pressure::None | Pressure::AboveMaxUsed => Protection::Retained,
        Pressure::Lossless => Protection::Unexpired,
        Pressure::Early | Pressure::Forced => Protection::Backlog,
    };
    let planner = Planner::new(expiry, timers)?;
    let all = planner.moves(last.physical_offset, protection)?;
    let (until, moves) = match all.is_empty() {
        true => (last, Vec::new()),
        false => (first, planner.moves(first.physical_offset, protection)?),
    };
    let plan = Plan {
        until,
        bytes: planner.packed_bytes(&moves)?,
        moves,
    };
    let log_bytes = planner.log_bytes(u64::MAX);
    let is_cheap = |bytes, percent| planner.is_cheap(bytes, first, percent);
    let pays = match pressure {
        _ if plan.moves.is_empty() => true,
        // `Headroom` asks for an early copy only if the copy is worth making.
        Pressure::Early => true,
        Pressure::Lossless => {
            is_cheap(plan.bytes, MOVED_PERCENT_MAX)
                || is_within(
                    planner.all_protected_bytes(protection)?,
                    COPIED_PERCENT_MAX,
                    log_bytes,
                )
        }
        Pressure::Forced => {
            let backlogs = planner.backlogs()?;
            // The largest backlog may lie behind the ones that are copied now.
            backlogs.is_worth_copying(log_bytes) || is_cheap(plan.bytes, MOVED_PERCENT_MAX)
        }
        Pressure::None | Pressure::AboveMaxUsed => {
            let percent = match pressure {
                Pressure::AboveMaxUsed => COPIED_PERCENT_MAX,
                _ => MOVED_PERCENT_MAX,
            };
            is_cheap(plan.bytes, percent)
                || planner.is_cheap(planner.packed_bytes(&all)?, last, percent)
        }
    };
    Ok(pays.then_some(plan))
}
