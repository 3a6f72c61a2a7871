//! Copies messages to the end of the log, in packs. Any member makes packs of its own data, and the leader stores them.

use std::{
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use futures::future::try_join_all;
use raftmq_host::process::blocking;
use raftmq_node::{
    Node,
    error::{Cause, Error},
    local::log_peers::StorePack,
    records::read_records,
};
use raftmq_replica::{disk_guard::room, machine::Machine};
use raftmq_state::{
    Command, Reject, Reply,
    kept::{Keep, PackedMessage, QueueName},
};
use raftmq_store::{CommitLog, StoreError, index::IndexUnit};
use tokio::{
    sync::Mutex,
    time::{Instant, sleep},
};

use super::pack_room::{self, Shortage};

/// A pack ends when it has reached this size, or an eighth of a segment. Unit: bytes.
const PACK_BYTES: u64 = 1 << 20;
const SEGMENT_PART: u64 = 8;
/// Packs that are on their way at a time, and how many full ones may be among them.
const PACKS_AT_A_TIME: usize = 64;
const FULL_PACKS_AT_A_TIME: u64 = 2;
/// Sends wait behind packs. So unless the disk is short of space, a step ends at this size, and a pause follows. Unit: bytes.
const PACED_BYTES: u64 = 256 << 10;
/// The pause lasts this many times as long as the step.
const PAUSE_FACTOR: u32 = 4;
const PAUSE_MAX: Duration = Duration::from_millis(100);
const UNITS_AT_A_TIME: u64 = 256;
/// Timeout for the leader's answer, which comes after a commit.
const STORE_TIMEOUT: Duration = Duration::from_secs(8);

/// On a small volume, segments are smaller than what is configured.
fn full_pack_bytes(log: &CommitLog) -> u64 {
    PACK_BYTES.min(log.config().segment_bytes / SEGMENT_PART)
}

/// Returns the room that packing takes besides the packs: a step on its way, which may have a pack too many, and what it leaves.
pub(super) fn working_room(log: &CommitLog) -> u64 {
    (2 * FULL_PACKS_AT_A_TIME + 1) * full_pack_bytes(log)
}

/// Messages of a queue that have to move.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Move {
    pub(super) queue: QueueName,
    pub(super) offsets: Range<u64>,
    /// Later messages up to this offset may fill the last pack, so that a slow queue does not get one for each segment.
    pub(super) reach: u64,
}

/// Stores packs, each once, although members with equal disks make the same ones at the same time.
#[derive(Debug)]
pub(super) struct Packer {
    node: Arc<Node>,
    /// By the number of a queue.
    turns: [Mutex<()>; PACKS_AT_A_TIME],
    has_refused: AtomicBool,
}

impl Packer {
    pub(super) fn new(node: Arc<Node>) -> Self {
        let turns = std::array::from_fn(|_| Mutex::default());
        Self {
            node,
            turns,
            has_refused: AtomicBool::default(),
        }
    }

    /// Returns whether this leader has lacked the room for a pack since the last call.
    pub(super) fn take_refusal(&self) -> bool {
        self.has_refused.swap(false, Ordering::Relaxed)
    }

    /// Has these messages stored behind a location. Returns how many entries this member must have applied to see them there.
    pub(super) async fn carry_out(
        &self,
        mut moves: Vec<Move>,
        location: u64,
        is_urgent: bool,
    ) -> Result<u64, Error> {
        let log = self.node.machine.log();
        let segment_bytes = log.config().segment_bytes;
        // Later messages must not take the room of those that have to move.
        let is_tight = room(log) < 2 * segment_bytes + log.space().headroom();
        let filling = if is_tight {
            0
        } else {
            segment_bytes / SEGMENT_PART
        };
        let limits = (full_pack_bytes(log), filling / moves.len().max(1) as u64);
        let mut applied = 0;
        moves.reverse();
        while !moves.is_empty() {
            let machine = Arc::clone(&self.node.machine);
            let (began, is_paced) = (Instant::now(), !is_urgent && self.has_room());
            let mut step_bytes = FULL_PACKS_AT_A_TIME * limits.0;
            if is_paced {
                step_bytes = step_bytes.min(PACED_BYTES);
            }
            let made = blocking(move || {
                next_packs(&machine, &mut moves, limits, step_bytes, location)
                    .map(|packs| (packs, moves))
            });
            let packs;
            (packs, moves) = made
                .await
                .map_err(|error| Error::new(Cause::ShuttingDown, error.to_string()))??;
            let stored = try_join_all(packs.iter().map(|pack| self.store_at_leader(pack))).await?;
            applied = stored.into_iter().fold(applied, u64::max);
            if is_paced && !moves.is_empty() {
                sleep(PAUSE_MAX.min(PAUSE_FACTOR * began.elapsed())).await;
            }
        }
        Ok(applied)
    }

    /// Whether the disk is below every usage at which retention hurries.
    fn has_room(&self) -> bool {
        let retention = &self.node.config().retention;
        let limit = retention.max_used_ratio.min(retention.clean_forcibly_ratio);
        self.node.disk.used_percent() <= limit
    }

    /// Returns the leader, unless that is this node or unknown.
    fn other_leader(&self) -> Option<u64> {
        let role = self.node.consensus.role_now();
        role.leader.as_ref().map(|(id, _)| *id)
    }

    /// Checks that the leader and a quorum have room for packs of this size, from the log before `location`.
    pub(super) async fn check_room(&self, bytes: u64, location: u64) -> Result<(), Error> {
        let (node, leader) = (&*self.node, self.other_leader());
        let spare = full_pack_bytes(node.machine.log()) * FULL_PACKS_AT_A_TIME;
        let checked = match leader {
            Some(leader) => pack_room::check_at(node, (leader, location), bytes, spare).await,
            None => pack_room::check(node, location, bytes, spare).await,
        };
        checked.map_err(|shortage| match shortage {
            Shortage::Leader => {
                self.has_refused
                    .fetch_or(node.is_serving(), Ordering::Relaxed);
                let text = "the leader has no room for the copies; free some space, or let the consumers catch up";
                Error::new(Cause::DiskFull, text)
            }
            Shortage::Quorum => {
                let text = "too few voters have room for their copies";
                Error::new(Cause::NoRoomForMessages, text)
            }
        })
    }

    async fn store_at_leader(&self, pack: &StorePack) -> Result<u64, Error> {
        match self.other_leader() {
            Some(leader) => {
                self.node
                    .log_peers
                    .store_pack(leader, pack, Instant::now() + STORE_TIMEOUT)
                    .await
            }
            None => self.store(pack).await,
        }
    }

    pub(super) async fn store(&self, pack: &StorePack) -> Result<u64, Error> {
        let node = &self.node;
        let command = Command::decode(&pack.command).ok();
        let Some(command @ Command::Keep(Keep::Pack { queue, first, .. })) = &command else {
            return Err(Error::new(Cause::InvalidArgument, "this is no pack"));
        };
        let _turn = self.turns[queue.number as usize % PACKS_AT_A_TIME]
            .lock()
            .await;
        if !node.is_serving() {
            return Err(node.why_no_leader());
        }
        let (unpacked, applied) = {
            let state = node.machine.state();
            // A member whose disk is full may not have received the floor.
            let floor = state.kept.get(queue.number).map_or(0, |kept| kept.floor);
            let needed = floor.max(*first)..pack.needed_end;
            let unpacked = state.kept.unpacked(queue.number, needed, pack.location);
            (unpacked, state.applied_index())
        };
        if unpacked.is_empty() {
            return Ok(applied);
        }
        self.check_room(pack.command.len() as u64, pack.location)
            .await?;
        let stored = node.proposer.propose_entry(command.encode()).await?;
        match stored.reply {
            // The messages of a deleted topic are not needed.
            Reply::Rejected { reason } if reason != Reject::TopicNotExist => {
                Err(Error::rejected(reason, &queue.topic))
            }
            _ => Ok(stored.index + 1),
        }
    }
}

/// Takes the next packs from the end of `moves`, until they have `step_bytes`. A pack is full at the first size of the
/// pair, and filled up to the second.
fn next_packs(
    machine: &Machine,
    moves: &mut Vec<Move>,
    (full_bytes, filled_bytes): (u64, u64),
    step_bytes: u64,
    location: u64,
) -> Result<Vec<StorePack>, Error> {
    let (mut packs, mut all_bytes) = (Vec::new(), 0);
    while packs.len() < PACKS_AT_A_TIME
        && all_bytes < step_bytes
        && let Some(next) = moves.last_mut()
    {
        // Members with equal disks copy at the same time. One that repeated the work of another would purge late.
        let (number, offsets) = (next.queue.number, next.offsets.clone());
        let unpacked = machine.state().kept.unpacked(number, offsets, location);
        next.offsets.start = unpacked.first().map_or(next.offsets.end, |gap| gap.start);
        let messages = read(machine, next, (full_bytes, filled_bytes.min(full_bytes)))?;
        let (queue, first) = (next.queue.clone(), next.offsets.start);
        next.offsets.start = next.offsets.end.min(first + messages.len() as u64);
        let needed_end = next.offsets.start;
        // Without messages, the queue has been deleted, emptied or copied meanwhile.
        if next.offsets.is_empty() || messages.is_empty() {
            moves.pop();
        }
        if !messages.is_empty() {
            let command = Command::Keep(Keep::Pack {
                queue,
                first,
                messages,
            })
            .encode();
            all_bytes += command.len() as u64;
            packs.push(StorePack::new(
                Bytes::copy_from_slice(command.as_bytes()),
                needed_end,
                location,
            ));
        }
    }
    Ok(packs)
}

fn read(
    machine: &Machine,
    next: &mut Move,
    (full_bytes, filled_bytes): (u64, u64),
) -> Result<Vec<PackedMessage>, StoreError> {
    let (index, queue) = (machine.index(), next.queue.number);
    if index
        .read_anywhere(queue, next.offsets.start, 1)?
        .is_empty()
    {
        // A floor has risen meanwhile.
        let floor = machine.state().kept.get(queue).map_or(0, |kept| kept.floor);
        next.offsets.start = next.offsets.start.max(floor);
    }
    let (mut chosen, mut bytes) = (Vec::new(), 0);
    while !next.offsets.is_empty() {
        let from = next.offsets.start + chosen.len() as u64;
        let units = index.read_anywhere(
            queue,
            from,
            next.reach.saturating_sub(from).min(UNITS_AT_A_TIME) as usize,
        )?;
        let fits = |(offset, unit): &(u64, IndexUnit)| {
            let before = bytes;
            bytes += u64::from(unit.size) + PackedMessage::HEAD_BYTES as u64;
            *offset == next.offsets.start
                || before < full_bytes && (*offset < next.offsets.end || bytes <= filled_bytes)
        };
        chosen.extend((from..).zip(units).take_while(fits));
        if next.offsets.start + (chosen.len() as u64) < from + UNITS_AT_A_TIME {
            break;
        }
    }
    let mut messages = Vec::with_capacity(chosen.len());
    read_records(machine, queue, &chosen, |_, unit, record| {
        messages.push(PackedMessage::new(
            unit.physical_offset,
            unit.tags_code,
            unit.store_timestamp_ms,
            record,
        ));
        Ok(())
    })?;
    Ok(messages)
}
