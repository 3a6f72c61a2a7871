//! `raftmq bench produce`: one task per connection, many messages per task.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use raftmq_client::{ClientError, Connection, Place, Router, is_stored};
use raftmq_remoting::limits::BODY_BYTES_MAX;
use raftmq_remoting::sys_flag::TRANSACTION_PREPARED;
use raftmq_remoting::{RemotingCommand, ResponseCode, SerializeType};
use tokio::sync::Notify;
use tokio::time::{Instant, Interval, MissedTickBehavior};

use super::bodies::Bodies;
use super::message_log::MessageLog;
use super::run::{Run, TICK};
use super::schedule::{Schedule, nanos};
use super::stats::{Failure, Tally};
use super::template::{Payload, SendFields, SendTemplate, Varying};
use super::topics::Topics;
use super::transaction::{self, COMMIT};
use super::window::{Waiting, Window};
use super::{BenchError, skim, stamp};

/// Unwritten bytes at which encoding pauses. High enough that the next burst is encoded while the
/// kernel sends this one.
const OUTPUT_BYTES_MAX: usize = 256 * 1024;

/// The same for batches, of which a few must fit: encoding resumes only with the next answer.
const BATCH_OUTPUT_BYTES_MAX: usize = 4 * BODY_BYTES_MAX;

/// How long a connection waits for its broker name before it takes another. Longer than an election.
const MOVE_AFTER: Duration = Duration::from_secs(5);

/// The producer group of the generator.
pub(crate) const PRODUCER_GROUP: &str = "raftmq_bench_producer";

/// What the connections of a run send, and how.
#[derive(Debug, Clone)]
pub(crate) struct Load {
    pub topics: Topics,
    pub serialize: SerializeType,
    pub bodies: Bodies,
    /// Messages of a request; more than one are sent as a batch.
    pub batch: u32,
    /// Whether bodies begin with the time at which they were due.
    pub stamp: bool,
    pub keys: String,
    /// Additional properties of each message, encoded.
    pub properties: String,
    /// Whether each message is sent in a transaction.
    pub transactions: bool,
    pub in_flight: u32,
    pub timeout: Duration,
    /// Open loop: when each request is due.
    pub schedule: Option<Schedule>,
    /// Messages of the whole run; each connection sends its share.
    pub messages: Option<u64>,
    pub connections: u32,
    /// First half of the message keys. The same in the whole run except for its low 16 bits, which
    /// identify the connection.
    pub key_prefix: u64,
}

impl Load {
    /// Fails if the messages cannot be encoded.
    pub(crate) fn check(&self) -> Result<(), BenchError> {
        if self.stamp && self.bodies.sizes().any(|size| size < stamp::BYTES) {
            return Err(BenchError::NoRoomForStamp);
        }
        match Payload::new(&self.fields(), &self.bodies, self.batch) {
            Some(payload) if payload.bytes() <= BODY_BYTES_MAX => Ok(()),
            _ => Err(BenchError::BatchTooLarge),
        }
    }

    pub(crate) fn of_connection(&self, connection: usize) -> Self {
        Self {
            bodies: self.bodies.of_connection(connection, self.connections),
            ..self.clone()
        }
    }

    /// Returns the fields of a request, without what depends on its connection.
    fn fields(&self) -> SendFields<'_> {
        SendFields {
            topic: "",
            producer_group: PRODUCER_GROUP,
            broker_name: "",
            key_prefix: self.key_prefix,
            keys: &self.keys,
            properties: &self.properties,
            sys_flag: if self.transactions {
                TRANSACTION_PREPARED
            } else {
                0
            },
            serialize: self.serialize,
            credentials: None,
        }
    }

    /// Returns the number of requests that `connection` sends; the first connections send the
    /// remainder.
    fn share(&self, connection: usize) -> u64 {
        let Some(messages) = self.messages else {
            return u64::MAX;
        };
        let requests = messages.div_ceil(self.batch.into());
        let connections = u64::from(self.connections);
        requests / connections + u64::from((connection as u64) < requests % connections)
    }
}

/// One connection of the run.
pub(crate) struct Producer {
    pub index: usize,
    pub run: Arc<Run>,
    pub load: Load,
    pub router: Arc<Router>,
    pub tally: Rc<RefCell<Tally>>,
    /// Open loop: notified when a message is due.
    pub due: Arc<Notify>,
    pub(crate) ack_log: Option<MessageLog>,
}

/// State that changes with every message.
struct Sending {
    window: Window,
    /// One template for each queue that the connection's topics have at the broker.
    templates: Vec<SendTemplate>,
    /// Requests encoded so far.
    sent: u64,
    /// No message is encoded before this moment.
    paused_until: Option<Instant>,
    /// Whether an answer has said that another broker leads now.
    misplaced: bool,
    /// Since when the route lacks the connection's broker name.
    missed_since: Option<Instant>,
}

impl Producer {
    /// Sends until the run ends, reconnecting as often as needed.
    pub(crate) async fn drive(self) {
        let mut sending = Sending {
            window: Window::new(self.load.in_flight),
            templates: Vec::new(),
            sent: 0,
            paused_until: None,
            misplaced: false,
            missed_since: None,
        };
        let mut attempt = 0;
        while !self.is_done(&sending, self.run.now_ns()) {
            let found = self.place(&mut sending, attempt).await;
            attempt += 1;
            let reached = self.run.reach(found, &self.tally).await;
            let Some((place, mut connection)) = reached else {
                continue;
            };
            sending.templates = self.templates(&place);
            let served = self.serve(&mut sending, &mut connection, &place, attempt);
            if let Err(error) = served.await {
                self.run.note_error(&connection.explain(error).await);
                for _ in sending.window.give_up(|_| true) {
                    self.fail(Failure::ConnectionLost);
                }
                tokio::time::sleep(self.run.retry_pause).await;
            }
        }
        if let Some(schedule) = self.load.schedule {
            let due = self.run.due_share(schedule, self.index);
            let due = due.min(self.load.share(self.index));
            self.tally.borrow_mut().unsent +=
                due.saturating_sub(sending.sent) * u64::from(self.load.batch);
        }
    }

    /// Finds the leader of the connection's broker name, or of another once that stays away.
    async fn place(&self, sending: &mut Sending, attempt: usize) -> Result<Place, ClientError> {
        let own = self.run.broker_name(self.index);
        let found = self.router.place_of(own, attempt).await;
        let since = sending.missed_since.unwrap_or_else(Instant::now);
        sending.missed_since = found.is_err().then_some(since);
        if found.is_err() && since.elapsed() >= MOVE_AFTER {
            return self.router.place(self.index, attempt).await;
        }
        found
    }

    /// Sends until the connection fails, another broker turns out to lead, or the run ends.
    async fn serve(
        &self,
        sending: &mut Sending,
        connection: &mut Connection,
        place: &Place,
        next_attempt: usize,
    ) -> Result<(), ClientError> {
        sending.misplaced = false;
        let mut tick = tokio::time::interval(TICK);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        // The clock is read once for a burst of answers and the requests that replace them.
        let mut now_ns = self.run.now_ns();
        while !self.is_done(sending, now_ns) {
            self.fill(sending, connection, now_ns);
            self.wait(sending, connection, &mut tick).await?;
            now_ns = self.run.now_ns();
            self.take_answers(sending, connection, now_ns)?;
            // Requests in flight may still be answered here; reconnect when none is left.
            if sending.misplaced && sending.window.is_empty() {
                let now = self.place(sending, next_attempt).await;
                if now.is_ok_and(|now| now.address != place.address) {
                    return Ok(());
                }
                sending.misplaced = false;
                now_ns = self.run.now_ns();
            }
        }
        Ok(())
    }

    /// Waits until answers have arrived, a message is due, a pause is over or a tick has passed.
    async fn wait(
        &self,
        sending: &mut Sending,
        connection: &mut Connection,
        tick: &mut Interval,
    ) -> Result<(), ClientError> {
        let paused_until = sending.paused_until;
        let resumed = async move {
            match paused_until {
                Some(until) => tokio::time::sleep_until(until).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! { biased;
            turn = connection.turn() => turn?,
            () = self.due.notified(), if self.load.schedule.is_some() => {}
            () = resumed => {}
            _ = tick.tick() => self.give_up_old(sending),
        }
        Ok(())
    }

    /// Encodes every message that may be sent now.
    fn fill(&self, sending: &mut Sending, connection: &mut Connection, sent_ns: u64) {
        let paused = sending
            .paused_until
            .is_some_and(|until| until > Instant::now());
        if sending.misplaced || paused {
            return;
        }
        sending.paused_until = None;
        let born_ms = self.run.wall_us(sent_ns) / 1000;
        let share = self.load.share(self.index);
        let output_max = match self.load.batch {
            1 => OUTPUT_BYTES_MAX,
            _ => BATCH_OUTPUT_BYTES_MAX,
        };
        while sending.sent < share
            && connection.output.len() < output_max
            && !self.run.is_over(sent_ns)
        {
            let tag = sending.sent;
            let started_ns = match self.load.schedule {
                Some(schedule) => schedule.due_ns(self.index as u64, tag),
                None => sent_ns,
            };
            if started_ns > sent_ns {
                return;
            }
            let waiting = Waiting {
                started_ns,
                sent_ns,
                tag,
            };
            let Some(opaque) = sending.window.take(waiting) else {
                return;
            };
            sending.sent += 1;
            let queue = self.queue_of(tag, sending);
            let varying = Varying {
                opaque,
                born_ms,
                sequence: tag * u64::from(self.load.batch),
                due_us: self.load.stamp.then(|| self.run.wall_us(started_ns)),
            };
            sending.templates[queue].write(varying, &mut connection.output);
        }
    }

    /// Returns the position of a request's template.
    fn queue_of(&self, tag: u64, sending: &Sending) -> usize {
        (tag as usize).wrapping_add(self.index) % sending.templates.len()
    }

    /// Counts the answers that have arrived.
    fn take_answers(
        &self,
        sending: &mut Sending,
        connection: &mut Connection,
        now_ns: u64,
    ) -> Result<(), ClientError> {
        let needs_fields = self.load.transactions || self.ack_log.is_some();
        loop {
            if !needs_fields && let Some(opaque) = skim::next_success(connection) {
                if let Some(waiting) = sending.window.finish(opaque) {
                    self.succeed(&waiting, ResponseCode::SUCCESS.0, now_ns);
                }
            } else if let Some(answer) = connection.next_answer()? {
                self.run.note_answer(&answer);
                self.take_answer(sending, &answer, connection, now_ns)?;
            } else {
                return Ok(());
            }
        }
    }

    fn take_answer(
        &self,
        sending: &mut Sending,
        answer: &RemotingCommand,
        connection: &mut Connection,
        now_ns: u64,
    ) -> Result<(), ClientError> {
        let Some(waiting) = sending.window.finish(answer.opaque) else {
            return Ok(());
        };
        if !is_stored(ResponseCode(answer.code)) {
            self.fail(Failure::Code(answer.code));
            sending.paused_until = Some(Instant::now() + self.run.retry_pause);
            sending.misplaced |= is_misplaced(answer.code);
        } else if self.load.transactions && waiting.tag & COMMIT == 0 {
            self.commit(sending, &waiting, answer, connection)?;
        } else {
            self.log(&waiting, answer);
            self.succeed(&waiting, answer.code, now_ns);
        }
        Ok(())
    }

    /// Commits a transaction whose half message is stored. The commit takes over the half message's
    /// place in the window.
    fn commit(
        &self,
        sending: &mut Sending,
        half: &Waiting,
        answer: &RemotingCommand,
        connection: &mut Connection,
    ) -> Result<(), ClientError> {
        let key = self.key(half.tag);
        let topics: Vec<&str> = self.topics().collect();
        let topic = topics[self.queue_of(half.tag, sending) % topics.len()];
        let mut request = transaction::commit_request(topic, &key, answer)?;
        let waiting = Waiting {
            sent_ns: self.run.now_ns(),
            tag: half.tag | COMMIT,
            ..*half
        };
        if let Some(opaque) = sending.window.take(waiting) {
            request.opaque = opaque;
            request.serialize = self.load.serialize;
            connection.enqueue(&request);
        }
        Ok(())
    }

    /// Writes the messages of an acknowledged request to the log, if there is one.
    fn log(&self, waiting: &Waiting, answer: &RemotingCommand) {
        let Some(log) = &self.ack_log else { return };
        let queue_id = answer.ext_fields.get("queueId").unwrap_or("-");
        let first = answer.ext_fields.lenient_i64("queueOffset");
        for place in 0..self.load.batch {
            let key = self.key(waiting.tag * u64::from(self.load.batch) + u64::from(place));
            match first {
                Some(first) => log.line(&key, queue_id, first.saturating_add(place.into())),
                None => log.line(&key, queue_id, "-"),
            }
        }
    }

    fn succeed(&self, waiting: &Waiting, code: i32, now_ns: u64) {
        let messages = u64::from(self.load.batch);
        self.run.live.succeed(messages, now_ns);
        if waiting.started_ns < self.run.measured_from_ns {
            return;
        }
        let mut tally = self.tally.borrow_mut();
        tally.succeeded += 1;
        tally.messages += messages;
        tally.bytes += messages * self.load.bodies.at(waiting.tag & !COMMIT).len() as u64;
        tally.record_latency(now_ns.saturating_sub(waiting.started_ns));
        tally.last_success_ns = now_ns;
        if code != ResponseCode::SUCCESS.0 {
            *tally.weak.entry(code).or_insert(0) += 1;
        }
    }

    fn give_up_old(&self, sending: &mut Sending) {
        let now_ns = self.run.now_ns();
        let oldest_ns = now_ns.saturating_sub(nanos(self.load.timeout));
        for _ in sending
            .window
            .give_up(|waiting| waiting.sent_ns < oldest_ns)
        {
            self.fail(Failure::Timeout);
            sending.misplaced = true;
        }
    }

    fn fail(&self, failure: Failure) {
        self.run.fail(failure, &mut self.tally.borrow_mut());
    }

    fn is_done(&self, sending: &Sending, now_ns: u64) -> bool {
        let sent_all = sending.sent >= self.load.share(self.index);
        sending.window.is_empty() && (sent_all || self.run.is_over(now_ns))
    }

    fn templates(&self, place: &Place) -> Vec<SendTemplate> {
        let fields = SendFields {
            broker_name: &place.broker_name,
            key_prefix: self.key_prefix(),
            credentials: self.run.connector.credentials(),
            ..self.load.fields()
        };
        let payload = Payload::new(&fields, &self.load.bodies, self.load.batch);
        let payload = payload.expect("the load was checked");
        let mut templates = Vec::new();
        for queue_id in 0..place.queues.max(1) {
            templates.extend(self.topics().map(|topic| {
                SendTemplate::new(&SendFields { topic, ..fields }, queue_id, payload.clone())
            }));
        }
        templates
    }

    fn topics(&self) -> impl Iterator<Item = &str> {
        self.load.topics.of(self.index, self.load.connections)
    }

    /// Returns the unique key of a message of this connection.
    fn key(&self, tag: u64) -> String {
        format!("{:016X}{:016X}", self.key_prefix(), tag & !COMMIT)
    }

    fn key_prefix(&self) -> u64 {
        self.load.key_prefix | self.index as u64
    }
}

/// Whether the answer may mean that another broker leads now. Java brokers answer 14, and 16 after
/// becoming a slave.
fn is_misplaced(code: i32) -> bool {
    [
        ResponseCode::SYSTEM_ERROR,
        ResponseCode::SERVICE_NOT_AVAILABLE,
        ResponseCode::NO_PERMISSION,
    ]
    .iter()
    .any(|misplaced| misplaced.0 == code)
}
