//! Reads the new log back, and compares each queue with RocketMQ's.

use std::collections::BTreeSet;

use raftmq_remoting::message::MessageView;
use raftmq_replica::machine::Machine;
use raftmq_state::visit_records;
use raftmq_store::{EntryKind, StoreError};

use crate::{
    catalog::Catalog,
    error::ImportError,
    survey::{ByQueue, Digest, of_queue},
};

const STEP_BYTES: u64 = 1 << 20;

/// What was read of a queue.
#[derive(Debug, Default)]
struct Read {
    next: u64,
    digest: Digest,
    last_address: u64,
}

impl Read {
    /// Returns `None` if the record at this address is not the first of the queue, but of one that was deleted.
    fn begin(machine: &Machine, number: u32, address: u64) -> Option<Self> {
        let next = machine.index().bounds(number).0;
        let first = machine.index().read(number, next, 1).ok()?.pop()?;
        (first.physical_offset == address).then(|| Self {
            next,
            ..Self::default()
        })
    }
}

/// What was read of the new log.
#[derive(Debug, Default)]
pub(crate) struct Verifier {
    next_index: u64,
    queues: ByQueue<Option<Read>>,
}

impl Verifier {
    /// Reads on to the end of the log, and tells `reached` each address on the way.
    pub(crate) fn advance(
        &mut self,
        machine: &Machine,
        catalog: &Catalog,
        reached: &mut dyn FnMut(u64),
    ) -> Result<(), ImportError> {
        let (log, state) = (machine.log(), machine.state());
        loop {
            let entries = log.read(self.next_index.max(log.first_index()), u64::MAX, STEP_BYTES)?;
            let Some(last) = entries.last() else {
                return Ok(());
            };
            for entry in entries
                .iter()
                .filter(|entry| entry.kind == EntryKind::Normal)
            {
                let visited = visit_records(&entry.payload, |position, record| {
                    let Ok(message) = MessageView::new(record) else {
                        return;
                    };
                    let (topic, queue_id) = (message.topic(), message.queue_id());
                    let address = entry.payload_physical() + position as u64;
                    let read = of_queue(&mut self.queues, topic, queue_id);
                    if read.is_none() {
                        let queue = state.topic(topic).and_then(|topic| topic.queue(queue_id));
                        *read = queue.and_then(|queue| Read::begin(machine, queue.number, address));
                    }
                    let Some(read) = read else { return };
                    // RocketMQ may have deleted what an earlier attempt copied.
                    let run = catalog.run(topic, queue_id);
                    if run.is_none_or(|run| read.next >= run.first) {
                        read.digest.add(&message);
                    }
                    (read.next, read.last_address) = (read.next + 1, address);
                });
                visited.map_err(|error| StoreError::decode("the log", error.to_string()))?;
            }
            self.next_index = last.id.index + 1;
            reached(last.end_physical());
        }
    }

    pub(crate) fn forget(&mut self, topic: &str) {
        self.queues.remove(topic);
    }

    /// Returns the topics with a queue that does not have its messages at their offsets, also by the consume queue.
    pub(crate) fn differing(
        &self,
        machine: &Machine,
        catalog: &Catalog,
    ) -> Result<BTreeSet<String>, ImportError> {
        let (state, mut differing) = (machine.state(), BTreeSet::new());
        for (name, topic) in &catalog.topics {
            let queues = state.topic(name).map_or(&[][..], |topic| &topic.queues);
            for queue_id in (0..queues.len() as u32).chain(
                topic
                    .runs
                    .keys()
                    .copied()
                    .filter(|id| *id as usize >= queues.len()),
            ) {
                let run = topic.runs.get(&queue_id).cloned().unwrap_or_default();
                let queue = queues.get(queue_id as usize);
                let read = self
                    .queues
                    .get(name)
                    .and_then(|queues| queues.get(&queue_id)?.as_ref());
                let mut is_equal = queue.map_or(0, |queue| queue.next_offset) == run.next
                    && read.map(|read| read.digest).unwrap_or_default() == run.digest;
                if let (Some(queue), Some(read)) = (queue, read) {
                    let last = machine.index().read(queue.number, read.next - 1, 1)?;
                    is_equal &= read.next == run.next
                        && last
                            .first()
                            .is_some_and(|unit| unit.physical_offset == read.last_address);
                }
                if !is_equal {
                    differing.insert(name.clone());
                }
            }
        }
        Ok(differing)
    }
}
