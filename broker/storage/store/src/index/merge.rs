//! Merging runs: [`pick`] chooses them, [`merge`] streams their units into a new one.

use std::ops::Range;
use std::sync::Arc;

use super::format::UNITS_PER_BLOCK;
use super::run::{BLOCKS_PER_READ, Run, RunWriter, Slice};
use super::{IndexUnit, QueueNo};
use crate::error::StoreError;

/// Number of neighbouring runs of a level that become one of the next.
pub(crate) const RUNS_PER_MERGE: usize = 8;
/// Most units in a merged run (1.75 GiB). Bounds the work of one merge, and the space of purged units, which is freed
/// only when their whole run is below the minimum physical offset.
pub(crate) const RUN_UNITS_MAX: u64 = 64 * 1024 * 1024;

/// Chooses the oldest neighbours worth merging. `runs` has (level, units) of each run, oldest first; the result is a
/// range of it. Only neighbours are merged, so that the units of a queue stay in order from run to run.
pub(crate) fn pick(
    runs: &[(u32, u64)],
    runs_per_merge: usize,
    units_max: u64,
) -> Option<Range<usize>> {
    let full = |units: u64| units > units_max / 2;
    let mut start = 0;
    while start < runs.len() {
        let (level, units) = runs[start];
        let alike = |run: &&(u32, u64)| run.0 == level && !full(run.1);
        let stretch = runs[start..].iter().take_while(alike).count();
        if full(units) || stretch < runs_per_merge {
            start += stretch.max(1);
            continue;
        }
        let mut total = 0;
        let fits = runs[start..start + runs_per_merge]
            .iter()
            .take_while(|run| {
                total += run.1;
                total <= units_max
            });
        // At least two fit, because neither is full.
        return Some(start..start + fits.count());
    }
    None
}

/// Streams the units of `inputs` (oldest first) into `writer`, except those below `min_physical` and those of removed
/// queues. `born` returns the run id from which the slices of a queue are valid.
pub(crate) fn merge(
    inputs: &[Arc<Run>],
    min_physical: u64,
    born: impl Fn(QueueNo) -> Option<u64>,
    writer: &mut RunWriter,
) -> Result<(), StoreError> {
    let mut cursors: Vec<Cursor<'_>> = inputs.iter().map(|run| Cursor::new(run)).collect();
    loop {
        let heads = cursors
            .iter()
            .filter_map(|cursor| cursor.head().map(|slice| slice.queue));
        let Some(queue) = heads.min() else {
            return Ok(());
        };
        let born = born(queue);
        let mut slices: Vec<(usize, Slice)> = Vec::with_capacity(cursors.len());
        for (i, cursor) in cursors.iter_mut().enumerate() {
            let Some(slice) = cursor.take_slice(queue) else {
                continue;
            };
            if born.is_some_and(|born| cursor.run.id >= born) {
                // An earlier merge has left out the units in the gap as purged, so those before it are purged, too.
                if slices
                    .last()
                    .is_some_and(|(_, before)| before.end() != slice.base)
                {
                    slices.clear();
                }
                slices.push((i, slice));
            }
        }
        let mut purging = true;
        for (i, slice) in slices {
            for position in 0..slice.count {
                let unit = cursors[i].unit(slice.first_unit + position)?;
                purging = purging && unit.physical_offset < min_physical;
                if !purging {
                    writer.push(queue, slice.base + u64::from(position), &unit)?;
                }
            }
        }
    }
}

/// Iterates over the slices and units of one run from front to back, with large reads.
#[derive(Debug)]
struct Cursor<'run> {
    run: &'run Run,
    row: usize,
    window_first: u32,
    window: Vec<IndexUnit>,
}

impl<'run> Cursor<'run> {
    fn new(run: &'run Run) -> Self {
        Self {
            run,
            row: 0,
            window_first: 0,
            window: Vec::new(),
        }
    }

    fn head(&self) -> Option<Slice> {
        self.run.slice_at(self.row)
    }

    fn take_slice(&mut self, queue: QueueNo) -> Option<Slice> {
        let slice = self.head().filter(|slice| slice.queue == queue)?;
        self.row += 1;
        Some(slice)
    }

    fn unit(&mut self, position: u32) -> Result<IndexUnit, StoreError> {
        if let Some(slot) = position.checked_sub(self.window_first)
            && let Some(unit) = self.window.get(slot as usize)
        {
            return Ok(*unit);
        }
        self.window_first = position - position % UNITS_PER_BLOCK;
        self.window.clear();
        let count = (self.run.units - self.window_first).min(BLOCKS_PER_READ * UNITS_PER_BLOCK);
        self.run
            .read_units(self.window_first, count, &mut self.window)?;
        Ok(self.window[(position - self.window_first) as usize])
    }
}
