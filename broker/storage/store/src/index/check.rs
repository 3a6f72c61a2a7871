//! Verifies run files: those that a checkpoint names, for tools that only read a data folder, and those in which an
//! open index has found damage.

use std::path::Path;
use std::sync::Arc;

use super::QueueIndex;
use super::format::UNITS_PER_BLOCK;
use super::manifest::Manifest;
use super::run::{BLOCKS_PER_READ, Run, run_id_of};
use crate::cut::remove_if_there;
use crate::disk::Disk;
use crate::error::StoreError;

/// Size of the consume queue of a checkpoint.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct IndexSummary {
    /// Run files.
    pub files: usize,
    /// Messages in the run files. The newest messages are only in the log.
    pub messages: u64,
}

/// Reads all run files in `dir` that `manifest` names, and verifies their checksums.
///
/// # Errors
/// If a file is damaged or missing.
pub fn check_index(
    disk: &dyn Disk,
    dir: &Path,
    manifest: &[u8],
) -> Result<IndexSummary, StoreError> {
    let mut summary = IndexSummary::default();
    for run_id in Manifest::decode(manifest)?.runs {
        let run = Run::open(disk, dir, run_id)?;
        run.verify()?;
        summary.files += 1;
        summary.messages += u64::from(run.units);
    }
    Ok(summary)
}

impl Run {
    /// Reads all units and verifies their checksums.
    fn verify(&self) -> Result<(), StoreError> {
        let (mut at, mut units) = (0, Vec::new());
        while at < self.units {
            let count = (self.units - at).min(BLOCKS_PER_READ * UNITS_PER_BLOCK);
            units.clear();
            self.read_units(at, count, &mut units)?;
            at += count;
        }
        Ok(())
    }
}

impl QueueIndex {
    /// Deletes the files of runs that reads or merges have found damaged, and returns how many. Open handles can still
    /// read the intact blocks. The next start misses the files and rebuilds the index from the log.
    pub fn delete_damaged(&self) -> Result<usize, StoreError> {
        let found: Vec<Arc<Run>> = {
            let inner = self.read_lock();
            let is_found = |run: &&Arc<Run>| inner.damaged.get(&run.id) == Some(&false);
            inner.runs.iter().filter(is_found).cloned().collect()
        };
        let mut deleted = 0;
        for run in found {
            match run.verify() {
                // The error was temporary.
                Ok(()) => {
                    self.write_lock().damaged.remove(&run.id);
                }
                Err(error) if error.is_corrupt() => {
                    remove_if_there(&*self.disk, &self.run_path(run.id))?;
                    self.write_lock().damaged.insert(run.id, true);
                    deleted += 1;
                }
                Err(error) => return Err(error),
            }
        }
        Ok(deleted)
    }

    /// Whether some messages cannot be found until the next start.
    pub fn is_damaged(&self) -> bool {
        let inner = self.read_lock();
        let is_deleted = |run: &Arc<Run>| inner.damaged.get(&run.id) == Some(&true);
        inner.runs.iter().any(is_deleted)
    }

    /// Records that a run is damaged, if this error says so.
    pub(super) fn note_damage(&self, error: &StoreError) {
        if let StoreError::Corrupt { segment, .. } = error
            && let Some(run_id) = run_id_of(segment)
        {
            self.write_lock().damaged.entry(run_id).or_insert(false);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::index::IndexUnit;
    use crate::test_disk::MemoryDisk;

    #[test]
    fn every_message_is_counted_and_damage_in_any_block_is_found() {
        let (disk, dir) = (MemoryDisk::default(), Path::new("/index"));
        let index = QueueIndex::open(Arc::new(disk.clone()), dir, None).unwrap();
        let unit = |offset: u64| IndexUnit {
            physical_offset: offset * 100,
            size: 100,
            tags_code: 0,
            store_timestamp_ms: offset,
        };
        let mut manifest = Vec::new();
        for from in [0, 500] {
            let batch: Vec<_> = (from..from + 500).map(|at| (1, at, unit(at))).collect();
            index.append(&batch);
            manifest = index.write_frozen(&index.freeze()).unwrap().unwrap();
        }
        let summary = check_index(&disk, dir, &manifest).unwrap();
        assert_eq!((summary.files, summary.messages), (2, 1000));
        for name in disk.list(dir).unwrap() {
            let path = dir.join(name);
            for at in (100..disk.content(&path).len()).step_by(4096) {
                // The header page has only zeros after the header.
                if at > 4096 {
                    disk.edit(&path, |bytes| bytes[at] ^= 1);
                    assert!(check_index(&disk, dir, &manifest).is_err(), "{at}");
                    disk.edit(&path, |bytes| bytes[at] ^= 1);
                }
            }
        }
        assert_eq!(check_index(&disk, dir, &manifest).unwrap(), summary);
    }
}
