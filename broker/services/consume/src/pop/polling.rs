//! Pops and notifications, which wait until there are messages.

use std::{future::pending, net::SocketAddr, pin::pin, sync::Arc, time::Duration};

use raftmq_groups::{
    clients::{activity::Way, filters::Asker},
    filter::{Subscription, TagCheck},
};
use raftmq_node::{
    Node,
    access::Authorized,
    context::Context,
    error::{Cause, Error},
    lookup::bounds_of,
    quotas::Amount,
};
use raftmq_produce::arrivals::Arrival;
use raftmq_state::lite::queue_name;
use tokio::{
    sync::Notify,
    time::{Instant, sleep, timeout},
};

use super::{
    AwaitMessages, CountWaitingPops, Expression, PopMessages, PopService, Popped, Queues,
    checks::{Pop, check_pop, check_readable},
    sources::{begin_of, is_held_up},
    waits::{WaitKey, Waiter},
};
use crate::carried::Bearing;

/// Interval at which a parked pop looks again, as for pulls.
const RECHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Outcome of a call that may wait for messages.
#[derive(Debug, PartialEq, Eq)]
pub enum Polled<T> {
    Found(T),
    /// The time is up, or the consumer should ask another broker.
    Nothing,
    /// There are no messages, and too many calls wait already.
    TooManyWaiting,
}

impl PopService {
    pub async fn pop(
        &self,
        request: Authorized<'_, PopMessages<'_>>,
        context: &Context,
    ) -> Result<Polled<Popped>, Error> {
        let mut pop = check_pop(&self.parts, request.caller(), &request, context).await?;
        if request.drops_other_tags {
            pop.tag_check = TagCheck::ByClient;
        }
        let Queues { group, topic, .. } = pop.queues;
        let _reading = self.parts.clients.activity().enter(group, topic, Way::Pop);
        Ok(self.poll(&pop, context).await?.unwrap_or(Polled::Nothing))
    }

    /// Like [`Self::pop`], for a gRPC client. The pop also gets what `declared` selects. Returns `None` if it has ended
    /// because the client has left or changed its filter; it must not be repeated then.
    pub async fn pop_of_client<'a>(
        &self,
        request: Authorized<'_, PopMessages<'a>>,
        context: &Context,
        client_id: &'a str,
        declared: Option<Expression<'_>>,
    ) -> Result<Option<Polled<Popped>>, Error> {
        let mut pop = check_pop(&self.parts, request.caller(), &request, context).await?;
        if let Some(carried) = &mut pop.carried {
            carried.asker = Asker::Client(client_id);
            carried.extra = declared.map(|one| Subscription::of_expression(one.kind, one.text));
        }
        let Queues { group, topic, .. } = pop.queues;
        let _reading = self.parts.clients.activity().enter(group, topic, Way::Pop);
        self.poll(&pop, context).await
    }

    /// Ends the waiting pops of a consumer that has left its group. Its connection may stay open, and they would pass
    /// messages that its successor subscribes to.
    pub fn end_waits(&self, group: &str, consumer: SocketAddr) {
        self.waits.dismiss(group, consumer);
    }

    /// Returns `None` if the consumer has left or changed its filter.
    pub(super) async fn poll(
        &self,
        pop: &Pop<'_>,
        context: &Context,
    ) -> Result<Option<Polled<Popped>>, Error> {
        let node = &self.parts.node;
        let deadline = Instant::now() + pop.wait;
        if let Some(popped) = self.take_in_turn(context, pop, None, pop.wait).await? {
            return Ok(Some(Polled::Found(popped)));
        }
        if pop.wait.is_zero() {
            return Ok(Some(Polled::Nothing));
        }
        let Some(waiter) = self.wait(pop) else {
            return Ok(Some(Polled::TooManyWaiting));
        };
        let _parked = self.parts.reader.parked();
        let mut role = node.consensus.role();
        let mut arrival = None;
        loop {
            role.borrow_and_update();
            // Registered before the look, so that a message arriving in between wakes it.
            let mut told = pin!(waiter.wake.notified());
            told.as_mut().enable();
            if self.is_over(context) {
                break;
            }
            if waiter.is_dismissed() {
                return Ok(None);
            }
            let left = deadline.saturating_duration_since(Instant::now());
            let looked_ms = node.clock.now_ms();
            let mut taken = Ok(None);
            if let Some(arrival) = arrival.take() {
                taken = Box::pin(self.take_early(context, pop, &waiter.wake, arrival)).await;
            }
            if let Ok(None) = taken {
                taken = self
                    .take_in_turn(context, pop, Some(&waiter.wake), left)
                    .await;
            }
            match taken {
                Ok(Some(popped)) => return Ok(Some(Polled::Found(popped))),
                Ok(None) if left.is_zero() => break,
                Ok(None) if pop.bearing(&self.parts) == Bearing::Outdated => return Ok(None),
                Ok(None) => {}
                // The client's next pop finds the new leader.
                Err(error) if is_unavailable(error.cause) => break,
                Err(error) => return Err(error),
            }
            let left = deadline.saturating_duration_since(Instant::now());
            tokio::select! {
                biased;
                () = &mut told => {}
                // An error means that Raft has ended, and the role stays as it was.
                changed = role.changed() => if changed.is_err() { break },
                () = context.leaving() => {}
                next = self.next_arrival(pop) => arrival = next,
                () = sleep(left.min(look_again(node, pop, looked_ms))) => {}
            }
        }
        Ok(Some(Polled::Nothing))
    }

    /// Waits for a message that this pop may take before it is stored.
    async fn next_arrival(&self, pop: &Pop<'_>) -> Option<Arrival> {
        if !self.may_take_early(pop) {
            return pending().await;
        }
        let Queues {
            group,
            topic,
            queue_id,
        } = pop.queues;
        self.arrivals.listen(group, topic, queue_id).next().await
    }

    /// Takes messages once the quotas allow it. The wait comes first, so that it costs none of their invisible time.
    async fn take_in_turn(
        &self,
        context: &Context,
        pop: &Pop<'_>,
        wake: Option<&Arc<Notify>>,
        left: Duration,
    ) -> Result<Option<Popped>, Error> {
        let mut allowance = self.parts.quotas.allowance(pop.caller, pop.queues.topic);
        if let Some(allowance) = &mut allowance
            && Box::pin(self.has_message(pop)).await?
        {
            let expected = Amount::new(pop.messages_max, pop.bytes_max);
            let (deadline, long_poll) = (Instant::now() + left, &self.parts.long_poll);
            Box::pin(allowance.await_turn(expected, deadline, context, long_poll)).await?;
        }
        // Boxed, so that a parked pop does not keep its memory.
        let popped = Box::pin(self.take(context, pop, wake, left.is_zero())).await?;
        if let (Some(allowance), Some(popped)) = (&mut allowance, &popped) {
            let messages = popped.queues.iter().map(|queue| queue.offsets.len());
            allowance.deliver(Amount::new(messages.sum(), popped.bytes()));
        }
        Ok(popped)
    }

    /// Tells whether there are messages for a group, without taking any.
    pub async fn await_messages(
        &self,
        request: Authorized<'_, AwaitMessages<'_>>,
        context: &Context,
    ) -> Result<Polled<()>, Error> {
        let pop = check_pop(&self.parts, request.caller(), &request.0, context).await?;
        let Queues { group, topic, .. } = pop.queues;
        let _reading = self.parts.clients.activity().enter(group, topic, Way::Pop);
        if self.has_message(&pop).await? {
            return Ok(Polled::Found(()));
        }
        if pop.wait.is_zero() {
            return Ok(Polled::Nothing);
        }
        let deadline = Instant::now() + pop.wait;
        let Some(waiter) = self.wait(&pop) else {
            return Ok(Polled::TooManyWaiting);
        };
        let _parked = self.parts.reader.parked();
        loop {
            let mut told = pin!(waiter.wake.notified());
            told.as_mut().enable();
            let left = deadline.saturating_duration_since(Instant::now());
            if self.has_message(&pop).await? {
                return Ok(Polled::Found(()));
            }
            if left.is_zero() || self.is_over(context) {
                return Ok(Polled::Nothing);
            }
            // A timeout is a reason to look again, too.
            let _ = timeout(left.min(RECHECK_INTERVAL), told).await;
        }
    }

    pub fn count_waiting(
        &self,
        request: Authorized<'_, CountWaitingPops<'_>>,
    ) -> Result<usize, Error> {
        let CountWaitingPops(queues) = request.into_inner();
        let node = &self.parts.node;
        if node.machine.state().topic(queues.topic).is_none() {
            return Err(Error::topic_not_found(queues.topic));
        }
        Ok(self.waits.waiting(&key_of(queues)))
    }

    /// Whether any queue has messages after the group's offset.
    async fn has_message(&self, pop: &Pop<'_>) -> Result<bool, Error> {
        let node = &self.parts.node;
        check_readable(node, pop)?;
        for source in pop.sources(node) {
            if source.is_consumed {
                continue;
            }
            let (_, begin) = begin_of(self, pop, &source).await?;
            if is_held_up(node, pop, &source) {
                continue;
            }
            if begin < bounds_of(node, source.queue).await?.1 {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Whether to stop waiting: the client has gone, or this broker no longer serves pops.
    fn is_over(&self, context: &Context) -> bool {
        let is_gone = context.is_abandoned() || context.is_leaving();
        is_gone || self.parts.long_poll.is_closed() || !self.parts.node.is_serving()
    }

    fn wait(&self, pop: &Pop<'_>) -> Option<Waiter<'_>> {
        let node = &self.parts.node;
        let mut key = key_of(pop.queues);
        let mut queues: Vec<u32> = match &pop.lite {
            Some(reader) => {
                // Each subscriber waits for itself.
                key.topic = queue_name(&key.topic, &reader.id.client_id);
                vec![reader.id.signal()]
            }
            None => pop
                .sources(node)
                .iter()
                .map(|source| source.queue)
                .collect(),
        };
        // The order of the queues varies, and pops that wait for the same queues share a watch.
        queues.sort_unstable();
        let pops = &node.config().pops;
        let limits = (pops.polling_size as usize, pops.polling_size_all as usize);
        let waiter = self.waits.wait(
            key,
            pop.caller.address,
            queues,
            &self.parts.long_poll,
            limits,
        );
        if waiter.is_none() {
            node.metrics.limit_reached("pop_polling_size");
        }
        waiter
    }
}

/// Returns when a parked pop should look again. An orderly pop does so when the first of its queues becomes free.
fn look_again(node: &Node, pop: &Pop<'_>, looked_ms: u64) -> Duration {
    let Some(attempt_id) = pop.order else {
        return RECHECK_INTERVAL;
    };
    let now_ms = node.clock.now_ms();
    if let Some(reader) = &pop.lite {
        let free_ms = reader.free_at_ms(node, looked_ms).unwrap_or(u64::MAX);
        return Duration::from_millis(free_ms.saturating_sub(now_ms)).min(RECHECK_INTERVAL);
    }
    let sources = pop.sources(node);
    let state = node.machine.state();
    let until = sources.iter().filter_map(|source| {
        let queue = (pop.queues.group, &*source.topic, source.queue_id);
        state.offsets.ordered.until_ms(queue, attempt_id, now_ms)
    });
    let left = until
        .min()
        .map(|until| Duration::from_millis(until - now_ms));
    left.map_or(RECHECK_INTERVAL, |left| left.min(RECHECK_INTERVAL))
}

/// Whether this node cannot serve pops now, and has done nothing.
fn is_unavailable(cause: Cause) -> bool {
    matches!(
        cause,
        Cause::NotLeader | Cause::MasterAway | Cause::ShuttingDown | Cause::DiskFull
    )
}

fn key_of(queues: Queues<'_>) -> WaitKey {
    WaitKey {
        group: queues.group.to_owned(),
        topic: queues.topic.to_owned(),
        queue_id: queues.queue_id,
    }
}
