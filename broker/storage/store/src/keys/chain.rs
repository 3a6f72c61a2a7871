//! Selects the run files that cover the log without a gap.

use std::{path::Path, sync::Arc};

use super::run::{Run, entries_of};
use crate::{disk::Disk, error::StoreError};

/// Returns the runs that cover the log without a gap, beginning with a run that contains the entry `first_index`.
///
/// Of several runs that begin at the same entry, the longest is taken. A run is left out if its file cannot be opened,
/// or if its header names other entries than its file name.
pub(super) fn chain(
    disk: &dyn Disk,
    dir: &Path,
    names: &[String],
    first_index: u64,
) -> Vec<Arc<Run>> {
    let entries = names.iter().filter_map(|name| {
        let (first, last) = entries_of(name)?;
        Some((first, std::cmp::Reverse(last), name))
    });
    let mut entries: Vec<_> = entries.collect();
    entries.sort_unstable();
    let mut runs: Vec<Arc<Run>> = Vec::new();
    for (first, std::cmp::Reverse(last), name) in entries {
        let follows = match runs.last() {
            Some(before) => first == before.header.covered.last.index + 1,
            None => first <= first_index && first_index <= last,
        };
        let is_named = |run: &Run| {
            let covered = &run.header.covered;
            (covered.first_index, covered.last.index) == (first, last)
        };
        if follows
            && let Ok(run) = Run::open(disk, dir.join(name))
            && is_named(&run)
        {
            runs.push(Arc::new(run));
        }
    }
    runs
}

pub(super) fn remove(disk: &dyn Disk, path: &Path) -> Result<(), StoreError> {
    disk.remove(path)
        .map_err(|error| StoreError::io("remove", path, error))
}
