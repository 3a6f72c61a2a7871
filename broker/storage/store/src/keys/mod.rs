//! The key index: hash of a key -> addresses of the messages that may have it. It is derived from the log, entry by
//! entry, by a single builder, and never on the acknowledge path.
//!
//! New units are collected in memory. When there are many, they are written as one sorted run file, named after the
//! entries that it covers. Sixteen neighbouring runs of a level are merged into one of the next. The files need no
//! manifest: a start uses those that cover the log from its beginning without a gap and deletes the others, and the
//! builder continues after them. A damaged, lost or foreign run only costs the time to build it again.
//!
//! Different keys may have the same hash, so the caller compares the messages themselves.

mod chain;
mod format;
mod merge;
mod run;

#[cfg(test)]
mod large_tests;
#[cfg(test)]
mod model_tests;
#[cfg(test)]
mod tests;

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use self::chain::{chain, remove};
use self::run::{Run, RunWriter};
use crate::disk::Disk;
use crate::error::StoreError;
use crate::index::merge::pick;
use crate::record::LogId;

/// Most addresses that one lookup returns from memory.
const FOUND_MAX: usize = 1024;

/// A key of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct KeyUnit {
    /// Hash of the key.
    pub hash: u32,
    /// Address of the message in the log. Unit: bytes.
    pub address: u64,
}

/// Hash of a part of a key, continuing the hash `before` of the parts before it; 0 if there are none.
#[must_use]
pub fn key_hash(before: u32, part: &str) -> u32 {
    // The separator distinguishes parts with the same text when joined: "a", "bc" and "ab", "c".
    crc32c::crc32c_append(crc32c::crc32c_append(before, part.as_bytes()), b"#")
}

/// A range of the log, and facts about its messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Covered {
    /// Index of its first entry.
    pub first_index: u64,
    /// Its last entry.
    pub last: LogId,
    /// Address of the first entry.
    pub begin: u64,
    /// Address after the last entry.
    pub end: u64,
    /// Store time of the oldest message with a key; `u64::MAX` if no message has one. Unit: ms since 1970.
    pub oldest_ms: u64,
    /// Store time of the newest message with a key; 0 if no message has one. Unit: ms since 1970.
    pub newest_ms: u64,
    /// Address of the newest message with a key; 0 if no message has one.
    pub newest_message: u64,
}

impl Covered {
    /// Joins this range and the one after it.
    #[must_use]
    pub fn with(self, next: Self) -> Self {
        Self {
            last: next.last,
            end: next.end,
            oldest_ms: self.oldest_ms.min(next.oldest_ms),
            newest_ms: self.newest_ms.max(next.newest_ms),
            newest_message: self.newest_message.max(next.newest_message),
            ..self
        }
    }
}

/// Limits for the memory and the files of the index.
#[derive(Debug, Clone, Copy)]
pub struct KeyLimits {
    /// Units collected in memory before they become a run, at 8 bytes each; twice that while the run is written.
    pub memory_units: usize,
    /// Most bytes of the log that these units come from. A restart reads that range again.
    pub log_bytes: u64,
    /// Number of neighbouring runs that are merged into one.
    pub runs_per_merge: usize,
    /// Most units in a run. The units of purged messages take space until the whole run is purged.
    pub run_units_max: u64,
}

impl Default for KeyLimits {
    /// 4 MiB of memory; files of up to 400 MiB.
    fn default() -> Self {
        Self {
            memory_units: 1 << 19,
            log_bytes: 256 << 20,
            runs_per_merge: 16,
            run_units_max: 1 << 26,
        }
    }
}

/// The newest units, in the order of the log.
#[derive(Debug, Default)]
struct Memory {
    covered: Option<Covered>,
    /// The hash in the upper half. The lower half is the distance from the first entry, which `log_bytes` and the
    /// largest size of an entry keep below 4 GiB.
    units: Vec<u64>,
}

impl Memory {
    fn unit(begin: u64, packed: u64) -> KeyUnit {
        KeyUnit {
            hash: (packed >> 32) as u32,
            address: begin + (packed & u64::from(u32::MAX)),
        }
    }

    fn before(&self, hash: u32, below: u64) -> Vec<u64> {
        let begin = self.covered.map_or(0, |covered| covered.begin);
        let same_hash = |packed: &&u64| (**packed >> 32) as u32 == hash;
        let found = self.units.iter().rev().filter(same_hash);
        let found = found.map(|packed| Self::unit(begin, *packed).address);
        let mut found: Vec<u64> = found
            .filter(|address| *address < below)
            .take(FOUND_MAX)
            .collect();
        // A message may have two keys with the same hash.
        found.dedup();
        found
    }
}

#[derive(Debug)]
struct Inner {
    /// Oldest first; each begins where the one before ends.
    runs: Vec<Arc<Run>>,
    memory: Memory,
    /// Index of the first entry that is not covered.
    next_index: u64,
    /// Index of the first entry of the oldest run that was found damaged.
    damaged: Option<u64>,
}

/// The keys of the messages of a node. One builder adds, purges and repairs, one thread merges, and any thread can
/// read.
#[derive(Debug)]
pub struct KeyIndex {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    limits: KeyLimits,
    inner: RwLock<Inner>,
    /// Held while runs are removed by a merge, a purge or a repair.
    replacing: Mutex<()>,
}

impl KeyIndex {
    /// Opens the runs in `dir` for a log that begins with entry `first_index`. `has_entry` tells whether the log has an
    /// entry. A run whose last entry it lacks belongs to an end of the log that was lost.
    ///
    /// # Errors
    /// If the disk fails; never because of damaged files.
    pub fn open(
        disk: Arc<dyn Disk>,
        dir: &Path,
        limits: KeyLimits,
        first_index: u64,
        has_entry: impl Fn(LogId) -> bool,
    ) -> Result<Self, StoreError> {
        disk.create_dir_all(dir)
            .map_err(|error| StoreError::io("create", dir, error))?;
        let names = disk
            .list(dir)
            .map_err(|error| StoreError::io("list", dir, error))?;
        let mut runs = chain(&*disk, dir, &names, first_index);
        while runs
            .last()
            .is_some_and(|run| !has_entry(run.header.covered.last))
        {
            runs.pop();
        }
        for name in names {
            let path = dir.join(name);
            if runs.iter().all(|run| run.path != path) {
                remove(&*disk, &path)?;
            }
        }
        let last = runs.last().map(|run| run.header.covered.last.index);
        Ok(Self {
            disk,
            dir: dir.to_owned(),
            limits,
            inner: RwLock::new(Inner {
                runs,
                memory: Memory::default(),
                next_index: last.map_or(first_index, |last| last + 1),
                damaged: None,
            }),
            replacing: Mutex::new(()),
        })
    }

    /// Index of the first entry that is not in the index.
    pub fn next_index(&self) -> u64 {
        self.read().next_index
    }

    /// Address range of the log that is in the index.
    pub fn addresses(&self) -> Range<u64> {
        let inner = self.read();
        let runs = inner.runs.iter().map(|run| run.header.covered);
        let mut all = runs.chain(inner.memory.covered);
        let Some(first) = all.next() else {
            return 0..0;
        };
        first.begin..all.last().unwrap_or(first).end
    }

    /// Store time (ms since 1970) and address of the newest message with a key; zeros if no message has one.
    pub fn newest(&self) -> (u64, u64) {
        self.last_covered(|covered| covered.newest_ms > 0)
            .map_or((0, 0), |covered| {
                (covered.newest_ms, covered.newest_message)
            })
    }

    /// Adds the units of the next entries, in log order. Ignores other entries: the index has changed, and the builder
    /// must ask [`Self::next_index`] again.
    ///
    /// # Errors
    /// If the memory is full and cannot be written as a run; nothing was added.
    pub fn add(&self, covered: Covered, units: &[KeyUnit]) -> Result<(), StoreError> {
        let is_full = {
            let memory = &self.read().memory;
            let begin = memory.covered.map_or(covered.begin, |memory| memory.begin);
            let units = memory.units.len() + units.len() > self.limits.memory_units;
            memory.covered.is_some() && (units || covered.end - begin > self.limits.log_bytes)
        };
        if is_full {
            self.spill()?;
        }
        let mut inner = self.write();
        if covered.first_index != inner.next_index {
            return Ok(());
        }
        inner.next_index = covered.last.index + 1;
        let memory = &mut inner.memory;
        let all = memory
            .covered
            .map_or(covered, |before| before.with(covered));
        memory.covered = Some(all);
        memory.units.extend(units.iter().map(|unit| {
            let distance = unit.address - all.begin;
            assert!(
                distance <= u64::from(u32::MAX),
                "a run gathers from less than 4 GiB"
            );
            u64::from(unit.hash) << 32 | distance
        }));
        Ok(())
    }

    /// Returns addresses below `below` of messages that may have a key with this hash, newest first. The result may be
    /// incomplete, so call again with the last address; it is empty only if there are no more. Messages older than
    /// `since_ms` may be left out.
    ///
    /// # Errors
    /// If a run is damaged; [`Self::repair`] then removes it.
    pub fn before(&self, hash: u32, below: u64, since_ms: u64) -> Result<Vec<u64>, StoreError> {
        let runs = {
            let inner = self.read();
            let found = inner.memory.before(hash, below);
            if !found.is_empty() {
                return Ok(found);
            }
            inner.runs.clone()
        };
        for run in runs.iter().rev() {
            let covered = &run.header.covered;
            if covered.begin >= below || covered.newest_ms < since_ms {
                continue;
            }
            let found = run
                .before(hash, below)
                .inspect_err(|error| self.note(run, error))?;
            if !found.is_empty() {
                return Ok(found);
            }
        }
        Ok(Vec::new())
    }

    /// Removes what the log has purged: it now begins with entry `first_index`. Does nothing while runs are merged.
    ///
    /// # Errors
    /// If a file cannot be deleted.
    pub fn purge(&self, first_index: u64) -> Result<(), StoreError> {
        let Ok(_alone) = self.replacing.try_lock() else {
            return Ok(());
        };
        let purged: Vec<Arc<Run>> = {
            let mut inner = self.write();
            if inner.next_index < first_index {
                inner.next_index = first_index;
                inner.memory = Memory::default();
            }
            let is_purged = |run: &Arc<Run>| run.header.covered.last.index < first_index;
            let purged = inner.runs.partition_point(is_purged);
            inner.runs.drain(..purged).collect()
        };
        purged
            .iter()
            .try_for_each(|run| remove(&*self.disk, &run.path))
    }

    /// Removes the oldest damaged run and all runs after it, so that they are built again. Returns whether there was
    /// one.
    ///
    /// # Errors
    /// If a file cannot be deleted.
    pub fn repair(&self) -> Result<bool, StoreError> {
        if self.read().damaged.is_none() {
            return Ok(false);
        }
        let _alone = self.replace();
        let dropped: Vec<Arc<Run>> = {
            let mut inner = self.write();
            let Some(damaged) = inner.damaged.take() else {
                return Ok(false);
            };
            let whole = |run: &Arc<Run>| run.header.covered.first_index < damaged;
            let whole = inner.runs.partition_point(whole);
            let dropped: Vec<Arc<Run>> = inner.runs.drain(whole..).collect();
            if let Some(first) = dropped.first() {
                inner.next_index = first.header.covered.first_index;
                inner.memory = Memory::default();
            }
            dropped
        };
        // Newest first, so that a crash leaves no gap.
        let mut newest_first = dropped.iter().rev();
        newest_first.try_for_each(|run| remove(&*self.disk, &run.path))?;
        Ok(!dropped.is_empty())
    }

    /// Merges runs once; returns false if there are too few of them. Units of messages below `min_address` are left
    /// out.
    ///
    /// # Errors
    /// If a run is damaged, or the merged run cannot be written; nothing has changed.
    pub fn merge_step(&self, min_address: u64) -> Result<bool, StoreError> {
        let _alone = self.replace();
        let inputs = {
            let inner = self.read();
            let sizes = inner
                .runs
                .iter()
                .map(|run| (run.header.level, run.header.units));
            let sizes: Vec<(u32, u64)> = sizes.collect();
            let limits = &self.limits;
            let Some(range) = pick(&sizes, limits.runs_per_merge, limits.run_units_max) else {
                return Ok(false);
            };
            inner.runs[range].to_vec()
        };
        let level = inputs.iter().map(|run| run.header.level).max();
        let covered = inputs.iter().map(|run| run.header.covered);
        let Some((level, covered)) = level.zip(covered.reduce(Covered::with)) else {
            return Ok(false);
        };
        let merged = self.write_run(level + 1, covered, |writer| {
            merge::merge(&inputs, min_address, writer).inspect_err(|error| {
                // Finding the damaged input would save little, because all runs after it are rebuilt, too.
                self.note(&inputs[0], error);
            })
        })?;
        {
            let mut inner = self.write();
            let first = |run: &Arc<Run>| run.header.covered.first_index < covered.first_index;
            let first = inner.runs.partition_point(first);
            let replaced = first..first + inputs.len();
            inner.runs.splice(replaced, [Arc::new(merged)]);
        }
        inputs
            .iter()
            .try_for_each(|run| remove(&*self.disk, &run.path))?;
        Ok(true)
    }

    /// Number of units, including those in memory, and size of the files in bytes.
    pub fn size(&self) -> (u64, u64) {
        let inner = self.read();
        let units: u64 = inner.runs.iter().map(|run| run.header.units).sum();
        let bytes = inner.runs.iter().map(|run| run.bytes()).sum();
        (units + inner.memory.units.len() as u64, bytes)
    }

    /// Writes the units in memory as a run.
    fn spill(&self) -> Result<(), StoreError> {
        let (covered, mut units) = {
            let memory = &self.read().memory;
            let Some(covered) = memory.covered else {
                return Ok(());
            };
            (covered, memory.units.clone())
        };
        units.sort_unstable();
        let run = self.write_run(0, covered, |writer| {
            let units = units.iter();
            let mut units = units.map(|packed| Memory::unit(covered.begin, *packed));
            units.try_for_each(|unit| writer.push(unit))
        })?;
        let mut inner = self.write();
        inner.runs.push(Arc::new(run));
        inner.memory = Memory::default();
        Ok(())
    }

    /// Writes a run; leaves no file behind if that fails.
    fn write_run(
        &self,
        level: u32,
        covered: Covered,
        fill: impl FnOnce(&mut RunWriter<'_>) -> Result<(), StoreError>,
    ) -> Result<Run, StoreError> {
        let mut writer = RunWriter::create(&*self.disk, &self.dir, level, covered)?;
        let path = writer.path().to_owned();
        let filled = fill(&mut writer).and_then(|()| writer.finish());
        filled.inspect_err(|_| {
            // The first error matters more; the next start deletes a leftover file.
            let _ = self.disk.remove(&path);
        })
    }

    /// Records that a run is damaged, if this error says so.
    fn note(&self, run: &Run, error: &StoreError) {
        if error.is_corrupt() {
            let first = run.header.covered.first_index;
            let mut inner = self.write();
            inner.damaged = Some(inner.damaged.map_or(first, |before| before.min(first)));
        }
    }

    fn last_covered(&self, is_wanted: impl Fn(&Covered) -> bool) -> Option<Covered> {
        let inner = self.read();
        let runs = inner.runs.iter().map(|run| run.header.covered);
        let mut all = runs.chain(inner.memory.covered).rev();
        all.find(|covered| is_wanted(covered))
    }

    fn read(&self) -> RwLockReadGuard<'_, Inner> {
        self.inner.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self) -> RwLockWriteGuard<'_, Inner> {
        self.inner.write().unwrap_or_else(PoisonError::into_inner)
    }

    fn replace(&self) -> MutexGuard<'_, ()> {
        self.replacing
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}
