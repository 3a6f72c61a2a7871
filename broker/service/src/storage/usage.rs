//! Tells how much space a topic takes, who needs it, and what another retention would delete.

use std::{collections::BTreeMap, ops::Range, sync::Arc};

use raftmq_remoting::body::{Holder, TopicUsage};
use raftmq_state::{
    changed_attributes,
    retention::{RESERVE_TIME, Retention, TIME},
};
use raftmq_store::StoreError;

use super::{
    StorageService,
    expiry::Expiry,
    needs::{Readers, Subject},
    sizes::estimate,
};
use crate::{
    access::{Action, Authorized, Operation, Permission},
    error::{Cause, Error},
    node::Node,
};

/// Most holders in an answer.
const HOLDERS_MAX: usize = 20;

/// Reads the usage of a topic under this broker name.
#[derive(Debug)]
#[non_exhaustive]
pub struct GetUsage<'a> {
    pub topic: &'a str,
    /// Changes of its attributes to forecast: a key `-name` removes one.
    pub changes: BTreeMap<String, String>,
}

impl<'a> GetUsage<'a> {
    pub fn new(topic: &'a str, changes: BTreeMap<String, String>) -> Self {
        Self { topic, changes }
    }
}

impl Operation for GetUsage<'_> {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        [Permission::topic(Action::Get, self.topic)]
    }
}

impl StorageService {
    pub async fn usage(&self, request: Authorized<'_, GetUsage<'_>>) -> Result<TopicUsage, Error> {
        let (topic, expiry) = (request.topic, Expiry::forecast(&self.node));
        let (subject, mut attributes) = {
            let state = self.node.machine.state();
            let found = Subject::of(&state, topic)
                .zip(state.topic(topic).map(|one| one.config.attributes.clone()));
            found.ok_or_else(|| {
                Error::new(
                    Cause::TopicNotFound,
                    format!("topic {topic} does not exist"),
                )
            })?
        };
        let mut named = |key| attributes.remove(key).map(|value| format!("{key}={value}"));
        let settings = (named(TIME).unwrap_or_default(), named(RESERVE_TIME));
        let (mut usage, holders) = self
            .node
            .cold_reads
            .run(move || measure(&expiry, &subject, settings))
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
        Ok(usage)
    }
}

/// Each with its group, if it is one.
type Holders = Vec<(Option<Arc<str>>, Holder)>;

fn measure(
    expiry: &Expiry,
    subject: &Subject,
    (time, reserve): (String, Option<String>),
) -> Result<(TopicUsage, Holders), StoreError> {
    let machine = &expiry.node.machine;
    let readers = Readers::of_topics(machine, |topic| topic == subject.topic);
    let (mut usage, mut holders) = (
        TopicUsage::default(),
        BTreeMap::<String, (_, Holder)>::new(),
    );
    let reserved = reserve.unwrap_or_else(|| "dead letters, for 14 days".to_owned());
    for need in subject.needs(expiry, &readers)? {
        let (queue, first) = (
            need.queue.number,
            machine.index().bounds(need.queue.number).0,
        );
        let size = |offsets: Range<u64>| {
            let offsets = offsets.start.max(first)..offsets.end;
            Ok::<_, StoreError>((
                offsets.end.saturating_sub(offsets.start),
                estimate(machine.index(), queue, offsets)?,
            ))
        };
        let mut held = Vec::from_iter(readers.of(queue).iter().map(|reader| {
            (
                format!("group {}", reader.group),
                Some(Arc::clone(&reader.group)),
                reader.next.max(need.unexpired),
            )
        }));
        if need.queue.topic == subject.topic {
            let (messages, bytes) = size(need.from(first))?;
            (usage.messages, usage.bytes) = (usage.messages + messages, usage.bytes + bytes);
            held.push((time.clone(), None, need.promised));
            if let Some(age_ms) = subject.retention.at_least_ms {
                held.push((reserved.clone(), None, expiry.first_younger(queue, age_ms)?));
            } else if subject.retention.time_ms.is_none()
                && subject.is_untracked(&machine.state(), &readers, &need.queue)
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
    Ok((usage, holders.into_values().collect()))
}

/// Returns about how many messages would go that stay now, if the attributes of a topic were changed.
pub(crate) async fn would_delete(
    node: &Arc<Node>,
    topic: &str,
    changes: BTreeMap<String, String>,
) -> Result<u64, Error> {
    let found = {
        let state = node.machine.state();
        let changed = changed_attributes(
            state.topic(topic).map(|one| &one.config.attributes),
            changes,
        );
        Subject::of(&state, topic).zip(changed.ok())
    };
    let Some((now, attributes)) = found else {
        return Ok(0);
    };
    let then = Subject {
        retention: Retention::of(topic, &attributes),
        ..now.clone()
    };
    if then.retention == now.retention {
        return Ok(0);
    }
    let expiry = Expiry::forecast(node);
    let count =
        move || Ok::<_, StoreError>(left(&expiry, &now)?.saturating_sub(left(&expiry, &then)?));
    Ok(node.cold_reads.run(count).await??)
}

/// Returns about how many messages of a topic its retention leaves.
fn left(expiry: &Expiry, subject: &Subject) -> Result<u64, StoreError> {
    let (machine, mut messages, mut bytes) = (&expiry.node.machine, 0, 0);
    for need in subject.needs(expiry, &Readers::that_keep(machine))? {
        if need.queue.topic == subject.topic {
            messages += need.end - need.unexpired;
            bytes += estimate(
                machine.index(),
                need.queue.number,
                need.from(need.unexpired),
            )?;
        }
    }
    let limit = subject.retention.bytes.filter(|limit| *limit < bytes);
    let fitting =
        |limit: u64| (u128::from(messages) * u128::from(limit) / u128::from(bytes)) as u64;
    Ok(limit.map_or(messages, fitting))
}
