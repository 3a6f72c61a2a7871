//! Pulls: 11 PULL_MESSAGE, 361 LITE_PULL_MESSAGE.
//!
//! A pull is parsed and checked; matching units are found in the consume queue, their records copied from the log and
//! the two offsets in each record patched. A pull that finds nothing is parked until a message arrives.
//!
//! Every replica serves pulls, since it holds only committed messages. A replica behind the leader forwards what it
//! cannot know (a new topic, an offset beyond its end) to the leader; it never resets a consumer's offset itself.

pub(super) mod filter;
mod place;
pub(super) mod read;
mod reset;
mod units;

use std::{sync::Arc, time::Duration};

use raftmq_filter::Selector;
use raftmq_remoting::{
    ExtFields, RemotingCommand, ResponseCode,
    body::{PERM_READ, SubscriptionGroupConfig},
    sys_flag::{self, PULL_COMMIT_OFFSET, PULL_SUBSCRIPTION, PULL_SUSPEND},
};
use raftmq_state::{CommitMode, State};
use tokio::{
    task::yield_now,
    time::{Instant, sleep},
};

pub(crate) use self::units::KeptUnits;
use raftmq_service::{node::purged, offsets::commits::Commit};

use self::{
    filter::{filter_of_header, filter_of_session, leave_popped, selected_at_a_time},
    place::{commits_offsets, place_of_member},
    read::{Found, Status, look},
};
use super::{Handled, Refusal, Request, client::find_or_create_group, topic::broker_perm};
use crate::{
    broker::Broker,
    budget::{Holder, Shown},
    framing::intake::REQUEST_COST_BYTES,
    long_poll::TagFilter,
};

/// Longest time a pull is parked. Clients ask for 15 to 20 s; a silent connection is closed after 120 s.
const SUSPEND_MAX: Duration = Duration::from_secs(60);
/// Interval at which a parked pull looks again. Source: RocketMQ's hold service, 5 s.
const RECHECK_INTERVAL: Duration = Duration::from_secs(5);
/// How long a slave waits for a message before it sends the consumer to the master. RocketMQ's does
/// so at once, and a consumer that still comes back then polls in a busy loop.
const SENT_BACK_AFTER: Duration = Duration::from_secs(1);
/// Timeout for the leader's response.
const LEADER_TIMEOUT: Duration = Duration::from_secs(3);
/// Delay before answering a consumer that this replica cannot serve while there is no leader.
const NO_LEADER_PAUSE: Duration = Duration::from_millis(200);
/// Messages tested against a selector for one pull if none matches. The consumer is then told where to continue.
const FILTERED_MESSAGES_MAX: usize = 4_096;
/// Header field by which a replica tells the leader, which may not know the consumer, that it
/// commits offsets here. Not part of RocketMQ's protocol.
const COMMITS_OFFSETS: &str = "commitsOffsets";

/// Header of a pull.
#[derive(Debug)]
struct Pull<'a> {
    group: &'a str,
    topic: &'a str,
    queue_id: i32,
    offset: i64,
    /// Most messages to read, and most to return.
    messages_max: usize,
    wanted_max: usize,
    bytes_max: usize,
    sys_flag: i32,
    commit_offset: i64,
    suspend: Duration,
    sub_version: i64,
    /// A forwarding replica says that the consumer commits its offsets.
    commits_offsets: bool,
    /// Whether this broker is a slave.
    at_slave: bool,
}

/// The queue to read, and the group and filter to read it with.
#[derive(Debug)]
struct Target {
    queue: u32,
    topic_sys_flag: i32,
    group: Arc<SubscriptionGroupConfig>,
    filter: TagFilter,
    /// Filter on message properties, applied after the tag filter.
    selector: Option<Arc<Selector>>,
}

/// Handles a pull.
pub(super) async fn pull(broker: &Arc<Broker>, request: &Request) -> Handled {
    let fields = &request.command.ext_fields;
    let mut pull = Pull::parse(broker, fields)?;
    if sends_back(broker, &pull) {
        pull.suspend = pull.suspend.min(SENT_BACK_AFTER);
    }
    let target = match prepare(broker, request, &pull).await {
        Ok(target) => target,
        Err(refusal) => return ask_leader(broker, request, &pull).await.ok_or(refusal),
    };
    // While the pull waits, a later heartbeat may replace the subscription that was charged for its selector.
    let mut _memory = None;
    if let Some(selector) = &target.selector {
        pull.messages_max = selected_at_a_time(selector);
        _memory = Some(request.context.take(
            &broker.metrics,
            Holder::Parked,
            2 * selector.text_bytes(),
        )?);
    }
    if let Some(response) = reset::told(broker, request, &pull, &target).await {
        return Ok(response);
    }
    commit(broker, &pull);
    let deadline = Instant::now() + pull.suspend;
    let mut looked = 0;
    let found = loop {
        let mut found = match find(broker, request, &pull, &target).await? {
            Step::Found(found) => found,
            Step::Answered(response) => return Ok(*response),
        };
        let Some(selector) = target.selector.as_ref().filter(|_| found.messages > 0) else {
            break found;
        };
        looked += found.messages;
        found.keep_matching(selector, pull.wanted_max);
        let is_enough = found.messages > 0 || looked >= FILTERED_MESSAGES_MAX;
        let is_at_end = found.next >= found.max && pull.suspend.is_zero();
        if is_enough || is_at_end || request.context.is_abandoned() {
            break found;
        }
        request.context.release();
        // Continues after them with the remaining time, once other tasks have run.
        yield_now().await;
        pull.offset = i64::try_from(found.next).unwrap_or(i64::MAX);
        pull.suspend = deadline.saturating_duration_since(Instant::now());
    };
    broker
        .stats
        .messages_pulled(pull.group, pull.topic, found.messages, found.body.len());
    let metrics = &broker.metrics.requests;
    metrics.messages_pulled_total.inc_by(found.messages as u64);
    metrics
        .messages_pulled_bytes_total
        .inc_by(found.body.len() as u64);
    Ok(answer(broker, request, &pull, &target, found))
}

/// Outcome of one look at a queue.
enum Step {
    Found(Found),
    /// Answered without reading: by the leader, or because the group was reset.
    Answered(Box<RemotingCommand>),
}

/// Waits until there is something to return, and reads it.
async fn find(
    broker: &Arc<Broker>,
    request: &Request,
    pull: &Pull<'_>,
    target: &Target,
) -> Result<Step, Refusal> {
    let mut found = look(broker, pull, target).await?;
    if found.may_wait(broker, pull) && !pull.suspend.is_zero() {
        found = wait(broker, request, pull, target).await?;
        if let Some(response) = reset::told(broker, request, pull, target).await {
            return Ok(Step::Answered(Box::new(response)));
        }
    }
    if found.is_moved(pull) && broker.is_confirmed_leader().await {
        found = look(broker, pull, target).await?;
        found.next = place_of_member(broker, pull, &found).unwrap_or(found.next);
    } else if found.is_moved(pull) {
        if let Some(response) = ask_leader(broker, request, pull).await {
            return Ok(Step::Answered(Box::new(response)));
        }
        sleep(NO_LEADER_PAUSE).await;
        found.status = Status::OffsetOverflowOne;
        found.next = u64::try_from(pull.offset).unwrap_or(0);
    }
    if !found.chosen.is_empty() {
        // Reserved first, so that a client that does not read its responses causes no reads of the log.
        request
            .context
            .reserve(&broker.metrics, found.bytes())
            .await?;
        found.read(broker).await?;
        leave_popped(pull, &mut found);
    }
    if found.skips_purged() {
        Box::pin(stay_unless_gone(broker, pull, &mut found)).await;
    }
    Ok(Step::Found(found))
}

/// Keeps a consumer at its offset while another voter may have the messages that were purged here.
async fn stay_unless_gone(broker: &Broker, pull: &Pull<'_>, found: &mut Found) {
    let queue_id = u32::try_from(pull.queue_id).unwrap_or(0);
    if !broker.is_serving() || !purged::consumer_may_skip(&broker.node, pull.topic, queue_id).await
    {
        sleep(NO_LEADER_PAUSE).await;
        found.status = Status::MessageWasRemoving;
        found.next = u64::try_from(pull.offset).unwrap_or(0);
        return;
    }
    // A new group has missed nothing.
    let committed = broker
        .machine
        .state()
        .consumer_offset(pull.group, pull.topic, queue_id);
    let skipped = committed.map_or(0, |committed| found.next.saturating_sub(committed));
    broker.metrics.log.messages_skipped_total.inc_by(skipped);
}

impl<'a> Pull<'a> {
    fn parse(broker: &Broker, fields: &'a ExtFields) -> Result<Self, Refusal> {
        let config = broker.config();
        let messages_max = config.max_transfer_count_on_message_in_memory as usize;
        let bytes_max = config.max_transfer_bytes_on_message_in_memory as usize;
        let wanted_messages = fields.required_i32("maxMsgNums")?;
        let wanted_bytes = fields.optional_i32("maxMsgBytes")?.unwrap_or(i32::MAX);
        let sys_flag = fields.required_i32("sysFlag")?;
        let suspend_ms = fields.optional_i64("suspendTimeoutMillis")?.unwrap_or(0);
        let suspend = if !sys_flag::has(sys_flag, PULL_SUSPEND) {
            Duration::ZERO
        } else if config.long_polling_enable {
            Duration::from_millis(u64::try_from(suspend_ms).unwrap_or(0)).min(SUSPEND_MAX)
        } else {
            Duration::from_millis(config.short_polling_time_mills).min(SUSPEND_MAX)
        };
        // A response always contains at least one message if there is one.
        let wanted_max = usize::try_from(wanted_messages)
            .unwrap_or(0)
            .clamp(1, messages_max.max(1));
        Ok(Self {
            group: fields.required_str("consumerGroup")?,
            topic: fields.required_str("topic")?,
            queue_id: fields.required_i32("queueId")?,
            offset: fields.required_i64("queueOffset")?,
            messages_max: wanted_max,
            wanted_max,
            bytes_max: usize::try_from(wanted_bytes).unwrap_or(0).min(bytes_max),
            sys_flag,
            commit_offset: fields.optional_i64("commitOffset")?.unwrap_or(0),
            suspend,
            sub_version: fields.optional_i64("subVersion")?.unwrap_or(0),
            commits_offsets: fields.contains(COMMITS_OFFSETS),
            at_slave: config.is_slave(),
        })
    }
}

/// The topic settings a pull is checked against, copied so that the state is locked only briefly.
struct TopicOfPull {
    perm: i32,
    /// Number of readable queues.
    queues: u32,
    sys_flag: i32,
    /// Internal number of the requested queue, if it exists.
    number: Option<u32>,
}

impl TopicOfPull {
    fn of(state: &State, pull: &Pull<'_>) -> Option<Self> {
        let topic = state.topic(pull.topic)?;
        let queue = u32::try_from(pull.queue_id).ok();
        Some(Self {
            perm: topic.config.perm,
            queues: topic.config.read_queue_nums,
            sys_flag: topic.config.topic_sys_flag,
            number: queue.and_then(|id| Some(topic.queue(id)?.number)),
        })
    }
}

/// Checks in RocketMQ's order: broker, group, topic, queue, subscription.
async fn prepare(broker: &Broker, request: &Request, pull: &Pull<'_>) -> Result<Target, Refusal> {
    let forbidden = |remark: String| Refusal::new(ResponseCode::NO_PERMISSION, remark);
    if broker_perm(&broker.config()) & PERM_READ == 0 {
        let broker_ip = &broker.config().addresses.broker_ip1;
        return Err(forbidden(format!(
            "the broker[{broker_ip}] pulling message is forbidden"
        )));
    }
    let (known, topic) = {
        let state = broker.machine.state();
        let known = state.group(pull.group).cloned();
        (known, TopicOfPull::of(&state, pull))
    };
    let group = match known {
        Some(group) => group,
        None => find_or_create_group(broker, pull.group).await?,
    };
    if !group.consume_enable {
        return Err(forbidden(format!(
            "subscription group no permission, {}",
            pull.group
        )));
    }
    let topic = topic.ok_or_else(|| Refusal::topic_not_exist(pull.topic))?;
    if topic.perm & PERM_READ == 0 {
        return Err(forbidden(format!(
            "the topic[{}] pulling message is forbidden",
            pull.topic
        )));
    }
    let is_readable = u32::try_from(pull.queue_id).is_ok_and(|id| id < topic.queues);
    let Some(queue) = topic.number.filter(|_| is_readable) else {
        let remark = format!(
            "queueId[{}] is illegal, topic:[{}] topicConfig.readQueueNums:[{}] consumer:[{}]",
            pull.queue_id, pull.topic, topic.queues, request.caller.address
        );
        return Err(Refusal::new(ResponseCode::INVALID_PARAMETER, remark));
    };
    let fields = &request.command.ext_fields;
    let filter = if sys_flag::has(pull.sys_flag, PULL_SUBSCRIPTION) {
        filter_of_header(broker, pull.topic, fields)?
    } else {
        filter_of_session(broker, pull, &group, fields.get("expressionType"))?
    };
    Ok(Target {
        queue,
        topic_sys_flag: topic.sys_flag,
        group,
        filter: filter.tags,
        selector: filter.selector,
    })
}

/// Commits the offset sent along with a pull. Only the leader does so, as in RocketMQ.
fn commit(broker: &Broker, pull: &Pull<'_>) {
    let (Ok(queue_id), Ok(offset)) = (
        u32::try_from(pull.queue_id),
        u64::try_from(pull.commit_offset),
    ) else {
        return;
    };
    if sys_flag::has(pull.sys_flag, PULL_COMMIT_OFFSET) {
        let commit = Commit {
            group: pull.group,
            topic: pull.topic,
            queue_id,
            offset,
            mode: CommitMode::Max,
        };
        broker.offset_commits.add(&broker.node, &commit);
    }
}

/// Counts a pull as parked until it is dropped.
pub(super) struct Parked<'a> {
    broker: &'a Broker,
    _shown: Shown,
}

impl<'a> Parked<'a> {
    pub(super) fn new(broker: &'a Broker) -> Self {
        broker.metrics.requests.parked_pulls.inc();
        Self {
            broker,
            _shown: broker.budget.show(Holder::Parked, REQUEST_COST_BYTES),
        }
    }
}

impl Drop for Parked<'_> {
    fn drop(&mut self) {
        self.broker.metrics.requests.parked_pulls.dec();
    }
}

/// Whether the queue a pull waits for was deleted.
fn has_no_queue(broker: &Broker, pull: &Pull<'_>, target: &Target) -> bool {
    let topic = TopicOfPull::of(&broker.machine.state(), pull);
    topic.and_then(|topic| topic.number) != Some(target.queue)
}

/// Looks again whenever a message arrives, until there is a result or the time is up.
async fn wait(
    broker: &Broker,
    request: &Request,
    pull: &Pull<'_>,
    target: &Target,
) -> Result<Found, Refusal> {
    let deadline = Instant::now() + pull.suspend;
    let _parked = Parked::new(broker);
    loop {
        // Parked before the look, so that a message arriving in between wakes it.
        let mut ticket = broker.long_poll.park(target.queue, target.filter.clone());
        let found = look(broker, pull, target).await?;
        let left = deadline.saturating_duration_since(Instant::now());
        let is_gone = request.context.channel.is_none() || request.context.is_abandoned();
        let stops = broker.long_poll.is_closed()
            || request.context.is_leaving()
            || reset::is_waiting(broker, pull)
            || has_no_queue(broker, pull, target);
        if !found.may_wait(broker, pull) || left.is_zero() || is_gone || stops {
            return Ok(found);
        }
        // Any of these is a reason to look again.
        let is_woken = tokio::select! {
            biased;
            () = ticket.woken() => true,
            () = request.context.leaving() => false,
            () = sleep(left.min(RECHECK_INTERVAL)) => false,
        };
        drop(ticket);
        if is_woken {
            // The message has arrived, so this look needs no ticket.
            let found = look(broker, pull, target).await?;
            if !found.may_wait(broker, pull) {
                return Ok(found);
            }
        }
    }
}

fn answer(
    broker: &Broker,
    request: &Request,
    pull: &Pull<'_>,
    target: &Target,
    found: Found,
) -> RemotingCommand {
    let mut code = found.status.code(pull.offset);
    if code == ResponseCode::PULL_NOT_FOUND && sends_back(broker, pull) {
        code = ResponseCode::PULL_RETRY_IMMEDIATELY;
    }
    RemotingCommand::response_to(&request.command, code)
        .with_remark(found.status.name())
        .with_ext(
            "suggestWhichBrokerId",
            suggested_broker(broker, pull, target, &found),
        )
        .with_ext("nextBeginOffset", found.next)
        .with_ext("minOffset", found.min)
        .with_ext("maxOffset", found.max)
        .with_ext("topicSysFlag", target.topic_sys_flag)
        .with_ext("groupSysFlag", target.group.group_sys_flag)
        .with_body(found.body)
}

/// Returns the id of the broker to pull from next. Consumers far behind may be sent to a replica.
fn suggested_broker(broker: &Broker, pull: &Pull<'_>, target: &Target, found: &Found) -> i64 {
    let config = broker.config();
    if pull.at_slave && broker.has_lost_master() {
        return i64::try_from(config.ha.broker_id).unwrap_or(0);
    }
    if !config.slave_read_enable {
        return 0;
    }
    let end = broker.machine.log().max_physical();
    let behind = end.saturating_sub(found.last_physical_offset);
    let in_memory = match config.enable_dledger_commit_log {
        true => config.log.tail_bytes,
        false => broker.memory_bytes / 100 * u64::from(config.ha.in_memory_ratio),
    };
    if found.messages > 0 && behind > in_memory {
        target.group.which_broker_when_consume_slowly
    } else if config.is_slave() {
        0
    } else {
        target.group.broker_id
    }
}

/// Whether a consumer should wait for the next message at the master instead of here. A consumer
/// that does not wait reads from this broker on purpose.
fn sends_back(broker: &Broker, pull: &Pull<'_>) -> bool {
    let waits = sys_flag::has(pull.sys_flag, PULL_SUSPEND);
    waits && pull.at_slave && !broker.is_serving() && !broker.has_lost_master()
}

/// Forwards a pull that this replica cannot answer to the leader. Returns `None` on the leader
/// itself, for a pull that was already forwarded, and when there is no leader.
async fn ask_leader(
    broker: &Broker,
    request: &Request,
    pull: &Pull<'_>,
) -> Option<RemotingCommand> {
    if broker.is_serving() || request.context.channel.is_none() {
        return None;
    }
    let mut command = request.command.clone();
    let mut flags = pull.sys_flag & !PULL_SUSPEND;
    // The leader may not know the consumer's session.
    if let Some(subscription) = broker.sessions.subscription(pull.group, pull.topic)
        && !sys_flag::has(flags, PULL_SUBSCRIPTION)
    {
        flags |= PULL_SUBSCRIPTION;
        command
            .ext_fields
            .insert("subscription", &subscription.sub_string);
        command
            .ext_fields
            .insert("expressionType", &subscription.expression_type);
    }
    command.ext_fields.insert("sysFlag", flags);
    if commits_offsets(broker, pull) {
        command.ext_fields.insert(COMMITS_OFFSETS, true);
    }
    let deadline = Instant::now() + LEADER_TIMEOUT;
    let forwarded = broker
        .consensus()
        .forward(request.caller.address, &command, deadline);
    forwarded.await.ok()?
}
