//! The proposer: one task that gathers commands from the handlers into Raft entries.
//!
//! On an idle node a command leaves at once. Under load the next entry fills while others are in flight
//! (`queue.rs`), or until its turn (`linger.rs`). The store timestamp of a batch is set here.

mod linger;
mod pace;
mod queue;

use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use parking_lot::{Mutex, MutexGuard};
use raftmq_state::{EncodedCommand, PayloadBuilder, Reply};
use tokio::{
    runtime::Handle,
    sync::{Notify, oneshot},
    task::yield_now,
    time::Instant,
};

use self::{
    linger::{COMMANDS_LARGE, Source},
    queue::{Batch, Queue, Step, Waiting},
};
use crate::{
    alarm::Alarm,
    clock::Clock,
    machine::newest_time,
    metrics::Metrics,
    raft::{Consensus, ProposeError, timed},
};

/// Size at which an entry is closed. Larger ones gain nothing (measured) and delay their first
/// command.
const ENTRY_BYTES: usize = 256 << 10;

/// A command that was applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Applied {
    /// Reply of the state machine.
    pub reply: Reply,
    /// Index of the entry that contains it.
    pub index: u64,
}

/// Outcome of a submitted command.
pub type Outcome = Result<Applied, SubmitError>;

/// Why a command was not applied.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SubmitError {
    /// Too much is waiting; nothing was done.
    #[error("too many bytes wait to be replicated")]
    Busy,
    /// This node does not lead; nothing was done.
    #[error("not the leader")]
    NotLeader,
    /// The command may or may not be applied later.
    #[error("outcome unknown: no quorum confirmed it")]
    Unknown,
    /// The node is stopping.
    #[error("broker is stopping")]
    Stopped,
}

impl From<ProposeError> for SubmitError {
    fn from(error: ProposeError) -> Self {
        match error {
            ProposeError::NotLeader => Self::NotLeader,
            ProposeError::Unknown(_) => Self::Unknown,
            ProposeError::Stopped(_) => Self::Stopped,
        }
    }
}

/// How soon a client needs the outcome of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Urgency {
    /// Any delay lowers its rate.
    High,
    /// The command may wait a few milliseconds for others, unless the client turns out to wait for each answer.
    Normal,
    /// No work depends on it, so the command waits about 10 ms for an entry that is written anyway.
    Low,
}

/// Runs once with the outcome. Must not block, since it runs on a runtime thread.
type Done = Box<dyn FnOnce(Outcome) + Send>;

/// A command with its callback, for [`Proposer::submit_together`].
pub struct Proposal {
    command: EncodedCommand,
    term: Option<u64>,
    source: Source,
    /// Requests of clients that it answers, at least 1.
    requests: usize,
    done: Done,
}

impl Proposal {
    /// With a `term`, it is proposed only while this node leads in that. `done` runs as for [`Proposer::submit`].
    pub fn new(
        command: EncodedCommand,
        term: Option<u64>,
        done: impl FnOnce(Outcome) + Send + 'static,
    ) -> Self {
        let done = Box::new(done);
        Self {
            command,
            term,
            source: Source::Urgent(None),
            requests: 1,
            done,
        }
    }

    /// Names the client that has sent it. It then has [`Urgency::Normal`] instead of [`Urgency::High`].
    #[must_use]
    pub fn of_client(mut self, address: SocketAddr) -> Self {
        self.source = Source::Client(address.into());
        self
    }

    /// Queues it by itself.
    pub fn submit(self, proposer: &Proposer) {
        let pushed = proposer.change(|queue, since| queue.push(Waiting::new(self, since)));
        fail(pushed.err());
    }

    /// Returns a proposal with the future of its outcome.
    fn awaited(command: EncodedCommand) -> (Self, impl Future<Output = Outcome>) {
        let (sender, receiver) = oneshot::channel();
        // The caller may have given up; the command is applied all the same.
        let proposal = Self::new(command, None, |outcome| drop(sender.send(outcome)));
        let outcome = async { receiver.await.unwrap_or(Err(SubmitError::Unknown)) };
        (proposal, outcome)
    }
}

/// A place in the next entry, which waits for about a millisecond until this is used or dropped.
#[derive(Debug)]
pub struct Reservation {
    proposer: Arc<Proposer>,
    /// Number of the last entry before it.
    after: u64,
}

impl Reservation {
    /// Like [`Proposer::propose`]. If the entry has left already, the command goes into the next.
    ///
    /// # Errors
    /// See [`SubmitError`].
    pub async fn propose(self, command: EncodedCommand) -> Result<Reply, SubmitError> {
        let (mut proposal, outcome) = Proposal::awaited(command);
        proposal.source = Source::Reserved;
        proposal.submit(&self.proposer);
        drop(self);
        outcome.await.map(|applied| applied.reply)
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.proposer.change(|queue, _| queue.release(self.after));
    }
}

impl std::fmt::Debug for Proposal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Proposal")
            .field("term", &self.term)
            .finish_non_exhaustive()
    }
}

/// Handle to the proposer task. Owns the lock of the queue, under which no payload is copied and no callback runs.
pub struct Proposer {
    queue: Mutex<Queue>,
    /// [`Queue::bytes`], for readers without the lock.
    bytes: AtomicUsize,
    /// Wakes the task.
    replanned: Notify,
    metrics: Arc<Metrics>,
    /// Runtime on which commands are answered, with one task per entry: Raft's thread then wakes
    /// one worker for all clients of an entry instead of one for each.
    answering: Handle,
}

impl std::fmt::Debug for Proposer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Proposer")
            .field("bytes", &self.waiting_bytes())
            .finish_non_exhaustive()
    }
}

impl Proposer {
    /// Starts the proposer task on Raft's runtime. Outcomes are reported on the caller's runtime.
    pub fn start(
        consensus: &Arc<Consensus>,
        clock: Arc<dyn Clock>,
        metrics: Arc<Metrics>,
    ) -> Arc<Self> {
        let proposer = Arc::new(Self {
            queue: Mutex::default(),
            bytes: AtomicUsize::new(0),
            replanned: Notify::new(),
            metrics,
            answering: Handle::current(),
        });
        let task = Arc::clone(&proposer).run(Arc::clone(consensus), clock);
        consensus.runtime().spawn(timed("proposer", task));
        proposer
    }

    /// Queues `command`. `done` runs exactly once. It must not block, and may run before this
    /// method returns (when the command is refused).
    pub fn submit(&self, command: EncodedCommand, done: impl FnOnce(Outcome) + Send + 'static) {
        Proposal::new(command, None, done).submit(self);
    }

    /// Queues commands for one entry, so that all of them are applied or none. Raft may refuse an entry and accept the next.
    pub fn submit_together(&self, proposals: Vec<Proposal>) {
        fail(self.change(|queue, since| queue.push_together(proposals, since)));
    }

    /// Reserves a place in the next entry, for a command that another task is about to propose.
    pub fn reserve(self: &Arc<Self>) -> Reservation {
        // The task need not wake: it asks the queue again before it proposes.
        let after = self.queue().reserve(Instant::now());
        let proposer = Arc::clone(self);
        Reservation { proposer, after }
    }

    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock()
    }

    /// Changes the queue at the current time, and wakes the task if that gives it something to do.
    fn change<T>(&self, change: impl FnOnce(&mut Queue, Instant) -> T) -> T {
        let (now, mut queue) = (Instant::now(), self.queue());
        let result = change(&mut queue, now);
        let wakes = queue.replan(now);
        self.bytes.store(queue.bytes(), Ordering::Relaxed);
        drop(queue);
        if wakes {
            self.replanned.notify_one();
        }
        result
    }

    /// Returns the size of the commands that wait for an entry or an outcome. Unit: bytes.
    pub fn waiting_bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Returns the number of commands that wait for an entry.
    pub fn waiting_commands(&self) -> usize {
        self.queue().waiting()
    }

    /// Returns the runtime on which outcomes are reported.
    pub fn answering(&self) -> &Handle {
        &self.answering
    }

    /// Submits `command` and waits for the reply to it.
    ///
    /// # Errors
    /// See [`SubmitError`].
    pub async fn propose(&self, command: EncodedCommand) -> Result<Reply, SubmitError> {
        let applied = self.propose_entry(command).await;
        applied.map(|applied| applied.reply)
    }

    /// Like [`propose`](Self::propose), but also returns the index of the entry.
    ///
    /// # Errors
    /// See [`SubmitError`].
    pub async fn propose_entry(&self, command: EncodedCommand) -> Outcome {
        self.propose_in(None, command).await
    }

    /// Like [`propose`](Self::propose), but proposes only while this node leads in `term`.
    ///
    /// # Errors
    /// See [`SubmitError`].
    pub async fn propose_in_term(
        &self,
        command: EncodedCommand,
        term: u64,
    ) -> Result<Reply, SubmitError> {
        let applied = self.propose_in(Some(term), command).await;
        applied.map(|applied| applied.reply)
    }

    /// Like [`propose`](Self::propose), for a command that answers several `requests` of this client. Entries wait for
    /// those as if each had its own.
    ///
    /// # Errors
    /// See [`SubmitError`].
    pub async fn propose_for(
        &self,
        client: SocketAddr,
        urgency: Urgency,
        command: EncodedCommand,
        requests: usize,
    ) -> Result<Reply, SubmitError> {
        let source = match urgency {
            Urgency::High => Source::Urgent(Some(client.into())),
            Urgency::Normal => Source::Client(client.into()),
            Urgency::Low => Source::Deferred,
        };
        self.propose_from(source, command, requests).await
    }

    async fn propose_from(
        &self,
        source: Source,
        command: EncodedCommand,
        requests: usize,
    ) -> Result<Reply, SubmitError> {
        let (mut proposal, outcome) = Proposal::awaited(command);
        (proposal.source, proposal.requests) = (source, requests.max(1));
        proposal.submit(self);
        outcome.await.map(|applied| applied.reply)
    }

    async fn propose_in(&self, term: Option<u64>, command: EncodedCommand) -> Outcome {
        let (mut proposal, outcome) = Proposal::awaited(command);
        proposal.term = term;
        proposal.submit(self);
        outcome.await
    }

    /// Returns whether no command waits for an entry or an outcome.
    pub fn is_idle(&self) -> bool {
        self.bytes.load(Ordering::Relaxed) == 0
    }

    /// Refuses all further commands, and answers those that wait.
    pub fn close(&self) {
        fail(self.change(|queue, _| queue.close()));
    }

    async fn run(self: Arc<Self>, consensus: Arc<Consensus>, clock: Arc<dyn Clock>) {
        let gate = consensus.intake();
        let (mut linger, mut expiry) = (Alarm::default(), Alarm::default());
        let mut timestamp_ms = 0;
        loop {
            let now = Instant::now();
            let (step, deadline) = {
                let mut queue = self.queue();
                (queue.plan(now), queue.deadline())
            };
            let mut lingers_until = None;
            match step {
                Step::Stop => return,
                Step::LingerUntil(until) => lingers_until = Some(until),
                Step::AwaitCommand | Step::AwaitOutcome => {}
                Step::Propose => {
                    if let Some(_until_raft_has_it) = gate.pass() {
                        timestamp_ms = newest_time(timestamp_ms, clock.now_ms());
                        let batch = self.queue().take(now);
                        if let Some(batch) = batch {
                            self.send(&consensus, batch, timestamp_ms).await;
                        }
                        continue;
                    }
                }
            }
            tokio::select! {
                biased;
                () = self.replanned.notified() => {}
                () = gate.opened(), if step == Step::Propose => {}
                () = linger.at(lingers_until) => {}
                () = expiry.at(deadline) => fail(self.change(Queue::expire)),
            }
        }
    }

    /// Proposes one entry.
    async fn send(self: &Arc<Self>, consensus: &Consensus, batch: Batch, timestamp_ms: u64) {
        let mut commands = batch.commands.into_iter();
        let first = commands.next().expect("a batch has a command");
        let more_bytes = batch.bytes - first.len();
        let mut payload = PayloadBuilder::starting_with(first, more_bytes, timestamp_ms);
        for command in commands {
            payload.push(&command);
        }
        let (count, number, proposer) = (payload.count(), batch.number, Arc::clone(self));
        self.metrics.proposer_batch(count, batch.bytes);
        let done = move |result| proposer.finish(number, result);
        consensus
            .propose(payload.finish(), count, batch.term, done)
            .await;
    }

    /// Has a worker answer the commands of an entry.
    fn finish(self: &Arc<Self>, number: u64, result: Result<(u64, Vec<Reply>), ProposeError>) {
        let dones = self.change(|queue, now| queue.finish(number, now));
        let (count, proposer) = (dones.len(), Arc::clone(self));
        self.answering.spawn(async move {
            answer(dones, result);
            if count >= COMMANDS_LARGE {
                // Goes on after the other tasks that are ready.
                yield_now().await;
                proposer.change(|queue, _| queue.worker_caught_up(count));
            }
        });
    }
}

fn fail(commands: impl IntoIterator<Item = (Done, SubmitError)>) {
    for (done, error) in commands {
        done(Err(error));
    }
}

/// Answers every command of an entry.
fn answer(dones: Vec<Done>, result: Result<(u64, Vec<Reply>), ProposeError>) {
    match result {
        Ok((index, replies)) => {
            assert!(
                dones.is_empty() || replies.len() == dones.len(),
                "every command of an entry has one reply"
            );
            for (done, reply) in dones.into_iter().zip(replies) {
                done(Ok(Applied { reply, index }));
            }
        }
        Err(error) => {
            let error = SubmitError::from(error);
            for done in dones {
                done(Err(error.clone()));
            }
        }
    }
}
