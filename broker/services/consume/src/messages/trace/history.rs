//! The pops, acknowledgements and commits of a group, as units of the key index. It is written and read here.
//!
//! A unit points to a command in the log. Its key is a group, a queue and a block of offsets; commits, which may move an
//! offset any distance, have a key without a block and are searched by halving.

use std::{net::SocketAddr, ops::Range};

use raftmq_state::{Command, Places, Pop, PopPart, consumption, store_timestamp_of};
use raftmq_store::{StoreError, keys::key_hash};

use crate::messages::finder::Finder;

/// Offsets that share a key.
const BLOCK: u64 = 32;
/// Most blocks under which one pop is indexed for the messages that its filter has skipped.
const BLOCKS_MAX: u64 = 1_024;
/// Longer bytes at an address are not a command. Unit: bytes.
const COMMAND_BYTES_MAX: usize = 16 << 20;
/// Most commands read for one block.
const COMMANDS_MAX: usize = 4_096;

/// A group, a topic and a queue id.
pub(super) type GroupQueue<'a> = (&'a str, &'a str, u32);

fn hash_of_moves((group, topic, queue_id): GroupQueue<'_>) -> u32 {
    key_hash(key_hash(queue_id, topic), group)
}

fn hash_of_block(of_moves: u32, block: u64) -> u32 {
    // The low half will do: an equal hash only costs a read. The factor spreads neighbours, and is odd.
    of_moves.wrapping_add((block as u32).wrapping_add(1).wrapping_mul(0x9E37_79B1))
}

fn span(places: Places) -> Range<u64> {
    places.base
        ..places
            .offsets()
            .last()
            .unwrap_or(places.base)
            .saturating_add(1)
}

/// Returns the offsets that a pop has taken or skipped.
fn covered(part: &PopPart) -> Range<u64> {
    let first = part.places.first().map(|places| places.base);
    part.expected.or(first).unwrap_or(part.next)..part.next
}

/// Calls `visit` with each hash under which a command is indexed.
pub(in crate::messages) fn visit_hashes(command: &Command, mut visit: impl FnMut(u32)) {
    let mut blocks = |queue, offsets: Range<u64>| {
        let (of_moves, end) = (hash_of_moves(queue), offsets.end.div_ceil(BLOCK));
        for block in (offsets.start / BLOCK).max(end.saturating_sub(BLOCKS_MAX))..end {
            visit(hash_of_block(of_moves, block));
        }
    };
    match command {
        Command::Pop(Pop::Take(take)) => {
            for part in &take.parts {
                blocks((&take.group, &part.topic, part.queue_id), covered(part));
            }
        }
        Command::Pop(Pop::Ack { group, acks }) => {
            for ack in acks {
                blocks((group, &ack.topic, ack.queue_id), span(ack.places));
            }
        }
        Command::Pop(Pop::Change(change)) => {
            let offsets = span(Places::one(change.queue_offset));
            blocks((&change.group, &change.topic, change.queue_id), offsets);
        }
        _ => {}
    }
    for (queue, _) in moves(command) {
        visit(hash_of_moves(queue));
    }
}

/// Returns the offsets that a command sets, other than by reading messages.
fn moves(command: &Command) -> Vec<(GroupQueue<'_>, u64)> {
    match command {
        Command::CommitOffsets { commits } => Vec::from_iter(
            commits
                .iter()
                .map(|one| ((&*one.group, &*one.topic, one.queue_id), one.offset)),
        ),
        Command::Pop(Pop::Take(take)) => {
            let first = take.parts.iter().filter(|part| part.expected.is_none());
            Vec::from_iter(first.map(|part| {
                (
                    (&*take.group, &*part.topic, part.queue_id),
                    covered(part).start,
                )
            }))
        }
        _ => Vec::new(),
    }
}

/// What a command has done with a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    Popped {
        invisible_ms: u32,
    },
    /// A pop has passed it by.
    Skipped,
    Extended {
        invisible_ms: u32,
    },
    Acknowledged,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Step {
    pub action: Action,
    /// Of the command.
    pub address: u64,
    /// Unit: ms since 1970.
    pub time_ms: u64,
    /// Of the last pop, if the log names it.
    pub consumer: Option<SocketAddr>,
}

/// The command that has moved a group's offset past a message.
#[derive(Debug, Clone, Copy)]
pub(super) struct Pass {
    /// Unit: ms since 1970.
    pub time_ms: u64,
    /// Whether it is the first pop of a group that begins at the end.
    pub is_start: bool,
}

impl Finder {
    /// Returns what a group's pops have done with the message at this offset and address, oldest first.
    pub(super) fn steps(
        &self,
        queue: GroupQueue<'_>,
        (offset, stored_at): (u64, u64),
    ) -> Result<Vec<Step>, StoreError> {
        let (hash, mut addresses) = (
            hash_of_block(hash_of_moves(queue), offset / BLOCK),
            Vec::new(),
        );
        while addresses.len() < COMMANDS_MAX {
            let older = self.before(hash, addresses.last().copied().unwrap_or(u64::MAX))?;
            if older.is_empty() {
                break;
            }
            addresses.extend(older);
        }
        addresses.dedup();
        // Earlier ones are about a deleted topic of the same name.
        addresses.retain(|address| *address > stored_at);
        // The pop time in the valid receipt, and its consumer. The log also has commands with other receipts, which were rejected.
        let (mut steps, mut receipt, mut consumer) = (Vec::new(), None, None);
        for address in addresses.into_iter().rev() {
            let Some((Command::Pop(pop), named)) = self.command_at(address)? else {
                continue;
            };
            let (action, time_ms) = match action_of(&pop, (queue, offset), receipt) {
                Some((action, Some(time_ms))) => (action, time_ms),
                Some((action, None)) => (action, self.time_at(address)?),
                None => continue,
            };
            if matches!(pop, Pop::Take(_)) {
                consumer = named;
            }
            let is_held = matches!(action, Action::Popped { .. } | Action::Extended { .. });
            receipt = match &pop {
                // An ordered message keeps its receipt.
                Pop::Change(change) => Some([change.popped_ms, time_ms]),
                _ => is_held.then_some([time_ms; 2]),
            };
            steps.push(Step {
                action,
                address,
                time_ms,
                consumer,
            });
        }
        Ok(steps)
    }

    /// Returns the commit with which a group's offset has passed the message at this offset and address.
    pub(super) fn pass(
        &self,
        queue: GroupQueue<'_>,
        (offset, address): (u64, u64),
    ) -> Result<Option<Pass>, StoreError> {
        let (mut low, mut high, mut found) =
            (address, self.node.machine.log().max_physical(), None);
        let mut middle = high;
        while low < high && !self.gives_up() {
            match self.last_move(queue, low..middle)? {
                Some((at, to, is_start)) if to > offset => {
                    (high, found) = (at, Some((at, is_start)))
                }
                _ => low = middle,
            }
            middle = low + high.saturating_sub(low).div_ceil(2);
        }
        let pass = |(at, is_start)| self.time_at(at).map(|time_ms| Pass { time_ms, is_start });
        found.map(pass).transpose()
    }

    /// Returns the address of the newest move among these, its offset, and whether it is a pop.
    fn last_move(
        &self,
        queue: GroupQueue<'_>,
        addresses: Range<u64>,
    ) -> Result<Option<(u64, u64, bool)>, StoreError> {
        for address in self.before(hash_of_moves(queue), addresses.end)? {
            if address < addresses.start {
                break;
            }
            if let Some((command, _)) = self.command_at(address)?
                && let Some((_, to)) = moves(&command).into_iter().rfind(|(of, _)| *of == queue)
            {
                return Ok(Some((address, to, matches!(command, Command::Pop(_)))));
            }
        }
        Ok(None)
    }

    fn before(&self, hash: u32, below: u64) -> Result<Vec<u64>, StoreError> {
        match &self.index {
            Some(index) if !self.gives_up() => index.before(hash, below, 0),
            _ => Ok(Vec::new()),
        }
    }

    /// Returns `None` if it is purged, or if the address is that of a message with the same hash.
    fn command_at(
        &self,
        address: u64,
    ) -> Result<Option<(Command, Option<SocketAddr>)>, StoreError> {
        let read = |bytes| match self.node.machine.log().read_bytes(address, bytes) {
            Err(StoreError::OutOfRange { .. }) => Ok(None),
            read => read.map(Some),
        };
        let bytes =
            read(consumption::HEAD_BYTES)?.and_then(|head| consumption::command_bytes(&head));
        let Some(bytes) = bytes.filter(|bytes| *bytes <= COMMAND_BYTES_MAX && !self.gives_up())
        else {
            return Ok(None);
        };
        Ok(read(bytes)?.and_then(|bytes| consumption::decode(&bytes).ok()))
    }

    /// Returns the store time of the entry with this address. Unit: ms since 1970.
    fn time_at(&self, address: u64) -> Result<u64, StoreError> {
        let (machine, log) = (&self.node.machine, self.node.machine.log());
        let (mut low, mut high) = (log.first_index(), machine.state().applied_index());
        while low < high {
            let middle = low + (high - low) / 2;
            match log.position_at(middle)?.end_physical <= address {
                true => low = middle + 1,
                false => high = middle,
            }
        }
        let entries = log.read(low, low + 1, 0)?;
        let time_ms = entries
            .first()
            .and_then(|entry| store_timestamp_of(&entry.payload).ok());
        Ok(time_ms.unwrap_or(0))
    }
}

/// Returns what a command does with a message, and the time if the command has one.
fn action_of(
    pop: &Pop,
    (queue, offset): (GroupQueue<'_>, u64),
    receipt: Option<[u64; 2]>,
) -> Option<(Action, Option<u64>)> {
    let has = |places: &Places| places.offsets().any(|one| one == offset);
    let is_valid = |popped_ms| receipt.is_some_and(|valid| valid.contains(&popped_ms));
    match pop {
        Pop::Take(take) => {
            let mut parts = take.parts.iter();
            let part = parts.find(|part| (&*take.group, &*part.topic, part.queue_id) == queue)?;
            let action = match part.places.iter().any(has) {
                true => Action::Popped {
                    invisible_ms: take.invisible_ms,
                },
                // An ordered batch is repeated without what was acknowledged.
                false if covered(part).contains(&offset) && receipt.is_none() => Action::Skipped,
                false => return None,
            };
            Some((action, Some(take.popped_ms)))
        }
        Pop::Ack { group, acks } => {
            let mut own = acks
                .iter()
                .filter(|ack| (&**group, &*ack.topic, ack.queue_id) == queue);
            own.any(|ack| has(&ack.places) && is_valid(ack.popped_ms))
                .then_some((Action::Acknowledged, None))
        }
        Pop::Change(change) => {
            let place = (
                (&*change.group, &*change.topic, change.queue_id),
                change.queue_offset,
            );
            let action = Action::Extended {
                invisible_ms: change.invisible_ms,
            };
            (place == (queue, offset) && is_valid(change.popped_ms))
                .then_some((action, Some(change.popped_again_ms)))
        }
        Pop::Retry(_) => None,
    }
}
