//! How far a consumer group is behind. Requests, metrics, the console and drains all count the queues listed here.
//!
//! Each function locks the state for one topic at most.

use crate::machine::Machine;

/// A group's position in one queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QueueLag {
    /// The queue's number in the consume queue.
    pub number: u32,
    /// The group's offset; `None` if it has not consumed from this queue.
    pub committed: Option<u64>,
    /// Offset of the next message to be stored.
    pub end: u64,
    /// Whether consumers are told of the queue. A topic that has shrunk has others too.
    pub is_readable: bool,
}

impl QueueLag {
    /// Returns the number of messages that wait for the group. Purged ones do not. May read the disk.
    #[must_use]
    pub fn messages(&self, machine: &Machine) -> u64 {
        match self.committed.unwrap_or(0) < self.end {
            true => waiting(
                self.committed,
                machine.index().bounds(self.number).0,
                self.end,
            ),
            false => 0,
        }
    }
}

/// Returns how many of the messages from `min` to `end` wait for a group with this offset.
#[must_use]
pub fn waiting(committed: Option<u64>, min: u64, end: u64) -> u64 {
    end.saturating_sub(committed.unwrap_or(0).max(min))
}

/// Returns the topics in which a group has an offset, sorted. Its retry topics are among them.
#[must_use]
pub fn topics_of(machine: &Machine, group: &str) -> Vec<String> {
    let state = machine.state();
    state
        .offsets
        .topics_of_group(group)
        .map(str::to_owned)
        .collect()
}

/// Returns the readable queues of a topic in order, and after them any others in which the group has an offset.
#[must_use]
pub fn queues_of(machine: &Machine, group: &str, topic: &str) -> Vec<QueueLag> {
    let state = machine.state();
    let Some(found) = state.topic(topic) else {
        return Vec::new();
    };
    let queues = (0..).zip(&found.queues).map(|(queue_id, queue)| QueueLag {
        number: queue.number,
        committed: state.consumer_offset(group, topic, queue_id),
        end: queue.next_offset,
        is_readable: queue_id < found.config.read_queue_nums,
    });
    queues
        .filter(|queue| queue.is_readable || queue.committed.is_some())
        .collect()
}
