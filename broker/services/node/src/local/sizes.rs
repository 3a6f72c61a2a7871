//! Adds up the sizes of messages from the consume queue, which may wait for the disk. The sums of whole blocks are remembered.

use std::{collections::BTreeMap, ops::Range};

use parking_lot::{Mutex, MutexGuard};
use raftmq_store::{StoreError, index::QueueIndex};

/// Units that are read at a time, and whose sum is remembered.
const BLOCK: u64 = 2_048;
/// Units from which the sum of a block is guessed, and that are read at a time from each of many queues.
const SAMPLE: u64 = 32;

fn sum(index: &QueueIndex, queue: u32, offsets: Range<u64>) -> Result<(u64, u64), StoreError> {
    let units =
        index.read_anywhere(queue, offsets.start, (offsets.end - offsets.start) as usize)?;
    Ok((
        units.len() as u64,
        units.iter().map(|unit| u64::from(unit.size)).sum(),
    ))
}

/// By queue and first offset. Unit: bytes.
#[derive(Debug, Default)]
pub struct Sizes(Mutex<BTreeMap<(u32, u64), u64>>);

impl Sizes {
    fn known(&self) -> MutexGuard<'_, BTreeMap<(u32, u64), u64>> {
        self.0.lock()
    }

    /// Returns the size of the messages with these offsets. Unit: bytes.
    pub fn exact(
        &self,
        index: &QueueIndex,
        queue: u32,
        offsets: Range<u64>,
    ) -> Result<u64, StoreError> {
        self.estimate(index, queue, offsets, &mut { usize::MAX })
    }

    /// The same, but it reads at most `blocks` new blocks. Of the others it reads a sample now and then.
    pub fn estimate(
        &self,
        index: &QueueIndex,
        queue: u32,
        mut offsets: Range<u64>,
        blocks: &mut usize,
    ) -> Result<u64, StoreError> {
        let (mut size, mut guess, mut guessed) = (0, 0, 0);
        while !offsets.is_empty() {
            let (start, end) = (
                offsets.start,
                offsets.end.min((offsets.start / BLOCK + 1) * BLOCK),
            );
            let known = self.known().get(&(queue, start)).copied();
            offsets.start = end;
            size += match known {
                _ if end - start < BLOCK => sum(index, queue, start..end)?.1,
                Some(known) => known,
                None if *blocks > 0 => {
                    *blocks -= 1;
                    let (count, bytes) = sum(index, queue, start..end)?;
                    self.known()
                        .extend((count == BLOCK).then_some(((queue, start), bytes)));
                    bytes
                }
                None => {
                    if guessed % SAMPLE == 0 {
                        guess = sum(index, queue, start..start + SAMPLE)?.1 * (BLOCK / SAMPLE);
                    }
                    guessed += 1;
                    guess
                }
            };
        }
        Ok(size)
    }

    /// Forgets the blocks that are gone.
    pub fn prune(&self, index: &QueueIndex) {
        let mut next = Some(0);
        while let Some(from) = next
            && let Some(queue) = self.next_queue(from)
        {
            let (first, end) = index.bounds(queue);
            let gone = (queue, 0)..(queue, if first < end { first } else { u64::MAX });
            self.known().extract_if(gone, |_, _| true).for_each(drop);
            next = queue.checked_add(1);
        }
    }

    fn next_queue(&self, from: u32) -> Option<u32> {
        self.known()
            .range((from, 0)..)
            .next()
            .map(|((queue, _), _)| *queue)
    }

    /// Returns the address from which on the messages of these queues fit into a limit together; `None` if all do.
    pub fn first_within(
        &self,
        index: &QueueIndex,
        queues: &[u32],
        limit: u64,
    ) -> Result<Option<u64>, StoreError> {
        let (mut size, mut oldest) = (0, BTreeMap::new());
        for &queue in queues {
            let (first, end) = index.bounds(queue);
            size += self.exact(index, queue, first..end)?;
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
                    offsets.end.saturating_sub(offsets.start).min(SAMPLE) as usize,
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

    /// Messages at the addresses 0, 100 and so on. Every third one is in queue 1, the others in queue 0.
    fn index(size_of: impl Fn(u64) -> u32) -> QueueIndex {
        let index =
            QueueIndex::open(Arc::new(SimDisk::default()), Path::new("/index"), None).unwrap();
        for number in 0..30_000 {
            let queue = u32::from(number % 3 == 0);
            let unit = IndexUnit {
                physical_offset: 100 * number,
                size: size_of(number),
                tags_code: 0,
                store_timestamp_ms: 1,
            };
            index.append(&[(queue, index.bounds(queue).1, unit)]);
        }
        index
    }

    #[test]
    fn the_oldest_messages_of_all_queues_go_until_the_rest_fits() {
        let (index, sizes) = (index(|_| 100), Sizes::default());
        for (limit, first_left) in [
            (3_000_000, None),
            (2_999_999, Some(1)),
            (1_050, Some(29_990)),
            (99, Some(30_000)),
        ] {
            let within = sizes.first_within(&index, &[0, 1], limit).unwrap();
            assert_eq!(
                within.map(|address| address.div_ceil(100)),
                first_left,
                "{limit}"
            );
        }
    }

    #[test]
    fn one_large_message_counts_once_its_block_has_been_read() {
        let (index, sizes) = (
            index(|number| if number == 10_000 { 1_000_100 } else { 100 }),
            Sizes::default(),
        );
        assert_eq!(
            sizes.estimate(&index, 0, 7..20_000, &mut 0).unwrap(),
            1_999_300
        );
        assert_eq!(sizes.exact(&index, 0, 7..20_000).unwrap(), 2_999_300);
        assert_eq!(
            sizes.estimate(&index, 0, 7..20_000, &mut 0).unwrap(),
            2_999_300
        );
        index.remove_queue(0);
        sizes.prune(&index);
        assert!(sizes.known().is_empty());
    }
}
