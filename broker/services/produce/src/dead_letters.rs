//! Which dead letters their group has got again. The key-value table has this for each queue of dead letters:
//!
//! ```text
//! key   := topic ":" queue id
//! value := number of the queue (" " first offset "-" end)*
//! ```
//! The number tells a queue from that of a deleted topic with the same name.

use std::{collections::BTreeMap, fmt::Write as _, ops::Range};

use raftmq_remoting::name;
use raftmq_replica::machine::Machine;
use raftmq_state::{Redrive, State};

/// The redriven offsets of one queue, in order and apart from each other.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Redriven {
    pub number: u32,
    ranges: Vec<Range<u64>>,
    /// The value in the table; empty if there is none.
    pub stored: String,
}

pub(crate) fn key_of(topic: &str, queue_id: u32) -> String {
    format!("{topic}:{queue_id}")
}

/// Counts the dead letters of a group that were not redriven. May read the disk.
pub fn waiting(machine: &Machine, group: &str) -> u64 {
    let topic = name::dlq_topic(group);
    let (queues, stored) = {
        let state = machine.state();
        let stored = state.topic(&topic).map(|topic| topic.queues.clone());
        (
            Redriven::of_topic(&state, &topic),
            stored.unwrap_or_default(),
        )
    };
    let counts = queues.values().zip(stored).map(|(redriven, queue)| {
        let (first, _) = machine.bounds_in_log(queue.number);
        redriven.count_others(first..queue.next_offset)
    });
    counts.sum()
}

impl Redriven {
    /// Returns them by queue id, for each queue of a topic of dead letters.
    pub fn of_topic(state: &State, topic: &str) -> BTreeMap<u32, Self> {
        let found = state.topic(topic).filter(|_| name::is_dlq_topic(topic));
        let queues = (0..).zip(found.into_iter().flat_map(|found| &found.queues));
        let read = queues.map(|(queue_id, queue)| {
            let stored = state
                .key_values
                .get(Redrive::NAMESPACE, &key_of(topic, queue_id));
            (
                queue_id,
                Self::parse(queue.number, stored.unwrap_or_default()),
            )
        });
        read.collect()
    }

    fn parse(number: u32, stored: &str) -> Self {
        let mut words = stored.split(' ');
        let is_own = words.next() == Some(&number.to_string());
        let range = |word: &str| {
            let (first, end) = word.split_once('-')?;
            Some(first.parse().ok()?..end.parse().ok()?)
        };
        Self {
            number,
            ranges: words.filter(|_| is_own).filter_map(range).collect(),
            stored: stored.to_owned(),
        }
    }

    pub fn has(&self, offset: u64) -> bool {
        self.ranges.iter().any(|range| range.contains(&offset))
    }

    /// Returns those of these offsets that were not redriven.
    pub fn gaps(&self, offsets: Range<u64>) -> Vec<Range<u64>> {
        let (mut gaps, mut next) = (Vec::new(), offsets.start);
        for range in &self.ranges {
            gaps.push(next..range.start.min(offsets.end));
            next = next.max(range.end);
        }
        gaps.push(next..offsets.end);
        gaps.retain(|gap| !gap.is_empty());
        gaps
    }

    /// Counts those of these offsets that were not redriven.
    pub fn count_others(&self, offsets: Range<u64>) -> u64 {
        self.gaps(offsets)
            .iter()
            .map(|gap| gap.end - gap.start)
            .sum()
    }

    /// Returns the value with more offsets, and without what lies before `min`.
    pub(crate) fn value_with(&self, offsets: &[u64], min: u64) -> String {
        let mut all = self.ranges.clone();
        all.extend(offsets.iter().map(|offset| *offset..offset + 1));
        all.retain(|range| range.end > min);
        all.sort_by_key(|range| range.start);
        all.dedup_by(|next, last| {
            let touches = next.start <= last.end;
            if touches {
                last.end = last.end.max(next.end);
            }
            touches
        });
        let mut value = self.number.to_string();
        for range in all {
            let _ = write!(value, " {}-{}", range.start, range.end);
        }
        value
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offsets_are_remembered_for_their_own_queue_until_they_expire() {
        let value = Redriven::parse(7, "").value_with(&[5, 1, 2, 9], 0);
        assert_eq!(value, "7 1-3 5-6 9-10");
        let redriven = Redriven::parse(7, &value);
        assert_eq!(redriven.gaps(2..9), [3..5, 6..9]);
        assert_eq!(redriven.count_others(0..12), 8);
        assert_eq!(redriven.value_with(&[6, 7, 8], 3), "7 5-10");
        assert!(redriven.has(5) && !Redriven::parse(8, &value).has(5));
    }
}
