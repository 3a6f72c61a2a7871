//! The due index: addresses of timer messages, ordered by the time they are due. It is derived from the queue of the
//! timer topic and rebuilt at each start, so its files are not synced, and not used after a crash.
//!
//! New units are collected in memory. When there are too many, all of them are written as one sorted run file. The next
//! due units are the head of a merge of the memory and all runs. Delivered units are removed from the front: a run
//! without units is deleted, and many small runs are merged into one. So the limits below bound the memory, whatever
//! the number of timers.
//!
//! A run is written in chunks, each with a CRC-32C. A damaged chunk is reported as [`StoreError::Corrupt`], and the
//! caller then rebuilds the index.

mod run;

#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::{BTreeSet, BinaryHeap};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use self::run::{Cursor, Run, RunWriter};
use crate::disk::Disk;
use crate::error::StoreError;

/// A timer message. Units are ordered as they are delivered.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct TimerUnit {
    /// When the message is due. Unit: ms since 1970.
    pub due_ms: u64,
    /// Address of the message's record in the log. Unit: bytes.
    pub physical_offset: u64,
    /// Length of the record. Unit: bytes.
    pub size: u32,
}

impl TimerUnit {
    /// Whether it is delivered after this due time and address.
    fn is_after(&self, (due_ms, physical_offset): (u64, u64)) -> bool {
        (self.due_ms, self.physical_offset) > (due_ms, physical_offset)
    }
}

/// Limits for the memory of the index.
#[derive(Debug, Clone, Copy)]
pub struct TimerLimits {
    /// Units collected in memory before they become a run.
    pub memory_units: usize,
    /// Most runs before some are merged.
    pub runs: usize,
    /// Units of a run that are read at once.
    pub chunk_units: usize,
}

impl Default for TimerLimits {
    /// About 4 MiB: 64 Ki units in memory at about 40 bytes, and a chunk of 5 KB of each run.
    fn default() -> Self {
        Self {
            memory_units: 1 << 16,
            runs: 24,
            chunk_units: 256,
        }
    }
}

/// The due index of a node. Its methods may wait for the disk.
#[derive(Debug)]
pub struct TimerIndex {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    limits: TimerLimits,
    memory: BTreeSet<TimerUnit>,
    runs: Vec<Run>,
    next_run: u64,
    /// Units up to this due time and address were removed.
    removed: (u64, u64),
}

impl TimerIndex {
    /// Creates an empty index, and deletes files that an earlier process left in `dir`.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn begin(disk: Arc<dyn Disk>, dir: &Path, limits: TimerLimits) -> Result<Self, StoreError> {
        disk.create_dir_all(dir)
            .map_err(|error| StoreError::io("create", dir, error))?;
        let names = disk.list(dir);
        for name in names.map_err(|error| StoreError::io("list", dir, error))? {
            let path = dir.join(name);
            disk.remove(&path)
                .map_err(|error| StoreError::io("remove", &path, error))?;
        }
        Ok(Self {
            disk,
            dir: dir.to_owned(),
            limits,
            memory: BTreeSet::new(),
            runs: Vec::new(),
            next_run: 0,
            removed: (0, 0),
        })
    }

    /// Number of units.
    pub fn len(&self) -> u64 {
        let runs: u64 = self.runs.iter().map(Run::left).sum();
        runs + self.memory.len() as u64
    }

    /// Whether the index has no units.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// A lower bound for the addresses of its messages; `None` if it has none.
    pub fn oldest(&self) -> Option<u64> {
        let memory = self.memory.iter().map(|unit| unit.physical_offset);
        let runs = self.runs.iter().filter(|run| run.left() > 0);
        memory.chain(runs.map(Run::oldest)).min()
    }

    /// Size of the run files, in bytes.
    pub fn file_bytes(&self) -> u64 {
        self.runs.iter().map(Run::bytes).sum()
    }

    /// Adds units, except those in the range that was already removed.
    ///
    /// # Errors
    /// If the memory is full and cannot be written as a run; nothing was added.
    pub fn insert(&mut self, units: &[TimerUnit]) -> Result<(), StoreError> {
        if self.memory.len() >= self.limits.memory_units {
            self.spill()?;
        }
        let removed = self.removed;
        self.memory
            .extend(units.iter().filter(|unit| unit.is_after(removed)));
        Ok(())
    }

    /// Returns the first `count` units in the order of delivery that are due no later than `until_ms`.
    ///
    /// # Errors
    /// If a run cannot be read.
    pub fn first(&self, until_ms: u64, count: usize) -> Result<Vec<TimerUnit>, StoreError> {
        let mut merge = Merge::of(self.runs.iter().map(Run::cursor).collect())?;
        let mut memory = self.memory.iter().copied().peekable();
        let mut first = Vec::new();
        while first.len() < count {
            let of_memory = memory.peek().copied();
            let of_runs = merge.peek();
            let unit = match (of_memory, of_runs) {
                (Some(memory), Some(runs)) => memory.min(runs),
                (one, other) => match one.or(other) {
                    Some(unit) => unit,
                    None => break,
                },
            };
            if unit.due_ms > until_ms {
                break;
            }
            if of_memory == Some(unit) {
                memory.next();
            }
            if of_runs == Some(unit) {
                merge.advance()?;
            }
            first.push(unit);
        }
        Ok(first)
    }

    /// Removes all units up to this due time and address.
    ///
    /// # Errors
    /// If a run cannot be read or deleted.
    pub fn remove_through(&mut self, place: (u64, u64)) -> Result<(), StoreError> {
        self.removed = self.removed.max(place);
        let removed = self.removed;
        while self
            .memory
            .first()
            .is_some_and(|first| !first.is_after(removed))
        {
            self.memory.pop_first();
        }
        for run in &mut self.runs {
            run.remove_through(removed)?;
        }
        self.drop_empty_runs()
    }

    /// Writes the units in memory as a run, and merges runs if there are too many.
    fn spill(&mut self) -> Result<(), StoreError> {
        let path = self.next_path();
        let units = self.memory.iter().map(|unit| Ok(*unit));
        let run = self.write_run(path, units)?;
        self.runs.push(run);
        self.memory.clear();
        if self.runs.len() > self.limits.runs {
            self.merge()?;
        }
        Ok(())
    }

    /// Merges the smaller half of the runs, so that each unit is merged only a few times.
    fn merge(&mut self) -> Result<(), StoreError> {
        self.runs.sort_by_key(|run| Reverse(run.left()));
        let keep = self.runs.len() / 2;
        let path = self.next_path();
        let mut merge = Merge::of(self.runs[keep..].iter().map(Run::cursor).collect())?;
        let units = std::iter::from_fn(|| {
            let unit = merge.peek()?;
            Some(merge.advance().map(|()| unit))
        });
        let merged = self.write_run(path, units)?;
        let old = self.runs.split_off(keep);
        self.runs.push(merged);
        old.iter().try_for_each(|run| run.delete(&*self.disk))
    }

    fn next_path(&mut self) -> PathBuf {
        self.next_run += 1;
        self.dir.join(format!("{:020}.due", self.next_run))
    }

    /// Writes a run; leaves no file behind if that fails.
    fn write_run(
        &self,
        path: PathBuf,
        mut units: impl Iterator<Item = Result<TimerUnit, StoreError>>,
    ) -> Result<Run, StoreError> {
        let mut writer = RunWriter::create(&*self.disk, path.clone(), self.limits.chunk_units)?;
        let pushed = units.try_for_each(|unit| writer.push(unit?));
        pushed.and_then(|()| writer.finish()).inspect_err(|_| {
            // The first error matters more.
            let _ = self.disk.remove(&path);
        })
    }

    fn drop_empty_runs(&mut self) -> Result<(), StoreError> {
        let (empty, left) = std::mem::take(&mut self.runs)
            .into_iter()
            .partition(|run| run.left() == 0);
        self.runs = left;
        let empty: Vec<Run> = empty;
        empty.iter().try_for_each(|run| run.delete(&*self.disk))
    }
}

/// Merges several runs into one ordered sequence.
struct Merge<'a> {
    cursors: Vec<Cursor<'a>>,
    heads: BinaryHeap<Reverse<(TimerUnit, usize)>>,
}

impl<'a> Merge<'a> {
    fn of(cursors: Vec<Cursor<'a>>) -> Result<Self, StoreError> {
        let mut merge = Self {
            heads: BinaryHeap::with_capacity(cursors.len()),
            cursors,
        };
        for number in 0..merge.cursors.len() {
            merge.pull(number)?;
        }
        Ok(merge)
    }

    fn peek(&self) -> Option<TimerUnit> {
        self.heads.peek().map(|Reverse((unit, _))| *unit)
    }

    fn advance(&mut self) -> Result<(), StoreError> {
        match self.heads.pop() {
            Some(Reverse((_, number))) => self.pull(number),
            None => Ok(()),
        }
    }

    fn pull(&mut self, number: usize) -> Result<(), StoreError> {
        if let Some(unit) = self.cursors[number].next()? {
            self.heads.push(Reverse((unit, number)));
        }
        Ok(())
    }
}
