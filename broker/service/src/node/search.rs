//! Finds the first message of a queue that was really stored at a time or later, although the clock that stamped it may have
//! been behind.

use raftmq_remoting::message::MessageView;
use raftmq_store::StoreError;

use super::{Node, time::TOLERANCE_MS};

impl Node {
    /// Returns the offset at which a group gets all messages since `time_ms`. May wait for the disk.
    pub fn offset_since(&self, queue: u32, time_ms: u64) -> Result<u64, StoreError> {
        let index = self.machine.index();
        let stamp_ms = self.time.earliest_stamp(time_ms, self.message_life_ms());
        let offset = index.offset_by_time(queue, stamp_ms)?;
        if self.time.agreed_ms().is_some() {
            return Ok(offset);
        }
        // No other broker vouches for the clock, so producers are its witnesses: nothing is stored before it is born.
        match self.times_before(queue, offset)? {
            Some((born_ms, stored_ms))
                if born_ms >= time_ms && born_ms > stored_ms + TOLERANCE_MS =>
            {
                let behind_ms = born_ms - stored_ms + TOLERANCE_MS;
                index.offset_by_time(queue, time_ms.saturating_sub(behind_ms).min(stamp_ms))
            }
            _ => Ok(offset),
        }
    }

    /// Returns when the message before an offset was born and stored, if the log has it. Unit: ms since 1970.
    fn times_before(&self, queue: u32, offset: u64) -> Result<Option<(u64, u64)>, StoreError> {
        let before = offset
            .checked_sub(1)
            .map(|before| self.machine.index().read(queue, before, 1));
        let Some(unit) = before.transpose()?.and_then(|units| units.first().copied()) else {
            return Ok(None);
        };
        // A message that is purged or damaged is no witness.
        let record = self
            .machine
            .read_record(unit.physical_offset, unit.size)
            .ok();
        let view = record
            .as_ref()
            .and_then(|record| MessageView::new(record).ok());
        let born_ms = view.and_then(|view| u64::try_from(view.born_timestamp_ms()).ok());
        Ok(born_ms.map(|born_ms| (born_ms, unit.store_timestamp_ms)))
    }
}
