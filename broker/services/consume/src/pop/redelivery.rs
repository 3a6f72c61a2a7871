//! Redelivers popped messages whose invisible time has passed.
//!
//! The leader sleeps until the first message is due and reads all that are. It then proposes to store each in
//! the group's retry topic and to finish it in the topic it was popped from, in one atomic step (invariant P2
//! of the state). A message that is acknowledged or gets more time meanwhile is left out. A message that was
//! delivered as often as the group allows goes to the dead-letter topic instead; RocketMQ would redeliver it
//! forever.

use std::{sync::Arc, time::Duration};

use bytes::{Bytes, BytesMut};
use futures::future::join_all;
use raftmq_node::{
    Node,
    autocreate::{PERM_READ_WRITE, ensure_topic},
    error::{Cause, Error},
    leadership::purged,
    local::losses::Waiter,
};
use raftmq_produce::sending::{dead_letter, moved};
use raftmq_remoting::{
    body::TopicConfig,
    message::MessageRecord,
    name,
    properties::{
        PROPERTY_FIRST_POP_TIME, PROPERTY_ORIGIN_GROUP, PROPERTY_RETRY_TOPIC, PROPERTY_TAGS,
    },
    tags::tags_code,
};
use raftmq_state::{Command, DuePop, Pop, PopQueue, PopRetry, Reply, RetriedMessage};
use raftmq_store::StoreError;
use tokio::time::{Instant, sleep};

use super::{
    ahead::Ahead,
    retry_topic::{retry_topic_for, show_as_lag},
    waits::PopWaits,
};

/// Messages and bytes read and stored in one batch.
const RETRY_MESSAGES_MAX: usize = 256;
const RETRY_BYTES_MAX: usize = 4 << 20;
/// Longest interval between checks, because the clock may be changed.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Back-off after a temporary refusal.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Messages that could not be redelivered lately. They are skipped, so that they do not block those that are
/// due later, and are retried from time to time.
#[derive(Debug, Default)]
struct Passed {
    count: usize,
    /// When the first of them failed, on the monotonic and on the wall clock. Unit of the latter: ms since
    /// 1970.
    since: Option<(Instant, u64)>,
}

impl Passed {
    fn add(&mut self, failed: usize, now_ms: u64) {
        if failed > 0 {
            self.count += failed;
            self.since.get_or_insert_with(|| (Instant::now(), now_ms));
        }
    }

    /// Whether to retry them now, which resets this. They are retried only after all messages that were due
    /// with them. `first_ms` is when the first of the others was due.
    fn is_over(&mut self, first_ms: Option<u64>) -> bool {
        let is_over = self.since.is_some_and(|(since, since_ms)| {
            let others_had_theirs = first_ms.is_none_or(|first_ms| first_ms > since_ms);
            others_had_theirs && since.elapsed() >= CHECK_INTERVAL
        });
        if is_over {
            *self = Self::default();
        }
        is_over
    }
}

/// Redelivers popped messages for as long as the process runs. Idle while this node does not lead.
pub(super) async fn run(node: &Arc<Node>, waits: &PopWaits) {
    let mut changes = node.machine.pop_changes();
    let mut passed = Passed::default();
    let mut ahead = Ahead::default();
    loop {
        node.until_serving().await;
        node.time.until_checked().await;
        changes.borrow_and_update();
        ahead.end(node).await;
        let now_ms = node.clock.now_ms();
        // A disk at its reserve accepts no messages, so these are late.
        let has_space = node.accepts_progress(RETRY_BYTES_MAX);
        let (due, next_ms) = {
            let state = node.machine.state();
            let due = match has_space {
                true => state.pops.due(now_ms, passed.count, RETRY_MESSAGES_MAX),
                false => Vec::new(),
            };
            (due, state.pops.next_due_ms().filter(|next| *next > now_ms))
        };
        if passed.is_over(due.first().map(|first| first.due_ms)) {
            continue;
        }
        let pause = if node.machine.state().pops.count() == 0 {
            node.until_tick(CHECK_INTERVAL)
        } else if due.is_empty() {
            let left_ms = next_ms.map(|next| next.saturating_sub(now_ms).max(1));
            left_ms.map_or(CHECK_INTERVAL, |left| {
                CHECK_INTERVAL.min(Duration::from_millis(left))
            })
        } else {
            let (failed, is_refused) = retry_all(node, waits, due).await;
            passed.add(failed, now_ms);
            if !is_refused {
                continue;
            }
            RETRY_PAUSE
        };
        tokio::select! {
            biased;
            changed = changes.changed() => if changed.is_err() { return },
            () = sleep(pause) => {}
        }
    }
}

/// A message that is due, and its record; `None` if the log has deleted it.
type Found = (DuePop, Option<MessageRecord>);

/// Redelivers these messages. Returns how many failed, and whether the log refused any.
async fn retry_all(node: &Arc<Node>, waits: &PopWaits, due: Vec<DuePop>) -> (usize, bool) {
    let all = due.len();
    let reader = Arc::clone(node);
    let read = node.cold_reads.run(move || read_all(&reader, due)).await;
    let (found, failed) = match read {
        Ok(read) => read,
        Err(error) => {
            tracing::error!(%error, "failed to read popped messages");
            return (all, false);
        }
    };
    let mut by_queue: Vec<(Arc<PopQueue>, Vec<Found>)> = Vec::new();
    for (due, record) in found {
        match by_queue.last_mut() {
            Some((queue, found)) if *queue == due.queue => found.push((due, record)),
            _ => by_queue.push((Arc::clone(&due.queue), vec![(due, record)])),
        }
    }
    let all = by_queue.into_iter().map(|(queue, found)| async move {
        let count = found.len();
        let missing = found.iter().filter(|(_, record)| record.is_none());
        let below = missing.map(|(due, _)| due.queue_offset + 1).max();
        if !purged::may_skip(node, &queue.topic, queue.queue_id, below.unwrap_or(0)).await {
            return (count, true);
        }
        let done = retry(node, waits, &queue, found).await;
        if let Err(error) = &done {
            let PopQueue { group, topic, .. } = &*queue;
            tracing::debug!(
                group,
                topic,
                %error,
                "failed to redeliver popped messages"
            );
        }
        done.map_or((count, true), |left| (left, false))
    });
    let all = join_all(all).await.into_iter();
    all.fold((failed, false), |(failed, is_refused), (left, was)| {
        (failed + left, is_refused || was)
    })
}

/// Reads one batch of records. Also returns the number of messages that have to wait, because their group has too many
/// retries, or because that part of the log is damaged and under repair.
fn read_all(node: &Node, due: Vec<DuePop>) -> (Vec<Found>, usize) {
    let mut found = Vec::with_capacity(due.len());
    let (mut bytes, mut failed, mut last_error) = (0, 0, None);
    for due in due {
        let PopQueue { group, topic, .. } = &*due.queue;
        if node.backlogs.holds_back_retry(group, topic) {
            failed += 1;
            continue;
        }
        match read(node, &due) {
            Ok(record) => {
                bytes += record.as_ref().map_or(0, MessageRecord::encoded_bytes);
                // The records may all go into one log entry, whose size is limited.
                if bytes > RETRY_BYTES_MAX && !found.is_empty() {
                    break;
                }
                found.push((due, record));
            }
            Err(error) => {
                failed += 1;
                last_error = Some(error);
            }
        }
    }
    if let Some(error) = last_error {
        tracing::warn!(failed, %error, "popped messages cannot be read; their redelivery is delayed");
    }
    (found, failed)
}

/// What happens to a message that is due.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Next {
    Retry,
    DeadLetter,
    /// Nothing: the log has deleted it.
    Lost,
}

/// Redelivers messages of one queue. Returns how many remain.
async fn retry(
    node: &Node,
    waits: &PopWaits,
    queue: &PopQueue,
    found: Vec<Found>,
) -> Result<usize, Error> {
    let mut destinations = Destinations::new(node, queue);
    // The outcome of each message, with its queue offset and deadline.
    let mut tried = Vec::with_capacity(found.len());
    let mut messages = Vec::with_capacity(found.len());
    for (due, record) in found {
        let is_dead = |record: &MessageRecord| {
            !due.keeps_count && record.reconsume_times >= destinations.retries_max
        };
        let next = match &record {
            None => Next::Lost,
            Some(record) if is_dead(record) => Next::DeadLetter,
            Some(_) => Next::Retry,
        };
        let record = match record {
            None => None,
            Some(record) => {
                let topic = destinations.topic(next).await?;
                Some(again(
                    node,
                    record,
                    &due,
                    topic,
                    &destinations.popped,
                    next,
                )?)
            }
        };
        tried.push((next, due.queue_offset, due.due_ms));
        messages.push(RetriedMessage {
            queue_offset: due.queue_offset,
            due_ms: due.due_ms,
            record,
        });
    }
    let command = Command::Pop(Pop::Retry(PopRetry {
        group: queue.group.clone(),
        topic: queue.topic.clone(),
        queue_id: queue.queue_id,
        messages,
    }));
    let taken = match node.proposer.propose(command.encode()).await? {
        Reply::Popped { taken } => taken,
        Reply::Rejected { reason } => return Err(Error::rejected(reason, &queue.topic)),
        _ => return Err(Error::new(Cause::Internal, "unexpected reply")),
    };
    // The retry topic may be new, so that no pop watches it yet.
    waits.wake(&queue.group, &destinations.popped);
    let (done, others): (Vec<_>, Vec<_>) =
        tried.into_iter().zip(taken).partition(|(_, done)| *done);
    count(node, queue, done.into_iter().map(|((next, ..), _)| next));
    // Most of the others were acknowledged or got more time meanwhile.
    let names = (queue.group.as_str(), queue.topic.as_str(), queue.queue_id);
    let state = node.machine.state();
    let left = others
        .iter()
        .filter(|((_, offset, due_ms), _)| state.pops.has_due(names, *offset, *due_ms));
    Ok(left.count())
}

fn count(node: &Node, queue: &PopQueue, done: impl Iterator<Item = Next>) {
    let metrics = &node.metrics.pops;
    for next in done {
        match next {
            Next::Retry => metrics.retried_total.inc(),
            Next::DeadLetter => metrics.dead_total.inc(),
            Next::Lost => {
                let PopQueue { group, topic, .. } = queue;
                tracing::error!(
                    group,
                    topic,
                    "lost a popped message: it is no longer in the log"
                );
                node.count_lost_waiters(Waiter::Popped, 1);
            }
        }
    }
}

/// Reads the record of a popped message. Returns `None` if the log has certainly deleted it.
fn read(node: &Node, due: &DuePop) -> Result<Option<MessageRecord>, StoreError> {
    let queue = {
        let state = node.machine.state();
        let topic = state.topic(&due.queue.topic);
        topic.and_then(|topic| Some(topic.queue(due.queue.queue_id)?.number))
    };
    let Some(queue) = queue else {
        return Ok(None);
    };
    let index = node.machine.index();
    let Some(unit) = index
        .read_anywhere(queue, due.queue_offset, 1)?
        .first()
        .copied()
    else {
        return match due.queue_offset < index.bounds(queue).0 {
            true => Ok(None),
            false => Err(StoreError::decode(
                "the consume queue",
                "it lacks a message",
            )),
        };
    };
    let bytes = match node.machine.read_record(unit.physical_offset, unit.size) {
        Err(StoreError::OutOfRange { .. }) => return Ok(None),
        read => read?,
    };
    let record = MessageRecord::decode(&bytes)
        .map_err(|error| StoreError::decode("a popped message", error.to_string()))?;
    let mut record = MessageRecord {
        physical_offset: unit.physical_offset,
        ..record
    };
    record.adopt_dead_letter();
    Ok(Some(record))
}

/// Topics that receive the messages of one queue. They are created when first needed.
struct Destinations<'a> {
    node: &'a Node,
    group: String,
    /// The topic that clients name to pop these messages.
    popped: String,
    retry: String,
    /// Maximum number of redeliveries of a message.
    retries_max: i32,
    known: [bool; 2],
}

impl<'a> Destinations<'a> {
    fn new(node: &'a Node, queue: &PopQueue) -> Self {
        let (group, topic) = (&queue.group, &queue.topic);
        let popped = name::popped_topic(topic, group).unwrap_or(topic);
        let config = node.machine.state().group(group).cloned();
        Self {
            node,
            group: group.clone(),
            popped: popped.to_owned(),
            retry: retry_topic_for(node, group, popped),
            retries_max: config.map_or(i32::MAX, |config| config.retry_max_times),
            known: [false; 2],
        }
    }

    async fn topic(&mut self, next: Next) -> Result<String, Error> {
        let is_dead = next == Next::DeadLetter;
        let topic = match is_dead {
            true => name::dlq_topic(&self.group),
            false => self.retry.clone(),
        };
        let [retry, dead] = &mut self.known;
        let is_known = if is_dead { dead } else { retry };
        if !*is_known {
            let config = TopicConfig::new(topic.clone(), 1, PERM_READ_WRITE);
            ensure_topic(self.node, config).await?;
            if !is_dead && let Err(error) = show_as_lag(self.node, &self.group, &topic).await {
                tracing::debug!(topic, %error, "failed to set the first offset of a retry topic");
            }
            *is_known = true;
        }
        Ok(topic)
    }
}

/// Builds the record to store, and returns it with its tags code.
fn again(
    node: &Node,
    mut record: MessageRecord,
    due: &DuePop,
    topic: String,
    popped: &str,
    next: Next,
) -> Result<(i64, Bytes), Error> {
    let tags_code = tags_code(record.properties.get(PROPERTY_TAGS));
    record.forget_claimed_origin();
    let plain = record.properties.clone();
    let mut record = match next {
        Next::DeadLetter => {
            if !name::is_dlq_topic(popped)
                && name::is_retry_topic(&record.topic)
                && record.topic != popped
            {
                // Earlier releases kept what its producer had claimed.
                record.properties.set(PROPERTY_RETRY_TOPIC, popped);
            }
            // RocketMQ redelivers it once more, to the proxy or client library that then sends it back.
            record.reconsume_times = record.reconsume_times.saturating_add(1);
            dead_letter(node, record, topic)
        }
        Next::Retry | Next::Lost => retried(node, record, due, topic),
    };
    let mut bytes = BytesMut::with_capacity(record.encoded_bytes());
    if record.encode(&mut bytes).is_err() {
        // Its properties had the maximum length before anything was added.
        record.properties = plain;
        bytes.clear();
        record.encode(&mut bytes).map_err(|error| {
            let text = format!("a popped message cannot be stored again: {error}");
            Error::new(Cause::InvalidMessage, text)
        })?;
    }
    Ok((tags_code, bytes.freeze()))
}

fn retried(node: &Node, mut record: MessageRecord, due: &DuePop, topic: String) -> MessageRecord {
    let properties = &mut record.properties;
    if properties.get(PROPERTY_FIRST_POP_TIME).is_none() {
        properties.set(PROPERTY_FIRST_POP_TIME, &due.popped_ms.to_string());
    }
    properties.set(PROPERTY_ORIGIN_GROUP, &due.queue.group);
    let more = i32::from(!due.keeps_count);
    MessageRecord {
        reconsume_times: record.reconsume_times.saturating_add(more),
        ..moved(node, record, topic)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn what_cannot_come_again_is_tried_once_more_when_all_others_had_their_turn() {
        let mut passed = Passed::default();
        assert!(!passed.is_over(None), "there is none");
        passed.add(0, 1_000);
        passed.add(3, 2_000);
        assert!(!passed.is_over(None), "it was tried just now");
        advance(CHECK_INTERVAL).await;
        passed.add(2, 3_000);
        assert!(!passed.is_over(Some(2_000)), "this one was due with them");
        assert_eq!(passed.count, 5);
        // New messages keep coming.
        assert!(passed.is_over(Some(2_001)));
        assert_eq!(passed.count, 0);
        assert!(!passed.is_over(None));
    }
}
