//! Popped messages: those that a group has taken but not acknowledged.
//!
//! A pop takes messages at the group's consumer offset and moves the offset past them, as one step.
//! From then on they are kept here, by their queue offsets, until they are acknowledged or their time is
//! over. In the latter case they are removed here and stored in the retry topic, as one step, so that
//! none is lost or redelivered twice (invariant P2).
//!
//! ```text
//! queue    0 1 2 3 4 5 6 7 8 9 ...
//!              ▲ ▲   ▲             run: base 2, mask 0b1011 popped, with the same pop time and deadline
//!                  └── acknowledged, or not wanted by the filter
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::invariant::{InvariantId, Violation};
use crate::per_queue::PerQueue;
use crate::pop_command::Places;
use crate::topic::TopicTable;

/// Clocks of leaders that were ahead by less than this do no harm. Unit: ms.
const AHEAD_MS: u64 = 60_000;
/// Most runs examined for that at once, because no entry is applied in the meantime.
const RUNS_LOOKED_AT: usize = 1_000;

/// A queue from the point of view of one group.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct PopQueue {
    /// Subscription group.
    pub group: String,
    pub topic: String,
    /// Queue of the topic.
    pub queue_id: u32,
}

/// A popped message whose time is over.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DuePop {
    /// The queue it was popped from.
    pub queue: Arc<PopQueue>,
    /// Its offset in that queue.
    pub queue_offset: u64,
    /// When it was popped, as in its receipt handle. Unit: ms since 1970.
    pub popped_ms: u64,
    /// When its time was over. Unit: ms since 1970.
    pub due_ms: u64,
    /// Whether the next delivery does not count as another attempt.
    pub keeps_count: bool,
}

/// Messages with the same pop time and deadline.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Run {
    /// Bit i stands for the queue offset i after the base of the run. Bit 0 is set.
    pub(crate) mask: u64,
    pub(crate) popped_ms: u64,
    pub(crate) invisible_ms: u32,
    pub(crate) keeps_count: bool,
}

impl Run {
    pub(crate) fn due_ms(&self) -> u64 {
        self.popped_ms.saturating_add(u64::from(self.invisible_ms))
    }

    /// The messages of the run.
    fn messages(self, queue: &Arc<PopQueue>, base: u64) -> impl Iterator<Item = DuePop> {
        let mask = self.mask;
        let offsets = Places { base, mask }.offsets();
        offsets.map(move |queue_offset| DuePop {
            queue: Arc::clone(queue),
            queue_offset,
            popped_ms: self.popped_ms,
            due_ms: self.due_ms(),
            keeps_count: self.keeps_count,
        })
    }
}

/// Returns the invisible time of a message if the clock of the leader that popped it was ahead by more than that time,
/// and by more than a minute. It would otherwise be redelivered much too late. Unit: ms.
pub(crate) fn given_ahead(popped_ms: u64, due_ms: u64, now_ms: u64) -> Option<u32> {
    // A deadline before the pop time was set after the clock had been corrected.
    let given_ms = due_ms.checked_sub(popped_ms)?;
    let is_ahead = popped_ms.saturating_sub(now_ms) > given_ms.max(AHEAD_MS);
    is_ahead.then(|| u32::try_from(given_ms).unwrap_or(u32::MAX))
}

/// Runs of one queue by their bases. No message is in two runs.
pub(crate) type Runs = BTreeMap<u64, Run>;

/// Messages that a group has popped from a queue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Taken {
    queue: Arc<PopQueue>,
    pub(crate) runs: Runs,
}

/// All popped messages.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Pops {
    pub(crate) queues: PerQueue<Taken>,
    /// (deadline, queue, base) of each run.
    due: BTreeSet<(u64, Arc<PopQueue>, u64)>,
    /// Number of popped messages.
    len: usize,
    /// Number of popped messages by group; never 0.
    of_group: BTreeMap<String, usize>,
}

impl Pops {
    /// Number of popped messages that are neither acknowledged nor due.
    pub fn count(&self) -> usize {
        self.len
    }

    /// Number of popped messages of one group that are neither acknowledged nor due.
    pub(crate) fn count_of_group(&self, group: &str) -> usize {
        self.of_group.get(group).copied().unwrap_or(0)
    }

    /// Number of messages that a group has popped from one queue.
    pub fn count_in(&self, group: &str, topic: &str, queue_id: u32) -> u64 {
        let taken = self.queues.get(group, topic, queue_id);
        let runs = taken.into_iter().flat_map(|taken| taken.runs.values());
        runs.map(|run| u64::from(run.mask.count_ones())).sum()
    }

    /// The offsets of the messages that a group has popped from one queue, run by run. The first is the lowest.
    pub fn offsets_in(&self, group: &str, topic: &str, queue_id: u32) -> impl Iterator<Item = u64> {
        let taken = self.queues.get(group, topic, queue_id);
        let runs = taken.into_iter().flat_map(|taken| &taken.runs);
        runs.flat_map(|(base, run)| {
            (0..64)
                .filter(|bit| run.mask >> bit & 1 == 1)
                .map(move |bit| base + bit)
        })
    }

    /// The earliest deadline of a popped message. Unit: ms since 1970.
    pub fn next_due_ms(&self) -> Option<u64> {
        self.due.first().map(|(due_ms, ..)| *due_ms)
    }

    /// Returns the popped messages that are due at `now_ms`, oldest first: about `most` of them, after the first
    /// `skipped`.
    pub fn due(&self, now_ms: u64, mut skipped: usize, most: usize) -> Vec<DuePop> {
        let mut due = Vec::new();
        for (due_ms, queue, base) in &self.due {
            if *due_ms > now_ms || due.len() >= most {
                break;
            }
            let Some(run) = self.run(queue, *base) else {
                continue;
            };
            let passed = skipped.min(run.mask.count_ones() as usize);
            skipped -= passed;
            due.extend(run.messages(queue, *base).skip(passed));
        }
        due
    }

    /// Returns about `most` popped messages whose deadline is much too late because their leader's clock was ahead.
    /// Examines only the latest deadlines, so it may miss some if consumers have asked for very long times.
    pub fn popped_ahead(&self, now_ms: u64, most: usize) -> Vec<DuePop> {
        let mut ahead = Vec::new();
        for (due_ms, queue, base) in self.due.iter().rev().take(RUNS_LOOKED_AT) {
            if *due_ms <= now_ms || ahead.len() >= most {
                break;
            }
            let run = self.run(queue, *base);
            let run = run.filter(|run| given_ahead(run.popped_ms, *due_ms, now_ms).is_some());
            ahead.extend(run.into_iter().flat_map(|run| run.messages(queue, *base)));
        }
        ahead
    }

    fn run(&self, queue: &PopQueue, base: u64) -> Option<Run> {
        let taken = self
            .queues
            .get(&queue.group, &queue.topic, queue.queue_id)?;
        taken.runs.get(&base).copied()
    }

    /// Whether a message is popped and not acknowledged, with this deadline.
    pub fn has_due(&self, queue: (&str, &str, u32), queue_offset: u64, due_ms: u64) -> bool {
        let place = Places::one(queue_offset);
        self.find(queue, place, |run| run.due_ms() == due_ms)
            .is_some()
    }

    /// Whether a message is popped and not acknowledged, with this pop time in its receipt.
    pub(crate) fn has_popped(
        &self,
        queue: (&str, &str, u32),
        queue_offset: u64,
        popped_ms: u64,
    ) -> bool {
        self.due_ms(queue, queue_offset, popped_ms).is_some()
    }

    /// The deadline of such a message. Unit: ms since 1970.
    pub(crate) fn due_ms(
        &self,
        queue: (&str, &str, u32),
        queue_offset: u64,
        popped_ms: u64,
    ) -> Option<u64> {
        let place = Places::one(queue_offset);
        self.find(queue, place, |run| run.popped_ms == popped_ms)
            .map(Run::due_ms)
    }

    /// Creates the table from a checkpoint.
    pub(crate) fn restored(runs: PerQueue<Runs>) -> Self {
        let mut pops = Self::default();
        for (group, topic, queue_id, runs) in runs.iter() {
            for (base, run) in runs {
                pops.put(group, topic, queue_id, *base, *run);
            }
        }
        pops
    }

    /// Number of runs.
    pub(crate) fn run_count(&self) -> usize {
        self.due.len()
    }

    /// Updates the number of messages of a group.
    fn recount(&mut self, group: &str, added: usize, removed: usize) {
        self.len = self.len + added - removed;
        let of_group = self.count_of_group(group) + added - removed;
        match (of_group, self.of_group.get_mut(group)) {
            (0, _) => {
                self.of_group.remove(group);
            }
            (_, Some(count)) => *count = of_group,
            (_, None) => {
                self.of_group.insert(group.to_owned(), of_group);
            }
        }
    }

    /// Adds a run. Its messages must not be in another run.
    pub(crate) fn put(&mut self, group: &str, topic: &str, queue_id: u32, base: u64, run: Run) {
        if self.queues.get(group, topic, queue_id).is_none() {
            let queue = Arc::new(PopQueue {
                group: group.to_owned(),
                topic: topic.to_owned(),
                queue_id,
            });
            let taken = Taken {
                queue,
                runs: Runs::new(),
            };
            self.queues.insert(group, topic, queue_id, taken);
        }
        if let Some(taken) = self.queues.get_mut(group, topic, queue_id) {
            taken.runs.insert(base, run);
            let queue = Arc::clone(&taken.queue);
            self.due.insert((run.due_ms(), queue, base));
            self.recount(group, run.mask.count_ones() as usize, 0);
        }
    }

    /// Removes the messages at `places` from the runs that `matches` accepts. Returns how many were removed.
    pub(crate) fn remove(
        &mut self,
        (group, topic, queue_id): (&str, &str, u32),
        places: Places,
        matches: impl Fn(&Run) -> bool,
    ) -> usize {
        let Some(taken) = self.queues.get_mut(group, topic, queue_id) else {
            return 0;
        };
        // At most 127 runs, because their bases differ.
        let near = places.base.saturating_sub(63)..=places.base.saturating_add(63);
        let near = taken.runs.range(near);
        let hit = |(base, run): (&u64, &Run)| {
            let removed = places.mask_relative_to(*base) & run.mask;
            (removed != 0 && matches(run)).then_some((*base, *run, removed))
        };
        let hits: Vec<(u64, Run, u64)> = near.filter_map(hit).collect();
        let mut count = 0;
        for (base, run, removed) in hits {
            count += removed.count_ones() as usize;
            taken.runs.remove(&base);
            self.due
                .remove(&(run.due_ms(), Arc::clone(&taken.queue), base));
            if let Some(left) = Places::new(base, run.mask & !removed) {
                let mask = left.mask;
                taken.runs.insert(left.base, Run { mask, ..run });
                let queue = Arc::clone(&taken.queue);
                self.due.insert((run.due_ms(), queue, left.base));
            }
        }
        if taken.runs.is_empty() {
            self.queues.remove(group, topic, queue_id);
        }
        self.recount(group, 0, count);
        count
    }

    /// Returns the run of the message at `place`, if `matches` accepts it.
    fn find(
        &self,
        (group, topic, queue_id): (&str, &str, u32),
        place: Places,
        matches: impl Fn(&Run) -> bool,
    ) -> Option<&Run> {
        let taken = self.queues.get(group, topic, queue_id)?;
        let mut near = taken.runs.range(place.base.saturating_sub(63)..=place.base);
        near.find_map(|(base, run)| {
            (place.mask_relative_to(*base) & run.mask != 0 && matches(run)).then_some(run)
        })
    }

    /// Removes all popped messages of these queues. The cost depends only on them, because other queues may have a
    /// million popped messages.
    fn forget(&mut self, queues: Vec<Arc<PopQueue>>) {
        for queue in queues {
            let (group, topic, queue_id) = (&queue.group, &queue.topic, queue.queue_id);
            let Some(taken) = self.queues.get(group, topic, queue_id) else {
                continue;
            };
            let mut count = 0;
            for (base, run) in &taken.runs {
                count += run.mask.count_ones() as usize;
                self.due.remove(&(run.due_ms(), Arc::clone(&queue), *base));
            }
            self.queues.remove(group, topic, queue_id);
            self.recount(group, 0, count);
        }
    }

    pub(crate) fn remove_topic(&mut self, topic: &str) {
        let groups = self.queues.groups_of_topic(topic);
        let queues = groups.flat_map(|group| self.queues.of_group(group));
        let gone = queues.filter(|(other, ..)| *other == topic);
        let gone = gone.map(|(.., taken)| Arc::clone(&taken.queue)).collect();
        self.forget(gone);
    }

    pub(crate) fn remove_group(&mut self, group: &str) {
        let queues = self.queues.of_group(group);
        let gone = queues.map(|(.., taken)| Arc::clone(&taken.queue)).collect();
        self.forget(gone);
    }

    pub(crate) fn remove_pair(&mut self, group: &str, topic: &str) {
        let queues = self.queues.of_group(group);
        let gone = queues.filter(|(other, ..)| *other == topic);
        let gone = gone.map(|(.., taken)| Arc::clone(&taken.queue)).collect();
        self.forget(gone);
    }

    /// Checks P1 and P2.
    pub(crate) fn check(&self, topics: &TopicTable) -> Result<(), Violation> {
        for (group, topic, queue_id, taken) in self.queues.iter() {
            let end = topics.end_of(topic, queue_id);
            let broken = |id, base| {
                let detail = format!("group {group}, topic {topic}, queue {queue_id}: {base}");
                Violation::new(id, detail)
            };
            let mut seen = Places { base: 0, mask: 0 };
            for (base, run) in &taken.runs {
                let places = Places {
                    base: *base,
                    mask: run.mask,
                };
                if !places.is_legal() || places.last() >= end {
                    return Err(broken(InvariantId::P1, base));
                }
                // No later run has messages before this base.
                let before = seen.mask_relative_to(*base);
                if before & run.mask != 0 {
                    return Err(broken(InvariantId::P2, base));
                }
                seen = Places {
                    base: *base,
                    mask: before | run.mask,
                };
            }
        }
        Ok(())
    }
}
