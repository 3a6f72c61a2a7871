//! Which checkpoints are taken and kept: the newest, from which a restart may begin, and those at the ends of
//! segments, up to which the log may be purged.
//!
//! Each contains the whole state, which may be large compared to a segment: one per segment would then fill
//! the disk with states. So only the newest segment ends all have one. Further back a purge finds fewer
//! points, and removes a few segments more or less than it otherwise would. Nor is one taken at every
//! segment end: writing states may cost as much as writing the log, but no more.

use std::{collections::BTreeSet, sync::atomic::Ordering};

use raftmq_store::StoreError;

use super::{Checkpoints, RollPoint, newest_locals};

/// The newest checkpoints at segment ends are all kept while they take no more than this together.
/// Unit: bytes.
const ALL_KEPT_BYTES: u64 = 16 << 20;
/// Between two of the older ones, the log grows by at least this many times the size of a
/// checkpoint: together they take at most a quarter of the log's space.
const LOG_FACTOR: u64 = 4;

impl Checkpoints {
    /// Returns whether a segment end at this address is worth a checkpoint: since the last one, the log has
    /// grown by at least the size of a checkpoint.
    pub(crate) fn is_worth_checkpoint(&self, physical_offset: u64) -> bool {
        let size = self.newest_bytes.load(Ordering::Relaxed);
        let last = self.known().values().rev().find_map(|known| known.roll);
        // A last one after this address belongs to a former log.
        let grown = last.and_then(|last| physical_offset.checked_sub(last.physical_offset));
        grown.is_none_or(|grown| grown >= size)
    }

    /// Deletes checkpoints that are no longer needed: local ones except the newest few, roll points
    /// below `purged` or too many for the disk, and damaged ones that newer ones replace.
    pub fn prune(&self, purged: Option<u64>) -> Result<(), StoreError> {
        let chosen = self.chosen.load(Ordering::SeqCst);
        let (locals, rolls) = {
            let mut known = self.known();
            let locals = newest_locals(&known);
            for (index, known) in known.iter_mut() {
                known.manifest = known.manifest.take().filter(|_| locals.contains(index));
            }
            let rolls = known.range(purged.unwrap_or(0)..);
            let rolls = rolls.filter_map(|(_, known)| Some((known.roll?, known.bytes)));
            (locals, kept(&rolls.collect::<Vec<_>>(), chosen))
        };
        // Another thread may be storing a newer one.
        let newest = locals.first().copied().unwrap_or(0);
        for index in self.dir.list()? {
            if index < newest && !locals.contains(&index) && !rolls.contains(&index) {
                self.known().remove(&index);
                self.dir.remove(index)?;
            }
        }
        Ok(())
    }
}

/// Returns the indexes of the roll points to keep. `rolls` has all of them with their file sizes, oldest
/// first. The first one stays, as the log may begin there, and so does the one at `chosen`.
fn kept(rolls: &[(RollPoint, u64)], chosen: u64) -> BTreeSet<u64> {
    let mut bytes = 0_u64;
    let newest = rolls.iter().rev().take_while(|(_, size)| {
        bytes = bytes.saturating_add(*size);
        bytes <= ALL_KEPT_BYTES
    });
    let older = rolls.len().saturating_sub(newest.count().max(1));
    let mut last = None;
    let mut kept = BTreeSet::new();
    for (at, (roll, size)) in rolls.iter().enumerate() {
        let grown = last.map_or(u64::MAX, |last| roll.physical_offset.saturating_sub(last));
        let is_far = grown >= size.saturating_mul(LOG_FACTOR);
        if at >= older || is_far || roll.id.index == chosen {
            last = Some(roll.physical_offset);
            kept.insert(roll.id.index);
        }
    }
    kept
}

#[cfg(test)]
mod tests {
    use raftmq_store::LogId;

    use super::*;

    const MIB: u64 = 1 << 20;

    /// Returns the ends of `count` segments of 1 MiB, with checkpoints of `size` bytes.
    fn rolls(count: u64, size: u64) -> Vec<(RollPoint, u64)> {
        let roll = |number| RollPoint {
            id: LogId {
                term: 1,
                node: 0,
                index: number,
            },
            physical_offset: number * MIB,
            last_store_timestamp_ms: 1,
        };
        (1..=count).map(|number| (roll(number), size)).collect()
    }

    #[test]
    fn each_segment_has_a_checkpoint_where_the_state_is_small() {
        let all: BTreeSet<u64> = (1..=1_000).collect();
        assert_eq!(kept(&rolls(1_000, 10 << 10), 0), all);
        assert_eq!(kept(&[], 0), BTreeSet::new());
    }

    #[test]
    fn checkpoints_as_large_as_segments_take_a_quarter_of_the_log() {
        let all = rolls(100, MIB);
        let found = kept(&all, 0);
        let older: BTreeSet<u64> = (1..85).step_by(4).collect();
        let newest: BTreeSet<u64> = (85..=100).collect();
        assert_eq!(found, &older | &newest);
        // Those that were kept stay when there are more.
        let mut left = all.clone();
        left.retain(|(roll, _)| found.contains(&roll.id.index));
        left.extend(rolls(120, MIB).into_iter().skip(100));
        assert!(older.is_subset(&kept(&left, 0)));
        assert!(kept(&all, 2).contains(&2), "a purge goes by it");
    }

    #[test]
    fn the_newest_stays_whatever_its_size() {
        assert_eq!(kept(&rolls(3, 100 * MIB), 0), BTreeSet::from([1, 3]));
    }
}
