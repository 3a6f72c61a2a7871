//! ReceiveMessage: a pop of all queues of one broker name. Order and attempts come from the group and the topic, not
//! from the client's settings, which may be at another member or still on their way.

mod rotation;

use std::{pin::pin, sync::Arc, time::Duration};

use futures::future::{BoxFuture, join_all};
use raftmq_consume::pop::{
    Expression, Polled, PopMessages, Popped, Queues, Start,
    attempts::{Attempt, Attempts, is_ordered_by_topic},
    lite::PopLite,
};
use raftmq_host::{
    budget::{Holder, NoRoom, Permit},
    process::random_number,
};
use raftmq_node::{access::Permission, context::Context, error::Error, leadership::router::Repeat};
use raftmq_proto::v2::{
    ChangeInvisibleDurationRequest, Code, FilterExpression, FilterType, Message,
    ReceiveMessageRequest, Resource,
};
use raftmq_remoting::{
    body::SubscriptionGroupConfig, message::views, properties::PROPERTY_LITE_TOPIC,
};
use raftmq_state::lite::GroupSettings;
use tokio::{
    runtime,
    time::{Instant, timeout},
};

use crate::{
    call::Call,
    directory::Freshness,
    gateway::Gateway,
    message::outgoing,
    receipt::{Delivery, Handle, change_invisible_duration},
    relay::LeaderCall,
    status::{Failure, Outcome},
    time::duration_ms,
    validation::{self, ensure},
};

/// Source of these three: RocketMQ's proxy.
const BATCH_MAX: u32 = 32;
const INVISIBLE_MS_MIN: i64 = 10_000;
const POLL_MS_DEFAULT: i64 = 20_000;
/// Consumers ask again at once, so a poll of no time would spin.
const POLL_MS_MIN: i64 = 1_000;
const POLL_MS_MAX: i64 = 60_000;
/// A relayed deadline arrives a little early, and a poll must not.
const POLL_EXTRA: Duration = Duration::from_millis(50);
/// Limits of the time between the end of a poll and the deadline of its call. Rust's SDK leaves none.
const MARGIN_MIN: Duration = Duration::from_millis(600);
const MARGIN_MAX: Duration = Duration::from_secs(10);
/// How long a stopping broker waits for the last answer of a leader. Its connections close after 3 s.
const STOP_TIMEOUT: Duration = Duration::from_millis(2_500);
/// An answer with this many bytes takes no further message. Only decompressed bodies get there.
const ANSWER_BYTES: usize = 6 << 20;
/// The replicated state keeps the id. SDKs send a UUID.
const ATTEMPT_ID_BYTES_MAX: usize = 128;

/// A checked request.
#[derive(Clone, prost::Message)]
pub(crate) struct Receive {
    #[prost(string, tag = "1")]
    group: String,
    #[prost(string, tag = "2")]
    topic: String,
    #[prost(message, required, tag = "3")]
    filter: FilterExpression,
    #[prost(uint32, tag = "4")]
    batch_size: u32,
    /// `None` if the broker renews the messages.
    #[prost(uint64, optional, tag = "5")]
    invisible_ms: Option<u64>,
    /// How long before the deadline the poll ends. Unlike its length, that is the same when it goes on at a new leader.
    #[prost(uint64, tag = "6")]
    margin_ms: u64,
    /// With the same id, a repeated call gets the ordered messages that it may have taken already.
    #[prost(string, tag = "7")]
    attempt_id: String,
    /// The filter in a push consumer's settings, if that is another one. The call gets what either selects.
    #[prost(message, optional, boxed, tag = "8")]
    declared: Option<Box<FilterExpression>>,
}

#[derive(prost::Message)]
pub(crate) struct Received {
    #[prost(message, repeated, tag = "1")]
    messages: Vec<Message>,
}

/// Returns the wait for at least one message. Thousands of these may be parked, so it keeps only the checked request.
/// `await_ms` is the time in the client's settings, which counts if the request has none. `declared` is explained at
/// [`crate::session::Session::other_filter`].
pub(crate) fn receive(
    gateway: Arc<Gateway>,
    mut call: Call,
    request: ReceiveMessageRequest,
    await_ms: Option<i64>,
    declared: Option<FilterExpression>,
) -> BoxFuture<'static, Result<Vec<Message>, Failure>> {
    let mut checked = check(&mut call, request, await_ms);
    if let Ok((_, asked)) = &mut checked {
        asked.declared = declared.map(Box::new);
    }
    Box::pin(async move {
        let (broker_name, asked) = checked.as_ref().map_err(Failure::clone)?;
        let broker_name = broker_name.as_deref().unwrap_or(&gateway.name);
        let mut receiving = pin!(at_leader(&gateway, broker_name, &call, asked));
        let received = tokio::select! {
            biased;
            received = &mut receiving => received?,
            () = gateway.stopped() => {
                let last = Box::pin(timeout(STOP_TIMEOUT, receiving)).await;
                last.ok().and_then(Result::ok).unwrap_or_default()
            }
        };
        let messages = received.messages;
        ensure(
            !messages.is_empty(),
            Code::MessageNotFound,
            "no new message",
        )?;
        // What another broker has relayed was not reserved here.
        let bytes = messages.iter().map(|message| message.body.len()).sum();
        if call.account.try_take(Holder::Answers, bytes).is_none() {
            gateway.broker.metrics.limit_reached("memory_budget");
            Box::pin(give_back(&gateway, &call, asked, messages)).await;
            return Err(Error::from(NoRoom::Busy).into());
        }
        Ok(messages)
    })
}

/// Returns messages to their group without counting the delivery. After a failure, they return when they are due.
async fn give_back(gateway: &Arc<Gateway>, call: &Call, asked: &Receive, messages: Vec<Message>) {
    let resource = |name: &str| Resource {
        name: name.to_owned(),
        ..Resource::default()
    };
    let handles = messages
        .into_iter()
        .filter_map(|one| one.system_properties?.receipt_handle);
    let returns = Vec::from_iter(handles.map(|receipt_handle| {
        let request = ChangeInvisibleDurationRequest {
            group: Some(resource(&asked.group)),
            topic: Some(resource(&asked.topic)),
            receipt_handle,
            invisible_duration: Duration::ZERO.try_into().ok(),
            suspend: Some(true),
            ..ChangeInvisibleDurationRequest::default()
        };
        change_invisible_duration(gateway, call, request)
    }));
    join_all(returns).await;
}

/// Waits for a leader as long as the client does, unless other broker names may have messages for it meanwhile.
async fn at_leader(
    gateway: &Arc<Gateway>,
    broker_name: &str,
    call: &Call,
    asked: &Receive,
) -> Result<Received, Failure> {
    // Push consumers have their messages renewed, and poll all broker names side by side.
    if asked.invisible_ms.is_some() && !Box::pin(gateway.directory.is_only_name(broker_name)).await
    {
        let route = Box::pin(gateway.directory.route(&asked.topic, Freshness::Cached)).await;
        if let Some(stops) = rotation::stops(route, broker_name) {
            return Box::pin(rotation::receive(gateway, stops, call, asked)).await;
        }
    }
    match gateway.at_leader_if_any(broker_name, call, asked).await {
        Err(failure) if failure.outcome != Outcome::Refused => {}
        answered => return answered,
    }
    Box::pin(async {
        match gateway
            .route(&asked.topic)
            .await
            .is_ok_and(|route| route.len() > 1)
        {
            true => {
                gateway
                    .at_leader_unless_down(broker_name, call, asked)
                    .await
            }
            false => gateway.at_leader(broker_name, call, asked).await,
        }
    })
    .await
}

/// Returns the broker name and the request for its leader, and limits the deadline.
fn check(
    call: &mut Call,
    request: ReceiveMessageRequest,
    await_ms: Option<i64>,
) -> Result<(Option<String>, Receive), Failure> {
    let queue = request.message_queue.unwrap_or_default();
    let poll_ms = request
        .long_polling_timeout
        .map_or(await_ms.unwrap_or(POLL_MS_DEFAULT), duration_ms)
        .clamp(POLL_MS_MIN, POLL_MS_MAX);
    let end = Instant::now() + Duration::from_millis(poll_ms.unsigned_abs()) + POLL_EXTRA;
    call.deadline = call.deadline.min(end + MARGIN_MAX);
    let attempt_id = request.attempt_id.filter(|id| !id.is_empty());
    let asked = Receive {
        topic: validation::topic(&queue.topic)?.to_owned(),
        group: validation::group(&request.group)?.to_owned(),
        filter: request.filter_expression.unwrap_or_default(),
        batch_size: request.batch_size.unsigned_abs().min(BATCH_MAX),
        invisible_ms: match request.auto_renew {
            true => None,
            false => Some(validation::invisible_ms(
                request.invisible_duration,
                INVISIBLE_MS_MIN,
            )?),
        },
        margin_ms: call
            .deadline
            .saturating_duration_since(end)
            .max(MARGIN_MIN)
            .as_millis() as u64,
        attempt_id: attempt_id.unwrap_or_else(|| format!("{:x}", random_number())),
        declared: None,
    };
    ensure(
        request.batch_size > 0,
        Code::BadRequest,
        "batch_size must be positive",
    )?;
    ensure(
        asked.attempt_id.len() <= ATTEMPT_ID_BYTES_MAX,
        Code::BadRequest,
        "attempt_id cannot exceed 128 bytes",
    )?;
    Ok((
        queue
            .broker
            .map(|broker| broker.name)
            .filter(|name| !name.is_empty()),
        asked,
    ))
}

impl LeaderCall for Receive {
    type Response = Received;
    const METHOD: &'static str = "ReceiveMessage";
    const REPEAT: Repeat = Repeat::Always;
    const WAITS: bool = true;
    const ENDS_AT_STOP: bool = true;

    async fn serve(&self, gateway: &Arc<Gateway>, call: &Call) -> Result<Received, Failure> {
        let poll = Arc::new(Poll {
            gateway: Arc::clone(gateway),
            context: Context::detached(Arc::clone(&call.account), Some(call.deadline)),
            call: call.clone(),
            asked: self.clone(),
        });
        let mut running = Running {
            poll: Arc::clone(&poll),
            work: None,
        };
        let messages = running.work.insert(Box::pin(poll.run())).await;
        running.work.take();
        Ok(Received {
            messages: messages?,
        })
    }
}

/// A dropped poll may be taking messages. It then finishes in a task, and gives them back.
struct Running {
    poll: Arc<Poll>,
    work: Option<BoxFuture<'static, Result<Vec<Message>, Failure>>>,
}

impl Drop for Running {
    fn drop(&mut self) {
        if let Some(work) = self.work.take()
            && let Ok(runtime) = runtime::Handle::try_current()
        {
            self.poll.context.abandon();
            runtime.spawn(work);
        }
    }
}

/// What becomes of a popped message that the client does not get.
#[derive(Clone, Copy)]
enum Withheld {
    /// See [`Attempt::Exhausted`].
    Exhausted,
    GivenBack,
}

/// A call at its owner.
struct Poll {
    gateway: Arc<Gateway>,
    call: Call,
    context: Context,
    asked: Receive,
}

impl Poll {
    async fn run(self: Arc<Self>) -> Result<Vec<Message>, Failure> {
        loop {
            let is_lite = self.is_lite();
            let Some(polled) = self.take(is_lite).await? else {
                return Ok(Vec::new());
            };
            let popped = match polled {
                Polled::Found(popped) => popped,
                Polled::Nothing if self.time_left() <= POLL_EXTRA => return Ok(Vec::new()),
                Polled::Nothing => return Err(self.gateway.broker.node.why_no_leader().into()),
                Polled::TooManyWaiting => {
                    return Err(Failure::new(
                        Code::TooManyRequests,
                        "polling full: see popPollingSize and maxPopPollingSize",
                    ));
                }
            };
            let mut memory = Vec::new();
            let (messages, withheld) = self.sort(&popped, is_lite, &mut memory);
            let is_short = memory.iter().any(Result::is_err);
            let mut settling = Vec::new();
            for (handle, why) in withheld {
                settling.push(self.settle(handle, why));
            }
            for failure in join_all(settling).await.into_iter().filter_map(Result::err) {
                tracing::debug!(
                    error = failure.text,
                    "a withheld message returns after its invisible time"
                );
            }
            if self.context.is_abandoned() {
                Box::pin(give_back(&self.gateway, &self.call, &self.asked, messages)).await;
                return Ok(Vec::new());
            }
            if messages.is_empty() && is_short {
                return Err(Error::from(NoRoom::Busy).into());
            }
            if !messages.is_empty() || self.time_left().is_zero() {
                return Ok(messages);
            }
        }
    }

    fn time_left(&self) -> Duration {
        let left = self.call.deadline.saturating_duration_since(Instant::now());
        left.saturating_sub(Duration::from_millis(self.asked.margin_ms))
    }

    fn is_lite(&self) -> bool {
        let group = self.gateway.broker.node.group(&self.asked.group);
        group.is_some_and(|group| GroupSettings(&group).parent().is_some())
    }

    /// Also returns whether only the topic asks for order.
    fn attempts(&self) -> (Attempts, bool) {
        let node = &self.gateway.broker.node;
        // The pop creates a missing group with these settings.
        let new = || SubscriptionGroupConfig::new(&self.asked.group).into();
        let group = node.group(&self.asked.group).unwrap_or_else(new);
        let mut attempts = Attempts::of(&group);
        let by_topic = !attempts.is_ordered
            && node.topic(&self.asked.topic, |topic| {
                is_ordered_by_topic(&group, topic)
            }) == Some(true);
        attempts.is_ordered |= by_topic;
        (attempts, by_topic)
    }

    /// Returns `None` if the client has left or changed its filter.
    async fn take(&self, is_lite: bool) -> Result<Option<Polled<Popped>>, Failure> {
        let (broker, caller, asked) = (&self.gateway.broker, &self.call.caller, &self.asked);
        let (attempts, is_ordered_by_topic) = self.attempts();
        // A push consumer chooses at its start whether it processes a batch in order, whatever it subscribes to later.
        let may_reorder = is_ordered_by_topic && asked.invisible_ms.is_none();
        let pop = PopMessages {
            queues: Queues {
                group: &asked.group,
                topic: &asked.topic,
                queue_id: None,
            },
            messages_max: asked.batch_size as usize,
            per_queue_max: if may_reorder { 1 } else { usize::MAX },
            invisible_ms: asked
                .invisible_ms
                .unwrap_or_else(|| broker.config().grpc_invisible_ms),
            wait: self.time_left(),
            start: Start::Unchosen,
            order: attempts.is_ordered.then_some(&asked.attempt_id),
            filter: Some(expression_of(&asked.filter)),
            drops_other_tags: false,
        };
        let needed = Permission::to_consume(&asked.group, &asked.topic);
        if is_lite {
            let pop = caller.authorize(PopLite {
                pop,
                client_id: &self.call.metadata.client_id,
            })?;
            let popping = Box::pin(broker.services.pop.pop_lite(pop, &self.context));
            return Ok(Some(caller.while_permitted(&needed, popping).await?));
        }
        let pop = caller.authorize(pop)?;
        let (service, client_id) = (&broker.services.pop, &self.call.metadata.client_id);
        let declared = asked.declared.as_deref().map(expression_of);
        let popping = pin!(service.pop_of_client(pop, &self.context, client_id, declared));
        Ok(caller.while_permitted(&needed, popping).await?)
    }

    /// Returns the messages for the client, and the handles of the others. Adds to `memory` the permit for each body that
    /// has grown by decompression, or its refusal, after which all messages are given back.
    fn sort(
        &self,
        popped: &Popped,
        is_lite: bool,
        memory: &mut Vec<Result<Permit, NoRoom>>,
    ) -> (Vec<Message>, Vec<(String, Withheld)>) {
        let (attempts, _) = self.attempts();
        let (mut messages, mut withheld, mut bytes) = (Vec::new(), Vec::new(), 0);
        for queue in &popped.queues {
            messages.reserve(queue.offsets.len());
            for view in views(&queue.records).flatten() {
                let pop = popped.handle(&self.gateway.name, queue, view.queue_offset());
                let handle = Handle {
                    pop,
                    physical_offset: view.physical_offset().cast_signed(),
                    lite_topic: is_lite
                        .then(|| view.property(PROPERTY_LITE_TOPIC))
                        .flatten(),
                }
                .text();
                let attempt = attempts.judge(queue, view.queue_offset(), view.reconsume_times());
                let is_short = memory.last().is_some_and(Result::is_err);
                if bytes >= ANSWER_BYTES || is_short {
                    withheld.push((handle, Withheld::GivenBack));
                } else if let Attempt::Number(attempt) = attempt {
                    let mut message = outgoing::message(&queue.records, &view);
                    if message.body.len() > view.body().len() {
                        let metrics = &self.gateway.broker.metrics;
                        memory.push(self.context.take(
                            metrics,
                            Holder::Answers,
                            message.body.len(),
                        ));
                        if memory.last().is_some_and(Result::is_err) {
                            withheld.push((handle, Withheld::GivenBack));
                            continue;
                        }
                    }
                    let system = message.system_properties.get_or_insert_default();
                    system.receipt_handle = Some(handle);
                    system.delivery_attempt = Some(attempt);
                    bytes += message.body.len();
                    messages.push(message);
                } else {
                    withheld.push((handle, Withheld::Exhausted));
                }
            }
        }
        (messages, withheld)
    }

    async fn settle(&self, handle: String, why: Withheld) -> Result<(), Failure> {
        let delivery = Delivery::new(
            &self.gateway.broker,
            &self.call.caller,
            &self.asked.group,
            &self.asked.topic,
            &handle,
        )?;
        match why {
            Withheld::Exhausted => delivery.dead_letter().await,
            Withheld::GivenBack => delivery.hide(0, true).await.map(drop),
        }
    }
}

fn expression_of(filter: &FilterExpression) -> Expression<'_> {
    Expression {
        kind: (filter.r#type() == FilterType::Sql).then_some("SQL92"),
        text: &filter.expression,
    }
}
