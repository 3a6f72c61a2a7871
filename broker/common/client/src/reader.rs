//! Reads a topic from all brokers that have it, with one task per broker and one pull in flight per
//! queue. After a failover it continues with the next leader.

use std::sync::Arc;
use std::time::Duration;

use raftmq_remoting::message::MessageRecord;
use raftmq_remoting::properties::PROPERTY_TAGS;
use raftmq_remoting::tags::TagExpression;
use raftmq_remoting::{RemotingCommand, ResponseCode, SerializeType};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout_at};

use crate::queue::offset_by;
use crate::{Answered, ClientError, Connection, Connector, Place, Pull, Queue, Router, Start};

/// Batches that wait for the caller. Each has up to 256 KiB.
const BATCHES_MAX: usize = 8;

/// Messages of one pull. Source: the stock client's `pullBatchSize`.
const MESSAGES_PER_PULL: u32 = 32;

/// Longest silence on a connection with pulls in flight. Source: the stock push consumer, 30 s.
const PULL_TIMEOUT: Duration = Duration::from_secs(30);

/// How often the reader checks whether the topic has more queues. Source: the stock client's
/// `pollNameServerInterval`, 30 s.
const ROUTE_INTERVAL: Duration = Duration::from_secs(30);

/// Pause after a failure, and before a pull that made no progress is repeated.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// What a [`TopicReader`] reads.
#[derive(Debug, Clone)]
pub struct Reading {
    pub topic: String,
    /// Consumer group named in the requests. Nothing is committed.
    pub group: String,
    /// Where reading begins in each queue.
    pub start: Start,
    /// Whether to begin at the committed offset of the group instead, where there is one.
    pub goes_on: bool,
    /// Whether to wait for new messages when all have been read.
    pub follows: bool,
    /// Restricts reading to this queue.
    pub queue_id: Option<u32>,
    /// Restricts reading to this broker name.
    pub broker_name: Option<String>,
    /// `TAG` or `SQL92`.
    pub expression_type: String,
    /// Selects the messages; `*` for all.
    pub expression: String,
    /// For how long a broker may be without a leader.
    pub patience: Duration,
}

/// Result of one pull.
#[derive(Debug, Clone)]
pub struct Batch {
    pub broker_name: String,
    pub queue_id: u32,
    /// The messages that match, in order. May be empty.
    pub messages: Vec<MessageRecord>,
    /// Queue offset after the last message that was examined.
    pub next_offset: u64,
}

/// Receives the messages of a topic. The order within a queue is kept.
#[derive(Debug)]
pub struct TopicReader {
    batches: mpsc::Receiver<Result<Batch, ClientError>>,
    /// Aborted when the reader is dropped.
    _tasks: JoinSet<()>,
}

impl TopicReader {
    /// Starts to read from the brokers that `router` finds.
    ///
    /// # Errors
    /// When the topic or its leaders are unknown.
    pub async fn open(
        connector: &Connector,
        router: Router,
        reading: Reading,
    ) -> Result<Self, ClientError> {
        let mut places = router.places(0).await?;
        if let Some(only) = &reading.broker_name {
            places.retain(|place| place.broker_name == *only);
            if places.is_empty() {
                return Err(ClientError::UnknownBroker(only.clone()));
            }
        }
        let (sender, batches) = mpsc::channel(BATCHES_MAX);
        let (router, reading) = (Arc::new(router), Arc::new(reading));
        let mut tasks = JoinSet::new();
        for place in places {
            let queues = queues_of(&place, reading.queue_id);
            if queues.is_empty() {
                continue;
            }
            let reader = BrokerReader {
                connector: connector.clone(),
                router: router.clone(),
                tags: tags_of(&reading),
                reading: reading.clone(),
                queues,
                broker_name: place.broker_name,
                sender: sender.clone(),
                opaque: 0,
                failing_since: None,
                counted: Instant::now(),
            };
            tasks.spawn(reader.run());
        }
        if tasks.is_empty() {
            return Err(ClientError::NoQueue {
                topic: reading.topic.clone(),
                queue_id: reading.queue_id.unwrap_or(0),
            });
        }
        Ok(Self {
            batches,
            _tasks: tasks,
        })
    }

    /// Returns the next batch, or `None` when everything has been read. Cancel-safe.
    ///
    /// # Errors
    /// When a broker refuses a request, or had no leader for too long.
    pub async fn next(&mut self) -> Result<Option<Batch>, ClientError> {
        self.batches.recv().await.transpose()
    }
}

/// Returns the selected tags. The client compares them because the broker compares only hashes.
fn tags_of(reading: &Reading) -> Vec<String> {
    if reading.expression_type != "TAG" {
        return Vec::new();
    }
    let expression = TagExpression::parse(&reading.expression).unwrap_or_default();
    expression.tags().to_vec()
}

fn queues_of(place: &Place, only: Option<u32>) -> Vec<QueueState> {
    let all = (0..place.queues).filter(|id| only.is_none_or(|only| only == *id));
    all.map(QueueState::new).collect()
}

/// Progress in one queue.
#[derive(Debug)]
struct QueueState {
    queue_id: u32,
    /// Queue offset of the next pull; `None` until the broker has been asked.
    next_offset: Option<u64>,
    /// End of the queue when reading began.
    end: u64,
    /// Opaque id of the pull in flight.
    opaque: Option<i32>,
    /// Earliest time of the next pull.
    paused_until: Instant,
}

impl QueueState {
    fn new(queue_id: u32) -> Self {
        Self {
            queue_id,
            next_offset: None,
            end: 0,
            opaque: None,
            paused_until: Instant::now(),
        }
    }

    fn is_read(&self) -> bool {
        self.next_offset.is_some_and(|next| next >= self.end)
    }
}

/// Reads the queues of one broker name.
struct BrokerReader {
    connector: Connector,
    router: Arc<Router>,
    reading: Arc<Reading>,
    tags: Vec<String>,
    broker_name: String,
    queues: Vec<QueueState>,
    sender: mpsc::Sender<Result<Batch, ClientError>>,
    opaque: i32,
    /// When the current series of failures began.
    failing_since: Option<Instant>,
    /// When the number of queues was last checked.
    counted: Instant,
}

impl BrokerReader {
    /// Reads until there is no more, the [`TopicReader`] is dropped, or the broker has failed for too long.
    async fn run(mut self) {
        while !self.is_done() {
            let Err(error) = self.serve().await else {
                continue;
            };
            // A name server may not know the topic while its broker registers again.
            let is_final = matches!(&error, ClientError::Answer { code, .. }
                if !error.is_transient() && *code != ResponseCode::TOPIC_NOT_EXIST);
            let since = *self.failing_since.get_or_insert_with(Instant::now);
            if is_final || error.is_mismatch() || since.elapsed() >= self.reading.patience {
                // Fails only when the [`TopicReader`] was dropped.
                let _ = self.sender.send(Err(error)).await;
                return;
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    fn is_done(&self) -> bool {
        let all_read = || self.queues.iter().all(QueueState::is_read);
        self.sender.is_closed() || (!self.reading.follows && all_read())
    }

    /// Connects to the leader and pulls until the connection fails or everything has been read.
    async fn serve(&mut self) -> Result<(), ClientError> {
        let place = self.router.place_of(&self.broker_name, 0).await?;
        let mut connection = self.connector.open(&place.address).await?;
        for at in 0..self.queues.len() {
            self.queues[at].opaque = None;
            if self.queues[at].next_offset.is_none() {
                self.begin(at, &mut connection).await?;
            }
        }
        let mut heard = Instant::now();
        while !self.is_done() {
            self.count_queues().await;
            let resumes = self.fill(&mut connection);
            let silent = heard + PULL_TIMEOUT;
            let wakes = resumes.unwrap_or(silent).min(silent);
            // A timeout before `silent` is the end of a pause.
            match timeout_at(wakes, connection.turn()).await {
                Ok(turn) => turn?,
                Err(_) if Instant::now() < silent => {}
                Err(_) => return Err(ClientError::Leaderless(self.broker_name.clone())),
            }
            while let Some(answer) = connection.next_answer()? {
                self.take(&place.address, answer).await?;
                // Taken after the batches were handed over: a slow caller must not count as a silent broker.
                heard = Instant::now();
            }
        }
        Ok(())
    }

    /// Adds queues that the topic got while it is followed.
    async fn count_queues(&mut self) {
        let is_due = self.counted.elapsed() >= ROUTE_INTERVAL;
        if !is_due || !self.reading.follows || self.reading.queue_id.is_some() {
            return;
        }
        self.counted = Instant::now();
        let Ok(place) = self.router.place_of(&self.broker_name, 0).await else {
            return;
        };
        let known = u32::try_from(self.queues.len()).unwrap_or(u32::MAX);
        // All messages in new queues were sent since reading began.
        let new = (known..place.queues).map(|queue_id| QueueState {
            next_offset: Some(0),
            ..QueueState::new(queue_id)
        });
        self.queues.extend(new);
    }

    /// Determines where reading begins and ends in a queue.
    async fn begin(&mut self, at: usize, connection: &mut Connection) -> Result<(), ClientError> {
        let reading = self.reading.clone();
        let queue = queue_of(&reading, self.queues[at].queue_id);
        let committed = match reading.goes_on {
            true => queue.committed(connection).await?,
            false => None,
        };
        let next_offset = match committed {
            Some(committed) => committed,
            None if reading.goes_on && matches!(reading.start, Start::Last | Start::Time(_)) => {
                let chosen = queue.offset_of(connection, reading.start).await?;
                let owed = offset_by(connection, &queue.resume_request()).await?;
                owed.map_or(chosen, |owed| owed.min(chosen))
            }
            None => queue.offset_of(connection, reading.start).await?,
        };
        self.queues[at].end = queue.offset_of(connection, Start::Last).await?;
        self.queues[at].next_offset = Some(next_offset);
        Ok(())
    }

    /// Sends a pull for every queue that has none in flight. Returns when the next pause ends.
    fn fill(&mut self, connection: &mut Connection) -> Option<Instant> {
        let now = Instant::now();
        let mut resumes: Option<Instant> = None;
        for queue in &mut self.queues {
            let is_over = !self.reading.follows && queue.is_read();
            let (None, Some(offset), false) = (queue.opaque, queue.next_offset, is_over) else {
                continue;
            };
            if queue.paused_until > now {
                let first = resumes.map_or(queue.paused_until, |at| at.min(queue.paused_until));
                resumes = Some(first);
                continue;
            }
            self.opaque = self.opaque.wrapping_add(1);
            queue.opaque = Some(self.opaque);
            let pull = Pull {
                offset,
                messages_max: MESSAGES_PER_PULL,
                suspends: self.reading.follows,
                commits: false,
                expression_type: &self.reading.expression_type,
                expression: &self.reading.expression,
            };
            let mut request = queue_of(&self.reading, queue.queue_id).pull_request(&pull);
            request.opaque = self.opaque;
            connection.enqueue(&request);
        }
        resumes
    }

    /// Handles the response to a pull and hands its messages to the caller.
    async fn take(&mut self, address: &str, command: RemotingCommand) -> Result<(), ClientError> {
        let mut queues = self.queues.iter_mut();
        let Some(queue) = queues.find(|queue| queue.opaque == Some(command.opaque)) else {
            return Ok(());
        };
        let answered = Answered {
            address: address.to_owned(),
            command,
        };
        queue.opaque = None;
        let messages = match answered.code() {
            ResponseCode::SUCCESS => {
                let mut messages = answered.messages()?;
                messages.retain(|message| has_tag(message, &self.tags));
                messages
            }
            ResponseCode::PULL_NOT_FOUND
            | ResponseCode::PULL_RETRY_IMMEDIATELY
            | ResponseCode::PULL_OFFSET_MOVED => Vec::new(),
            _ => return Err(answered.refusal()),
        };
        let next_offset = answered.number("nextBeginOffset")?;
        let has_moved = queue.next_offset != Some(next_offset);
        queue.next_offset = Some(next_offset);
        self.failing_since = None;
        if !has_moved {
            queue.paused_until = Instant::now() + RETRY_PAUSE;
        }
        if has_moved || !messages.is_empty() {
            let batch = Batch {
                broker_name: self.broker_name.clone(),
                queue_id: queue.queue_id,
                messages,
                next_offset,
            };
            // Fails only when the [`TopicReader`] was dropped, which `is_done` detects.
            let _ = self.sender.send(Ok(batch)).await;
        }
        Ok(())
    }
}

fn queue_of(reading: &Reading, queue_id: u32) -> Queue<'_> {
    Queue {
        group: &reading.group,
        topic: &reading.topic,
        queue_id,
        serialize: SerializeType::Json,
    }
}

/// Returns whether a message has one of `tags`, or `tags` is empty.
fn has_tag(message: &MessageRecord, tags: &[String]) -> bool {
    let tag = message.properties.get(PROPERTY_TAGS);
    tags.is_empty() || tag.is_some_and(|tag| tags.iter().any(|wanted| wanted == tag))
}
