//! Which messages of a queue are left, from feature level 12 on: a floor hides the oldest, and packs let others outlive their
//! segments.
//!
//! A pack is a copy of consecutive messages of one queue, in a later entry of the log. They keep their offsets, times and
//! addresses; only the *location* of their bytes changes. The state has a row for each pack. The units of their messages are
//! in the consume queue, under [`PACKED_QUEUE`]. The packs of a queue never overlap, and may have holes between them.

mod command;

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::BufMut;

pub use self::command::{Keep, PackedMessage, QueueName};
use crate::State;
use crate::apply::{Entry, record_destination};
use crate::codec::{DecodeError, Reader, put_length};
use crate::limits::{PACKS_MAX, QUEUE_OFFSET_MAX};
use crate::output::{Appended, Output, Reject};

/// The number of the queue that has the units of all packs, in the order of the log. No topic gets it (invariant Q3).
pub const PACKED_QUEUE: u32 = u32::MAX;
/// Units of a message there: one with its tags code, and one with its address.
pub(crate) const UNITS_PER_MESSAGE: u64 = 2;
const ROW_BYTES: usize = 64;

/// The row of a pack.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Pack {
    /// Queue offset of the first message.
    pub first: u64,
    /// Queue offset after the last one.
    pub end: u64,
    /// Offset of the first message in [`PACKED_QUEUE`].
    pub unit: u64,
    /// An address within its entry.
    pub location: u64,
    /// The lowest and the highest address that its messages may have.
    pub addresses: (u64, u64),
    /// The same for their store times. Unit: ms since 1970.
    pub times_ms: (u64, u64),
}

/// What is recorded of one queue.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KeptQueue {
    /// Messages below this offset are deleted.
    pub floor: u64,
    /// In the order of their offsets.
    pub packs: Vec<Pack>,
}

/// Floors and packs, by the number of their queue.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Kept {
    queues: BTreeMap<u32, KeptQueue>,
    next_unit: u64,
    pack_count: usize,
}

/// A message that was copied into a pack.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Packed {
    /// Its unit in its own queue.
    pub original: Appended,
    /// Its first offset in [`PACKED_QUEUE`].
    pub unit: u64,
    /// Where the copy of its record is in the log.
    pub location: u64,
}

/// The effects of entries on [`Kept`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KeptOutput {
    pub messages: Vec<Packed>,
    /// Numbers of the queues whose floor or packs have changed.
    pub queues: Vec<u32>,
}

impl Kept {
    pub fn get(&self, queue: u32) -> Option<&KeptQueue> {
        self.queues.get(&queue)
    }

    pub fn iter(&self) -> impl Iterator<Item = (u32, &KeptQueue)> {
        self.queues.iter().map(|(number, queue)| (*number, queue))
    }

    /// The next offset of [`PACKED_QUEUE`].
    pub fn next_unit(&self) -> u64 {
        self.next_unit
    }

    pub fn has_packs(&self) -> bool {
        self.pack_count > 0
    }

    /// Returns those of these offsets that are in no pack at or behind a location.
    pub fn unpacked(&self, queue: u32, offsets: Range<u64>, location: u64) -> Vec<Range<u64>> {
        let (mut gaps, mut from) = (Vec::new(), offsets.start);
        let packs = self.get(queue).map_or(&[][..], |queue| &queue.packs);
        let packs = packs[packs.partition_point(|pack| pack.end <= from)..].iter();
        for pack in packs
            .take_while(|pack| pack.first < offsets.end)
            .filter(|pack| pack.location >= location)
        {
            gaps.extend((from < pack.first).then_some(from..pack.first));
            from = from.max(pack.end);
        }
        gaps.extend((from < offsets.end).then_some(from..offsets.end));
        gaps
    }

    fn change(&mut self, number: u32, out: &mut Output, change: impl FnOnce(&mut KeptQueue)) {
        let queue = self.queues.entry(number).or_default();
        self.pack_count -= queue.packs.len();
        change(queue);
        self.pack_count += queue.packs.len();
        if *queue == KeptQueue::default() {
            self.queues.remove(&number);
        }
        out.kept.queues.push(number);
    }

    pub(crate) fn remove_queue(&mut self, number: u32) {
        let removed = self.queues.remove(&number);
        self.pack_count -= removed.map_or(0, |queue| queue.packs.len());
    }

    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        out.put_u64_le(self.next_unit);
        put_length(out, self.queues.len());
        for (number, queue) in &self.queues {
            out.put_u32_le(*number);
            out.put_u64_le(queue.floor);
            put_length(out, queue.packs.len());
            for pack in &queue.packs {
                let ((lowest, highest), (oldest_ms, newest_ms)) = (pack.addresses, pack.times_ms);
                let row = [
                    pack.first,
                    pack.end,
                    pack.unit,
                    pack.location,
                    lowest,
                    highest,
                    oldest_ms,
                    newest_ms,
                ];
                row.into_iter().for_each(|field| out.put_u64_le(field));
            }
        }
    }

    pub(crate) fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let illegal = |field, value| DecodeError::IllegalValue { field, value };
        let mut kept = Self {
            next_unit: reader.u64()?,
            ..Self::default()
        };
        if kept.next_unit > QUEUE_OFFSET_MAX {
            return Err(illegal("next unit of packs", kept.next_unit));
        }
        for _ in 0..reader.count(16)? {
            let (number, floor, mut packs) = (reader.u32()?, reader.u64()?, Vec::<Pack>::new());
            for _ in 0..reader.count(ROW_BYTES)? {
                let pack = Pack {
                    first: reader.u64()?,
                    end: reader.u64()?,
                    unit: reader.u64()?,
                    location: reader.u64()?,
                    addresses: (reader.u64()?, reader.u64()?),
                    times_ms: (reader.u64()?, reader.u64()?),
                };
                let room = kept.next_unit.saturating_sub(pack.unit) / UNITS_PER_MESSAGE;
                let follows = packs.last().is_none_or(|last| last.end <= pack.first);
                if !follows || !(1..=room).contains(&pack.end.saturating_sub(pack.first)) {
                    return Err(illegal("first offset of a pack", pack.first));
                }
                packs.push(pack);
            }
            if kept
                .queues
                .last_key_value()
                .is_some_and(|(last, _)| *last >= number)
            {
                return Err(illegal("number of a queue with packs", number.into()));
            }
            kept.pack_count += packs.len();
            kept.queues.insert(number, KeptQueue { floor, packs });
        }
        Ok(kept)
    }
}

impl KeptQueue {
    /// Puts a pack in the place of all earlier copies of its messages.
    fn insert(&mut self, new: Pack) {
        let from = self.packs.partition_point(|pack| pack.end <= new.first);
        let to = self.packs.partition_point(|pack| pack.first < new.end);
        let covered = &self.packs[from..to];
        let before = covered
            .first()
            .filter(|old| old.first < new.first)
            .map(|old| Pack {
                end: new.first,
                addresses: (old.addresses.0, new.addresses.0.saturating_sub(1)),
                ..*old
            });
        let after = covered
            .last()
            .filter(|old| old.end > new.end)
            .map(|old| Pack {
                first: new.end,
                unit: old.unit + (new.end - old.first) * UNITS_PER_MESSAGE,
                addresses: (new.addresses.1.saturating_add(1), old.addresses.1),
                ..*old
            });
        self.packs
            .splice(from..to, [before, Some(new), after].into_iter().flatten());
    }
}

impl State {
    pub(crate) fn keep(
        &mut self,
        command: Keep,
        entry: &Entry<'_>,
        out: &mut Output,
    ) -> Result<(), Reject> {
        match command {
            Keep::Pack {
                queue,
                first,
                messages,
            } => return self.pack(&queue, first, &messages, entry, out),
            Keep::RaiseFloors(floors) => {
                for (queue, floor) in floors {
                    // A topic that was deleted meanwhile must not hold up the others.
                    let floor = floor.min(self.end_of(&queue).unwrap_or(0));
                    self.kept.change(queue.number, out, |kept| {
                        kept.floor = kept.floor.max(floor);
                        kept.packs.retain(|pack| pack.end > floor);
                    });
                }
            }
            Keep::Forget { before } => {
                let is_purged = |pack: &Pack| pack.location < before;
                let queues = self
                    .kept
                    .iter()
                    .filter(|(_, queue)| queue.packs.iter().any(is_purged));
                for number in Vec::from_iter(queues.map(|(number, _)| number)) {
                    self.kept.change(number, out, |kept| {
                        kept.packs.retain(|pack| !is_purged(pack))
                    });
                }
            }
        }
        Ok(())
    }

    /// The next offset of a queue, unless another one has its name by now.
    fn end_of(&self, queue: &QueueName) -> Option<u64> {
        let found = self.topics.queue_or_lite(&queue.topic, queue.queue_id)?;
        (found.number == queue.number).then_some(found.next_offset)
    }

    fn pack(
        &mut self,
        queue: &QueueName,
        first: u64,
        messages: &[PackedMessage],
        entry: &Entry<'_>,
        out: &mut Output,
    ) -> Result<(), Reject> {
        let queue_end = self.end_of(queue).ok_or(Reject::TopicNotExist)?;
        let end = first.saturating_add(messages.len() as u64);
        let (Some(oldest), Some(newest), true) =
            (messages.first(), messages.last(), end <= queue_end)
        else {
            return Err(Reject::InvalidCommand);
        };
        if messages
            .iter()
            .any(|message| record_destination(&message.record).is_none())
        {
            return Err(Reject::MalformedRecord);
        }
        if self.kept.pack_count >= PACKS_MAX {
            return Err(Reject::LimitReached);
        }
        let times = messages.iter().map(|message| message.stored_ms);
        let pack = Pack {
            first,
            end,
            unit: self.kept.next_unit,
            location: entry.physical_offset,
            addresses: (oldest.address, newest.address),
            times_ms: (times.clone().min().unwrap_or(0), times.max().unwrap_or(0)),
        };
        for (queue_offset, message) in (first..).zip(messages) {
            out.kept.messages.push(Packed {
                original: Appended {
                    queue: queue.number,
                    queue_offset,
                    physical_offset: message.address,
                    // Fits: a record is part of a command's body, whose length is a u32.
                    size: message.record.len() as u32,
                    tags_code: message.tags_code,
                    store_timestamp_ms: message.stored_ms,
                },
                unit: self.kept.next_unit,
                location: entry.address_of(&message.record),
            });
            self.kept.next_unit += UNITS_PER_MESSAGE;
        }
        self.kept
            .change(queue.number, out, |kept| kept.insert(pack));
        Ok(())
    }
}
