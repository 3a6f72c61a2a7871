//! Tells how much space a topic takes, who needs it, and what another retention would delete.

use std::{collections::BTreeMap, ops::Range, sync::Arc};

use raftmq_node::{
    Node,
    access::{Action, Authorized, Caller, Operation, Permission},
    error::{Cause, Error},
};
use raftmq_remoting::{
    body::{GroupLoss, Holder, TopicUsage},
    name::is_retry_topic,
};
use raftmq_state::{
    changed_attributes,
    retention::{RESERVE_TIME, Retention, TIME},
};
use raftmq_store::StoreError;

use super::{
    StorageService,
    cursors::GroupCursors,
    expiry::Expiry,
    floors,
    needs::TopicQueues,
    owed::{self, Readers},
    waiting,
};

/// Blocks of the consume queue that one request reads for their sizes, about 30 MB. The next one goes on from there.
const BLOCKS_MAX: usize = 512;
/// Most holders in an answer.
const HOLDERS_MAX: usize = 20;

/// Reads the usage of a topic under this broker name.
#[derive(Debug)]
pub struct GetUsage<'a> {
    pub topic: &'a str,
    /// Changes of its attributes to forecast: a key `-name` removes one.
    pub changes: BTreeMap<String, String>,
    /// Another change to forecast instead.
    pub removal: Option<Removal>,
}

/// A change that takes messages from consumers, other than a retention.
#[derive(Clone, Copy, Debug)]
pub enum Removal {
    Deletion,
    /// Only this many queues stay readable.
    ReadQueues(u32),
}

impl<'a> GetUsage<'a> {
    pub fn new(topic: &'a str, changes: BTreeMap<String, String>) -> Self {
        Self {
            topic,
            changes,
            removal: None,
        }
    }
}

impl Operation for GetUsage<'_> {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        [Permission::topic(Action::Get, self.topic)]
    }
}

impl StorageService {
    pub async fn usage(&self, request: Authorized<'_, GetUsage<'_>>) -> Result<TopicUsage, Error> {
        let (topic, expiry) = (request.topic, Expiry::of(&self.node).await?);
        let (topic_queues, mut attributes) = {
            let state = self.node.machine.state();
            let found = TopicQueues::of(&state, topic)
                .zip(state.topic(topic).map(|one| one.config.attributes.clone()));
            found.ok_or_else(|| {
                Error::new(
                    Cause::TopicNotFound,
                    format!("topic {topic} does not exist"),
                )
            })?
        };
        let mut named = |key| attributes.remove(key).map(|value| format!("{key}={value}"));
        let settings = (
            named(TIME).unwrap_or_default(),
            named(RESERVE_TIME).unwrap_or_default(),
        );
        let (mut usage, holders) = self
            .node
            .cold_reads
            .run(move || measure(&expiry, &topic_queues, settings))
            .await??;
        let may_see =
            |group: &Arc<str>| request.caller().may(Permission::group(Action::Get, group));
        let shown = holders
            .into_iter()
            .filter(|(group, holder)| holder.messages > 0 && group.as_ref().is_none_or(may_see));
        usage.holders.extend(shown.map(|(_, holder)| holder));
        usage
            .holders
            .sort_by_key(|holder| std::cmp::Reverse(holder.bytes));
        usage.holders.truncate(HOLDERS_MAX);
        usage.would_delete = would_delete(&self.node, topic, request.changes.clone()).await?;
        let (node, name, removal) = (Arc::clone(&self.node), topic.to_owned(), request.removal);
        let count = move || {
            let readers = Readers::of(&node.machine, &name);
            let losses = removal.map(|removal| match removal {
                Removal::Deletion => readers.all(),
                Removal::ReadQueues(count) => readers.beyond(count),
            });
            (readers.queues_needed(), losses)
        };
        let (needed, losses) = self.node.cold_reads.run(count).await?;
        usage.read_queues_needed = Some(needed);
        if matches!(removal, Some(Removal::Deletion)) && !is_retry_topic(topic) {
            let (node, timers, name) = (
                Arc::clone(&self.node),
                Arc::clone(&self.timers),
                topic.to_owned(),
            );
            let count = move || waiting::count_for(&node, &timers, &name);
            (usage.waiting, usage.waiting_unexamined) = self.node.cold_reads.run(count).await??;
        }
        usage.losses = Some(match losses {
            Some(losses) => owed::shown(request.caller(), losses),
            None if usage.would_delete == 0 => Vec::new(),
            None => losses_by(&self.node, request.caller(), topic, request.changes.clone()).await?,
        });
        Ok(usage)
    }

    /// Returns how many queues of a topic must be readable for the consumer groups to get all that they are owed.
    pub async fn read_queues_needed(
        &self,
        request: Authorized<'_, GetUsage<'_>>,
    ) -> Result<u32, Error> {
        queues_needed(&self.node, request.topic).await
    }
}

/// Like [`StorageService::read_queues_needed`], for the broker's own checks.
pub async fn queues_needed(node: &Arc<Node>, topic: &str) -> Result<u32, Error> {
    let (machine, topic) = (Arc::clone(&node.machine), topic.to_owned());
    let count = move || Readers::of(&machine, &topic).queues_needed();
    Ok(node.cold_reads.run(count).await?)
}

/// Each with its group, if it is one.
type Holders = Vec<(Option<Arc<str>>, Holder)>;

fn measure(
    expiry: &Expiry,
    topic_queues: &TopicQueues,
    (time, reserve): (String, String),
) -> Result<(TopicUsage, Holders), StoreError> {
    let machine = &expiry.node.machine;
    let cursors = GroupCursors::of_topics(&expiry.node, |topic| topic == topic_queues.topic)
        .with_passed(&expiry.node);
    let mut holders = BTreeMap::<String, (_, Holder)>::new();
    let mut blocks = BLOCKS_MAX;
    for need in topic_queues.needs(expiry, &cursors)? {
        let (queue, first) = (
            need.queue.number,
            machine.index().bounds(need.queue.number).0,
        );
        let mut size = |offsets: Range<u64>| {
            let offsets = offsets.start.max(first)..offsets.end;
            Ok::<_, StoreError>((
                offsets.end.saturating_sub(offsets.start),
                expiry
                    .node
                    .sizes
                    .estimate(machine.index(), queue, offsets, &mut blocks)?,
            ))
        };
        let mut held = Vec::from_iter(cursors.of(queue).iter().map(|cursor| {
            (
                format!("group {}", cursor.group),
                Some(Arc::clone(&cursor.group)),
                cursor.next.max(need.unexpired),
            )
        }));
        if need.queue.topic == topic_queues.topic {
            if let Some(age_ms) = topic_queues.retention.time_ms {
                held.push((time.clone(), None, expiry.first_younger(queue, age_ms)?));
            }
            let readers = (&need.queue, cursors.of(queue));
            let dead_letter = topic_queues.first_dead_letter(machine, readers, first..need.end);
            held.extend(dead_letter.map(|from| {
                (
                    "dead letters, until they are redriven".to_owned(),
                    None,
                    from,
                )
            }));
            if let Some(age_ms) = topic_queues.retention.at_least_ms {
                held.push((reserve.clone(), None, expiry.first_younger(queue, age_ms)?));
            } else if topic_queues.retention.time_ms.is_none()
                && topic_queues.is_untracked(&cursors, &need.queue)
            {
                held.push((
                    "any consumer, as no group commits offsets".to_owned(),
                    None,
                    need.unexpired,
                ));
            }
        }
        for (name, group, from) in held {
            let (messages, bytes) = size(need.from(from))?;
            let (_, holder) = holders
                .entry(name.clone())
                .or_insert_with(|| (group, Holder::default()));
            (holder.name, holder.messages, holder.bytes) =
                (name, holder.messages + messages, holder.bytes + bytes);
        }
    }
    let (left, mut usage) = (Left::of(expiry, topic_queues)?, TopicUsage::default());
    (usage.messages, usage.bytes) = (left.all, left.bytes);
    Ok((usage, holders.into_values().collect()))
}

/// Returns a topic with its present retention and with the changed one, if they differ.
fn before_and_after(
    node: &Node,
    topic: &str,
    changes: BTreeMap<String, String>,
) -> Option<(TopicQueues, TopicQueues)> {
    let state = node.machine.state();
    let now = TopicQueues::of(&state, topic)?;
    let present = state.topic(topic).map(|one| &one.config.attributes);
    let then = TopicQueues {
        retention: Retention::of(&changed_attributes(present, changes).ok()?),
        ..now.clone()
    };
    (then.retention != now.retention).then_some((now, then))
}

/// Returns what consumer groups would lose if the attributes of a topic were changed.
pub async fn losses_by(
    node: &Arc<Node>,
    caller: &Caller,
    topic: &str,
    changes: BTreeMap<String, String>,
) -> Result<Vec<GroupLoss>, Error> {
    let Some((_, then)) = before_and_after(node, topic, changes) else {
        return Ok(Vec::new());
    };
    let forecast = Expiry::forecast(node);
    let count = move || {
        let machine = &forecast.node.machine;
        let cursors = GroupCursors::of_topics(&forecast.node, |topic| topic == then.topic);
        // Without a `retention.time`, expired messages go with their segments.
        let expired = then.needs(&forecast, &cursors)?.into_iter();
        let mut firsts =
            BTreeMap::from_iter(expired.map(|need| (need.queue.number, need.unexpired)));
        for (queue, floor) in floors::due(&forecast, std::slice::from_ref(&then))? {
            let first = firsts.entry(queue.number).or_default();
            *first = floor.max(*first);
        }
        Ok::<_, StoreError>(Readers::of(machine, &then.topic).below(&firsts))
    };
    Ok(owed::shown(caller, node.cold_reads.run(count).await??))
}

/// Returns about how many messages would go that stay now, if the attributes of a topic were changed.
pub async fn would_delete(
    node: &Arc<Node>,
    topic: &str,
    changes: BTreeMap<String, String>,
) -> Result<u64, Error> {
    let Some((now, then)) = before_and_after(node, topic, changes) else {
        return Ok(0);
    };
    // What has expired by the group's time is lost anyway. What will have by this clock is at stake.
    let (believed, forecast) = (Expiry::of(node).await?, Expiry::forecast(node));
    let count = move || {
        let (now_left, then_left) = (Left::of(&believed, &now)?, Left::of(&forecast, &then)?);
        let (old, new) = (now.retention, then.retention);
        let is_lower = |new: Option<u64>, old: Option<u64>| {
            new.is_some() && old.is_none_or(|old| new < Some(old))
        };
        let mut deleted = 0;
        if new.time_ms.is_some()
            && (is_lower(new.time_ms, old.time_ms) || new.at_least_ms < old.at_least_ms)
        {
            // A floor also takes the expired messages that could still be read.
            deleted = then_left.all - then_left.unexpired;
        } else if life_ms(&forecast.node, new) < life_ms(&forecast.node, old) {
            deleted = now_left.unexpired.saturating_sub(then_left.unexpired);
        }
        if let Some(limit) = new
            .bytes
            .filter(|limit| is_lower(new.bytes, old.bytes) && *limit < then_left.bytes)
        {
            let fitting =
                u128::from(then_left.all) * u128::from(limit) / u128::from(then_left.bytes);
            deleted = deleted.max(then_left.all - fitting as u64);
        }
        Ok::<_, StoreError>(deleted)
    };
    Ok(node.cold_reads.run(count).await??)
}

/// Returns how long the messages of a topic stay. Unit: ms.
fn life_ms(node: &Node, retention: Retention) -> u64 {
    let own_ms = retention
        .time_ms
        .unwrap_or(node.config().retention.reserved_ms());
    own_ms.max(retention.at_least_ms.unwrap_or(0))
}

/// Whether a topic keeps less with the new retention.
pub fn is_stricter(node: &Node, new: Retention, old: Retention) -> bool {
    life_ms(node, new) < life_ms(node, old)
        || new.bytes.unwrap_or(u64::MAX) < old.bytes.unwrap_or(u64::MAX)
}

/// The messages of a topic.
struct Left {
    all: u64,
    unexpired: u64,
    /// Of all.
    bytes: u64,
}

impl Left {
    fn of(expiry: &Expiry, topic_queues: &TopicQueues) -> Result<Self, StoreError> {
        let (node, mut blocks) = (&expiry.node, BLOCKS_MAX);
        // What only a group holds goes as soon as that has read it.
        let needs = topic_queues.needs(expiry, &GroupCursors::default())?;
        let (index, mut rows) = (node.machine.index(), Vec::new());
        for need in &needs {
            let (first, unexpired) = (need.first, need.from(need.unexpired).start);
            let bytes =
                node.sizes
                    .estimate(index, need.queue.number, need.from(first), &mut blocks)?;
            rows.push((&need.queue, [need.end - first, need.end - unexpired, bytes]));
        }
        let [all, unexpired, bytes] = [0, 1, 2]
            .map(|at| topic_queues.total(rows.iter().map(|(queue, row)| (*queue, row[at]))));
        Ok(Self {
            all,
            unexpired,
            bytes,
        })
    }
}
