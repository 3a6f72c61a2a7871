//! What a lane has left, as far as offsets tell. As with a filter, the messages of others count until the lane has passed
//! them. The functions that take a [`Machine`] may read the disk.

use std::ops::Range;

use raftmq_remoting::name;
use raftmq_state::{State, lane::Lane};

use super::{QueueLag, first_from, queues_of, topics_of, unfinished};
use crate::machine::Machine;

/// Returns the offsets of a queue whose messages lie at these addresses. In doubt it returns more.
fn offsets_of(machine: &Machine, queue: &QueueLag, span: &Range<u64>) -> Range<u64> {
    if span.is_empty() {
        return 0..0;
    }
    // The consume queue follows the state, so it may still lack messages from before the closing.
    let (_, indexed) = machine.index().bounds(queue.number);
    let end = match span.end {
        u64::MAX => None,
        closed => first_from(machine, queue.number, closed).ok(),
    };
    let end = end
        .filter(|end| *end < indexed)
        .unwrap_or(queue.end)
        .min(queue.end);
    first_from(machine, queue.number, span.start)
        .unwrap_or(0)
        .min(end)..end
}

/// Limits a lane's lag in a queue to the time in which it was open.
pub(super) fn narrow(
    machine: &Machine,
    (lane, topic, queue_id): (&str, &str, u32),
    span: &Range<u64>,
    queue: &mut QueueLag,
) {
    let owed = offsets_of(machine, queue, span);
    let state = machine.state();
    let offset = state.consumer_offset(lane, topic, queue_id).unwrap_or(0);
    let unfinished = unfinished(&state, (lane, topic, queue_id), offset);
    match offset
        .clamp(owed.start, owed.end)
        .saturating_sub(unfinished)
    {
        committed if committed < owed.end => {
            (queue.committed, queue.end) = (Some(committed), owed.end)
        }
        _ => queue.committed = Some(queue.end),
    }
}

/// The part of a queue that a lane has not come to yet.
#[derive(Debug, Clone)]
pub struct Unread {
    pub topic: String,
    pub queue_id: u32,
    /// The queue's number in the consume queue.
    pub number: u32,
    /// The lane's offset in the state.
    pub committed: Option<u64>,
    pub offsets: Range<u64>,
}

/// All that a lane has not finished, apart from its dead letters.
#[derive(Debug, Clone, Default)]
pub struct Backlog {
    /// In the topics of its base, and in those of its retries.
    pub unread: Vec<Unread>,
    pub popped: u64,
    /// Messages that one canary has passed while another subscribed to them, and the base did not.
    pub skipped: u64,
    /// Retries that wait for their delay.
    pub delayed: u64,
}

impl Backlog {
    /// A message goes from a topic to the popped or delayed ones, from there to a topic of retries, and may go round again.
    /// So an empty result counts only if those queues have not grown during the look.
    pub fn of(machine: &Machine, lane: &Lane) -> Self {
        loop {
            let before = retries_stored(machine, &lane.group);
            let backlog = Self::look(machine, lane);
            if !backlog.is_empty() || retries_stored(machine, &lane.group) == before {
                return backlog;
            }
        }
    }

    fn look(machine: &Machine, lane: &Lane) -> Self {
        let (group, mut backlog) = (&lane.group, Self::default());
        let mut topics = topics_of(machine, group);
        if machine.state().lanes.is_void(group) {
            topics.push(name::retry_topic(group));
        }
        for topic in topics {
            let span = machine.state().lanes.span(group, &topic);
            for (queue_id, queue) in (0..).zip(queues_of(machine, group, &topic)) {
                let owed = span
                    .as_ref()
                    .map_or(0..queue.end, |span| offsets_of(machine, &queue, span));
                let (first, _) = machine.index().bounds(queue.number);
                let state = machine.state();
                let committed = state.consumer_offset(group, &topic, queue_id);
                backlog.popped += state.pops.count_in(group, &topic, queue_id);
                backlog.skipped += state
                    .skipped
                    .owed_before((group, &topic, queue_id), u64::MAX);
                // An offset before the first message that is left shows a loss, which whoever passes it counts.
                let offsets = match committed {
                    Some(offset) if offset < first && owed.start <= first => offset..owed.end,
                    known => known.unwrap_or(first).max(owed.start)..owed.end,
                };
                if !offsets.is_empty() {
                    backlog.unread.push(Unread {
                        topic: topic.clone(),
                        queue_id,
                        number: queue.number,
                        committed,
                        offsets,
                    });
                }
            }
        }
        backlog.delayed = machine.state().schedule.waiting_retries(group);
        backlog
    }

    pub fn is_empty(&self) -> bool {
        self.unread.is_empty() && self.popped + self.skipped + self.delayed == 0
    }
}

/// Counts the messages that were ever stored in a group's topics of retries.
fn retries_stored(machine: &Machine, group: &str) -> u64 {
    let topics = topics_of(machine, group);
    let retries = topics.iter().filter(|topic| name::is_retry_topic(topic));
    retries
        .map(|topic| machine.state().messages_of(topic))
        .sum()
}

/// Returns the topics in which the base has not passed all messages from the time in which a lane was open. Without the
/// lane's record, the base would get those of the lane.
pub fn base_behind(machine: &Machine, lane: &Lane) -> Vec<String> {
    let (base, mut topics) = (&lane.base, machine.state().topics_of_base(&lane.base));
    topics.sort_unstable();
    topics.dedup();
    topics.retain(|topic| {
        let mut queues = (0..).zip(queues_of(machine, base, topic));
        queues.any(|(queue_id, queue)| {
            let (owed, state) = (offsets_of(machine, &queue, &lane.span()), machine.state());
            let offset = state.consumer_offset(base, topic, queue_id);
            !state.claims.is_broadcasting(base) && offset.unwrap_or(0).max(owed.start) < owed.end
        })
    });
    topics
}

/// Says why a group cannot have lanes, by what its consumers do.
pub fn conflict(state: &State, base: &str, now_ms: u64) -> Option<String> {
    if state.claims.is_broadcasting(base) {
        return Some(format!(
            "the members of group {base} broadcast, so each of them needs every message"
        ));
    }
    let is_ordered = |topic: &String| {
        state
            .topic(topic)
            .is_some_and(|one| one.config.is_ordered())
    };
    let what = match state.topics_of_base(base).into_iter().find(is_ordered) {
        Some(topic) => format!("the ordered topic {topic}"),
        None if state.locks.has_any(base, now_ms) => "in order".to_owned(),
        None => return None,
    };
    Some(format!(
        "group {base} consumes {what}, and no order is kept between a lane and its base"
    ))
}
