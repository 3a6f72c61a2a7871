//! Tells the lag of a lane from that of its base. Offsets count the messages of both, so the records are read.

use raftmq_remoting::message::MessageView;
use raftmq_replica::{lag::QueueLag, machine::Machine};

use crate::records::read_records;

/// One request reads at most this much. Each message counts as at least [`RECORD_BYTES_MIN`].
const READ_BYTES_MAX: u64 = 8 << 20;
const RECORD_BYTES_MIN: u64 = 1 << 10;

/// Counts lags for one request, exactly for as long as that is cheap.
#[derive(Debug)]
pub struct LagCounter<'a> {
    machine: &'a Machine,
    room_bytes: u64,
    is_estimate: bool,
}

impl<'a> LagCounter<'a> {
    pub fn new(machine: &'a Machine) -> Self {
        Self {
            machine,
            room_bytes: READ_BYTES_MAX,
            is_estimate: false,
        }
    }

    /// Returns how many messages wait for a group in a queue. May wait for the disk.
    pub fn messages(&mut self, name: (&str, &str, u32), queue: &QueueLag) -> u64 {
        let (all, others) = (queue.messages(self.machine), self.of_others(name, queue));
        self.is_estimate |= others.is_none();
        all.saturating_sub(others.unwrap_or(0))
    }

    /// Adds up [`Self::messages`] for the queues of a topic.
    pub fn total(&mut self, (group, topic): (&str, &str), queues: &[QueueLag]) -> u64 {
        let each = (0..).zip(queues);
        each.map(|(queue_id, queue)| self.messages((group, topic, queue_id), queue))
            .sum()
    }

    /// Returns whether a count since the last call may have included the messages of other groups.
    pub fn take_is_estimate(&mut self) -> bool {
        std::mem::take(&mut self.is_estimate)
    }

    /// Counts the messages after a group's offset that belong to its lanes or its base; `None` if they are not read.
    fn of_others(
        &mut self,
        (group, topic, queue_id): (&str, &str, u32),
        queue: &QueueLag,
    ) -> Option<u64> {
        let (machine, index) = (self.machine, self.machine.index());
        let (share, offset) = {
            let state = machine.state();
            let offset = state.consumer_offset(group, topic, queue_id);
            (state.share(group, topic), offset.max(queue.committed))
        };
        let Some(share) = share else { return Some(0) };
        let from = offset.unwrap_or(0).max(index.bounds(queue.number).0);
        let count = queue.end.saturating_sub(from);
        if count > self.room_bytes / RECORD_BYTES_MIN {
            return None;
        }
        let units = index.read(queue.number, from, count as usize).ok()?;
        let sizes = units.iter().map(|unit| u64::from(unit.size));
        let bytes: u64 = sizes.map(|size| size.max(RECORD_BYTES_MIN)).sum();
        let room_bytes = self.room_bytes.checked_sub(bytes);
        self.room_bytes = room_bytes.filter(|_| units.len() as u64 == count)?;
        let (chosen, mut others) = (Vec::from_iter((from..).zip(units)), 0);
        let read = read_records(machine, queue.number, &chosen, |_, unit, record| {
            let is_other =
                |view: MessageView<'_>| !share.has(unit.physical_offset, view.properties());
            others += u64::from(MessageView::new(&record).is_ok_and(is_other));
            Ok(())
        });
        read.ok().map(|()| others)
    }
}
