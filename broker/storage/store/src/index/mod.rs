//! The consume queue: (queue, queue offset) -> (physical offset, size, tags code, store timestamp) of
//! every message. It is derived from the log and never on the acknowledge path.
//!
//! Units of newly applied messages live in memory. At a checkpoint the memory part is frozen and
//! written as one immutable run file, sorted by queue, so that 100k queues do not need a file each. In
//! the background, eight neighbouring runs of a level are merged into one of the next. A checkpoint
//! stores the manifest, which names its runs; a restart opens those and applies the log from the
//! checkpoint on.
//!
//! A damaged run is reported as [`StoreError::Corrupt`] when it is opened (header, directory) or when
//! the damage is read (units). Nothing is lost: the damaged file is deleted
//! ([`QueueIndex::delete_damaged`]), and the next start, which misses it, rebuilds the index from the
//! log.
//!
//! Invariants:
//! - X1: the units of a queue are dense.
//! - X2: physical offsets never fall from unit to unit of a queue, so purged units come first.
//! - X3: a run file is not deleted while a checkpoint from which a restart may begin names it.
//! - X4: the index has one lock, never held during disk access.

mod check;
mod format;
mod inner;
mod kept;
mod manifest;
mod memory;
pub(crate) mod merge;
mod run;
mod times;
mod view;

#[cfg(test)]
mod model_tests;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, AtomicU64};
use std::sync::{Arc, Mutex, RwLock, RwLockReadGuard, RwLockWriteGuard};

pub use self::check::{IndexSummary, check_index};
use self::inner::{Inner, QueueEntry};
pub use self::kept::{PACKED, Pack};
use self::manifest::{Manifest, QueueRow};
use self::memory::FrozenPart;
use self::merge::RUNS_PER_MERGE;
use self::run::{Run, RunWriter, run_id_of, run_name};
use crate::cut::remove_if_there;
use crate::disk::Disk;
use crate::error::StoreError;

/// Number of a queue within this node's index, assigned by the state machine, one per (topic, queue_id). It may be
/// reused after [`QueueIndex::remove_queue`].
pub type QueueNo = u32;

/// Address of one message of a queue, and what a pull needs to filter it without reading it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct IndexUnit {
    /// Address of the message's first byte in the log.
    pub physical_offset: u64,
    /// Size of the stored message in bytes.
    pub size: u32,
    /// Hash code of the message's tag as RocketMQ computes it; 0 without a tag.
    pub tags_code: i64,
    /// When the leader stored the message. Unit: ms since 1970.
    pub store_timestamp_ms: u64,
}

/// The index as of one freeze, for the checkpoint of that point.
#[derive(Debug)]
pub struct FrozenIndex {
    /// Number of the freeze; clears are counted, too.
    number: u64,
    /// Next offset of each queue.
    table: Vec<QueueRow>,
    /// Units that are not in a run yet; readable while they wait to be written.
    part: Option<Arc<FrozenPart>>,
}

impl FrozenIndex {
    /// Number of units that will be written.
    pub fn units(&self) -> usize {
        self.part.as_ref().map_or(0, |part| part.memory.units())
    }
}

/// The consume queues of a node. Methods can be called from any thread, but those that change queues are for the apply
/// thread, and those that write files for background threads.
#[derive(Debug)]
pub struct QueueIndex {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    inner: RwLock<Inner>,
    /// Held during a merge, because two concurrent ones would take the same inputs.
    merging: Mutex<()>,
    run_units_max: u64,
    /// Counts changes of floors and packs. Reads need not look for them while it is 0.
    kept_version: AtomicU64,
    /// The queue in whose packs an address was found last.
    last_located: AtomicU32,
}

impl QueueIndex {
    /// Opens the index as of the checkpoint that holds `manifest`, or empty without one. Later run files are deleted
    /// once all runs of the manifest have been opened. Earlier ones that it does not name stay until
    /// [`QueueIndex::retire`], since the previous checkpoint may name them. After [`StoreError::Corrupt`] or a missing
    /// file, open without a manifest and rebuild the index.
    pub fn open(
        disk: Arc<dyn Disk>,
        dir: &Path,
        manifest: Option<&[u8]>,
    ) -> Result<Self, StoreError> {
        disk.create_dir_all(dir)
            .map_err(|error| StoreError::io("create", dir, error))?;
        let manifest = manifest
            .map(Manifest::decode)
            .transpose()?
            .unwrap_or_default();
        let mut runs = Vec::new();
        for &run_id in &manifest.runs {
            runs.push(Arc::new(Run::open(&*disk, dir, run_id)?));
        }
        let names = disk
            .list(dir)
            .map_err(|error| StoreError::io("list", dir, error))?;
        let there: BTreeSet<u64> = names.iter().filter_map(|name| run_id_of(name)).collect();
        let is_unnamed = |run_id: &u64| !manifest.runs.contains(run_id);
        let unnamed = there.iter().copied().filter(is_unnamed);
        let is_earlier = |run_id: &u64| *run_id < manifest.next_run_id;
        let (dead, later): (BTreeSet<u64>, BTreeSet<u64>) = unnamed.partition(is_earlier);
        for run_id in later {
            remove_if_there(&*disk, &dir.join(run_name(run_id)))?;
        }
        let mut inner = Inner::from_manifest(manifest, runs);
        inner.dead = dead;
        // Ids are never reused: a later checkpoint that cannot be read this time may name a run.
        let newest = there.last().map_or(0, |newest| newest.saturating_add(1));
        inner.next_run_id = inner.next_run_id.max(newest);
        Ok(Self {
            disk,
            dir: dir.to_path_buf(),
            inner: RwLock::new(inner),
            merging: Mutex::new(()),
            run_units_max: merge::RUN_UNITS_MAX,
            kept_version: AtomicU64::default(),
            last_located: AtomicU32::default(),
        })
    }

    /// Starts an empty index in place of one that did not open. `stored` is the manifest of that one. Restarts use it
    /// until a later checkpoint is stored, so new runs must not get the ids of runs that it names.
    pub fn begin_anew(
        disk: Arc<dyn Disk>,
        dir: &Path,
        stored: Option<&[u8]>,
    ) -> Result<Self, StoreError> {
        let index = Self::open(disk, dir, None)?;
        if let Some(Ok(stored)) = stored.map(Manifest::decode) {
            let mut inner = index.write_lock();
            inner.next_run_id = inner.next_run_id.max(stored.next_run_id);
        }
        Ok(index)
    }

    /// Adds the units of newly applied messages. A new queue begins at offset 0.
    ///
    /// # Panics
    /// If an offset is not the next one of its queue (invariant X1).
    pub fn append(&self, batch: &[(QueueNo, u64, IndexUnit)]) {
        let mut inner = self.write_lock();
        for &(queue, queue_offset, unit) in batch {
            inner.append(queue, queue_offset, unit);
        }
    }

    /// Creates an empty queue whose first unit will have this offset, or replaces the queue of this number. For the
    /// installation of a snapshot, whose messages are not all in the log any more.
    pub fn begin_queue(&self, queue: QueueNo, base_offset: u64) {
        self.write_lock().begin_queue(queue, base_offset);
    }

    /// Reads up to `units_max` units, dense from `from_offset`; empty outside the bounds of the queue.
    pub fn read(
        &self,
        queue: QueueNo,
        from_offset: u64,
        units_max: usize,
    ) -> Result<Vec<IndexUnit>, StoreError> {
        if self.kept(queue).is_none() {
            let units = self.read_own(queue, from_offset, units_max)?;
            // They may have got their first pack, and been purged, since the look above.
            if !units.is_empty() || self.kept(queue).is_none() {
                return Ok(units);
            }
        }
        self.read_kept(queue, from_offset, units_max)
    }

    /// Returns the unit before the first one of a queue, if a floor has deleted its message and the log still has it.
    pub fn last_deleted(&self, queue: QueueNo) -> Result<Option<IndexUnit>, StoreError> {
        let Some(offset) = self.bounds(queue).0.checked_sub(1) else {
            return Ok(None);
        };
        if offset < self.own_bounds(queue).0 {
            return Ok(None);
        }
        Ok(self.read_own(queue, offset, 1)?.pop())
    }

    /// Like [`Self::read`], without regard to floors and packs.
    fn read_own(
        &self,
        queue: QueueNo,
        from_offset: u64,
        units_max: usize,
    ) -> Result<Vec<IndexUnit>, StoreError> {
        let (view, tail, written_end, min_physical) = {
            let inner = self.read_lock();
            let Some(entry) = inner.queues.get(&queue) else {
                return Ok(Vec::new());
            };
            let to = entry.next.min(from_offset.saturating_add(units_max as u64));
            if from_offset >= to {
                return Ok(Vec::new());
            }
            let active = inner.active.slice(queue);
            let written_end = active.map_or(entry.next, |slice| slice.base).min(to);
            let tail_from = from_offset.max(written_end);
            let tail = active.filter(|_| tail_from < to);
            let tail = tail.map_or_else(Vec::new, |slice| slice.range(tail_from, to).to_vec());
            let view = (from_offset < written_end).then(|| inner.view(queue, entry, from_offset));
            (view, tail, written_end, inner.min_physical)
        };
        let units = match view {
            None => tail,
            Some(view) => {
                let read = view.read(from_offset, written_end);
                let mut units = read.inspect_err(|error| self.note_damage(error))?;
                if units.len() as u64 == written_end - from_offset {
                    units.extend_from_slice(&tail);
                }
                units
            }
        };
        // X2: if the first unit is not purged, no unit is.
        let purged = units
            .first()
            .is_some_and(|unit| unit.physical_offset < min_physical);
        Ok(if purged { Vec::new() } else { units })
    }

    /// Whether the [`bounds`](Self::bounds) of the queue and its units from `from_offset` on are in memory now, so that
    /// reading them needs no disk.
    pub fn is_in_memory(&self, queue: QueueNo, from_offset: u64) -> bool {
        let inner = self.read_lock();
        let Some(entry) = inner.queues.get(&queue) else {
            return true;
        };
        let active = inner.active.slice(queue);
        let active_from = active.map_or(entry.next, |slice| slice.base);
        let frozen = inner.frozen.as_ref();
        let frozen = frozen.filter(|part| part.run_id >= entry.born);
        let frozen = frozen.and_then(|part| part.memory.slice(queue));
        let memory_from = frozen.map_or(active_from, |slice| slice.base);
        let is_known = |entry: &QueueEntry| entry.min_for == Some(inner.min_physical);
        let needs_packs = inner.kept.get(&queue).is_some_and(|kept| {
            kept.has_packs()
                && (from_offset < entry.min || !inner.queues.get(&PACKED).is_none_or(is_known))
        });
        is_known(entry) && memory_from <= from_offset.max(entry.min) && !needs_packs
    }

    /// Returns (min, max) of a queue: the offset of the first unit that is not purged, and that of the next unit. Both
    /// are 0 for an unknown queue. The first call after a purge may read a few blocks. A damaged unit counts as
    /// present, so that the read that follows reports it.
    pub fn bounds(&self, queue: QueueNo) -> (u64, u64) {
        let (own, end) = self.own_bounds(queue);
        let first = self.kept(queue).map(|kept| self.first_kept(&kept, own));
        (first.unwrap_or(own).min(end), end)
    }

    /// Like [`Self::bounds`], without regard to floors and packs.
    fn own_bounds(&self, queue: QueueNo) -> (u64, u64) {
        let (entry, min_physical) = {
            let inner = self.read_lock();
            let Some(entry) = inner.queues.get(&queue) else {
                return (0, 0);
            };
            (*entry, inner.min_physical)
        };
        if entry.min_for == Some(min_physical) {
            return (entry.min, entry.next);
        }
        let is_purged = |unit: Result<IndexUnit, StoreError>| {
            Ok(unit.is_ok_and(|unit| unit.physical_offset < min_physical))
        };
        let min = self
            .partition(queue, entry.min, is_purged)
            .unwrap_or(entry.min);
        let mut inner = self.write_lock();
        let unchanged = inner.min_physical == min_physical;
        if let Some(now) = inner.queues.get_mut(&queue)
            && unchanged
            && now.born == entry.born
        {
            now.min = min;
            now.min_for = Some(min_physical);
        }
        (min, entry.next.max(min))
    }

    /// Removes a queue. Its units stay in run files until the next merge.
    pub fn remove_queue(&self, queue: QueueNo) {
        self.write_lock().remove_queue(queue);
    }

    /// Sets where the log now begins: units below are purged. A value lower than before is ignored.
    pub fn set_min_physical(&self, min_physical: u64) {
        self.write_lock().set_min_physical(min_physical);
    }

    /// Removes all queues and units, and resets the minimum physical offset. For the installation of a snapshot.
    pub fn clear(&self) {
        self.write_lock().clear();
    }

    /// Freezes the units added since the last freeze, and records the next offset of each queue. Called by the apply
    /// thread at the log id of the checkpoint; takes 8 ms for 100k queues, during which reads continue. Includes the
    /// units of an earlier freeze that was not written yet, or whose write failed.
    pub fn freeze(&self) -> FrozenIndex {
        // Only the apply thread changes queues, so the table is still true when the second lock is taken.
        let table = self.read_lock().table();
        let (number, part) = self.write_lock().freeze();
        FrozenIndex {
            number,
            table,
            part,
        }
    }

    /// Writes the frozen units as a run file, durable on return, from which they are then read. Returns the manifest:
    /// the live runs, and each queue as of the freeze. Returns `None` if a later freeze included these units, or if the
    /// index was cleared, because no manifest is then true of that point. Freezes must be written in order. After an
    /// error, the units stay readable in memory, and the next freeze includes them.
    pub fn write_frozen(&self, frozen: &FrozenIndex) -> Result<Option<Vec<u8>>, StoreError> {
        let FrozenIndex {
            number,
            table,
            part,
        } = frozen;
        if let Some(part) = part {
            if !self.read_lock().is_pending(part) {
                return Ok(None);
            }
            let fill = |writer: &mut RunWriter| {
                for (&queue, slice) in part.memory.iter() {
                    for (queue_offset, unit) in (slice.base..).zip(&slice.units) {
                        writer.push(queue, queue_offset, unit)?;
                    }
                }
                Ok(())
            };
            let run = self.write_run(part.run_id, 0, fill)?;
            let run = run.expect("a freeze without units gives no part");
            if !self
                .write_lock()
                .install_frozen(*number, part, Arc::new(run))
            {
                remove_if_there(&*self.disk, &self.run_path(part.run_id))?;
            }
        }
        let inner = self.read_lock();
        let is_true = inner.is_written(*number, part.is_some());
        Ok(is_true.then(|| inner.manifest(table.clone()).encode()))
    }

    /// Merges runs once; returns false if there are too few of them. Replaced files stay until [`QueueIndex::retire`].
    /// A merge writes at most 1.75 GiB.
    pub fn merge_step(&self) -> Result<bool, StoreError> {
        self.merge_step_within(u64::MAX)
    }

    /// The same, but only for runs that take at most about this many bytes together.
    pub fn merge_step_within(&self, bytes: u64) -> Result<bool, StoreError> {
        let units_max = self.run_units_max.min(bytes / format::UNIT_BYTES as u64);
        let _one_at_a_time = self
            .merging
            .lock()
            .expect("no thread panics during a merge");
        let (inputs, run_id, min_physical) = {
            let mut inner = self.write_lock();
            let Some(range) = merge::pick(&inner.sizes(), RUNS_PER_MERGE, units_max) else {
                return Ok(false);
            };
            (
                inner.runs[range].to_vec(),
                inner.take_run_id(),
                inner.min_physical,
            )
        };
        let level = inputs.first().map_or(0, |run| run.level).saturating_add(1);
        let born = |queue| self.read_lock().queues.get(&queue).map(|entry| entry.born);
        let merged = self.write_run(run_id, level, |writer| {
            merge::merge(&inputs, min_physical, born, writer)
                .inspect_err(|error| self.note_damage(error))
        })?;
        let written = merged.is_some();
        if !self.write_lock().install_merged(&inputs, merged) && written {
            remove_if_there(&*self.disk, &self.run_path(run_id))?;
        }
        Ok(true)
    }

    /// Deletes the files of replaced and purged runs that none of `live_manifests` names. Returns how many were
    /// deleted. Invariant X3: the caller passes the manifest of every checkpoint from which a restart may begin, and so
    /// calls this from the thread that writes checkpoints.
    pub fn retire<M: AsRef<[u8]>>(&self, live_manifests: &[M]) -> Result<usize, StoreError> {
        let mut named = BTreeSet::new();
        for manifest in live_manifests {
            named.extend(Manifest::decode(manifest.as_ref())?.runs);
        }
        let unnamed: Vec<u64> = self.read_lock().dead.difference(&named).copied().collect();
        for run_id in &unnamed {
            remove_if_there(&*self.disk, &self.run_path(*run_id))?;
            self.write_lock().dead.remove(run_id);
        }
        Ok(unnamed.len())
    }

    /// Memory used for units, directories and the queue table, in bytes (calculated, not measured).
    pub fn memory_bytes(&self) -> usize {
        self.read_lock().memory_bytes()
    }

    /// Units in memory and in live runs, including purged ones that no merge has dropped yet.
    pub fn total_units(&self) -> u64 {
        self.read_lock().total_units()
    }

    /// Number of live run files.
    pub fn runs(&self) -> usize {
        self.read_lock().runs.len()
    }

    /// First offset at or after `from` for which `before` no longer holds; max if it always holds.
    fn partition(
        &self,
        queue: QueueNo,
        from: u64,
        before: impl Fn(Result<IndexUnit, StoreError>) -> Result<bool, StoreError>,
    ) -> Result<u64, StoreError> {
        let (view, written_end) = {
            let inner = self.read_lock();
            let Some(entry) = inner.queues.get(&queue) else {
                return Ok(0);
            };
            let mut written_end = entry.next;
            if let Some(slice) = inner.active.slice(queue) {
                // Active units can only be read under the lock, which is quick.
                let skipped = from
                    .saturating_sub(slice.base)
                    .min(slice.units.len() as u64);
                let units = &slice.units[skipped as usize..];
                let after = units.partition_point(|unit| before(Ok(*unit)).unwrap_or(false));
                if after > 0 || skipped > 0 {
                    return Ok(slice.base + skipped + after as u64);
                }
                written_end = slice.base;
            }
            (inner.view(queue, entry, from), written_end)
        };
        let from = view.start().map_or(written_end, |start| start.max(from));
        view.partition(from.min(written_end), written_end, before)
            .inspect_err(|error| self.note_damage(error))
    }

    /// Writes a run file; `None` if `fill` pushes nothing. An error leaves no file behind, so that retries do not fill
    /// a full disk further.
    fn write_run(
        &self,
        run_id: u64,
        level: u32,
        fill: impl FnOnce(&mut RunWriter) -> Result<(), StoreError>,
    ) -> Result<Option<Run>, StoreError> {
        let write = || {
            let mut writer = RunWriter::create(&*self.disk, &self.dir, run_id, level)?;
            fill(&mut writer)?;
            writer.finish(&*self.disk)
        };
        let written = write();
        if !matches!(written, Ok(Some(_))) {
            let removed = remove_if_there(&*self.disk, &self.run_path(run_id));
            // The first error matters more; the next open removes a leftover file.
            return written.and_then(|run| removed.map(|()| run));
        }
        written
    }

    fn run_path(&self, run_id: u64) -> PathBuf {
        self.dir.join(run_name(run_id))
    }

    fn read_lock(&self) -> RwLockReadGuard<'_, Inner> {
        self.inner
            .read()
            .expect("no thread panics while it holds the index lock")
    }

    fn write_lock(&self) -> RwLockWriteGuard<'_, Inner> {
        self.inner
            .write()
            .expect("no thread panics while it holds the index lock")
    }
}
