//! Delivers delayed messages. The leader checks one delay level at a time.
//!
//! Delayed messages are stored in `SCHEDULE_TOPIC_XXXX`, queue = level - 1, with the due time as tags code.
//! One command moves due messages to their real topics and advances the level's progress, so that each is
//! delivered exactly once, whatever fails in between (invariant D1 of the state).

use std::{sync::Arc, time::Duration};

use bytes::{Bytes, BytesMut};
use raftmq_node::{Node, leadership::purged, local::losses::Waiter};
use raftmq_remoting::{
    message::MessageRecord,
    name::SCHEDULE_TOPIC,
    properties::{PROPERTY_REAL_QUEUE_ID, PROPERTY_REAL_TOPIC, PROPERTY_TAGS},
    tags::tags_code,
};
use raftmq_replica::proposer::SubmitError;
use raftmq_state::{Command, Reply, State};
use raftmq_store::StoreError;
use tokio::time::sleep;

use crate::timers::DamagedPlaces;

/// Interval between checks. RocketMQ also checks every 100 ms.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// The same while no message waits, and none that arrives can be due earlier.
const IDLE_INTERVAL: Duration = Duration::from_millis(500);
/// Messages and bytes delivered in one command.
const DELIVER_MESSAGES_MAX: usize = 256;
const DELIVER_BYTES_MAX: usize = 1 << 20;
/// How far the leader's clock may be behind that of the previous leader. Unit: ms.
const CLOCK_TOLERANCE_MS: i64 = 60_000;

/// Delivers due messages for as long as the process runs. Idle while this node does not lead.
pub(super) async fn run(node: Arc<Node>) {
    let mut damaged = DamagedPlaces::default();
    loop {
        node.until_serving().await;
        node.until_joined().await;
        node.time.until_checked().await;
        sleep(node.until_tick(check_interval(&node))).await;
        while deliver_all(&node, &mut damaged).await {}
    }
}

fn check_interval(node: &Node) -> Duration {
    let is_long = |delay_ms: &u64| Duration::from_millis(*delay_ms) > IDLE_INTERVAL;
    let may_rest = node.config().message_delay_levels.iter().all(is_long);
    match may_rest && waiting_messages(&node.machine.state()) == 0 {
        true => IDLE_INTERVAL,
        false => CHECK_INTERVAL,
    }
}

/// Delivers one batch of each level, so that a level with a million messages does not block the others.
/// Returns whether there may be more.
async fn deliver_all(node: &Arc<Node>, damaged: &mut DamagedPlaces) -> bool {
    let mut has_more = false;
    for level in 1..=levels(node) {
        // A disk at its reserve accepts no messages, so these are late.
        if !node.is_serving() || !node.accepts_progress(DELIVER_BYTES_MAX) {
            return false;
        }
        has_more |= deliver_due(node, level, damaged).await;
    }
    has_more
}

/// Returns the number of levels that may have messages, including levels that are no longer in
/// `messageDelayLevel`. Each message has its own due time.
fn levels(node: &Node) -> u32 {
    let state = node.machine.state();
    let queues = state.topic(SCHEDULE_TOPIC).map(|topic| topic.queues.len());
    u32::try_from(queues.unwrap_or(0)).unwrap_or(u32::MAX)
}

/// Returns the number of messages waiting in delay levels.
pub fn waiting_messages(state: &State) -> u64 {
    let queues = state.topic(SCHEDULE_TOPIC).map(|topic| &topic.queues);
    let levels = (1..).zip(queues.into_iter().flatten());
    levels
        .map(|(level, queue)| {
            let delivered = state.schedule.get(level);
            queue.next_offset.saturating_sub(delivered)
        })
        .sum()
}

/// The contents of one delivery command.
#[derive(Debug, Default)]
struct Due {
    expected: u64,
    next: u64,
    records: Vec<(i64, Bytes)>,
    /// Number of messages that the log has deleted.
    lost: u64,
}

/// Result of checking a level.
#[derive(Debug)]
enum Found {
    Nothing,
    Due(Due),
    /// The first due message, at this address, cannot be read.
    Damaged(u64, StoreError),
}

/// Delivers one batch of `level`. Returns whether there may be more.
async fn deliver_due(node: &Arc<Node>, level: u32, damaged: &mut DamagedPlaces) -> bool {
    let Some(waiting) = Waiting::of(node, level).filter(|waiting| waiting.may_be_due(node)) else {
        return false;
    };
    let reader = Arc::clone(node);
    let found = node.cold_reads.run(move || waiting.find_due(&reader));
    let due = match found.await {
        Ok(Ok(Found::Due(due))) => due,
        Ok(Ok(Found::Nothing)) => return false,
        Ok(Ok(Found::Damaged(at, error))) => {
            let is_new = !damaged.knows(&error, at);
            if damaged.waits_for(&error, at) {
                if is_new {
                    tracing::error!(level, %error, "delayed messages are held up by one that cannot be read");
                }
                return false;
            }
            Due {
                expected: waiting.expected,
                next: waiting.expected + 1,
                lost: 1,
                ..Due::default()
            }
        }
        Ok(Err(error)) => {
            tracing::error!(level, %error, "failed to read delayed messages");
            return false;
        }
        Err(error) => {
            tracing::error!(level, %error, "failed to read delayed messages");
            return false;
        }
    };
    if due.lost > 0 && !purged::may_skip(node, SCHEDULE_TOPIC, level - 1, due.next).await {
        return false;
    }
    let command = Command::Deliver {
        level,
        expected: due.expected,
        next: due.next,
        records: due.records,
    };
    match node.proposer.propose(command.encode()).await {
        Ok(Reply::Rejected { reason }) => {
            tracing::error!(level, %reason, "failed to deliver delayed messages");
            false
        }
        Ok(_) => {
            if due.lost > 0 {
                let lost = due.lost;
                tracing::error!(
                    level,
                    lost,
                    "lost delayed messages: they are no longer in the log, or damaged"
                );
                node.count_lost_waiters(Waiter::Delayed, lost);
            }
            true
        }
        // Progress moves with the delivery, so the next check starts where the log says.
        Err(
            SubmitError::Busy
            | SubmitError::NotLeader
            | SubmitError::Unknown
            | SubmitError::Stopped,
        ) => false,
    }
}

/// A level with undelivered messages.
#[derive(Clone, Copy, Debug)]
struct Waiting {
    queue: u32,
    /// Progress of the level: offset of the first undelivered message, unless that was purged.
    expected: u64,
    /// Delay of the level; `None` if `messageDelayLevel` no longer has it. Unit: ms.
    delay_ms: Option<u64>,
}

impl Waiting {
    fn of(node: &Node, level: u32) -> Option<Self> {
        let delays_ms = &node.config().message_delay_levels;
        let state = node.machine.state();
        let topic = state.topic(SCHEDULE_TOPIC)?;
        Some(Self {
            queue: topic.queue(level - 1)?.number,
            expected: state.schedule.get(level),
            delay_ms: delays_ms.get(level as usize - 1).copied(),
        })
    }

    /// Whether a read that may block on the disk is worthwhile. If the first unit is in memory, it tells at
    /// once.
    fn may_be_due(&self, node: &Node) -> bool {
        let index = node.machine.index();
        if !index.is_in_memory(self.queue, self.expected) {
            return true;
        }
        let first = index.read(self.queue, self.expected, 1);
        first.is_ok_and(|units| {
            units
                .first()
                .is_some_and(|unit| is_due(unit.tags_code, now(node), self.delay_ms))
        }) || index.bounds(self.queue).0 > self.expected
    }

    fn find_due(&self, node: &Node) -> Result<Found, StoreError> {
        let index = node.machine.index();
        let (min, max) = index.bounds(self.queue);
        if self.expected >= max {
            return Ok(Found::Nothing);
        }
        let from = self.expected.max(min);
        let now = now(node);
        let mut due = Due {
            expected: self.expected,
            next: from,
            lost: from - self.expected,
            ..Due::default()
        };
        let mut bytes = 0;
        for unit in index.read(self.queue, from, DELIVER_MESSAGES_MAX)? {
            if !is_due(unit.tags_code, now, self.delay_ms) || bytes > DELIVER_BYTES_MAX {
                break;
            }
            let record = match node.machine.read_record(unit.physical_offset, unit.size) {
                Ok(record) => record,
                Err(StoreError::OutOfRange { .. }) => {
                    due.next += 1;
                    due.lost += 1;
                    continue;
                }
                // Those before it are delivered first.
                Err(_) if due.next > due.expected => break,
                Err(error) => return Ok(Found::Damaged(unit.physical_offset, error)),
            };
            bytes += record.len();
            due.next += 1;
            match real_record(node, &record) {
                Some(real) if has_queue(node, &real.1) => due.records.push((real.0, real.2)),
                Some(real) => {
                    tracing::warn!(
                        topic = real.1.topic,
                        "dropped a delayed message: its topic no longer exists"
                    );
                }
                None => tracing::error!(
                    offset = unit.physical_offset,
                    "dropped a malformed delayed message"
                ),
            }
        }
        Ok(match due.next > due.expected {
            true => Found::Due(due),
            false => Found::Nothing,
        })
    }
}

/// Whether a message is due. If it would have to wait longer than the delay of its level, it was stored while
/// the clock was ahead. As in RocketMQ it is then due at once, because all later messages of the level would
/// wait for it.
fn is_due(due_ms: i64, now_ms: i64, delay_ms: Option<u64>) -> bool {
    let is_too_late = |delay_ms: u64| {
        let delay_ms = i64::try_from(delay_ms).unwrap_or(i64::MAX);
        due_ms.saturating_sub(now_ms) > delay_ms.saturating_add(CLOCK_TOLERANCE_MS)
    };
    due_ms <= now_ms || delay_ms.is_some_and(is_too_late)
}

fn now(node: &Node) -> i64 {
    i64::try_from(node.clock.now_ms()).unwrap_or(i64::MAX)
}

fn has_queue(node: &Node, real: &MessageRecord) -> bool {
    let state = node.machine.state();
    state
        .topic(&real.topic)
        .is_some_and(|topic| topic.queue(real.queue_id).is_some())
}

/// Builds the message for its real topic. The properties of the delay stay, because consumers read the delay
/// level from them.
fn real_record(node: &Node, record: &Bytes) -> Option<(i64, MessageRecord, Bytes)> {
    let mut message = MessageRecord::decode(record).ok()?;
    let queue_id = message.properties.get(PROPERTY_REAL_QUEUE_ID)?;
    let queue_id = queue_id.parse().ok()?;
    message.topic = message.properties.get(PROPERTY_REAL_TOPIC)?.to_owned();
    message.queue_id = node
        .machine
        .state()
        .topics
        .queue_for(&message.topic, queue_id);
    message.queue_offset = 0;
    message.physical_offset = 0;
    let tags = tags_code(message.properties.get(PROPERTY_TAGS));
    let mut encoded = BytesMut::new();
    message.encode(&mut encoded).ok()?;
    Some((tags, message, encoded.freeze()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_that_was_ahead_holds_up_no_delay_level() {
        const DAY: i64 = 86_400_000;
        let now = 1_000 * DAY;
        let hour = Some(3_600_000);
        assert!(is_due(now, now, hour) && !is_due(now + 1, now, hour));
        assert!(!is_due(now + DAY / 24, now, hour), "stored just now");
        let by_another_leader = now + DAY / 24 + 1_000;
        assert!(!is_due(by_another_leader, now, hour), "clocks differ");
        assert!(is_due(now + DAY, now, hour));
        assert!(!is_due(now + DAY, now, None), "the level is gone");
        assert!(is_due(i64::MAX, now, hour) && !is_due(i64::MAX, now, Some(u64::MAX)));
    }
}
