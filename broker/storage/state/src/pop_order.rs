//! Messages popped in order. A group has one batch of a queue at a time, and gets the next one only when the whole
//! batch is acknowledged or its time is over. That one begins with the first message that was not acknowledged. The
//! group's consumer offset stays there; no retry topic is used.

use crate::per_queue::PerQueue;
use crate::pop::given_ahead;
use crate::pop_command::{Places, PopChange, PopPart, PopTake};

/// A message of a batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OrderedMessage {
    /// Its offset in the queue.
    pub queue_offset: u64,
    /// Its deadline. Unit: ms since 1970.
    pub due_ms: u64,
    /// Number of earlier deliveries.
    pub times: u32,
    /// Whether the next delivery does not count as another one.
    pub(crate) keeps_count: bool,
    /// Whether it is acknowledged, while an earlier message of the batch is not.
    pub is_acked: bool,
}

/// The batch that a group has of a queue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct OrderedBatch {
    /// A pop with the same attempt id gets the batch again; empty if none can.
    pub(crate) attempt_id: String,
    pub(crate) popped_ms: u64,
    /// The consumer offset after the whole batch is acknowledged.
    pub(crate) next: u64,
    /// In ascending order; at least one is not acknowledged.
    pub(crate) messages: Vec<OrderedMessage>,
}

/// What becomes of the messages of a batch that lie behind its repeat.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Rest {
    /// The next pop judges them by its filter, which may have changed.
    Dropped,
    /// They stay in the batch, due at once, if one of them is not acknowledged.
    Kept,
    /// They stay, and all come again without another attempt being counted. Otherwise an acknowledged one could be
    /// processed before the failed one for good.
    Reopened,
}

/// The batches of all groups.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct OrderedBatches(pub(crate) PerQueue<OrderedBatch>);

impl OrderedBatch {
    /// The group's consumer offset: the first message that is not acknowledged, or the end of the batch.
    pub(crate) fn place(&self) -> u64 {
        let open = self.messages.iter().find(|message| !message.is_acked);
        open.map_or(self.next, |message| message.queue_offset)
    }

    fn is_of_attempt(&self, attempt_id: &str) -> bool {
        !attempt_id.is_empty() && self.attempt_id == attempt_id
    }

    /// When the time of all its messages is over. Unit: ms since 1970.
    fn due_ms(&self) -> u64 {
        let open = self.messages.iter().filter(|message| !message.is_acked);
        open.map(|message| message.due_ms).max().unwrap_or(0)
    }

    /// The messages from the first that is not acknowledged.
    fn unfinished(&self) -> &[OrderedMessage] {
        let finished = self.messages.iter().take_while(|message| message.is_acked);
        &self.messages[finished.count()..]
    }

    /// Whether a repeat has taken only the front of the batch, and left messages waiting behind it.
    fn is_split(&self) -> bool {
        let waits =
            |message: &OrderedMessage| message.keeps_count && message.due_ms <= self.popped_ms;
        matches!(&self.messages[..], [front, rest @ ..] if !waits(front) && rest.iter().any(waits))
    }

    /// Whether another attempt gets all unfinished messages, instead of the first alone.
    ///
    /// A batch is repeated whole once, which the charge of its first message records. The last attempt of a message is
    /// made alone, because a later message that crashes the consumer would otherwise make it a dead letter.
    fn repeats_whole(&self, retries_max: u32) -> bool {
        let unfinished = self.unfinished();
        let Some(first) = unfinished.first().filter(|_| !self.is_split()) else {
            return false;
        };
        if first.keeps_count {
            // A delivery that was given back is made again as it was.
            let is_given_back = |message: &OrderedMessage| message.keeps_count && !message.is_acked;
            let is_last_retry = first.times > 0 && first.times >= retries_max;
            return unfinished.iter().all(is_given_back) && !is_last_retry;
        }
        let is_first_repeat = self.messages.iter().all(|message| message.times == 0);
        is_first_repeat && retries_max > 1
    }

    fn message_mut(&mut self, popped_ms: u64, offset: u64) -> Option<&mut OrderedMessage> {
        let messages = self.messages.iter_mut();
        let mut open = messages.filter(|message| !message.is_acked);
        open.find(|message| message.queue_offset == offset && self.popped_ms == popped_ms)
    }

    /// Whether the batch is valid for a queue that ends at `end`.
    pub(crate) fn is_legal(&self, end: u64) -> bool {
        let offsets = self.messages.iter().map(|message| message.queue_offset);
        offsets.is_sorted_by(|one, other| one < other)
            && self
                .messages
                .last()
                .is_some_and(|last| last.queue_offset < self.next)
            && self.messages.iter().any(|message| !message.is_acked)
            && self.next <= end
    }
}

impl OrderedBatches {
    /// Number of batches.
    pub fn count(&self) -> usize {
        self.0.len()
    }

    /// Until when a group cannot pop a queue in order. Unit: ms since 1970; `None` if it can.
    pub fn until_ms(
        &self,
        (group, topic, queue_id): (&str, &str, u32),
        attempt_id: &str,
        now_ms: u64,
    ) -> Option<u64> {
        let batch = self.0.get(group, topic, queue_id)?;
        let due_ms = batch.due_ms();
        (!batch.is_of_attempt(attempt_id) && due_ms > now_ms).then_some(due_ms)
    }

    /// The messages of the batch that a group has of a queue.
    pub fn messages(&self, group: &str, topic: &str, queue_id: u32) -> &[OrderedMessage] {
        let batch = self.0.get(group, topic, queue_id);
        batch.map_or(&[], |batch| &batch.messages)
    }

    /// The offsets that a pop takes again from feature level 18 on, in a group that allows `retries_max` retries. The
    /// same attempt gets what it has taken. Another one gets the batch from its first unacknowledged message on, or
    /// that message alone. Empty if there is no batch.
    pub fn next_repeat(
        &self,
        (group, topic, queue_id): (&str, &str, u32),
        attempt_id: &str,
        retries_max: u32,
    ) -> Vec<u64> {
        let Some(batch) = self.0.get(group, topic, queue_id) else {
            return Vec::new();
        };
        let (first, is_again) = (batch.place(), batch.is_of_attempt(attempt_id));
        let is_whole = !is_again && batch.repeats_whole(retries_max);
        let taken = batch.unfinished().iter().filter(|message| {
            let is_in_flight = !message.is_acked && message.due_ms > batch.popped_ms;
            is_whole || message.queue_offset == first || is_again && is_in_flight
        });
        taken.map(|message| message.queue_offset).collect()
    }

    /// The offset after the batch that a group has of a queue.
    pub fn end_of(&self, (group, topic, queue_id): (&str, &str, u32)) -> Option<u64> {
        Some(self.0.get(group, topic, queue_id)?.next)
    }

    /// Returns new deadlines, counted from now, for the messages of a batch whose deadlines are much too late because
    /// the leader's clock was ahead. Their receipts stay valid.
    pub fn popped_ahead(
        &self,
        (group, topic, queue_id): (&str, &str, u32),
        now_ms: u64,
    ) -> Vec<PopChange> {
        let Some(batch) = self.0.get(group, topic, queue_id) else {
            return Vec::new();
        };
        let open = batch.messages.iter().filter(|message| !message.is_acked);
        let changes = open.filter_map(|message| {
            let invisible_ms = given_ahead(batch.popped_ms, message.due_ms, now_ms)?;
            Some(PopChange {
                group: group.to_owned(),
                topic: topic.to_owned(),
                queue_id,
                queue_offset: message.queue_offset,
                popped_ms: batch.popped_ms,
                popped_again_ms: now_ms,
                invisible_ms,
                keeps_count: message.keeps_count,
            })
        });
        changes.collect()
    }

    /// Whether a message of a batch is not acknowledged, with this pop time in its receipt.
    pub(crate) fn has(
        &self,
        (group, topic, queue_id): (&str, &str, u32),
        queue_offset: u64,
        popped_ms: u64,
    ) -> bool {
        let batch = self.0.get(group, topic, queue_id);
        let batch = batch.filter(|batch| batch.popped_ms == popped_ms);
        let mut messages = batch.into_iter().flat_map(|batch| &batch.messages);
        messages.any(|message| message.queue_offset == queue_offset && !message.is_acked)
    }

    /// Creates a batch from the popped messages of a queue. Returns the group's new consumer offset.
    pub(crate) fn put(
        &mut self,
        pop: &PopTake,
        attempt_id: &str,
        part: &PopPart,
        rest: Rest,
    ) -> u64 {
        let (group, topic, queue_id) = (pop.group.as_str(), part.topic.as_str(), part.queue_id);
        let before = self.0.get(group, topic, queue_id);
        let times = |offset: u64| {
            let before = before?;
            let mut messages = before.messages.iter();
            let message = messages.find(|message| message.queue_offset == offset)?;
            let has_failed = rest != Rest::Reopened || offset == before.place();
            let is_counted = !message.keeps_count && !before.is_of_attempt(attempt_id);
            let more = u32::from(has_failed && is_counted);
            Some(message.times.saturating_add(more))
        };
        let offsets = part.places.iter().flat_map(|places| places.offsets());
        let messages = offsets.map(|queue_offset| OrderedMessage {
            queue_offset,
            due_ms: pop.popped_ms.saturating_add(u64::from(pop.invisible_ms)),
            times: times(queue_offset).unwrap_or(0),
            keeps_count: false,
            is_acked: false,
        });
        let mut messages: Vec<OrderedMessage> = messages.collect();
        // A message that was acknowledged early stays acknowledged, however often an earlier one is redelivered.
        let range = part.expected.unwrap_or(0)..part.next;
        let earlier = before.into_iter().flat_map(|before| &before.messages);
        let acked = earlier.filter(|message| {
            let offset = message.queue_offset;
            let is_taken = messages.iter().any(|taken| taken.queue_offset == offset);
            message.is_acked && range.contains(&offset) && !is_taken
        });
        let acked: Vec<OrderedMessage> = acked.copied().collect();
        messages.extend(acked);
        messages.sort_unstable_by_key(|message| message.queue_offset);
        let mut next = part.next;
        let is_owed =
            |message: &OrderedMessage| !message.is_acked && message.queue_offset >= part.next;
        let is_cut = |before: &&OrderedBatch| match rest {
            Rest::Dropped => false,
            Rest::Kept => before.messages.iter().any(is_owed),
            Rest::Reopened => before.next > part.next,
        };
        if let Some(before) = before.filter(is_cut) {
            let behind = before.messages.iter();
            for mut message in behind.filter(|one| one.queue_offset >= next).copied() {
                message.due_ms = pop.popped_ms;
                if rest == Rest::Reopened {
                    (message.is_acked, message.keeps_count) = (false, true);
                }
                messages.push(message);
            }
            next = before.next;
        }
        let batch = OrderedBatch {
            attempt_id: attempt_id.to_owned(),
            popped_ms: pop.popped_ms,
            next,
            messages,
        };
        let place = batch.place();
        match batch.messages.iter().all(|message| message.is_acked) {
            true => self.0.remove(group, topic, queue_id),
            false => self.0.insert(group, topic, queue_id, batch),
        }
        place
    }

    /// Takes those of these messages out of a batch that are acknowledged.
    pub(crate) fn settle(&mut self, (group, topic, queue_id): (&str, &str, u32), offsets: &[u64]) {
        if let Some(batch) = self.0.get_mut(group, topic, queue_id) {
            let messages = &mut batch.messages;
            messages.retain(|one| !one.is_acked || !offsets.contains(&one.queue_offset));
        }
    }

    /// Takes the messages before `next` out of a batch. Returns the first one that is left and not acknowledged.
    pub(crate) fn cut(
        &mut self,
        (group, topic, queue_id): (&str, &str, u32),
        next: u64,
    ) -> Option<u64> {
        let batch = self.0.get_mut(group, topic, queue_id)?;
        batch
            .messages
            .retain(|message| message.queue_offset >= next);
        let open = batch.messages.iter().find(|message| !message.is_acked);
        open.map(|message| message.queue_offset)
    }

    /// Acknowledges messages of a batch. Returns the group's new consumer offset; `None` if there is no batch.
    pub(crate) fn ack(
        &mut self,
        (group, topic, queue_id): (&str, &str, u32),
        places: Places,
        popped_ms: u64,
    ) -> Option<u64> {
        let batch = self.0.get_mut(group, topic, queue_id)?;
        for offset in places.offsets() {
            if let Some(message) = batch.message_mut(popped_ms, offset) {
                message.is_acked = true;
            }
        }
        let place = batch.place();
        let is_over = batch.messages.iter().all(|message| message.is_acked);
        if is_over {
            self.0.remove(group, topic, queue_id);
        }
        Some(place)
    }

    /// Gives a message of a batch another deadline under the same receipt. Returns false if it is in no batch.
    pub(crate) fn change(&mut self, change: &PopChange) -> bool {
        let batch = self
            .0
            .get_mut(&change.group, &change.topic, change.queue_id);
        let message =
            batch.and_then(|batch| batch.message_mut(change.popped_ms, change.queue_offset));
        let Some(message) = message else {
            return false;
        };
        message.due_ms = change
            .popped_again_ms
            .saturating_add(u64::from(change.invisible_ms));
        message.keeps_count = change.keeps_count;
        true
    }
}
