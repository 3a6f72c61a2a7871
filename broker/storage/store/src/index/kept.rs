//! Makes a queue begin at its floor, and continues it backwards with the messages in packs.
//!
//! A pack is a later copy of messages in the log. Their units are in the queue [`PACKED`], so they are written, merged and
//! purged like all others. Readers get the addresses at which the messages were first stored, so X2 holds for them too.

use std::ops::Range;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, PoisonError};

use super::times::Wanted;
use super::{IndexUnit, QueueIndex, QueueNo};
use crate::error::StoreError;

/// The queue of packed messages. Each has two units with its location: one with its tags code, and one with its address in
/// that field.
pub const PACKED: QueueNo = QueueNo::MAX;
const UNITS_PER_MESSAGE: u64 = 2;

/// Consecutive messages of a queue that are in [`PACKED`].
#[derive(Debug, Clone)]
pub struct Pack {
    offsets: Range<u64>,
    unit: u64,
    addresses: (u64, u64),
    times_ms: (u64, u64),
}

impl Pack {
    /// `unit` is the offset of the first message in [`PACKED`]. The pairs are the lowest and the highest address and store
    /// time that the messages may have.
    pub fn new(
        offsets: Range<u64>,
        unit: u64,
        addresses: (u64, u64),
        times_ms: (u64, u64),
    ) -> Self {
        Self {
            offsets,
            unit,
            addresses,
            times_ms,
        }
    }
}

/// The floor and the packs of a queue. It is replaced when they change.
#[derive(Debug)]
pub(crate) struct Kept {
    pub(super) floor: u64,
    /// In order, and without overlaps.
    packs: Vec<Pack>,
    /// The first offset, after the first offsets of the queue's own units and of [`PACKED`] from which it was found.
    first: Mutex<Option<((u64, u64), u64)>>,
}

impl Kept {
    pub(super) fn has_packs(&self) -> bool {
        !self.packs.is_empty()
    }

    /// Returns the packs that have some of these offsets.
    fn within(&self, offsets: &Range<u64>) -> &[Pack] {
        let from = self
            .packs
            .partition_point(|pack| pack.offsets.end <= offsets.start);
        let to = self
            .packs
            .partition_point(|pack| pack.offsets.start < offsets.end);
        &self.packs[from..to.max(from)]
    }
}

/// A packed message: its unit as it was stored, and its location.
type Located = (IndexUnit, u64);

impl QueueIndex {
    /// Adds the units of a message that was copied to a location. `unit` is the next offset of [`PACKED`].
    pub fn append_packed(&self, messages: impl Iterator<Item = (u64, IndexUnit, u64)>) {
        let mut inner = self.write_lock();
        for (unit, original, location) in messages {
            let tagged = IndexUnit {
                physical_offset: location,
                ..original
            };
            let tags_code = original.physical_offset.cast_signed();
            inner.append(PACKED, unit, tagged);
            inner.append(
                PACKED,
                unit + 1,
                IndexUnit {
                    tags_code,
                    ..tagged
                },
            );
        }
    }

    /// Replaces the floor and the packs of a queue. They are not stored with the index.
    pub fn set_kept(&self, queue: QueueNo, floor: u64, packs: Vec<Pack>) {
        let mut inner = self.write_lock();
        if floor == 0 && packs.is_empty() {
            inner.kept.remove(&queue);
        } else {
            let first = Mutex::default();
            inner.kept.insert(
                queue,
                Arc::new(Kept {
                    floor,
                    packs,
                    first,
                }),
            );
        }
        self.kept_version.fetch_add(1, Ordering::Release);
    }

    pub(super) fn kept(&self, queue: QueueNo) -> Option<Arc<Kept>> {
        let has_any = self.kept_version() > 0;
        has_any.then(|| self.read_lock().kept.get(&queue).cloned())?
    }

    /// Returns the first offset of a queue whose own units begin at `own`. Packs behind a hole do not count (X1).
    pub(super) fn first_kept(&self, kept: &Kept, own: u64) -> u64 {
        if own <= kept.floor || !kept.has_packs() {
            return own.max(kept.floor);
        }
        let packed = self.own_bounds(PACKED).0;
        let mut known = kept.first.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, first)) = known.filter(|(basis, _)| *basis == (own, packed)) {
            return first;
        }
        let mut first = own;
        for pack in kept.within(&(0..own)).iter().rev() {
            if pack.offsets.end < first || pack.unit < packed {
                break;
            }
            first = pack.offsets.start.max(kept.floor);
        }
        *known = Some(((own, packed), first));
        first
    }

    /// Like [`Self::read`], for a queue with a floor or packs.
    pub(super) fn read_kept(
        &self,
        queue: QueueNo,
        from: u64,
        units_max: usize,
    ) -> Result<Vec<IndexUnit>, StoreError> {
        loop {
            let basis = self.read_lock().min_physical;
            let kept = self.kept(queue);
            let (own, end) = self.own_bounds(queue);
            if from < kept.as_ref().map_or(own, |kept| self.first_kept(kept, own)) {
                return Ok(Vec::new());
            }
            let to = end.min(from.saturating_add(units_max as u64));
            let mut units = Vec::new();
            if let Some(kept) = kept.filter(|_| from < own) {
                units.extend(
                    self.packed(&kept, from..to.min(own))?
                        .into_iter()
                        .map(|(unit, _)| unit),
                );
            }
            let next = from + units.len() as u64;
            if (own..to).contains(&next) {
                units.extend(self.read_own(queue, next, (to - next) as usize)?);
            }
            // Otherwise a purge has come between, and the messages may be in a pack by now.
            if basis == self.read_lock().min_physical {
                return Ok(units);
            }
        }
    }

    /// Reads the units of these offsets from the packs, up to the first that none has.
    fn packed(&self, kept: &Kept, offsets: Range<u64>) -> Result<Vec<Located>, StoreError> {
        let mut found = Vec::new();
        for pack in kept.within(&offsets) {
            let from = offsets.start + found.len() as u64;
            if !pack.offsets.contains(&from) {
                break;
            }
            found.extend(self.in_pack(pack, from..offsets.end.min(pack.offsets.end))?);
        }
        Ok(found)
    }

    fn in_pack(&self, pack: &Pack, offsets: Range<u64>) -> Result<Vec<Located>, StoreError> {
        let from = pack.unit + (offsets.start - pack.offsets.start) * UNITS_PER_MESSAGE;
        let count = offsets.end.saturating_sub(offsets.start) * UNITS_PER_MESSAGE;
        let units = self.read_own(PACKED, from, count as usize)?;
        let located = |[tagged, addressed]: &[IndexUnit; 2]| {
            let physical_offset = addressed.tags_code.cast_unsigned();
            (
                IndexUnit {
                    physical_offset,
                    ..*tagged
                },
                tagged.physical_offset,
            )
        };
        Ok(units.as_chunks().0.iter().map(located).collect())
    }

    /// Returns where the copies of these messages are in the log, up to the first that has none.
    pub fn locations(&self, queue: QueueNo, offsets: Range<u64>) -> Result<Vec<u64>, StoreError> {
        let found = self
            .kept(queue)
            .map(|kept| self.packed(&kept, offsets))
            .transpose()?;
        Ok(found
            .into_iter()
            .flatten()
            .map(|(_, location)| location)
            .collect())
    }

    /// Returns the offsets below `first`, the first one of the queue, that are still in packs. A hole cuts them off.
    pub fn islands(&self, queue: QueueNo, first: u64) -> Vec<Range<u64>> {
        let Some(kept) = self.kept(queue).filter(|kept| kept.has_packs()) else {
            return Vec::new();
        };
        let packed = self.own_bounds(PACKED).0;
        let packs = kept
            .within(&(kept.floor..first))
            .iter()
            .filter(|pack| pack.unit >= packed);
        packs
            .map(|pack| pack.offsets.start.max(kept.floor)..pack.offsets.end.min(first))
            .collect()
    }

    /// Like [`Self::read`], but also in [`Self::islands`].
    pub fn read_anywhere(
        &self,
        queue: QueueNo,
        from: u64,
        units_max: usize,
    ) -> Result<Vec<IndexUnit>, StoreError> {
        loop {
            let (version, units) = (self.kept_version(), self.read(queue, from, units_max)?);
            let Some(kept) = self
                .kept(queue)
                .filter(|kept| units.is_empty() && from >= kept.floor)
            else {
                return Ok(units);
            };
            let found = self.packed(&kept, from..from.saturating_add(units_max as u64))?;
            // Otherwise the pack may have been replaced and purged meanwhile.
            if !found.is_empty() || version == self.kept_version() {
                return Ok(found.into_iter().map(|(unit, _)| unit).collect());
            }
        }
    }

    /// Changes whenever the floor or the packs of a queue do.
    pub fn kept_version(&self) -> u64 {
        self.kept_version.load(Ordering::Acquire)
    }

    /// Returns the queue offset of the message with this address, and where its copy is in the log. Every queue with packs
    /// may have it, so the one that had the last message is searched first.
    pub fn locate(&self, address: u64) -> Result<Option<(u64, u64)>, StoreError> {
        let last = self.last_located.load(Ordering::Relaxed);
        if let Some(kept) = self.kept(last)
            && let Some(found) = self.locate_in(&kept, address)?
        {
            return Ok(Some(found));
        }
        let others = {
            let inner = self.read_lock();
            let with_packs = inner
                .kept
                .iter()
                .filter(|(queue, kept)| **queue != last && kept.has_packs());
            Vec::from_iter(with_packs.map(|(queue, kept)| (*queue, Arc::clone(kept))))
        };
        for (queue, kept) in others {
            if let Some(found) = self.locate_in(&kept, address)? {
                self.last_located.store(queue, Ordering::Relaxed);
                return Ok(Some(found));
            }
        }
        Ok(None)
    }

    fn locate_in(&self, kept: &Kept, address: u64) -> Result<Option<(u64, u64)>, StoreError> {
        let at = kept
            .packs
            .partition_point(|pack| pack.addresses.1 < address);
        let Some(pack) = kept
            .packs
            .get(at)
            .filter(|pack| pack.addresses.0 <= address)
        else {
            return Ok(None);
        };
        let mut offsets = pack.offsets.start.max(kept.floor)..pack.offsets.end;
        while !offsets.is_empty() {
            let middle = offsets.start.midpoint(offsets.end - 1);
            match self.in_pack(pack, middle..middle + 1)?.pop() {
                Some((unit, _)) if unit.physical_offset < address => offsets.start = middle + 1,
                Some((unit, _)) if unit.physical_offset > address => offsets.end = middle,
                found => return Ok(found.map(|(_, location)| (middle, location))),
            }
        }
        Ok(None)
    }

    /// Searches the packed messages with these offsets by time.
    pub(super) fn find_packed(
        &self,
        queue: QueueNo,
        offsets: &Range<u64>,
        wanted: Wanted,
    ) -> Result<Option<u64>, StoreError> {
        let Some(kept) = self.kept(queue).filter(|_| !offsets.is_empty()) else {
            return Ok(None);
        };
        let packs = kept
            .within(offsets)
            .iter()
            .filter(|pack| wanted.may_be_within(pack.times_ms));
        let found = wanted.among(packs, |pack| {
            let units = self.in_pack(pack, pack.offsets.clone());
            let units = units.map(|units| Vec::from_iter(units.into_iter().map(|(unit, _)| unit)));
            units
                .map(|units| wanted.find(&units, pack.offsets.start, offsets.clone()))
                .transpose()
        });
        found.transpose()
    }
}
