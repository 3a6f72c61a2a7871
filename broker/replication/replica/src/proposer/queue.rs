//! The commands that wait for an entry, and the entries that wait for their outcome. Times are arguments.

use std::{collections::VecDeque, mem, time::Duration};

use raftmq_state::{EncodedCommand, PAYLOAD_HEADER_BYTES};
use raftmq_store::PAYLOAD_BYTES_MAX;
use tokio::time::Instant;

use super::{
    Done, ENTRY_BYTES, Proposal, SubmitError,
    linger::{COMMANDS_LARGE, Linger, Source},
};

/// Number of commands at which an entry is closed; bounds how long one apply holds the state lock.
const ENTRY_COMMANDS_MAX: usize = 4096;
/// Number of entries in flight from which only full ones may follow.
const IN_FLIGHT_MAX: usize = 4;
/// The same for full entries. Where a sync takes milliseconds, it must cover megabytes to use the disk's bandwidth.
const FULL_IN_FLIGHT_MAX: usize = 16;
/// Maximum size of all commands without an outcome. Beyond it, clients are told that the broker is busy. A single
/// command may be this large, and an entry that the log rejects would end Raft.
const BYTES_MAX: usize = PAYLOAD_BYTES_MAX - PAYLOAD_HEADER_BYTES;
/// How long a command may wait for its outcome. RocketMQ clients time out after 3 s.
const OUTCOME_TIMEOUT: Duration = Duration::from_millis(2_900);

pub(super) struct Waiting {
    pub command: EncodedCommand,
    /// The only term in which it may be proposed; `None` = any.
    pub term: Option<u64>,
    pub source: Source,
    /// Requests of clients that it answers, at least 1. [`Linger`] counts each as a command.
    pub requests: usize,
    /// Whether it must be in the same entry as the command before it.
    pub joins_previous: bool,
    pub done: Done,
    pub since: Instant,
}

impl Waiting {
    pub(super) fn new(proposal: Proposal, since: Instant) -> Self {
        Self {
            command: proposal.command,
            term: proposal.term,
            source: proposal.source,
            requests: proposal.requests,
            joins_previous: false,
            done: proposal.done,
            since,
        }
    }
}

/// The commands of one entry.
pub(super) struct Batch {
    /// Names it in [`Queue::finish`].
    pub number: u64,
    pub commands: Vec<EncodedCommand>,
    pub bytes: usize,
    pub term: Option<u64>,
}

struct InFlight {
    number: u64,
    /// The source of each command, and the requests that it answers.
    sources: Vec<(Source, usize)>,
    bytes: usize,
    /// Empty once the entry was given up. It still counts until Raft reports its outcome.
    dones: Vec<Done>,
    /// When its oldest command arrived.
    since: Instant,
    left_at: Instant,
}

/// What the proposer's task does next.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Step {
    #[default]
    AwaitCommand,
    AwaitOutcome,
    LingerUntil(Instant),
    Propose,
    Stop,
}

#[derive(Default)]
pub(super) struct Queue {
    waiting: VecDeque<Waiting>,
    in_flight: VecDeque<InFlight>,
    /// Size of the commands in both.
    bytes: usize,
    batches: u64,
    linger: Linger,
    closed: bool,
    /// The step that the task knows of.
    planned: Step,
}

impl Queue {
    pub(super) fn waiting(&self) -> usize {
        self.waiting.len()
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Adds a command, or returns its callback with the reason why not.
    pub(super) fn push(&mut self, waiting: Waiting) -> Result<(), (Done, SubmitError)> {
        let bytes = waiting.command.len();
        if self.bytes + bytes > BYTES_MAX {
            return Err((waiting.done, SubmitError::Busy));
        }
        if self.closed {
            return Err((waiting.done, SubmitError::Stopped));
        }
        self.bytes += bytes;
        self.linger
            .arrived(waiting.source, waiting.requests, bytes, waiting.since);
        self.waiting.push_back(waiting);
        Ok(())
    }

    /// Adds commands that share an entry, or returns all their callbacks with the reason why not.
    pub(super) fn push_together(
        &mut self,
        proposals: Vec<Proposal>,
        since: Instant,
    ) -> Vec<(Done, SubmitError)> {
        let bytes: usize = proposals.iter().map(|one| one.command.len()).sum();
        if self.bytes + bytes > BYTES_MAX {
            let busy = |one: Proposal| (one.done, SubmitError::Busy);
            return proposals.into_iter().map(busy).collect();
        }
        // If they name two terms, the older is over, and Raft refuses the entry.
        let term = proposals.iter().filter_map(|one| one.term).min();
        let push = |(position, one): (usize, Proposal)| {
            let waiting = Waiting {
                term,
                joins_previous: position > 0,
                ..Waiting::new(one, since)
            };
            self.push(waiting).err()
        };
        proposals.into_iter().enumerate().filter_map(push).collect()
    }

    /// Reserves a place in the next entry. Returns what [`Self::release`] needs.
    pub(super) fn reserve(&mut self, now: Instant) -> u64 {
        self.linger.reserve(now);
        self.batches
    }

    /// Ends a reservation, unless its entry has left.
    pub(super) fn release(&mut self, after: u64) {
        if after == self.batches {
            self.linger.release();
        }
    }

    /// Returns the task's next step.
    pub(super) fn plan(&mut self, now: Instant) -> Step {
        self.planned = self.step(now);
        self.planned
    }

    /// Returns whether the task must be woken after a change, because it has to act sooner than planned.
    pub(super) fn replan(&mut self, now: Instant) -> bool {
        let step = self.step(now);
        let is_sooner = match (self.planned, step) {
            (Step::LingerUntil(planned), Step::LingerUntil(until)) => until < planned,
            (_, Step::AwaitCommand) => false,
            (planned, step) => planned != step,
        };
        if is_sooner {
            self.planned = step;
        }
        is_sooner
    }

    fn step(&self, now: Instant) -> Step {
        if self.closed {
            Step::Stop
        } else if let Some(until) = self.linger.until(now) {
            // Even with no command yet, so that the first one need not wake the task.
            Step::LingerUntil(until)
        } else if self.waiting.is_empty() {
            Step::AwaitCommand
        } else if self.has_room() {
            Step::Propose
        } else {
            Step::AwaitOutcome
        }
    }

    fn has_room(&self) -> bool {
        let entries = self.in_flight.len();
        let bytes = || {
            self.in_flight
                .iter()
                .map(|entry| entry.bytes)
                .sum::<usize>()
        };
        entries < IN_FLIGHT_MAX
            || (entries < FULL_IN_FLIGHT_MAX
                && self.linger.is_full()
                && bytes() < FULL_IN_FLIGHT_MAX * ENTRY_BYTES)
    }

    /// Takes the oldest commands that fit into an entry, which is in flight from now on.
    pub(super) fn take(&mut self, now: Instant) -> Option<Batch> {
        let since = self.waiting.front()?.since;
        let (mut count, mut bytes, mut term) = (0, 0, None::<u64>);
        for next in &self.waiting {
            let is_open = count < ENTRY_COMMANDS_MAX
                && PAYLOAD_HEADER_BYTES + bytes + next.command.len() <= ENTRY_BYTES;
            let fits = count == 0 || next.joins_previous || is_open;
            if !fits || (term.is_some() && next.term.is_some() && term != next.term) {
                break;
            }
            term = term.or(next.term);
            count += 1;
            bytes += next.command.len();
        }
        let sources = self.waiting.range(..count);
        let sources = Vec::from_iter(sources.map(|next| (next.source, next.requests)));
        let requests = sources.iter().map(|(_, requests)| requests).sum();
        let taken = self.waiting.drain(..count);
        let (commands, dones) = taken.map(|taken| (taken.command, taken.done)).unzip();
        if self.waiting.is_empty() {
            self.waiting.shrink_to(ENTRY_COMMANDS_MAX);
        }
        self.linger.left(requests, bytes, now);
        self.batches += 1;
        let number = self.batches;
        self.in_flight.push_back(InFlight {
            number,
            sources,
            bytes,
            dones,
            since,
            left_at: now,
        });
        Some(Batch {
            number,
            commands,
            bytes,
            term,
        })
    }

    /// Records that an entry has its outcome. Returns the callbacks of its commands, unless it was given up.
    pub(super) fn finish(&mut self, number: u64, now: Instant) -> Vec<Done> {
        let position = self
            .in_flight
            .iter()
            .position(|entry| entry.number == number);
        let Some(entry) = position.and_then(|position| self.in_flight.remove(position)) else {
            return Vec::new();
        };
        self.bytes -= entry.bytes;
        self.linger
            .answered(&entry.sources, now - entry.left_at, now);
        if entry.dones.len() >= COMMANDS_LARGE {
            self.linger.worker_began(entry.dones.len());
        }
        entry.dones
    }

    /// Records that the worker has caught up which ran these callbacks, at least [`COMMANDS_LARGE`].
    pub(super) fn worker_caught_up(&mut self, callbacks: usize) {
        self.linger.worker_caught_up(callbacks);
    }

    /// Returns when the oldest unanswered command expires.
    pub(super) fn deadline(&self) -> Option<Instant> {
        let since = match self.in_flight.iter().find(|entry| !entry.dones.is_empty()) {
            Some(entry) => entry.since,
            None => self.waiting.front()?.since,
        };
        Some(since + OUTCOME_TIMEOUT)
    }

    /// Gives up the commands that took too long, and returns their callbacks.
    pub(super) fn expire(&mut self, now: Instant) -> Vec<(Done, SubmitError)> {
        self.give_up(
            |since| since + OUTCOME_TIMEOUT <= now,
            &SubmitError::NotLeader,
        )
    }

    /// Gives up all commands, returns their callbacks, and refuses further ones.
    pub(super) fn close(&mut self) -> Vec<(Done, SubmitError)> {
        self.closed = true;
        self.give_up(|_| true, &SubmitError::Stopped)
    }

    /// Commands that never left were certainly not written, and fail with `unwritten`.
    fn give_up(
        &mut self,
        is_late: impl Fn(Instant) -> bool,
        unwritten: &SubmitError,
    ) -> Vec<(Done, SubmitError)> {
        let late = self
            .in_flight
            .iter_mut()
            .filter(|entry| is_late(entry.since));
        let dones = late.flat_map(|entry| mem::take(&mut entry.dones));
        let mut failed: Vec<_> = dones.map(|done| (done, SubmitError::Unknown)).collect();
        let late = self
            .waiting
            .iter()
            .take_while(|waiting| is_late(waiting.since))
            .count();
        for waiting in self.waiting.drain(..late) {
            self.bytes -= waiting.command.len();
            self.linger
                .withdrawn(waiting.requests, waiting.command.len());
            failed.push((waiting.done, unwritten.clone()));
        }
        failed
    }
}

#[cfg(test)]
mod tests {
    use raftmq_state::Command;

    use super::*;

    fn push(
        queue: &mut Queue,
        bytes: usize,
        term: Option<u64>,
        since: Instant,
    ) -> Option<SubmitError> {
        let command = Command::PutKv {
            namespace: "n".into(),
            key: "k".into(),
            value: "v".repeat(bytes),
        };
        let waiting = Waiting {
            command: command.encode(),
            term,
            source: Source::Urgent(None),
            requests: 1,
            joins_previous: false,
            done: Box::new(|_| {}),
            since,
        };
        queue.push(waiting).err().map(|(_, error)| error)
    }

    fn errors(failed: Vec<(Done, SubmitError)>) -> Vec<SubmitError> {
        failed.into_iter().map(|(_, error)| error).collect()
    }

    #[test]
    fn a_lone_command_wakes_the_task_once() {
        let (mut queue, now) = (Queue::default(), Instant::now());
        push(&mut queue, 1, None, now);
        assert_eq!([queue.replan(now), queue.replan(now)], [true, false]);
        let number = queue.take(now).unwrap().number;
        assert_eq!(queue.plan(now), Step::AwaitCommand);
        assert_eq!(queue.finish(number, now).len(), 1);
        assert!(!queue.replan(now));
        assert_eq!((queue.bytes(), queue.deadline()), (0, None));
    }

    #[test]
    fn a_shared_command_counts_as_its_requests() {
        let (mut queue, now) = (Queue::default(), Instant::now());
        let shared = Waiting {
            command: Command::RaiseLevel { level: 2 }.encode(),
            term: None,
            source: Source::Urgent(None),
            requests: 32,
            joins_previous: false,
            done: Box::new(|_| {}),
            since: now,
        };
        assert!(queue.push(shared).is_ok());
        let number = queue.take(now).unwrap().number;
        push(&mut queue, 1, None, now);
        assert!(matches!(queue.plan(now), Step::LingerUntil(_)));
        assert_eq!(queue.finish(number, now).len(), 1);
    }

    #[test]
    fn an_entry_waits_for_its_reserved_places_but_not_for_long() {
        let (mut queue, now) = (Queue::default(), Instant::now());
        let send = |queue: &mut Queue, since| {
            let proposal = Proposal::new(Command::RaiseLevel { level: 2 }.encode(), None, drop);
            let proposal = proposal.of_client(([10, 0, 0, 1], 1).into());
            assert!(queue.push(Waiting::new(proposal, since)).is_ok());
        };
        let (first, second) = (queue.reserve(now), queue.reserve(now));
        send(&mut queue, now);
        queue.release(first);
        let Step::LingerUntil(until) = queue.plan(now) else {
            unreachable!("a place is still reserved");
        };
        assert_eq!(until - now, Duration::from_millis(1));
        assert_eq!(queue.plan(until), Step::Propose);
        let number = queue.take(until).unwrap().number;
        queue.finish(number, until);
        // A reservation that has missed its entry does not end one in the next.
        let third = queue.reserve(until);
        send(&mut queue, until);
        queue.release(second);
        assert!(matches!(queue.plan(until), Step::LingerUntil(_)));
        queue.release(third);
        assert!(queue.replan(until));
        assert_eq!(queue.plan(until), Step::Propose);
    }

    #[test]
    fn commands_for_different_terms_share_no_entry() {
        let (mut queue, now) = (Queue::default(), Instant::now());
        for term in [None, Some(3), None, Some(4)] {
            push(&mut queue, 1, term, now);
        }
        let batches = std::iter::from_fn(|| queue.take(now));
        let batches: Vec<_> = batches
            .map(|batch| (batch.commands.len(), batch.term))
            .collect();
        assert_eq!(batches, [(3, Some(3)), (1, Some(4))]);
    }

    #[test]
    fn commands_that_belong_together_get_one_entry_or_are_all_refused() {
        let (mut queue, now) = (Queue::default(), Instant::now());
        let together = |terms: &[Option<u64>], bytes| {
            let command = Command::PutKv {
                namespace: "n".into(),
                key: "k".into(),
                value: "v".repeat(bytes),
            };
            let proposal = |term: &Option<u64>| Proposal::new(command.encode(), *term, |_| {});
            Vec::from_iter(terms.iter().map(proposal))
        };
        push(&mut queue, 1, Some(4), now);
        let large = together(&[None, Some(4), Some(3)], ENTRY_BYTES / 2);
        assert!(queue.push_together(large, now).is_empty());
        push(&mut queue, 1, None, now);
        let too_large = together(&[None; 4], BYTES_MAX / 4);
        let refused = errors(queue.push_together(too_large, now));
        assert_eq!(refused, [const { SubmitError::Busy }; 4]);
        let batches = std::iter::from_fn(|| queue.take(now));
        let batches = Vec::from_iter(batches.map(|batch| (batch.commands.len(), batch.term)));
        assert_eq!(batches, [(1, Some(4)), (3, Some(3)), (1, None)]);
    }

    #[test]
    fn more_full_entries_are_in_flight_than_small_ones() {
        for (commands, most) in [(1, IN_FLIGHT_MAX), (64, FULL_IN_FLIGHT_MAX)] {
            let (mut queue, mut now) = (Queue::default(), Instant::now());
            for _ in 0..20 {
                now += Duration::from_millis(10);
                for _ in 0..commands {
                    push(&mut queue, 4 << 10, None, now);
                }
                if queue.plan(now) == Step::Propose {
                    assert!(queue.take(now).unwrap().bytes < ENTRY_BYTES);
                }
            }
            assert_eq!(
                (queue.in_flight.len(), queue.planned),
                (most, Step::AwaitOutcome)
            );
            queue.finish(1, now);
            assert!(queue.replan(now));
        }
    }

    #[test]
    fn a_command_that_is_given_up_is_answered_once_and_told_whether_it_may_be_written() {
        let (mut queue, now) = (Queue::default(), Instant::now());
        let late = now + OUTCOME_TIMEOUT;
        push(&mut queue, 1, None, now);
        let number = queue.take(now).unwrap().number;
        push(&mut queue, 1, None, now);
        push(&mut queue, 1, None, late);
        assert_eq!(queue.deadline(), Some(late));
        assert_eq!(
            errors(queue.expire(late)),
            [SubmitError::Unknown, SubmitError::NotLeader]
        );
        assert_eq!(queue.deadline(), Some(late + OUTCOME_TIMEOUT));
        assert_eq!(errors(queue.close()), [SubmitError::Stopped]);
        assert_eq!(push(&mut queue, 1, None, late), Some(SubmitError::Stopped));
        assert!(queue.finish(number, late).is_empty());
        assert_eq!(queue.bytes(), 0);
    }
}
