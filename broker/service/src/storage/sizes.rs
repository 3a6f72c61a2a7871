//! Adds up the sizes of messages from the consume queue, which may wait for the disk.

use std::{collections::BTreeMap, ops::Range};

use raftmq_store::{StoreError, index::QueueIndex};

/// Units that are read at a time, and whose sum is remembered.
const BLOCK: u64 = 4_096;
/// A longer range is estimated from this many places, which have a block of units together.
const SAMPLES: u64 = 64;

fn sum(index: &QueueIndex, queue: u32, offsets: Range<u64>) -> Result<u64, StoreError> {
    let units = index.read(
        queue,
        offsets.start,
        offsets.end.saturating_sub(offsets.start) as usize,
    )?;
    Ok(units.iter().map(|unit| u64::from(unit.size)).sum())
}

/// Returns the size of the messages with these offsets, which is exact for a few thousand. Unit: bytes.
pub(super) fn estimate(
    index: &QueueIndex,
    queue: u32,
    offsets: Range<u64>,
) -> Result<u64, StoreError> {
    let count = offsets.end.saturating_sub(offsets.start);
    if count <= BLOCK {
        return sum(index, queue, offsets);
    }
    let starts = (0..SAMPLES).map(|sample| offsets.start + sample * (count / SAMPLES));
    let samples = starts.map(|start| sum(index, queue, start..start + BLOCK / SAMPLES));
    let sampled = samples.sum::<Result<u64, _>>()?;
    Ok(
        u64::try_from(u128::from(sampled) * u128::from(count) / u128::from(BLOCK))
            .unwrap_or(u64::MAX),
    )
}

/// Exact sizes, for the topics that have a limit. It remembers the sums of whole blocks from one round to the next.
#[derive(Debug, Default)]
pub(super) struct Tally {
    /// By queue and first offset.
    known: BTreeMap<(u32, u64), u64>,
    earlier: BTreeMap<(u32, u64), u64>,
}

impl Tally {
    /// Forgets what the last round has not used.
    pub(super) fn begin_round(&mut self) {
        self.earlier = std::mem::take(&mut self.known);
    }

    fn size(
        &mut self,
        index: &QueueIndex,
        queue: u32,
        mut offsets: Range<u64>,
    ) -> Result<u64, StoreError> {
        let mut size = 0;
        while !offsets.is_empty() {
            let (key, end) = (
                (queue, offsets.start),
                offsets.end.min((offsets.start / BLOCK + 1) * BLOCK),
            );
            let is_whole = end - offsets.start == BLOCK;
            let known = self.earlier.remove(&key).filter(|_| is_whole);
            let block = known.map_or_else(|| sum(index, queue, offsets.start..end), Ok)?;
            self.known.extend(is_whole.then_some((key, block)));
            (size, offsets.start) = (size + block, end);
        }
        Ok(size)
    }

    /// Returns the address from which on the messages of these queues fit into a limit together; `None` if all do.
    pub(super) fn first_within(
        &mut self,
        index: &QueueIndex,
        queues: &[u32],
        limit: u64,
    ) -> Result<Option<u64>, StoreError> {
        let (mut size, mut oldest) = (0, BTreeMap::new());
        for &queue in queues {
            let (first, end) = index.bounds(queue);
            size += self.size(index, queue, first..end)?;
            if let Some(unit) = index.read(queue, first, 1)?.pop() {
                oldest.insert(unit.physical_offset, (queue, first..end, vec![unit]));
            }
        }
        let mut within = None;
        // The units of each queue are in reverse order, and it is listed under the address of the last one.
        while size > limit
            && let Some((address, (queue, mut offsets, mut units))) = oldest.pop_first()
        {
            size = size.saturating_sub(units.pop().map_or(0, |unit| unit.size.into()));
            (within, offsets.start) = (Some(address + 1), offsets.start + 1);
            if units.is_empty() {
                units = index.read(
                    queue,
                    offsets.start,
                    (offsets.end - offsets.start).min(BLOCK / SAMPLES) as usize,
                )?;
                units.reverse();
            }
            match units.last() {
                Some(next) => drop(oldest.insert(next.physical_offset, (queue, offsets, units))),
                // A purge has come between, and has deleted more than was counted.
                None if !offsets.is_empty() => break,
                None => {}
            }
        }
        Ok(within)
    }
}

#[cfg(test)]
mod tests {
    use std::{path::Path, sync::Arc};

    use raftmq_simulated_disk::disk::SimDisk;
    use raftmq_store::index::IndexUnit;

    use super::*;

    /// Messages of 100 bytes at the addresses 0, 100 and so on. Every third one is in queue 1, the others in queue 0.
    fn index(messages: u64) -> QueueIndex {
        let index =
            QueueIndex::open(Arc::new(SimDisk::default()), Path::new("/index"), None).unwrap();
        for number in 0..messages {
            let queue = u32::from(number % 3 == 0);
            let unit = IndexUnit {
                physical_offset: 100 * number,
                size: 100,
                tags_code: 0,
                store_timestamp_ms: 1,
            };
            index.append(&[(queue, index.bounds(queue).1, unit)]);
        }
        index
    }

    #[test]
    fn the_oldest_messages_of_all_queues_go_until_the_rest_fits() {
        let (index, mut tally) = (index(30_000), Tally::default());
        for (limit, first_left) in [
            (3_000_000, None),
            (2_999_999, Some(1)),
            (1_050, Some(29_990)),
            (99, Some(30_000)),
        ] {
            tally.begin_round();
            let within = tally.first_within(&index, &[0, 1], limit).unwrap();
            assert_eq!(
                within.map(|address| address.div_ceil(100)),
                first_left,
                "{limit}"
            );
        }
        assert_eq!(estimate(&index, 0, 7..20_000).unwrap(), 1_999_300);
    }
}
