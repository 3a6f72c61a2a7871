//! What clients did and saw, in order.

use std::collections::{BTreeMap, BTreeSet};

/// Position of an event in the order of all events of a simulation.
pub type Moment = u64;

/// Identifies a message; retries of a message share its id.
pub type MessageId = u64;

/// Outcome of an attempted change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome<T> {
    /// It was done.
    Done(T),
    /// It was certainly not done.
    Refused,
    /// It may have been done, or may be done later.
    Unknown,
}

impl<T> Outcome<T> {
    /// Maps the value of a completed change.
    pub fn map<U>(self, tell: impl FnOnce(T) -> U) -> Outcome<U> {
        match self {
            Self::Done(done) => Outcome::Done(tell(done)),
            Self::Refused => Outcome::Refused,
            Self::Unknown => Outcome::Unknown,
        }
    }
}

/// One attempt to send a message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Send {
    pub id: MessageId,
    /// Target queue.
    pub queue: u32,
    /// When the request was sent, and when its outcome was known.
    pub span: (Moment, Moment),
    /// Its queue offset, if it was stored.
    pub outcome: Outcome<u64>,
}

/// A message that reaches its queue later, or never: a timer message, or one of a transaction. It is sent once.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Deferred {
    pub id: MessageId,
    /// Target queue.
    pub queue: u32,
    /// Whether the message will be delivered, as far as its sender knows.
    pub outcome: Outcome<()>,
}

/// An answer to a pull.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pull {
    pub queue: u32,
    /// Requested queue offset.
    pub from: u64,
    /// Queue offsets and ids of the messages received.
    pub messages: Vec<(u64, MessageId)>,
}

/// The leader's answer to the question where a queue ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct End {
    pub queue: u32,
    /// When the question was sent, and when the answer arrived.
    pub span: (Moment, Moment),
    /// Offset after the last message.
    pub end: u64,
}

/// An operation on the committed offset of a group in a queue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OffsetStep {
    /// Group and queue.
    pub place: (u32, u32),
    /// When it began and ended.
    pub span: (Moment, Moment),
    /// The kind of operation.
    pub kind: OffsetKind,
}

/// The kind of an [`OffsetStep`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OffsetKind {
    /// Commits this offset.
    Commit(u64, Outcome<()>),
    /// Read this offset; `None` if none was committed.
    Read(Option<u64>),
}

/// Source of a popped message: its topic, as the mark in receipts, queue and queue offset.
pub type PopPlace = (String, u32, u64);

/// A message delivered by a pop, to the one group that pops.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Delivery {
    pub id: MessageId,
    /// Where it was stored.
    pub place: PopPlace,
    /// When the pop began and ended.
    pub popped: (Moment, Moment),
    /// Outcome of its acknowledgement, and when that was known; `None` if it was not acknowledged.
    pub acked: Option<(Outcome<()>, Moment)>,
    /// Whether it was acknowledged before its invisible time was over, by any clock.
    pub in_time: bool,
}

/// The final content of all queues on one replica.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Drain {
    /// By queue: the first offset, and the ids from there on.
    pub queues: BTreeMap<u32, (u64, Vec<MessageId>)>,
}

/// Everything that clients did and saw.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct History {
    now: Moment,
    /// Whether old messages may be deleted; queues then begin later, at a different offset on each replica.
    pub deletes: bool,
    /// Attempts to send, in the order in which they ended.
    pub sends: Vec<Send>,
    /// Messages that are delivered later.
    pub deferred: Vec<Deferred>,
    /// Transactions that a broker listed as given up before their producer had connected.
    pub given_up_unasked: Vec<MessageId>,
    pub pulls: Vec<Pull>,
    /// Pulls that were redirected: queue, requested offset, offset to continue at.
    pub moves: Vec<(u32, u64, u64)>,
    /// Ends of queues, as reported by the leader.
    pub ends: Vec<End>,
    /// Operations on the offsets of groups.
    pub offsets: Vec<OffsetStep>,
    /// Popped messages.
    pub deliveries: Vec<Delivery>,
    /// Whether all messages were popped in the end.
    pub all_popped: bool,
    /// Final content of each replica.
    pub drains: Vec<Drain>,
    /// Whether the log may fork, in which case the physical offsets of messages are recorded.
    pub forks: bool,
    /// Physical offset of every message seen, by queue and queue offset.
    addresses: BTreeMap<(u32, u64), u64>,
    /// Queue offsets of messages that were seen and have been lost since. Other messages may have them now.
    pub gone: BTreeSet<(u32, u64)>,
}

impl History {
    /// Returns the next moment.
    pub fn tick(&mut self) -> Moment {
        self.now += 1;
        self.now
    }

    /// Records the physical offset of a message that was seen.
    pub fn note_address(&mut self, place: (u32, u64), address: u64) {
        if self.forks {
            self.addresses.insert(place, address);
        }
    }

    /// Forks the log at a physical offset, because a slave has replaced its master. Messages after it are lost, and
    /// those with unknown physical offsets may be. Call it when clients no longer see the old log and do not see the
    /// new one yet. Returns the acknowledged messages that are lost. `keeps`: acknowledged messages should survive, so
    /// delayed ones are still expected.
    pub fn go_on_from(&mut self, address: u64, keeps: bool) -> Vec<MessageId> {
        let seen = std::mem::take(&mut self.addresses).into_iter();
        let (kept, lost): (BTreeMap<_, _>, BTreeMap<_, _>) =
            seen.partition(|(_, at)| *at < address);
        self.addresses = kept;
        let mut acknowledged = Vec::new();
        for send in &mut self.sends {
            if let Outcome::Done(offset) = send.outcome
                && lost.contains_key(&(send.queue, offset))
            {
                acknowledged.push(send.id);
                send.outcome = Outcome::Unknown;
            }
        }
        for pull in &mut self.pulls {
            let queue = pull.queue;
            let is_kept = |(offset, _): &(u64, MessageId)| !lost.contains_key(&(queue, *offset));
            pull.messages.retain(is_kept);
        }
        for deferred in &mut self.deferred {
            if !keeps && deferred.outcome == Outcome::Done(()) {
                deferred.outcome = Outcome::Unknown;
            }
        }
        // `SYNC_MASTER` waits for slaves only with messages, not with offsets.
        for step in &mut self.offsets {
            if let OffsetKind::Commit(offset, Outcome::Done(())) = step.kind {
                step.kind = OffsetKind::Commit(offset, Outcome::Unknown);
            }
        }
        self.gone.extend(lost.into_keys());
        acknowledged
    }

    /// Returns the number of operations.
    pub fn operations(&self) -> usize {
        self.sends.len()
            + self.deferred.len()
            + self.pulls.len()
            + self.ends.len()
            + self.offsets.len()
            + self.deliveries.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_lies_behind_the_end_of_a_slave_is_lost_with_its_master_and_nothing_else() {
        let mut history = History {
            forks: true,
            ..History::default()
        };
        for id in 0..4 {
            history.note_address((0, id), 100 * id);
            history.sends.push(Send {
                id: 10 + id,
                queue: 0,
                span: (2 * id + 1, 2 * id + 2),
                outcome: Outcome::Done(id),
            });
        }
        history.pulls.push(Pull {
            queue: 0,
            from: 1,
            messages: vec![(1, 11), (2, 12), (3, 13)],
        });
        assert_eq!(history.go_on_from(200, true), [12, 13]);
        let outcomes = history.sends.iter().map(|send| send.outcome);
        let outcomes: Vec<_> = outcomes.collect();
        let (done, unknown) = (Outcome::Done, Outcome::Unknown);
        assert_eq!(outcomes, [done(0), done(1), unknown, unknown]);
        assert_eq!(history.pulls[0].messages, [(1, 11)]);
        assert_eq!(history.gone, BTreeSet::from([(0, 2), (0, 3)]));
        // Their offsets are free for other messages.
        history.note_address((0, 2), 250);
        assert_eq!(history.go_on_from(300, true), Vec::<MessageId>::new());
    }
}
