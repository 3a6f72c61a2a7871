//! Transaction checks: asks producers for the outcome of half messages that were neither committed nor rolled
//! back.
//!
//! The leader scans all pending half messages every `transactionCheckInterval`. For each one that is old
//! enough it first counts the check in the replicated state and then asks the producer, so that a new leader
//! continues where the old one stopped. If the leader has no producer of the group, the members ask theirs
//! (`for_leader.rs`), and the check counts only if one has sent it. After `transactionCheckMax` checks without an answer,
//! the half message moves to `TRANS_CHECK_MAX_TIME_TOPIC`; its producer can still end the transaction.
//!
//! A half message without a producer waits for one until `fileReservedTime` has passed. Only the oldest [`WAITING_MAX`] of
//! them do. The checks of further ones count although nobody gets them, because a full table refuses every transaction.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use bytes::BytesMut;
use futures::future::join_all;
use raftmq_groups::clients::session::Sessions;
use raftmq_host::budget::UNSENT_BYTES_MAX;
use raftmq_node::{
    Node,
    access::{Action, Permission},
    channel::{ClientChannel, Notification, TransactionCheck},
    leadership::purged,
    local::losses::Waiter,
};
use raftmq_remoting::{
    message::MessageRecord,
    name::{TRANSACTION_CHECK_MAX_TOPIC, TRANSACTION_HALF_TOPIC},
    properties::{
        PROPERTY_PRODUCER_GROUP, PROPERTY_REAL_TOPIC, PROPERTY_TAGS, PROPERTY_UNIQ_KEY, Properties,
    },
    tags::tags_code,
};
use raftmq_state::{Command, HalfMessage, Reply, Waiting};
use raftmq_store::StoreError;
use tokio::time::{Instant, sleep, timeout};

use super::{
    CheckResult, TransactionService,
    ages::Ages,
    records::{end_command, read_half, real, real_topic},
};

/// Most half messages that wait for a producer without their checks being counted.
const WAITING_MAX: usize = 4_096;
/// Half messages scanned under one state lock, and half messages read and checked in one batch.
const LOOK_MAX: usize = 4_096;
const CHECK_MAX: usize = 128;
/// Size at which such a batch is full. Unit: bytes.
const CHECK_BYTES_MAX: usize = 1 << 20;
/// How long producers get to read the checks of one batch before the next one.
const READ_TIMEOUT: Duration = Duration::from_secs(1);
/// Longest interval between notes of the half messages, which their first check may come late by.
const NOTE_INTERVAL: Duration = Duration::from_secs(1);

/// A pending half message and its offset in the half queue.
pub(super) type Pending = (u64, HalfMessage);

/// Returns the age of the half message at an offset, if it is known.
type AgeOf<'a> = &'a (dyn Fn(u64) -> Option<Duration> + Sync);

/// Whom to ask about a half message.
#[derive(Debug)]
pub(super) enum Addressee {
    Producer(Arc<dyn ClientChannel>),
    /// All producers still have earlier checks to read. The next round asks them.
    Busy,
    /// No producer of its group that may see it is connected here.
    Absent,
}

#[derive(Debug)]
pub(super) struct Check {
    pub pending: Pending,
    pub record: MessageRecord,
    pub producer: Arc<dyn ClientChannel>,
}

impl Check {
    /// Gives it the number of the check that is about to be sent.
    fn next(mut self) -> Self {
        self.pending.1.checks = self.pending.1.checks.saturating_add(1);
        self
    }
}

impl TransactionService {
    /// Checks half messages for as long as the process runs. Idle while this node does not lead.
    pub async fn run(self: Arc<Self>) {
        let node = &self.node;
        let (mut ages, mut paused_since) = (Ages::default(), Instant::now());
        loop {
            let interval = Duration::from_millis(node.config().transactions.check_interval_ms);
            let left = interval.saturating_sub(paused_since.elapsed());
            sleep(match node.is_serving() {
                true => left.min(node.until_tick(NOTE_INTERVAL)),
                false => node.until_tick(NOTE_INTERVAL),
            })
            .await;
            // Followers too, so that a failover delays no check.
            note(node, &mut ages);
            if node.is_serving() {
                if paused_since.elapsed() < interval {
                    continue;
                }
                round(&self, &ages).await;
            }
            paused_since = Instant::now();
        }
    }
}

fn note(node: &Node, ages: &mut Ages) {
    let state = node.machine.state();
    let topic = state.topic(TRANSACTION_HALF_TOPIC);
    let end = topic
        .and_then(|topic| topic.queues.first())
        .map_or(0, |queue| queue.next_offset);
    let first = state.half_messages.iter_from(0).next();
    ages.note(first.map_or(end, |(at, _)| at), end, Instant::now());
}

/// Scans all pending half messages once.
async fn round(service: &TransactionService, ages: &Ages) {
    let TransactionService { node, sessions, .. } = service;
    let (mut silent, mut waiting) = (BTreeSet::new(), 0);
    let began = Instant::now();
    let mut from = Some(0);
    while let Some(at) = from {
        if !node.is_serving() {
            return;
        }
        let due;
        (due, from) = due_from(node, at, &|at| ages.of(at, began));
        let (mut known, mut unknown, mut over) = (Vec::new(), Vec::new(), Vec::new());
        let mut busy = Vec::new();
        for (pending, found) in read(node, due).await {
            match found {
                Ok(Some(record)) if is_over(node, &pending.1) => over.push((pending, Some(record))),
                Ok(Some(record)) => match addressee(sessions, &record.properties) {
                    Addressee::Producer(producer) => known.push(Check {
                        pending,
                        record,
                        producer,
                    }),
                    Addressee::Busy => busy.push(pending),
                    Addressee::Absent => unknown.push(pending),
                },
                Ok(None) => {
                    if purged::may_skip(node, TRANSACTION_HALF_TOPIC, 0, pending.0 + 1).await {
                        node.count_lost_waiters(Waiter::Transaction, 1);
                        over.push((pending, None));
                    }
                }
                Err(error) => {
                    tracing::error!(offset = pending.1.physical_offset, %error, "failed to read a half message");
                }
            }
        }
        share_with_members(service, &mut known, busy, &mut silent).await;
        let asked: Vec<Pending> = known.iter().map(|check| check.pending).collect();
        if count(node, &asked).await {
            ask_all(node, known.into_iter().map(Check::next).collect()).await;
        }
        let mut results = service
            .check_at_members(&unknown, &mut silent)
            .await
            .into_iter();
        unknown.retain(|(_, half)| {
            let result = results.next().unwrap_or(CheckResult::NotSent);
            // The check of an old one counts in any case, so that the next round gives it up.
            is_counted(result, &mut waiting) || is_old(node, half)
        });
        count(node, &unknown).await;
        give_up_all(node, over).await;
    }
}

/// Whether a check with this result counts. `waiting` is the number of older half messages without a producer.
fn is_counted(result: CheckResult, waiting: &mut usize) -> bool {
    match result {
        CheckResult::Sent => true,
        CheckResult::NotSent => false,
        CheckResult::NoProducer => {
            *waiting += 1;
            *waiting > WAITING_MAX
        }
    }
}

/// Gives the producers at other members the checks for which those of the leader are `busy`, and every second one of the
/// others. While such a producer may be out of reach, the leader's are asked without counting.
async fn share_with_members(
    service: &TransactionService,
    known: &mut Vec<Check>,
    mut turn: Vec<Pending>,
    silent: &mut BTreeSet<u64>,
) {
    let own = known.iter().map(|check| check.pending);
    turn.extend(own.filter(|(_, half)| half.checks % 2 == 1));
    let results = service.check_at_members(&turn, silent).await;
    let (mut sent, mut uncounted) = (Vec::new(), Vec::new());
    for (pending, result) in turn.into_iter().zip(results) {
        let is_it = |check: &mut Check| check.pending.0 == pending.0;
        match result {
            CheckResult::NoProducer => {}
            CheckResult::NotSent => uncounted.extend(known.extract_if(.., is_it).map(Check::next)),
            CheckResult::Sent => {
                known.retain_mut(|check| !is_it(check));
                sent.push(pending);
            }
        }
    }
    count(&service.node, &sent).await;
    ask_all(&service.node, uncounted).await;
}

/// Returns the half messages from `at` on that are due, and where to continue. Holds the state lock.
fn due_from(node: &Node, at: u64, age_of: AgeOf<'_>) -> (Vec<Pending>, Option<u64>) {
    let timeout_ms = node.config().transactions.timeout_ms;
    let state = node.machine.state();
    first_due(state.half_messages.iter_from(at), timeout_ms, age_of)
}

fn first_due<'a>(
    halves: impl Iterator<Item = (u64, &'a HalfMessage)>,
    timeout_ms: u64,
    age_of: AgeOf<'_>,
) -> (Vec<Pending>, Option<u64>) {
    let (mut due, mut bytes) = (Vec::new(), 0);
    for (looked, (half_offset, half)) in halves.enumerate() {
        if looked >= LOOK_MAX || due.len() >= CHECK_MAX || bytes >= CHECK_BYTES_MAX {
            return (due, Some(half_offset));
        }
        if age_of(half_offset).is_some_and(|age| is_due(half, timeout_ms, age)) {
            bytes += half.size as usize;
            due.push((half_offset, *half));
        }
    }
    (due, None)
}

fn is_due(half: &HalfMessage, timeout_ms: u64, age: Duration) -> bool {
    age >= Duration::from_millis(first_check_ms(half, timeout_ms))
}

/// Returns the age at which a half message is first checked. Unit: ms.
pub(super) fn first_check_ms(half: &HalfMessage, timeout_ms: u64) -> u64 {
    match half.immunity_ms {
        0 => timeout_ms,
        own => own,
    }
}

/// Whether a half message was checked often enough, or has outlived the retention time. Its store time may be wrong,
/// so it gets one check in any case.
fn is_over(node: &Node, half: &HalfMessage) -> bool {
    half.checks >= node.config().transactions.check_max || (is_old(node, half) && half.checks > 0)
}

fn is_old(node: &Node, half: &HalfMessage) -> bool {
    let reserved_ms = node.config().retention.reserved_ms();
    reserved_ms > 0 && half.stored_ms < node.time.expired_ms(reserved_ms)
}

/// Reads the records of half messages; `None` for a record that the log no longer has.
pub(super) async fn read(
    node: &Arc<Node>,
    pending: Vec<Pending>,
) -> Vec<(Pending, Result<Option<MessageRecord>, StoreError>)> {
    if pending.is_empty() {
        return Vec::new();
    }
    let reader = Arc::clone(node);
    let all = move || {
        let one = |pending: Pending| (pending, read_half(&reader, pending.0, &pending.1));
        pending.into_iter().map(one).collect()
    };
    node.cold_reads.run(all).await.unwrap_or_else(|error| {
        tracing::error!(%error, "failed to read half messages");
        Vec::new()
    })
}

/// Counts one more check of each half message. Returns whether that is committed.
async fn count(node: &Node, halves: &[Pending]) -> bool {
    if halves.is_empty() {
        return false;
    }
    let checks = halves.iter().map(|(at, half)| (*at, half.checks));
    let checks = Command::Waiting(Waiting::CheckTransactions {
        by_anyone: false,
        checks: checks.collect(),
    });
    let counted = node.propose(checks).await;
    if let Err(error) = &counted {
        tracing::warn!(
            %error,
            "failed to count the checks of transactions"
        );
    }
    counted.is_ok()
}

/// Gives up half messages together, so that they share log entries and one line of log output.
async fn give_up_all(node: &Node, over: Vec<(Pending, Option<MessageRecord>)>) {
    let one = |(pending, record): (Pending, Option<MessageRecord>)| async move {
        let topic = record.as_ref().map(|record| real_topic(record).to_owned());
        give_up(node, &pending, record)
            .await
            .then_some((pending, topic))
    };
    let given_up = Vec::from_iter(
        join_all(over.into_iter().map(one))
            .await
            .into_iter()
            .flatten(),
    );
    if let Some(((first_half_offset, first), _)) = given_up.first() {
        let topics = given_up.iter().filter_map(|(_, topic)| topic.as_deref());
        tracing::warn!(
            count = given_up.len(),
            not_in_log = given_up.len() - topics.clone().count(),
            first_half_offset,
            checks = first.checks,
            topics = Vec::from_iter(BTreeSet::from_iter(topics)).join(", "),
            "gave up on half messages: their transactions were never ended"
        );
    }
}

/// Stops checking a half message, and moves it to a topic where administrators find it. Returns whether that is done;
/// otherwise the next round finds it again.
async fn give_up(
    node: &Node,
    (half_offset, half): &Pending,
    record: Option<MessageRecord>,
) -> bool {
    let bytes = record.as_ref().map_or(0, |record| record.body.len());
    if record.is_some() && !node.accepts_progress(bytes) {
        // A disk at its reserve accepts no messages, so the half message stays.
        return false;
    }
    // Identifies the half message if an administrator has it checked again.
    let address = i64::try_from(half.physical_offset).unwrap_or(0);
    let becomes = record.map(|record| {
        let tags_code = tags_code(record.properties.get(PROPERTY_TAGS));
        let record = MessageRecord {
            topic: TRANSACTION_CHECK_MAX_TOPIC.to_owned(),
            queue_id: 0,
            queue_offset: 0,
            physical_offset: 0,
            prepared_transaction_offset: address,
            ..record
        };
        (tags_code, record)
    });
    let Ok(command) = end_command(*half_offset, half.physical_offset, becomes) else {
        return false;
    };
    let outcome = node.proposer.propose(command).await;
    let is_done = matches!(outcome, Ok(Reply::Appended { .. } | Reply::Done));
    if is_done {
        let ended = &node.metrics.transactions.ended_total;
        ended.with_label_values(&["given_up"]).inc();
    }
    is_done
}

/// Chooses among the connected producers of the group that sent the half message, in turn.
pub(super) fn addressee(sessions: &Sessions, half: &Properties) -> Addressee {
    let property = |name| half.get(name).unwrap_or_default();
    // Any client can join a producer group, and a check contains the message.
    let to_publish = Permission::topic(Action::Publish, property(PROPERTY_REAL_TOPIC));
    let mut found = Addressee::Absent;
    for producer in sessions.producers_in_turn(property(PROPERTY_PRODUCER_GROUP)) {
        if producer.is_closed() || !producer.may(to_publish) {
            continue;
        }
        if reads(&*producer) {
            return Addressee::Producer(producer);
        }
        found = Addressee::Busy;
    }
    found
}

/// Whether a producer has read most of what it was sent. One that falls too far behind is disconnected.
fn reads(producer: &dyn ClientChannel) -> bool {
    producer.account().unsent_bytes() <= UNSENT_BYTES_MAX
}

/// Sends the checks, and gives their producers time to read them.
pub(super) async fn ask_all(node: &Node, checks: Vec<Check>) {
    let asked = Vec::from_iter(checks.into_iter().filter_map(|check| ask(node, check)));
    let read = async {
        for producer in &asked {
            // A producer whose connection ends reads nothing more.
            let _ = producer.account().until(|| reads(&**producer)).await;
        }
    };
    // A producer that takes longer gets no more checks until it has caught up.
    let _ = timeout(READ_TIMEOUT, read).await;
}

/// Sends a check, and returns its producer.
fn ask(node: &Node, check: Check) -> Option<Arc<dyn ClientChannel>> {
    let Check {
        pending: (half_offset, half),
        record,
        producer,
    } = check;
    let unique_key = record.properties.get(PROPERTY_UNIQ_KEY).unwrap_or_default();
    let unique_key = unique_key.to_owned();
    let record = real(record, half.checks)?;
    let mut body = BytesMut::with_capacity(record.encoded_bytes());
    record.encode(&mut body).ok()?;
    let check = TransactionCheck {
        broker_name: &node.config().broker_name,
        store_host: node.store_host,
        half_offset,
        physical_offset: half.physical_offset,
        unique_key: &unique_key,
        message: body.freeze(),
    };
    producer.notify(Notification::CheckTransaction(check));
    node.metrics.transactions.checks_total.inc();
    Some(producer)
}

#[cfg(test)]
mod tests {
    use raftmq_groups::clients::testing::{Idle, client_on};
    use raftmq_host::budget::Holder;
    use raftmq_remoting::body::{HeartbeatData, ProducerData};

    use super::*;

    fn half(immunity_ms: u64) -> HalfMessage {
        HalfMessage {
            physical_offset: 1,
            size: 300 << 10,
            stored_ms: 1_000,
            immunity_ms,
            checks: 0,
        }
    }

    #[test]
    fn a_half_message_is_due_after_its_own_time_or_that_of_the_broker() {
        let is_due_at =
            |own_ms, age_ms| is_due(&half(own_ms), 6_000, Duration::from_millis(age_ms));
        assert!(!is_due_at(0, 5_999) && is_due_at(0, 6_000));
        assert!(is_due_at(1, 1), "asked for no immunity");
        assert!(!is_due_at(60_000, 59_999) && is_due_at(60_000, 60_000));
    }

    #[test]
    fn as_many_are_read_together_as_a_producer_reads_at_a_time() {
        let halves = [half(0); 9];
        let from = |at: u64| (at..).zip(&halves[at as usize..]);
        let (due, next) = first_due(from(0), 6_000, &|_| Some(Duration::MAX));
        assert_eq!((due.len(), next), (4, Some(4)));
        let (due, next) = first_due(from(8), 6_000, &|_| Some(Duration::MAX));
        assert_eq!((due.len(), next), (1, None));
        assert_eq!(first_due(from(0), 6_000, &|_| None), (vec![], None));
    }

    #[test]
    fn only_a_check_that_was_sent_counts_until_too_many_wait() {
        let mut waiting = 0;
        for _ in 0..WAITING_MAX {
            assert!(is_counted(CheckResult::Sent, &mut waiting));
            assert!(!is_counted(CheckResult::NoProducer, &mut waiting));
        }
        assert!(is_counted(CheckResult::NoProducer, &mut waiting));
        assert!(!is_counted(CheckResult::NotSent, &mut waiting));
    }

    /// Returns sessions with this many producers, and the properties of a half message of their group.
    fn producers(count: u64) -> (Sessions, Vec<Arc<Idle>>, Properties) {
        let (sessions, group_name) = (Sessions::default(), "p".to_owned());
        let mut half = Properties::new();
        half.set(PROPERTY_PRODUCER_GROUP, &group_name);
        let data = HeartbeatData {
            producer_data_set: vec![ProducerData { group_name }],
            ..HeartbeatData::default()
        };
        let channels: Vec<_> = (0..count).map(Idle::new).collect();
        for channel in &channels {
            sessions.heartbeat(&data, &client_on(channel));
            channel.take_looks();
        }
        (sessions, channels, half)
    }

    #[test]
    fn a_producer_that_does_not_read_is_asked_no_more() {
        let (sessions, channels, half) = producers(2);
        let stall = |at: usize| {
            channels[at]
                .account()
                .take(Holder::Answers, UNSENT_BYTES_MAX + 1)
        };
        let _unread = stall(0);
        for _ in 0..2 {
            let chosen = addressee(&sessions, &half);
            assert!(matches!(chosen, Addressee::Producer(producer) if producer.id() == 1));
        }
        let _unread = stall(1);
        assert!(matches!(addressee(&sessions, &half), Addressee::Busy));
        for channel in &channels {
            channel.close();
        }
        assert!(matches!(addressee(&sessions, &half), Addressee::Absent));
    }

    #[test]
    fn each_check_visits_one_more_producer_of_a_large_group() {
        let (sessions, channels, half) = producers(1_000);
        for _ in 0..10 {
            addressee(&sessions, &half);
        }
        let visited = channels.iter().filter(|channel| channel.take_looks() > 0);
        assert_eq!(visited.count(), 10);
    }
}
