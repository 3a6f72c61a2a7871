//! Delivers timer messages when they are due: each one once, and in a fixed order.
//!
//! Timer messages are stored in queue 0 of `rmq_sys_wheel_timer`, with the due time as tags code. Every node
//! keeps a due index of that queue ([`raftmq_store::timer`]), which it rebuilds at each start from the
//! consume queue. The leader sleeps until the first message is due. One command then stores the due messages
//! in their topics and advances the replicated progress, so that no message is delivered twice or lost if a
//! step fails (invariant D2 of the state).
//!
//! The log deletes messages by age. A message that waits longer than the roll window is therefore stored
//! again each time that window has passed.

use std::{path::PathBuf, sync::Arc, time::Duration};

use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;
use raftmq_node::{Node, leadership::purged, local::losses::Waiter};
use raftmq_remoting::{
    message::MessageRecord,
    name::TIMER_TOPIC,
    properties::{
        PROPERTY_REAL_QUEUE_ID, PROPERTY_REAL_TOPIC, PROPERTY_TAGS, PROPERTY_TIMER_DEQUEUE_MS,
        PROPERTY_TIMER_ENQUEUE_MS, PROPERTY_TIMER_OUT_MS, PROPERTY_TIMER_ROLL_TIMES,
        PROPERTY_UNIQ_KEY,
    },
    tags::tags_code,
};
use raftmq_replica::layout::timer_folder;
use raftmq_state::{Command, Reject, Reply, State, TimerPlace, Waiting as WaitingCommand};
use raftmq_store::{
    Disk, StoreError,
    index::IndexUnit,
    timer::{TimerIndex, TimerLimits, TimerUnit},
};
use tokio::time::sleep;

use super::{
    damaged::DamagedPlaces,
    delay::waits_until,
    holes::Holes,
    rounds::Rounds,
    upcoming::{Pending, Upcoming},
};

/// Messages and bytes delivered in one command.
const DELIVER_MESSAGES_MAX: usize = 256;
const DELIVER_BYTES_MAX: usize = 1 << 20;
/// Units of the consume queue added to the due index at once.
const TAKE_UNITS: usize = 4_096;
/// Longest interval between checks, because the clock may be changed.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Back-off after a temporary refusal.
const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// The due index, and its position in the consume queue. One task updates it; others only read. Its lock is
/// held during disk I/O, on threads that may block.
#[derive(Debug)]
struct Due {
    index: Option<TimerIndex>,
    /// Number of the queue. It changes when the topic is recreated.
    queue: Option<u32>,
    /// First queue offset that is not indexed yet.
    next: u64,
    /// Messages below this queue offset may have been purged before they were indexed.
    unseen: u64,
    /// Those of them that are still missing. Packs may bring them.
    holes: Holes,
    /// Address of the newest indexed message.
    newest: u64,
    /// Number of messages when the index was last complete.
    count: Option<u64>,
    damaged: DamagedPlaces,
    rounds: Rounds,
    disk: Arc<dyn Disk>,
    dir: PathBuf,
}

impl Pending for Due {
    fn first(&self, most: usize) -> Result<Vec<TimerUnit>, StoreError> {
        let index = self.index.as_ref();
        index.map_or_else(|| Ok(Vec::new()), |index| index.first(u64::MAX, most))
    }

    fn oldest(&self, queue: u32) -> (Option<u64>, u64) {
        let index = self.index.as_ref().filter(|_| self.queue == Some(queue));
        index.map_or((None, 0), |index| (index.oldest(), self.next))
    }

    fn count(&self) -> Option<u64> {
        self.count
    }
}

/// Result of a check.
enum Found {
    /// More messages have to be indexed before any may be delivered.
    Behind,
    Due(Look),
    /// Nothing is due. The field is when the first message will be, if there is one. Unit: ms since 1970.
    Nothing(Option<u64>),
}

/// Messages that are due, and the state in which they were looked up.
struct Look {
    waiting: Vec<Waiting>,
    /// Delivery progress.
    delivered: TimerPlace,
    /// Address of the newest indexed message.
    seen: u64,
    /// See [`Due::unseen`].
    unseen: u64,
}

/// Outcome of a delivery.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Delivered {
    Done,
    /// It was based on outdated progress.
    Stale,
    Failed,
}

/// A message that is due, and its record; `None` if the log has deleted it.
struct Waiting {
    unit: TimerUnit,
    record: Option<MessageRecord>,
}

/// Delivers timer messages for as long as the process runs. A node that does not lead only keeps its index.
pub(super) async fn run(node: Arc<Node>, upcoming: &Upcoming, disk: Arc<dyn Disk>) {
    let dir = timer_folder(&node.config().store_root);
    let due = Arc::new(Mutex::new(Due {
        index: None,
        queue: None,
        next: 0,
        unseen: 0,
        holes: Holes::default(),
        newest: 0,
        damaged: DamagedPlaces::default(),
        rounds: Rounds::default(),
        count: None,
        disk,
        dir,
    }));
    upcoming.publish(due.clone());
    let mut messages_max = DELIVER_MESSAGES_MAX;
    let mut changes = node.machine.timer_changes();
    let mut role = node.consensus.role();
    loop {
        changes.borrow_and_update();
        let serving = role.borrow_and_update().serving;
        if serving {
            node.time.until_checked().await;
            node.until_joined().await;
        }
        let pause = match look(&node, &due, serving, messages_max).await {
            Ok(Found::Behind) => continue,
            Ok(Found::Due(look)) => match deliver(&node, look).await {
                Delivered::Done => {
                    messages_max = DELIVER_MESSAGES_MAX;
                    continue;
                }
                // If messages with short delays keep arriving, a smaller batch is less likely to skip a new
                // one.
                Delivered::Stale => {
                    messages_max = (messages_max / 2).max(1);
                    continue;
                }
                Delivered::Failed => RETRY_PAUSE,
            },
            Ok(Found::Nothing(next_ms)) => {
                // Messages that this node has never seen may be due. If another one has them, it takes over.
                let unseen = due.try_lock().map_or(0, |due| due.unseen);
                if serving {
                    purged::may_skip(&node, TIMER_TOPIC, 0, unseen).await;
                }
                until(&node, next_ms)
            }
            Err(error) => {
                tracing::error!(%error, "failed to look for due timer messages");
                CHECK_INTERVAL
            }
        };
        tokio::select! {
            biased;
            changed = changes.changed() => if changed.is_err() { return },
            changed = role.changed() => if changed.is_err() { return },
            () = sleep(pause) => {}
        }
    }
}

fn until(node: &Node, next_ms: Option<u64>) -> Duration {
    let left = next_ms.map(|next| next.saturating_sub(node.clock.now_ms()));
    left.map_or(node.until_tick(CHECK_INTERVAL), |left| {
        // At least 1 ms: a message that is due but cannot be delivered now must not cause a busy loop.
        CHECK_INTERVAL.min(Duration::from_millis(left.max(1)))
    })
}

/// Updates the index and queries it, on a thread that may block on the disk.
async fn look(
    node: &Arc<Node>,
    due: &Arc<Mutex<Due>>,
    serving: bool,
    messages_max: usize,
) -> Result<Found, Box<dyn std::error::Error + Send + Sync>> {
    let (reader, due) = (Arc::clone(node), Arc::clone(due));
    let found = node.cold_reads.run(move || {
        let mut due = due.lock();
        let found = due.look(&reader, serving, messages_max);
        if let Err(StoreError::Corrupt { .. }) = &found {
            // The index is derived data. The next check rebuilds it.
            due.index = None;
        }
        found
    });
    Ok(found.await??)
}

fn timer_unit(unit: &IndexUnit) -> TimerUnit {
    TimerUnit {
        due_ms: u64::try_from(unit.tags_code).unwrap_or(0),
        physical_offset: unit.physical_offset,
        size: unit.size,
    }
}

impl Due {
    fn look(
        &mut self,
        node: &Node,
        serving: bool,
        messages_max: usize,
    ) -> Result<Found, StoreError> {
        let (queue, delivered) = {
            let state = node.machine.state();
            let topic = state.topic(TIMER_TOPIC);
            let queue = topic.and_then(|topic| topic.queue(0));
            (queue.map(|queue| queue.number), state.timers.delivered())
        };
        if self.index.is_none() || self.queue != queue {
            self.index = None;
            let begun =
                TimerIndex::begin(Arc::clone(&self.disk), &self.dir, TimerLimits::default());
            self.index = Some(begun?);
            self.queue = queue;
            self.next = 0;
            self.unseen = 0;
            self.holes = Holes::default();
            self.newest = 0;
        }
        let (Some(index), Some(queue)) = (&mut self.index, queue) else {
            return Ok(Found::Nothing(None));
        };
        index.remove_through((delivered.due_ms, delivered.physical_offset))?;
        let (min, max) = node.machine.index().bounds(queue);
        if self.next < min {
            self.holes.add(self.next..min);
            (self.next, self.unseen) = (min, min);
        }
        self.holes.fill(node.machine.index(), queue, |units| {
            self.newest = units
                .iter()
                .fold(self.newest, |newest, unit| newest.max(unit.physical_offset));
            index.insert(&Vec::from_iter(units.iter().map(timer_unit)))
        })?;
        if self.next < max {
            let units = node.machine.index().read(queue, self.next, TAKE_UNITS)?;
            let taken = Vec::from_iter(units.iter().map(timer_unit));
            index.insert(&taken)?;
            self.next += taken.len() as u64;
            if let Some(last) = taken.last() {
                self.newest = last.physical_offset;
            }
            if self.next < max && !taken.is_empty() {
                return Ok(Found::Behind);
            }
        }
        let metrics = &node.metrics.timers;
        let waiting = i64::try_from(index.len()).unwrap_or(i64::MAX);
        metrics.waiting.set(waiting);
        self.count = Some(index.len());
        let bytes = i64::try_from(index.file_bytes()).unwrap_or(i64::MAX);
        metrics.index_bytes.set(bytes);
        // A disk at its reserve accepts no messages, so these are late. Check again after the usual interval.
        if !serving || !node.accepts_progress(DELIVER_BYTES_MAX) {
            return Ok(Found::Nothing(None));
        }
        let due = self.first_due(node.clock.now_ms(), delivered, messages_max)?;
        if due.is_empty() {
            let next = self.first(1)?;
            return Ok(Found::Nothing(next.first().map(|unit| unit.due_ms)));
        }
        let waiting = self.read(node, &due);
        if waiting.is_empty() {
            return Ok(Found::Nothing(None));
        }
        Ok(Found::Due(Look {
            waiting,
            delivered,
            seen: self.newest,
            unseen: self.unseen,
        }))
    }

    /// Returns the next messages to deliver. After the clock was set back, these are candidates only.
    fn first_due(
        &mut self,
        now_ms: u64,
        delivered: TimerPlace,
        messages_max: usize,
    ) -> Result<Vec<TimerUnit>, StoreError> {
        let Some(index) = &self.index else {
            return Ok(Vec::new());
        };
        if !Rounds::are_needed(now_ms, delivered.due_ms) {
            return index.first(now_ms, messages_max);
        }
        let Some(last) = self.rounds.last(self.newest) else {
            return Ok(Vec::new());
        };
        let mut due = index.first(delivered.due_ms, messages_max)?;
        due.retain(|unit| unit.physical_offset <= last);
        if due.is_empty() {
            self.rounds.end();
        }
        Ok(due)
    }

    /// Reads the records for one command. Returns none while the first one cannot be read.
    fn read(&mut self, node: &Node, due: &[TimerUnit]) -> Vec<Waiting> {
        let mut waiting = Vec::with_capacity(due.len());
        let mut bytes = 0;
        for unit in due {
            if bytes > DELIVER_BYTES_MAX {
                break;
            }
            bytes += unit.size as usize;
            let record = match node.machine.read_record(unit.physical_offset, unit.size) {
                Ok(record) => MessageRecord::decode(&record).ok(),
                Err(StoreError::OutOfRange { .. }) => None,
                // Those before it are delivered first.
                Err(_) if !waiting.is_empty() => break,
                Err(error) => {
                    let is_new = !self.damaged.knows(&error, unit.physical_offset);
                    if self.damaged.waits_for(&error, unit.physical_offset) {
                        if is_new {
                            tracing::error!(%error, "timer messages are held up by one that cannot be read");
                        }
                        break;
                    }
                    None
                }
            };
            waiting.push(Waiting {
                unit: *unit,
                record,
            });
        }
        waiting
    }
}

/// The contents of one delivery command.
#[derive(Debug, Default)]
struct Batch {
    records: Vec<(i64, Bytes)>,
    /// Delay of each delivered message. Unit: ms.
    late_ms: Vec<u64>,
    recalled: u64,
    lost: u64,
}

/// Delivers one batch.
async fn deliver(node: &Arc<Node>, look: Look) -> Delivered {
    let Some(last) = look.waiting.last().map(|last| last.unit) else {
        return Delivered::Done;
    };
    let lacks_one = look.waiting.iter().any(|due| due.record.is_none());
    let below = if lacks_one { u64::MAX } else { look.unseen };
    if !purged::may_skip(node, TIMER_TOPIC, 0, below).await {
        return Delivered::Failed;
    }
    let next = TimerPlace {
        due_ms: last.due_ms,
        physical_offset: last.physical_offset,
    };
    let (recalls, batch) = compose(node, look.waiting, next);
    let command = Command::Waiting(WaitingCommand::DeliverTimers {
        // The progress at the time of the lookup. An earlier delivery with an unknown outcome may still be
        // applied in between, and has then delivered some of these messages.
        expected: look.delivered,
        next,
        seen: look.seen,
        recalls,
        records: batch.records,
    });
    match node.proposer.propose(command.encode()).await {
        // Another leader was faster, or meanwhile an earlier message was stored or one was recalled. The next
        // check sees that.
        Ok(Reply::Rejected { reason }) => {
            tracing::debug!(%reason, "failed to deliver timer messages");
            match reason {
                Reject::StaleDelivery => Delivered::Stale,
                _ => Delivered::Failed,
            }
        }
        Ok(_) => {
            let metrics = &node.metrics.timers;
            metrics.delivered_total.inc_by(batch.late_ms.len() as u64);
            metrics.recalled_total.inc_by(batch.recalled);
            node.count_lost_waiters(Waiter::Delayed, batch.lost);
            for late_ms in batch.late_ms {
                metrics.late_seconds.observe(late_ms as f64 / 1_000.0);
            }
            Delivered::Done
        }
        // Progress moves with the delivery, so the next check starts where the log says.
        Err(error) => {
            tracing::debug!(%error, "failed to deliver timer messages");
            Delivered::Failed
        }
    }
}

/// Builds the batch that ends at `next`. Also returns the number of recalls that it takes into account.
fn compose(node: &Node, waiting: Vec<Waiting>, next: TimerPlace) -> (u32, Batch) {
    let (now_ms, config) = (node.clock.now_ms(), node.config());
    let state = node.machine.state();
    let timers = &state.timers;
    let mut batch = Batch::default();
    for Waiting { unit, record } in waiting {
        let Some(record) = record else {
            tracing::error!(
                offset = unit.physical_offset,
                "lost a timer message: it is no longer in the log, or damaged or malformed"
            );
            batch.lost += 1;
            continue;
        };
        let Some(due_ms) = out_ms(&record) else {
            tracing::error!(
                offset = unit.physical_offset,
                "lost a malformed timer message"
            );
            batch.lost += 1;
            continue;
        };
        if due_ms > now_ms {
            let until_ms = waits_until(&config, now_ms, due_ms);
            push(&mut batch, rolled(record), &ROLLED, |_| until_ms);
            continue;
        }
        let key = record.properties.get(PROPERTY_UNIQ_KEY).unwrap_or_default();
        let topic = record.properties.get(PROPERTY_REAL_TOPIC);
        if timers.is_recalled(due_ms, topic.unwrap_or_default(), key) {
            batch.recalled += 1;
            continue;
        }
        batch.late_ms.push(now_ms - due_ms);
        let tags = |record: &MessageRecord| tags_code(record.properties.get(PROPERTY_TAGS));
        let record = delivered(&state, record, now_ms);
        push(&mut batch, record, &DELIVERED, tags);
    }
    (timers.recalls_until(next.due_ms), batch)
}

/// Properties added to a message when it is stored for another wait, and when it is delivered.
const ROLLED: [&str; 1] = [PROPERTY_TIMER_ROLL_TIMES];
const DELIVERED: [&str; 2] = [PROPERTY_TIMER_ENQUEUE_MS, PROPERTY_TIMER_DEQUEUE_MS];

/// Adds a message to the batch. If the `added` properties make it too long, it is stored without them.
fn push(
    batch: &mut Batch,
    record: Option<MessageRecord>,
    added: &[&str],
    tags_code: impl FnOnce(&MessageRecord) -> i64,
) {
    let encoded = record.and_then(|mut record| {
        let mut encoded = BytesMut::with_capacity(record.encoded_bytes());
        if record.encode(&mut encoded).is_err() {
            encoded.clear();
            for name in added {
                record.properties.remove(name);
            }
            record.encode(&mut encoded).ok()?;
        }
        Some((tags_code(&record), encoded.freeze()))
    });
    match encoded {
        Some(record) => batch.records.push(record),
        None => {
            tracing::error!("lost a malformed timer message");
            batch.lost += 1;
        }
    }
}

/// Returns when a timer message is really due. Unit: ms since 1970.
fn out_ms(record: &MessageRecord) -> Option<u64> {
    record.properties.get(PROPERTY_TIMER_OUT_MS)?.parse().ok()
}

/// Prepares a message for another wait.
fn rolled(mut record: MessageRecord) -> Option<MessageRecord> {
    let properties = &mut record.properties;
    let times = properties.get(PROPERTY_TIMER_ROLL_TIMES);
    // A producer may have sent any value here.
    let times: u64 = times.and_then(|times| times.parse().ok()).unwrap_or(0);
    let times = times.saturating_add(1).to_string();
    properties.set(PROPERTY_TIMER_ROLL_TIMES, &times);
    Some(record)
}

/// Builds the message for its real topic. The times stay in its properties, as in RocketMQ.
fn delivered(state: &State, mut record: MessageRecord, now_ms: u64) -> Option<MessageRecord> {
    let properties = &mut record.properties;
    let queue_id = properties.get(PROPERTY_REAL_QUEUE_ID)?.parse().ok()?;
    record.topic = properties.get(PROPERTY_REAL_TOPIC)?.to_owned();
    record.queue_id = state.topics.queue_for(&record.topic, queue_id);
    let stored_ms = record.store_timestamp_ms.to_string();
    super::delay::drop_delays(properties);
    properties.set(PROPERTY_TIMER_ENQUEUE_MS, &stored_ms);
    properties.set(PROPERTY_TIMER_DEQUEUE_MS, &now_ms.to_string());
    Some(record)
}

#[cfg(test)]
#[path = "delivery_test.rs"]
mod tests;
