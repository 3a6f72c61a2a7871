//! A producer commits or rolls back its transaction.

use std::sync::Arc;

use raftmq_node::{
    Node,
    access::{Action, Authorized, Operation, Permission},
    error::{Cause, Error},
    in_sync::Wanted,
    lookup::find_record,
};
use raftmq_remoting::{
    body::Decided,
    message::MessageRecord,
    name::TRANSACTION_HALF_TOPIC,
    properties::{
        PROPERTY_PRODUCER_GROUP, PROPERTY_REAL_QUEUE_ID, PROPERTY_REAL_TOPIC, PROPERTY_TAGS,
    },
    sys_flag::{self, TRANSACTION_COMMIT},
    tags::tags_code,
};
use raftmq_replica::proposer::Outcome;
use raftmq_state::{EncodedCommand, Reject, Reply, Topic};
use tokio::time::Instant;

use super::{
    TransactionService,
    records::{end_command, read_half, real, real_topic},
};
use crate::{
    dedup::{self, Keys, Verdict},
    sending::{
        checks::{check_reserve, illegal},
        half::immunity_ms,
    },
    timers::delay::detour,
};

/// How the local transaction of a producer has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resolution {
    Commit,
    Rollback,
    /// The producer does not know yet.
    Unknown,
}

/// Ends the transaction of a half message.
#[derive(Debug)]
pub struct EndTransaction<'a> {
    pub producer_group: &'a str,
    /// Offset in the queue of half messages.
    pub half_offset: i64,
    pub physical_offset: i64,
    pub resolution: Resolution,
    /// Whether the producer answers a check.
    pub from_check: bool,
    /// Whether a commit on a `SYNC_MASTER` waits for slaves. That is of no use if nobody reads the result.
    pub waits_for_slaves: bool,
}

impl Operation for EndTransaction<'_> {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        // Only the half message tells reliably to which topic the caller publishes.
        []
    }
}

/// The end of a transaction, checked and encoded.
#[derive(Debug)]
pub struct PreparedEnd {
    command: EncodedCommand,
    /// Topic and size of the committed message.
    stored: (String, usize),
    /// Brokers that must have it before its producer is answered. It is committed even if they lag, and RocketMQ does
    /// not tell the producer either.
    replicas: Option<usize>,
    /// Set if the message is not stored when it repeats another one.
    keys: Option<Box<Keys>>,
}

impl TransactionService {
    /// Commits or rolls back a transaction. Succeeds also if it has been ended before.
    pub async fn end(&self, end: Authorized<'_, EndTransaction<'_>>) -> Result<(), Error> {
        let node = &self.node;
        let started = Instant::now();
        if end.resolution == Resolution::Unknown {
            // The producer will be asked again.
            return Ok(());
        }
        let found = match find_pending(node, &end) {
            None => find_record(node, end.physical_offset).await?,
            found => found,
        };
        let Some(half) = found else {
            let text = "Find prepared transaction message failed";
            return Err(Error::new(Cause::MessageNotFound, text));
        };
        let place = (half.queue_offset, half.physical_offset);
        let prepared = self.check_and_encode(&end, half)?;
        self.carry_out(prepared, place, started).await.map(drop)
    }

    /// Proposes the end of the half message at an offset of the half queue and an address, unless its message is a repeat.
    pub(super) async fn carry_out(
        &self,
        mut prepared: PreparedEnd,
        (half_offset, address): (u64, u64),
        started: Instant,
    ) -> Result<Decided, Error> {
        let node = &self.node;
        let decided = self
            .dedup
            .decide(&mut prepared.command, prepared.keys, None, started, || {});
        let verdict = decided.await;
        let without_message = match verdict {
            Ok(Verdict::Repeat(_)) => Decided::Duplicate,
            _ => Decided::RolledBack,
        };
        let outcome = match verdict {
            Ok(Verdict::New(ticket)) => ticket.submit(node, prepared.command).await,
            // A producer that repeats a send leaves two half messages, and a check may commit the second.
            Ok(Verdict::Repeat(_)) => {
                node.proposer
                    .propose_entry(end_command(half_offset, address, None)?)
                    .await
            }
            // Its key was used for another body. It is too late to refuse it.
            Err(error) if error.cause == Cause::InvalidMessage => {
                node.proposer.propose_entry(prepared.command).await
            }
            Err(error) => return Err(error),
        };
        let wanted = Wanted::of(prepared.replicas, &outcome, started);
        let result = self.complete(prepared.stored, outcome, without_message)?;
        if let Some(wanted) = wanted {
            self.in_sync.held(node, wanted).await;
        }
        Ok(result)
    }

    /// Prepares the commit or rollback of a recent transaction for [`Self::submit_end`]. `None` means that the request
    /// needs [`Self::end`].
    pub fn prepare_end(
        &self,
        end: Authorized<'_, EndTransaction<'_>>,
    ) -> Result<Option<PreparedEnd>, Error> {
        let half = find_pending(&self.node, &end).filter(|_| end.resolution != Resolution::Unknown);
        let prepared = half
            .map(|half| self.check_and_encode(&end, half))
            .transpose()?;
        Ok(prepared.filter(|prepared| prepared.keys.is_none()))
    }

    /// Ends a transaction without a task. `done` must not block. It may run before this returns, or on a Raft thread.
    pub fn submit_end(
        self: &Arc<Self>,
        prepared: PreparedEnd,
        started: Instant,
        done: impl FnOnce(Result<(), Error>) + Send + 'static,
    ) {
        let PreparedEnd {
            command,
            stored,
            replicas,
            ..
        } = prepared;
        let this = Arc::clone(self);
        self.node.proposer.submit(command, move |outcome| {
            let wanted = Wanted::of(replicas, &outcome, started);
            let result = this.complete(stored, outcome, Decided::RolledBack);
            match (result.map(drop), wanted) {
                (Ok(()), Some(wanted)) => {
                    this.in_sync.hold(&this.node, wanted, move |_| done(Ok(())))
                }
                (result, _) => done(result),
            }
        });
    }

    fn check_and_encode(
        &self,
        end: &Authorized<'_, EndTransaction<'_>>,
        half: MessageRecord,
    ) -> Result<PreparedEnd, Error> {
        let to_publish = Permission::topic(Action::Publish, real_topic(&half));
        end.caller().require(to_publish)?;
        check(&self.node, end, &half)?;
        self.encode(half, end.resolution, end.waits_for_slaves)
    }

    /// Encodes the end of a half message, whose record has its offset in the half queue and its address.
    pub(super) fn encode(
        &self,
        half: MessageRecord,
        resolution: Resolution,
        waits_for_slaves: bool,
    ) -> Result<PreparedEnd, Error> {
        let (node, half_offset, physical_offset) =
            (&self.node, half.queue_offset, half.physical_offset);
        let mut replicas = None;
        let window = |topic: &Topic| dedup::window_ms(&topic.config);
        let has_window = node
            .machine
            .state()
            .topic(real_topic(&half))
            .and_then(window)
            .is_some();
        let deduplicated = has_window.then(|| real_topic(&half).to_owned());
        let whole = match resolution {
            Resolution::Commit => {
                check_reserve(node, half.body.len())?;
                replicas = self
                    .in_sync
                    .demand(node, half.properties.as_str())?
                    .brokers();
                Some(whole(node, half, half_offset)?)
            }
            _ => {
                if !node.accepts_metadata() {
                    return Err(Error::disk_full());
                }
                None
            }
        };
        let stored = match &whole {
            Some((_, record)) => (record.topic.clone(), record.encoded_bytes()),
            None => (String::new(), 0),
        };
        let command = end_command(half_offset, physical_offset, whole)?;
        Ok(PreparedEnd {
            keys: deduplicated.map_or(Ok(None), |topic| Keys::of(&topic, &command))?,
            command,
            stored,
            replicas: replicas.filter(|_| waits_for_slaves),
        })
    }

    /// Turns the outcome of a proposal into a result, and counts it.
    fn complete(
        &self,
        (topic, bytes): (String, usize),
        outcome: Outcome,
        without_message: Decided,
    ) -> Result<Decided, Error> {
        let result = match outcome?.reply {
            Reply::Appended { .. } => {
                self.stats.message_stored(&topic, 1, bytes);
                Decided::Committed
            }
            // Already ended, usually by the same producer in response to a check.
            Reply::Rejected {
                reason: Reject::NotPending,
            } => Decided::Overtaken,
            Reply::Rejected { reason } => return Err(Error::rejected(reason, &topic)),
            _ => without_message,
        };
        let label = match result {
            Decided::Committed => "committed",
            Decided::RolledBack => "rolled_back",
            _ => "again",
        };
        let results = &self.node.metrics.transactions.ended_total;
        results.with_label_values(&[label]).inc();
        Ok(result)
    }
}

/// The error for a request that does not describe the half message that it names.
fn mismatch(text: &str) -> Error {
    Error::new(Cause::Conflict, text)
}

/// Returns the half message if it is pending and still in memory, as it is when its producer ends it at once. The
/// state knows where it is, so this needs neither the consume queue nor a thread that may block.
fn find_pending(node: &Node, end: &EndTransaction<'_>) -> Option<MessageRecord> {
    let half_offset = u64::try_from(end.half_offset).ok()?;
    let half = *node.machine.state().half_messages.get(half_offset)?;
    let is_named = i64::try_from(half.physical_offset) == Ok(end.physical_offset);
    let log = node.machine.log();
    if !is_named || !log.is_in_memory(half.physical_offset, half.size as usize) {
        return None;
    }
    read_half(node, half_offset, &half).ok().flatten()
}

/// Checks that this is the right half message and that its producer may still end it unasked.
fn check(node: &Node, end: &EndTransaction<'_>, half: &MessageRecord) -> Result<(), Error> {
    if let Some(immunity_ms) = immunity_ms(&half.properties)
        && !end.from_check
    {
        let limit = immunity_ms.max(node.config().transactions.timeout_ms);
        let born_ms = u64::try_from(half.born_timestamp_ms).unwrap_or(0);
        if node.clock.now_ms().saturating_sub(born_ms) > limit {
            let text = "the transaction is past its immunity time; the check will end it";
            return Err(Error::new(Cause::TooLate, text));
        }
    }
    let group = half.properties.get(PROPERTY_PRODUCER_GROUP);
    if group != Some(end.producer_group) {
        return Err(mismatch("The producer group wrong"));
    }
    if i64::try_from(half.queue_offset) != Ok(end.half_offset) {
        return Err(mismatch("The transaction state table offset wrong"));
    }
    if half.topic != TRANSACTION_HALF_TOPIC
        || i64::try_from(half.physical_offset) != Ok(end.physical_offset)
    {
        return Err(mismatch("The commit log offset wrong"));
    }
    Ok(())
}

/// Returns the message to store on commit, with its tags code. It may be a delayed message.
fn whole(
    node: &Node,
    half: MessageRecord,
    half_offset: u64,
) -> Result<(i64, MessageRecord), Error> {
    let checks = {
        let state = node.machine.state();
        state
            .half_messages
            .get(half_offset)
            .map_or(0, |half| half.checks)
    };
    let prepared_transaction_offset = i64::try_from(half.physical_offset).unwrap_or(0);
    let mut record = real(half, checks).ok_or_else(|| illegal("it names no topic"))?;
    record.queue_id = node
        .machine
        .state()
        .topics
        .queue_for(&record.topic, record.queue_id);
    record.prepared_transaction_offset = prepared_transaction_offset;
    record.sys_flag = sys_flag::with_transaction(record.sys_flag, TRANSACTION_COMMIT);
    let properties = &mut record.properties;
    properties.remove(PROPERTY_REAL_TOPIC);
    properties.remove(PROPERTY_REAL_QUEUE_ID);
    record.queue_offset = 0;
    record.physical_offset = 0;
    let tags_code = tags_code(properties.get(PROPERTY_TAGS));
    let (record, tags_code) = detour(node, record, tags_code)?;
    Ok((tags_code, record))
}
