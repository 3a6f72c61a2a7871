//! Pops: 200050 POP_MESSAGE, 200054 NOTIFICATION, 200055 POLLING_INFO. See [`receipt`] for acknowledging popped
//! messages, [`peek`] for reading without taking, and [`assignment`] for which consumer pops which queues.
//!
//! A pop reads the queues from the group's consumer offsets on, chooses messages and proposes to take exactly those.
//! They are delivered once the command is applied: the group's offsets are then past them, and the replicated state
//! records them as in flight. Only one pop of a group reads a queue at a time. That merely saves work, since a
//! proposal based on an outdated offset takes nothing.

pub(crate) mod ahead;
pub(super) mod assignment;
pub(super) mod peek;
pub(super) mod receipt;
mod take;

use std::{pin::pin, sync::Arc, time::Duration};

use raftmq_remoting::{RemotingCommand, ResponseCode, body::PERM_READ, pop::PopSource};
use raftmq_service::{filter::Filter, pop::waits::WaitKey, timers::half_kept_ms};
use raftmq_state::State;
use tokio::time::{Instant, sleep, timeout};

use self::take::{Taken, begin_of, is_held_up, take};
use super::{
    Handled, Refusal, Request,
    client::find_or_create_group,
    offset::bounds_of,
    success,
    topic::{broker_perm, has_priorities},
};
use crate::broker::Broker;

/// Feature level that pops need.
const LEVEL: u8 = 3;
/// Most messages of one pop. Source: RocketMQ, which refuses more.
const MESSAGES_MAX: i32 = 32;
/// Longest time a pop is parked. Clients ask for 15 s; a silent connection is closed after 120 s.
const POLL_MAX: Duration = Duration::from_secs(60);
/// Time reserved for sending a response back through the replica that forwarded the pop. If it
/// arrives too late, its messages are lost to consumers until their invisible time ends.
const ANSWER_TIME: Duration = Duration::from_millis(500);
/// Interval at which a parked pop looks again, as for pulls.
const RECHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Group attribute: percentage of pops that go by priority.
const PRIORITY_FACTOR: &str = "priority.factor";

/// Header of a pop.
#[derive(Debug)]
struct Pop<'a> {
    group: &'a str,
    topic: &'a str,
    /// -1 for all queues.
    queue_id: i32,
    messages_max: usize,
    invisible_ms: u32,
    poll: Duration,
    /// Whether a new group starts at the end of a queue.
    begins_at_end: bool,
    /// The attempt id of an orderly pop.
    order: Option<&'a str>,
    filter: Filter,
}

/// A queue to pop from.
#[derive(Debug)]
struct Source {
    kind: PopSource,
    topic: String,
    queue_id: u32,
    /// Internal number of the queue.
    queue: u32,
}

/// Handles a pop.
pub(super) async fn pop(broker: &Arc<Broker>, request: &Request) -> Handled {
    let pop = prepare(broker, request).await?;
    let is_last = pop.poll.is_zero();
    if let Taken::Messages(response) = take(broker, request, &pop, None, is_last).await? {
        return Ok(*response);
    }
    if is_last {
        return Ok(empty(request, ResponseCode::POLLING_TIMEOUT));
    }
    let key = key_of(&pop);
    let deadline = Instant::now() + pop.poll;
    let Some(waiter) = wait(broker, &pop, key) else {
        return Ok(empty(request, ResponseCode::POLLING_FULL));
    };
    let _parked = broker.reader.parked();
    let mut role = broker.consensus().role();
    loop {
        role.borrow_and_update();
        // Registered before the look, so that a message arriving in between wakes it.
        let mut told = pin!(waiter.wake.notified());
        told.as_mut().enable();
        if is_over(broker, request) {
            break;
        }
        let left = deadline.saturating_duration_since(Instant::now());
        let is_last = left.is_zero();
        match take(broker, request, &pop, Some(&waiter.wake), is_last).await {
            Ok(Taken::Messages(response)) => return Ok(*response),
            Ok(Taken::Nothing) if is_last => break,
            Ok(Taken::Nothing) => {}
            // The client's next pop finds the new leader.
            Err(refusal) if refusal.code == ResponseCode::SERVICE_NOT_AVAILABLE => break,
            Err(refusal) => return Err(refusal),
        }
        tokio::select! {
            biased;
            () = &mut told => {}
            // An error means that Raft has ended, and the role stays as it was.
            changed = role.changed() => if changed.is_err() { break },
            () = request.context.leaving() => {}
            () = sleep(left.min(look_again(broker, &pop))) => {}
        }
    }
    Ok(empty(request, ResponseCode::POLLING_TIMEOUT))
}

/// Returns when a parked pop should look again. An orderly pop does so when the first of its queues becomes free.
fn look_again(broker: &Broker, pop: &Pop<'_>) -> Duration {
    let Some(attempt_id) = pop.order else {
        return RECHECK_INTERVAL;
    };
    let now_ms = broker.node.clock.now_ms();
    let sources = sources(broker, pop);
    let state = broker.machine.state();
    let until = sources.iter().filter_map(|source| {
        let queue = (pop.group, source.topic.as_str(), source.queue_id);
        state.offsets.ordered.until_ms(queue, attempt_id, now_ms)
    });
    let left = until
        .min()
        .map(|until| Duration::from_millis(until - now_ms));
    left.map_or(RECHECK_INTERVAL, |left| left.min(RECHECK_INTERVAL))
}

/// Whether to stop waiting: the client has gone, or this broker no longer serves pops.
fn is_over(broker: &Broker, request: &Request) -> bool {
    let is_gone = request.context.is_abandoned() || request.context.is_leaving();
    is_gone || broker.long_poll.is_closed() || !broker.is_serving()
}

fn key_of(pop: &Pop<'_>) -> WaitKey {
    WaitKey {
        group: pop.group.to_owned(),
        topic: pop.topic.to_owned(),
        queue_id: pop.queue_id.max(-1),
    }
}

fn wait<'a>(
    broker: &'a Broker,
    pop: &Pop<'_>,
    key: WaitKey,
) -> Option<raftmq_service::pop::waits::Waiter<'a>> {
    let mut queues: Vec<u32> = sources(broker, pop)
        .iter()
        .map(|source| source.queue)
        .collect();
    // The order of the queues varies, and pops that wait for the same queues share a watch.
    queues.sort_unstable();
    let pops = &broker.config().pops;
    let limits = (pops.polling_size as usize, pops.polling_size_all as usize);
    let waiter = broker
        .pop_waits
        .wait(key, queues, &broker.long_poll, limits);
    if waiter.is_none() {
        broker.metrics.limit_reached("pop_polling_size");
    }
    waiter
}

/// Builds a response without messages. Clients read these fields whatever the code is.
fn empty(request: &Request, code: ResponseCode) -> RemotingCommand {
    RemotingCommand::response_to(&request.command, code)
        .with_remark("NO_MESSAGE_IN_QUEUE")
        .with_ext("popTime", 0)
        .with_ext("invisibleTime", 0)
        .with_ext("reviveQid", 0)
        .with_ext("restNum", 0)
}

/// Refuses pops below the feature level they need.
fn check_level(broker: &Broker) -> Result<(), Refusal> {
    let level = broker.machine.level();
    if level >= LEVEL {
        return Ok(());
    }
    let remark = format!(
        "pop consumption needs feature level {LEVEL}, and the group is at {level}: every member \
         must run this release, and raftFeatureLevelMax must allow it"
    );
    Err(Refusal::new(ResponseCode::SYSTEM_ERROR, remark))
}

/// Parses the header and checks it in RocketMQ's order: broker, message count, topic, queue, group, filter.
async fn prepare<'a>(broker: &Arc<Broker>, request: &'a Request) -> Result<Pop<'a>, Refusal> {
    let fields = &request.command.ext_fields;
    let forbidden = |remark: String| Refusal::new(ResponseCode::NO_PERMISSION, remark);
    let (group, topic) = (
        fields.required_str("consumerGroup")?,
        fields.required_str("topic")?,
    );
    // Missing or invalid numbers count as 0, as in RocketMQ.
    let queue_id = fields.lenient_i32("queueId").unwrap_or(0);
    let messages_max = fields.lenient_i32("maxMsgNums").unwrap_or(0);
    let invisible_ms = fields.lenient_i64("invisibleTime").unwrap_or(0);
    let poll_ms = fields.lenient_i64("pollTime").unwrap_or(0);
    let is_ordered = fields.optional_bool("order")?.unwrap_or(false);
    if broker_perm(&broker.config()) & PERM_READ == 0 {
        let broker_ip = &broker.config().addresses.broker_ip1;
        return Err(forbidden(format!(
            "the broker[{broker_ip}] pop message is forbidden"
        )));
    }
    if messages_max > MESSAGES_MAX {
        let remark = format!(
            "the broker[{}] pop message's num is greater than {MESSAGES_MAX}",
            broker.config().addresses.broker_ip1
        );
        return Err(Refusal::new(ResponseCode::INVALID_PARAMETER, remark));
    }
    check_level(broker)?;
    check_topic(broker, request, topic, queue_id)?;
    check_group(broker, group).await?;
    let filter = match fields.text("exp") {
        "" => Filter::default(),
        text => broker
            .filters
            .of_expression(topic, fields.get("expType"), text)?,
    };
    let poll_max = request.context.deadline.map_or(POLL_MAX, |deadline| {
        let left = deadline.saturating_duration_since(Instant::now());
        left.saturating_sub(ANSWER_TIME)
    });
    Ok(Pop {
        group,
        topic,
        queue_id,
        messages_max: usize::try_from(messages_max).unwrap_or(0),
        invisible_ms: invisible_ms_of(broker, invisible_ms),
        // Counted from now: the client's timestamp is from its own clock.
        poll: Duration::from_millis(u64::try_from(poll_ms).unwrap_or(0)).min(poll_max),
        begins_at_end: fields.lenient_i32("initMode") == Some(1),
        order: is_ordered.then(|| fields.text("attemptId")),
        filter,
    })
}

/// Limits the requested invisible time, so that it ends before the log deletes the message.
fn invisible_ms_of(broker: &Broker, asked_ms: i64) -> u32 {
    let asked_ms = u64::try_from(asked_ms).unwrap_or(0);
    let allowed_ms = asked_ms.min(half_kept_ms(&broker.config()));
    u32::try_from(allowed_ms).unwrap_or(u32::MAX)
}

fn check_topic(
    broker: &Broker,
    request: &Request,
    topic: &str,
    queue_id: i32,
) -> Result<(), Refusal> {
    let state = broker.machine.state();
    let found = state.topic(topic);
    let config = &found.ok_or_else(|| Refusal::topic_not_exist(topic))?.config;
    if config.perm & PERM_READ == 0 {
        let remark = format!("the topic[{topic}] peeking message is forbidden");
        return Err(Refusal::new(ResponseCode::NO_PERMISSION, remark));
    }
    if i64::from(queue_id) >= i64::from(config.read_queue_nums) {
        let remark = format!(
            "queueId[{queue_id}] is illegal, topic:[{topic}] topicConfig.readQueueNums:[{}] \
             consumer:[{}]",
            config.read_queue_nums, request.caller.address
        );
        return Err(Refusal::new(ResponseCode::INVALID_PARAMETER, remark));
    }
    Ok(())
}

/// Checks that the group may consume, creating it if it is missing and auto-creation is allowed.
async fn check_group(broker: &Broker, group: &str) -> Result<(), Refusal> {
    let config = find_or_create_group(broker, group).await?;
    if config.consume_enable {
        return Ok(());
    }
    let remark = format!("subscription group no permission, {group}");
    Err(Refusal::new(ResponseCode::NO_PERMISSION, remark))
}

/// Whether a pop reads queues by priority. An orderly one does not, as in RocketMQ. `chance`: random, 0 to 99.
fn is_by_priority(state: &State, pop: &Pop<'_>, chance: u64) -> bool {
    let topic = state.topic(pop.topic);
    let factor = || {
        let group = state.group(pop.group)?;
        group.attributes.get(PRIORITY_FACTOR)?.parse::<u64>().ok()
    };
    pop.order.is_none()
        && topic.is_some_and(|topic| has_priorities(&topic.config))
        && chance < factor().unwrap_or(100)
}

/// Returns the queues of a pop: those of the topic, starting at a random one or the highest priority, and those of its
/// retry topics. These come first now and then, so that a busy topic does not starve them.
fn sources(broker: &Broker, pop: &Pop<'_>) -> Vec<Source> {
    let chance = crate::host::random_number();
    let state = broker.machine.state();
    let of_topic = |kind: PopSource| {
        let topic = kind.topic(pop.topic, pop.group);
        let queues = state.topic(&topic).map(|found| {
            let shown = found.config.read_queue_nums as usize;
            found.queues.iter().take(shown).map(|queue| queue.number)
        });
        let sources = queues.into_iter().flatten().zip(0..);
        let sources = sources.map(|(queue, queue_id)| Source {
            kind,
            topic: topic.clone(),
            queue_id,
            queue,
        });
        sources.collect::<Vec<_>>()
    };
    let mut own = of_topic(PopSource::Topic);
    let is_by_priority = is_by_priority(&state, pop, (chance >> 32) % 100);
    match u32::try_from(pop.queue_id) {
        Ok(queue_id) => own.retain(|source| source.queue_id == queue_id),
        Err(_) if own.is_empty() => {}
        Err(_) if is_by_priority => own.reverse(),
        Err(_) => {
            let first = chance / 100 % own.len() as u64;
            own.rotate_left(usize::try_from(first).unwrap_or(0));
        }
    }
    if pop.order.is_some() {
        return own;
    }
    let mut retries = of_topic(PopSource::RetryV1);
    retries.extend(of_topic(PopSource::RetryV2));
    let are_retries_first = chance % 100 < u64::from(broker.config().pops.from_retry_probability);
    if are_retries_first && !is_by_priority {
        retries.extend(own);
        retries
    } else {
        own.extend(retries);
        own
    }
}

/// Tells a client whether there are messages for its group, without taking any.
pub(super) async fn notification(broker: &Arc<Broker>, request: &Request) -> Handled {
    let pop = prepare(broker, request).await?;
    let answer = |has_message: bool, is_full: bool| {
        success(request)
            .with_ext("hasMsg", has_message)
            .with_ext("pollingFull", is_full)
    };
    let has_any = has_message(broker, &pop).await?;
    if has_any || pop.poll.is_zero() {
        return Ok(answer(has_any, false));
    }
    let deadline = Instant::now() + pop.poll;
    let Some(waiter) = wait(broker, &pop, key_of(&pop)) else {
        return Ok(answer(false, true));
    };
    let _parked = broker.reader.parked();
    loop {
        let mut told = pin!(waiter.wake.notified());
        told.as_mut().enable();
        let left = deadline.saturating_duration_since(Instant::now());
        let has_message = has_message(broker, &pop).await?;
        if has_message || left.is_zero() || is_over(broker, request) {
            return Ok(answer(has_message, false));
        }
        // A timeout is a reason to look again, too.
        let _ = timeout(left.min(RECHECK_INTERVAL), told).await;
    }
}

/// Whether any queue has messages after the group's offset.
async fn has_message(broker: &Arc<Broker>, pop: &Pop<'_>) -> Result<bool, Refusal> {
    for source in sources(broker, pop) {
        let (_, begin) = begin_of(broker, pop, &source).await?;
        if is_held_up(broker, pop, &source) {
            continue;
        }
        if begin < bounds_of(broker, source.queue).await?.1 {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns how many pops wait for the same queues.
pub(super) fn polling_info(broker: &Broker, request: &Request) -> Handled {
    let fields = &request.command.ext_fields;
    let key = WaitKey {
        group: fields.required_str("consumerGroup")?.to_owned(),
        topic: fields.required_str("topic")?.to_owned(),
        queue_id: fields.lenient_i32("queueId").unwrap_or(0).max(-1),
    };
    if broker.machine.state().topic(&key.topic).is_none() {
        return Err(Refusal::topic_not_exist(&key.topic));
    }
    let waiting = broker.pop_waits.waiting(&key);
    Ok(success(request).with_ext("pollingNum", waiting))
}

#[cfg(test)]
mod tests {
    use raftmq_remoting::body::TopicConfig;
    use raftmq_state::Command;

    use super::*;
    use crate::handler::tests::state_with;

    #[test]
    fn a_pop_in_order_does_not_go_by_priority() {
        let mut config = TopicConfig::new("T", 4, 6);
        let kind = ("message.type".to_owned(), "PRIORITY".to_owned());
        config.attributes.extend([kind]);
        let put = Command::PutTopic {
            config,
            only_if_absent: false,
        };
        let state = state_with(&[put]);
        let pop = |order: Option<&'static str>| Pop {
            group: "g",
            topic: "T",
            queue_id: -1,
            messages_max: 1,
            invisible_ms: 0,
            poll: Duration::ZERO,
            begins_at_end: false,
            order,
            filter: Filter::default(),
        };
        assert!(is_by_priority(&state, &pop(None), 99));
        assert!(!is_by_priority(&state, &pop(Some("attempt")), 0));
    }
}
