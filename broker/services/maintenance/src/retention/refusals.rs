//! Lets the leader refuse the sends that feed a backlog which would fill the disks, and warn of that long before.
//!
//! Each round surveys the backlogs, has `backlog.rs` decide, and publishes the result in the node.

use std::{sync::Arc, time::Duration};

use raftmq_node::{
    Node,
    error::Error,
    local::{backlogs::Outlook, findings::Finding},
};
use raftmq_produce::timers::Upcoming;
use raftmq_remoting::name::{
    DLQ_PREFIX, SCHEDULE_TOPIC, TIMER_TOPIC, is_dlq_topic, is_retry_topic, retry_topic,
};
use raftmq_replica::{lag, machine::Machine};
use raftmq_store::StoreError;
use raftmq_telemetry::health::{BacklogKind, BacklogTrouble};
use tokio::time::{Instant, sleep};

use super::{
    backlog::{LogSize, Verdict},
    expiry::Expiry,
    off_thread,
    plan::Planner,
    voter_disks::{room_of_quorum, rooms_at_watermark},
};

const TICK: Duration = Duration::from_secs(1);
/// Interval between two rounds while the log does not grow by a hundredth of the room, and nothing is refused.
const SLOW_INTERVAL: Duration = Duration::from_secs(10);
/// The pause after a survey lasts at least this many times as long as that.
const REST_FACTOR: u32 = 10;
/// Most backlogs that are reported.
const TROUBLES_MAX: usize = 200;

/// Runs for as long as the process does.
pub(super) async fn run(node: Arc<Node>, timers: Arc<Upcoming>) {
    loop {
        node.until_serving().await;
        lead(&node, &timers).await;
        publish(&node, Outlook::default(), false);
        sleep(node.until_tick(TICK)).await;
    }
}

async fn lead(node: &Arc<Node>, timers: &Arc<Upcoming>) {
    let log = node.machine.log();
    let (mut due_at, mut due_end, mut seen_end) = (Instant::now(), 0, 0);
    while node.is_serving() {
        let (end, mut rest) = (log.max_physical(), Duration::ZERO);
        // An idle group does not ask its members.
        let is_idle = end == seen_end && node.backlogs.outlook.load().troubles.is_empty();
        let is_due = !is_idle && (Instant::now() >= due_at || end >= due_end);
        if is_due || node.findings.has(Finding::TopicsRefused) {
            match round(node, timers).await {
                Ok(Some((size, took))) => {
                    rest = took * REST_FACTOR;
                    due_at = Instant::now() + SLOW_INTERVAL.max(rest * REST_FACTOR);
                    (seen_end, due_end) = (end, end + size.room / 100);
                }
                Ok(None) => {}
                Err(error) => {
                    tracing::warn!(%error, "failed to add up the backlogs");
                    rest = SLOW_INTERVAL;
                }
            }
        }
        sleep(rest + node.until_tick(TICK)).await;
    }
}

/// Returns what it has measured, and how long the survey took. Changes nothing while no quorum tells its room.
async fn round(
    node: &Arc<Node>,
    timers: &Arc<Upcoming>,
) -> Result<Option<(LogSize, Duration)>, Error> {
    let voters = Vec::from_iter(node.consensus.members().0.iter().map(|voter| voter.id));
    let rooms = rooms_at_watermark(node, voters).await?;
    // A silent voter may return with any volume.
    let room = room_of_quorum(rooms.values().map(|room| room.unwrap_or(u64::MAX)));
    if room == u64::MAX {
        return Ok(None);
    }
    let log = node.machine.log();
    let (end, began) = (log.max_physical(), Instant::now());
    let size = LogSize {
        room,
        bytes: end.saturating_sub(log.min_physical()),
        end,
    };
    let (mut outlook, mut is_urgent) = (Outlook::default(), false);
    if size.may_matter() {
        let (expiry, timers) = (Expiry::of(node).await?, Arc::clone(timers));
        (outlook, is_urgent) = off_thread(move || survey(&expiry, &timers, size)).await?;
    }
    publish(node, outlook, is_urgent);
    Ok(Some((size, began.elapsed())))
}

/// Also returns whether some backlog has used half of its time. May wait for the disk.
fn survey(
    expiry: &Expiry,
    timers: &Upcoming,
    size: LogSize,
) -> Result<(Outlook, bool), StoreError> {
    let backlogs = Planner::new(expiry, timers)?.backlogs()?;
    let (mut outlook, mut is_urgent) = (Outlook::default(), false);
    for (backlog, verdict) in backlogs.verdicts(size) {
        let left_ms = match verdict {
            Verdict::Refused => 0,
            Verdict::Warned { left_ms } => left_ms.max(1),
        };
        is_urgent |= left_ms <= backlog.age_ms;
        let trouble = BacklogTrouble {
            kind: backlog.holder.kind,
            group: backlog
                .holder
                .group
                .as_deref()
                .unwrap_or_default()
                .to_owned(),
            topic: backlog.topic.clone(),
            bytes: backlog.bytes,
            seconds_left: left_ms.div_ceil(1_000),
        };
        if verdict == Verdict::Refused {
            for topic in feeding(&expiry.node.machine, &trouble) {
                outlook
                    .refused
                    .entry(topic)
                    .or_insert_with(|| trouble.clone());
            }
        }
        outlook.troubles.push(trouble);
    }
    outlook.troubles.sort_by_key(|trouble| trouble.seconds_left);
    outlook.troubles.truncate(TROUBLES_MAX);
    Ok((outlook, is_urgent))
}

/// Returns the topics whose sends make a backlog grow.
fn feeding(machine: &Machine, trouble: &BacklogTrouble) -> Vec<String> {
    let failing = match (trouble.kind, trouble.topic.strip_prefix(DLQ_PREFIX)) {
        (_, Some(group)) => Some(group),
        (BacklogKind::Retries, _) => Some(trouble.group.as_str()),
        _ => None,
    };
    let mut topics = match (failing, trouble.kind) {
        (Some(group), _) => lag::topics_of(machine, group),
        (_, BacklogKind::Delayed) => Vec::from([SCHEDULE_TOPIC, TIMER_TOPIC].map(str::to_owned)),
        _ => vec![trouble.topic.clone()],
    };
    // Only consumers send there.
    topics.retain(|topic| !is_retry_topic(topic) && !is_dlq_topic(topic));
    // Each failing group copies a topic's backlog into its retries or dead letters. Together they would leave no room to
    // deliver those.
    topics.extend(failing.map(retry_topic));
    topics
}

fn publish(node: &Node, outlook: Outlook, is_urgent: bool) {
    let before = node.backlogs.set_outlook(outlook);
    let now = node.backlogs.outlook.load();
    node.findings
        .set(Finding::TopicsRefused, !now.refused.is_empty());
    node.findings.set(Finding::UnreadAtRisk, is_urgent);
    for (topic, trouble) in &now.refused {
        if !before.refused.contains_key(topic) {
            let cause = trouble.cause();
            tracing::warn!(
                topic,
                cause,
                "sends are refused, because a backlog would fill the disk"
            );
        }
    }
}
