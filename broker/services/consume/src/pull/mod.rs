//! Consumption by queue and offset.
//!
//! A pull is checked; matching units are found in the consume queue, their records copied from the log and the two
//! offsets in each record patched. A pull that finds nothing is parked until a message arrives.
//!
//! Every replica serves pulls, since it holds only committed messages. A replica behind the leader forwards what it
//! cannot know (a new topic, an offset beyond its end) to the leader; it leaves redirects to the leader too.

mod filter;
mod moves;
mod place;
pub(crate) mod read;
mod request;
mod target;
mod units;

use std::{sync::Arc, time::Duration};

use raftmq_groups::{
    clients::{activity::Span, session::Sessions},
    filter::{FilterParser, Verdict},
    offsets::commits::{Commit, OffsetCommits},
    skips::Skipping,
};
use raftmq_host::{budget::Holder, process::memory_bytes};
use raftmq_node::{
    Node,
    access::{Authorized, Caller},
    context::Context,
    error::Error,
    lookup::check_retries,
    names::layout,
    quotas::{Allowance, Amount, QuotaService},
    stats::{Delivery, Stats},
};
use raftmq_remoting::{
    message::{MessageView, views},
    name,
    properties::{PROPERTY_ORIGIN_GROUP, PROPERTY_RETRY_TOPIC},
};
use raftmq_replica::long_poll::LongPoll;
use raftmq_state::{CommitMode, level::LEVEL_SKIPS};
use tokio::{
    task::yield_now,
    time::{Instant, sleep},
};

pub use self::{
    filter::ForwardedFilters,
    read::{Outcome, QueueReader, Status},
    request::{FilterSource, Pull, PullForwarder, PullResult, Pulled, Referral},
};
use self::{
    filter::PullFilter,
    read::{Found, Range},
    target::{Target, check_readable},
};

/// Longest time a pull is parked. Clients ask for 15 to 20 s; a silent connection is closed after 120 s.
const SUSPEND_MAX: Duration = Duration::from_secs(60);
/// Interval at which a parked pull looks again. Source: RocketMQ's hold service, 5 s.
const RECHECK_INTERVAL: Duration = Duration::from_secs(5);
/// How long a slave waits for a message before it sends the consumer to the master. RocketMQ's does
/// so at once, and a consumer that still comes back then polls in a busy loop.
const SENT_BACK_AFTER: Duration = Duration::from_secs(1);
/// How long a pull waits while its topic is being resized. The next one tells how far its consumer has come.
const COMMIT_AWAITED_AFTER: Duration = Duration::from_millis(100);
/// Delay before answering a consumer that this replica cannot serve while there is no leader.
const NO_LEADER_PAUSE: Duration = Duration::from_millis(200);
/// Longest wait of a pull that stands before a message for another member. It then asks again, with the filters of that time.
const STOPPED_PAUSE: Duration = Duration::from_secs(1);
/// Messages judged for one pull if none is delivered. The consumer is then told where to continue.
const FILTERED_MESSAGES_MAX: usize = 4_096;

/// What a [`PullService`] is built from.
#[derive(Debug)]
pub struct PullParts {
    pub node: Arc<Node>,
    pub reader: Arc<QueueReader>,
    pub filters: Arc<FilterParser>,
    pub long_poll: Arc<LongPoll>,
    pub sessions: Arc<Sessions>,
    pub commits: Arc<OffsetCommits>,
    pub stats: Arc<Stats>,
    pub quotas: Arc<QuotaService>,
}

/// Serves pulls.
#[derive(Debug)]
pub struct PullService {
    parts: PullParts,
    /// Memory available to this process. Unit: bytes.
    memory_bytes: u64,
}

impl PullService {
    pub fn new(parts: PullParts) -> Self {
        let memory_bytes = memory_bytes();
        Self {
            parts,
            memory_bytes,
        }
    }

    /// Ends all waits for messages, because the broker stops.
    pub fn close(&self) {
        self.parts.long_poll.close();
    }

    pub async fn pull<F: PullForwarder>(
        &self,
        request: Authorized<'_, Pull<'_>>,
        context: &Context,
        leader: &F,
    ) -> Result<Pulled<F::Answer>, Error> {
        self.parts.node.require_floor()?;
        let allowance = self.parts.quotas.allowance(request.caller(), request.topic);
        let mut call = Call::new(self, request.caller(), *request, allowance, context, leader);
        match Target::of(&self.parts, &request, context).await {
            Ok(target) => call.run(&target).await,
            Err(error) => call.ask_leader().await.ok_or(error),
        }
    }
}

/// A pull in progress.
struct Call<'a, F> {
    parts: &'a PullParts,
    memory_bytes: u64,
    caller: &'a Caller,
    context: &'a Context,
    leader: &'a F,
    /// The request within the broker's limits. Its offset advances past messages that are not for the consumer.
    pull: Pull<'a>,
    /// What is left of the time to wait.
    suspend: Duration,
    at_slave: bool,
    allowance: Option<Box<Allowance<'a>>>,
}

/// Outcome of one look at a queue.
enum Step<A> {
    Found(Found),
    /// Answered without reading: by the leader, or because the group was moved.
    Answered(Pulled<A>),
}

impl<'a, F: PullForwarder> Call<'a, F> {
    fn new(
        service: &'a PullService,
        caller: &'a Caller,
        mut pull: Pull<'a>,
        allowance: Option<Box<Allowance<'a>>>,
        context: &'a Context,
        leader: &'a F,
    ) -> Self {
        let config = service.parts.node.config();
        let messages_max = config.max_transfer_count_on_message_in_memory as usize;
        let bytes_max = config.max_transfer_bytes_on_message_in_memory as usize;
        pull.messages_max = pull.messages_max.clamp(1, messages_max.max(1));
        pull.bytes_max = pull.bytes_max.min(bytes_max);
        if let Some(allowance) = &allowance {
            allowance.cap(&mut pull.messages_max, &mut pull.bytes_max);
        }
        let suspend = match pull.wait {
            None => Duration::ZERO,
            Some(wait) if config.long_polling_enable => wait,
            Some(_) => Duration::from_millis(config.short_polling_time_mills),
        };
        let mut call = Self {
            parts: &service.parts,
            memory_bytes: service.memory_bytes,
            caller,
            context,
            leader,
            pull,
            suspend: suspend.min(SUSPEND_MAX),
            at_slave: config.is_slave(),
            allowance,
        };
        if layout::awaits_commits(&service.parts.node.machine.state(), pull.topic) {
            call.suspend = call.suspend.min(COMMIT_AWAITED_AFTER);
        }
        if call.sends_back() {
            call.suspend = call.suspend.min(SENT_BACK_AFTER);
        }
        call
    }

    async fn run(&mut self, target: &Target<'_>) -> Result<Pulled<F::Answer>, Error> {
        let PullParts { node, stats, .. } = self.parts;
        // While the pull waits, a later heartbeat may replace the subscription that was charged for its filter.
        let _memory = match target.filter.selection.charged_bytes() {
            0 => None,
            bytes => Some(self.context.take(&node.metrics, Holder::Parked, bytes)?),
        };
        if let Some(pending) = self.stored_move()
            && let Some(answer) = Box::pin(self.meet_move(target, pending)).await
        {
            return Ok(answer);
        }
        let may_be_stale = self.may_be_stale();
        if may_be_stale && let Some(answer) = Box::pin(self.verify_offset(target)).await? {
            return Ok(answer);
        }
        self.commit();
        let queue = (self.pull.group, self.pull.topic, self.queue_id());
        let reading = self
            .parts
            .sessions
            .activity
            .enter_pull(queue, self.caller.address);
        let began = self.pull.offset;
        let found = match self.read(target).await? {
            Step::Found(found) => found,
            Step::Answered(answer) => return Ok(answer),
        };
        reading.note_pulled(
            self.queue_id(),
            found.next,
            self.span(target, began, &found),
        );
        if may_be_stale {
            self.note_next(found.next);
        }
        let bytes = found.body.len();
        if let Some(allowance) = &mut self.allowance {
            allowance.deliver(Amount::new(found.messages, bytes));
        }
        stats.messages_pulled(self.pull.group, self.pull.topic, found.messages, bytes);
        if node.config().exports_rocketmq_metrics() {
            let names = (self.pull.group, self.pull.topic);
            stats.messages_delivered(Delivery::Pull, names, [found.messages, bytes]);
        }
        let metrics = &node.metrics.requests;
        metrics.messages_pulled_total.inc_by(found.messages as u64);
        metrics.messages_pulled_bytes_total.inc_by(bytes as u64);
        Ok(self.answer(target, found))
    }

    /// Returns what the consumer gets. The messages that it skips are recorded by then.
    async fn read(&mut self, target: &Target<'_>) -> Result<Step<F::Answer>, Error> {
        let (filter, began) = (&target.filter, self.pull.offset);
        let (step, skipped) = match filter.is_late && began >= 0 {
            true => return Ok(self.stay(target, began)),
            false => self.select(target).await?,
        };
        // An offset outside of the queue is corrected whatever the filter is.
        let is_moved = matches!(&step, Step::Found(found) if found.is_moved(self.pull.offset));
        if began < 0 || is_moved {
            return Ok(step);
        }
        let is_blind =
            matches!(&step, Step::Found(found) if self.passes_blindly(filter, began, found));
        if filter.has_changed(self.parts, &self.pull) {
            return Ok(self.stay(target, began));
        }
        // Without a leader, consumers can still pull what is stored.
        if is_blind
            && skipped.is_empty()
            && let Some(answer) = Box::pin(self.ask_leader()).await
        {
            return Ok(match filter.has_changed(self.parts, &self.pull) {
                true => self.stay(target, began),
                false => Step::Answered(answer),
            });
        }
        let is_stuck = matches!(&step, Step::Found(found) if found.is_stuck_at(began));
        if is_stuck && filter.selection.is_doubtful() {
            self.context.release();
            Box::pin(filter.await_certainty(self.parts, &self.pull)).await?;
            return Ok(self.stay(target, began));
        }
        if is_stuck && filter.selection.is_stopping() {
            self.context.release();
            sleep(self.suspend.min(STOPPED_PAUSE)).await;
            // A consumer that does not wait would otherwise ask again at once.
            let mut found = Found::again(&self.parts.node, target.queue, began.unsigned_abs());
            found.status = Status::OffsetOverflowOne;
            return Ok(Step::Found(found));
        }
        Ok(match skipped.is_empty() {
            true => step,
            false => Box::pin(self.skip(target, began, step, skipped)).await,
        })
    }

    /// Whether a pull passes messages at a follower that has not learnt the filters at its leader, as after its start.
    fn passes_blindly(&self, filter: &PullFilter<'_>, began: i64, found: &Found) -> bool {
        let node = &self.parts.node;
        // A client may drop what it gets: its filter may be another one, and two tags can have one hash.
        let may_drop = filter.is_guess || filter.selection.hashes().is_some();
        let kept = if may_drop { 0 } else { found.messages as u64 };
        found.next.saturating_sub(began.unsigned_abs()) > kept
            && !self.parts.sessions.knows_leaders_filters()
            && node.machine.level() >= LEVEL_SKIPS
            && !node.is_serving()
            && !node.has_lost_master()
    }

    /// Reads until there is something to return. Also returns the messages that the consumer skips.
    async fn select(
        &mut self,
        target: &Target<'_>,
    ) -> Result<(Step<F::Answer>, Vec<(u64, Verdict)>), Error> {
        let deadline = Instant::now() + self.suspend;
        let (Pull { group, topic, .. }, mut looked) = (self.pull, 0);
        loop {
            let mut found = match self.find(target, deadline).await? {
                Step::Found(found) if found.messages > 0 => found,
                other => return Ok((other, Vec::new())),
            };
            let selection = (target.filter.selection).after_read(&self.parts.node, group, topic);
            if !selection.needs_messages() {
                return Ok((Step::Found(found), Vec::new()));
            }
            looked += found.messages;
            let skipped = found.select(&selection, self.pull.messages_max);
            let may_have_stopped = selection.is_doubtful() || selection.is_stopping();
            let is_decided = found.messages > 0 || !skipped.is_empty() || may_have_stopped;
            let is_enough = is_decided || looked >= FILTERED_MESSAGES_MAX;
            let is_at_end = found.next >= found.max && self.suspend.is_zero();
            if is_enough || is_at_end || self.context.is_abandoned() {
                return Ok((Step::Found(found), skipped));
            }
            self.context.release();
            // Continues after them with the remaining time, once other tasks have run.
            yield_now().await;
            self.pull.offset = i64::try_from(found.next).unwrap_or(i64::MAX);
            self.suspend = deadline.saturating_duration_since(Instant::now());
        }
    }

    /// Records the messages that `step` skips. Only the leader can, so a follower lets it answer the pull.
    async fn skip(
        &mut self,
        target: &Target<'_>,
        began: i64,
        step: Step<F::Answer>,
        passed: Vec<(u64, Verdict)>,
    ) -> Step<F::Answer> {
        let (node, Pull { group, topic, .. }) = (&self.parts.node, self.pull);
        let skipping = Skipping::by(
            &target.filter.selection,
            (self.queue_id(), target.queue),
            passed,
        );
        let outcome = match node.is_serving() || node.has_lost_master() {
            true => self
                .parts
                .sessions
                .skips
                .record(node, (group, topic), skipping)
                .await
                .ok()
                .map(|()| step),
            false => self.ask_leader().await.map(Step::Answered),
        };
        match outcome {
            Some(step) if !target.filter.has_changed(self.parts, &self.pull) => step,
            Some(_) => self.stay(target, began),
            None => {
                self.context.release();
                sleep(NO_LEADER_PAUSE).await;
                self.stay(target, began)
            }
        }
    }

    /// Returns the empty result that leaves the consumer where the pull `began`, which is not negative.
    fn stay(&mut self, target: &Target<'_>, began: i64) -> Step<F::Answer> {
        self.pull.offset = began;
        Step::Found(Found::again(
            &self.parts.node,
            target.queue,
            began.unsigned_abs(),
        ))
    }

    /// Returns the messages that a pull which began at this offset has taken or left out.
    fn span(&self, target: &Target<'_>, began: i64, found: &Found) -> Option<Span> {
        let offsets = u64::try_from(began).ok()?..found.next;
        let has_read = !offsets.is_empty() && !found.is_moved(self.pull.offset);
        has_read.then(|| {
            let now_ms = self.parts.node.clock.now_ms();
            Span::new(
                (target.queue, offsets),
                now_ms,
                self.caller.address,
                &target.filter.selection,
            )
        })
    }

    /// Waits until there is something to return, and reads it.
    async fn find(
        &mut self,
        target: &Target<'_>,
        deadline: Instant,
    ) -> Result<Step<F::Answer>, Error> {
        let (node, offset) = (&self.parts.node, self.pull.offset);
        let mut found = self.look(target).await?;
        if found.may_wait(node, offset) && !self.suspend.is_zero() {
            found = self.wait(target).await?;
            check_readable(node, &self.pull)?;
            if let Some(answer) = self.redirect_parked(target) {
                return Ok(Step::Answered(answer));
            }
        }
        if self.await_turn(&found, deadline).await? {
            found = self.look(target).await?;
            check_readable(node, &self.pull)?;
            if let Some(answer) = self.redirect_parked(target) {
                return Ok(Step::Answered(answer));
            }
        }
        if found.is_moved(offset) && node.is_confirmed_leader().await {
            found = self.look(target).await?;
            found.next = self.place_of_member(&found).unwrap_or(found.next);
        } else if found.is_moved(offset) {
            if let Some(answer) = self.ask_leader().await {
                return Ok(Step::Answered(answer));
            }
            sleep(NO_LEADER_PAUSE).await;
            found.status = Status::OffsetOverflowOne;
            found.next = u64::try_from(offset).unwrap_or(0);
        }
        if !found.chosen.is_empty() {
            // Reserved first, so that a client that does not read its responses causes no reads of the log.
            self.context.reserve(&node.metrics, found.bytes()).await?;
            let began = Instant::now();
            found.read(node).await?;
            self.parts.stats.longest_read.note(began.elapsed());
            let Pull { group, topic, .. } = self.pull;
            leave_popped(group, topic, &mut found, self.pull.messages_max);
            check_retries(self.caller, self.pull.topic, &found.body)?;
        }
        if found.skips_purged() {
            Box::pin(self.stay_unless_gone(&mut found)).await;
        }
        Ok(Step::Found(found))
    }

    /// Waits until the quotas allow what was found. Returns whether that took any time.
    async fn await_turn(&mut self, found: &Found, deadline: Instant) -> Result<bool, Error> {
        let Some(allowance) = self.allowance.as_mut().filter(|_| !found.chosen.is_empty()) else {
            return Ok(false);
        };
        let expected = Amount::new(
            found.chosen.len().min(self.pull.messages_max),
            found.bytes(),
        );
        Box::pin(allowance.await_turn(expected, deadline, self.context, &self.parts.long_poll))
            .await
    }

    async fn look(&self, target: &Target<'_>) -> Result<Found, Error> {
        let selection = &target.filter.selection;
        let range = Range {
            queue: target.queue,
            filter: selection.hashes(),
            offset: self.pull.offset,
            messages_max: selection.at_a_time(self.pull.messages_max),
            bytes_max: self.pull.bytes_max,
        };
        self.parts.reader.look_at(range).await
    }

    /// Commits the offset sent along with the pull.
    fn commit(&self) {
        if let Some(offset) = self.pull.commit {
            let commit = Commit {
                group: self.pull.group,
                topic: self.pull.topic,
                queue_id: self.queue_id(),
                offset,
                mode: CommitMode::Max,
            };
            self.parts.commits.add(&self.parts.node, &commit);
        }
    }

    /// Returns the id of the queue, which is not negative once the pull has a [`Target`].
    fn queue_id(&self) -> u32 {
        self.pull.queue_id.unsigned_abs()
    }

    /// Looks again whenever a message arrives, until there is a result or the time is up.
    async fn wait(&self, target: &Target<'_>) -> Result<Found, Error> {
        let (node, long_poll, context) = (&self.parts.node, &self.parts.long_poll, self.context);
        let deadline = Instant::now() + self.suspend;
        let _parked = self.parts.reader.parked();
        loop {
            // Parked before the look, so that a message arriving in between wakes it.
            let mut ticket = long_poll.park(target.queue, target.filter.selection.hashes());
            let found = self.look(target).await?;
            let left = deadline.saturating_duration_since(Instant::now());
            let is_gone = context.channel.is_none() || context.is_abandoned();
            let stops = long_poll.is_closed()
                || context.is_leaving()
                || self.pending_move().is_some()
                || target.is_deleted(node, &self.pull)
                || target.filter.has_changed(self.parts, &self.pull);
            if !found.may_wait(node, self.pull.offset) || left.is_zero() || is_gone || stops {
                return Ok(found);
            }
            // Any of these is a reason to look again.
            let is_woken = tokio::select! {
                biased;
                () = ticket.woken() => true,
                () = context.leaving() => false,
                () = sleep(left.min(RECHECK_INTERVAL)) => false,
            };
            drop(ticket);
            if is_woken {
                // The message has arrived, so this look needs no ticket.
                let found = self.look(target).await?;
                if !found.may_wait(node, self.pull.offset) {
                    return Ok(found);
                }
            }
        }
    }

    fn answer(&self, target: &Target<'_>, found: Found) -> Pulled<F::Answer> {
        Pulled::Here(PullResult {
            outcome: match found.status.outcome(self.pull.offset) {
                Outcome::AtEnd if self.sends_back() => Outcome::PullAgain,
                outcome => outcome,
            },
            suggested_broker: self.suggested_broker(target, &found),
            status: found.status,
            next: found.next,
            min: found.min,
            max: found.max,
            topic_sys_flag: target.topic_sys_flag,
            group_sys_flag: target.group.group_sys_flag,
            records: found.body,
        })
    }

    /// Returns the id of the broker to pull from next. Consumers far behind may be sent to a replica.
    fn suggested_broker(&self, target: &Target<'_>, found: &Found) -> i64 {
        let node = &self.parts.node;
        let config = node.config();
        if self.at_slave && node.has_lost_master() {
            return i64::try_from(config.ha.broker_id).unwrap_or(0);
        }
        if !config.slave_read_enable {
            return 0;
        }
        let end = node.machine.log().max_physical();
        let behind = end.saturating_sub(found.last_physical_offset);
        let in_memory = match config.enable_dledger_commit_log {
            true => config.log.tail_bytes,
            false => self.memory_bytes / 100 * u64::from(config.ha.in_memory_ratio),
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
    fn sends_back(&self) -> bool {
        let (node, waits) = (&self.parts.node, self.pull.wait.is_some());
        waits && self.at_slave && !node.is_serving() && !node.has_lost_master()
    }

    /// Forwards a pull that this replica cannot answer to the leader. Returns `None` on the leader itself, for a pull
    /// that was already forwarded, and when there is no leader.
    async fn ask_leader(&self) -> Option<Pulled<F::Answer>> {
        if self.parts.node.is_serving() || self.context.channel.is_none() {
            return None;
        }
        let filters = ForwardedFilters::of(self.parts, &self.pull, self.context);
        let subscription = match self.pull.filter {
            FilterSource::Expression { .. } | FilterSource::Untyped { .. } => None,
            FilterSource::Subscription { .. } => filters.as_ref().map(|all| all.newest().clone()),
        };
        let referral = Referral {
            subscription,
            commits_offsets: self.commits_offsets(),
            filters,
        };
        let answer = Box::pin(self.leader.forward(referral)).await;
        answer.map(Pulled::AtLeader)
    }
}

/// Drops retries that another group popped: `%RETRY%a_b` also holds those of topic `b` and group
/// `a`. A message that a consumer sent back names its topic and is kept.
pub(crate) fn leave_popped(group: &str, topic: &str, found: &mut Found, most: usize) {
    if name::group_of_retry_topic(topic) != Some(group) {
        return;
    }
    let is_own = |view: &MessageView<'_>| {
        let popped_by = view.property(PROPERTY_ORIGIN_GROUP);
        popped_by.is_none_or(|popper| popper == group)
            || view.property(PROPERTY_RETRY_TOPIC).is_some()
    };
    if !views(&found.body).flatten().all(|view| is_own(&view)) {
        found.keep(is_own, most);
    }
}
