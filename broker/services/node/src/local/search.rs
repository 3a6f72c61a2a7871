//! Finds the first message of a queue that was really stored at a time or later, although the clock that stamped it may have
//! been behind.

use raftmq_remoting::{message::MessageView, properties::PROPERTY_REAL_TOPIC};
use raftmq_store::StoreError;

use super::time::TOLERANCE_MS;
use crate::Node;

/// The messages before a result that are heard as witnesses, and the most that are read to find them.
const WITNESSES_MAX: usize = 64;
const READ_MAX: u64 = 4_096;
const READ_BYTES_MAX: u32 = 64 << 20;
/// How often a result may move on their word.
const MOVES_MAX: usize = 16;

impl Node {
    /// Returns the offset at which a group gets all messages since `time_ms`. May wait for the disk.
    pub fn offset_since(&self, queue: u32, time_ms: u64) -> Result<u64, StoreError> {
        let index = self.machine.index();
        let stamp_ms = self.time.earliest_stamp(time_ms, self.message_life_ms());
        let mut offset = index.offset_by_time(queue, stamp_ms)?;
        if self.time.agreed_ms().is_some() {
            return Ok(offset);
        }
        // No other broker vouches for the clock, so producers are its witnesses: nothing is stored before it is born.
        for _ in 0..MOVES_MAX {
            let Some(behind_ms) = self.behind_before(queue, offset, time_ms)? else {
                break;
            };
            let stamp_ms = time_ms.saturating_sub(behind_ms + TOLERANCE_MS);
            offset = offset.min(index.offset_by_time(queue, stamp_ms)?);
        }
        Ok(offset)
    }

    /// Returns how far the clock was behind that of a producer, if one of the messages before an offset was born at
    /// `time_ms` or later. One is too few: it may come from the broker's own machine.
    fn behind_before(
        &self,
        queue: u32,
        offset: u64,
        time_ms: u64,
    ) -> Result<Option<u64>, StoreError> {
        let index = self.machine.index();
        let from = offset.saturating_sub(READ_MAX).max(index.bounds(queue).0);
        let (mut left, mut heard) = (READ_BYTES_MAX, 0);
        for unit in index
            .read(queue, from, offset.saturating_sub(from) as usize)?
            .iter()
            .rev()
        {
            // A message that is purged or damaged is no witness.
            let record = self
                .machine
                .read_record(unit.physical_offset, unit.size)
                .ok();
            let view = record
                .as_ref()
                .and_then(|record| MessageView::new(record).ok());
            // One that has waited, as a timer or in a transaction, was born too early to tell.
            heard += usize::from(
                view.as_ref()
                    .is_some_and(|view| view.property(PROPERTY_REAL_TOPIC).is_none()),
            );
            let born_ms = view.map_or(0, |view| view.born_timestamp_ms().max(0).cast_unsigned());
            if born_ms >= time_ms && born_ms > unit.store_timestamp_ms + TOLERANCE_MS {
                return Ok(Some(born_ms - unit.store_timestamp_ms));
            }
            left = left.saturating_sub(unit.size);
            if left == 0 || heard == WITNESSES_MAX {
                break;
            }
        }
        Ok(None)
    }
}
