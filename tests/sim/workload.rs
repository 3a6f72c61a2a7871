//! The clients of a simulated cluster, and the history that they record.
//!
//! Producers send to random queues through random replicas, and retry elsewhere after a failure. Pullers read every
//! queue from its beginning, and ask where it ends. Consumers, one for each group and queue, continue from the
//! committed offset and commit what they have read. An administrator extends the topic and requests the deletion of
//! expired segments.

mod absent;
mod rest;

use std::{
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use raftmq_host::net::Net;
use tokio::time::sleep;

use super::{
    client::{Client, Message, Popped, Pulled},
    cluster::Addresses,
    history::{Deferred, Delivery, End, History, OffsetKind, OffsetStep, Outcome, Pull, Send},
    random::Random,
};

/// Attempts of a producer to send one message. Source: RocketMQ.
const ATTEMPTS: u32 = 3;
/// Initial and maximum number of queues.
const QUEUES: (u64, u64) = (4, 8);
/// First id of messages that check whether a cluster works.
pub(super) const PROBES_FROM: u64 = 1 << 40;
/// One in this many requests is cancelled, where clients do so.
const DROPS_ONE_IN: u64 = 12;
/// Maximum time until such a request is cancelled. Unit: ms.
const DROPPED_AFTER_MS: u64 = 60;
/// First id of messages that are delivered later.
const DEFERRED_FROM: u64 = 1 << 41;
/// Maximum delay of a message. Unit: ms.
const TIMER_MS_MAX: u64 = 4_000;
/// Maximum attempts to end a transaction.
const END_ATTEMPTS: u32 = 8;
/// Invisible time for a client that acknowledges in time: longer than the largest difference between two clocks. Unit:
/// ms.
const LONG_INVISIBLE_MS: u64 = 1_300_000;
/// Maximum invisible time for other clients. Unit: ms.
const INVISIBLE_MS_MAX: u64 = 5_000;
/// Maximum messages per pop.
const POPPED_MAX: u32 = 8;
/// One in this many messages is not acknowledged: with the long invisible time, and with the short one. The former stay
/// invisible until the end of most runs, and are part of every checkpoint.
const FORGOTTEN_ONE_IN: (u64, u64) = (32, 4);
/// Number of consumer groups; pullers use the next one.
const GROUPS: u32 = 2;

/// The load of a run.
#[derive(Debug, Clone, Copy)]
pub struct Load {
    /// Clients that send.
    pub producers: u64,
    /// Clients that read everything.
    pub pullers: u64,
    /// Mean pause between two requests of a client. Unit: ms.
    pub pause_ms: u64,
    /// Whether clients sometimes request the deletion of expired segments.
    pub deletes: bool,
    /// Whether clients sometimes close connections before they have an answer.
    pub drops: bool,
    /// Clients that send timer messages and transactions.
    pub deferrers: u64,
    /// Clients that pop.
    pub poppers: u64,
}

/// State shared by all clients.
#[derive(Debug)]
pub struct Workload {
    history: Mutex<History>,
    brokers: Addresses,
    leaders: Addresses,
    load: Load,
    messages: AtomicU64,
    probes: AtomicU64,
    /// Connections that clients closed without waiting for the answer.
    pub dropped: AtomicU64,
    queues: AtomicU64,
    stopped: AtomicBool,
}

impl Workload {
    /// Creates a workload for brokers with these addresses. `leaders`: those that answer questions for the leader.
    pub fn new(brokers: Addresses, leaders: Addresses, load: Load) -> Arc<Self> {
        Arc::new(Self {
            history: Mutex::default(),
            brokers,
            leaders,
            load,
            messages: AtomicU64::new(0),
            probes: AtomicU64::new(PROBES_FROM),
            dropped: AtomicU64::new(0),
            queues: AtomicU64::new(0),
            stopped: AtomicBool::new(false),
        })
    }

    /// Starts all clients on the caller's runtime; they run until [`Workload::stop`].
    pub fn start(self: &Arc<Self>, net: &Arc<dyn Net>, seed: u64) {
        let mut seeds = Random::new(seed);
        let mut worker = || Worker {
            work: Arc::clone(self),
            client: Client::new(Arc::clone(net)),
            random: Random::new(seeds.number()),
        };
        for _ in 0..self.load.producers {
            tokio::spawn(worker().produce());
        }
        for _ in 0..self.load.pullers {
            tokio::spawn(worker().pull());
        }
        for group in 0..GROUPS {
            tokio::spawn(worker().consume(group));
        }
        tokio::spawn(worker().administrate());
        for _ in 0..self.load.deferrers {
            tokio::spawn(worker().defer(false));
        }
        for _ in 0..self.load.poppers {
            tokio::spawn(worker().pop());
        }
        if self.load.deferrers > 0 {
            tokio::spawn(worker().defer(true));
        }
    }

    /// Sends one more message through a broker; returns whether it was accepted.
    pub async fn probe(&self, net: Arc<dyn Net>, broker: &str) -> bool {
        let id = self.probes.fetch_add(1, Ordering::Relaxed);
        let begin = self.history().tick();
        let unknown = Send {
            id,
            queue: 0,
            span: (begin, begin),
            outcome: Outcome::Unknown,
        };
        // The caller may give up waiting, but the message may still be stored.
        let place = {
            let mut history = self.history();
            history.sends.push(unknown);
            history.sends.len() - 1
        };
        let stored = Client::new(net).store(broker, 0, id).await;
        let outcome = stored.map(|place| place.queue_offset);
        let mut history = self.history();
        let span = (begin, history.tick());
        if let Outcome::Done(stored) = stored {
            history.note_address((0, stored.queue_offset), stored.physical_offset);
        }
        history.sends[place].span = span;
        history.sends[place].outcome = outcome;
        matches!(outcome, Outcome::Done(_))
    }

    /// Records popped messages; returns the index of the first in the history.
    fn note_popped(&self, begin: u64, popped: &[Popped], in_time: bool) -> usize {
        let mut history = self.history();
        let popped_at = (begin, history.tick());
        let first = history.deliveries.len();
        let deliveries = popped.iter().map(|popped| Delivery {
            id: popped.id,
            place: popped.place.clone(),
            popped: popped_at,
            acked: None,
            in_time,
        });
        history.deliveries.extend(deliveries);
        first
    }

    fn note_acked(&self, at: usize, outcome: Outcome<()>) {
        let mut history = self.history();
        let now = history.tick();
        history.deliveries[at].acked = Some((outcome, now));
    }

    /// Queries one broker continuously for what only a leader knows.
    pub async fn ask_at(self: Arc<Self>, net: Arc<dyn Net>, broker: &str, number: u32, ms: u64) {
        let mut client = Client::new(net);
        let end = tokio::time::Instant::now() + Duration::from_millis(ms);
        while tokio::time::Instant::now() < end && self.queues() > 0 {
            let begin = self.history().tick();
            let queue = number % self.queues() as u32;
            if number.is_multiple_of(2) {
                if let Some(end) = client.end(broker, queue).await {
                    let mut history = self.history();
                    let span = (begin, history.tick());
                    history.ends.push(End { queue, span, end });
                }
            } else {
                let place = (number / 2 % GROUPS, queue);
                if let Ok(committed) = client.committed(broker, place).await {
                    let mut history = self.history();
                    let span = (begin, history.tick());
                    let kind = OffsetKind::Read(committed);
                    history.offsets.push(OffsetStep { place, span, kind });
                }
            }
            sleep(Duration::from_millis(2)).await;
        }
    }

    /// Lets every client end after its current operation.
    pub fn stop(&self) {
        self.stopped.store(true, Ordering::Relaxed);
    }

    /// Returns the history so far.
    pub fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().expect("a panic ends the test")
    }

    /// Returns the number of queues known to exist.
    pub fn queues(&self) -> u64 {
        self.queues.load(Ordering::Relaxed)
    }

    /// Returns the group of clients that commit nothing.
    pub fn pullers_group() -> u32 {
        GROUPS
    }

    fn is_stopped(&self) -> bool {
        self.stopped.load(Ordering::Relaxed)
    }
}

fn one_of(addresses: &Addresses, random: &mut Random) -> String {
    let addresses = addresses.lock().expect("a panic ends the test");
    addresses[random.below(addresses.len() as u64) as usize].clone()
}

struct Worker {
    work: Arc<Workload>,
    client: Client,
    random: Random,
}

impl Worker {
    /// Waits for the next operation; returns false when the client should end.
    async fn next(&mut self) -> bool {
        let mean = self.work.load.pause_ms;
        let pause = Duration::from_millis(self.random.below(2 * mean + 1));
        sleep(pause).await;
        if self.work.load.drops && self.random.once_in(DROPS_ONE_IN) {
            let ms = self.random.below(DROPPED_AFTER_MS);
            self.client.patience = Duration::from_millis(ms);
            self.work.dropped.fetch_add(1, Ordering::Relaxed);
        }
        while self.work.queues() == 0 && !self.work.is_stopped() {
            sleep(Duration::from_millis(100)).await;
        }
        !self.work.is_stopped()
    }

    fn broker(&mut self) -> String {
        one_of(&self.work.brokers, &mut self.random)
    }

    /// Returns a broker that answers questions for the leader.
    fn leader(&mut self) -> String {
        one_of(&self.work.leaders, &mut self.random)
    }

    fn queue(&mut self) -> u32 {
        self.random.below(self.work.queues()) as u32
    }

    async fn produce(mut self) {
        while self.next().await {
            let id = self.work.messages.fetch_add(1, Ordering::Relaxed);
            let queue = self.queue();
            for _ in 0..ATTEMPTS {
                let broker = self.broker();
                let begin = self.work.history().tick();
                let stored = self.client.store(&broker, queue, id).await;
                let outcome = stored.map(|place| place.queue_offset);
                tracing::debug!(id, queue, broker, ?outcome, "sent");
                let mut history = self.work.history();
                let span = (begin, history.tick());
                if let Outcome::Done(place) = stored {
                    history.note_address((queue, place.queue_offset), place.physical_offset);
                }
                history.sends.push(Send {
                    id,
                    queue,
                    span,
                    outcome,
                });
                if matches!(outcome, Outcome::Done(_)) {
                    break;
                }
            }
        }
    }

    /// Sends messages that are delivered later, each once, so that it is delivered at most once. A client that
    /// `crashes` sends only half messages, and leaves them to their checks.
    async fn defer(mut self, crashes: bool) {
        while self.next().await {
            let id = DEFERRED_FROM + self.work.messages.fetch_add(1, Ordering::Relaxed);
            let queue = self.queue();
            // The task may be stopped while it waits, but the message may still be stored.
            let place = {
                let mut history = self.work.history();
                history.tick();
                history.deferred.push(Deferred {
                    id,
                    queue,
                    outcome: Outcome::Unknown,
                });
                history.deferred.len() - 1
            };
            let outcome = match self.random.once_in(2) {
                _ if crashes => self.transact_and_crash(queue, id).await,
                true => self.time(queue, id).await,
                false => self.transact(queue, id).await,
            };
            tracing::debug!(id, queue, ?outcome, "deferred");
            self.work.history().deferred[place].outcome = outcome;
        }
    }

    async fn time(&mut self, queue: u32, id: u64) -> Outcome<()> {
        let (broker, ms) = (self.broker(), self.random.below(TIMER_MS_MAX));
        tracing::debug!(id, broker, ms, "sending a timer message");
        self.client.send_later(&broker, queue, id, ms).await
    }

    /// Sends a half message and ends the transaction. The end is retried, even if it was already carried out.
    async fn transact(&mut self, queue: u32, id: u64) -> Outcome<()> {
        let broker = self.broker();
        tracing::debug!(id, broker, "sending a half message");
        let half = match self.client.send_half(&broker, queue, id).await {
            Outcome::Done(half) => half,
            // The transaction is never ended, so the message is not delivered.
            Outcome::Refused | Outcome::Unknown => return Outcome::Refused,
        };
        let commits = !self.random.once_in(3);
        let mut is_tried = false;
        for _ in 0..END_ATTEMPTS {
            let broker = self.broker();
            let ended = self
                .client
                .end_transaction(&broker, half, id, commits)
                .await;
            tracing::debug!(id, broker, ?half, commits, ?ended, "ending a transaction");
            is_tried |= ended != Outcome::Refused;
            match ended {
                Outcome::Done(()) if commits => return Outcome::Done(()),
                Outcome::Done(()) => return Outcome::Refused,
                Outcome::Refused | Outcome::Unknown => {}
            }
            sleep(Duration::from_millis(200)).await;
        }
        match commits && is_tried {
            true => Outcome::Unknown,
            false => Outcome::Refused,
        }
    }

    /// Pops messages, acknowledges some, and lets the others expire.
    async fn pop(mut self) {
        while self.next().await {
            let broker = self.broker();
            let in_time = self.random.once_in(2);
            let invisible_ms = match in_time {
                true => LONG_INVISIBLE_MS,
                false => 100 + self.random.below(INVISIBLE_MS_MAX),
            };
            let begin = self.work.history().tick();
            let Some(popped) = self.client.pop(&broker, POPPED_MAX, invisible_ms).await else {
                continue;
            };
            tracing::debug!(broker, invisible_ms, ?popped, "popped");
            let first = self.work.note_popped(begin, &popped, in_time);
            for (at, message) in (first..).zip(&popped) {
                let (seldom, often) = FORGOTTEN_ONE_IN;
                if self.random.once_in(if in_time { seldom } else { often }) {
                    continue;
                }
                // The task may be stopped while it waits, but the acknowledgement may still count.
                self.work.note_acked(at, Outcome::Unknown);
                let broker = self.broker();
                let outcome = self.client.ack(&broker, message).await;
                tracing::debug!(broker, id = message.id, ?outcome, "acknowledged");
                self.work.note_acked(at, outcome);
            }
        }
    }

    async fn pull(mut self) {
        let mut next = vec![0; QUEUES.1 as usize];
        while self.next().await {
            let queue = self.queue();
            let from = next[queue as usize];
            let place = (Workload::pullers_group(), queue);
            next[queue as usize] = self.pull_once(place, from).await;
            if self.random.once_in(4) {
                self.ask_for_end().await;
            }
        }
    }

    async fn ask_for_end(&mut self) {
        let (broker, queue) = (self.leader(), self.queue());
        let begin = self.work.history().tick();
        if let Some(end) = self.client.end(&broker, queue).await {
            let mut history = self.work.history();
            let span = (begin, history.tick());
            history.ends.push(End { queue, span, end });
        }
    }

    /// Pulls once and records the result; returns the next offset.
    async fn pull_once(&mut self, place: (u32, u32), from: u64) -> u64 {
        let broker = self.broker();
        let wait = self.random.once_in(4);
        let pulled = self.client.pull(&broker, place, from, wait).await;
        let mut history = self.work.history();
        history.tick();
        let queue = place.1;
        match pulled {
            Pulled::Nothing => from,
            Pulled::Moved(next) => {
                tracing::debug!(?place, broker, from, next, "told to go on");
                history.moves.push((queue, from, next));
                next
            }
            Pulled::Found(found) => {
                let mut messages = Vec::with_capacity(found.len());
                for Message { id, place } in found {
                    history.note_address((queue, place.queue_offset), place.physical_offset);
                    messages.push((place.queue_offset, id));
                }
                let next = messages.last().map_or(from, |(offset, _)| offset + 1);
                history.pulls.push(Pull {
                    queue,
                    from,
                    messages,
                });
                next
            }
        }
    }

    async fn consume(mut self, group: u32) {
        while self.next().await {
            let place = (group, self.queue());
            let broker = self.leader();
            let begin = self.work.history().tick();
            let Ok(committed) = self.client.committed(&broker, place).await else {
                continue;
            };
            tracing::debug!(?place, broker, ?committed, "offset read");
            self.note(place, begin, OffsetKind::Read(committed));
            let from = committed.unwrap_or(0);
            let next = self.pull_once(place, from).await;
            if next == from {
                continue;
            }
            let broker = self.broker();
            let begin = self.work.history().tick();
            let outcome = self.client.commit(&broker, place, next).await;
            tracing::debug!(?place, broker, next, ?outcome, "offset committed");
            self.note(place, begin, OffsetKind::Commit(next, outcome));
        }
    }

    fn note(&self, place: (u32, u32), begin: u64, kind: OffsetKind) {
        let mut history = self.work.history();
        let span = (begin, history.tick());
        history.offsets.push(OffsetStep { place, span, kind });
    }

    async fn administrate(mut self) {
        while !self.work.is_stopped() {
            let broker = self.broker();
            let queues = self.work.queues();
            let wanted = if queues == 0 { QUEUES.0 } else { queues + 1 };
            if wanted <= QUEUES.1 && self.client.create_topic(&broker, wanted as u32).await {
                self.work.queues.store(wanted, Ordering::Relaxed);
            }
            if self.work.queues() == 0 {
                sleep(Duration::from_millis(100)).await;
                continue;
            }
            if self.work.load.deletes {
                self.client.delete_expired(&broker).await;
            }
            let seconds = 20 + self.random.below(60);
            for _ in 0..seconds {
                sleep(Duration::from_secs(1)).await;
                if self.work.is_stopped() {
                    return;
                }
            }
        }
    }
}
