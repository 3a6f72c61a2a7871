//! Keeps the filter of each consumer group in the log. A new leader or a restarted broker then filters at once,
//! although the next heartbeat may be 30 s away.
//!
//! An outdated filter would skip messages. A Java consumer names its version in each pull, and passes no message until that
//! is known. Others may not, so they join their group only once the log has no other filter for them. A subscription that
//! is too long to store, or for which there is no room, is removed; its pulls then wait for a heartbeat.

use std::collections::BTreeSet;

use raftmq_node::{Node, error::Error};
use raftmq_remoting::{
    body::{ConsumerData, HeartbeatData, SubscriptionData, TopicFilter},
    name,
    tags::{TagExpression, tags_code},
};
use raftmq_state::{Command, KeyValues, State};

use super::{filters::Asker, session::Sessions};
use crate::filter::Subscription;

/// Namespace in the key-value table. A key is `GROUP@TOPIC`, and a value `VERSION TYPE EXPRESSION`.
const NAMESPACE: &str = KeyValues::SUBSCRIPTIONS;
/// Longest value. Unit: bytes.
const VALUE_BYTES_MAX: usize = 2048;
/// Most changes for one heartbeat. The next one makes the others.
const CHANGES_MAX: usize = 256;

/// Returns the stored subscription of a group to a topic.
pub fn stored(state: &State, group: &str, topic: &str) -> Option<SubscriptionData> {
    let value = state
        .key_values
        .get(NAMESPACE, &format!("{group}@{topic}"))?;
    let (sub_version, kind, text) = parse(value)?;
    let mut code_set = Vec::new();
    if kind != "SQL92" {
        let tags = TagExpression::parse(text).ok()?;
        let codes = tags.tags().iter().map(|tag| tags_code(Some(tag)));
        code_set.extend(codes.filter_map(|code| i32::try_from(code).ok()));
    }
    Some(SubscriptionData {
        topic: topic.to_owned(),
        expression_type: kind.to_owned(),
        sub_string: text.to_owned(),
        sub_version,
        code_set,
        ..SubscriptionData::default()
    })
}

/// Returns the stored filters of a group.
pub(crate) fn all_stored(state: &State, group: &str) -> Vec<TopicFilter> {
    let prefix = format!("{group}@");
    let keys = state.key_values.keys_with_prefix(NAMESPACE, &prefix);
    let all = keys.filter_map(|key| stored(state, group, &key[prefix.len()..]));
    let shown = |one: SubscriptionData| {
        let filter = Subscription::new(&one);
        TopicFilter::new(&one.topic, filter.key().0, filter.label())
    };
    all.map(shown).collect()
}

/// Returns a topic and a filter with which the canary of a lane may get messages that its base would pass. A group that is
/// stopped counts with its filter in the log.
pub fn beyond_base(
    node: &Node,
    sessions: &Sessions,
    (base, lane): (&str, &str),
) -> Option<(String, String)> {
    let mut topics = sessions.clustering_topics(lane);
    if topics.is_empty() {
        let known = all_stored(&node.machine.state(), lane);
        topics.extend(known.into_iter().map(|one| one.topic));
    }
    topics.into_iter().find_map(|topic| {
        let filters = |group| {
            let members = sessions.subscribers(group, &topic, Asker::Unknown);
            let mut filters = members.clustering.to_vec();
            if filters.is_empty() {
                let known = stored(&node.machine.state(), group, &topic);
                filters.extend(known.as_ref().map(Subscription::new));
            }
            filters
        };
        let (of_lane, of_base) = (filters(lane), filters(base));
        let state = node.machine.state();
        state.lanes.span(lane, &topic)?;
        // A base that has consumed the topic with an unknown filter is stopped, or behind a proxy.
        if of_base.is_empty() && state.has_started(base, &topic) {
            return None;
        }
        let wider = (of_lane.iter()).find(|own| !of_base.iter().any(|other| other.covers(own)))?;
        Some((topic.clone(), wider.label()))
    })
}

/// Returns the topics with stored subscriptions that all belong to groups that broadcast.
pub fn broadcast_topics(state: &State) -> BTreeSet<String> {
    if state.claims.broadcasting().next().is_none() {
        return BTreeSet::new();
    }
    let pairs = state
        .key_values
        .iter(NAMESPACE)
        .filter_map(|(key, _)| key.split_once('@'));
    let (broadcast, shared): (Vec<_>, Vec<_>) =
        pairs.partition(|(group, _)| state.claims.is_broadcasting(group));
    let shared = BTreeSet::from_iter(shared.into_iter().map(|(_, topic)| topic));
    let only = broadcast
        .into_iter()
        .filter(|(_, topic)| !shared.contains(topic));
    only.map(|(_, topic)| topic.to_owned()).collect()
}

fn parse(value: &str) -> Option<(i64, &str, &str)> {
    let (version, filter) = value.split_once(' ')?;
    let (kind, text) = filter.split_once(' ')?;
    Some((version.parse().ok()?, kind, text))
}

/// Returns the commands that bring the log up to date with a heartbeat.
pub(super) fn changes(node: &Node, sessions: &Sessions, data: &HeartbeatData) -> Vec<Command> {
    let mut commands = Vec::new();
    for consumer in &data.consumer_data_set {
        let group = consumer.group_name.as_str();
        for said in &consumer.subscription_data_set {
            let topic = said.topic.as_str();
            if commands.len() >= CHANGES_MAX || name::group_of_retry_topic(topic) == Some(group) {
                continue;
            }
            // Among the connected members, the newest version wins.
            let heard = sessions.subscription(group, topic);
            let newer = heard.filter(|heard| heard.sub_version > said.sub_version);
            let state = node.machine.state();
            if state.group(group).is_none() || state.topic(topic).is_none() {
                continue;
            }
            let key = format!("{group}@{topic}");
            let known = state.key_values.get(NAMESPACE, &key);
            let Some(command) = change(key, known, newer.as_ref().unwrap_or(said)) else {
                continue;
            };
            match command {
                Command::PutKv {
                    namespace,
                    key,
                    value,
                } if !state
                    .key_values
                    .has_room(state.level(), NAMESPACE, &key, &value) =>
                {
                    node.metrics.limit_reached("subscriptions");
                    commands.extend(known.map(|_| Command::DeleteKv { namespace, key }));
                }
                command => commands.push(command),
            }
        }
    }
    commands
}

/// The same for a gRPC consumer, whose receives carry their filters. The log needs those only for a lane: it must not be
/// closed before its base has them, also if the canary has stopped.
pub(super) fn of_canary(node: &Node, sessions: &Sessions, consumer: &ConsumerData) -> Vec<Command> {
    let mut data = HeartbeatData::default();
    if (node.machine.state().lanes.get(&consumer.group_name)).is_some() {
        let mut consumer = consumer.clone();
        // Their versions are the present time, and each would cost a log entry.
        for one in &mut consumer.subscription_data_set {
            one.sub_version = 0;
        }
        data.consumer_data_set.push(consumer);
    }
    changes(node, sessions, &data)
}

/// Returns the commands that remove the filters of ended lanes without a canary. The next canary has its own.
pub fn of_ended_lanes(node: &Node, sessions: &Sessions) -> Vec<Command> {
    let mut stored = Vec::new();
    {
        let state = node.machine.state();
        let ended = state.lanes.declared();
        for lane in ended.filter(|lane| state.lanes.is_void(lane)) {
            let topics = all_stored(&state, lane).into_iter();
            stored.extend(topics.map(|one| (lane.to_owned(), one.topic)));
        }
    }
    stored.retain(|(lane, _)| !sessions.has_consumers(lane));
    Vec::from_iter(stored.iter().map(|(lane, topic)| forget(lane, topic)))
}

/// Returns the commands that replace the filters in the log which no connected member has any more.
///
/// The next heartbeat would do that too. But a broker that restarts before it would filter as the member that has left,
/// and pass the messages of a replay.
pub(super) fn changes_after_leaving(node: &Node, sessions: &Sessions) -> Vec<Command> {
    let mut data = HeartbeatData::default();
    for (group, newest) in sessions.unsettled_subscriptions() {
        let is_outdated = |one: &SubscriptionData| {
            let known = stored(&node.machine.state(), &group, &one.topic);
            let members = sessions.subscribers(&group, &one.topic, Asker::Unknown);
            let is_used = |known| members.clustering.contains(&Subscription::new(known));
            !members.clustering.is_empty() && known.as_ref().is_some_and(|known| !is_used(known))
        };
        let subscription_data_set = Vec::from_iter(newest.into_iter().filter(is_outdated));
        data.consumer_data_set.push(ConsumerData {
            group_name: group,
            subscription_data_set,
            ..ConsumerData::default()
        });
    }
    changes(node, sessions, &data)
}

/// Whether the log has another filter than one that a heartbeat brings. A later one that a member at another broker still
/// uses does not count, because the leader would never replace it.
pub(super) fn contradicts(node: &Node, sessions: &Sessions, data: &HeartbeatData) -> bool {
    changes(node, sessions, data).iter().any(|change| {
        let Command::PutKv { key, value, .. } = change else {
            return true;
        };
        let known = (node.machine.state().key_values.get(NAMESPACE, key)).map(str::to_owned);
        let Some(known) = known else {
            return false;
        };
        let (
            Some((known_version, kind, text)),
            Some((version, new_kind, new_text)),
            Some((group, topic)),
        ) = (parse(&known), parse(value), key.split_once('@'))
        else {
            return true;
        };
        let is_in_use = || {
            let filters = sessions
                .subscribers(group, topic, Asker::Unknown)
                .clustering;
            filters.contains(&Subscription::of_expression(Some(kind), text))
        };
        (kind, text) != (new_kind, new_text) && !(known_version > version && is_in_use())
    })
}

/// Another filter replaces the stored one whatever its version: clients count versions by different clocks.
fn change(key: String, known: Option<&str>, wanted: &SubscriptionData) -> Option<Command> {
    let (kind, text) = (&*wanted.expression_type, &*wanted.sub_string);
    if let Some((version, known_kind, known_text)) = known.and_then(parse)
        && (known_kind, known_text) == (kind, text)
        && version >= wanted.sub_version
    {
        return None;
    }
    let namespace = NAMESPACE.to_owned();
    let value = format!("{} {kind} {text}", wanted.sub_version);
    if value.len() > VALUE_BYTES_MAX || !matches!(kind, "" | "TAG" | "SQL92") {
        return known.map(|_| Command::DeleteKv { namespace, key });
    }
    Some(Command::PutKv {
        namespace,
        key,
        value,
    })
}

/// Removes the subscriptions of a group that was deleted, and the records of what it has skipped.
pub async fn forget_group(
    node: &Node,
    skips: &crate::skips::Skips,
    group: &str,
) -> Result<(), Error> {
    let commands = {
        let (state, prefix) = (node.machine.state(), format!("{group}@"));
        let keys = state.key_values.keys_with_prefix(NAMESPACE, &prefix);
        keys.filter(|_| state.group(group).is_none())
            .map(delete)
            .collect()
    };
    node.propose_all(commands).await?;
    for (_, topic) in skips.readers(node, Some(group)) {
        let turn = skips.turn(node).await;
        if node.machine.state().group(group).is_none() {
            turn.forget((group, &topic), |_| true).await?;
        }
    }
    Ok(())
}

/// Removes the subscriptions to topics that were deleted. Looks at every subscription, once for all these topics.
pub async fn forget_topics(node: &Node, topics: &BTreeSet<&str>) -> Result<(), Error> {
    let commands = {
        let state = node.machine.state();
        let is_gone =
            |(_, topic): (&str, &str)| topics.contains(topic) && state.topic(topic).is_none();
        let keys = state.key_values.iter(NAMESPACE).map(|(key, _)| key);
        let gone = keys.filter(|key| key.split_once('@').is_some_and(is_gone));
        gone.map(delete).collect()
    };
    node.propose_all(commands).await
}

/// Returns the command that removes the subscription of a group to one topic.
pub fn forget(group: &str, topic: &str) -> Command {
    delete(&format!("{group}@{topic}"))
}

fn delete(key: &str) -> Command {
    Command::DeleteKv {
        namespace: NAMESPACE.to_owned(),
        key: key.to_owned(),
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    fn after(known: Option<&str>, sub_version: i64, text: &str) -> Option<String> {
        let wanted = SubscriptionData {
            sub_version,
            sub_string: text.to_owned(),
            ..SubscriptionData::default()
        };
        change("g@T".to_owned(), known, &wanted).map(|command| match command {
            Command::PutKv { value, .. } => value,
            _ => "removed".to_owned(),
        })
    }

    #[test]
    fn only_a_new_filter_or_a_later_version_costs_a_log_entry() {
        let known = Some("5 TAG A || B");
        assert_eq!(after(None, 5, "A || B").as_deref(), known);
        assert_eq!(after(known, 5, "A || B"), None);
        assert_eq!(after(known, 4, "A || B"), None);
        assert_eq!(after(known, 6, "A || B").unwrap(), "6 TAG A || B");
        assert_eq!(after(known, 1, "C").unwrap(), "1 TAG C");
    }

    #[test]
    fn a_filter_that_is_too_long_to_store_leaves_no_older_one_behind() {
        let long = "A".repeat(VALUE_BYTES_MAX);
        assert_eq!(after(Some("5 TAG B"), 6, &long).unwrap(), "removed");
        assert_eq!(after(None, 6, &long), None);
    }
}
