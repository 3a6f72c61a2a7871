//! Drains a broker: takes its broker name out of service without interrupting clients.
//!
//! ```text
//! ┌ Announced ───────────────────┐  ┌ Closed ───────────────────┐  ┌ drained ───────────────────┐
//! │ name servers show no topic   │  │ new messages are refused; │  │ the leader finds nothing   │
//! │ of it as writable; what is   │─►│ retries, delayed messages │─►│ that a consumer still has  │
//! │ sent by older routes is taken│  │ and transactions go on    │  │ to do, and says so         │
//! └──────────────────────────────┘  └───────────────────────────┘  └────────────────────────────┘
//! ```
//!
//! The first two steps are in the log, so they survive restarts and failovers. The third is checked
//! repeatedly, because an offset reset, for example, gives consumers new work. The leader measures the times,
//! and a new leader starts over.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use raftmq_groups::{
    clients::session::{ConsumerGroup, Sessions},
    offsets::starts::Starts,
};
use raftmq_node::{
    Node,
    access::{Action, Authorized, Operation, Permission},
    error::{Cause, Error},
    names::layout,
};
use raftmq_produce::{
    dead_letters,
    timers::{Upcoming, schedule},
};
use raftmq_remoting::{body::TopicConfig, name};
use raftmq_replica::{lag, machine::Machine};
use raftmq_state::{Command, Drain, QueueState, retention::Retention};
use tokio::{
    spawn,
    sync::{Mutex, watch},
    task::JoinError,
    time::{Instant, sleep},
};

use super::MembershipService;
use crate::retention::unclaimed_topics;

/// Shortest interval between checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The interval as a multiple of the duration of a check, which is long with very many consumer groups.
const CHECK_INTERVAL_FACTOR: u32 = 10;
/// Time between refusing new messages and counting the remaining ones. Messages accepted before have an
/// outcome after 2.9 s at most.
const SETTLE_TIME: Duration = Duration::from_secs(5);
/// Time after which a new leader knows all consumers. Those that have not committed an offset yet are known
/// only by their heartbeats, which come every 30 s.
const HEARTBEATS_TIME: Duration = Duration::from_secs(45);
/// Maximum number of lagging consumer groups named in the status.
const NAMED_MAX: usize = 5;

/// Takes the broker name out of service, or back into service. Does nothing if it is already in that state.
#[derive(Debug)]
pub struct SetDrain {
    /// Time for producers to learn of the drain; `None` ends the drain.
    pub notice: Option<Duration>,
}

impl Operation for SetDrain {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        [Permission::cluster(Action::Update)]
    }
}

/// Asks for the progress of the drain.
#[derive(Debug)]
pub struct GetDrain;

impl Operation for GetDrain {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        [Permission::cluster(Action::Get)]
    }
}

/// Progress of draining a broker name.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DrainStatus {
    /// Whether new messages are refused.
    pub closed: bool,
    /// Whether consumers have finished. Only the leader knows.
    pub drained: bool,
    /// What the leader waits for, in words without numbers.
    pub waits_for: Vec<String>,
}

/// This node's view of the drain.
#[derive(Debug, Default)]
pub(super) struct DrainKeeper {
    status: watch::Sender<Option<DrainStatus>>,
    /// Held while the current step is read and the next one is applied.
    change: Mutex<()>,
}

impl MembershipService {
    /// Returns when the change is committed; the change goes on if the caller is cancelled.
    pub async fn set_drain(&self, request: Authorized<'_, SetDrain>) -> Result<(), Error> {
        // The state of a deposed leader may say wrongly that there is nothing to do.
        self.node.confirm_leader().await?;
        set(&self.node, &self.drain, request.notice).await
    }

    /// Returns the newest status, or `None` if the broker name is in service.
    pub fn drain(&self, _: Authorized<'_, GetDrain>) -> Option<DrainStatus> {
        self.drain.status.borrow().clone()
    }

    /// Returns a receiver that is notified of every change of the status, which the name servers must hear of.
    pub fn drain_changes(&self) -> watch::Receiver<Option<DrainStatus>> {
        self.drain.status.subscribe()
    }
}

async fn set(
    node: &Arc<Node>,
    keeper: &Arc<DrainKeeper>,
    notice: Option<Duration>,
) -> Result<(), Error> {
    let (node, keeper) = (Arc::clone(node), Arc::clone(keeper));
    let change = spawn(async move {
        let _one = keeper.change.lock().await;
        let present = node.machine.state().drain();
        if present.is_some() == notice.is_some() {
            return Ok(());
        }
        let next = notice.map(|notice| Drain::Announced {
            notice_ms: u64::try_from(notice.as_millis()).unwrap_or(u64::MAX),
        });
        tracing::info!(
            is_draining = next.is_some(),
            notice_ms = notice.map(|notice| notice.as_millis()),
            "drain"
        );
        node.propose(Command::put_drain(next)).await.map(drop)
    });
    let failed = |error: JoinError| Error::new(Cause::Internal, format!("drain: {error}"));
    change.await.map_err(failed)?
}

/// Refuses new messages from now on, unless the drain was cancelled in the meantime.
async fn close(node: &Node, keeper: &DrainKeeper) {
    let _one = keeper.change.lock().await;
    let present = node.machine.state().drain();
    if !matches!(present, Some(Drain::Announced { .. })) {
        return;
    }
    match node.propose(Command::put_drain(Some(Drain::Closed))).await {
        Ok(_) => tracing::info!("drain: new messages are refused"),
        // The next check tries again.
        Err(error) => tracing::warn!(remark = error.text, "drain: failed to refuse new messages"),
    }
}

/// Where to find what consumers still have to finish.
#[derive(Clone, Debug)]
pub(super) struct Backlog {
    pub node: Arc<Node>,
    pub sessions: Arc<Sessions>,
    pub timers: Arc<Upcoming>,
    pub starts: Arc<Starts>,
}

/// A value, and since when it has been the same.
struct Lasting<T>(Option<(T, Instant)>);

impl<T: PartialEq> Lasting<T> {
    /// Records `now`, and returns how long it has been the same.
    fn note(&mut self, now: T) -> Duration {
        match &self.0 {
            Some((before, since)) if *before == now => since.elapsed(),
            _ => {
                self.0 = Some((now, Instant::now()));
                Duration::ZERO
            }
        }
    }
}

/// Advances the drain from step to step for as long as the process runs.
pub(super) async fn run(keeper: Arc<DrainKeeper>, backlog: Backlog) {
    let node = &backlog.node;
    let (mut steps, mut terms) = (Lasting(None), Lasting(None));
    loop {
        let begun = Instant::now();
        let (step, term) = (node.machine.state().drain(), node.serving_term());
        let (in_step, in_term) = (steps.note((step, term)), terms.note(term));
        let status = match (step, term) {
            (None, _) => None,
            (Some(step), None) => Some(DrainStatus {
                closed: step == Drain::Closed,
                ..DrainStatus::default()
            }),
            (Some(step), Some(_)) => Some(look(&keeper, &backlog, step, in_step, in_term).await),
        };
        keeper.status.send_if_modified(|shown| {
            let is_news = *shown != status;
            *shown = status;
            is_news
        });
        sleep(
            node.until_tick(CHECK_INTERVAL)
                .max(begun.elapsed() * CHECK_INTERVAL_FACTOR),
        )
        .await;
    }
}

/// Returns the status as the leader sees it. It has been in `step` for `in_step`, and has led for `in_term`.
async fn look(
    keeper: &DrainKeeper,
    backlog: &Backlog,
    step: Drain,
    in_step: Duration,
    in_term: Duration,
) -> DrainStatus {
    let closed = step == Drain::Closed;
    let waits_for = |what: &str| DrainStatus {
        closed,
        drained: false,
        waits_for: vec![what.to_owned()],
    };
    match step {
        Drain::Announced { notice_ms } => {
            if in_step >= Duration::from_millis(notice_ms) {
                close(&backlog.node, keeper).await;
            }
            waits_for("producers to send elsewhere")
        }
        Drain::Closed if in_step < SETTLE_TIME => waits_for("the last messages to be stored"),
        Drain::Closed => {
            // Before the count, which must include what they have told.
            let unheard = backlog.starts.unheard_within(in_step);
            let unheard = unheard
                .iter()
                .map(|who| format!("{who} to tell which groups consume"));
            let reader = backlog.clone();
            match backlog.node.cold_reads.run(move || left(&reader)).await {
                Ok(mut left) => {
                    left.extend(unheard);
                    if !backlog.starts.tell_emptied(left.is_empty()) && left.is_empty() {
                        left.push(
                            "the other broker names to learn that nothing is left".to_owned(),
                        );
                    }
                    of_closed(left, in_term)
                }
                Err(error) => {
                    tracing::warn!(%error, "drain: failed to check what is left");
                    waits_for("the disk to answer")
                }
            }
        }
    }
}

/// Returns the status of a leader that refuses new messages and has found `left` unfinished.
fn of_closed(mut left: Vec<String>, in_term: Duration) -> DrainStatus {
    if left.is_empty() && in_term < HEARTBEATS_TIME {
        left.push("heartbeats of consumers".to_owned());
    }
    DrainStatus {
        closed: true,
        drained: left.is_empty(),
        waits_for: left,
    }
}

/// Lists what consumers still have to finish. Without numbers, so that the status changes only when the list
/// does.
fn left(backlog: &Backlog) -> Vec<String> {
    let mut left = Vec::new();
    // Before and after the groups, since a message may become a dead letter or stop being one meanwhile.
    let mut dead = BTreeSet::from_iter(unread_dead_letters(&backlog.node.machine));
    // Before the state is locked: the timers read it under their own lock.
    let has_timers = backlog.timers.count() != Some(0);
    let groups: Vec<String> = {
        let state = backlog.node.machine.state();
        for (is_left, what) in [
            (
                state.half_messages.count() > 0,
                "open transactions (`raftmq transaction list --all` shows them)",
            ),
            (schedule::waiting_messages(&state) > 0, "delayed messages"),
            (has_timers, "timer messages"),
            (state.pops.count() > 0, "popped messages"),
        ] {
            left.extend(is_left.then(|| what.to_owned()));
        }
        left.extend(layout::drain_waits(
            &state,
            &backlog.node.config().broker_name,
            NAMED_MAX,
        ));
        lag::groups(&state)
    };
    let behind = groups.into_iter().filter_map(|group| {
        if let Some(topic) = topic_behind(backlog, &group) {
            return Some(format!("consumer group {group} in topic {topic}"));
        }
        let machine = &backlog.node.machine;
        let parent = lag::parent_of(&machine.state(), &group)?.to_owned();
        let is_read = lag::unread_lite_topics(machine, &group, &parent).is_empty();
        (!is_read).then(|| {
            format!("the lite topics of {parent} that nobody has read, for consumer group {group}")
        })
    });
    left.extend(behind.take(NAMED_MAX));
    if backlog.node.config().drain_waits_for_dead_letters {
        dead.extend(unread_dead_letters(&backlog.node.machine));
        left.extend(dead.into_iter().take(NAMED_MAX).map(|topic| {
            format!(
                "the dead letters in {topic} to be consumed or deleted (drainWaitsForDeadLetters=false leaves them behind)"
            )
        }));
    }
    let kept = kept_topics(&backlog.node);
    left.extend(kept.iter().take(NAMED_MAX).map(|topic| {
        format!("the messages that the retention of {topic} keeps to expire or be purged")
    }));
    let unclaimed = unclaimed_topics(&backlog.node)
        .into_iter()
        .filter(|topic| !kept.contains(topic));
    left.extend(unclaimed.take(NAMED_MAX).map(|topic| {
        format!("the messages of {topic}, which no consumer group has begun to read, to be consumed, expire or be purged")
    }));
    left
}

/// Returns the topics that have messages, and a `retention.time` that is longer than the broker's.
fn kept_topics(node: &Node) -> Vec<String> {
    let usual_ms = Some(node.config().retention.reserved_ms());
    let mut topics = {
        let state = node.machine.state();
        let is_kept = |config: &TopicConfig| Retention::of(&config.attributes).time_ms > usual_ms;
        Vec::from_iter(
            state
                .topics
                .iter()
                .filter(|topic| is_kept(&topic.config))
                .cloned(),
        )
    };
    let has_messages = |queue: &QueueState| matches!(node.machine.index().bounds(queue.number), (min, max) if min < max);
    topics.retain(|topic| topic.queues.iter().any(has_messages));
    topics
        .into_iter()
        .map(|topic| topic.config.topic_name)
        .collect()
}

/// Returns the dead-letter topics with messages that no group has consumed.
fn unread_dead_letters(machine: &Machine) -> impl Iterator<Item = String> {
    let state = machine.state();
    let names = state
        .topics
        .after(name::DLQ_PREFIX)
        .map(|topic| &topic.config.topic_name);
    let topics: Vec<(String, Vec<u32>, Vec<String>)> = names
        .take_while(|topic| name::is_dlq_topic(topic))
        .map(|topic| {
            let queues = state
                .topic(topic)
                .into_iter()
                .flat_map(|topic| &topic.queues);
            let readers = state.offsets.groups_of_topic(topic).map(str::to_owned);
            (
                topic.clone(),
                queues.map(|queue| queue.number).collect(),
                readers.collect(),
            )
        })
        .collect();
    let unread = topics.into_iter().filter(|(topic, queues, readers)| {
        let is_empty =
            |queue: &u32| matches!(machine.index().bounds(*queue), (min, max) if min >= max);
        let has_read = |group: &String| {
            let queues = lag::queues_of(machine, group, topic);
            queues.iter().all(|queue| queue.messages(machine) == 0)
        };
        // A redrive or the removal of a lane leaves the originals behind, and the drain waits for the copies.
        let is_moved = |group| dead_letters::waiting(machine, group) == 0;
        !queues.iter().all(is_empty)
            && !readers.iter().any(has_read)
            && !topic.strip_prefix(name::DLQ_PREFIX).is_some_and(is_moved)
    });
    unread.map(|(topic, ..)| topic)
}

/// Returns a topic that a consumer group has not fully consumed. A queue without a committed offset counts as
/// unconsumed if the group has consumed the topic under any broker name, if its members subscribe to the topic,
/// or if it is the group's retry topic.
fn topic_behind(backlog: &Backlog, group: &str) -> Option<String> {
    let machine = &backlog.node.machine;
    let known = lag::topics_of(machine, group).into_iter();
    let members = backlog.sessions.consumer_group(group);
    let members = members.filter(ConsumerGroup::commits_offsets);
    let subscribed = members
        .into_iter()
        .flat_map(|members| members.subscriptions);
    let subscribed = subscribed.map(|(topic, _)| topic);
    known.chain(subscribed).find(|topic| {
        let queues = lag::queues_of(machine, group, topic);
        queues.iter().any(|queue| queue.messages(machine) > 0)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_leader_says_that_nothing_is_left_only_when_consumers_have_had_time_for_a_heartbeat() {
        let left = |what: &[&str], in_term| {
            let what = what.iter().map(|what| (*what).to_owned());
            of_closed(what.collect(), in_term)
        };
        let begun = left(&[], HEARTBEATS_TIME - Duration::from_millis(1));
        assert_eq!(
            (begun.drained, &*begun.waits_for),
            (false, &["heartbeats of consumers".to_owned()][..])
        );
        assert!(left(&[], HEARTBEATS_TIME).drained);
        // Groups known to be behind are named at once.
        let behind = left(&["delayed messages"], Duration::ZERO);
        assert_eq!(behind.waits_for, ["delayed messages"]);
        assert!(!behind.drained && !left(&["x"], HEARTBEATS_TIME).drained);
    }

    #[tokio::test(start_paused = true)]
    async fn what_changes_begins_anew() {
        let mut terms = Lasting(None);
        assert_eq!(terms.note(Some(1)), Duration::ZERO);
        sleep(Duration::from_secs(9)).await;
        assert!(terms.note(Some(1)) >= Duration::from_secs(9));
        assert_eq!(terms.note(Some(2)), Duration::ZERO);
        assert_eq!(terms.note(None), Duration::ZERO);
    }
}
