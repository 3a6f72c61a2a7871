//! The leader's look at all consumer groups: which have lost messages, cannot get some, fall behind, or give messages up.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use raftmq_groups::clients::session::Sessions;
use raftmq_node::{
    Node,
    leadership::purged,
    local::losses::{Gap, REPORTED_MS},
};
use raftmq_produce::dead_letters::Redriven;
use raftmq_remoting::name;
use raftmq_replica::{lag, machine::Machine};
use raftmq_telemetry::health::{Cause, GroupTrouble};

use super::names::Lag;

/// How long a dead letter counts as new. Unit: ms.
const DEAD_LETTER_NEW_MS: u64 = 900_000;
/// How long the count of a loss is kept after the group has read on. Unit: ms.
const LOSS_KEPT_MS: u64 = 7 * 86_400_000;
/// Most troubles of one cause that are reported.
const TROUBLES_MAX: usize = 200;
/// Most consumers that a trouble names.
pub(super) const CONSUMERS_MAX: usize = 4;

/// A group and a topic.
type Reader = (String, String);

/// What one look has found.
#[derive(Debug, Default)]
struct Found {
    troubles: Vec<GroupTrouble>,
    readers: BTreeSet<Reader>,
    lags: Vec<(String, String, u64)>,
    /// What this log lacks of the messages that are owed, each with its queue id.
    gaps: BTreeMap<Reader, Vec<(u32, Gap)>>,
    firsts: Firsts,
}

/// By group and number of a queue in which it has no offset, the first message that it is owed.
type Firsts = BTreeMap<(String, u32), u64>;

/// What a leader remembers from one look to the next.
#[derive(Debug, Default)]
pub(super) struct GroupWatch {
    firsts: Arc<Firsts>,
    /// Each group with a topic in which it is behind, and its lag there.
    pub lags: Vec<(String, String, u64)>,
}

impl GroupWatch {
    /// Counts the losses, and returns the troubles; `None` if the disk is too busy.
    pub(super) async fn look(
        &mut self,
        node: &Arc<Node>,
        sessions: &Arc<Sessions>,
    ) -> Option<Vec<GroupTrouble>> {
        let sessions = Arc::clone(sessions);
        let (reader, firsts) = (Arc::clone(node), Arc::clone(&self.firsts));
        let known = node.all_losses();
        let has_groups = !lag::groups(&node.machine.state()).is_empty();
        let mut found = match has_groups {
            true => node
                .cold_reads
                .run(move || read(&reader, &sessions, &firsts))
                .await
                .ok()?,
            false => Found::default(),
        };
        self.firsts = Arc::new(std::mem::take(&mut found.firsts));
        self.lags = std::mem::take(&mut found.lags);
        for ((group, topic), gaps) in &found.gaps {
            count(node, (group, topic), gaps).await;
        }
        node.store_losses().await;
        let now_ms = node.clock.now_ms();
        for (group, topic, loss) in known {
            let reader = (group, topic);
            let is_over = now_ms.saturating_sub(loss.last_ms) > LOSS_KEPT_MS
                && !found.gaps.contains_key(&reader);
            if is_over || !found.readers.contains(&reader) {
                node.forget_loss((&reader.0, &reader.1), &loss).await;
            }
        }
        for (group, topic, loss) in node.all_losses() {
            let age_ms = now_ms.saturating_sub(loss.last_ms);
            if age_ms <= REPORTED_MS && !name::is_system_group(&group) {
                let mut trouble = GroupTrouble::new(
                    Cause::MessagesLost,
                    (&group, &topic),
                    loss.recent,
                    age_ms / 1_000,
                );
                trouble.is_estimate = node.machine.state().shares_topics(&group);
                found.troubles.push(trouble);
            }
        }
        Some(largest(found.troubles))
    }
}

pub(super) fn largest(mut troubles: Vec<GroupTrouble>) -> Vec<GroupTrouble> {
    troubles.sort_by_key(|trouble| Reverse(trouble.messages));
    let mut counts: BTreeMap<String, usize> = BTreeMap::new();
    troubles.retain(|trouble| {
        let count = counts.entry(trouble.reason.clone()).or_default();
        *count += 1;
        *count <= TROUBLES_MAX
    });
    troubles
}

/// Counts the part of the gaps that no other voter can fill.
async fn count(node: &Arc<Node>, (group, topic): (&str, &str), gaps: &[(u32, Gap)]) {
    let (known, mut lost) = (node.loss(group, topic).unwrap_or_default(), Vec::new());
    for (queue_id, gap) in gaps.iter().filter(|(_, gap)| known.uncounted(*gap) > 0) {
        if let Some(gone) = purged::gone_for_consumers(node, topic, *queue_id).await {
            let below = gap.below.min(gone);
            lost.push(Gap { below, ..*gap });
        }
    }
    if !lost.is_empty() {
        node.count_loss((group, topic), &lost).await;
    }
}

/// Whether a group exists, and may not consume.
pub(super) fn is_paused(node: &Node, group: &str) -> bool {
    let state = node.machine.state();
    state.group(group).is_some_and(|one| !one.consume_enable)
}

/// May read the disk.
fn read(node: &Node, sessions: &Sessions, firsts: &Firsts) -> Found {
    let (machine, now_ms, mut found) = (&*node.machine, node.clock.now_ms(), Found::default());
    let age_max_ms = u64::from(node.config().health_lag_seconds) * 1_000;
    let groups = lag::groups(&machine.state());
    for group in groups {
        for topic in lag::topics_of(machine, &group) {
            let queues = lag::queues_of(machine, &group, &topic);
            let Lag { messages, since_ms } = Lag::of(machine, &queues);
            let age_ms = since_ms.map_or(0, |since| now_ms.saturating_sub(since));
            if age_max_ms > 0 && age_ms > age_max_ms {
                let mut trouble = GroupTrouble::new(
                    Cause::ConsumerLagGrowing,
                    (&group, &topic),
                    messages,
                    age_ms / 1_000,
                );
                trouble.paused = is_paused(node, &group);
                trouble.is_estimate = machine.state().shares_topics(&group);
                let has_oldest = |queue_id: u32| {
                    let queue = queues.get(queue_id as usize).map(std::slice::from_ref);
                    queue.is_some_and(|queue| Lag::of(machine, queue).since_ms == since_ms)
                };
                let consumers = sessions.queue_consumers(&group, &topic).into_iter();
                let stuck = consumers.filter(|(queue_id, _)| has_oldest(*queue_id));
                trouble.consumers = stuck.map(|(_, id)| id).take(CONSUMERS_MAX).collect();
                found.troubles.push(trouble);
            }
            if messages > 0 {
                found.lags.push((group.clone(), topic.clone(), messages));
            }
            // Lite topics are in no route, and they expire on purpose.
            let is_lite = lag::parent_of(&machine.state(), &group) == Some(&topic);
            let hidden = queues.iter().filter(|queue| !queue.is_readable && !is_lite);
            let hidden: u64 = hidden.map(|queue| queue.messages(machine)).sum();
            if hidden > 0 {
                let trouble = GroupTrouble::new(Cause::MessagesHidden, (&group, &topic), hidden, 0);
                found.troubles.push(trouble);
            }
            let reader = (group.clone(), topic);
            if !is_lite {
                found.note_gaps(machine, &reader, &queues, firsts);
            }
            found.readers.insert(reader);
        }
        found.troubles.extend(dead_letters(machine, &group, now_ms));
    }
    found
}

impl Found {
    fn note_gaps(
        &mut self,
        machine: &Machine,
        reader: &Reader,
        queues: &[lag::QueueLag],
        firsts: &Firsts,
    ) {
        let (group, topic) = reader;
        for (queue_id, queue) in (0..).zip(queues) {
            if queue.committed.is_some_and(|offset| offset >= queue.end) {
                continue;
            }
            let below = machine.index().bounds(queue.number).0;
            // Popped messages lie before the stored offset, and their loss is counted when they are due again.
            let stored = machine.state().consumer_offset(group, topic, queue_id);
            let from = stored.unwrap_or_else(|| {
                let key = (group.clone(), queue.number);
                let first = firsts.get(&key).copied().unwrap_or(below);
                self.firsts.insert(key, first);
                first.max(queue.committed.unwrap_or(0))
            });
            if from < below {
                let gap = Gap {
                    queue: queue.number,
                    from,
                    below,
                };
                self.gaps
                    .entry(reader.clone())
                    .or_default()
                    .push((queue_id, gap));
            }
        }
    }
}

/// Returns the dead letters of a group that were not redriven, if one of them is new.
fn dead_letters(machine: &Machine, group: &str, now_ms: u64) -> Option<GroupTrouble> {
    let queues = Redriven::of_topic(&machine.state(), &name::dlq_topic(group));
    let (mut open, mut newest_ms) = (0, 0);
    for redriven in queues.values() {
        let (min, end) = machine.index().bounds(redriven.number);
        let Some(last) = redriven.gaps(min..end).pop() else {
            continue;
        };
        open += redriven.count_others(min..end);
        let units = machine
            .index()
            .read(redriven.number, last.end - 1, 1)
            .unwrap_or_default();
        newest_ms = units
            .iter()
            .map(|unit| unit.store_timestamp_ms)
            .fold(newest_ms, u64::max);
    }
    let age_ms = now_ms.saturating_sub(newest_ms);
    (open > 0 && age_ms <= DEAD_LETTER_NEW_MS)
        .then(|| GroupTrouble::new(Cause::DeadLetters, (group, ""), open, age_ms / 1_000))
}
