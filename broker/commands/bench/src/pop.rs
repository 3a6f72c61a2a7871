//! `raftmq bench pop`: one task per connection, with one pop in flight. Messages are acknowledged one by one, as a
//! stock consumer does.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use raftmq_client::{ClientError, Connection, Place, Router};
use raftmq_host::clock::Clock;
use raftmq_remoting::message::{MessageView, views};
use raftmq_remoting::pop::{PopSource, ReceiptHandle};
use raftmq_remoting::properties::{PROPERTY_POP_CK, PROPERTY_UNIQ_KEY};
use raftmq_remoting::{RemotingCommand, RequestCode, ResponseCode};
use tokio::time::{Instant, MissedTickBehavior};

use super::message_log::MessageLog;
use super::run::{Run, TICK};
use super::schedule::nanos;
use super::stats::{Failure, Tally};
use super::window::{Waiting, Window};

/// How long a popped message stays invisible to other consumers. Source: the stock push consumer, 60 s. Unit: ms.
pub(crate) const INVISIBLE_MS: u64 = 60_000;

/// How long the broker may hold a pop that finds no message. Source: the stock push consumer. Unit: ms.
pub(crate) const POLL_MS: u64 = 15_000;

/// The same for a run that ends when the queues are empty. Unit: ms.
pub(crate) const LAST_POLL_MS: u64 = 1_000;
/// A broker that holds such a pop for this long at the end of the run is silent, not empty.
const LAST_POLL_OVERDUE: Duration = Duration::from_secs(3);

/// Timeout of a request; longer than the broker holds a pop.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Tag of the pop among the requests of a window; the others are acknowledgements.
const POP: u64 = u64::MAX;

/// What the connections of a run pop, and how.
#[derive(Debug, Clone)]
pub(crate) struct Popping {
    pub(crate) message_log: Option<MessageLog>,
    pub group: String,
    /// SQL92 expression that selects messages; `None` selects all.
    pub sql: Option<String>,
    pub batch: u32,
    pub(crate) until_empty: bool,
    /// Stop after this many messages of the whole run.
    pub messages: Option<u64>,
}

/// One connection of the run.
pub(crate) struct Popper {
    pub index: usize,
    pub topic: String,
    pub run: Arc<Run>,
    pub popping: Popping,
    pub router: Arc<Router>,
    pub tally: Rc<RefCell<Tally>>,
}

/// State that changes with every answer.
struct Progress {
    window: Window,
    /// Whether a pop is in flight.
    is_asking: bool,
    /// Acknowledgements in flight.
    unanswered: u32,
    /// Whether the last pop found no message.
    at_end: bool,
    paused_until: Option<Instant>,
    misplaced: bool,
}

impl Popper {
    /// Pops until the run ends, reconnecting as often as needed.
    pub(crate) async fn drive(self) {
        let mut progress = Progress {
            // One pop, the acknowledgements of its messages, and those of the pop before.
            window: Window::new(2 * self.popping.batch + 1),
            is_asking: false,
            unanswered: 0,
            at_end: false,
            paused_until: None,
            misplaced: false,
        };
        let mut attempt = 0;
        while !self.is_done(&progress) {
            let own = self.run.broker_name(self.index);
            let found = self.router.place_of(own, attempt).await;
            attempt += 1;
            let reached = self.run.reach(found, &self.tally).await;
            let Some((place, mut connection)) = reached else {
                continue;
            };
            let served = self.serve(&mut progress, &mut connection, &place).await;
            for waiting in progress.window.give_up(|_| true) {
                let waited_ns = self.run.now_ns().saturating_sub(waiting.sent_ns);
                if served.is_err() {
                    self.fail(Failure::ConnectionLost);
                } else if self.popping.until_empty && waited_ns > nanos(LAST_POLL_OVERDUE) {
                    self.fail(Failure::Timeout);
                }
            }
            if let Err(error) = served {
                self.run.note_error(&connection.explain(error).await);
            }
            progress.is_asking = false;
            progress.unanswered = 0;
            if !self.is_done(&progress) {
                tokio::time::sleep(self.run.retry_pause).await;
            }
        }
    }

    /// Pops until the connection fails, the broker turns out to be the wrong one, or the run ends.
    async fn serve(
        &self,
        progress: &mut Progress,
        connection: &mut Connection,
        place: &Place,
    ) -> Result<(), ClientError> {
        progress.misplaced = false;
        let mut tick = tokio::time::interval(TICK);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        while !self.is_done(progress) && !progress.misplaced {
            self.ask(progress, connection);
            let paused = progress.paused_until.is_some();
            let resume = progress.paused_until.unwrap_or_else(Instant::now);
            tokio::select! { biased;
                turn = connection.turn() => turn?,
                () = tokio::time::sleep_until(resume), if paused => {}
                _ = tick.tick() => self.give_up_old(progress),
            }
            while let Some(answer) = connection.next_answer()? {
                self.run.note_answer(&answer);
                self.take_answer(progress, &answer, place, connection)?;
            }
        }
        Ok(())
    }

    /// Sends the next pop unless one is in flight or too many acknowledgements are.
    fn ask(&self, progress: &mut Progress, connection: &mut Connection) {
        let is_paused = progress
            .paused_until
            .is_some_and(|until| until > Instant::now());
        let now_ns = self.run.now_ns();
        let is_full = progress.unanswered > self.popping.batch;
        let is_last = self.popping.until_empty && progress.at_end;
        if is_paused || progress.is_asking || is_full || is_last || self.run.is_over(now_ns) {
            return;
        }
        progress.paused_until = None;
        let waiting = Waiting {
            started_ns: now_ns,
            sent_ns: now_ns,
            tag: POP,
        };
        let Some(opaque) = progress.window.take(waiting) else {
            return;
        };
        progress.is_asking = true;
        connection.enqueue(&self.pop_request().with_opaque(opaque));
    }

    /// Builds a pop request. Its code does not fit into a binary header, so it is always JSON.
    fn pop_request(&self) -> RemotingCommand {
        let popping = &self.popping;
        let (kind, expression) = match &popping.sql {
            Some(expression) => ("SQL92", expression.as_str()),
            None => ("TAG", "*"),
        };
        let poll_ms = if popping.until_empty {
            LAST_POLL_MS
        } else {
            POLL_MS
        };
        RemotingCommand::request(RequestCode::POP_MESSAGE)
            .with_ext("consumerGroup", &popping.group)
            .with_ext("topic", &self.topic)
            .with_ext("queueId", -1)
            .with_ext("maxMsgNums", popping.batch)
            .with_ext("invisibleTime", INVISIBLE_MS)
            .with_ext("pollTime", poll_ms)
            .with_ext("bornTime", self.run.clock.now_ms())
            .with_ext("initMode", 0)
            .with_ext("expType", kind)
            .with_ext("exp", expression)
            .with_ext("order", false)
    }

    fn take_answer(
        &self,
        progress: &mut Progress,
        answer: &RemotingCommand,
        place: &Place,
        connection: &mut Connection,
    ) -> Result<(), ClientError> {
        let Some(waiting) = progress.window.finish(answer.opaque) else {
            return Ok(());
        };
        let code = ResponseCode(answer.code);
        if waiting.tag != POP {
            progress.unanswered -= 1;
            match code {
                ResponseCode::SUCCESS => self.succeed(&waiting),
                _ => self.fail(Failure::Code(answer.code)),
            }
            return Ok(());
        }
        progress.is_asking = false;
        match code {
            ResponseCode::SUCCESS => {
                progress.at_end = false;
                self.acknowledge(progress, answer, place, connection)?;
            }
            ResponseCode::POLLING_TIMEOUT | ResponseCode::PULL_NOT_FOUND => {
                progress.at_end = true;
                self.tally.borrow_mut().empty += 1;
            }
            _ => {
                self.fail(Failure::Code(answer.code));
                progress.paused_until = Some(Instant::now() + self.run.retry_pause);
                progress.misplaced = true;
            }
        }
        Ok(())
    }

    /// Acknowledges every message of a pop.
    fn acknowledge(
        &self,
        progress: &mut Progress,
        answer: &RemotingCommand,
        place: &Place,
        connection: &mut Connection,
    ) -> Result<(), ClientError> {
        let bad = |reason: &dyn std::fmt::Display| ClientError::bad_answer(&place.address, reason);
        let now_ns = self.run.now_ns();
        let mut bytes = 0;
        for message in views(&answer.body) {
            let message = message.map_err(|error| bad(&error))?;
            bytes += message.body().len() as u64;
            self.run
                .note_arrival(message.body(), &mut self.tally.borrow_mut());
            if let Some(log) = &self.popping.message_log {
                let key = message.property(PROPERTY_UNIQ_KEY).unwrap_or("-");
                log.line(key, message.queue_id(), message.queue_offset());
            }
            let handle = receipt(answer, &message, &place.broker_name);
            let handle = handle.ok_or_else(|| bad(&"a message without a receipt"))?;
            let request = self.ack_request(&handle);
            let request = request.ok_or_else(|| bad(&"a receipt that is none"))?;
            let waiting = Waiting {
                started_ns: now_ns,
                sent_ns: now_ns,
                tag: 0,
            };
            // The window has a slot for each message of two pops.
            if let Some(opaque) = progress.window.take(waiting) {
                progress.unanswered += 1;
                connection.enqueue(&request.with_opaque(opaque));
            }
        }
        if now_ns >= self.run.measured_from_ns {
            let mut tally = self.tally.borrow_mut();
            tally.succeeded += 1;
            tally.bytes += bytes;
        }
        Ok(())
    }

    fn ack_request(&self, receipt: &str) -> Option<RemotingCommand> {
        let handle = ReceiptHandle::parse(receipt)?;
        let topic = handle.source.topic(&self.topic, &self.popping.group);
        Some(
            RemotingCommand::request(RequestCode::ACK_MESSAGE)
                .with_ext("consumerGroup", &self.popping.group)
                .with_ext("topic", topic)
                .with_ext("queueId", handle.queue_id)
                .with_ext("extraInfo", receipt)
                .with_ext("offset", handle.queue_offset),
        )
    }

    /// Counts an acknowledged message.
    fn succeed(&self, waiting: &Waiting) {
        let now_ns = self.run.now_ns();
        self.run.live.succeed(1, now_ns);
        if now_ns >= self.run.measured_from_ns {
            let mut tally = self.tally.borrow_mut();
            tally.messages += 1;
            tally.record_latency(now_ns.saturating_sub(waiting.started_ns));
            tally.last_success_ns = now_ns;
        }
        let messages_max = self.popping.messages.unwrap_or(u64::MAX);
        if self.run.live.counts().0 >= messages_max {
            self.run.stop();
        }
    }

    fn give_up_old(&self, progress: &mut Progress) {
        let oldest_ns = self.run.now_ns().saturating_sub(nanos(TIMEOUT));
        let given_up = progress
            .window
            .give_up(|waiting| waiting.sent_ns < oldest_ns);
        for waiting in given_up {
            self.fail(Failure::Timeout);
            progress.misplaced = true;
            match waiting.tag {
                POP => progress.is_asking = false,
                _ => progress.unanswered -= 1,
            }
        }
    }

    fn fail(&self, failure: Failure) {
        self.run.fail(failure, &mut self.tally.borrow_mut());
    }

    /// Whether this connection is done: every popped message is acknowledged first, but a pop that the broker still
    /// holds is abandoned.
    fn is_done(&self, progress: &Progress) -> bool {
        let has_all = self.popping.until_empty && progress.at_end;
        progress.unanswered == 0 && (has_all || self.run.is_over(self.run.now_ns()))
    }
}

/// Returns the receipt of a message. A redelivered message carries it as a property; for the others, clients build it
/// from the header of the answer.
fn receipt(
    answer: &RemotingCommand,
    message: &MessageView<'_>,
    broker_name: &str,
) -> Option<String> {
    if let Some(receipt) = message.property(PROPERTY_POP_CK) {
        return Some(receipt.to_owned());
    }
    let fields = &answer.ext_fields;
    let queue_id = i32::try_from(message.queue_id()).ok()?;
    let handle = ReceiptHandle {
        start_offset: start_of(fields.text("startOffsetInfo"), queue_id)?,
        pop_time_ms: fields.lenient_i64("popTime")?,
        invisible_time_ms: fields.lenient_i64("invisibleTime")?,
        revive_queue_id: fields.lenient_i32("reviveQid")?,
        source: PopSource::Topic,
        // The broker was given by its address, so its name is unknown.
        broker_name: if broker_name.is_empty() {
            "broker"
        } else {
            broker_name
        },
        queue_id,
        queue_offset: i64::try_from(message.queue_offset()).ok()?,
    };
    Some(handle.to_string())
}

/// Returns the queue offset at which a pop began in a queue of the topic itself: `mark queueId startOffset;...`
fn start_of(info: &str, queue_id: i32) -> Option<i64> {
    let queue = format!("{} {queue_id} ", PopSource::Topic.mark());
    let start = info.split(';').find_map(|part| part.strip_prefix(&queue))?;
    start.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_queue_begins_where_its_own_part_says() {
        let info = "0 2 10;1 3 5;0 3 17";
        assert_eq!(start_of(info, 2), Some(10));
        assert_eq!(start_of(info, 3), Some(17));
        assert_eq!(start_of(info, 1), None);
        assert_eq!(start_of("", 0), None);
    }
}
