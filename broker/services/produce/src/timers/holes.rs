//! The offsets of the timer queue that were purged before the due index got them. Packs have those that still wait, and may
//! come later.

use std::ops::Range;

use raftmq_store::{
    StoreError,
    index::{IndexUnit, QueueIndex},
};

const UNITS_AT_A_TIME: u64 = 4_096;

#[derive(Debug, Default)]
pub(super) struct Holes {
    /// In order.
    offsets: Vec<Range<u64>>,
    /// The version of the packs in which they were last looked for.
    searched: Option<u64>,
}

impl Holes {
    pub(super) fn add(&mut self, offsets: Range<u64>) {
        self.offsets.push(offsets);
        self.searched = None;
    }

    /// Calls `take` with the units that packs have of the holes, each once. May wait for the disk.
    pub(super) fn fill(
        &mut self,
        index: &QueueIndex,
        queue: u32,
        mut take: impl FnMut(&[IndexUnit]) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        let version = index.kept_version();
        let Some(end) = self
            .offsets
            .last()
            .map(|last| last.end)
            .filter(|_| self.searched != Some(version))
        else {
            return Ok(());
        };
        for mut packed in index.islands(queue, end) {
            loop {
                let at = self
                    .offsets
                    .partition_point(|hole| hole.end <= packed.start);
                let Some(hole) = self
                    .offsets
                    .get(at)
                    .filter(|hole| hole.start.max(packed.start) < packed.end)
                    .cloned()
                else {
                    break;
                };
                let from = hole.start.max(packed.start);
                let units = index.read_anywhere(
                    queue,
                    from,
                    UNITS_AT_A_TIME.min(hole.end.min(packed.end) - from) as usize,
                )?;
                if units.is_empty() {
                    break;
                }
                take(&units)?;
                packed.start = from + units.len() as u64;
                let left = [hole.start..from, packed.start..hole.end];
                self.offsets
                    .splice(at..=at, left.into_iter().filter(|hole| !hole.is_empty()));
            }
        }
        self.searched = Some(version);
        Ok(())
    }
}
