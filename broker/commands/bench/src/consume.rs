//! `raftmq bench consume`: one task per connection, one long-polling pull in flight per queue.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use raftmq_client::{ClientError, Connection, Pull, Router, Start, header_number};
use raftmq_remoting::message::views;
use raftmq_remoting::properties::PROPERTY_UNIQ_KEY;
use raftmq_remoting::{RemotingCommand, ResponseCode, SerializeType};
use tokio::time::{Instant, MissedTickBehavior};

use super::args::StartFrom;
use super::message_log::MessageLog;
use super::run::{Run, TICK};
use super::schedule::nanos;
use super::stats::{Failure, Tally};
use super::topics::{Share, Topics};
use super::window::{Waiting, Window};

/// Timeout of a pull. Source: the stock push consumer, 30 s.
const PULL_TIMEOUT: Duration = Duration::from_secs(30);

/// Timeout of a commit.
const CALL_TIMEOUT: Duration = Duration::from_secs(3);

/// What the connections of a run read, and how.
#[derive(Debug, Clone)]
pub(crate) struct Reading {
    pub topics: Topics,
    pub group: String,
    pub serialize: SerializeType,
    pub from: StartFrom,
    pub batch: u32,
    pub(crate) until_empty: bool,
    pub commit: bool,
    /// Age that the last message of a queue must have before the next pull. Unit: ms.
    pub lag_ms: u64,
    /// Stop after this many messages of the whole run.
    pub messages: Option<u64>,
}

/// One connection of the run.
pub(crate) struct Consumer {
    pub run: Arc<Run>,
    pub reading: Reading,
    pub router: Arc<Router>,
    pub tally: Rc<RefCell<Tally>>,
    pub message_log: Option<MessageLog>,
    pub share: Share,
}

/// The position of a consumer in one queue.
#[derive(Debug)]
struct Queue {
    /// Number of the topic.
    topic: usize,
    queue_id: u32,
    /// Queue offset of the next pull; `None` until the broker has been asked.
    next_offset: Option<u64>,
    /// Queue offset that the next message should have, to detect gaps; `None` before the first
    /// message.
    expected: Option<u64>,
    /// No pull is sent before this moment. Unit: ns since the start.
    rests_until_ns: u64,
    waiting: bool,
    at_end: bool,
}

/// State that changes with every pull.
struct Pulling {
    window: Window,
    queues: Vec<Queue>,
    paused_until: Option<Instant>,
    misplaced: bool,
}

impl Consumer {
    /// Pulls until the run ends, reconnecting as often as needed.
    pub(crate) async fn drive(self) {
        let queue = |&(topic, queue_id): &(usize, u32)| Queue {
            topic,
            queue_id,
            rests_until_ns: 0,
            next_offset: None,
            expected: None,
            waiting: false,
            at_end: false,
        };
        let mut pulling = Pulling {
            window: Window::new(u32::try_from(self.share.queues.len()).unwrap_or(u32::MAX)),
            queues: self.share.queues.iter().map(queue).collect(),
            paused_until: None,
            misplaced: false,
        };
        let mut attempt = 0;
        while !self.is_done(&pulling) {
            match self.reach(&mut pulling, attempt).await {
                Ok(mut connection) => {
                    let lost = self.serve(&mut pulling, &mut connection).await.is_err();
                    if self.is_done(&pulling) && !lost {
                        self.commit_all(&pulling, &mut connection).await;
                    }
                    for _ in pulling.window.give_up(|_| true) {
                        if lost {
                            self.fail(Failure::ConnectionLost);
                        }
                    }
                }
                Err(error) => (self.run).note_vain_attempt(&error, &mut self.tally.borrow_mut()),
            }
            attempt += 1;
            if !self.is_done(&pulling) {
                tokio::time::sleep(self.run.retry_pause).await;
            }
        }
        // Staying behind is part of the run, so the rate is not that of the last burst.
        let now_ns = self.run.now_ns();
        if pulling.queues.iter().any(|one| one.rests_until_ns > now_ns) {
            self.tally.borrow_mut().last_success_ns = now_ns;
        }
    }

    /// Connects, and asks for the first offset of every queue that has none yet.
    async fn reach(
        &self,
        pulling: &mut Pulling,
        attempt: usize,
    ) -> Result<Connection, ClientError> {
        let place = self
            .router
            .place_of(&self.share.broker_name, attempt)
            .await?;
        let mut connection = self.run.connector.open(&place.address).await?;
        for queue in &mut pulling.queues {
            queue.waiting = false;
            if queue.next_offset.is_none() {
                queue.next_offset = Some(self.first_offset(&mut connection, queue).await?);
            }
        }
        Ok(connection)
    }

    async fn first_offset(
        &self,
        connection: &mut Connection,
        queue: &Queue,
    ) -> Result<u64, ClientError> {
        let queue = self.queue(queue);
        let start = match self.reading.from {
            StartFrom::First => Start::First,
            StartFrom::Last => Start::Last,
            StartFrom::Committed => match queue.committed(connection).await? {
                Some(committed) => return Ok(committed),
                None => Start::First,
            },
        };
        queue.offset_of(connection, start).await
    }

    /// Pulls until the connection fails, the broker turns out to be the wrong one, or the run ends.
    async fn serve(
        &self,
        pulling: &mut Pulling,
        connection: &mut Connection,
    ) -> Result<(), ClientError> {
        pulling.misplaced = false;
        let mut tick = tokio::time::interval(TICK);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        while !self.is_done(pulling) && !pulling.misplaced {
            self.fill(pulling, connection);
            let paused = pulling.paused_until.is_some();
            let resume = pulling.paused_until.unwrap_or_else(Instant::now);
            tokio::select! { biased;
                turn = connection.turn() => turn?,
                () = tokio::time::sleep_until(resume), if paused => {}
                _ = tick.tick() => self.give_up_old(pulling),
            }
            while let Some(answer) = connection.next_answer()? {
                self.run.note_answer(&answer);
                self.take_answer(pulling, &answer)?;
            }
        }
        Ok(())
    }

    /// Sends a pull for every queue that has none in flight.
    fn fill(&self, pulling: &mut Pulling, connection: &mut Connection) {
        if pulling
            .paused_until
            .is_some_and(|until| until > Instant::now())
        {
            return;
        }
        pulling.paused_until = None;
        let now_ns = self.run.now_ns();
        for (place, queue) in pulling.queues.iter_mut().enumerate() {
            let done = self.reading.until_empty && queue.at_end;
            if queue.waiting || done || queue.rests_until_ns > now_ns {
                continue;
            }
            let waiting = Waiting {
                started_ns: now_ns,
                sent_ns: now_ns,
                tag: place as u64,
            };
            let Some(opaque) = pulling.window.take(waiting) else {
                return;
            };
            queue.waiting = true;
            let mut request = self.pull_request(queue);
            request.opaque = opaque;
            connection.enqueue(&request);
        }
    }

    fn pull_request(&self, queue: &Queue) -> RemotingCommand {
        self.queue(queue).pull_request(&Pull {
            offset: queue.next_offset.unwrap_or(0),
            messages_max: self.reading.batch,
            suspends: !self.reading.until_empty,
            // Like a stock consumer, which has nothing to commit before the first message.
            commits: self.reading.commit && queue.expected.is_some(),
            expression_type: "TAG",
            expression: "*",
        })
    }

    fn queue(&self, queue: &Queue) -> raftmq_client::Queue<'_> {
        raftmq_client::Queue {
            group: &self.reading.group,
            topic: &self.reading.topics.all()[queue.topic],
            queue_id: queue.queue_id,
            serialize: self.reading.serialize,
        }
    }

    fn take_answer(
        &self,
        pulling: &mut Pulling,
        answer: &RemotingCommand,
    ) -> Result<(), ClientError> {
        let Some(waiting) = pulling.window.finish(answer.opaque) else {
            return Ok(());
        };
        let place = usize::try_from(waiting.tag).unwrap_or(usize::MAX);
        let Some(queue) = pulling.queues.get_mut(place) else {
            return Ok(());
        };
        queue.waiting = false;
        match ResponseCode(answer.code) {
            ResponseCode::SUCCESS => self.take_messages(queue, answer)?,
            ResponseCode::PULL_NOT_FOUND => {
                queue.at_end = true;
                self.tally.borrow_mut().empty += 1;
            }
            ResponseCode::PULL_RETRY_IMMEDIATELY | ResponseCode::PULL_OFFSET_MOVED => {
                self.tally.borrow_mut().empty += 1;
            }
            ResponseCode(code) => {
                self.fail(Failure::Code(code));
                pulling.paused_until = Some(Instant::now() + self.run.retry_pause);
                pulling.misplaced = true;
                return Ok(());
            }
        }
        queue.next_offset = Some(header_number(
            &self.share.broker_name,
            answer,
            "nextBeginOffset",
        )?);
        Ok(())
    }

    fn take_messages(
        &self,
        queue: &mut Queue,
        answer: &RemotingCommand,
    ) -> Result<(), ClientError> {
        let now_ns = self.run.now_ns();
        let now_us = self.run.clock.now_us();
        let measured = now_ns >= self.run.measured_from_ns;
        let mut count = 0;
        let mut tally = self.tally.borrow_mut();
        for message in views(&answer.body) {
            let message = message
                .map_err(|error| ClientError::bad_answer(&self.share.broker_name, &error))?;
            count += 1;
            let offset = message.queue_offset();
            match queue.expected {
                Some(expected) if offset > expected => {
                    tally.offsets_missing += offset.abs_diff(expected);
                }
                Some(expected) if offset < expected => tally.offsets_repeated += 1,
                Some(_) | None => {}
            }
            queue.expected = Some(queue.expected.map_or(offset + 1, |old| old.max(offset + 1)));
            if let Some(log) = &self.message_log {
                let key = message.property(PROPERTY_UNIQ_KEY).unwrap_or("-");
                log.line(key, queue.queue_id, offset);
            }
            let born_ms = message.born_timestamp_ms().unsigned_abs();
            let age_ms = (now_us / 1000).saturating_sub(born_ms);
            let rest = Duration::from_millis(self.reading.lag_ms.saturating_sub(age_ms));
            queue.rests_until_ns = now_ns + nanos(rest);
            if measured {
                tally.messages += 1;
                tally.bytes += message.body().len() as u64;
                let age_ns = self.run.note_arrival(message.body(), &mut tally);
                tally.record_latency(age_ns.unwrap_or(nanos(Duration::from_millis(age_ms))));
            }
        }
        queue.at_end = false;
        if measured {
            tally.succeeded += 1;
            tally.last_success_ns = now_ns;
        }
        self.run.live.succeed(count, now_ns);
        let messages_max = self.reading.messages.unwrap_or(u64::MAX);
        if self.run.live.counts().0 >= messages_max {
            self.run.stop();
        }
        Ok(())
    }

    /// Commits the final offsets, as a stock consumer does when it shuts down.
    async fn commit_all(&self, pulling: &Pulling, connection: &mut Connection) {
        if !self.reading.commit {
            return;
        }
        for queue in &pulling.queues {
            let Some(offset) = queue.next_offset else {
                continue;
            };
            let request = self.queue(queue).commit_request(offset);
            match connection.call(&request, CALL_TIMEOUT).await {
                Ok(answered) if answered.code() == ResponseCode::SUCCESS => {}
                Ok(answered) => self.fail(Failure::Code(answered.code().0)),
                // Each further queue would take as long.
                Err(_) => return self.fail(Failure::Timeout),
            }
        }
    }

    fn give_up_old(&self, pulling: &mut Pulling) {
        let oldest_ns = self.run.now_ns().saturating_sub(nanos(PULL_TIMEOUT));
        for waiting in pulling
            .window
            .give_up(|waiting| waiting.sent_ns < oldest_ns)
        {
            self.fail(Failure::Timeout);
            pulling.misplaced = true;
            if let Some(queue) = pulling.queues.get_mut(waiting.tag as usize) {
                queue.waiting = false;
            }
        }
    }

    fn fail(&self, failure: Failure) {
        self.run.fail(failure, &mut self.tally.borrow_mut());
    }

    fn is_done(&self, pulling: &Pulling) -> bool {
        let all_read = pulling.queues.iter().all(|queue| queue.at_end);
        pulling.queues.is_empty()
            || (self.reading.until_empty && all_read)
            || self.run.is_over(self.run.now_ns())
    }
}
