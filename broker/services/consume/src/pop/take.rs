//! One attempt of a pop: choosing messages, and proposing to take them.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use bytes::Bytes;
use raftmq_groups::{
    filter::{Selection, TagCheck, Verdict},
    skips::Skipping,
};
use raftmq_host::budget::NoRoom;
use raftmq_node::{
    Node,
    autocreate::create_group,
    context::Context,
    error::{Cause, Error},
    leadership::purged,
    names::layout,
    stats::Delivery,
};
use raftmq_remoting::{name, pop::PopSource};
use raftmq_replica::proposer::{Reservation, SubmitError, Urgency};
use raftmq_state::{Command, CommitMode, OffsetCommit, Places, PopPart, PopTake, Reject, Reply};
use tokio::{
    sync::Notify,
    task::yield_now,
    time::{Instant, timeout},
};

use super::{
    PopParts, PopService, Popped, PoppedQueue,
    ahead::begin_again,
    attempts::{SHOWN_RETRIES_MAX, with_retries_up_to},
    checks::{Pop, check_readable},
    other_tags::begins_with_other_tags,
    repeat,
    sources::{Source, begin_of, is_held_up, keep_wanted},
    unsent::Unsent,
    waits::QueueGuard,
};
use crate::pull::read::{Found, Range};

/// Number of unwanted messages from which the group's offset is moved past them even if none is
/// wanted. Scanning fewer again the next time costs less than a log entry.
const SKIPPED_MAX: u64 = 32;
/// Most messages that one pop reads to find those of an ordered batch again.
const HELD_SPAN_MAX: usize = 1_024;
/// Most looks in one attempt, each starting where the previous one moved the group's offset. The
/// next pop or wake-up continues from there.
const ATTEMPTS_MAX: usize = 64;
/// How long a client that does not read its responses may block a queue for the rest of its group.
const ROOM_TIMEOUT: Duration = Duration::from_millis(500);
/// Pause after a retry topic was refused. At the limit of topics, each pop would otherwise cost another log entry.
const CREATION_PAUSE_MS: u64 = 1_000;

/// The messages chosen from one queue.
pub(super) struct Chosen<'a> {
    source: Source,
    part: PopPart,
    /// Offset at which the look began.
    begin: u64,
    offsets: Vec<u64>,
    pub body: Bytes,
    _guard: QueueGuard<'a>,
}

impl<'a> Chosen<'a> {
    /// One message whose record has not been read yet.
    pub(super) fn unread(
        source: Source,
        part: PopPart,
        offset: u64,
        guard: QueueGuard<'a>,
    ) -> Self {
        Self {
            source,
            part,
            begin: offset,
            offsets: vec![offset],
            body: Bytes::new(),
            _guard: guard,
        }
    }
}

/// The messages chosen so far.
#[derive(Default)]
pub(super) struct Batch<'a> {
    pub chosen: Vec<Chosen<'a>>,
    messages: usize,
    bytes: usize,
    /// Messages left after the chosen ones.
    pub rest: u64,
    /// Whether there is more to look at once the offsets have moved.
    is_moving: bool,
    /// By which the messages of the topic are chosen.
    selection: Selection,
    /// What the pop passes although other members subscribe to it.
    skips: Vec<Skipping>,
}

impl<'a> Batch<'a> {
    pub(super) fn of(chosen: Chosen<'a>) -> Self {
        Self {
            messages: chosen.offsets.len(),
            chosen: vec![chosen],
            ..Self::default()
        }
    }

    /// Retries have passed a filter before.
    fn selection_for(&self, source: &Source) -> Selection {
        match source.kind {
            PopSource::Topic => self.selection.clone(),
            PopSource::RetryV1 | PopSource::RetryV2 => Selection::default(),
        }
    }

    fn add_skips(&mut self, source: &Source, passed: Vec<(u64, Verdict)>) {
        if !passed.is_empty() {
            let skipping = Skipping::by(&self.selection, (source.queue_id, source.queue), passed);
            self.skips.push(skipping);
        }
    }

    /// A delay of its entry would lower the rate of a consumer that is ordered or has a backlog.
    fn urgency(&self, pop: &Pop<'_>) -> Urgency {
        let has_backlog = self.messages >= pop.messages_max || self.rest > 0 || self.is_moving;
        match has_backlog || pop.order.is_some() {
            true => Urgency::High,
            false => Urgency::Normal,
        }
    }
}

/// Whether nobody would get the messages: the client has disconnected, or its forwarding replica has given up.
pub(super) fn is_unwanted(context: &Context) -> bool {
    let deadline = context.deadline;
    deadline.is_some_and(|deadline| deadline <= Instant::now()) || context.is_abandoned()
}

/// Reserves the memory for the messages of a pop.
pub(super) async fn reserve(node: &Node, context: &Context, bytes: usize) -> Result<(), NoRoom> {
    let room = timeout(ROOM_TIMEOUT, context.reserve(&node.metrics, bytes)).await;
    room.unwrap_or(Err(NoRoom::Busy))
}

impl PopService {
    /// Takes messages if there are any. Notifies `wake` when a busy queue becomes free. The last
    /// attempt moves the group's offset past all unwanted messages.
    pub(super) async fn take(
        &self,
        context: &Context,
        pop: &Pop<'_>,
        wake: Option<&Arc<Notify>>,
        is_last: bool,
    ) -> Result<Option<Popped>, Error> {
        let (parts, node) = (&self.parts, &self.parts.node);
        for _ in 0..ATTEMPTS_MAX {
            check_readable(node, pop)?;
            let bearing = pop.bearing(parts);
            let Some(selection) = pop.selection(parts, &bearing) else {
                break;
            };
            let mut batch = Batch {
                selection,
                ..Batch::default()
            };
            for source in pop.sources(node) {
                if batch.messages >= pop.messages_max {
                    break;
                }
                if source.is_consumed {
                    continue;
                }
                let Some(guard) = self.waits.enter(pop.queues.group, source.queue, wake) else {
                    continue;
                };
                if is_held_up(node, pop, &source) {
                    let queue = (pop.queues.group, &*source.topic, source.queue_id);
                    begin_again(node, queue).await;
                    continue;
                }
                choose(self, context, pop, source, guard, is_last, &mut batch).await?;
            }
            if batch.chosen.is_empty() && !batch.is_moving || is_unwanted(context) {
                break;
            }
            if batch.chosen.is_empty() || pop.bearing(parts) != bearing {
                continue;
            }
            for skipping in std::mem::take(&mut batch.skips) {
                Box::pin(parts.clients.sessions().skips.record(
                    node,
                    (pop.queues.group, pop.queues.topic),
                    skipping,
                ))
                .await?;
            }
            let is_moving = batch.is_moving;
            let wanted = batch.messages;
            self.show_to_tools(pop.queues.group).await;
            let taken = propose_take(node, pop, &mut batch, None).await?;
            if batch.messages > 0 {
                return deliver(parts, context, pop, taken, batch);
            }
            // The proposal was based on an outdated offset: try again.
            if !is_moving && wanted == 0 {
                break;
            }
            yield_now().await;
        }
        context.release();
        Ok(None)
    }

    /// Creates the retry topic by which tools find a group. A heartbeat would do this, but a group behind a proxy
    /// sends none. The pop itself does not need it.
    async fn show_to_tools(&self, group: &str) {
        let (node, paused_until) = (&self.parts.node, &self.creation_paused_until_ms);
        let topic = name::retry_topic(group);
        let exists = node.machine.state().topic(&topic).is_some();
        if exists || node.uptime_ms() < paused_until.load(Ordering::Relaxed) {
            return;
        }
        if Box::pin(create_group(node, group, false)).await.is_err() {
            paused_until.store(node.uptime_ms() + CREATION_PAUSE_MS, Ordering::Relaxed);
        }
    }
}

/// Adds the messages a queue has for the group.
async fn choose<'a>(
    service: &PopService,
    context: &Context,
    pop: &Pop<'_>,
    source: Source,
    guard: QueueGuard<'a>,
    is_last: bool,
    batch: &mut Batch<'a>,
) -> Result<(), Error> {
    let (parts, node) = (&service.parts, &service.parts.node);
    let (expected, begin) = begin_of(service, pop, &source).await?;
    let selection = batch.selection_for(&source);
    let current = || selection.after_read(node, pop.queues.group, &source.topic);
    let wanted = (pop.messages_max - batch.messages).min(pop.per_queue_max);
    let bytes_max = pop.bytes_max.saturating_sub(batch.bytes);
    let range_of = |filter, messages_max| Range {
        queue: source.queue,
        filter,
        offset: i64::try_from(begin).unwrap_or(i64::MAX),
        messages_max,
        bytes_max,
    };
    let repeated = repeat::prepare(parts, pop, &source).await?;
    let range = match repeated.last() {
        Some(last) => {
            let span = usize::try_from(last.saturating_sub(begin) + 1).unwrap_or(usize::MAX);
            range_of(None, span.min(HELD_SPAN_MAX))
        }
        None => range_of(selection.hashes(), current().at_a_time(wanted)),
    };
    let Some(mut found) = read(parts, context, pop, &source, (range, expected), batch).await?
    else {
        return Ok(());
    };
    let mut skipped = Vec::new();
    if repeated.is_empty() {
        skipped = found.select(&current(), wanted);
    } else {
        found.keep(|view| repeated.contains(&view.queue_offset()), wanted);
    }
    keep_wanted(node, pop, &source, &mut found, wanted)?;
    if begins_with_other_tags(node, pop, &source, &mut found) {
        batch.is_moving |= Box::pin(service.divert(pop, source, expected, &found)).await;
        return Ok(());
    }
    let offsets = std::mem::take(&mut found.offsets);
    // A purged lite topic makes way for the next.
    let is_followed = found.next < found.max || pop.lite.is_some();
    let has_more = offsets.is_empty() && found.next > begin && is_followed;
    let is_worth_it = !offsets.is_empty()
        || expected.is_none()
        || has_more
        || found.next - begin >= SKIPPED_MAX
        || found.next > begin && (is_last || is_awaited(node, pop));
    if !is_worth_it {
        return Ok(());
    }
    batch.add_skips(&source, skipped);
    batch.is_moving |= has_more;
    batch.messages += offsets.len();
    batch.bytes += found.body.len();
    batch.rest += found.max.saturating_sub(found.next);
    batch.chosen.push(Chosen {
        part: PopPart {
            topic: source.topic.to_string(),
            queue_id: source.queue_id,
            expected,
            next: found.next,
            places: Places::of(offsets.iter().copied()),
        },
        begin,
        offsets,
        body: found.body,
        source,
        _guard: guard,
    });
    Ok(())
}

/// Whether a resize or a drain waits for the group to finish. Unwanted messages count as unfinished until its offset is
/// past them, because a group that has stopped may return with another filter.
fn is_awaited(node: &Node, pop: &Pop<'_>) -> bool {
    let state = node.machine.state();
    state.drain().is_some() || layout::awaits_commits(&state, pop.queues.topic)
}

/// Reads a queue from the beginning of a pop. `expected` is the group's offset. Returns `None` if nothing may be taken now.
async fn read(
    parts: &PopParts,
    context: &Context,
    pop: &Pop<'_>,
    source: &Source,
    (range, expected): (Range, Option<u64>),
    batch: &mut Batch<'_>,
) -> Result<Option<Found>, Error> {
    let (node, begin) = (&parts.node, range.offset.cast_unsigned());
    let mut found = parts.reader.look_at(range).await?;
    if found.next < begin {
        return back_to_end(node, pop, source, found.max)
            .await
            .map(|()| None);
    }
    if !found.chosen.is_empty() {
        let bytes = batch.bytes + found.bytes();
        if batch.messages > 0 && bytes > pop.bytes_max {
            batch.rest += found.max - begin;
            return Ok(None);
        }
        reserve(node, context, bytes).await?;
        found.read(node).await?;
    }
    // A new group that begins with the oldest message has a claim to the purged ones too.
    let skips = found.skips_purged() || expected.is_none() && begin > 0 && begin == found.min;
    let missed = expected.unwrap_or(found.next)..found.next;
    if skips && !Box::pin(skip_purged(node, pop.queues.group, source, missed)).await {
        return Ok(None);
    }
    Ok(Some(found))
}

/// Returns whether a group may go on behind purged messages, and then counts the `missed` ones.
async fn skip_purged(
    node: &Arc<Node>,
    group: &str,
    source: &Source,
    missed: std::ops::Range<u64>,
) -> bool {
    let may = purged::consumer_may_skip(node, &source.topic, source.queue_id).await;
    if may {
        node.count_skipped((group, &source.topic, source.queue_id), missed)
            .await;
    }
    may
}

/// Moves the group's offset back to the end of the queue, after it was set beyond.
async fn back_to_end(node: &Node, pop: &Pop<'_>, source: &Source, end: u64) -> Result<(), Error> {
    if pop.lite.is_some() {
        // Its offset is never beyond the end: the lite topic is being deleted, or the consume queue is about to follow.
        return Ok(());
    }
    let commits = vec![OffsetCommit {
        group: pop.queues.group.to_owned(),
        topic: source.topic.to_string(),
        queue_id: source.queue_id,
        offset: end,
        mode: CommitMode::Set,
    }];
    node.propose(Command::CommitOffsets { commits }).await?;
    Ok(())
}

/// Proposes to take the chosen messages, and keeps those that the group was given.
pub(super) async fn propose_take<'a>(
    node: &'a Arc<Node>,
    pop: &Pop<'_>,
    batch: &mut Batch<'_>,
    place: Option<Reservation>,
) -> Result<Unsent<'a>, Error> {
    if !node.accepts_metadata() {
        return Err(Error::disk_full());
    }
    let take = PopTake {
        group: pop.queues.group.to_owned(),
        popped_ms: node.clock.now_ms(),
        invisible_ms: pop.invisible_ms,
        order: pop.order.map(str::to_owned),
        parts: batch.chosen.iter().map(|one| one.part.clone()).collect(),
    };
    let mut command = take.encode();
    command.set_consumer(pop.caller.address);
    let (client, urgency) = (pop.caller.address, batch.urgency(pop));
    let mut unsent = Unsent::new(node, take);
    let outcome = match place {
        Some(place) => place.propose(command).await,
        None => node.proposer.propose_for(client, urgency, command, 1).await,
    };
    let taken = match outcome {
        Ok(Reply::Popped { taken }) => taken,
        Err(error @ SubmitError::Unknown) => return Err(error.into()),
        refused => {
            unsent.dismiss();
            return Err(refusal(node, pop, refused?));
        }
    };
    let (mut of_chosen, mut of_parts) = (taken.iter(), taken.iter());
    batch.chosen.retain(|_| of_chosen.next() == Some(&true));
    unsent.take.parts.retain(|_| of_parts.next() == Some(&true));
    batch.messages = batch.chosen.iter().map(|chosen| chosen.offsets.len()).sum();
    Ok(unsent)
}

fn refusal(node: &Node, pop: &Pop<'_>, reply: Reply) -> Error {
    match reply {
        Reply::Rejected {
            reason: Reject::LimitReached,
        } => {
            node.metrics.limit_reached("popped_messages");
            let text = format!(
                "group {}, or all groups together, have too many popped messages: acknowledge some, or wait until \
                 their invisible time is over",
                pop.queues.group
            );
            Error::new(Cause::LimitReached, text)
        }
        Reply::Rejected { reason } => Error::rejected(reason, pop.queues.topic),
        _ => Error::new(Cause::Internal, "unexpected reply"),
    }
}

/// Builds the result from the messages that the group was given, and counts them. They are given back instead if the
/// consumer has gone meanwhile, or its group was paused.
pub(super) fn deliver(
    parts: &PopParts,
    context: &Context,
    pop: &Pop<'_>,
    taken: Unsent<'_>,
    batch: Batch<'_>,
) -> Result<Option<Popped>, Error> {
    let (node, group, topic) = (&parts.node, pop.queues.group, pop.queues.topic);
    check_readable(node, pop)?;
    if is_unwanted(context) {
        context.release();
        return Ok(None);
    }
    let popped_ms = taken.take.popped_ms;
    taken.dismiss();
    let mut popped = Popped {
        popped_ms,
        invisible_ms: pop.invisible_ms,
        is_ordered: pop.order.is_some(),
        rest: batch.rest,
        queues: Vec::with_capacity(batch.chosen.len()),
    };
    for chosen in batch.chosen {
        if chosen.offsets.is_empty() {
            continue;
        }
        let mut earlier_deliveries = match popped.is_ordered {
            true => earlier_deliveries(node, group, &chosen.source),
            false => Vec::new(),
        };
        earlier_deliveries.retain(|(offset, _)| chosen.offsets.contains(offset));
        let mut queue = PoppedQueue {
            source: chosen.source.kind,
            queue_id: chosen.source.queue_id,
            begin: chosen.begin,
            offsets: chosen.offsets,
            earlier_deliveries,
            records: chosen.body,
        };
        if queue.source != PopSource::Topic {
            queue.records = popped.restored(&node.config().broker_name, &queue, topic);
        }
        if queue.source == PopSource::Topic && name::is_dlq_topic(topic) {
            // The attempts of the group that gave them up do not count for this one.
            queue.records = with_retries_up_to(queue.records, 0);
        } else if queue.source != PopSource::Topic && pop.tag_check == TagCheck::ByClient {
            queue.records = with_retries_up_to(queue.records, SHOWN_RETRIES_MAX);
        }
        popped.queues.push(queue);
    }
    let (messages, bytes) = (batch.messages, popped.bytes());
    parts.stats.messages_pulled(group, topic, messages, bytes);
    if node.config().exports_rocketmq_metrics() {
        for queue in &popped.queues {
            let delivery = match queue.source {
                PopSource::Topic => Delivery::Pop,
                _ => Delivery::PopRetry,
            };
            let counts = [queue.offsets.len(), queue.records.len()];
            parts
                .stats
                .messages_delivered(delivery, (group, topic), counts);
        }
    }
    let requests = &node.metrics.requests;
    requests.messages_pulled_total.inc_by(messages as u64);
    requests.messages_pulled_bytes_total.inc_by(bytes as u64);
    node.metrics.pops.popped_total.inc_by(messages as u64);
    Ok(Some(popped))
}

/// Returns the offsets that the group has got in order and not acknowledged, and how often before.
pub(super) fn earlier_deliveries(node: &Node, group: &str, source: &Source) -> Vec<(u64, u32)> {
    let state = node.machine.state();
    let ordered = &state.offsets.ordered;
    let messages = ordered.messages(group, &source.topic, source.queue_id);
    let given = messages.iter().filter(|message| !message.is_acked);
    let times = given.map(|message| (message.queue_offset, message.times));
    times.collect()
}
