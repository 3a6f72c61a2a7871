//! Follows the delayed messages of one topic through a replay. Those that fall due while the topic is deleted are dropped
//! by the broker, so the log has them only in the form in which they waited.

use std::collections::BTreeMap;

use raftmq_remoting::{
    message::{MessageRecord, MessageView},
    name::{SCHEDULE_TOPIC, TIMER_TOPIC},
    properties::{
        PROPERTY_REAL_QUEUE_ID, PROPERTY_REAL_TOPIC, PROPERTY_TIMER_OUT_MS,
        PROPERTY_TIMER_ROLL_TIMES, PROPERTY_UNIQ_KEY,
    },
};
use raftmq_state::State;

/// Messages by their due time, or by their offset in the queue of a delay level.
type Waiting = BTreeMap<u64, Vec<MessageRecord>>;

#[derive(Debug, Default)]
pub(super) struct Delayed {
    /// Timers that may still be recalled.
    timers: Waiting,
    /// Timers that are due, and that the broker has not passed yet.
    due: Waiting,
    /// By level.
    levels: BTreeMap<u32, Waiting>,
}

/// Removes the messages below a bound.
fn take_below(waiting: &mut Waiting, bound: u64) -> Waiting {
    if waiting
        .first_key_value()
        .is_none_or(|(first, _)| *first >= bound)
    {
        return Waiting::new();
    }
    let rest = waiting.split_off(&bound);
    std::mem::replace(waiting, rest)
}

fn unique_key(message: &MessageRecord) -> &str {
    message
        .properties
        .get(PROPERTY_UNIQ_KEY)
        .unwrap_or_default()
}

impl Delayed {
    /// Keeps a stored record if it waits for `topic`. `state` is that after its entry.
    pub(super) fn note(
        &mut self,
        topic: &str,
        state: &State,
        (physical, record): (u64, &[u8]),
    ) -> Option<()> {
        let view = MessageView::new(record).ok()?;
        let is_timer = view.topic() == TIMER_TOPIC;
        if !is_timer && view.topic() != SCHEDULE_TOPIC
            || view.property(PROPERTY_REAL_TOPIC) != Some(topic)
        {
            return None;
        }
        // A copy, because a part of a slice would keep all of it in memory.
        let mut message = MessageRecord::decode(&record.to_vec().into()).ok()?;
        message.physical_offset = physical;
        message.queue_id = view.property(PROPERTY_REAL_QUEUE_ID)?.parse().ok()?;
        let together = if is_timer {
            let due_ms = view.property(PROPERTY_TIMER_OUT_MS)?.parse().ok()?;
            self.timers.entry(due_ms).or_default()
        } else {
            let last = state
                .topic(SCHEDULE_TOPIC)?
                .queue(view.queue_id())?
                .next_offset
                - 1;
            let level = self.levels.entry(view.queue_id() + 1).or_default();
            level.entry(last).or_default()
        };
        // A timer that waits long is stored again.
        let is_same = |other: &MessageRecord| {
            (unique_key(other), &other.body) == (unique_key(&message), &message.body)
        };
        if view.property(PROPERTY_TIMER_ROLL_TIMES).is_none() || !together.iter().any(is_same) {
            together.push(message);
        }
        Some(())
    }

    /// Returns the messages that the broker has dropped by now. `next_ms` is the time of the entry that follows `state`.
    pub(super) fn advance(
        &mut self,
        topic: &str,
        state: &State,
        next_ms: u64,
    ) -> Vec<MessageRecord> {
        let passed_ms = state.timers.delivered().due_ms;
        // The state forgets a recall when it passes the timer.
        for (due_ms, mut messages) in take_below(&mut self.timers, next_ms.max(passed_ms) + 1) {
            messages
                .retain(|message| !state.timers.is_recalled(due_ms, topic, unique_key(message)));
            self.due.entry(due_ms).or_default().extend(messages);
        }
        let mut passed = vec![take_below(&mut self.due, passed_ms + 1)];
        for (level, waiting) in &mut self.levels {
            passed.push(take_below(waiting, state.schedule.get(*level)));
        }
        let passed = passed.into_iter().flat_map(Waiting::into_values).flatten();
        passed.filter(|_| state.topic(topic).is_none()).collect()
    }

    /// Returns the number of messages that still wait.
    pub(super) fn count(&self, topic: &str, state: &State) -> usize {
        let all = [&self.timers, &self.due]
            .into_iter()
            .chain(self.levels.values());
        let waits = |(due_ms, messages): (&u64, &Vec<MessageRecord>)| {
            let is_wanted =
                |one: &&MessageRecord| !state.timers.is_recalled(*due_ms, topic, unique_key(one));
            messages.iter().filter(is_wanted).count()
        };
        all.flatten().map(waits).sum()
    }
}
