//! The names and topics that a follower registers with `sendThroughFollowers`.
//!
//! A stock producer keeps its route for 30 s, even if the leader in it is dead, but retries on another broker name.
//! So a follower registers as the master of a broker name of its own, whose topics accept sends and have no readable
//! queues. It forwards these sends to the leader, or holds them while there is none.
//!
//! These names come and go with their followers, and a queue selector may then map a key to another real queue. No
//! broker can see whether producers use a selector: they may on a topic of any type, `NORMAL` included. So only the
//! topics that the administrator has listed are offered.

use std::collections::BTreeMap;

use raftmq_config::BrokerConfig;
use raftmq_remoting::{
    body::{PERM_WRITE, SEND_ONLY_SUFFIX, TopicConfig},
    name,
};

/// Values of `message.type` that ask for neither order nor transactions. A transaction is ended at the broker name
/// that took its message, which may be gone by then.
const SUITABLE_TYPES: [&str; 4] = ["UNSPECIFIED", "NORMAL", "DELAY", "PRIORITY"];

/// Returns the configuration with names that no other broker has.
pub(super) fn names(config: &BrokerConfig) -> BrokerConfig {
    BrokerConfig {
        cluster_name: format!("{}{SEND_ONLY_SUFFIX}", config.cluster_name),
        broker_name: format!("{}@{}", config.broker_name, config.raft.self_name),
        ..config.clone()
    }
}

/// Turns all topics of a broker into those of its send-only name.
pub(super) fn offer_all(config: &BrokerConfig, topics: &mut BTreeMap<String, TopicConfig>) {
    topics.retain(|name, _| is_listed(config, name));
    let mut unsuitable = topics.values().filter(|topic| !is_suitable(topic));
    if let Some(first) = unsuitable.next() {
        let others = unsuitable.count();
        tracing::info!(
            topic = first.topic_name,
            others,
            "sendThroughFollowersTopics does not apply to topics for ordered messages or transactions"
        );
    }
    topics.retain(|_, topic| is_suitable(topic));
    topics.values_mut().for_each(take_reads_away);
    // RocketMQ's proxy finds the addresses of a broker name or a cluster in the route of the topic with that name.
    let names = names(config);
    for name in [names.broker_name, names.cluster_name] {
        let topic = TopicConfig::new(&name, 0, 0);
        topics.insert(name, topic);
    }
}

/// Like [`offer_all`], for topics that have changed. Returns `None` if one of them may have to be withdrawn.
pub(super) fn offer_changed(
    config: &BrokerConfig,
    mut topics: Vec<TopicConfig>,
) -> Option<Vec<TopicConfig>> {
    topics.retain(|topic| is_listed(config, &topic.topic_name));
    topics.iter_mut().for_each(take_reads_away);
    topics.iter().all(is_suitable).then_some(topics)
}

fn is_listed(config: &BrokerConfig, topic: &str) -> bool {
    let mut entries = config.send_through_followers_topics.iter();
    if topic == name::AUTO_CREATE_TOPIC {
        // Producers use the route of the template for every topic that does not exist yet.
        return entries.any(|entry| entry == "*");
    }
    let matches = |entry: &String| match entry.strip_suffix('*') {
        Some(prefix) => topic.starts_with(prefix),
        None => topic == entry,
    };
    has_producers(config, topic) && entries.any(matches)
}

/// Whether the topic's route is looked up in order to send to it.
fn has_producers(config: &BrokerConfig, topic: &str) -> bool {
    let lists_brokers = topic == config.cluster_name || topic == config.broker_name;
    let is_of_group = name::is_retry_topic(topic) || name::is_dlq_topic(topic);
    !(lists_brokers || is_of_group || name::is_send_forbidden(topic))
}

fn is_suitable(topic: &TopicConfig) -> bool {
    let kind = topic.attributes.get("message.type");
    !topic.order && kind.is_none_or(|kind| SUITABLE_TYPES.contains(&kind.as_str()))
}

fn take_reads_away(topic: &mut TopicConfig) {
    topic.perm &= PERM_WRITE;
    // A producer creates a missing topic with as many queues as the template has readable ones.
    if topic.topic_name != name::AUTO_CREATE_TOPIC {
        topic.read_queue_nums = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(list: &str) -> BrokerConfig {
        let text = format!("brokerClusterName=C\nbrokerName=b\nsendThroughFollowersTopics={list}");
        BrokerConfig::parse(&text, "f").unwrap().0
    }

    fn offered(list: &str, name: &str) -> Option<(i32, u32, u32)> {
        let mut topics = BTreeMap::from([(name.to_owned(), TopicConfig::new(name, 8, 7))]);
        offer_all(&config(list), &mut topics);
        let topic = topics.get(name)?;
        Some((topic.perm, topic.write_queue_nums, topic.read_queue_nums))
    }

    #[test]
    fn a_follower_offers_queues_to_producers_and_none_to_consumers() {
        assert_eq!(offered("*", "orders"), Some((PERM_WRITE, 8, 0)));
        assert_eq!(offered("*", "TBW102"), Some((PERM_WRITE, 8, 8)));
        for internal in ["%RETRY%g", "%DLQ%g", "SCHEDULE_TOPIC_XXXX", "C", "b"] {
            assert_eq!(offered("*", internal), None, "{internal}");
        }
    }

    #[test]
    fn only_listed_topics_are_offered() {
        let is_offered = |name| offered("logs;T*", name).is_some();
        assert_eq!(["logs", "Traces"].map(is_offered), [true; 2]);
        assert_eq!(["logs2", "orders", "TBW102"].map(is_offered), [false; 3]);
    }

    #[test]
    fn only_a_listed_topic_is_withdrawn_when_it_becomes_ordered() {
        let topic = TopicConfig {
            order: true,
            ..TopicConfig::new("orders", 8, 6)
        };
        assert_eq!(offer_changed(&config("*"), vec![topic.clone()]), None);
        assert_eq!(offer_changed(&config("logs"), vec![topic]), Some(vec![]));
    }
}
