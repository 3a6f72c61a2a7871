//! One attempt of a pop: choosing messages, proposing to take them, and the response.

use std::{sync::Arc, time::Duration};

use bytes::{Bytes, BytesMut};
use raftmq_remoting::{
    RemotingCommand, ResponseCode,
    message::{MessageRecord, MessageView, views},
    name,
    pop::{ORDERED_REVIVE_QUEUE_ID, OffsetInfo, OrderCountInfo, PopSource, ReceiptHandle},
    properties::{PROPERTY_ORIGIN_GROUP, PROPERTY_POP_CK, PROPERTY_RETRY_TOPIC},
};
use raftmq_service::{
    filter::selected_at_a_time,
    node::purged,
    pop::waits::QueueGuard,
    pull::read::{Found, Range},
};
use raftmq_state::{
    Command, CommitMode, OffsetCommit, Places, Pop as PopCommand, PopPart, PopTake, Reject, Reply,
};
use tokio::{
    sync::Notify,
    task::yield_now,
    time::{Instant, timeout},
};

use super::{Pop, Source, ahead::begin_again, sources};
use crate::{
    broker::Broker,
    handler::{Refusal, Request, client::create_group, offset, propose, send::reject},
    long_poll::TagFilter,
};

/// Number of unwanted messages from which the group's offset is moved past them even if none is
/// wanted. Scanning fewer again the next time costs less than a log entry.
const SKIPPED_MAX: u64 = 32;
/// Most looks in one attempt, each starting where the previous one moved the group's offset. The
/// next pop or wake-up continues from there.
const ATTEMPTS_MAX: usize = 64;
/// How long a client that does not read its responses may block a queue for the rest of its group.
const ROOM_TIMEOUT: Duration = Duration::from_millis(500);

/// Outcome of an attempt.
pub(super) enum Taken {
    Messages(Box<RemotingCommand>),
    Nothing,
}

/// The messages chosen from one queue.
struct Chosen<'a> {
    source: Source,
    part: PopPart,
    /// Offset at which the look began.
    begin: u64,
    offsets: Vec<u64>,
    body: Bytes,
    _guard: QueueGuard<'a>,
}

/// The messages chosen so far.
#[derive(Default)]
struct Batch<'a> {
    chosen: Vec<Chosen<'a>>,
    messages: usize,
    bytes: usize,
    /// Messages left after the chosen ones.
    rest: u64,
    /// Whether there is more to look at once the offsets have moved.
    is_moving: bool,
}

/// Takes messages if there are any. Notifies `wake` when a busy queue becomes free. The last
/// attempt moves the group's offset past all unwanted messages.
pub(super) async fn take(
    broker: &Arc<Broker>,
    request: &Request,
    pop: &Pop<'_>,
    wake: Option<&Arc<Notify>>,
    is_last: bool,
) -> Result<Taken, Refusal> {
    for _ in 0..ATTEMPTS_MAX {
        let mut batch = Batch::default();
        for source in sources(broker, pop) {
            if batch.messages >= pop.messages_max {
                break;
            }
            let Some(guard) = broker.pop_waits.enter(pop.group, source.queue, wake) else {
                continue;
            };
            if is_held_up(broker, pop, &source) {
                let queue = (pop.group, source.topic.as_str(), source.queue_id);
                begin_again(&broker.node, queue).await;
                continue;
            }
            choose(broker, request, pop, source, guard, is_last, &mut batch).await?;
        }
        // Take nothing for a client that has disconnected, or whose forwarding replica has given up.
        let deadline = request.context.deadline;
        let is_late = deadline.is_some_and(|deadline| deadline <= Instant::now());
        if batch.chosen.is_empty() || is_late || request.context.is_abandoned() {
            break;
        }
        let is_moving = batch.is_moving;
        let wanted = batch.messages;
        if batch
            .chosen
            .iter()
            .any(|chosen| chosen.part.expected.is_none())
        {
            // A group behind a proxy sends no heartbeat, which would do this. The pop itself does not need it.
            let _ = Box::pin(create_group(broker, pop.group, false)).await;
        }
        let popped_ms = broker.node.clock.now_ms();
        propose_take(broker, pop, popped_ms, &mut batch).await?;
        if batch.messages > 0 {
            let response = answer(broker, request, pop, popped_ms, batch);
            return Ok(Taken::Messages(Box::new(response)));
        }
        // The proposal was based on an outdated offset: try again.
        if !is_moving && wanted == 0 {
            break;
        }
        yield_now().await;
    }
    request.context.release();
    Ok(Taken::Nothing)
}

/// Returns the group's consumer offset in a queue, and where a pop begins: there, or where a new group starts.
pub(super) async fn begin_of(
    broker: &Arc<Broker>,
    pop: &Pop<'_>,
    source: &Source,
) -> Result<(Option<u64>, u64), Refusal> {
    let state_of = |broker: &Broker| {
        let state = broker.machine.state();
        state.consumer_offset(pop.group, &source.topic, source.queue_id)
    };
    // A pop needs no notice of a reset, which has already set the offset.
    let term = || broker.serving_term();
    broker
        .resets
        .take(term, pop.group, &source.topic, source.queue_id);
    if let Some(offset) = state_of(broker) {
        return Ok((Some(offset), offset));
    }
    let (min, max) = offset::bounds_of(broker, source.queue).await?;
    if source.kind != PopSource::Topic || !pop.begins_at_end {
        return Ok((None, min));
    }
    let (reader, queue) = (Arc::clone(broker), source.queue);
    let is_young = broker
        .node
        .cold_reads
        .run(move || offset::is_young(&reader, queue));
    // As in RocketMQ: start at the newest message.
    let begin = if is_young.await?? {
        0
    } else {
        max.saturating_sub(1)
    };
    Ok((None, begin))
}

/// Whether the group holds orderly messages of the queue, which block further ones.
pub(super) fn is_held_up(broker: &Broker, pop: &Pop<'_>, source: &Source) -> bool {
    let now_ms = broker.node.clock.now_ms();
    let queue = (pop.group, source.topic.as_str(), source.queue_id);
    pop.order.is_some_and(|attempt_id| {
        let state = broker.machine.state();
        let ordered = &state.offsets.ordered;
        ordered.until_ms(queue, attempt_id, now_ms).is_some()
    })
}

/// Adds the messages a queue has for the group.
async fn choose<'a>(
    broker: &'a Arc<Broker>,
    request: &Request,
    pop: &Pop<'_>,
    source: Source,
    guard: QueueGuard<'a>,
    is_last: bool,
    batch: &mut Batch<'a>,
) -> Result<(), Refusal> {
    let (expected, begin) = begin_of(broker, pop, &source).await?;
    let is_retry = source.kind != PopSource::Topic;
    let selector = pop.filter.selector.as_ref().filter(|_| !is_retry);
    let tags: TagFilter = pop.filter.tags.clone().filter(|_| !is_retry);
    let bytes_max = broker.config().max_transfer_bytes_on_message_in_memory as usize;
    let wanted = pop.messages_max - batch.messages;
    let range = Range {
        queue: source.queue,
        filter: tags,
        offset: i64::try_from(begin).unwrap_or(i64::MAX),
        messages_max: selector.map_or(wanted, |selector| selected_at_a_time(selector)),
        bytes_max: bytes_max.saturating_sub(batch.bytes),
    };
    let mut found = broker.reader.look_at(range).await?;
    if found.next < begin {
        return back_to_end(broker, pop, &source, found.max).await;
    }
    if !found.chosen.is_empty() {
        let bytes = batch.bytes + found.bytes();
        if batch.messages > 0 && bytes > bytes_max {
            batch.rest += found.max - begin;
            return Ok(());
        }
        let room = timeout(
            ROOM_TIMEOUT,
            request.context.reserve(&broker.metrics, bytes),
        )
        .await;
        room.unwrap_or(Err(crate::budget::NoRoom::Busy))?;
        found.read(&broker.node).await?;
    }
    // A new group that begins with the oldest message has a claim to the purged ones too.
    let skips = found.skips_purged() || expected.is_none() && begin > 0 && begin == found.min;
    let missed = expected.map_or(0, |offset| found.next.saturating_sub(offset));
    if skips && !Box::pin(skip_purged(broker, &source, missed)).await {
        return Ok(());
    }
    if let Some(selector) = selector {
        found.keep_matching(selector, wanted);
    }
    leave_unwanted(broker, pop, &source, &mut found, wanted);
    let offsets: Vec<u64> = views(&found.body)
        .filter_map(|view| Some(view.ok()?.queue_offset()))
        .collect();
    let has_more = offsets.is_empty() && found.next > begin && found.next < found.max;
    let is_worth_it = !offsets.is_empty()
        || expected.is_none()
        || has_more
        || found.next - begin >= SKIPPED_MAX
        || is_last && found.next > begin;
    if !is_worth_it {
        return Ok(());
    }
    batch.is_moving |= has_more;
    batch.messages += offsets.len();
    batch.bytes += found.body.len();
    batch.rest += found.max.saturating_sub(found.next);
    batch.chosen.push(Chosen {
        part: PopPart {
            topic: source.topic.clone(),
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

/// Returns whether a group may go on behind purged messages, and then counts the `missed` ones.
async fn skip_purged(broker: &Broker, source: &Source, missed: u64) -> bool {
    let may = purged::consumer_may_skip(&broker.node, &source.topic, source.queue_id).await;
    if may {
        broker.metrics.log.messages_skipped_total.inc_by(missed);
    }
    may
}

/// Drops messages that lie in one of the group's queues but must not be delivered to it.
pub(super) fn leave_unwanted(
    broker: &Broker,
    pop: &Pop<'_>,
    source: &Source,
    found: &mut Found,
    most: usize,
) {
    if source.kind == PopSource::Topic {
        return;
    }
    // `%RETRY%a_b_c` holds retries of topic `b_c` for group `a`, of topic `c` for group `a_b`, and
    // everything group `a_b_c` pulls: messages it sent back have no origin group.
    let puller = name::group_of_retry_topic(&source.topic);
    let has_puller = puller.is_some_and(|group| broker.machine.state().group(group).is_some());
    let is_meant = |view: &MessageView<'_>| match view.property(PROPERTY_ORIGIN_GROUP) {
        Some(group) => group == pop.group,
        None => !has_puller || view.property(PROPERTY_RETRY_TOPIC).is_none(),
    };
    if !views(&found.body).flatten().all(|view| is_meant(&view)) {
        found.keep(is_meant, most);
    }
}

/// Moves the group's offset back to the end of the queue, after it was set beyond.
async fn back_to_end(
    broker: &Broker,
    pop: &Pop<'_>,
    source: &Source,
    end: u64,
) -> Result<(), Refusal> {
    let commits = vec![OffsetCommit {
        group: pop.group.to_owned(),
        topic: source.topic.clone(),
        queue_id: source.queue_id,
        offset: end,
        mode: CommitMode::Set,
    }];
    propose(&broker.node, Command::CommitOffsets { commits }).await?;
    Ok(())
}

/// Proposes to take the chosen messages, and keeps those that the group was given.
async fn propose_take(
    broker: &Broker,
    pop: &Pop<'_>,
    popped_ms: u64,
    batch: &mut Batch<'_>,
) -> Result<(), Refusal> {
    let take = PopCommand::Take(PopTake {
        group: pop.group.to_owned(),
        popped_ms,
        invisible_ms: pop.invisible_ms,
        order: pop.order.map(str::to_owned),
        parts: batch
            .chosen
            .iter()
            .map(|chosen| chosen.part.clone())
            .collect(),
    });
    if !broker.accepts_metadata() {
        return Err(Refusal::no_room());
    }
    let command = Command::Pop(take).encode();
    let taken = match broker.proposer().propose(command).await? {
        Reply::Popped { taken } => taken,
        Reply::Rejected {
            reason: Reject::LimitReached,
        } => {
            broker.metrics.limit_reached("popped_messages");
            let remark = format!(
                "group {}, or all groups together, have too many popped messages: acknowledge some, or wait until \
                 their invisible time is over",
                pop.group
            );
            return Err(Refusal::new(ResponseCode::SYSTEM_ERROR, remark));
        }
        Reply::Rejected { reason } => return Err(reject(reason, pop.topic)),
        _ => return Err(Refusal::new(ResponseCode::SYSTEM_ERROR, "unexpected reply")),
    };
    let mut each = taken.iter();
    batch.chosen.retain(|_| each.next() == Some(&true));
    batch.messages = batch.chosen.iter().map(|chosen| chosen.offsets.len()).sum();
    Ok(())
}

fn answer(
    broker: &Broker,
    request: &Request,
    pop: &Pop<'_>,
    popped_ms: u64,
    batch: Batch<'_>,
) -> RemotingCommand {
    let mut info = OffsetInfo::default();
    let mut counts = OrderCountInfo::default();
    let mut body = BytesMut::with_capacity(batch.bytes);
    for chosen in batch
        .chosen
        .iter()
        .filter(|chosen| !chosen.offsets.is_empty())
    {
        let source = &chosen.source;
        info.add(source.kind, source.queue_id, chosen.begin, &chosen.offsets);
        if pop.order.is_some() {
            let state = broker.machine.state();
            let ordered = &state.offsets.ordered;
            let messages = ordered.messages(pop.group, &source.topic, source.queue_id);
            let given = messages.iter().filter(|message| !message.is_acked);
            let times = given.map(|message| (message.queue_offset, message.times));
            counts.add(source.kind, source.queue_id, times);
        }
        match source.kind {
            PopSource::Topic => body.extend_from_slice(&chosen.body),
            _ => put_retries(broker, pop, popped_ms, chosen, &mut body),
        }
    }
    let stats = &broker.stats;
    stats.messages_pulled(pop.group, pop.topic, batch.messages, body.len());
    let metrics = &broker.metrics.requests;
    metrics.messages_pulled_total.inc_by(batch.messages as u64);
    metrics
        .messages_pulled_bytes_total
        .inc_by(body.len() as u64);
    broker
        .metrics
        .pops
        .popped_total
        .inc_by(batch.messages as u64);
    let response = RemotingCommand::response_to(&request.command, ResponseCode::SUCCESS)
        .with_remark("FOUND")
        .with_ext("popTime", popped_ms)
        .with_ext("invisibleTime", pop.invisible_ms)
        .with_ext(
            "reviveQid",
            pop.order.map_or(0, |_| ORDERED_REVIVE_QUEUE_ID),
        )
        .with_ext("restNum", batch.rest)
        .with_ext("startOffsetInfo", info.starts)
        .with_ext("msgOffsetInfo", info.messages)
        .with_body(body.freeze());
    match pop.order {
        Some(_) => response.with_ext("orderCountInfo", counts.text()),
        None => response,
    }
}

/// Restores the original topic in redelivered messages and adds their receipt, which clients could
/// not derive from that topic.
fn put_retries(
    broker: &Broker,
    pop: &Pop<'_>,
    popped_ms: u64,
    chosen: &Chosen<'_>,
    body: &mut BytesMut,
) {
    let config = broker.config();
    for view in views(&chosen.body).flatten() {
        let Ok(mut record) = MessageRecord::decode(&Bytes::copy_from_slice(view.record())) else {
            // It was decoded when it was stored.
            body.extend_from_slice(view.record());
            continue;
        };
        let signed = |number: u64| i64::try_from(number).unwrap_or(i64::MAX);
        let handle = ReceiptHandle {
            start_offset: signed(chosen.begin),
            pop_time_ms: signed(popped_ms),
            invisible_time_ms: i64::from(pop.invisible_ms),
            revive_queue_id: 0,
            source: chosen.source.kind,
            broker_name: &config.broker_name,
            queue_id: i32::try_from(chosen.source.queue_id).unwrap_or(0),
            queue_offset: signed(record.queue_offset),
        };
        let handle = handle.to_string();
        record.properties.set(PROPERTY_POP_CK, &handle);
        pop.topic.clone_into(&mut record.topic);
        if record.encode(body).is_err() {
            tracing::warn!(handle, "a retried message is too long to be delivered");
        }
    }
}
