//! Sends dead letters to their group again, each once, as retries with all their attempts.

use std::{sync::Arc, time::Duration};

use bytes::{Bytes, BytesMut};
use raftmq_groups::clients::activity::Way;
use raftmq_node::{
    Node,
    access::{Action, Authorized, Operation, Permission},
    error::{Cause, Error},
};
use raftmq_remoting::{
    body::{RedriveProgress, RedriveSelection},
    message::MessageRecord,
    name,
    properties::PROPERTY_TAGS,
    tags::tags_code,
};
use raftmq_replica::lag;
use raftmq_state::{Command, Redrive, Reject, Reply};
use raftmq_store::StoreError;

use super::{
    ProduceService,
    checks::{check_broker, illegal},
    moved,
    send_back::writable_queues,
};
use crate::dead_letters::{Redriven, key_of};

/// One request sends at most this many messages, in one entry of the log.
const MESSAGES_MAX: usize = 1_000;
/// The same in bytes; a single longer message is still sent.
const BYTES_MAX: usize = 1 << 20;
/// Longest record of which dead letters were sent. Unit: bytes.
const VALUE_BYTES_MAX: usize = 16 << 10;
/// A group counts as reading for this long after a call. Waiting ones count while they wait.
const READS_WITHIN: Duration = Duration::from_secs(5);

/// Redrives some of the selected dead letters of a group.
#[derive(Debug)]
pub struct RedriveDeadLetters<'a> {
    group: &'a str,
    topic: String,
    selection: RedriveSelection,
}

impl<'a> RedriveDeadLetters<'a> {
    pub fn new(group: &'a str, selection: RedriveSelection) -> Self {
        let topic = name::dlq_topic(group);
        Self {
            group,
            topic,
            selection,
        }
    }
}

impl Operation for RedriveDeadLetters<'_> {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        [
            Permission::to_read(&self.topic),
            Permission::group(Action::Subscribe, self.group),
        ]
    }
}

/// The next dead letters of a selection, all from one queue.
#[derive(Default)]
struct Batch {
    queue_id: u32,
    redriven: Redriven,
    /// The first offset that the queue still has.
    min: u64,
    offsets: Vec<u64>,
    messages: Vec<MessageRecord>,
    /// All of the selection that were not redriven, these included.
    left: u64,
}

impl ProduceService {
    pub async fn redrive(
        &self,
        request: Authorized<'_, RedriveDeadLetters<'_>>,
    ) -> Result<RedriveProgress, Error> {
        let (node, group, mut selection) = (&self.node, request.group, request.selection.clone());
        if selection
            .chosen
            .as_ref()
            .is_some_and(|chosen| chosen.len() > MESSAGES_MAX)
        {
            let text = format!("at most {MESSAGES_MAX} dead letters can be chosen");
            return Err(Error::new(Cause::InvalidArgument, text));
        }
        // A deposed leader must not say that nothing is left.
        node.confirm_leader().await?;
        let mut progress = RedriveProgress {
            before: *selection
                .before
                .get_or_insert(node.machine.log().max_physical()),
            ..RedriveProgress::default()
        };
        let (reader, topic) = (Arc::clone(node), request.topic.clone());
        let read = move || next_batch(&reader, &topic, &selection);
        let batch = node.cold_reads.run(read).await??;
        progress.left = batch.left;
        if batch.messages.is_empty() {
            return Ok(progress);
        }
        let count = batch.messages.len() as u64;
        let command = self.compose(group, batch).await?;
        match node.proposer.propose(command.encode()).await? {
            // Another request was faster. The next one sees what is left.
            Reply::Rejected {
                reason: Reject::StaleDelivery,
            } => {}
            Reply::Rejected { reason } => return Err(Error::rejected(reason, group)),
            reply => {
                if let Reply::Appended {
                    queue_offset,
                    physical_offset,
                } = reply
                {
                    let id = raftmq_remoting::message_id::encode(node.store_host, physical_offset);
                    progress.first = Some((id, 0, queue_offset));
                }
                request.record_change(&format!("{count} dead letters of Group:{group}"));
                (progress.sent, progress.left) = (count, progress.left - count);
            }
        }
        Ok(progress)
    }

    /// Says why a group would not get messages that are stored as its retries.
    pub fn why_no_retries(&self, group: &str) -> Option<&'static str> {
        let (is_lite, has_broadcast) = {
            let state = self.node.machine.state();
            (
                lag::parent_of(&state, group).is_some(),
                state.claims.is_broadcasting(group),
            )
        };
        if is_lite {
            return Some("it reads lite topics, which have no retries");
        }
        let (sessions, readers) = (&self.sessions, &self.sessions.activity);
        if readers.reads_any(group, Way::Pop, READS_WITHIN) {
            return None;
        }
        if (has_broadcast || sessions.is_broadcasting(group))
            && !sessions.has_clustering_member(group)
        {
            return Some("its members broadcast, and read no retries");
        }
        let is_deaf = sessions.is_pulled_by_hand(group)
            && !readers.reads(group, &name::retry_topic(group), Way::Pull, READS_WITHIN);
        is_deaf.then_some("its members are pull consumers that read no retries")
    }

    /// Returns the records that bring messages to a group as retries with all their attempts, and creates their topic.
    pub async fn retries_for(
        &self,
        group: &str,
        messages: Vec<MessageRecord>,
    ) -> Result<Vec<(i64, Bytes)>, Error> {
        let node = &self.node;
        check_room(node)?;
        writable_queues(node, &name::retry_topic(group), 1).await?;
        let records = messages
            .into_iter()
            .map(|message| again(node, message, group));
        records.collect()
    }

    /// Makes the next dead letters of one group those of another. Returns how many it has moved, and whether there were any.
    pub async fn move_dead_letters(&self, from: &str, to: &str) -> Result<(u64, bool), Error> {
        let (node, source, target) = (&self.node, name::dlq_topic(from), name::dlq_topic(to));
        let (reader, topic) = (Arc::clone(node), source.clone());
        let read = move || next_batch(&reader, &topic, &RedriveSelection::default());
        let batch = node.cold_reads.run(read).await??;
        if batch.messages.is_empty() {
            return Ok((0, false));
        }
        check_room(node)?;
        writable_queues(node, &target, 1).await?;
        let mut records = Vec::new();
        for message in batch.messages {
            let (letter, mut bytes) = (moved(node, message, target.clone()), BytesMut::new());
            letter.encode(&mut bytes).map_err(illegal)?;
            records.push((
                tags_code(letter.properties.get(PROPERTY_TAGS)),
                bytes.freeze(),
            ));
        }
        let (count, value) = (
            records.len() as u64,
            batch.redriven.value_with(&batch.offsets, batch.min),
        );
        let redrive = Redrive::new(
            key_of(&source, batch.queue_id),
            batch.redriven.stored,
            value,
            records,
        );
        match node
            .proposer
            .propose(Command::Redrive(redrive).encode())
            .await?
        {
            Reply::Rejected {
                reason: Reject::StaleDelivery,
            } => Ok((0, true)),
            Reply::Rejected { reason } => Err(Error::rejected(reason, to)),
            _ => Ok((count, true)),
        }
    }

    async fn compose(&self, group: &str, batch: Batch) -> Result<Command, Error> {
        check_broker(&self.node)?;
        if let Some(reason) = self.why_no_retries(group) {
            let text = format!(
                "the group would not get them: {reason}. Read them from {}, or send them to their topic with `raftmq message resend`",
                name::dlq_topic(group)
            );
            return Err(Error::new(Cause::InvalidArgument, text));
        }
        let value = batch.redriven.value_with(&batch.offsets, batch.min);
        if value.len() > VALUE_BYTES_MAX.max(batch.redriven.stored.len()) {
            let text =
                "too many single dead letters were redriven to remember more; redrive all of them";
            return Err(Error::new(Cause::LimitReached, text));
        }
        let records = self.retries_for(group, batch.messages).await?;
        let key = key_of(&name::dlq_topic(group), batch.queue_id);
        Ok(Command::Redrive(Redrive::new(
            key,
            batch.redriven.stored,
            value,
            records,
        )))
    }
}

fn check_room(node: &Node) -> Result<(), Error> {
    check_broker(node)?;
    match node.accepts_progress(BYTES_MAX) {
        true => Ok(()),
        false => Err(Error::disk_full()),
    }
}

fn again(node: &Node, message: MessageRecord, group: &str) -> Result<(i64, Bytes), Error> {
    let (topic, properties) = message.copy_for(Some(group));
    let code = tags_code(properties.get(PROPERTY_TAGS));
    let plain = message.properties.clone();
    let mut retry = MessageRecord {
        properties,
        reconsume_times: 0,
        ..moved(node, message, topic)
    };
    let mut bytes = BytesMut::with_capacity(retry.encoded_bytes());
    if retry.encode(&mut bytes).is_err() {
        // Its properties have no room for its origin. It must not hold up the others.
        retry.properties = plain;
        bytes.clear();
        retry.encode(&mut bytes).map_err(illegal)?;
    }
    Ok((code, bytes.freeze()))
}

fn next_batch(node: &Node, topic: &str, selection: &RedriveSelection) -> Result<Batch, StoreError> {
    let (machine, mut batch) = (&node.machine, Batch::default());
    let queues = Redriven::of_topic(&machine.state(), topic);
    for (queue_id, redriven) in queues {
        let (number, (min, _)) = (redriven.number, machine.bounds_in_log(redriven.number));
        let end = lag::first_from(machine, number, selection.before.unwrap_or(u64::MAX))?;
        let mut offsets = Vec::new();
        match &selection.chosen {
            None => {
                batch.left += redriven.count_others(min..end);
                offsets.extend(
                    redriven
                        .gaps(min..end)
                        .into_iter()
                        .flatten()
                        .take(MESSAGES_MAX),
                );
            }
            Some(chosen) => {
                for address in chosen {
                    let offset = lag::first_from(machine, number, *address)?;
                    let units = machine.index().read(number, offset, 1)?;
                    let is_there = units
                        .first()
                        .is_some_and(|unit| unit.physical_offset == *address);
                    offsets.extend((is_there && !redriven.has(offset)).then_some(offset));
                }
                offsets.sort_unstable();
                offsets.dedup();
                batch.left += offsets.len() as u64;
            }
        }
        if batch.messages.is_empty() && !selection.is_dry_run {
            batch.messages = read(node, number, &offsets)?;
            offsets.truncate(batch.messages.len());
            (batch.queue_id, batch.redriven, batch.min, batch.offsets) =
                (queue_id, redriven, min, offsets);
        }
    }
    Ok(batch)
}

/// Reads the messages at the first of these offsets, as many as fit.
fn read(node: &Node, queue: u32, offsets: &[u64]) -> Result<Vec<MessageRecord>, StoreError> {
    let (mut messages, mut bytes) = (Vec::new(), 0);
    for offset in offsets {
        let Some(unit) = node
            .machine
            .index()
            .read(queue, *offset, 1)?
            .first()
            .copied()
        else {
            break;
        };
        bytes += unit.size as usize;
        if bytes > BYTES_MAX && !messages.is_empty() {
            break;
        }
        let record = node.machine.read_record(unit.physical_offset, unit.size)?;
        let message = MessageRecord::decode(&record)
            .map_err(|error| StoreError::decode("a dead letter", error.to_string()))?;
        messages.push(MessageRecord {
            physical_offset: unit.physical_offset,
            ..message
        });
    }
    Ok(messages)
}
